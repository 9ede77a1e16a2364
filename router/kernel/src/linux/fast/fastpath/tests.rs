//! Tests of the programs in the kernel: which packets they redirect, how they change them, and that
//! they pass all others on unchanged.

mod change;
mod published;
mod reach;

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use weft_model::layout::{GATEWAY_MAC, UDP_CARRIER, UDP_CARRIER_MAC, VXLAN_CARRIER, container_mac};
use weft_model::{AddressPlan, ClusterId, Proto};

use super::*;
use crate::filter::fastpath::program::{Known, Place, VethValue};
use crate::filter::fastpath::{Backend, FastMemory};
use crate::filter::fastpath::{Owner, Route, Segment};
use crate::linux::system::bpf::{Map, MapKind};
use weft_model::checksum;

/// `TC_ACT_REDIRECT` in linux/pkt_cls.h.
const REDIRECT: i32 = 7;
const GO_ON: i32 = -1;
const UNSPECIFIED: [u8; 6] = [0; 6];
const PEER: [u8; 6] = [2, 9, 9, 9, 9, 9];
const CARRIER: [u8; 6] = [2, 8, 8, 8, 8, 8];
const OWN: Ipv4Addr = Ipv4Addr::new(10, 32, 0, 2);
const FAR: Ipv4Addr = Ipv4Addr::new(10, 32, 128, 7);
/// On the other carrier.
const WIDE_FAR: Ipv4Addr = Ipv4Addr::new(10, 32, 64, 7);
const NETWORK: Place = Place {
    network: 1,
    block: 0,
};
/// Index of `lo`, on which test runs receive packets.
const VETH: u32 = 1;

fn plan() -> AddressPlan {
    AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([7; 16])).unwrap()
}

/// Wide prefixes are reached by one carrier, narrow ones by the other.
const WIDE: u16 = 3000;
const NARROW: u16 = 1450;

fn config(translated: &[Backend]) -> ProgramConfig {
    let other = Place {
        network: 2,
        block: 16,
    };
    let owner = |net: &str, place| (net.parse().unwrap(), Owner { mac: PEER, place });
    let owners = vec![
        owner("10.32.128.0/17", NETWORK),
        owner("10.32.64.0/18", NETWORK),
        owner("10.33.0.0/20", other),
    ];
    let route = |n: usize, carrier, mtu| {
        let (net, owner) = owners[n];
        let route = Route {
            carrier,
            owner,
            mtu,
        };
        (net, route)
    };
    let routes = vec![
        route(0, VXLAN_CARRIER, NARROW),
        route(1, UDP_CARRIER, WIDE),
        route(2, VXLAN_CARRIER, NARROW),
    ];
    let segment = |mac| Segment {
        mac,
        owners: owners.clone(),
    };
    let plan = FastPath {
        veths: BTreeMap::from([(
            "leg".to_owned(),
            VethValue {
                mac: container_mac(OWN),
                ip: OWN,
                place: NETWORK,
            },
        )]),
        carriers: BTreeMap::from([
            (VXLAN_CARRIER, segment(CARRIER)),
            (UDP_CARRIER, segment(UDP_CARRIER_MAC)),
        ]),
        routes,
        memory: FastMemory {
            translated: translated.iter().copied().collect(),
            ..FastMemory::default()
        },
        allowed: None,
        ula: Some(plan().ula),
    };
    let devices = [("leg", VETH), (VXLAN_CARRIER, 77), (UDP_CARRIER, 78)];
    let devices = devices.map(|(name, index)| (name.to_owned(), index));
    ProgramConfig {
        plan,
        devices: devices.into(),
    }
}

struct Installed {
    programs: Programs,
    counters: FastCounters,
}

fn installed(translated: &[Backend]) -> Installed {
    let counters = FastCounters::default();
    let programs = Programs::load(&config(translated), &counters).unwrap();
    Installed { programs, counters }
}

/// Builder for packets. Test runs treat packets as addressed to another host unless their
/// destination MAC is that of `lo`, all zeroes.
#[derive(Clone, Copy)]
struct Packet {
    from: [u8; 6],
    ends: (Ipv4Addr, Ipv4Addr),
    v6: bool,
    proto: u8,
    /// The first bytes of TCP, UDP or ICMP.
    ports: (u16, u16),
    tcp_flags: u8,
    hops: u8,
    payload: usize,
}

