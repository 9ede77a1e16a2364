//! Finds containers whose servers listen on IPv4 only. Their names get no IPv6 address, because
//! some clients would prefer it, or alternate between both. Their published ports get a listener
//! for IPv6 clients ([`crate::publish::proxied`]).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{debug, warn};
use weft_core::node::Command;
use weft_kernel::NetnsWorker;
use weft_model::objects::Endpoint;
use weft_model::view::View;
use weft_model::{Backoff, EndpointId, Proto};

use crate::containers::attachments::{Attachment, Namespace};
use crate::containers::{Containers, Ipv4OnlyPorts};
use crate::core_thread::Core;
use crate::system::in_netns::run_in_netns;
use crate::system::listeners::{Acceptance, acceptance, listening};

/// The kernel does not announce new sockets, and most servers open theirs soon after the start.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// The longest pause grows with the number of containers, so that the work at rest does not.
const PAUSE_PER_CONTAINER: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(60)];

/// The checks of one run of a container.
struct Check {
    /// Number of its namespace.
    netns: Option<u64>,
    next: Instant,
    pause: Duration,
    /// Ports with a server on IPv4 only, as of the last check.
    ports: BTreeSet<u16>,
}

struct Checker {
    core: Core,
    containers: Arc<Containers>,
    worker: NetnsWorker,
    checks: BTreeMap<EndpointId, Check>,
}

/// Checks this host's containers for as long as the daemon lives.
pub async fn watch(core: Core, containers: Arc<Containers>) {
    if weft_kernel::ipv6_available() {
        match NetnsWorker::start() {
            Ok(worker) => {
                let checker = Checker {
                    core,
                    containers,
                    worker,
                    checks: BTreeMap::new(),
                };
                return checker.run().await;
            }
            Err(error) => warn!(%error, "can't detect containers that listen on IPv4 only"),
        }
    }
    publish(&containers, Ipv4OnlyPorts::new());
}

fn publish(containers: &Containers, ports: Ipv4OnlyPorts) {
    let ports = Some(ports);
    containers.ipv4_only.send_if_modified(|known| {
        let before = std::mem::replace(known, ports);
        before != *known
    });
}

/// Returns the pauses between the checks of a container, on a host with so many.
fn pauses(containers: usize) -> Backoff {
    let containers = u32::try_from(containers).unwrap_or(u32::MAX);
    let [min, max] = LONGEST_PAUSE;
    let longest = (PAUSE_PER_CONTAINER * containers).clamp(min, max);
    Backoff::new(FIRST_PAUSE, longest)
}

impl Checker {
    async fn run(mut self) {
        let mut views = self.core.watch();
        let mut changes = self.containers.changes();
        // The containers of an earlier daemon have their servers already.
        let mut first_pause = Duration::ZERO;
        loop {
            changes.borrow_and_update();
            let view = views.borrow_and_update().clone();
            if let Some(view) = view {
                self.check_due(&view, first_pause).await;
                first_pause = FIRST_PAUSE;

                let found = self.checks.iter().filter(|(_, c)| !c.ports.is_empty());
                let found = found.map(|(id, check)| (*id, check.ports.clone()));
                publish(&self.containers, found.collect());
            }

            let next = self.checks.values().map(|check| check.next).min();
            let wake = next.unwrap_or_else(Instant::now);
            tokio::select! {
                changed = views.changed() => if changed.is_err() { return },
                _ = changes.changed() => {}
                () = tokio::time::sleep_until(wake.into()), if next.is_some() => {}
            }
        }
    }

