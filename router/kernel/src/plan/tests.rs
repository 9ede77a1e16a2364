use std::collections::BTreeSet;

use weft_model::carrier::{Seal, VxlanView};
use weft_model::layout::{HOST_TABLE, VXLAN_CARRIER, VXLAN_CARRIER6};
use weft_model::objects::{Endpoint, EndpointKind, NetworkView};
use weft_model::{ClusterId, Generation, Label, NodeId};

use super::*;

fn member(id: u8, number: u16, liveness: Liveness, prefixes: &[&str]) -> Member {
    Member {
        id: NodeId([id; 32]),
        name: Label::parse(&format!("n{id}")).unwrap(),
        generation: Generation(1),
        liveness,
        number: PeerNumber(number),
        prefixes: prefixes.iter().map(|p| p.parse().unwrap()).collect(),
        host_addrs: vec![],
        mtu: (number != 0).then_some(1200),
        voters: 1,
    }
}

fn view() -> View {
    let cluster = ClusterId([7; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    View {
        members: vec![
            member(1, 0, Liveness::Alive, &["10.32.0.0/17"]),
            member(2, 1, Liveness::Alive, &["10.32.128.0/17"]),
            member(3, 2, Liveness::Down, &["10.40.0.0/13"]),
        ],
        endpoints: vec![
            endpoint(1, 1, EndpointKind::Host, [10, 32, 0, 1]),
            endpoint(2, 1, EndpointKind::Container, [10, 32, 0, 2]),
            endpoint(3, 2, EndpointKind::Container, [10, 32, 128, 2]),
        ],
        ..View::empty(NodeId([1; 32]), cluster, plan)
    }
}

fn endpoint(id: u8, node: u8, kind: EndpointKind, ip: [u8; 4]) -> Endpoint {
    Endpoint {
        id: EndpointId([id; 8]),
        node: NodeId([node; 32]),
        kind,
        names: vec![],
        network: Label::parse("default").unwrap(),
        ip: ip.into(),
        labels: Default::default(),
        is_spare: false,
    }
}

fn facts() -> LocalFacts {
    LocalFacts {
        ipv6: true,
        ..LocalFacts::from_view(&view())
    }
}

fn route(plan: &NetnsPlan, to: &str, metric: u32) -> Option<Route> {
    let key = RouteKey {
        table: MAIN_TABLE,
        to: to.parse().unwrap(),
        metric,
    };
    plan.kernel.routes.get(&key).cloned()
}

#[test]
fn local_facts_only_contain_this_node_s_endpoints() {
    let facts = facts();
    assert_eq!(facts.veths.len(), 1);
    assert_eq!(facts.host_ip, Some([10, 32, 0, 1].into()));
}

#[test]
fn a_live_peer_s_prefix_is_routed_to_its_next_hop_with_the_path_mtu() {
    let plan = plan_netns(&view(), &facts());
    let found = route(&plan, "10.32.128.0/17", METRIC_ROUTE).unwrap();
    assert_eq!(found.via, Via::NextHop(peer_nexthop(PeerNumber(1))));
    assert_eq!(found.mtu, Some(1200));
    let twin = view().plan.v6_net("10.32.128.0/17".parse().unwrap());
    let found6 = route(&plan, &twin.to_string(), METRIC_ROUTE).unwrap();
    assert_eq!(found6.mtu, Some(1280), "IPv6 can't go below 1280");
}

/// Returns a view in which peers 1 and 2 agreed to use VXLAN, and the first one does.
fn vxlan_neighbour() -> View {
    let open = |id: u8, number: u16, carries: bool| VxlanPeer {
        id: NodeId([id; 32]),
        number: PeerNumber(number),
        mac: [6, id, 0, 0, 0, 0],
        addr: [192, 0, 2, id].into(),
        seal: Seal::Plain,
        carries,
        mtu: 1450,
    };
    let vxlan = VxlanView {
        mac: [6, 1, 0, 0, 0, 0],
        peers: vec![open(2, 1, true), open(3, 2, false)],
        esp: Vec::new(),
    };
    let mut view = view();
    view.members[2].liveness = Liveness::Alive;
    view.vxlan = Some(vxlan);
    view
}

#[test]
fn changing_the_carrier_changes_the_next_hop_s_device_and_the_route_s_mtu() {
    let with = |devices: &[&'static str]| LocalFacts {
        vxlan: devices.iter().copied().collect(),
        ..facts()
    };
    let hop = |devices: &[&'static str], number: u16| {
        let plan = plan_netns(&vxlan_neighbour(), &with(devices));
        let id = peer_nexthop(PeerNumber(number));
        let route = route(&plan, "10.32.128.0/17", METRIC_ROUTE).unwrap();
        (plan.kernel.next_hops[&id].device.clone(), route.mtu)
    };
    const UP: &[&str] = &[VXLAN_CARRIER];
    assert_eq!(hop(UP, 1), (VXLAN_CARRIER.to_owned(), Some(1450)));
    assert_eq!(hop(UP, 2).0, UDP_CARRIER);
    for without in [&[][..], &[VXLAN_CARRIER6]] {
        assert_eq!(hop(without, 1), (UDP_CARRIER.to_owned(), Some(1200)));
    }
    let plan = plan_netns(&vxlan_neighbour(), &with(UP));
    let on = |device: &str| {
        let keys = plan.kernel.neighbours.keys();
        keys.filter(|key| key.0 == device).count()
    };
    assert_eq!(
        (on(UDP_CARRIER), on(VXLAN_CARRIER)),
        (2, 2),
        "falling back is one step"
    );
    assert_eq!(plan.kernel.forwarding.len(), 2);
}

#[test]
fn a_peer_with_an_ipv6_address_uses_the_ipv6_vxlan_device() {
    let mut view = vxlan_neighbour();
    let addr = "2001:db8::2".parse().unwrap();
    view.vxlan.as_mut().unwrap().peers[0].addr = addr;
    let local = LocalFacts {
        vxlan: [VXLAN_CARRIER6].into(),
        ..facts()
    };
    let plan = plan_netns(&view, &local);
    let hop = &plan.kernel.next_hops[&peer_nexthop(PeerNumber(1))];
    assert_eq!(hop.device, VXLAN_CARRIER6);
    let mac = view.vxlan.as_ref().unwrap().peers[0].mac;
    let leads = [((VXLAN_CARRIER6.to_owned(), mac), addr)];
    assert_eq!(plan.kernel.forwarding, leads.into());
    let host = crate::filter::host_filter(&view, &facts(), &Default::default()).to_string();
    assert!(host.contains("{ 2001:db8::2 . 0x060200000000 }"));
    assert!(host.contains("{ 192.0.2.3 . 0x060300000000 }"));
}

#[test]
fn the_filter_lists_vxlan_peers_only_if_vxlan_is_used() {
    let view = vxlan_neighbour();
    let host = crate::filter::host_filter(&view, &facts(), &Default::default()).to_string();
    assert!(host.contains("192.0.2.2 . 0x060200000000, 192.0.2.3 . 0x060300000000"));
    let netns = crate::filter::netns_filter(&view, &facts(), None).to_string();
    assert!(netns.contains("06:02:00:00:00:00 . 10.32.128.0/17"));
    let plain = View {
        vxlan: None,
        ..view
    };
    let host = crate::filter::host_filter(&plain, &facts(), &Default::default()).to_string();
    let netns = crate::filter::netns_filter(&plain, &facts(), None).to_string();
    for text in [host, netns] {
        assert!(!text.contains("wx0") && !text.contains("vxlan") && !text.contains("6784"));
    }
}

#[test]
fn tcp_segments_fit_paths_below_the_ipv6_minimum_mtu() {
    let mut view = view();
    let narrow = |view: &View, facts: &LocalFacts| {
        let filter = crate::filter::netns_filter(view, facts, None).to_string();
        let lines = filter.lines().map(str::trim);
        let lines = lines.filter(|line| line.contains("base_narrow"));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let facts = LocalFacts {
        ipv6: true,
        ..facts()
    };
    for member in &mut view.members {
        member.mtu = Some(1280);
    }
    assert!(narrow(&view, &facts).is_empty());
    view.members[1].mtu = Some(1200);
    let net = view.plan.v6_cover(view.members[1].prefixes[0]);
    let wanted = [
        format!(
            "set base_narrow_1200 {{ type ipv6_addr; flags interval; elements = {{ {net} }}; }}"
        ),
        "ip6 daddr @base_narrow_1200 tcp flags syn tcp option maxseg size set 1140".to_owned(),
        "ip6 saddr @base_narrow_1200 tcp flags syn tcp option maxseg size set 1140".to_owned(),
    ];
    assert_eq!(narrow(&view, &facts), wanted);
    let without = LocalFacts {
        ipv6: false,
        ..facts
    };
    assert!(narrow(&view, &without).is_empty());
}

#[test]
fn a_down_peer_s_prefix_is_unreachable_and_has_no_next_hop() {
    let plan = plan_netns(&view(), &facts());
    let found = route(&plan, "10.47.0.0/16", METRIC_UNREACHABLE).unwrap();
    assert_eq!(found.via, Via::Unreachable);
    assert!(
        !plan
            .kernel
            .next_hops
            .contains_key(&peer_nexthop(PeerNumber(2)))
    );
}

#[test]
fn every_claimed_range_has_a_fallback_route() {
    let floor = |plan: &NetnsPlan| route(plan, "10.32.0.0/16", METRIC_FALLBACK).unwrap().via;
    let plan = plan_netns(&view(), &facts());
    assert_eq!(floor(&plan), Via::Blackhole);
    let bare = NetnsPlan {
        kernel: plan.kernel.on_devices(&["lo".to_owned()].into()),
        sysctls: vec![],
    };
    assert_eq!(floor(&bare), Via::Blackhole, "also without the TAP");
}

#[test]
fn a_peer_that_owns_the_whole_range_gets_routes_for_the_claimed_parts() {
    let mut view = view();
    view.members[1].prefixes = vec![view.plan.range];
    let plan = plan_netns(&view, &facts());
    for claimed in ["10.32.0.0/16", "10.47.0.0/16"] {
        let floor = route(&plan, claimed, METRIC_FALLBACK).unwrap().via;
        assert_eq!(floor, Via::Blackhole);
        assert!(route(&plan, claimed, METRIC_ROUTE).is_some());
    }
}

/// Returns the destinations of IPv4 routes other than default routes, in order.
fn led(kernel: &Kernel) -> Vec<String> {
    let nets: BTreeSet<IpNet> = kernel.routes.keys().map(|key| key.to).collect();
    let is_part = |net: &&IpNet| net.addr().is_ipv4() && net.prefix_len() > 0;
    nets.iter().filter(is_part).map(IpNet::to_string).collect()
}

#[test]
fn unclaimed_addresses_are_left_to_the_host() {
    let (mut view, facts) = (view(), facts());
    let claimed = ["10.32.0.0/16", "10.47.0.0/16"];
    assert_eq!(led(&plan_host(&view, &facts).kernel), claimed);
    let strays = |view: &View| {
        let nets = led(&plan_netns(view, &facts).kernel).into_iter();
        let is_stray = |net: &String| !net.starts_with("10.32.") && !net.starts_with("10.47.");
        nets.filter(is_stray).collect::<Vec<_>>()
    };
    assert!(strays(&view).is_empty());
    let blue: Ipv4Net = "10.41.16.0/20".parse().unwrap();
    view.networks
        .push(NetworkView::new(Label::parse("blue").unwrap(), blue));
    assert_eq!(strays(&view), [blue.to_string()]);
    assert!(led(&plan_host(&view, &facts).kernel).contains(&blue.to_string()));
}

#[test]
fn the_host_s_own_networks_stay_reachable_even_if_the_cluster_claims_them() {
    let own = |net: &str| LocalFacts {
        own_networks: vec![net.parse().unwrap()],
        ..facts()
    };
    let local = own("10.32.0.9/18");
    let left = ["10.32.64.0/18", "10.32.128.0/17", "10.47.0.0/16"];
    assert_eq!(led(&plan_host(&view(), &local).kernel), left);
    let filter = crate::filter::host_filter(&view(), &local, &Default::default()).to_string();
    let dropped = format!("ip saddr {{ {} }} counter drop", left.join(", "));
    assert!(filter.contains(&dropped), "{filter}");
    // If the host's network contains the cluster's range, only its unclaimed part is spared.
    let wide = led(&plan_host(&view(), &own("10.1.2.3/8")).kernel);
    assert_eq!(wide, ["10.32.0.0/16", "10.47.0.0/16"]);
    // nft refuses an empty anonymous set.
    let filter =
        crate::filter::host_filter(&view(), &own("10.32.0.9/8"), &Default::default()).to_string();
    assert!(!filter.contains("{  }"), "{filter}");
}

#[test]
fn every_peer_has_a_table_that_ends_in_a_blackhole_and_a_rule() {
    let plan = plan_netns(&view(), &facts());
    for number in [1, 2] {
        let key = RouteKey {
            table: peer_table(PeerNumber(number)),
            to: "0.0.0.0/0".parse().unwrap(),
            metric: METRIC_FALLBACK,
        };
        assert_eq!(plan.kernel.routes[&key].via, Via::Blackhole);
        assert!(plan.kernel.rules.iter().any(|r| {
            r.priority > SKIP_PRIORITY
                && r.action == RuleAction::Lookup(peer_table(PeerNumber(number)))
        }));
    }
}

#[test]
fn without_ipv6_nothing_is_planned_for_it() {
    let facts = LocalFacts {
        ipv6: false,
        ..facts()
    };
    let netns = plan_netns(&view(), &facts);
    let host = plan_host(&view(), &facts);
    for kernel in [&netns.kernel, &host.kernel] {
        assert!(kernel.routes.keys().all(|k| matches!(k.to, IpNet::V4(_))));
        assert!(kernel.addresses.iter().all(|a| matches!(a.1, IpNet::V4(_))));
        assert!(kernel.neighbours.keys().all(|k| k.1.is_ipv4()));
        assert!(kernel.rules.iter().all(|r| r.family == Family::V4));
    }
    assert!(netns.sysctls.iter().all(|s| !s.0.contains("ipv6")));
}

#[test]
fn an_ipv6_prefix_over_several_networks_covers_all_their_addresses() {
    let plan = view().plan;
    let cases = [
        "10.32.0.0/12",
        "10.32.0.0/13",
        "10.40.0.0/13",
        "10.32.0.0/15",
        "10.34.0.0/15",
        "10.33.0.0/16",
        "10.33.16.0/20",
        "10.33.32.0/19",
        "10.33.16.0/24",
        "10.47.0.0/16",
        "10.47.128.0/17",
        "10.46.0.0/15",
    ];
    for text in cases {
        let net: Ipv4Net = text.parse().unwrap();
        let twin = plan.v6_cover(net);
        for block in 0..4096u32 {
            let ip = Ipv4Addr::from(u32::from(plan.range.network()) + block * 256 + 7);
            assert_eq!(
                twin.contains(&plan.v6(ip)),
                net.contains(&ip),
                "{text} {twin} {ip}"
            );
        }
    }
}

#[test]
fn the_host_forwards_only_if_something_needs_it() {
    let idle = LocalFacts::default();
    assert!(!plan_host(&view(), &idle).needs.forwards);
    assert!(plan_host(&view(), &facts()).needs.forwards);
}

fn tables(kernel: &Kernel) -> BTreeSet<(Family, u32)> {
    let table = |key: &RouteKey| (Family::of_net(&key.to), key.table);
    kernel.routes.keys().map(table).collect()
}

#[test]
fn without_other_programs_routing_the_main_table_is_used_without_rules() {
    let plan = plan_host(&view(), &facts());
    let others = OtherRouting {
        routes: [
            "0.0.0.0/0",
            "10.0.0.0/8",
            "10.40.0.0/16",
            "192.0.2.0/24",
            "::/0",
        ]
        .map(|net| net.parse().unwrap())
        .into(),
        ..OtherRouting::default()
    };
    let kernel = plan.with_other_routing(&others);
    assert_eq!(kernel, plan.kernel);
    assert!(kernel.rules.is_empty());
    let main = [(Family::V4, MAIN_TABLE), (Family::V6, MAIN_TABLE)];
    assert_eq!(tables(&kernel), main.into());
}

#[test]
fn weft_s_routes_precede_other_programs_rules_and_specific_routes() {
    let plan = plan_host(&view(), &facts());
    let by_rule = OtherRouting {
        rules: [Family::V4].into(),
        ..OtherRouting::default()
    };
    let by_route = |to: &str| OtherRouting {
        routes: [to.parse().unwrap()].into(),
        ..OtherRouting::default()
    };
    for others in [by_rule, by_route("10.32.7.0/24"), by_route("10.32.0.0/16")] {
        let kernel = plan.with_other_routing(&others);
        let own = [(Family::V4, HOST_TABLE), (Family::V6, MAIN_TABLE)];
        assert_eq!(tables(&kernel), own.into(), "{others:?}");
        assert_eq!(kernel.routes.len(), plan.kernel.routes.len());
        let rule = Rule {
            family: Family::V4,
            priority: HOST_TABLE,
            selector: Selector::To("10.32.0.0/12".parse().unwrap()),
            action: RuleAction::Lookup(HOST_TABLE),
        };
        assert_eq!(kernel.rules, [rule].into());
    }
}
