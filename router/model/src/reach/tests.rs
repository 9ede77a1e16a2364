use super::*;
use crate::PeerNumber;
use crate::host::LocalFacts;
use crate::objects::PolicyMode;
use crate::objects::{
    ClosedAt, ClosedPorts, EndpointKind, NetworkView, Obstacle, Rule, ServiceSpec, Span,
};
use crate::{AddressPlan, ClusterId, Generation, Label, Proto};

fn label(text: &str) -> Label {
    Label::parse(text).unwrap()
}

fn node(n: u8) -> NodeId {
    NodeId([n; 32])
}

fn member(n: u8) -> Member {
    Member {
        id: node(n),
        name: label("node"),
        generation: Generation(1),
        liveness: Liveness::Alive,
        number: PeerNumber(u16::from(n) - 1),
        prefixes: vec![format!("10.32.{n}.0/24").parse().unwrap()],
        host_addrs: vec![[192, 0, 2, n].into()],
        mtu: None,
        voters: 1,
    }
}

fn network(name: &str, net: &str, also: &[&str]) -> NetworkView {
    NetworkView {
        also: also.iter().map(|net| net.parse().unwrap()).collect(),
        ..NetworkView::new(label(name), net.parse().unwrap())
    }
}

fn attached(n: u8, kind: EndpointKind, ip: [u8; 4], name: &str) -> Endpoint {
    Endpoint {
        id: EndpointId([ip[1], ip[2], ip[3], 0, 0, 0, 0, 0]),
        node: node(n),
        kind,
        names: vec![label(name)],
        network: label("default"),
        ip: ip.into(),
        labels: Default::default(),
        is_spare: false,
    }
}

fn service(name: &str, vip: [u8; 4], publish: &[u16]) -> Service {
    let unpublished = ServicePort::new(Proto::Tcp, 80).to(8080);
    let publish = publish.iter();
    let port = publish.fold(unpublished, |port, at| port.published(None, *at));
    ServiceSpec::new(label(name), vec![port]).at(vip.into())
}

const A: [u8; 4] = [10, 32, 1, 2];
const B: [u8; 4] = [10, 32, 2, 2];
const BLUE: [u8; 4] = [10, 33, 0, 2];
const BLUE_TOO: [u8; 4] = [10, 34, 0, 2];
const VIP: [u8; 4] = [10, 47, 0, 9];
const EMPTY: [u8; 4] = [10, 47, 0, 10];
const HERE: [u8; 4] = [192, 0, 2, 1];
const THERE: [u8; 4] = [192, 0, 2, 2];
const FAR: [u8; 4] = [203, 0, 113, 9];

