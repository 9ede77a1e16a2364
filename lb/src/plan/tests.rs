use std::net::Ipv4Addr;

use weft_model::carrier::{Seal, VxlanPeer, VxlanView};
use weft_model::objects::{
    Choice, ClosedPorts, Endpoint, EndpointKind, Liveness, Member, Obstacle, Prefer, ServicePort,
    ServiceSpec, WEIGHT_LABEL,
};
use weft_model::{ClusterId, EndpointId, Generation, Label, NodeId};

use super::*;
use crate::{host_fragment, netns_fragment};

pub(super) fn label(text: &str) -> Label {
    Label::parse(text).unwrap()
}

fn member(n: u8, number: u16) -> Member {
    Member {
        id: NodeId([n; 32]),
        name: label("node"),
        generation: Generation(1),
        liveness: Liveness::Alive,
        number: PeerNumber(number),
        prefixes: Vec::new(),
        host_addrs: Vec::new(),
        mtu: None,
        voters: 1,
    }
}

pub(super) fn endpoint(node: u8, kind: EndpointKind, name: &str, last: u8) -> Endpoint {
    Endpoint {
        id: EndpointId([last; 8]),
        node: NodeId([node; 32]),
        kind,
        names: vec![label(name)],
        network: label("default"),
        ip: Ipv4Addr::new(10, 32, 0, last),
        labels: Default::default(),
        is_spare: false,
    }
}

pub(super) fn port(proto: Proto, port: u16, publish: &[(Option<IpAddr>, u16)]) -> ServicePort {
    let unpublished = ServicePort::new(proto, port).to(port + 1000);
    let publish = publish.iter();
    publish.fold(unpublished, |port, (addr, at)| port.published(*addr, *at))
}

pub(super) fn service(name: &str, last: u8, ports: Vec<ServicePort>) -> Arc<Service> {
    let spec = ServiceSpec::new(label(name), ports);
    Arc::new(spec.at([10, 47, 0, last].into()))
}

