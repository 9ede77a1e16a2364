//! Suggests containers to move closer to their peers, for `weft flows --placement`.
//!
//! ```text
//! traffic of open connections and round-trip times from all hosts
//!     --advise--> the best move, then the next best ...
//! ```

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use weft_host::address_owner::called;
use weft_host::error::ApiError;
use weft_host::members::portion;
use weft_kernel::TcpFlow;
use weft_model::diagnostics::Question;
use weft_model::diagnostics::mesh::Reached;
use weft_model::diagnostics::placement::{Hint, PairTraffic, Placement, PlacementRequest};
use weft_model::objects::Endpoint;
use weft_model::view::{View, node_name};
use weft_model::{ErrorKind, NodeId};

use super::{Flows, is_cluster};
use crate::peers::Peers;

/// Limit for the number of suggestions.
const MAX_HINTS: usize = 10;
/// Containers with less traffic are ignored, in bytes.
const MIN_BYTES: u64 = 16 * 1024;
/// Default for the least reduction of a container's average latency, in milliseconds.
const DEFAULT_GAIN_MS: f64 = 1.0;

const COUNTED: &str =
    "open TCP connections, each since its start (ended connections and UDP are not counted)";

impl Flows {
    /// Queries all hosts and computes suggestions.
    pub async fn placement(
        &self,
        peers: &Peers,
        request: PlacementRequest,
    ) -> Result<Placement, ApiError> {
        let view = self.core.current_view()?;
        let all: Vec<NodeId> = view.members.iter().map(|member| member.id).collect();
        let next = |_, last: Option<&PairTraffic>| Question::Traffic {
            after: last.map(|last| (last.here, last.there)),
        };
        let (pairs, reached) = tokio::join!(
            self.core.ask_members(&view, &all, next),
            peers.reached(&view, &all)
        );
        let mut reported: Vec<PairTraffic> = pairs.by.into_values().flatten().collect();
        reported.extend(self.pairs(&view).await?);

        let min_gain = request.min_gain_ms.unwrap_or(DEFAULT_GAIN_MS);
        let model = Model::new(&view, &reported, &reached.by);
        let mut silent = reached.silent;
        silent.extend(pairs.silent);
        Ok(Placement {
            counted: COUNTED.to_owned(),
            bytes: total(reported.iter().map(|pair| pair.bytes)),
            containers: model.containers(),
            hints: model.advise(min_gain),
            silent,
        })
    }

    /// Returns this host's traffic after an element, as much as fits one answer.
    pub async fn traffic_for_member(
        &self,
        after: Option<(Ipv4Addr, Option<Ipv4Addr>)>,
    ) -> Result<Vec<u8>, ApiError> {
        let Some(view) = self.core.view() else {
            return Err(ApiError::new(
                ErrorKind::Unavailable,
                "the daemon is still starting",
            ));
        };

        let mut own = self.pairs(&view).await?;
        if let Some(after) = after {
            own.retain(|pair| (pair.here, pair.there) > after);
        }
        Ok(portion(own))
    }

    async fn pairs(&self, view: &View) -> Result<Vec<PairTraffic>, ApiError> {
        let tcp = self.connections().await?;
        Ok(pairs(view, &tcp))
    }
}

/// Traffic of connections. Within the cluster, only the server's end knows both parties, because
/// the client may see a service's address. So connections within the cluster are counted at the
/// server, and those that leave it at the client.
fn pairs(view: &View, tcp: &[TcpFlow]) -> Vec<PairTraffic> {
    let mut sums: BTreeMap<(Ipv4Addr, Option<Ipv4Addr>), u64> = BTreeMap::new();
    for flow in tcp {
        let there = inside(view, flow.there.ip());
        if let Some(here) = inside(view, flow.here.ip())
            && (flow.is_answering || there.is_none())
        {
            *sums.entry((here, there)).or_default() += flow.sent + flow.received;
        }
    }

    sums.into_iter()
        .map(|((here, there), bytes)| PairTraffic { here, there, bytes })
        .collect()
}

fn inside(view: &View, ip: IpAddr) -> Option<Ipv4Addr> {
    match ip {
        IpAddr::V4(v4) => is_cluster(view, ip).then_some(v4),
        IpAddr::V6(v6) => view.plan.v4_of(v6),
    }
}

