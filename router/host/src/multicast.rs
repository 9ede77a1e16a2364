//! Distributes multicast and broadcast packets among the containers of a network.
//!
//! ```text
//! container -- reports of groups (IGMP, MLD) --> label of its endpoint --> all hosts
//!           -- other packets --> receivers --> containers of this host
//!                                          --> each host with receivers --> its containers
//! ```
//!
//! Each container has a task, so a container that floods delays only itself.

mod listing;
mod meter;
mod neighbours;
mod packet;
mod port;
mod reports;
pub mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tracing::debug;
use weft_carrier::GroupFrame;
use weft_kernel::{UnmatchedFlow, WeftNetns};
use weft_model::layout::container_at;
use weft_model::multicast::{Destination, MulticastExcess, MulticastView, receivers};
use weft_model::objects::Endpoint;
use weft_model::view::View;
use weft_model::waits::{Limit, Usage};
use weft_model::{EndpointId, Label};

use crate::containers::Containers;
use crate::core_thread::Core;
use crate::error::ApiError;
use crate::packets::Packets;
use crate::reconcile::thread::Kernel;
use crate::reconcile::unmatched::count_flows;
use crate::warning::DaemonWarning;
use packet::Packet;
use port::{Dropped, Port};
use routes::Routes;

/// Interval at which interfaces that could not be opened are tried again.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// How long a warning remains after the last dropped packet.
const WARNING_LIFETIME: Duration = Duration::from_secs(60);
/// Most packets from other hosts that wait.
pub const QUEUE: usize = 1024;

/// Handles that the distribution needs, and its state.
pub struct Multicast {
    core: Core,
    kernel: Kernel,
    packets: Packets,
    weft_netns: Arc<WeftNetns>,
    containers: Arc<Containers>,
    /// Interfaces of this host's containers.
    ports: Mutex<BTreeMap<EndpointId, Arc<Port>>>,
    routes: Mutex<Routes>,
}

/// The tasks that serve containers.
#[derive(Default)]
struct Tasks {
    all: JoinSet<io::Result<()>>,
    by_container: BTreeMap<EndpointId, AbortHandle>,
}

/// Distributes packets for as long as the daemon lives.
pub async fn watch(multicast: Arc<Multicast>, from_peers: mpsc::Receiver<GroupFrame>) {
    tokio::join!(
        multicast.clone().watch_containers(),
        multicast.distribute_received(from_peers)
    );
}

impl Multicast {
    pub fn new(
        core: Core,
        kernel: Kernel,
        packets: Packets,
        weft_netns: Arc<WeftNetns>,
        containers: Arc<Containers>,
    ) -> Self {
        Self {
            core,
            kernel,
            packets,
            weft_netns,
            containers,
            ports: Mutex::default(),
            routes: Mutex::default(),
        }
    }

    /// Keeps a task for each container in a network with multicast.
    async fn watch_containers(self: Arc<Self>) {
        let mut passes = self.core.passes().also_on(self.containers.changes());
        let mut tasks = Tasks::default();
        loop {
            // A task ends when the interface of its container is gone.
            let ended = async { tasks.all.join_next().await.map(drop) };
            let Some(view) = passes.next_or(ended).await else {
                return;
            };

            self.clone().update_tasks(&view, &mut tasks);
            passes.repeat_in(RESYNC_INTERVAL);
        }
    }

    /// Ends the tasks of containers that are gone, and starts those of new ones.
    fn update_tasks(self: Arc<Self>, view: &View, tasks: &mut Tasks) {
        let wanted = self.wanted(view);
        for (id, task) in std::mem::take(&mut tasks.by_container) {
            if wanted.contains_key(&id) && !task.is_finished() {
                tasks.by_container.insert(id, task);
            } else {
                task.abort();
                self.ports.lock().remove(&id);
            }
        }

        for (id, endpoint) in wanted {
            if tasks.by_container.contains_key(&id) {
                let port = self.ports.lock().get(&id).cloned();
                if let Some(port) = port {
                    port.update(endpoint);
                }
            } else if let Some(port) = self.open(view, endpoint) {
                let multicast = self.clone();
                let task = async move { port.serve(&multicast).await };
                tasks.by_container.insert(id, tasks.all.spawn(task));
            }
        }
    }