const OUT: Packet = Packet {
    from: [2, 0x78, 10, 32, 0, 2],
    ends: (OWN, FAR),
    v6: false,
    proto: 6,
    ports: (4000, 80),
    tcp_flags: 0x10,
    hops: 64,
    payload: 100,
};

const IN: Packet = Packet {
    from: PEER,
    ends: (FAR, OWN),
    ports: (80, 4000),
    ..OUT
};

impl Packet {
    fn to(self, ip: Ipv4Addr) -> Self {
        Self {
            ends: (self.ends.0, ip),
            ..self
        }
    }

    fn v6(self) -> Self {
        Self { v6: true, ..self }
    }

    fn addresses(&self) -> [IpAddr; 2] {
        let of = |ip: Ipv4Addr| match self.v6 {
            true if plan().range.contains(&ip) => plan().v6(ip).into(),
            true => IpAddr::from(ip.to_ipv6_compatible()),
            false => IpAddr::from(ip),
        };
        [of(self.ends.0), of(self.ends.1)]
    }

    fn bytes(&self) -> Vec<u8> {
        let mut transport = self.ports.0.to_be_bytes().to_vec();
        transport.extend(self.ports.1.to_be_bytes());
        transport.resize(20 + self.payload, 0x55);
        if self.proto == 6 {
            transport[12..14].copy_from_slice(&[0x50, self.tcp_flags]);
        }
        let mut out = [UNSPECIFIED, self.from].concat();
        let [source, destination] = self.addresses();
        match (source, destination) {
            (IpAddr::V4(source), IpAddr::V4(destination)) => {
                out.extend([8, 0]);
                let len = (20 + transport.len()) as u16;
                let mut head = vec![
                    0x45, 0, 0, 0, 0x12, 0x34, 0x40, 0, self.hops, self.proto, 0, 0,
                ];
                head[2..4].copy_from_slice(&len.to_be_bytes());
                head.extend(source.octets());
                head.extend(destination.octets());
                let sum = checksum::of(&head);
                head[10..12].copy_from_slice(&sum);
                out.extend(head);
            }
            (IpAddr::V6(source), IpAddr::V6(destination)) => {
                out.extend([0x86, 0xdd, 0x60, 0, 0, 0]);
                out.extend((transport.len() as u16).to_be_bytes());
                let proto = if self.proto == 1 { 58 } else { self.proto };
                out.extend([proto, self.hops]);
                out.extend(source.octets());
                out.extend(destination.octets());
            }
            _ => unreachable!(),
        }
        out.extend(transport);
        out
    }
}

#[test]
#[ignore = "needs root"]
fn what_it_takes_comes_out_with_other_macs_and_one_hop_less() {
    let Installed { programs, counters } = installed(&[]);
    let mut sent = 0;
    for packet in [OUT, OUT.v6()] {
        for (proto, ports) in [(6, (4000, 80)), (17, (4000, 53)), (1, echo(packet))] {
            // Covers every carry in the checksum.
            for hops in 2..=255 {
                let packet = Packet {
                    proto,
                    ports,
                    hops,
                    ..packet
                };
                let (verdict, out) = programs.from_veths.try_on(&packet.bytes());
                assert_eq!(verdict, REDIRECT, "{proto} {ports:?}");
                let mut wanted = Packet {
                    hops: hops - 1,
                    ..packet
                }
                .bytes();
                wanted[..6].copy_from_slice(&PEER);
                wanted[6..12].copy_from_slice(&CARRIER);
                assert_eq!(out, wanted);
                sent += 1;
            }
        }
    }
    for packet in [IN, IN.v6()] {
        for program in programs.from_peers.values() {
            let (verdict, out) = program.try_on(&packet.bytes());
            assert_eq!(verdict, REDIRECT);
            let mut wanted = Packet { hops: 63, ..packet }.bytes();
            wanted[..6].copy_from_slice(&container_mac(OWN));
            wanted[6..12].copy_from_slice(&GATEWAY_MAC);
            assert_eq!(out, wanted);
        }
    }
    let traffic = counters.read()[&PEER];
    assert_eq!((traffic.tx_packets, traffic.rx_packets), (sent, 4));
    assert_eq!(traffic.rx_bytes, 2 * (20 + 40 + 2 * 120));
}