/// Traffic and location of all containers, also after a suggested move.
struct Model<'a> {
    view: &'a View,
    endpoints: BTreeMap<Ipv4Addr, &'a Endpoint>,
    hosts: BTreeMap<Ipv4Addr, NodeId>,
    /// Bytes between each pair of containers. `None`: outside of the cluster.
    pairs: BTreeMap<Ipv4Addr, BTreeMap<Option<Ipv4Addr>, u64>>,
    /// Round-trip times between hosts, in milliseconds.
    rtts: BTreeMap<(NodeId, NodeId), f64>,
}

/// A possible move of a container.
struct Move {
    container: Ipv4Addr,
    to: NodeId,
    now_ms: f64,
    there_ms: f64,
    /// Bytes times milliseconds.
    gain: f64,
}

impl<'a> Model<'a> {
    fn new(
        view: &'a View,
        reported: &[PairTraffic],
        reached: &BTreeMap<NodeId, Vec<Reached>>,
    ) -> Self {
        let endpoints: BTreeMap<_, _> = view.endpoints.iter().map(|e| (e.ip, e)).collect();

        let mut pairs: BTreeMap<Ipv4Addr, BTreeMap<Option<Ipv4Addr>, u64>> = BTreeMap::new();
        for pair in reported
            .iter()
            .filter(|pair| endpoints.contains_key(&pair.here))
        {
            let there = pair.there.filter(|ip| endpoints.contains_key(ip));
            let mut add = |container, with| {
                let all: &mut u64 = pairs.entry(container).or_default().entry(with).or_default();
                *all = all.saturating_add(pair.bytes);
            };
            add(pair.here, there);
            if let Some(there) = there.filter(|there| *there != pair.here) {
                add(there, Some(pair.here));
            }
        }

        Self {
            view,
            hosts: endpoints.iter().map(|(ip, e)| (*ip, e.node)).collect(),
            endpoints,
            pairs,
            rtts: rtts(view, reached),
        }
    }

    /// Number of containers with traffic.
    fn containers(&self) -> usize {
        self.pairs.keys().filter(|ip| self.may_move(ip)).count()
    }

    fn may_move(&self, ip: &Ipv4Addr) -> bool {
        let endpoint = self.endpoints.get(ip);
        endpoint.is_some_and(|e| e.is_container())
    }

    /// Returns the best move, then the best one after that, and so on. Each container is moved at
    /// most once.
    fn advise(mut self, min_gain_ms: f64) -> Vec<Hint> {
        let mut hints: Vec<Hint> = Vec::new();
        let mut moved = Vec::new();
        while hints.len() < MAX_HINTS {
            let free = self.pairs.keys().filter(|ip| !moved.contains(*ip));
            let moves = free.filter_map(|ip| self.best_move(*ip));
            let worth = moves.filter(|m| m.now_ms - m.there_ms >= min_gain_ms);
            let Some(best) = worth.max_by(|a, b| a.gain.total_cmp(&b.gain)) else {
                break;
            };

            hints.extend(self.hint(&best));
            moved.push(best.container);
            self.hosts.insert(best.container, best.to);
        }
        hints
    }

    /// Returns the best move of a container. Only the hosts of its peers are candidates, because no
    /// other host can be closest.
    fn best_move(&self, container: Ipv4Addr) -> Option<Move> {
        let bytes = total(self.peers(container).map(|(_, bytes)| bytes));
        if bytes < MIN_BYTES || !self.may_move(&container) {
            return None;
        }

        let now_ms = self.mean_rtt(container, self.hosts[&container])?;
        let hosts = self.peers(container).map(|(ip, _)| self.hosts[&ip]);
        let moves = hosts.filter_map(|to| {
            let there_ms = self.mean_rtt(container, to)?;
            let gain = (now_ms - there_ms) * bytes as f64;
            (gain > 0.0).then_some(Move {
                container,
                to,
                now_ms,
                there_ms,
                gain,
            })
        });
        moves.max_by(|a, b| a.gain.total_cmp(&b.gain))
    }