pub(super) fn view() -> View {
    use EndpointKind::{Container, Host};
    let cluster = ClusterId([0xab; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    let only = Some("192.0.2.1".parse().unwrap());
    View {
        members: vec![member(1, 0), member(2, 5), member(3, 9)],
        endpoints: vec![
            endpoint(1, Host, "web", 1),
            endpoint(1, Container, "web", 10),
            endpoint(2, Container, "web", 11),
            endpoint(1, Container, "other", 12),
        ],
        services: vec![
            service("empty", 3, vec![port(Proto::Tcp, 80, &[(None, 8003)])]),
            service(
                "web",
                2,
                vec![
                    port(Proto::Tcp, 80, &[(None, 8080), (only, 8081)]),
                    port(Proto::Udp, 53, &[]),
                ],
            ),
        ],
        ..View::empty(NodeId([1; 32]), cluster, plan)
    }
}

pub(super) fn local(view: &View) -> LocalFacts {
    LocalFacts {
        host_addrs: vec!["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()],
        ipv6: true,
        ..LocalFacts::from_view(view)
    }
}

pub(super) fn moment(instant: Instant) -> Moment {
    Moment {
        instant,
        wall: weft_model::WallMicros(0),
    }
}

fn published(port: u16) -> Published {
    Published::one(Proto::Tcp, None, port)
}

#[test]
fn only_containers_are_backends() {
    let view = view();
    let plan = plan(&view, &local(&view));
    assert_eq!(
        plan.services.len(),
        2,
        "a service without backends is left out"
    );
    let (at, balance) = plan.services.first_key_value().unwrap();
    assert_eq!((at.port, balance.target), (80, 1080));
    let backends: BTreeSet<Ipv4Addr> = balance.schedule.slots.iter().copied().collect();
    assert_eq!(
        backends,
        [10, 11].map(|n| Ipv4Addr::new(10, 32, 0, n)).into()
    );
    assert_eq!(plan.peers, [5, 9].map(PeerNumber).into());
    assert_eq!(plan.local.len(), 2);
    let target = Target {
        ip: Ipv4Addr::new(10, 32, 0, 10),
        span: Span::new(Proto::Tcp, 1080, 1),
    };
    assert_eq!(plan.targets, [target].into());
}

#[test]
fn a_local_backend_with_the_weight_0_is_not_preferred_and_gets_no_retry() {
    let mut view = view();
    view.endpoints[1].labels = [(WEIGHT_LABEL.to_owned(), "0".to_owned())].into();
    Arc::make_mut(&mut view.services[1]).spec.choice = Some(Choice {
        prefer: Prefer::Local,
        ..Choice::default()
    });
    let plan = plan(&view, &local(&view));
    let (_, balance) = plan.services.first_key_value().unwrap();
    assert_eq!(
        balance.reachable().collect::<Vec<_>>(),
        [view.endpoints[2].ip]
    );
}

#[test]
fn the_remaining_backend_can_still_be_chosen_when_its_replica_has_just_left() {
    let mut view = view();
    let mut local = local(&view);
    let before = plan(&view, &local).retry;
    view.endpoints.remove(2);
    local.retries.recent.clone_from(&before.current);

    let after = plan(&view, &local).retry;
    assert_eq!((after.current.len(), before.choices.len()), (0, 2));
    assert_eq!(after.choices, before.choices);
}

#[test]
fn every_node_computes_the_same_tables() {
    let one = view();
    let mut other = view();
    other.me = NodeId([2; 32]);
    other.members.iter_mut().for_each(|m| m.number.0 += 1);
    other.endpoints.reverse();
    assert_eq!(
        plan(&one, &local(&one)).services,
        plan(&other, &LocalFacts::default()).services
    );
}

#[test]
fn a_silent_node_s_backends_are_left_out_until_it_answers() {
    let mut view = view();
    let all = plan(&view, &local(&view));
    view.members[1].liveness = Liveness::Silent;
    let fewer = plan(&view, &local(&view));
    let (_, balance) = fewer.services.first_key_value().unwrap();
    assert!(balance.schedule.slots.iter().all(|ip| ip.octets()[3] == 10));
    view.members[1].liveness = Liveness::Alive;
    assert_eq!(plan(&view, &local(&view)), all);
}

#[test]
fn a_port_claimed_by_two_services_belongs_to_the_first_by_name() {
    let mut view = view();
    let rival = service(
        "zzz",
        2,
        vec![port(Proto::Tcp, 80, &[(None, 8080), (None, 8090)])],
    );
    let before = plan(&view, &local(&view));
    view.services.push(rival);
    let after = plan(&view, &local(&view));
    assert_eq!(after.services, before.services);
    assert_eq!(
        after.published.get(&published(8080)),
        before.published.get(&published(8080))
    );
    assert_eq!(after.in_service_table(), before.in_service_table());
    assert_eq!(after.in_service_table().len(), 2);
}

#[test]
fn a_port_range_is_cut_around_the_host_s_own_ports() {
    let mut view = view();
    let rtp = ServicePort::new(Proto::Udp, 10_000).times(10_001);
    let web = Arc::make_mut(&mut view.services[1]);
    web.spec.ports.push(rtp.published(None, 10_000));
    let mut local = local(&view);
    let used = Span::new(Proto::Udp, 10_053, 1);
    local.publishing.closed = vec![ClosedPorts::new(used, None, Obstacle::UnknownProgram)];
    let plan = plan(&view, &local);
    let range = plan.services.last_key_value().unwrap().0;
    assert_eq!((range.port, range.count), (10_000, 10_001));
    let at = |port| {
        plan.balance(range.vip, Proto::Udp, port)
            .map(|(_, port)| port)
    };
    assert_eq!(
        [9_999, 10_000, 20_000, 20_001].map(at),
        [None, Some(10_000), Some(20_000), None]
    );
    let host = host_fragment(&plan).to_string();
    for part in ["10000-10052", "10054-20000"] {
        assert!(host.contains(&format!("udp dport {part} goto")), "{host}");
    }
    assert_eq!(host.matches("udp dport 1").count(), 2, "{host}");
    let netns = netns_fragment(&plan).to_string();
    assert!(netns.contains("ip daddr 10.32.0.10 udp dport 10000-20000 accept"));
}

#[test]
fn redirected_listener_is_closed_also_at_excluded_addresses() {
    let view = view();
    let mut local = local(&view);
    local.publishing.at = Some([[127, 0, 0, 1].into()].into());
    local.publishing.redirected = [(published(8080), 40_000)].into();
    let host = host_fragment(&plan(&view, &local)).to_string();
    let [closed, skipped] = ["40000 } drop", "ip daddr != "].map(|rule| host.find(rule).unwrap());
    assert!(closed < skipped, "{host}");
}

/// Checks that all jump targets exist. Otherwise the kernel refuses the whole table.
fn leads_to_chains_that_are_there(text: &str) {
    for target in text.split("goto ").skip(1) {
        let end = target.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let name = &target[..end.unwrap()];
        assert!(text.contains(&format!("chain {name} {{")), "{name}: {text}");
    }
}

#[test]
fn the_host_forwards_directly_to_its_own_backends_and_otherwise_to_the_vip() {
    let (any, only) = (None, Some("192.0.2.1".parse().unwrap()));
    for published in [
        &[(any, 8080)][..],
        &[(only, 8080)],
        &[(any, 8080), (only, 8081)],
    ] {
        let mut view = view();
        view.services = vec![service("web", 2, vec![port(Proto::Tcp, 80, published)])];
        let mut local = local(&view);
        local.forwards_directly = true;
        let text = host_fragment(&plan(&view, &local)).to_string();
        leads_to_chains_that_are_there(&text);
        let slots = text.split("dnat ip to jhash ").nth(1).unwrap();
        let slots = slots.split('\n').next().unwrap();
        assert!(
            slots.contains(" : 10.32.0.10") && slots.ends_with("} : 1080"),
            "{slots}"
        );
        assert!(
            !slots.contains("10.32.0.11"),
            "that backend is on another host: {slots}"
        );

        view.endpoints.retain(|endpoint| endpoint.node == view.me);
        let text = host_fragment(&plan(&view, &local)).to_string();
        leads_to_chains_that_are_there(&text);
        assert!(text.contains("dnat ip to 10.32.0.10:1080"), "{text}");
        local.forwards_directly = false;
        let text = host_fragment(&plan(&view, &local)).to_string();
        assert!(!text.contains("10.32.0.10"), "{text}");
    }
}

#[test]
fn the_text_contains_no_service_names_and_no_disabled_ip_version() {
    let mut view = view();
    let mut local = local(&view);
    local.ipv6 = false;
    let nasty = label(&"evil-name".repeat(7));
    Arc::make_mut(&mut view.services[1]).spec.name = nasty.clone();
    view.endpoints
        .iter_mut()
        .for_each(|e| e.names = vec![nasty.clone()]);
    let plan = plan(&view, &local);
    let text = format!("{}{}", netns_fragment(&plan), host_fragment(&plan));
    assert!(!text.contains("evil"));
    assert!(!text.contains("fdab:") && !text.contains("ip6 to"));
    assert!(
        text.contains("set published6 {"),
        "declared even if IPv6 is off"
    );
}

#[test]
fn a_peer_has_one_number_for_its_macs_on_both_carriers() {
    let mut view = View::empty(
        NodeId([1; 32]),
        ClusterId([7; 16]),
        AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([7; 16])).unwrap(),
    );
    view.members = vec![member(1, 0), member(2, 5)];
    let sealed = netns_fragment(&plan(&view, &LocalFacts::default())).to_string();
    assert!(!sealed.contains("wx0"), "{sealed}");
    assert!(sealed.contains("elements = { 02:77:01:00:00:05 : 5 }"));
    let open = |id: u8, number: u16| VxlanPeer {
        id: NodeId([id; 32]),
        number: PeerNumber(number),
        mac: [6, id, 0, 0, 0, 0],
        addr: [192, 0, 2, id].into(),
        carries: false,
        mtu: 1450,
        seal: Seal::Plain,
    };
    // The second peer is no longer a member.
    let peers = vec![open(2, 5), open(3, 6)];
    let mac = [6; 6];
    view.vxlan = Some(VxlanView {
        mac,
        peers,
        esp: Vec::new(),
    });
    let both = netns_fragment(&plan(&view, &LocalFacts::default())).to_string();
    assert!(both.contains("elements = { 02:77:01:00:00:05 : 5, 06:02:00:00:00:00 : 5 }"));
    assert!(both.contains("06:02:00:00:00:00 : goto lb_from_5"));
    assert!(both.contains(
        "ip saddr != 10.32.0.0/12 iifname { \"wu0\", \"wx0\", \"wx6\" } ct original zone set"
    ));
}

#[test]
fn slow_start_raises_the_share_in_steps_and_ends_on_time() {
    let mut view = view();
    let web = &mut Arc::make_mut(&mut view.services[1]).spec;
    web.scheduling.get_or_insert_default().slow_start_secs = Some(30);
    let local = local(&view);
    let mut before = view.clone();
    let mut current = plan(&before, &local);
    assert_eq!(current.deadline, None);
    let mut replan = |view: &View, now| {
        let last = PreviousPlan {
            plan: &current,
            view: &before,
            local: &local,
            now: moment(now),
        };
        current = next_plan(view, &local, Some(last));
        before = view.clone();
        current.clone()
    };

    view.endpoints
        .push(endpoint(3, EndpointKind::Container, "web", 13));
    let begun = Instant::now();
    let mut now = begun;
    let mut percents = Vec::new();
    loop {
        let current = replan(&view, now);
        let shares = &current.services.values().next().unwrap().shares;
        percents.push(100 * shares[2].1 / shares[0].1);
        let Some(deadline) = current.deadline else {
            break;
        };
        now = deadline;
    }
    assert_eq!(percents, [10, 20, 30, 40, 50, 60, 70, 80, 90, 100]);
    assert_eq!((now - begun).as_millis(), 30_000);

    for liveness in [Liveness::Silent, Liveness::Alive] {
        view.members[2].liveness = liveness;
        let current = replan(&view, now);
        assert_eq!(current.deadline, None, "silence does not make it new");
    }
}