/// Many interfaces and prefixes are stored in maps, few in the programs themselves.
#[test]
#[ignore = "needs root"]
fn what_becomes_of_a_packet_does_not_depend_on_how_many_are_known() {
    let counters = FastCounters::default();
    let few = config(&[]);
    let mut many = config(&[]);
    for n in 0..=Known::FEW as u8 {
        let name = format!("leg{n}");
        let ip = Ipv4Addr::new(10, 32, 1, n);
        let mac = container_mac(ip);
        let place = NETWORK;
        let veth = VethValue { mac, ip, place };
        many.plan.veths.insert(name.clone(), veth);
        many.devices.insert(name, 100 + u32::from(n));
        let mut more = many.plan.routes[0];
        more.0 = Ipv4Net::new_assert(Ipv4Addr::new(10, 32, 16 + n, 0), 24);
        many.plan.routes.push(more);
        for carrier in many.plan.carriers.values_mut() {
            carrier.owners.push((more.0, more.1.owner));
        }
    }
    let [few, many] = [few, many].map(|config| Programs::load(&config, &counters).unwrap());
    let mut taken = 0;
    for last in [FAR, WIDE_FAR, [10, 33, 0, 5].into(), [10, 35, 0, 5].into()] {
        for packet in [OUT.to(last), OUT.to(last).v6()] {
            let bytes = packet.bytes();
            let outcome = few.from_veths.try_on(&bytes);
            taken += usize::from(outcome.0 == REDIRECT);
            assert_eq!(many.from_veths.try_on(&bytes), outcome, "{last}");
        }
        let from = Packet {
            ends: (last, OWN),
            ..IN
        };
        for (carrier, program) in &few.from_peers {
            let bytes = from.bytes();
            let outcome = program.try_on(&bytes);
            taken += usize::from(outcome.0 == REDIRECT);
            assert_eq!(many.from_peers[carrier].try_on(&bytes), outcome, "{last}");
        }
    }
    assert_eq!(taken, 8, "to and from two of them");
}

#[test]
#[ignore = "needs root"]
fn each_carrier_has_its_own_mac() {
    let programs = installed(&[]).programs;
    for (ip, mac) in [(FAR, CARRIER), (WIDE_FAR, UDP_CARRIER_MAC)] {
        let (verdict, out) = programs.from_veths.try_on(&OUT.to(ip).bytes());
        assert_eq!(
            (verdict, &out[..6], &out[6..12]),
            (REDIRECT, &PEER[..], &mac[..])
        );
    }
}

fn echo(packet: Packet) -> (u16, u16) {
    (if packet.v6 { 128 << 8 } else { 8 << 8 }, 0)
}

#[test]
#[ignore = "needs root"]
fn everything_else_goes_the_long_way_unchanged() {
    let programs = installed(&[]).programs;
    let goes_on = |program: &Classifier, bytes: &[u8], what: &str| {
        let (verdict, out) = program.try_on(bytes);
        assert_eq!((verdict, &out[..]), (GO_ON, bytes), "{what}");
    };
    let (other, stranger) = (Ipv4Addr::new(10, 33, 0, 9), Ipv4Addr::new(10, 32, 0, 3));
    for v6 in [false, true] {
        for (program, packet) in [
            (&programs.from_veths, OUT),
            (&programs.from_peers[VXLAN_CARRIER], IN),
        ] {
            let packet = Packet { v6, ..packet };
            let (own, far) = packet.ends;
            let with = |ends| Packet { ends, ..packet };
            let cases = [
                (
                    "another's MAC",
                    Packet {
                        from: [2, 1, 1, 1, 1, 1],
                        ..packet
                    },
                ),
                ("no hop left", Packet { hops: 1, ..packet }),
                (
                    "GRE",
                    Packet {
                        proto: 47,
                        ..packet
                    },
                ),
                (
                    "an ICMP error",
                    Packet {
                        proto: 1,
                        ports: (3 << 8, 0),
                        ..packet
                    },
                ),
                ("from another network", with((other, far))),
                ("to another network", with((own, other))),
                ("from an address of somebody else's", with((stranger, far))),
                ("to an address of nobody's", with((own, stranger))),
            ];
            for (what, case) in cases {
                goes_on(program, &case.bytes(), what);
            }
            // A test run's packet has at least an IP header.
            let header = if v6 { 54 } else { 34 };
            for more in [0, 7, 8, 19] {
                goes_on(program, &packet.bytes()[..header + more], "cut off");
            }
        }
    }
    let mut bytes = OUT.bytes();
    bytes[14] = 0x46;
    goes_on(&programs.from_veths, &bytes, "options");
    for (at, value) in [(20, 0x20), (21, 1)] {
        let mut bytes = OUT.bytes();
        bytes[at] = value;
        goes_on(&programs.from_veths, &bytes, "a fragment");
    }
    let nowhere = OUT.to(Ipv4Addr::new(10, 32, 32, 1));
    goes_on(
        &programs.from_veths,
        &nowhere.bytes(),
        "to whom nothing is led",
    );
    let mut bytes = OUT.bytes();
    bytes[12..14].copy_from_slice(&[8, 6]);
    goes_on(&programs.from_veths, &bytes, "no IP");
    let mut bytes = OUT.bytes();
    bytes[..6].copy_from_slice(&PEER);
    goes_on(&programs.from_veths, &bytes, "another host's");
}

