//! The programs of two hosts together redirect exactly the packets between containers of one
//! network that [`reach`] allows, except those that a policy may refuse or record, and those
//! of spare containers.

#[path = "../../../../../tests/kernel/reach/views.rs"]
mod views;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use weft_model::host::LocalFacts;
use weft_model::layout::{VXLAN_CARRIERS, peer_mac, vxlan_mac};
use weft_model::objects::{Endpoint, EndpointKind, PolicyMode};
use weft_model::reach::{Open, Traffic, networks_apart, reach};
use weft_model::view::View;

use self::views::{HOSTS, node, seen_by, views};
use super::*;
use crate::filter::fastpath::plan_fast_path;
use crate::plan::veth_name;

/// Programs of a host; packets of test runs come from this container.
fn lay(view: &View, from: Option<&Endpoint>) -> Option<Programs> {
    let local = LocalFacts {
        ipv6: true,
        ..LocalFacts::from_view(view)
    };
    let by_vxlan = match view.vxlan {
        Some(_) => BTreeSet::from(VXLAN_CARRIERS),
        None => BTreeSet::new(),
    };
    let plan = plan_fast_path(view, &local, &FastMemory::default(), &by_vxlan)?;
    let names = plan.veths.keys().cloned();
    let names = names.chain(plan.carriers.keys().map(|name| (*name).to_owned()));
    let mut devices: BTreeMap<String, u32> = names.zip(VETH + 1..).collect();
    if let Some(own) = from.and_then(|from| devices.get_mut(&veth_name(&from.id))) {
        *own = VETH;
    }
    let config = ProgramConfig { plan, devices };
    let is_any = config.has_both_ends();
    is_any.then(|| Programs::load(&config, &FastCounters::default()).unwrap())
}

/// The programs of both hosts redirect the packet.
fn is_taken(
    [here, there]: [&View; 2],
    [out, into]: [&Option<Programs>; 2],
    packet: Packet,
) -> bool {
    let (Some(out), Some(into)) = (out, into) else {
        return false;
    };
    let (verdict, bytes) = out.from_veths.try_on(&packet.bytes());
    if verdict != REDIRECT {
        return false;
    }
    // The next MAC identifies the carrier, on which each peer has another MAC.
    let number = |of: &View, peer: &View| of.member(&peer.me).unwrap().number;
    let (carrier, from) = match bytes[..6] == peer_mac(number(here, there)) {
        true => (UDP_CARRIER, peer_mac(number(there, here))),
        false => {
            assert_eq!(bytes[..6], vxlan_mac(&there.me));
            (VXLAN_CARRIER, vxlan_mac(&here.me))
        }
    };
    let arriving = Packet { from, ..packet };
    into.from_peers[carrier].try_on(&arriving.bytes()).0 == REDIRECT
}

/// Policy of the network that has both addresses.
fn policy_within(view: &View, ends: [Ipv4Addr; 2]) -> Option<PolicyMode> {
    let mut networks = networks_apart(view).into_iter();
    let has = |blocks: &[Ipv4Net], ip| blocks.iter().any(|block| block.contains(ip));
    let found = networks.find(|(_, blocks)| ends.iter().all(|ip| has(blocks, ip)));
    found.map(|(network, _)| network.policy)
}

proptest! {
    #![proptest_config(Config {
        cases: 24,
        rng_seed: RngSeed::Fixed(0x7765_6674),
        failure_persistence: None,
        ..Config::default()
    })]
    #[test]
    #[ignore = "needs root"]
    fn the_fast_path_takes_what_reach_lets_pass_within_a_network(view in views(1..=HOSTS)) {
        let hosts: Vec<View> = (1..=HOSTS).map(|host| seen_by(&view, host)).collect();
        let receivers: Vec<_> = hosts.iter().map(|host| lay(host, None)).collect();
        let at = |endpoint: &Endpoint| (1..=HOSTS).position(|n| node(n) == endpoint.node).unwrap();
        let senders = view.endpoints.iter().filter(|e| e.kind == EndpointKind::Container);
        for from in senders {
            let here = at(from);
            let programs = lay(&hosts[here], Some(from));
            for to in view.endpoints.iter().filter(|to| to.node != from.node) {
                let there = at(to);
                for (v6, (proto, traffic)) in [false, true].into_iter().flat_map(|v6| {
                    let port = Traffic::Port(Proto::Tcp, 80);
                    [(6, port), (17, Traffic::Port(Proto::Udp, 80))].map(|what| (v6, what))
                }) {
                    let packet = Packet {
                        from: container_mac(from.ip),
                        ends: (from.ip, to.ip),
                        v6,
                        proto,
                        ..OUT
                    };
                    let taken = is_taken(
                        [&hosts[here], &hosts[there]],
                        [&programs, &receivers[there]],
                        packet,
                    );
                    let decision = reach(&view, from.ip.into(), to.ip.into(), traffic);
                    let expected = match policy_within(&view, [from.ip, to.ip]) {
                        None => false,
                        _ if to.kind == EndpointKind::Host || from.is_spare || to.is_spare => false,
                        Some(PolicyMode::Off) => true,
                        _ if proto != 6 => false,
                        Some(PolicyMode::Watch) => true,
                        Some(PolicyMode::Enforce) => {
                            // The segment may also be a reply.
                            let port = Traffic::Port(Proto::Tcp, packet.ports.0);
                            let back = reach(&view, to.ip.into(), from.ip.into(), port);
                            [&decision, &back].iter().any(|decision| matches!(decision, Ok(Open::Rule { .. })))
                        }
                    };
                    prop_assert_eq!(taken, expected, "{} -> {}: {:?}", from.ip, to.ip, decision);
                    let is_within = matches!(decision, Ok(Open::SameNetwork { .. })) && !from.is_spare;
                    prop_assert!(!is_within || proto != 6 || taken, "{} -> {}", from.ip, to.ip);
                }
            }
        }
    }
}