/// Two hosts that are up and one that is down. `web` is in two networks.
fn view() -> View {
    use EndpointKind::{Container, Host};
    let cluster = ClusterId([7; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    let mut down = member(3);
    down.liveness = Liveness::Down;
    View {
        members: vec![member(1), member(2), down],
        endpoints: vec![
            attached(1, Host, [10, 32, 1, 1], "host"),
            attached(2, Host, [10, 32, 2, 1], "host"),
            attached(1, Container, A, "a"),
            attached(2, Container, B, "web"),
            attached(1, Container, BLUE, "web"),
            attached(2, Container, BLUE_TOO, "other"),
        ],
        services: vec![
            service("empty", EMPTY, &[8001]).into(),
            service("web", VIP, &[8000, 22]).into(),
        ],
        networks: vec![
            network("default", "10.32.0.0/16", &[]),
            network("blue", "10.33.0.0/20", &["10.34.0.0/20", "10.33.0.0/22"]),
        ],
        ..View::empty(node(1), cluster, plan)
    }
}

const WEB: Traffic = Traffic::Port(Proto::Tcp, 80);
const SSH: Traffic = Traffic::Port(Proto::Tcp, 22);

/// The reason's code, with a sign that says whether traffic passes.
fn code(reach: &Reach) -> String {
    let (sign, value) = match reach {
        Ok(open) => ('+', serde_json::to_value(open)),
        Err(closed) => ('-', serde_json::to_value(closed)),
    };
    format!("{sign}{}", value.unwrap()["code"].as_str().unwrap())
}

fn ask(view: &View, from: [u8; 4], to: [u8; 4], traffic: Traffic) -> Reach {
    reach(view, from.into(), to.into(), traffic)
}

fn closed_by_a_program(port: u16) -> ClosedPorts {
    let ports = Span::new(Proto::Tcp, port, 1);
    ClosedPorts::new(ports, ClosedAt::All, Obstacle::UnknownProgram)
}

#[test]
fn each_pair_has_its_reason() {
    use Traffic::{Echo, Port};
    let mut view = view();
    view.closed_ports.push((node(2), closed_by_a_program(8000)));
    let open = (crate::objects::ALLOW_LABEL.to_owned(), "5432".to_owned());
    view.endpoints[1].labels.extend([open]);
    let (host, far_host) = ([10, 32, 1, 1], [10, 32, 2, 1]);
    let published = |port| Port(Proto::Tcp, port);
    for (from, to, traffic, wanted) in [
        (A, B, Echo, "+same-network"),
        (A, A, WEB, "+itself"),
        (BLUE, BLUE_TOO, WEB, "+same-network"),
        (A, BLUE, WEB, "-other-network"),
        (host, BLUE_TOO, WEB, "+from-host"),
        (host, host, WEB, "+itself"),
        (host, HERE, SSH, "+itself"),
        (A, VIP, WEB, "+service"),
        (host, VIP, WEB, "+service"),
        (A, VIP, SSH, "-no-such-port"),
        (A, VIP, Echo, "-no-such-port"),
        (A, EMPTY, WEB, "-no-backend"),
        (A, [10, 47, 0, 11], WEB, "-nobody"),
        (A, [10, 47, 0, 1], Port(Proto::Udp, 53), "+dns"),
        (A, [10, 47, 0, 1], Echo, "+dns"),
        (A, [10, 47, 0, 1], WEB, "-dns-alone"),
        (A, far_host, Echo, "+host"),
        (A, host, WEB, "-host"),
        (host, far_host, WEB, "-host"),
        (A, far_host, published(5432), "+host-port"),
        (BLUE, far_host, published(5432), "+host-port"),
        (A, far_host, Port(Proto::Udp, 5432), "-host"),
        (A, host, published(5432), "-host"),
        (host, far_host, published(5432), "-host"),
        (A, [10, 32, 2, 77], WEB, "-nobody"),
        ([10, 32, 1, 77], B, WEB, "-nobody"),
        (A, [10, 32, 3, 2], WEB, "-node-down"),
        (A, FAR, WEB, "+outside"),
        (A, HERE, published(8000), "+published"),
        (A, HERE, published(8001), "-no-backend"),
        (A, HERE, SSH, "-host"),
        (A, HERE, Echo, "+host"),
        (A, THERE, SSH, "+outside"),
        (A, THERE, published(8000), "-port-taken"),
        (A, [192, 0, 2, 3], published(8000), "-node-down"),
        (FAR, HERE, published(8000), "+published"),
        (FAR, HERE, published(8002), "-from-outside"),
        (FAR, HERE, SSH, "-from-outside"),
        (FAR, A, WEB, "-from-outside"),
        (FAR, VIP, WEB, "-from-outside"),
        (A, [127, 0, 0, 1], WEB, "-never-routed"),
        (A, [224, 0, 0, 1], WEB, "-never-routed"),
    ] {
        let decision = ask(&view, from, to, traffic);
        assert_eq!(code(&decision), wanted, "{from:?} {to:?} {traffic:?}");
        // Their IPv6 addresses give the same results.
        let twin = |ip: [u8; 4]| {
            if view.plan.range.contains(&Ipv4Addr::from(ip)) {
                view.plan.v6(ip.into()).into()
            } else {
                IpAddr::from(ip)
            }
        };
        let twins = reach(&view, twin(from), twin(to), traffic);
        assert_eq!(code(&twins), wanted, "{from:?} {to:?} {traffic:?} by IPv6");
    }
}

#[test]
fn reasons_are_specific_and_can_be_parsed_again() {
    let view = view();
    let through = ask(&view, A, VIP, WEB).unwrap();
    let backends = [BLUE, B].map(|[_, b, c, d]| EndpointId([b, c, d, 0, 0, 0, 0, 0]));
    let Open::Service {
        service,
        backends: named,
    } = &through
    else {
        panic!("{through:?}");
    };
    assert_eq!(service.as_str(), "web");
    assert_eq!(named.len(), 2);
    assert!(backends.iter().all(|id| named.contains(id)));
    let text = serde_json::to_string(&through).unwrap();
    assert_eq!(serde_json::from_str::<Open>(&text).unwrap(), through);
    assert_eq!(through.to_string(), "through service \"web\"");
    let refused = ask(&view, A, BLUE, WEB).unwrap_err();
    let text = serde_json::to_string(&refused).unwrap();
    assert!(text.contains(r#""from":"default","to":"blue""#), "{text}");
}

#[test]
fn a_private_address_of_several_hosts_means_the_one_that_asks() {
    let mut view = view();
    view.members[0].host_addrs = vec![THERE.into()];
    let published = Traffic::Port(Proto::Tcp, 8000);
    for (from, near) in [(A, 1), (B, 2)] {
        let decision = ask(&view, from, THERE, published).unwrap();
        assert!(matches!(decision, Open::Published { node: host, .. } if host == node(near)));
    }
}

#[test]
fn blocks_belong_to_one_network_and_are_listed_once() {
    let mut view = view();
    view.networks.push(network(
        "lie",
        "10.32.0.0/12",
        &["10.34.0.0/24", "10.35.0.0/20"],
    ));
    let apart = networks_apart(&view);
    let shown: Vec<String> = apart
        .iter()
        .map(|(network, nets)| format!("{} {nets:?}", network.name))
        .collect();
    assert_eq!(
        shown,
        [
            "default [10.32.0.0/16]",
            "blue [10.33.0.0/20, 10.34.0.0/20]",
            "lie [10.35.0.0/20]"
        ]
    );
}

#[test]
fn reserved_ports_and_ports_of_other_programs_are_not_served() {
    let mut view = view();
    let served = |view: &View| {
        let served = LocalFacts::from_view(view).publishing.table(view);
        served
            .served()
            .map(|(place, _)| place.port)
            .collect::<Vec<_>>()
    };
    assert_eq!(served(&view), [8000, 8001]);
    for (host, port) in [(1, 8001), (2, 8000)] {
        view.closed_ports
            .push((node(host), closed_by_a_program(port)));
    }
    assert_eq!(served(&view), [8000]);
}

#[test]
fn nothing_enters_or_leaves_an_internal_network() {
    let mut view = view();
    view.networks[1].internal = true;
    let host = [10, 32, 1, 1];
    let codes = |pairs: &[([u8; 4], [u8; 4], Traffic)]| -> Vec<String> {
        let codes = pairs
            .iter()
            .map(|(from, to, what)| code(&ask(&view, *from, *to, *what)));
        codes.collect()
    };
    let dns = Traffic::Port(Proto::Udp, 53);
    let open = [
        (BLUE, BLUE_TOO, WEB),
        (BLUE, [10, 47, 0, 1], dns),
        (BLUE, host, Traffic::Echo),
        (host, BLUE, WEB),
    ];
    assert_eq!(
        codes(&open),
        ["+same-network", "+dns", "+host", "+from-host"]
    );
    let closed = [
        (BLUE, A, WEB),
        (A, BLUE, WEB),
        (BLUE, VIP, WEB),
        (BLUE, FAR, WEB),
        (BLUE, [10, 32, 2, 1], Traffic::Echo),
        (BLUE, HERE, Traffic::Echo),
    ];
    assert_eq!(codes(&closed), ["-internal"; 6]);
    // Services lead only to containers of other networks.
    let web = &view.services[1];
    let ips = |found: Vec<&Endpoint>| found.iter().map(|e| e.ip.octets()).collect::<Vec<_>>();
    assert_eq!(ips(view.backends(web)), [B]);
    assert_eq!(ips(view.internal_backends(web, |_| true)), [BLUE]);
}

#[test]
fn other_hosts_need_a_rule_for_an_internal_network() {
    let mut view = view();
    view.networks[1].internal = true;
    let other = [10, 32, 2, 1];
    assert_eq!(code(&ask(&view, other, BLUE, WEB)), "-internal");
    assert_eq!(code(&ask(&view, other, A, WEB)), "+from-host");

    view.rules = vec![Rule {
        from: "@host/*".parse().unwrap(),
        to: "web:80".parse().unwrap(),
    }];
    assert_eq!(code(&ask(&view, other, BLUE, WEB)), "+rule");
    assert_eq!(code(&ask(&view, other, BLUE, SSH)), "-internal");
    assert_eq!(code(&ask(&view, A, BLUE, WEB)), "-internal");
}

#[test]
fn a_rule_opens_a_closed_network_for_its_clients_and_port() {
    let mut view = view();
    view.networks[1].internal = true;
    let rule = |from: &str, to: &str| Rule {
        from: from.parse().unwrap(),
        to: to.parse().unwrap(),
    };
    view.rules = vec![rule("a", "web:80")];
    assert_eq!(code(&ask(&view, A, BLUE, WEB)), "+rule");
    assert_eq!(code(&ask(&view, A, BLUE, Traffic::Echo)), "-internal");
    assert_eq!(code(&ask(&view, BLUE, A, WEB)), "-internal");
    // An enforced policy applies within a network, and to virtual IPs.
    view.networks[0].policy = PolicyMode::Enforce;
    assert_eq!(code(&ask(&view, A, B, SSH)), "-policy");
    assert_eq!(code(&ask(&view, A, B, WEB)), "+rule");
    assert_eq!(
        code(&ask(&view, A, VIP, WEB)),
        "-policy",
        "its target is 8080"
    );
    view.rules.push(rule("a", "web"));
    assert_eq!(code(&ask(&view, A, B, Traffic::Echo)), "+rule");
    assert_eq!(code(&ask(&view, A, VIP, WEB)), "+service");
}

fn with_label(mut endpoint: Endpoint, key: &str, value: &str) -> Endpoint {
    endpoint.labels.insert(key.to_owned(), value.to_owned());
    endpoint
}

fn target(host: u8, last: u8, name: &str) -> Endpoint {
    with_label(
        attached(host, EndpointKind::Container, [10, 32, host, last], name),
        "weft.outside",
        "192.168.1.5",
    )
}

#[test]
fn a_target_fails_over_only_to_one_with_its_name() {
    let mut view = view();
    let failing = with_label(target(1, 50, "nas"), "weft.outside.failure", "no reply");
    view.endpoints
        .extend([failing.clone(), target(2, 51, "printer")]);
    assert!(view.failovers().is_empty());
    let other = target(2, 52, "nas");
    view.endpoints.push(other.clone());
    assert_eq!(view.failovers(), [(failing.ip, &other)].into());
    assert_eq!(
        code(&reach(&view, BLUE.into(), failing.ip.into(), Traffic::Echo)),
        "-other-network"
    );
}

#[test]
fn metadata_services_are_never_translated_to() {
    for (address, count) in [
        ("192.168.1.5", 1),
        ("169.254.169.254", 0),
        ("::ffff:169.254.169.254", 0),
        ("100.100.100.200", 0),
        ("168.63.129.16", 0),
        ("fd00:ec2::254", 0),
        ("0.0.0.0", 0),
        ("255.255.255.255", 0),
        ("::1", 0),
        ("fe80::1", 0),
        ("10.32.0.77", 0),
    ] {
        let mut view = view();
        view.endpoints.push(with_label(
            target(1, 50, "nas"),
            "weft.outside.addresses",
            address,
        ));
        assert_eq!(view.translations().len(), count, "{address}");
    }
}

#[test]
fn only_the_host_uses_the_virtual_ip_of_containers_ports() {
    let mut view = view();
    let ports = "127.0.0.1:5432:5432,9000:80".to_owned();
    let ports = (crate::objects::PUBLISH_LABEL.to_owned(), ports);
    view.endpoints[4].labels.extend([ports]);
    view.derive_ports();

    let shared = view.plan.container_ports4().octets();
    let port = |port| Traffic::Port(Proto::Tcp, port);
    for (from, to, traffic, wanted) in [
        ([10, 32, 1, 1], shared, port(5432), "+service"),
        (A, shared, port(5432), "-nobody"),
        (A, shared, port(9000), "-nobody"),
        (A, HERE, port(5432), "-host"),
        (A, HERE, port(9000), "+published"),
    ] {
        assert_eq!(
            code(&ask(&view, from, to, traffic)),
            wanted,
            "{from:?} {to:?} {traffic:?}"
        );
    }
}

#[test]
fn rules_apply_to_both_addresses_of_a_container() {
    use crate::admissions::admissions;
    const SECOND: [u8; 4] = [10, 32, 1, 9];
    const FOREIGN: [u8; 4] = [10, 32, 2, 9];

    let mut view = view();
    view.networks[0].policy = PolicyMode::Enforce;
    let rule = |from: &str, to: &str| Rule {
        from: from.parse().unwrap(),
        to: to.parse().unwrap(),
    };
    view.rules = vec![rule("a", "web:80"), rule("web", "a:22")];
    let first = view.endpoints[2].clone();
    for (host, ip) in [(1, SECOND), (2, FOREIGN)] {
        let mut second = attached(host, EndpointKind::Container, ip, "nameless");
        second.names.clear();
        second.set_second_of(&first);
        view.endpoints.push(second);
    }

    for (from, to, traffic, wanted) in [
        (SECOND, B, WEB, "+rule"),
        (B, SECOND, SSH, "+rule"),
        (SECOND, B, SSH, "-policy"),
        // A host can't claim another host's container.
        (FOREIGN, B, WEB, "-policy"),
        (B, FOREIGN, SSH, "-policy"),
    ] {
        assert_eq!(
            code(&ask(&view, from, to, traffic)),
            wanted,
            "{from:?} {to:?} {traffic:?}"
        );
    }
    let admissions = admissions(&view);
    assert_eq!(admissions[&SECOND.into()], admissions[&first.ip]);
    assert_eq!(view.containers_of(&view.rules[0].from), [&first]);

    // Another container gets the first address.
    view.endpoints[2].id = EndpointId([9; 8]);
    assert_eq!(code(&ask(&view, SECOND, B, WEB)), "-policy");
}