    /// This host's attached containers in networks with multicast.
    fn wanted<'a>(&self, view: &'a View) -> BTreeMap<EndpointId, &'a Endpoint> {
        let attached: BTreeSet<EndpointId> = self.containers.attachments().ids().collect();
        view.own_endpoints()
            .filter(|e| e.is_workload() && attached.contains(&e.id))
            .filter(|e| {
                view.network(e.network.as_str())
                    .is_some_and(|network| network.multicast)
            })
            .map(|e| (e.id, e))
            .collect()
    }

    fn open(&self, view: &View, endpoint: &Endpoint) -> Option<Arc<Port>> {
        match self.weft_netns.group_sockets(&endpoint.id) {
            Ok(sockets) => {
                let port = Arc::new(Port::new(&view.plan, endpoint, sockets));
                self.ports.lock().insert(endpoint.id, port.clone());
                Some(port)
            }
            // The container is stopped, or was just removed.
            Err(error) => {
                debug!(endpoint = %endpoint.id, %error, "no multicast for it now");
                None
            }
        }
    }

    async fn distribute_received(&self, mut from_peers: mpsc::Receiver<GroupFrame>) {
        while let Some(GroupFrame { sender, mut frame }) = from_peers.recv().await {
            self.distribute(sender, &mut frame, false);
        }
        debug!("no more multicast packets from other hosts: the carrier has stopped");
    }

    /// The container with this link-local address, if the one at `from` may reach it there. With an
    /// enforced policy it may not: only connection tracking could recognise the replies.
    fn neighbour(&self, from: Ipv4Addr, link_local: Ipv6Addr) -> Option<Ipv4Addr> {
        let view = self.core.view()?;
        let from = view.endpoint_at(from)?;
        if view.network(from.network.as_str())?.enforces() {
            return None;
        }

        let to = Destination::Neighbour(container_at(link_local)?);
        let found = receivers(&view, from, to, None);
        Some(found.reached.first()?.ip)
    }

    /// Distributes a packet of this host's container. Returns whether policy rules had to be
    /// searched.
    fn distribute_own(&self, sender: Ipv4Addr, frame: &mut [u8]) -> bool {
        self.distribute(sender, frame, true)
    }

    fn distribute(&self, sender: Ipv4Addr, frame: &mut [u8], is_own: bool) -> bool {
        let Some(view) = self.core.view() else {
            return false;
        };
        let Some(packet) = Packet::of_frame(frame).filter(|packet| !packet.is_for_link()) else {
            return false;
        };
        let to = packet.to;
        let isolation = self.kernel.isolation();
        let Some(found) = self.routes.lock().find(&view, isolation, sender, &packet) else {
            return false;
        };
        if is_own {
            self.count_unmatched(&found.unmatched);
        }

        let here: Vec<Arc<Port>> = {
            let ports = self.ports.lock();
            let here = found.route.here.iter();
            here.filter_map(|id| ports.get(id).cloned()).collect()
        };
        for port in here {
            port.deliver(to, frame);
        }

        if is_own
            && !found.route.hosts.is_empty()
            && let Some(carrier) = self.packets.carrier()
        {
            carrier.send_to_group(frame, &found.route.hosts);
        }
        found.is_costly
    }

    /// Counts flows that no policy rule allows, for `weft policy suggest`.
    fn count_unmatched(&self, flows: &[UnmatchedFlow]) {
        if flows.is_empty() {
            return;
        }
        self.kernel
            .change(|inputs| count_flows(&mut inputs.unmatched, flows));
    }

    /// Containers of this host that have sent more than they may, with the packets that were
    /// dropped.
    fn excess<'a>(&self, view: &'a View) -> Vec<(&'a Endpoint, Dropped)> {
        let mut excess = Vec::new();
        for (id, port) in self.ports.lock().iter() {
            let dropped = port.dropped();
            if dropped.last.is_some()
                && let Some(endpoint) = view.endpoints.iter().find(|e| e.id == *id)
            {
                excess.push((endpoint, dropped));
            }
        }
        excess
    }

    /// Returns how much of their limits the containers of this host use.
    pub fn usage(&self, view: &View) -> Vec<(Label, Usage)> {
        let ports = self.ports.lock();
        view.endpoints
            .iter()
            .filter_map(|container| {
                let usage = Usage {
                    limit: Limit::ContainerMulticast,
                    used: ports.get(&container.id)?.bits_per_second(),
                    max: container.multicast_limit().bits(),
                };
                Some((container.called(), usage))
            })
            .collect()
    }

    /// Warnings for containers that send too much now.
    pub fn warnings(&self, view: &View) -> Vec<DaemonWarning> {
        self.excess(view)
            .into_iter()
            .filter(|(_, dropped)| {
                dropped
                    .last
                    .is_some_and(|at| at.elapsed() < WARNING_LIFETIME)
            })
            .map(|(container, dropped)| DaemonWarning::MulticastExceeded {
                container: container.called(),
                limit: container.multicast_limit(),
                dropped: dropped.packets,
            })
            .collect()
    }

    /// Answers `weft multicast ls`.
    pub fn groups(&self) -> Result<MulticastView, ApiError> {
        let view = self.core.current_view()?;
        let packets = self.routes.lock().packets();
        let excess = self
            .excess(&view)
            .into_iter()
            .map(|(container, dropped)| MulticastExcess {
                name: container.called(),
                dropped: dropped.packets,
            });

        Ok(MulticastView {
            groups: listing::rows(&view, &packets),
            excess: excess.collect(),
        })
    }
}
