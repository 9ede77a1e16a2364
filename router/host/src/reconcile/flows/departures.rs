//! The end of an endpoint, as one event. Each host derives it from its view, so the cause does not
//! matter: the runtime may have detached the container, its interface may have vanished, or its
//! host may have been removed. No I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use weft_kernel::{TcpEnd, TcpLink};
use weft_model::host::Tracked;
use weft_model::objects::{Endpoint, SERVICE_TAG_LABEL};
use weft_model::owner::Via;
use weft_model::view::View;

/// Time from finding a connection to its reset. A new endpoint may have the address already, and
/// its first connections can be faster than its record.
const GRACE: Duration = Duration::from_secs(1);
/// Most deleted connections that wait for a search.
const MAX_DELETED: usize = 65_536;

/// Endpoints that have ended, and whose connections were not searched yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Departures {
    pub(super) addresses: BTreeSet<Ipv4Addr>,
    /// Connections that connection tracking no longer shows.
    pub(super) deleted: Vec<Tracked>,
    subnets: Vec<Subnet>,
}

/// A subnet of an ended LAN. Its machines have connected with their own addresses.
#[derive(Clone, Debug)]
struct Subnet {
    net: IpNet,
    /// The way from its gateway, which tells it from the same subnet at another site.
    via: Via,
    /// Address of the LAN's endpoint.
    lan: Ipv4Addr,
}

impl Departures {
    /// Returns the endpoints that have ended, have stopped, are spare, or have another address now.
    pub(super) fn between(before: &View, now: &View) -> Self {
        let remaining: BTreeMap<_, _> = now.known_endpoints().map(|e| ((e.id, e.ip), e)).collect();
        let has_ended = |old: &&Endpoint| match remaining.get(&(old.id, old.ip)) {
            Some(new) => (is_stopped(new) && !old.names.is_empty()) || is_replaced(old, new),
            None => true,
        };

        // The connections of a target may continue through another gateway.
        let endpoints = before.known_endpoints().filter(|e| !e.is_outside());
        let ended: Vec<&Endpoint> = endpoints.filter(has_ended).collect();
        let lans = ended.iter().filter(|e| e.is_lan());
        Self {
            addresses: ended.iter().map(|e| e.ip).collect(),
            deleted: Vec::new(),
            subnets: lans
                .flat_map(|lan| lost_subnets(lan, before, now))
                .collect(),
        }
    }

    pub(crate) fn add(
        &mut self,
        addresses: impl IntoIterator<Item = Ipv4Addr>,
        deleted: Vec<Tracked>,
    ) {
        self.addresses.extend(addresses);
        self.deleted.extend(deleted);
        if self.deleted.len() > MAX_DELETED {
            let count = self.deleted.len() - MAX_DELETED;
            tracing::warn!(count, "too many broken connections; some will not be reset");
            self.deleted.truncate(MAX_DELETED);
        }
    }

    /// Returns the ended LAN that a flow in weft's namespace came from.
    pub(super) fn lan_of(&self, flow: &Tracked) -> Option<Ipv4Addr> {
        let mut subnets = self.subnets.iter();
        let found = subnets.find(|s| s.via == flow.via && s.net.contains(&flow.client.ip()));
        Some(found?.lan)
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.subnets.extend(other.subnets);
        self.add(other.addresses, other.deleted);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.addresses.is_empty()
    }
}

/// Returns the subnets of an ended LAN whose machines can't continue through another gateway.
fn lost_subnets(lan: &Endpoint, before: &View, now: &View) -> Vec<Subnet> {
    let via = match before.member(&lan.node) {
        _ if lan.node == before.me => Via::Host,
        Some(gateway) => Via::Peer(gateway.number),
        None => return Vec::new(),
    };

    let has_gateway = |net: &IpNet| {
        let others = now.known_endpoints().filter(|e| e.network == lan.network);
        let mut subnets = others.flat_map(Endpoint::subnets);
        subnets.any(|other| other.contains(net) || net.contains(other))
    };
    let lost = lan.subnets().iter().filter(|net| !has_gateway(net));
    lost.map(|&net| Subnet {
        net,
        via,
        lan: lan.ip,
    })
    .collect()
}

/// A starting container is spare as soon as its service is known, but has had no clients.
fn is_replaced(old: &Endpoint, new: &Endpoint) -> bool {
    new.is_spare && !old.is_spare && old.labels.get(SERVICE_TAG_LABEL).is_some()
}

/// A stopped container keeps only its address.
fn is_stopped(endpoint: &Endpoint) -> bool {
    endpoint.has_own_interface() && endpoint.is_blank()
}

/// The remaining ends of the connections with ended endpoints, during [`GRACE`].
#[derive(Default)]
pub(super) struct Survivors(VecDeque<Search>);

struct Search {
    due: Instant,
    /// Each end with the address of the other one.
    found: Vec<(TcpEnd, Ipv4Addr)>,
    /// Server and client of the connections that this host had tracked for an ended client.
    deleted: BTreeSet<(SocketAddr, SocketAddr)>,
}

/// How the remaining ends are notified.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Notices {
    /// Nobody else can send the reset, so weft does.
    pub(super) reset: Vec<TcpEnd>,
    /// The address is in use again. Its endpoint resets the connections that it doesn't know.
    pub(super) probe: Vec<TcpEnd>,
}

