//! The fast path of published ports, in the kernel.

use weft_model::layout::{HOST_VETH_MAC, TWIN_PORTS};

use super::*;
use crate::filter::published::{
    PortTarget, Setting, TARGET_LEN, from_containers, from_host, from_peers, target,
};
use crate::linux::fast::published::{memory_in, new_flows};
use crate::linux::system::bpf::ElementSize;

const CLIENT: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
const HOST_VETH: u32 = 5;

/// From the client to port 80 of the container.
const ASKS: Packet = Packet {
    ends: (CLIENT, OWN),
    ports: (4000, 80),
    tcp_flags: SYN,
    ..OUT
};
/// The reply.
const ANSWERS: Packet = Packet {
    from: [2, 0x78, 10, 32, 0, 2],
    ends: (OWN, CLIENT),
    ports: (80, 4000),
    tcp_flags: SYN | ACK,
    ..OUT
};

struct Scene {
    host: Classifier,
    containers: Classifier,
    peers: Classifier,
}

/// Port 80 of the container is published. Test runs receive packets on its interface.
fn route() -> Scene {
    way_with(64)
}

/// A table with this many lines of eight connections.
fn way_with(lines: usize) -> Scene {
    let flows = new_flows("weft_test", lines).unwrap();
    let sizes = ElementSize {
        key: TARGET_LEN,
        value: PortTarget::LEN,
    };
    let targets = Map::new(MapKind::Hash, "weft_test", sizes, 100).unwrap();
    let port_target = PortTarget {
        device: VETH,
        block: 0,
    };
    targets.put(&target(OWN, 80), &port_target.bytes()).unwrap();
    let setting = Setting {
        plan: plan(),
        ipv6: true,
        memory: memory_in(&flows, lines).unwrap(),
        targets: targets.descriptor(),
    };
    let load = |program: Vec<_>| Classifier::load("weft_test", &program).unwrap();
    Scene {
        host: load(from_host(&setting)),
        containers: load(from_containers(&setting, HOST_VETH)),
        peers: load(from_peers(&setting)),
    }
}

fn verdict(program: &Classifier, packet: Packet) -> i32 {
    let bytes = packet.bytes();
    let (verdict, out) = program.try_on(&bytes);
    assert!(
        verdict == REDIRECT || out == bytes,
        "left alone, it is as it was"
    );
    verdict
}

#[test]
#[ignore = "needs root"]
fn a_connection_to_a_published_port_goes_there_and_back() {
    for v6 in [false, true] {
        there_and_back(v6);
    }
}

fn there_and_back(v6: bool) {
    let route = route();
    let [asks, answers] = [ASKS, ANSWERS].map(|packet| Packet { v6, ..packet });
    let next = Packet {
        tcp_flags: ACK,
        ..asks
    };
    assert_eq!(verdict(&route.host, next), GO_ON, "nobody began it");
    assert_eq!(verdict(&route.containers, answers), GO_ON, "nobody asked");
    for packet in [asks, next] {
        let (verdict, out) = route.host.try_on(&packet.bytes());
        let mut wanted = Packet { hops: 63, ..packet }.bytes();
        wanted[..6].copy_from_slice(&container_mac(OWN));
        wanted[6..12].copy_from_slice(&GATEWAY_MAC);
        assert_eq!((verdict, out), (REDIRECT, wanted));
    }
    let (verdict, out) = route.containers.try_on(&answers.bytes());
    let mut wanted = Packet {
        hops: 63,
        ..answers
    }
    .bytes();
    wanted[..6].copy_from_slice(&HOST_VETH_MAC);
    wanted[6..12].copy_from_slice(&GATEWAY_MAC);
    assert_eq!((verdict, out), (REDIRECT, wanted));
}

#[test]
#[ignore = "needs root"]
fn nothing_else_takes_it() {
    let route = route();
    let asks = [
        (
            "another port",
            Packet {
                ports: (4000, 81),
                ..ASKS
            },
        ),
        ("another container", ASKS.to(Ipv4Addr::new(10, 32, 0, 3))),
        (
            "one of the cluster's",
            Packet {
                ends: (FAR, OWN),
                ..ASKS
            },
        ),
        (
            "one of the cluster's, by IPv6",
            Packet {
                ends: (FAR, OWN),
                ..ASKS
            }
            .v6(),
        ),
        ("datagrams", Packet { proto: 17, ..ASKS }),
        ("no hop left", Packet { hops: 1, ..ASKS }),
    ];
    for (what, packet) in asks {
        assert_eq!(verdict(&route.host, packet), GO_ON, "{what}");
    }
    assert_eq!(verdict(&route.host, ASKS), REDIRECT);
    let answers = [
        (
            "another's MAC",
            Packet {
                from: PEER,
                ..ANSWERS
            },
        ),
        (
            "another port",
            Packet {
                ports: (81, 4000),
                ..ANSWERS
            },
        ),
        ("another client", ANSWERS.to(Ipv4Addr::new(198, 51, 100, 8))),
        (
            "another container",
            Packet {
                ends: (FAR, CLIENT),
                ..ANSWERS
            },
        ),
    ];
    for (what, packet) in answers {
        assert_eq!(verdict(&route.containers, packet), GO_ON, "{what}");
    }
}