    /// Peers in the cluster, with the traffic.
    fn peers(&self, container: Ipv4Addr) -> impl Iterator<Item = (Ipv4Addr, u64)> {
        let all = self.pairs.get(&container).into_iter().flatten();
        all.filter_map(|(with, bytes)| Some(((*with)?, *bytes)))
    }

    /// Average round-trip time to all peers from a host, weighted by traffic. `None` if one is
    /// unknown.
    fn mean_rtt(&self, container: Ipv4Addr, from: NodeId) -> Option<f64> {
        let mut sum = 0.0;
        let mut bytes = 0.0;
        for (with, count) in self.peers(container) {
            sum += self.rtt(from, self.hosts[&with])? * count as f64;
            bytes += count as f64;
        }
        (bytes > 0.0).then(|| sum / bytes)
    }

    fn rtt(&self, from: NodeId, to: NodeId) -> Option<f64> {
        if from == to {
            return Some(0.0);
        }

        let forward = self.rtts.get(&(from, to));
        forward.or_else(|| self.rtts.get(&(to, from))).copied()
    }

    fn hint(&self, best: &Move) -> Option<Hint> {
        let here = self.hosts[&best.container];
        let there = self.peers(best.container);
        let there = there.filter(|(ip, _)| self.hosts[ip] == best.to);
        let (with, max) = there.max_by_key(|(_, bytes)| *bytes)?;
        let all = total(self.pairs[&best.container].values().copied());
        let to_node = node_name(self.view, &best.to).to_string();

        Some(Hint {
            container: self.called(best.container),
            node: node_name(self.view, &here).to_string(),
            with: self.called(with),
            with_node: to_node.clone(),
            share_percent: (max as f64 * 100.0 / all.max(1) as f64) as u8,
            rtt_ms: rounded(self.rtt(here, best.to)?),
            to_node,
            mean_rtt_ms: rounded(best.now_ms),
            mean_rtt_there_ms: rounded(best.there_ms),
            bytes: all,
        })
    }

    fn called(&self, ip: Ipv4Addr) -> String {
        match self.endpoints.get(&ip) {
            Some(endpoint) => called(self.view, endpoint),
            None => ip.to_string(),
        }
    }
}

/// Sums with saturation, because other hosts could report any number.
fn total(bytes: impl Iterator<Item = u64>) -> u64 {
    bytes.fold(0, u64::saturating_add)
}

/// Rounds to microseconds, the precision of the measurements.
fn rounded(ms: f64) -> f64 {
    (ms * 1000.0).round() / 1000.0
}

