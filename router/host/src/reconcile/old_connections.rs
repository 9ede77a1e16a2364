//! Finds the open connections that enforcing the watched networks would end. The packet filter
//! records only the first packet of a connection, so it misses those that are older than
//! `weft policy watch`, or whose rule was removed later.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use weft_kernel::{KernelError, TcpFlow, UnmatchedFlow, WeftNetns, tcp_established_here};
use weft_model::host::{TcpPhase, Tracked};
use weft_model::objects::{Endpoint, PolicyMode, Rule};
use weft_model::outside::Outside;
use weft_model::owner::{Addresses, Via};
use weft_model::refusals::Refusals;
use weft_model::view::View;
use weft_model::{NetworkName, Proto};

use super::namespaces::Namespaces;

/// The parts of a view whose change can leave an open connection without a rule.
#[derive(PartialEq)]
pub(super) struct Watching {
    networks: Vec<NetworkName>,
    rules: Vec<Rule>,
}

impl Watching {
    /// Returns `None` if no network is watched.
    pub(super) fn of(view: &View) -> Option<Self> {
        let watched = view
            .networks
            .iter()
            .filter(|n| n.policy == PolicyMode::Watch);
        let networks: Vec<_> = watched.map(|network| network.name.clone()).collect();
        (!networks.is_empty()).then(|| Self {
            networks,
            rules: view.rules.clone(),
        })
    }
}

/// The connections of this host's containers.
pub(super) struct OpenFlows {
    /// Entries of connection tracking in weft's namespace.
    tracked: Vec<Tracked>,
    /// Most direct TCP connections are not tracked.
    sockets: Vec<TcpFlow>,
}

impl OpenFlows {
    pub(super) fn read(
        netns: &WeftNetns,
        containers: &dyn Namespaces,
    ) -> Result<Self, KernelError> {
        // A container whose namespace can't be read has ended.
        let each = weft_kernel::inside_each(|| containers.open_each(), tcp_established_here)?;
        let sockets = each.into_iter().filter_map(Result::ok).flatten().collect();

        let mut tracked = netns.flows(Proto::Tcp)?;
        tracked.retain(|flow| flow.phase == Some(TcpPhase::Established));
        tracked.extend(netns.flows(Proto::Udp)?);
        Ok(Self { tracked, sockets })
    }

    /// Returns the flows that need a rule, each with its number of connections.
    pub(super) fn without_rule(&self, view: &View, outside: &Outside) -> Vec<(UnmatchedFlow, u64)> {
        let enforced = view.with_watched_enforced();
        let refusals = Refusals::new(&enforced, outside);

        let mut counts = BTreeMap::new();
        for flow in self
            .to_record(view)
            .iter()
            .filter(|flow| refusals.contains(flow))
        {
            let unmatched = UnmatchedFlow {
                from: flow.client.ip(),
                to: flow.translated_to.ip(),
                proto: flow.proto,
                port: flow.translated_to.port(),
            };
            *counts.entry(unmatched).or_default() += 1;
        }
        counts.into_iter().collect()
    }

    /// Returns each connection that this host must record once, in the direction from its client.
    fn to_record(&self, view: &View) -> Vec<Tracked> {
        let all = Addresses::of(view);
        let client = |at: SocketAddr, via| all.owner(at.ip(), via).client();
        let is_own = |at, via| client(at, via).is_some_and(|client| client.node == view.me);

        // Tracking can take up a connection with a packet of its server.
        let answering = self.sockets.iter().filter(|socket| socket.is_answering);
        let reversed: BTreeSet<_> = answering
            .map(|socket| (socket.here, socket.there))
            .collect();
        let tracked = self.tracked.iter().filter(|flow| {
            let is_reversed =
                flow.proto == Proto::Tcp && reversed.contains(&(flow.client, flow.to));
            is_own(flow.client, flow.via) && !is_reversed
        });
        let mut flows: Vec<Tracked> = tracked.copied().collect();

        let tcp = flows.iter().filter(|flow| flow.proto == Proto::Tcp);
        let known: BTreeSet<_> = tcp
            .flat_map(|flow| {
                [
                    (flow.client, flow.to),
                    (flow.translated_from, flow.translated_to),
                ]
            })
            .collect();
        for socket in &self.sockets {
            let (from, to, is_ours) = if socket.is_answering {
                // No host can read the sockets of a WireGuard device.
                let is_device = client(socket.there, Via::Host).is_some_and(Endpoint::is_device);
                (socket.there, socket.here, is_device)
            } else {
                (socket.here, socket.there, is_own(socket.here, Via::Host))
            };

            // Connections to the container's own address don't leave it.
            if is_ours && from.ip() != to.ip() && !known.contains(&(from, to)) {
                flows.push(untracked(from, to));
            }
        }
        flows
    }
}

fn untracked(client: SocketAddr, to: SocketAddr) -> Tracked {
    Tracked {
        proto: Proto::Tcp,
        client,
        to,
        translated_to: to,
        translated_from: client,
        phase: Some(TcpPhase::Established),
        via: Via::Host,
    }
}