/// Builds a packet with a TCP header of this length in words, and these options.
fn beginning(packet: Packet, flags: u8, words: u8, options: &[u8]) -> Vec<u8> {
    let mut bytes = packet.bytes();
    let at = if packet.v6 { 54 } else { 34 };
    bytes[at + 12..at + 14].copy_from_slice(&[words << 4, flags]);
    bytes[at + 20..at + 20 + options.len()].copy_from_slice(options);
    bytes
}

#[test]
#[ignore = "needs root"]
fn connections_begin_and_end_on_it_with_segments_that_fit_the_path() {
    let programs = installed(&[]).programs;
    for packet in [OUT, OUT.v6()] {
        let (at, fits) = if packet.v6 {
            (54, NARROW - 60)
        } else {
            (34, NARROW - 40)
        };
        for (output, wanted) in [
            (8960, fits),
            (fits + 1, fits),
            (fits, fits),
            (fits - 1, fits - 1),
            (536, 536),
        ] {
            for flags in [0x02, 0x12, 0xc2] {
                let [high, low] = u16::to_be_bytes(output);
                let options = [
                    2, 4, high, low, 4, 2, 8, 10, 1, 2, 3, 4, 5, 6, 7, 8, 1, 3, 3, 7,
                ];
                let bytes = beginning(packet, flags, 10, &options);
                let (verdict, out) = programs.from_veths.try_on(&bytes);
                assert_eq!(verdict, REDIRECT, "{output}");
                assert_eq!(out[at + 22..at + 24], wanted.to_be_bytes(), "{output}");
                // The sum over header and checksum is unchanged.
                assert_eq!(
                    checksum::of(&out[at..]),
                    checksum::of(&bytes[at..]),
                    "{output}"
                );
                assert_eq!(out[at + 24..], bytes[at + 24..]);
                assert_eq!(out[at..at + 16], bytes[at..at + 16]);
            }
        }
        // Any other option, and truncated ones.
        for (words, options) in [
            (5, [2, 4, 35, 0]),
            (10, [1, 2, 4, 35]),
            (10, [4, 2, 2, 4]),
            (10, [2, 5, 35, 0]),
        ] {
            let bytes = beginning(packet, 0x02, words, &options);
            let (verdict, out) = programs.from_veths.try_on(&bytes);
            assert_eq!((verdict, out), (GO_ON, bytes), "{words} {options:?}");
        }
        for flags in [0x11, 0x04, 0x14] {
            let packet = Packet {
                tcp_flags: flags,
                ..packet
            };
            assert_eq!(programs.from_veths.try_on(&packet.bytes()).0, REDIRECT);
        }
    }
    for packet in [IN, IN.v6()] {
        for flags in [0x02, 0x12, 0x11, 0x04] {
            let bytes = beginning(packet, flags, 6, &[2, 4, 35, 0]);
            for program in programs.from_peers.values() {
                let (verdict, out) = program.try_on(&bytes);
                assert_eq!(verdict, REDIRECT);
                let header = if packet.v6 { 54 } else { 34 };
                assert_eq!(out[header..], bytes[header..]);
            }
        }
    }
}

