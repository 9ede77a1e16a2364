//! Checks that the rules of all hosts together accept exactly what [`reach`] allows. For generated
//! clusters, the rules are evaluated in the test. For some of them, real packets verify that
//! evaluation.

pub(crate) mod journey;
mod rules;
pub(crate) mod views;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use weft_kernel::filter::netns_filter;
use weft_kernel::nft::{self, Where};
use weft_kernel::{ServiceTable, inside};
use weft_model::claims;
use weft_model::nftables::Table;
use weft_model::objects::EndpointKind;
use weft_model::reach::{Closed, Open, Reach, Traffic, reach};
use weft_model::view::View;
use weft_model::{EndpointId, Proto};

use self::journey::{Cluster, End, both, remembered};
use self::views::{HOST_PORTS, HOSTS, PORTS, addresses, views};
use crate::lab::{Container, eventually, on_a_host};
use crate::looked_up::service_map;

/// Addresses outside the cluster.
const OUTSIDE: [&str; 2] = ["203.0.113.9", "2001:db8:77::9"];

pub(crate) fn fixed(cases: u32) -> Config {
    Config {
        cases,
        rng_seed: RngSeed::Fixed(0x7765_6674),
        failure_persistence: None,
        ..Config::default()
    }
}

/// Whether the packet ends where `reach` says.
fn agree(view: &View, decision: &Reach, end: End) -> bool {
    let is_at = |id: &EndpointId, ip: IpAddr| {
        let mut endpoints = view.endpoints.iter();
        endpoints.any(|e| e.id == *id && both(&view.plan, e.ip).contains(&ip))
    };
    match (decision, end) {
        (
            Ok(
                Open::SameNetwork { endpoint, .. }
                | Open::Rule { endpoint, .. }
                | Open::FromHost { endpoint },
            ),
            End::Container(ip, _),
        ) => is_at(endpoint, ip),
        (
            Ok(
                Open::Service { service, backends }
                | Open::Published {
                    service, backends, ..
                },
            ),
            End::Container(ip, port),
        ) => {
            let mut services = view.services.iter();
            let service = services.find(|s| s.spec.name == *service).unwrap();
            backends.iter().any(|id| is_at(id, ip))
                && service.spec.ports.iter().any(|p| p.target == port)
        }
        (Ok(Open::Host { node } | Open::HostPort { node }), End::Host(at)) => *node == at,
        (Ok(Open::Dns), End::Dns) | (Ok(Open::Outside), End::Outside) => true,
        // Not decided by the cluster.
        (
            Err(Closed::FromOutside | Closed::PortTaken { .. } | Closed::NodeDown { .. }),
            End::Outside,
        ) => true,
        (Err(_), End::Refused) => true,
        // The host also opens the published port to containers. The daemon's listener has it there,
        // and finds no backend either.
        (Err(Closed::NoBackend { service }), End::Host(at)) => {
            let host = view.endpoints.iter().find(|e| e.is_host() && e.node == at);
            let open = &host.unwrap().host_settings().open_ports;
            let mut published = view.service(service.as_str()).unwrap().spec.published();
            published.any(|(place, _)| open.iter().any(|o| place.span().has(o.proto, o.port)))
        }
        // The load balancer selected a backend that the client may not reach.
        (
            Ok(
                Open::Service { service, backends }
                | Open::Published {
                    service, backends, ..
                },
            ),
            End::Refused,
        ) => {
            let service = view.service(service.as_str()).unwrap();
            view.backends(service).len() > backends.len()
        }
        _ => false,
    }
}

fn all_traffic() -> Vec<Traffic> {
    let ports = PORTS.iter().chain(&HOST_PORTS);
    let ports = ports.flat_map(|port| [Proto::Tcp, Proto::Udp].map(|p| Traffic::Port(p, *port)));
    ports.chain([Traffic::Echo]).collect()
}

/// Returns addresses of the cluster that may be requested, whether or not they exist.
fn places(view: &View) -> Vec<Ipv4Addr> {
    let mut places: Vec<Ipv4Addr> = view.endpoints.iter().map(|e| e.ip).collect();
    places.extend([9, 10, 11].map(|last| Ipv4Addr::new(10, 47, 0, last)));
    places.extend([0, 64, 128, 192].map(|part| Ipv4Addr::new(10, 33, part, 250)));
    places.push(view.plan.dns4());
    places
}

proptest! {
    #![proptest_config(fixed(100))]
    #[test]
    fn the_rules_of_all_hosts_match_reach(
        view in views(1..=HOSTS),
        questions in vec((any::<[Index; 3]>(), any::<bool>()), 150),
    ) {
        let (cluster, claimed) = (Cluster::of(&view), claims::claimed(&view));
        let (all_traffic, places) = (all_traffic(), places(&view));
        for ([from, to, what], is_v4) in questions {
            let family = usize::from(!is_v4);
            let traffic = *what.get(&all_traffic);
            // The hosts' addresses on the network between them follow those of the cluster.
            let to = to.index(places.len() + usize::from(HOSTS) + 1);
            let around = (1..=HOSTS).map(|host| addresses(host)[family]);
            let around = around.chain([OUTSIDE[family].parse().unwrap()]);
            let inner = places.iter().map(|ip| both(&view.plan, *ip)[family]);
            let to_ip = inner.chain(around).nth(to).unwrap();
            let senders = view.endpoints.len();
            let (from, end) = match from.index(senders + 1) {
                n if n == senders => {
                    let from = OUTSIDE[family].parse().unwrap();
                    if to < places.len() || from == to_ip {
                        continue;
                    }
                    (from, cluster.outside_sends(from, to_ip, traffic))
                }
                n => {
                    let from = &view.endpoints[n];
                    let ip = both(&view.plan, from.ip)[family];
                    // No rule of the cluster applies to packets that a host sends to the network
                    // around it, or that any endpoint sends to itself. Unclaimed addresses belong
                    // to the network around the hosts.
                    let is_host = from.kind == EndpointKind::Host;
                    let is_around = |ip| match ip {
                        IpAddr::V4(ip) => !claims::holds(&claimed, ip),
                        IpAddr::V6(_) => to >= places.len(),
                    };
                    if ip == to_ip || (is_host && is_around(to_ip)) {
                        continue;
                    }
                    (ip, cluster.endpoint_sends(from, to_ip, traffic))
                }
            };
            let decision = reach(&view, from, to_ip, traffic);
            prop_assert!(
                agree(&view, &decision, end),
                "{} -> {} {:?}: {:?}, and the rules: {:?}", from, to_ip, traffic, decision, end
            );
        }
    }
}

