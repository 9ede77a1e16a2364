//! Finds ports of an outside target that clients use, and that answer only through another gateway.
//!
//! This causes a warning, but no failover: the other gateway may be blocked at another port, and a
//! client must not be able to move a target's traffic by trying a port.
//!
//! A gateway tries the ports that its clients use, each at most once in 30 s. If a port does not
//! answer, it tries the port through the target's other gateways, and warns if it answers there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use weft_model::EndpointId;
use weft_model::objects::{Endpoint, Probe};
use weft_model::view::{View, node_name};

use super::Externals;
use super::probing::{self, MAX_PROBES};

/// Shorter than the 10 s for which the kernel remembers a requested port.
const INTERVAL: Duration = Duration::from_secs(3);
/// How long a port is left alone after its examination. Otherwise the probes would trip a firewall's
/// limit, such as the six connections in 30 s of `ufw limit`.
const PAUSE: Duration = Duration::from_secs(30);

/// What is known about the ports of one target.
#[derive(Default)]
struct Ports {
    /// Ports that don't answer here, with the name of a gateway through which they do.
    blocked: BTreeMap<u16, String>,
    /// Ports that clients have used since their last examination.
    requested: BTreeSet<u16>,
    /// Ports that are left alone.
    examined: BTreeMap<u16, Examined>,
    /// The last port of the previous round.
    cursor: u16,
}

#[derive(PartialEq, Eq)]
enum Finding {
    Open,
    /// Only through the gateway with this name.
    OpenThrough(String),
    Closed,
}

struct Examined {
    at: Instant,
    /// It answered through no gateway. A probe through another gateway is a request there, so two
    /// gateways would keep each other probing if they noted the requests for such a port.
    is_closed: bool,
}

impl Ports {
    /// Returns the ports for the next round. If there are too many, they take turns.
    fn next_round(&mut self, mut requested: BTreeSet<u16>, now: Instant) -> Vec<u16> {
        self.examined.retain(|_, last| now < last.at + PAUSE);
        requested.retain(|port| self.examined.get(port).is_none_or(|last| !last.is_closed));
        self.requested.append(&mut requested);

        let mut ports = self.requested.clone();
        ports.extend(self.blocked.keys());
        ports.retain(|port| !self.examined.contains_key(port));
        let (earlier, later): (Vec<u16>, Vec<u16>) =
            ports.into_iter().partition(|port| *port <= self.cursor);
        let round: Vec<u16> = later.into_iter().chain(earlier).take(MAX_PROBES).collect();

        self.cursor = round.last().copied().unwrap_or_default();
        self.requested.retain(|port| !round.contains(port));
        round
    }

    fn record(&mut self, port: u16, finding: Finding, at: Instant) {
        let is_closed = finding == Finding::Closed;
        self.examined.insert(port, Examined { at, is_closed });
        match finding {
            Finding::OpenThrough(gateway) => self.blocked.insert(port, gateway),
            Finding::Open | Finding::Closed => self.blocked.remove(&port),
        };
    }

    fn warning(&self) -> Option<String> {
        let gateway = self.blocked.values().next()?;
        let ports: Vec<String> = self
            .blocked
            .keys()
            .take(MAX_PROBES)
            .map(u16::to_string)
            .collect();
        Some(format!(
            "TCP port {} answers through {gateway}, but not through this host; allow this host in \
             the target's firewall, or run: weft node drain",
            ports.join(", ")
        ))
    }
}

impl Externals {
    /// Runs until the target is detached.
    pub(super) async fn watch_ports(&self, id: EndpointId) {
        let mut ports = Ports::default();
        while let Some(view) = self.core.view() {
            let Some(target) = view.own_externals().find(|e| e.id == id) else {
                break;
            };
            self.examine_ports(&view, target, &mut ports).await;
            match ports.warning() {
                Some(warning) => self.blocked_ports.lock().insert(id, warning),
                None => self.blocked_ports.lock().remove(&id),
            };

            drop(view);
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn examine_ports(&self, view: &View, target: &Endpoint, ports: &mut Ports) {
        let mut others: Vec<&Endpoint> = view.outside_targets().collect();
        others.retain(|other| {
            other.node != view.me && other.is_same_target(target) && view.is_within_reach(other)
        });
        // A target that fails as a whole has a warning of its own.
        let state = target.target_state();
        let works = state.failure.is_none() && !others.is_empty();
        let Some(&address) = state.addresses.first().filter(|_| works) else {
            return ports.blocked.clear();
        };

        let requested = self.requested_ports(view, target).await;
        for port in ports.next_round(requested, Instant::now()) {
            let finding = examine(view, address, &others, port).await;
            ports.record(port, finding, Instant::now());
        }
    }

    /// Returns the TCP ports that clients have recently connected to through this gateway.
    pub(super) async fn requested_ports(&self, view: &View, target: &Endpoint) -> BTreeSet<u16> {
        let netns = self.weft_netns.clone();
        let requested = spawn_blocking(move || netns.requested_ports().unwrap_or_default());
        let requested = requested.await.unwrap_or_default().into_iter();
        requested
            .filter(|to| view.overlay_ip(to.ip()) == Some(target.ip))
            .map(|to| to.port())
            .collect()
    }
}

async fn examine(view: &View, address: IpAddr, others: &[&Endpoint], port: u16) -> Finding {
    if answers(address, port).await {
        return Finding::Open;
    }
    match first_gateway(view, others, port).await {
        // The first probe may have been lost, or the server may just have started.
        Some(_) if answers(address, port).await => Finding::Open,
        Some(gateway) => Finding::OpenThrough(gateway),
        None => Finding::Closed,
    }
}

/// Returns the name of the first gateway through which the port answers.
async fn first_gateway(view: &View, others: &[&Endpoint], port: u16) -> Option<String> {
    for other in others {
        let address = match other.target_state().addresses.first() {
            Some(IpAddr::V4(_)) => other.ip.into(),
            Some(IpAddr::V6(_)) => view.plan.v6(other.ip).into(),
            None => continue,
        };
        if answers(address, port).await {
            return Some(node_name(view, &other.node).to_string());
        }
    }
    None
}

async fn answers(ip: IpAddr, port: u16) -> bool {
    let answer = probing::first_answer(ip, &[Probe::Port(port)]).await;
    answer.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_requested_ports_get_their_turn() {
        let mut ports = Ports::default();
        let requested: BTreeSet<u16> = (1..=20).collect();
        let rounds = [(); 3].map(|()| ports.next_round(requested.clone(), Instant::now()));

        assert!(rounds.iter().all(|round| round.len() == MAX_PROBES));
        let probed: BTreeSet<u16> = rounds.into_iter().flatten().collect();
        assert_eq!(probed, requested);
    }

    #[test]
    fn each_port_rests_and_is_then_probed_if_it_is_blocked_or_was_used() {
        let now = Instant::now();
        let mut ports = Ports::default();
        ports.record(81, Finding::OpenThrough("h3".to_owned()), now);
        ports.record(82, Finding::Closed, now);
        ports.record(83, Finding::Open, now);
        ports.record(84, Finding::Open, now);

        assert!(ports.next_round([81, 82, 83].into(), now).is_empty());
        assert_eq!(ports.next_round([].into(), now + PAUSE), [81, 83]);
    }
}