/// The last four bytes of an address identify the container; the others must match it.
#[test]
#[ignore = "needs root"]
fn every_octet_of_an_ipv6_address_counts() {
    let programs = installed(&[]).programs;
    let routes = [
        (&programs.from_veths, OUT.v6(), 53),
        (&programs.from_peers[VXLAN_CARRIER], IN.v6(), 37),
    ];
    for (program, packet, neighbour) in routes {
        assert_eq!(program.try_on(&packet.bytes()).0, REDIRECT);
        for at in 22..54 {
            let mut bytes = packet.bytes();
            bytes[at] ^= 0x80;
            let (verdict, _) = program.try_on(&bytes);
            // That is another container of the remote host.
            assert_eq!(verdict == REDIRECT, at == neighbour, "{at}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn what_does_not_fit_the_path_is_left_to_the_network_namespace() {
    let programs = installed(&[]).programs;
    for packet in [OUT, OUT.v6()] {
        let header = if packet.v6 { 60 } else { 40 };
        for (proto, ip, mtu) in [
            (6, FAR, NARROW),
            (17, FAR, NARROW),
            (6, WIDE_FAR, WIDE),
            (17, WIDE_FAR, WIDE),
        ] {
            let is_taken = |len: u16| {
                let payload = usize::from(len) - header;
                let packet = Packet {
                    payload,
                    proto,
                    ..packet
                };
                programs.from_veths.try_on(&packet.to(ip).bytes()).0 == REDIRECT
            };
            assert!(is_taken(mtu) && !is_taken(mtu + 1), "{proto} {mtu}");
        }
    }
}

/// A test run's packet has at most one page.
#[test]
#[ignore = "needs root"]
fn a_super_packet_is_taken_if_its_segments_fit() {
    let programs = installed(&[]).programs;
    for packet in [OUT, OUT.v6()] {
        let ip_header: u32 = if packet.v6 { 40 } else { 20 };
        let packet = Packet {
            payload: 3000,
            ..packet
        };
        for (proto, header, words) in [(6, 20, 5), (6, 32, 8), (6, 60, 15), (17, 8, 0)] {
            let mut bytes = Packet { proto, ..packet }.bytes();
            if proto == 6 {
                bytes[14 + ip_header as usize + 12] = words << 4 | 0x0f;
            }
            let is_taken = |segment| {
                let (verdict, _) = programs.from_veths.try_on_super(&bytes, segment);
                verdict == REDIRECT
            };
            let longest = u32::from(NARROW) - ip_header - header;
            assert!(is_taken(longest) && !is_taken(longest + 1), "{header}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn what_a_virtual_address_was_turned_into_goes_the_long_way_in_both_directions() {
    for proto in [Proto::Tcp, Proto::Udp] {
        let number = match proto {
            Proto::Tcp => 6,
            Proto::Udp => 17,
        };
        let backend = |ip, port| Backend { ip, proto, port };
        for backends in [[backend(FAR, 80)], [backend(OWN, 4000)]] {
            let programs = installed(&backends).programs;
            for (program, packet) in [
                (&programs.from_veths, OUT),
                (&programs.from_peers[VXLAN_CARRIER], IN),
            ] {
                for v6 in [false, true] {
                    let packet = Packet {
                        v6,
                        proto: number,
                        ..packet
                    };
                    assert_eq!(program.try_on(&packet.bytes()).0, GO_ON);
                    let (from, to) = packet.ports;
                    let beside = Packet {
                        ports: (from + 1, to + 1),
                        ..packet
                    };
                    assert_eq!(program.try_on(&beside.bytes()).0, REDIRECT);
                    let other = if number == 6 { 17 } else { 6 };
                    let other = Packet {
                        proto: other,
                        ..packet
                    };
                    assert_eq!(program.try_on(&other.bytes()).0, REDIRECT);
                }
            }
        }
    }
}

#[test]
#[ignore = "needs root"]
fn where_a_virtual_address_leads_to_many_ports_all_go_the_long_way() {
    let all = Backend {
        ip: FAR,
        proto: Proto::Tcp,
        port: 0,
    };
    let programs = installed(&[all]).programs;
    for (program, packet) in [
        (&programs.from_veths, OUT),
        (&programs.from_peers[VXLAN_CARRIER], IN),
    ] {
        for (proto, verdict) in [(6, GO_ON), (17, REDIRECT)] {
            for v6 in [false, true] {
                let (from, to) = packet.ports;
                let packet = Packet {
                    v6,
                    proto,
                    ports: (from + 7, to + 7),
                    ..packet
                };
                assert_eq!(program.try_on(&packet.bytes()).0, verdict);
            }
        }
    }
}