#[test]
#[ignore = "needs root"]
fn who_came_by_another_host_is_answered_there() {
    let route = route();
    assert_eq!(verdict(&route.peers, ASKS), GO_ON);
    assert_eq!(verdict(&route.containers, ANSWERS), GO_ON);
    assert_eq!(
        verdict(&route.host, ASKS),
        GO_ON,
        "the container would take both for one"
    );
    let other = Packet {
        ports: (4001, 80),
        ..ASKS
    };
    assert_eq!(verdict(&route.host, other), REDIRECT);
    assert_eq!(verdict(&route.peers, other), GO_ON);
    assert_eq!(verdict(&route.host, other), REDIRECT, "it was first");
}

/// Connection tracking assigns these ports and must see which are in use.
#[test]
#[ignore = "needs root"]
fn source_ports_that_replace_others_go_the_long_way() {
    let route = route();
    let (first, last) = (*TWIN_PORTS.start(), *TWIN_PORTS.end());
    for (port, wanted) in [
        (first - 1, REDIRECT),
        (first, GO_ON),
        (last, GO_ON),
        (last + 1, REDIRECT),
    ] {
        let (asks, answers, _) = client(port);
        for (asks, answers) in [(asks, answers), (asks.v6(), answers.v6())] {
            assert_eq!(verdict(&route.host, asks), wanted, "{port}");
            assert_eq!(verdict(&route.containers, answers), wanted, "{port}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn by_ipv6_it_is_another_connection() {
    let route = route();
    assert_eq!(verdict(&route.host, ASKS), REDIRECT);
    assert_eq!(verdict(&route.containers, ANSWERS.v6()), GO_ON);
}

/// A client whose source port identifies the connection.
fn client(port: u16) -> (Packet, Packet, Packet) {
    let asks = Packet {
        ports: (port, 80),
        ..ASKS
    };
    let answers = Packet {
        ports: (80, port),
        ..ANSWERS
    };
    let goes_on = Packet {
        tcp_flags: ACK,
        ..asks
    };
    (asks, answers, goes_on)
}

#[test]
#[ignore = "needs root"]
fn a_flood_of_first_packets_drives_out_no_connection_that_is_used() {
    let route = way_with(1);
    let used: Vec<_> = (1..8).map(client).collect();
    for (asks, answers, goes_on) in &used {
        for (program, packet) in [
            (&route.host, asks),
            (&route.containers, answers),
            (&route.host, goes_on),
        ] {
            assert_eq!(verdict(program, *packet), REDIRECT);
        }
    }
    for port in 1000..2000 {
        let (asks, answers, _) = client(port);
        assert_eq!(verdict(&route.host, asks), REDIRECT);
        assert_eq!(verdict(&route.containers, answers), REDIRECT);
    }
    for (_, answers, goes_on) in &used {
        assert_eq!(verdict(&route.host, *goes_on), REDIRECT);
        assert_eq!(verdict(&route.containers, *answers), REDIRECT);
    }
}

#[test]
#[ignore = "needs root"]
fn where_too_many_connections_are_used_one_goes_the_long_way() {
    let route = way_with(1);
    for port in 1..=9 {
        let (asks, _, goes_on) = client(port);
        assert_eq!(verdict(&route.host, asks), REDIRECT);
        assert_eq!(verdict(&route.host, goes_on), REDIRECT);
    }
    let known = (1..=9).filter(|port| verdict(&route.host, client(*port).2) == REDIRECT);
    assert_eq!(known.count(), 8);
    let (last, ..) = client(9);
    assert_eq!(
        verdict(&route.host, last),
        REDIRECT,
        "the last one is not it"
    );
}

/// Half of the slots are in use, so a line with nine connections is rare.
#[test]
#[ignore = "needs root"]
fn connections_are_spread_over_all_lines() {
    let route = way_with(512);
    let clients = (1..=1024).map(client);
    let clients =
        clients.flat_map(|(asks, _, goes_on)| [[asks, goes_on], [asks, goes_on].map(Packet::v6)]);
    let clients: Vec<[Packet; 2]> = clients.collect();
    for packet in clients.iter().flatten() {
        assert_eq!(verdict(&route.host, *packet), REDIRECT);
    }
    let known = clients
        .iter()
        .filter(|[_, goes_on]| verdict(&route.host, *goes_on) == REDIRECT);
    let known = known.count();
    assert!(known > 1980, "{known} of 2048");
}