impl Survivors {
    pub(super) fn add(
        &mut self,
        found: Vec<(TcpEnd, Ipv4Addr)>,
        deleted: &[Tracked],
        now: Instant,
    ) {
        if !found.is_empty() {
            let deleted = deleted.iter().map(|f| (f.translated_to, f.translated_from));
            self.0.push_back(Search {
                due: now + GRACE,
                found,
                deleted: deleted.collect(),
            });
        }
    }

    /// `view` must be the latest one.
    pub(super) fn take_due(&mut self, view: &View, now: Instant) -> Notices {
        let count = self.0.partition_point(|search| search.due <= now);
        let mut notices = Notices::default();
        for Search { found, deleted, .. } in self.0.drain(..count) {
            // That includes a stopped container, because it runs again before its record says so.
            let in_use = view.known_endpoints().filter(|e| !e.is_spare);
            let in_use: BTreeSet<Ipv4Addr> = in_use.map(|e| e.ip).collect();
            for (end, other) in found {
                if !in_use.contains(&other) {
                    notices.reset.push(end);
                } else if end.link != TcpLink::HostServer {
                    notices.probe.push(end);
                } else if deleted.contains(&(end.here, end.there)) {
                    // No answer of a server outside would reach the new endpoint. Its other
                    // connections with this address may be new ones.
                    notices.reset.push(end);
                }
            }
        }
        notices
    }

    pub(super) fn time_to_next(&self, now: Instant) -> Option<Duration> {
        Some(self.0.front()?.due.saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use weft_model::objects::External;
    use weft_model::view::Away;
    use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId, PeerNumber, Proto};

    use super::*;

    const IP: Ipv4Addr = Ipv4Addr::new(10, 32, 0, 7);

    fn stopped(id: u8) -> Endpoint {
        Endpoint::new(EndpointId([id; 8]), NodeId([2; 32]), IP)
    }

    fn running(id: u8) -> Endpoint {
        Endpoint {
            names: vec![Label::parse("client").unwrap()],
            ..stopped(id)
        }
    }

    fn view(endpoints: &[Endpoint]) -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        View {
            endpoints: endpoints.to_vec(),
            ..View::empty(NodeId([1; 32]), cluster, plan)
        }
    }

    fn away(is_removed: bool) -> View {
        let mut view = view(&[]);
        view.away.push(Away {
            endpoint: running(1),
            host: "far".to_owned(),
            is_removed,
        });
        view
    }

    #[test]
    fn an_endpoint_ends_in_many_ways_but_not_by_an_outage() {
        let ends = |before: &View, now: &View| !Departures::between(before, now).is_empty();
        let before = view(&[running(1)]);
        let moved = Endpoint {
            ip: [10, 32, 0, 8].into(),
            ..running(1)
        };
        for now in [&[][..], &[stopped(1)], &[running(2)], &[moved]] {
            assert!(ends(&before, &view(now)), "{now:?}");
        }
        assert!(ends(&away(false), &away(true)));
        assert!(ends(&away(false), &view(&[])));

        assert!(!ends(&before, &before));
        assert!(!ends(&before, &away(false)));
        assert!(!ends(&view(&[stopped(1)]), &view(&[stopped(1)])));
    }

    #[test]
    fn a_lan_s_machines_end_with_their_last_gateway_and_not_with_another_site() {
        let lan = |id: u8, host: u8| {
            let mut lan = Endpoint {
                node: NodeId([host; 32]),
                ..running(id)
            };
            lan.set_external(Some(&External::Lan(vec![
                "192.168.1.0/24".parse().unwrap(),
            ])));
            lan
        };
        let client = SocketAddr::from(([192, 168, 1, 9], 4000));
        let server = SocketAddr::from(([10, 32, 0, 2], 80));
        let ended = |now: &[Endpoint], via| {
            Departures::between(&view(&[lan(1, 1)]), &view(now)).lan_of(&Tracked {
                proto: Proto::Tcp,
                client,
                to: server,
                translated_to: server,
                translated_from: client,
                phase: None,
                via,
            })
        };

        assert_eq!(ended(&[], Via::Host), Some(IP));
        assert_eq!(ended(&[], Via::Peer(PeerNumber(1))), None);
        assert_eq!(ended(&[lan(1, 1)], Via::Host), None);
        assert_eq!(ended(&[lan(2, 2)], Via::Host), None);
    }

    #[test]
    fn weft_resets_a_connection_only_if_the_address_stays_unused() {
        let end = TcpEnd {
            here: ([10, 32, 0, 2], 80).into(),
            there: (IP, 4000).into(),
            link: TcpLink::HostClient,
        };
        let is_reset = |later: &View| {
            let start = Instant::now();
            let mut survivors = Survivors::default();
            survivors.add(vec![(end, IP)], &[], start);
            assert_eq!(survivors.take_due(later, start), Notices::default());

            let Notices { reset, probe } = survivors.take_due(later, start + GRACE);
            assert_eq!([&reset[..], &probe].concat(), [end]);
            probe.is_empty()
        };

        assert!(is_reset(&view(&[])));
        // A container that has just started has no names yet.
        for reuse in [running(1), running(2), stopped(1), stopped(2)] {
            assert!(!is_reset(&view(&[reuse])));
        }
        assert!(!is_reset(&away(false)));
    }
}