/// Listeners at all ports of the containers.
struct Listeners(BTreeMap<(Ipv4Addr, u16), TcpListener>);

impl Listeners {
    fn open(containers: &[Container]) -> Self {
        let mut listeners = BTreeMap::new();
        for container in containers {
            for port in PORTS.iter().flat_map(|port| [*port, port + 8000]) {
                let bind = || TcpListener::bind(("::", port)).unwrap();
                let listener = inside(container.fd.as_fd(), bind).unwrap();
                listener.set_nonblocking(true).unwrap();
                listeners.insert((container.ip, port), listener);
            }
        }
        Self(listeners)
    }

    /// Returns the listener that accepted the last connection.
    fn taken(&self) -> (Ipv4Addr, u16) {
        let mut taken = None;
        eventually("somebody takes the connection", || {
            let mut listeners = self.0.iter();
            taken = listeners.find(|(_, listener)| listener.accept().is_ok());
            taken.is_some()
        });
        *taken.unwrap().0
    }
}

fn connect(from: &Container, to: IpAddr, port: u16) -> io::Result<TcpStream> {
    let to = SocketAddr::new(to, port);
    let connect = || TcpStream::connect_timeout(&to, Duration::from_secs(5));
    inside(from.fd.as_fd(), connect).unwrap()
}

#[test]
fn the_kernel_evaluates_the_rules_in_the_same_way() {
    let mut runner = TestRunner::new(fixed(0));
    let (mut open, mut closed) = (0, 0);
    for _ in 0..3 {
        // The cluster has only this host, so all destinations are on it.
        let view = views(1..=1).new_tree(&mut runner).unwrap().current();
        on_a_host(|lab| {
            let members = lab.view.members.clone();
            lab.view = View {
                members,
                vxlan: None,
                ..view.clone()
            };
            let here = |e: &&weft_model::objects::Endpoint| e.kind == EndpointKind::Container;
            let here: Vec<_> = view.endpoints.iter().filter(here).collect();
            let containers: Vec<_> = here.iter().map(|e| lab.container(e.ip.octets())).collect();
            for container in &containers {
                lab.attach(container).unwrap();
            }
            let balance = weft_lb::plan(&view, &lab.local);
            let services = weft_lb::netns_fragment(&balance);
            let memory = remembered(&view, &balance);
            let base = netns_filter(&lab.view, &lab.local, Some(&memory));
            let place = Where::Netns(lab.weft_netns());
            nft::apply(place, &Table::merged([&services, &base])).unwrap();
            let mut services = ServiceTable::default();
            services.reconcile(place, &service_map(&balance)).unwrap();
            // Without this, the kernel sends only one ICMP error per second, and clients wait for
            // it.
            lab.in_weft_netns("sysctl -qw net.ipv4.icmp_ratelimit=0 net.ipv6.icmp.ratelimit=0");
            let listeners = Listeners::open(&containers);
            let cluster = Cluster::of(&view);
            let (own, dns) = (Ipv4Addr::new(10, 32, 0, 1), view.plan.dns4());
            let vips = [9, 10, 11].map(|last| Ipv4Addr::new(10, 47, 0, last));
            let places = here.iter().map(|e| e.ip).chain(vips).chain([own, dns]);
            let places: Vec<_> = places.flat_map(|ip| both(&view.plan, ip)).collect();
            let mut refused = Vec::new();
            for (from, container) in here.iter().zip(&containers) {
                let own = both(&view.plan, from.ip);
                let others = places.iter().filter(|to| !own.contains(to));
                for (to, port) in others.flat_map(|to| PORTS.map(|port| (*to, port))) {
                    let traffic = Traffic::Port(Proto::Tcp, port);
                    let decision = reach(&view, from.ip.into(), to, traffic);
                    let what = format!("{} -> {to} {port}: {decision:?}", from.ip);
                    match cluster.endpoint_sends(from, to, traffic) {
                        End::Container(_, port_there) => {
                            connect(container, to, port).expect(&what);
                            let (ip, at) = listeners.taken();
                            assert_eq!(at, port_there, "{what}");
                            assert!(
                                agree(&view, &decision, End::Container(ip.into(), at)),
                                "{what}"
                            );
                            open += 1;
                        }
                        End::Refused => refused.push((container, to, port, what)),
                        // Nothing listens there.
                        End::Dns => {}
                        end => panic!("{what}: {end:?}"),
                    }
                }
            }
            closed += refused.len();
            // In parallel, because over IPv6 a client only gets the error when it retries after a
            // second.
            std::thread::scope(|scope| {
                for (container, to, port, what) in refused {
                    scope.spawn(move || assert!(connect(container, to, port).is_err(), "{what}"));
                }
            });
        });
    }
    assert!(open > 20 && closed > 20, "{open} {closed}");
}