fn rtts(view: &View, reached: &BTreeMap<NodeId, Vec<Reached>>) -> BTreeMap<(NodeId, NodeId), f64> {
    let ids: BTreeMap<String, NodeId> = view.members.iter().map(|m| (m.id.short(), m.id)).collect();
    let reported = reached
        .iter()
        .flat_map(|(from, all)| all.iter().map(move |reached| (*from, reached)));
    let measured = reported.filter_map(|(from, reached)| {
        let ms = reached.rtt? as f64 / 1000.0;
        Some(((from, *ids.get(&reached.to)?), ms))
    });
    measured.collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use weft_model::objects::Member;
    use weft_model::{AddressPlan, ClusterId, EndpointId, Label};

    use super::*;
    use weft_model::objects::EndpointKind;

    const HOSTS: [NodeId; 3] = [NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32])];

    fn ip(last: u8) -> Ipv4Addr {
        [10, 32, 0, last].into()
    }

    /// Hosts `h1`, `h2` and `h3`; `db` on the first, `web` and `job` on the second, `log` on the
    /// third.
    fn view() -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        let mut view = View::empty(HOSTS[0], cluster, plan);
        let label = |text: &str| Label::parse(text).unwrap();
        for (last, host) in (1..).zip(HOSTS) {
            view.members
                .push(Member::new(host, label(&format!("h{last}"))));
            let host_endpoint = Endpoint::new(EndpointId([last; 8]), host, ip(last));
            let kind = EndpointKind::Host;
            view.endpoints.push(Endpoint {
                kind,
                ..host_endpoint
            });
        }
        let containers = [
            ("db", 0, 11),
            ("web", 1, 12),
            ("job", 1, 13),
            ("log", 2, 14),
        ];
        for (name, host, last) in containers {
            let mut endpoint = Endpoint::new(EndpointId([last; 8]), HOSTS[host], ip(last));
            endpoint.names = vec![label(name)];
            view.endpoints.push(endpoint);
        }
        view
    }

    fn reached() -> BTreeMap<NodeId, Vec<Reached>> {
        let connection = |to: NodeId, rtt| Reached {
            to: to.short(),
            by: Some("udp".to_owned()),
            relay: None,
            detour: None,
            tcp: false,
            rtt: Some(rtt),
            loss: None,
        };
        // The third did not answer, but the others know their distance to it.
        let first = vec![connection(HOSTS[1], 12_000), connection(HOSTS[2], 5_000)];
        BTreeMap::from([
            (HOSTS[0], first),
            (HOSTS[1], vec![connection(HOSTS[2], 8_000)]),
        ])
    }

    fn pair(here: u8, there: Option<u8>, kib: u64) -> PairTraffic {
        PairTraffic {
            here: ip(here),
            there: there.map(ip),
            bytes: kib << 10,
        }
    }

    #[test]
    fn container_with_most_distant_traffic_is_suggested_first() {
        let view = view();
        let reported = [
            pair(12, Some(11), 800),
            pair(11, Some(14), 100),
            pair(11, None, 100),
        ];
        let hints = Model::new(&view, &reported, &reached()).advise(1.0);
        let first = &hints[0];
        let names = [&first.container, &first.with, &first.to_node].map(String::as_str);
        assert_eq!(names, ["web", "db", "h1"], "{hints:?}");
        assert_eq!((first.share_percent, first.rtt_ms), (100, 12.0));
        assert_eq!((first.mean_rtt_ms, first.mean_rtt_there_ms), (12.0, 0.0));
        // Then db has its remaining traffic with log, which moves there, rather than db moving away
        // from web.
        assert_eq!(
            (hints[1].container.as_str(), hints[1].to_node.as_str()),
            ("log", "h1")
        );
        assert_eq!(hints.len(), 2);
    }

    #[test]
    fn small_gains_and_unknown_latencies_cause_no_suggestion() {
        let view = view();
        let advise = |reported: &[PairTraffic], reached: &BTreeMap<NodeId, Vec<Reached>>, min| {
            Model::new(&view, reported, reached).advise(min).len()
        };
        let much = [pair(12, Some(11), 800)];
        assert_eq!(advise(&much, &reached(), 13.0), 0);
        assert_eq!(advise(&much, &BTreeMap::new(), 1.0), 0);
        assert_eq!(advise(&[pair(12, Some(11), 1)], &reached(), 1.0), 0);
        assert_eq!(advise(&[pair(12, Some(13), 800)], &reached(), 0.0), 0);
        // Hosts can't move, so the container moves to them.
        let host = Model::new(&view, &[pair(1, Some(12), 800)], &reached()).advise(1.0);
        assert_eq!(
            (host[0].container.as_str(), host[0].with.as_str()),
            ("web", "h1")
        );
    }

    #[test]
    fn connection_is_counted_where_both_ends_are_known() {
        let view = view();
        let flow = |here: &str, there: &str, is_answering| TcpFlow {
            here: here.parse().unwrap(),
            there: there.parse().unwrap(),
            via: weft_model::owner::Via::Host,
            is_answering,
            sent: 10,
            received: 1,
            rtt: Duration::ZERO,
            retransmits: 0,
            progress: weft_kernel::TcpProgress::Normal,
        };
        let twin = view.plan.v6(ip(12));
        let tcp = [
            flow("10.32.0.11:4000", "10.47.0.9:80", false),
            flow("10.32.0.12:80", "10.32.0.11:4000", true),
            flow(&format!("[{twin}]:80"), "10.32.0.11:4001", true),
            flow("10.32.0.12:4000", "192.0.2.1:443", false),
            flow("127.0.0.1:4000", "127.0.0.1:22", false),
        ];
        let expected = [(None, 11), (Some(ip(11)), 22)];
        let pairs = pairs(&view, &tcp);
        let found: Vec<_> = pairs.iter().map(|t| (t.there, t.bytes)).collect();
        assert_eq!(found, expected);
    }
}