    async fn check_due(&mut self, view: &View, first_pause: Duration) {
        let namespaces: BTreeMap<EndpointId, u64> = {
            let attachments = self.containers.lock();
            let number =
                |a: &Attachment| Some((a.attached.id, a.namespace().map(Namespace::number)?));
            attachments.all().filter_map(number).collect()
        };
        let pauses = pauses(namespaces.len());
        let now = Instant::now();
        // Checks that are nearly due come along, so that many containers cause few rounds.
        let is_due = |check: &Check| check.next <= now + check.pause / 8;

        let mut before = std::mem::take(&mut self.checks);
        for endpoint in view.own_endpoints().filter(|e| e.is_workload()) {
            let netns = namespaces.get(&endpoint.id).copied();
            let known = before.remove(&endpoint.id).filter(|c| c.netns == netns);
            let mut check = known.unwrap_or(Check {
                netns,
                next: now + first_pause,
                pause: FIRST_PAUSE,
                ports: BTreeSet::new(),
            });

            if is_due(&check) {
                check.ports = self.check(view, endpoint).await.unwrap_or_default();
                check.pause = pauses.after(check.pause);
                check.next = now + check.pause;
            }
            self.checks.insert(endpoint.id, check);
        }
    }

    /// Tells the cluster if the container's servers have changed. Returns its ports with a server on
    /// IPv4 only, or `None` if it has ended.
    async fn check(&self, view: &View, endpoint: &Endpoint) -> Option<BTreeSet<u16>> {
        let Endpoint { id, ip, .. } = *endpoint;
        let ip6 = view.plan.v6(ip);
        let netns = Arc::new(self.containers.namespace_of(id)?);
        let read = move || Ok((listening(Proto::Tcp), has_address(ip6)));
        let (sockets, has_ipv6) = run_in_netns(&self.worker, &netns, read).await.ok()?;

        let only = is_ipv4_only(&sockets, ip, ip6);
        if only != endpoint.health().ipv4_only {
            // The answer waits for the disk, and published ports must not.
            let told = self.core.ask(Command::ListenOnIpv4 { id, only });
            tokio::spawn(async move {
                if let Err(error) = told.await {
                    debug!(endpoint = %id, %error, "can't tell on which addresses its servers listen");
                }
            });
        }
        has_ipv6.then(|| ipv4_only_ports(&sockets, ip, ip6))
    }
}

/// Whether the calling thread's namespace has the address.
fn has_address(ip6: Ipv6Addr) -> bool {
    let addresses = fs::read_to_string("/proc/thread-self/net/if_inet6").unwrap_or_default();
    addresses.contains(&format!("{:032x}", u128::from(ip6)))
}

fn ipv4_only_ports(sockets: &[SocketAddr], ip: Ipv4Addr, ip6: Ipv6Addr) -> BTreeSet<u16> {
    let accepts = |at: SocketAddr| acceptance(sockets, at) == Acceptance::Yes;
    let ports = sockets.iter().map(SocketAddr::port);
    ports
        .filter(|&port| accepts((ip, port).into()) && !accepts((ip6, port).into()))
        .collect()
}

/// Whether there are listeners on the IPv4 address, and none on the IPv6 one.
fn is_ipv4_only(sockets: &[SocketAddr], ip: Ipv4Addr, ip6: Ipv6Addr) -> bool {
    let is_at = |at: IpAddr| sockets.iter().any(|socket| socket.ip() == at);
    let by_ipv4 = is_at(Ipv4Addr::UNSPECIFIED.into()) || is_at(ip.into());
    by_ipv4 && !is_at(Ipv6Addr::UNSPECIFIED.into()) && !is_at(ip6.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_per_second_at_rest_do_not_grow_from_thirty_to_300_containers() {
        let rate = |containers| containers as f64 / pauses(containers).max.as_secs_f64();
        assert_eq!([1, 30, 300].map(rate), [0.2, 5.0, 5.0]);
    }

    #[test]
    fn server_on_all_ipv6_addresses_also_accepts_ipv4() {
        let addresses = (Ipv4Addr::new(10, 32, 0, 1), Ipv6Addr::LOCALHOST);
        let only = |sockets: &[&str]| {
            let sockets: Vec<SocketAddr> = sockets.iter().map(|at| at.parse().unwrap()).collect();
            is_ipv4_only(&sockets, addresses.0, addresses.1)
        };
        assert!(only(&["0.0.0.0:80"]) && only(&["10.32.0.1:80", "127.0.0.1:81"]));
        assert!(!only(&["0.0.0.0:80", "[::]:81"]));
        assert!(!only(&["127.0.0.1:80"]) && !only(&[]), "clients");
    }
}
