use std::sync::Arc;

use ipnet::Ipv4Net;
use weft_model::objects::{
    Endpoint, EndpointKind, FULL_NAMES_LABEL, Liveness, ManualName, Member, PROJECT_LABEL,
    ServiceSpec,
};
use weft_model::{
    AddressPlan, ClusterId, EndpointId, Generation, Label, NodeId, PeerNumber, Proto,
};

use super::*;

fn label(text: &str) -> Label {
    Label::parse(text).unwrap()
}

fn member(n: u8, name: &str, liveness: Liveness) -> Member {
    Member {
        id: NodeId([n; 32]),
        name: label(name),
        generation: Generation(1),
        liveness,
        number: PeerNumber(n.into()),
        prefixes: Vec::new(),
        host_addrs: Vec::new(),
        mtu: None,
        voters: 1,
    }
}

fn endpoint(id: u8, node: u8, kind: EndpointKind, names: &[&str], last: u8) -> Endpoint {
    Endpoint {
        id: EndpointId([id; 8]),
        node: NodeId([node; 32]),
        kind,
        names: names.iter().map(|n| label(n)).collect(),
        network: label("default"),
        ip: Ipv4Addr::new(10, 32, 0, last),
        labels: Default::default(),
        is_spare: false,
    }
}

fn view() -> View {
    use EndpointKind::{Container, Host};
    let cluster = ClusterId([0xab; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    View {
        revision: 42,
        members: vec![
            member(1, "alpha", Liveness::Alive),
            member(2, "beta", Liveness::Silent),
        ],
        endpoints: vec![
            endpoint(1, 1, Host, &[], 1),
            endpoint(2, 2, Host, &[], 2),
            endpoint(3, 1, Container, &["db", "store"], 10),
            endpoint(4, 1, Container, &["db"], 11),
            endpoint(5, 2, Container, &["db"], 12),
            endpoint(6, 2, Container, &["far"], 13),
            endpoint(7, 1, Container, &["web"], 14),
            endpoint(8, 1, Container, &[], 15),
        ],
        services: vec![
            ServiceSpec::new(label("web"), Vec::new())
                .at([10, 47, 0, 9].into())
                .into(),
        ],
        names: vec![
            ManualName {
                name: "db.example.com".parse().unwrap(),
                ip: "192.0.2.9".parse().unwrap(),
            },
            ManualName {
                name: label("printer").into(),
                ip: "192.0.2.7".parse().unwrap(),
            },
            ManualName {
                name: label("printer").into(),
                ip: "192.0.2.8".parse().unwrap(),
            },
        ],
        ..View::empty(NodeId([1; 32]), cluster, plan)
    }
}

fn ask(zone: &Zone, name: &str, kind: Kind) -> Answer {
    let labels: Vec<&[u8]> = name
        .split('.')
        .filter(|l| !l.is_empty())
        .map(str::as_bytes)
        .collect();
    zone.answer(&ClientKind::Host, &labels, kind, 1)
}

fn at(name: &str, kind: Kind) -> Answer {
    ask(&Zone::new(Arc::new(view()), true), name, kind)
}

fn sorted(answer: Answer) -> Vec<Data> {
    match answer {
        Answer::Found(mut data) => {
            data.sort();
            data
        }
        other => panic!("{other:?}"),
    }
}

fn v4(last: u8) -> Data {
    Data::A(Ipv4Addr::new(10, 32, 0, last))
}

fn v6(ip: [u8; 4]) -> Data {
    Data::Aaaa(view().plan.v6(ip.into()))
}

fn apex() -> Option<String> {
    Some(DOMAIN.to_owned())
}

fn container_at(address: &str, networks: &[&str]) -> ClientKind {
    ClientKind::Container(Interfaces {
        networks: networks.iter().map(|name| label(name)).collect(),
        addresses: vec![address.parse().unwrap()],
    })
}

#[test]
fn a_service_name_takes_precedence_over_container_names() {
    for name in ["web", "web.weft.internal", "WEB.Weft.Internal"] {
        assert_eq!(
            at(name, Kind::A),
            Answer::Found(vec![Data::A(Ipv4Addr::new(10, 47, 0, 9))]),
            "{name}"
        );
        assert_eq!(
            at(name, Kind::Aaaa),
            Answer::Found(vec![v6([10, 47, 0, 9])])
        );
    }
}

#[test]
fn an_endpoint_name_resolves_to_all_reachable_containers() {
    assert_eq!(sorted(at("db", Kind::A)), [v4(10), v4(11)]);
    assert_eq!(sorted(at("store", Kind::A)), [v4(10)]);
    // None of them answers, which is better than no address.
    assert_eq!(sorted(at("far", Kind::A)), [v4(13)]);
    assert_eq!(at("db", Kind::Any), {
        let zone = Zone::new(Arc::new(view()), true);
        ask(&zone, "db.weft.internal", Kind::Any)
    });
    assert_eq!(sorted(at("db", Kind::Any)).len(), 4);
}

#[test]
fn orders_differ_by_seed_and_are_equal_for_equal_seeds() {
    let mut view = view();
    view.endpoints = (0..20)
        .map(|n| endpoint(n, 1, EndpointKind::Container, &["many"], n))
        .collect();
    let zone = Zone::new(Arc::new(view.clone()), true);
    let order = |seed| zone.answer(&ClientKind::Host, &[b"many"], Kind::A, seed);
    assert_eq!(order(5), order(5));
    assert_ne!(order(5), order(6));
    let first: BTreeSet<Data> = (0..400)
        .map(|s| match order(s) {
            Answer::Found(data) => data[0].clone(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(first.len(), 20);
}

#[test]
fn manual_names_and_node_names_resolve() {
    let printer = [7, 8].map(|last| Data::A(Ipv4Addr::new(192, 0, 2, last)));
    assert_eq!(sorted(at("printer.weft.internal", Kind::A)), printer);
    assert_eq!(at("printer", Kind::Aaaa), Answer::NoData(None));
    let dotted = Answer::Found(vec![Data::A(Ipv4Addr::new(192, 0, 2, 9))]);
    assert_eq!(at("db.example.com", Kind::A), dotted);
    assert_eq!(at("DB.example.com.weft.internal", Kind::A), dotted);
    assert_eq!(at("example.com", Kind::A), Answer::Forward);
    assert_eq!(sorted(at("beta.node.weft.internal", Kind::A)), [v4(2)]);
    assert_eq!(at("node.weft.internal", Kind::A), Answer::NoData(apex()));
    assert_eq!(
        at("gamma.node.weft.internal", Kind::A),
        Answer::NoName(apex())
    );
    // A node's name alone is not a name of the network.
    assert_eq!(at("alpha", Kind::A), Answer::NoName(None));
    assert_eq!(sorted(at("alpha.node", Kind::A)), [v4(1)]);
    let dns = Data::A(Ipv4Addr::new(10, 47, 0, 1));
    assert_eq!(sorted(at("dns.weft.internal", Kind::A)), [dns]);
}

#[test]
fn no_such_name_and_no_such_type_are_told_apart() {
    for kind in [
        Kind::A,
        Kind::Aaaa,
        Kind::Ptr,
        Kind::Any,
        Kind::Other,
        Kind::Ns,
    ] {
        assert_eq!(at("nobody.weft.internal", kind), Answer::NoName(apex()));
        assert_eq!(at("x.db.weft.internal", kind), Answer::NoName(apex()));
    }
    for kind in [Kind::Ptr, Kind::Other, Kind::Soa, Kind::Ns] {
        assert_eq!(at("db.weft.internal", kind), Answer::NoData(apex()));
    }
    let narrow = Zone::new(Arc::new(view()), false);
    assert_eq!(
        ask(&narrow, "db.weft.internal", Kind::Aaaa),
        Answer::NoData(apex())
    );
    assert_eq!(
        at("weft.internal", Kind::Soa),
        Answer::Found(vec![Data::Soa])
    );
    assert_eq!(at("weft.internal", Kind::Ns), Answer::Found(vec![Data::Ns]));
    assert_eq!(at("weft.internal", Kind::A), Answer::NoData(apex()));
}

#[test]
fn short_names_are_never_forwarded() {
    for kind in [Kind::A, Kind::Aaaa, Kind::Any, Kind::Other] {
        assert_eq!(at("nobody", kind), Answer::NoName(None));
    }
    assert_eq!(at("internal", Kind::A), Answer::NoData(None));
    for (name, kind) in [
        ("example.com", Kind::A),
        ("other.internal", Kind::A),
        ("notweft.internal", Kind::A),
        ("com", Kind::Ns),
        ("com", Kind::Delegation),
        ("", Kind::Ns),
        ("1.2.0.192.in-addr.arpa", Kind::Ptr),
    ] {
        assert_eq!(at(name, kind), Answer::Forward, "{name}");
    }
    assert_eq!(
        at("localhost", Kind::A),
        Answer::Found(vec![Data::A(Ipv4Addr::LOCALHOST)])
    );
}

#[test]
fn reverse_names_lead_to_one_name() {
    let pointer = |name: &str| Answer::Found(vec![Data::Ptr(name.to_owned())]);
    let zone = Some("32.10.in-addr.arpa".to_owned());
    assert_eq!(
        at("10.0.32.10.in-addr.arpa", Kind::Ptr),
        pointer("db.weft.internal")
    );
    assert_eq!(
        at("10.0.32.10.IN-ADDR.ARPA", Kind::Any),
        pointer("db.weft.internal")
    );
    assert_eq!(
        at("1.0.32.10.in-addr.arpa", Kind::Ptr),
        pointer("alpha.node.weft.internal")
    );
    assert_eq!(
        at("9.0.47.10.in-addr.arpa", Kind::Ptr),
        pointer("web.weft.internal")
    );
    assert_eq!(
        at("1.0.47.10.in-addr.arpa", Kind::Ptr),
        pointer("dns.weft.internal")
    );
    assert_eq!(
        at("10.0.32.10.in-addr.arpa", Kind::A),
        Answer::NoData(zone.clone())
    );
    assert_eq!(
        at("0.32.10.in-addr.arpa", Kind::Ptr),
        Answer::NoData(zone.clone())
    );
    assert_eq!(
        at("32.10.in-addr.arpa", Kind::Soa),
        Answer::Found(vec![Data::Soa])
    );
    assert_eq!(
        at("15.0.32.10.in-addr.arpa", Kind::Ptr),
        Answer::NoName(zone.clone())
    );
    assert_eq!(
        at("99.0.32.10.in-addr.arpa", Kind::Ptr),
        Answer::NoName(zone)
    );
    let reversed: String = view()
        .plan
        .v6(Ipv4Addr::new(10, 32, 0, 13))
        .octets()
        .iter()
        .rev()
        .map(|o| format!("{:x}.{:x}.", o & 15, o >> 4))
        .collect();
    assert_eq!(
        at(&format!("{reversed}ip6.arpa"), Kind::Ptr),
        pointer("far.weft.internal")
    );
}

#[test]
fn reverse_names_resolve_back_to_their_address() {
    let mut view = view();
    // Three cases: a name shared with a service, a name that the service does not select, and a
    // drain.
    view.endpoints[6].names = vec![label("web"), label("page")];
    view.endpoints
        .push(endpoint(9, 1, EndpointKind::Container, &["web"], 16));
    view.endpoints
        .push(endpoint(10, 1, EndpointKind::Container, &["queue"], 17));
    view.services.push({
        let mut spec = ServiceSpec::new(label("queue"), Vec::new());
        spec.selector = [("app".to_owned(), "queue".to_owned())].into();
        spec.at([10, 47, 0, 10].into()).into()
    });
    view.services.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
    let drained = (weft_model::objects::HEALTH_LABEL, "*=draining@1");
    view.endpoints[3].labels = [drained].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
    let zone = Zone::new(Arc::new(view), true);
    for (last, name) in [
        (1, "alpha.node"),
        (10, "db"),
        (11, "all.db"),
        (13, "far"),
        (14, "page"),
        (16, "all.web"),
        (17, "queue.default"),
    ] {
        let name = format!("{name}.weft.internal");
        let reverse = format!("{last}.0.32.10.in-addr.arpa");
        let pointer = Answer::Found(vec![Data::Ptr(name.clone())]);
        assert_eq!(ask(&zone, &reverse, Kind::Ptr), pointer);
        assert!(
            sorted(ask(&zone, &name, Kind::A)).contains(&v4(last)),
            "{name}"
        );
    }
}

#[test]
fn labels_that_are_no_text_are_just_unknown() {
    let zone = Zone::new(Arc::new(view()), true);
    let labels: [&[u8]; 3] = [&[0xff, 0, b'.'], b"weft", b"internal"];
    assert_eq!(
        zone.answer(&ClientKind::Host, &labels, Kind::A, 0),
        Answer::NoName(apex())
    );
}

#[test]
fn a_container_sees_the_endpoints_of_its_own_network_and_a_host_all() {
    let mut view = view();
    let net = |text: &str| text.parse::<Ipv4Net>().unwrap();
    let network = |name: &str, block: &str, also: &[&str]| weft_model::objects::NetworkView {
        also: also.iter().map(|block| net(block)).collect(),
        ..weft_model::objects::NetworkView::new(label(name), net(block))
    };
    view.networks = vec![
        network("default", "10.32.0.0/16", &[]),
        network("blue", "10.33.0.0/20", &["10.34.0.0/20"]),
    ];
    for (id, name, ip) in [
        (20, "db", [10, 33, 0, 7]),
        (21, "only", [10, 34, 0, 8]),
        (22, "web", [10, 33, 0, 9]),
    ] {
        let mut blue = endpoint(id, 1, EndpointKind::Container, &[name], 0);
        (blue.network, blue.ip) = (label("blue"), ip.into());
        view.endpoints.push(blue);
    }
    let zone = Zone::new(Arc::new(view.clone()), true);
    let from = |text: &str| zone.client_kind(text.parse().unwrap());
    let blue = container_at("10.34.0.8", &["blue"]);
    let default = container_at("10.32.0.10", &["default"]);
    assert_eq!(
        (from("10.32.0.10"), from("10.34.0.8")),
        (default.clone(), blue.clone())
    );
    let twin = view.plan.v6(Ipv4Addr::new(10, 33, 0, 7));
    assert_eq!(
        zone.client_kind(twin.into()),
        container_at("10.33.0.7", &["blue"])
    );
    assert_eq!(from("10.40.0.1"), container_at("10.40.0.1", &[]));
    for host in ["10.32.0.1", "127.0.0.1", "169.254.1.2", "fe80::1"] {
        assert_eq!(from(host), ClientKind::Host, "{host}");
    }
    let ask = |client_kind: &ClientKind, name: &str| match zone.answer(
        client_kind,
        &[name.as_bytes()],
        Kind::A,
        1,
    ) {
        Answer::Found(found) => found.len(),
        _ => 0,
    };
    for (name, seen) in [
        ("db", [3, 2, 1, 0]),
        ("only", [1, 0, 1, 0]),
        ("store", [1, 1, 0, 0]),
    ] {
        let askers = [
            ClientKind::Host,
            default.clone(),
            blue.clone(),
            ClientKind::Container(Interfaces::default()),
        ];
        assert_eq!(
            askers.map(|client_kind| ask(&client_kind, name)),
            seen,
            "{name}"
        );
    }
    // Services and manual names are visible to all.
    let vip = Answer::Found(vec![Data::A(Ipv4Addr::new(10, 47, 0, 9))]);
    assert_eq!(zone.answer(&blue, &[b"web"], Kind::A, 1), vip);
    assert_eq!(ask(&blue, "printer"), 2);
    let labels: Vec<&[u8]> = "10.0.32.10.in-addr.arpa"
        .split('.')
        .map(str::as_bytes)
        .collect();
    assert!(matches!(
        zone.answer(&blue, &labels, Kind::Ptr, 1),
        Answer::NoName(_)
    ));
    assert!(matches!(
        zone.answer(&default, &labels, Kind::Ptr, 1),
        Answer::Found(_)
    ));
}

#[test]
fn a_compose_project_finds_its_own_containers_first() {
    let mut view = view();
    let mut add = |id: u8, names: &[&str], labels: &[(&str, &str)]| {
        let mut one = endpoint(id, 1, EndpointKind::Container, names, id);
        let labels = labels
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        one.labels = labels.collect();
        view.endpoints.push(one);
    };
    let of = |project| [(PROJECT_LABEL, project)];
    add(60, &["shop-web-1"], &of("shop"));
    add(61, &["shop-data-1", "data"], &of("shop"));
    add(62, &["blog-data-1", "data"], &of("blog"));
    add(
        63,
        &["mail-example-com"],
        &[(FULL_NAMES_LABEL, "mail.example.com,api.example.com")],
    );
    view.endpoints.sort_by_key(|endpoint| endpoint.id);
    let zone = Zone::new(Arc::new(view.clone()), true);
    let ask = |client_kind: &ClientKind, name: &str| {
        let labels: Vec<&[u8]> = name.split('.').map(str::as_bytes).collect();
        sorted(zone.answer(client_kind, &labels, Kind::A, 1))
    };
    let [shop, plain] = [60, 63].map(|id| zone.container(&[EndpointId([id; 8])].into()));
    assert_eq!(ask(&shop, "data"), [v4(61)]);
    assert_eq!(ask(&plain, "data"), [v4(61), v4(62)]);
    assert_eq!(ask(&shop, "blog-data-1"), [v4(62)]);
    assert_eq!(ask(&shop, "API.example.com"), [v4(63)]);
}

#[test]
fn a_container_finds_its_own_host_by_the_names_that_engines_use() {
    let mut view = view();
    let zone = Zone::new(Arc::new(view.clone()), true);
    let own = Answer::Found(vec![Data::A(Ipv4Addr::new(10, 32, 0, 1))]);
    for name in [
        "host.docker.internal",
        "host.containers.internal",
        "Host.weft.internal",
    ] {
        assert_eq!(ask(&zone, name, Kind::A), own, "{name}");
        assert_eq!(
            ask(&zone, name, Kind::Aaaa),
            Answer::Found(vec![v6([10, 32, 0, 1])])
        );
    }
    assert_eq!(
        ask(&zone, "other.docker.internal", Kind::A),
        Answer::Forward
    );
    // The first owner keeps the name.
    let taken = endpoint(9, 1, EndpointKind::Container, &["host"], 16);
    view.endpoints.push(taken);
    let zone = Zone::new(Arc::new(view.clone()), false);
    let his = Answer::Found(vec![Data::A(Ipv4Addr::new(10, 32, 0, 16))]);
    assert_eq!(ask(&zone, "host.weft.internal", Kind::A), his);
    assert_eq!(ask(&zone, "host.docker.internal", Kind::A), own);
}

#[test]
fn prefixes_and_networks_say_which_of_a_name_are_meant() {
    let mut view = view();
    let mut blue = endpoint(20, 1, EndpointKind::Container, &["db"], 20);
    blue.network = label("blue");
    view.endpoints.push(blue);
    let zone = Zone::new(Arc::new(view), true);
    let found = |name: &str| sorted(ask(&zone, name, Kind::A));
    // Including those of the host that doesn't answer.
    assert_eq!(found("all.db"), [v4(10), v4(11), v4(12), v4(20)]);
    assert_eq!(found("all.db.weft.internal"), found("all.db"));
    assert_eq!(found("nearest.db"), [v4(10), v4(11), v4(20)]);
    assert_eq!(found("nearest.far"), [v4(13)]);
    // The containers with its name are behind the service.
    assert_eq!(found("all.web"), [v4(14)]);
    assert_eq!(found("db.blue.weft.internal"), [v4(20)]);
    assert_eq!(found("db.default"), [v4(10), v4(11)]);
    assert_eq!(
        ask(&zone, "db.red.weft.internal", Kind::A),
        Answer::NoName(apex())
    );
    // Another domain.
    assert_eq!(ask(&zone, "db.red", Kind::A), Answer::Forward);
    assert_eq!(ask(&zone, "all.nobody", Kind::A), Answer::Forward);
    let other = container_at("10.32.0.99", &["default"]);
    let labels: [&[u8]; 2] = [b"db", b"blue"];
    assert_eq!(zone.answer(&other, &labels, Kind::A, 1), Answer::Forward);
}

#[test]
fn draining_containers_are_listed_only_under_all() {
    let mut view = view();
    let drained = (weft_model::objects::HEALTH_LABEL, "*=draining@1");
    view.endpoints[2].labels = [drained].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
    let zone = Zone::new(Arc::new(view), true);
    assert_eq!(sorted(ask(&zone, "db", Kind::A)), [v4(11)]);
    assert_eq!(
        sorted(ask(&zone, "store", Kind::A)),
        [v4(10)],
        "there is no other"
    );
    assert_eq!(sorted(ask(&zone, "all.db", Kind::A)).len(), 3);
}

#[test]
fn ipv4_only_servers_have_no_aaaa_records() {
    let mut view = view();
    let has_ipv6 = |view: &View, name: &str| {
        let zone = Zone::new(Arc::new(view.clone()), true);
        ask(&zone, name, Kind::Aaaa) != Answer::NoData(apex())
    };
    let names = ["db.weft.internal", "web.weft.internal"];
    assert_eq!(names.map(|name| has_ipv6(&view, name)), [true; 2]);
    let only = (
        weft_model::objects::HEALTH_LABEL.to_owned(),
        "ipv4-only".to_owned(),
    );
    for endpoint in &mut view.endpoints {
        endpoint.labels.extend([only.clone()]);
    }
    assert_eq!(names.map(|name| has_ipv6(&view, name)), [false; 2]);
}

#[test]
fn srv_records_list_a_service_s_ports() {
    use weft_model::objects::ServicePort;
    let mut view = view();
    Arc::make_mut(&mut view.services[0]).spec.ports = vec![
        ServicePort::new(Proto::Tcp, 80),
        ServicePort::new(Proto::Tcp, 9000),
        ServicePort::new(Proto::Udp, 53),
    ];
    let zone = Zone::new(Arc::new(view), true);
    let ports = |name: &str| match ask(&zone, name, Kind::Srv) {
        Answer::Found(data) => data
            .into_iter()
            .map(|data| match data {
                Data::Srv {
                    weight: 256,
                    port,
                    target,
                } if target == "web.weft.internal" => port,
                other => panic!("{other:?}"),
            })
            .collect(),
        Answer::NoData(_) => Vec::new(),
        other => panic!("{other:?}"),
    };
    let mut all = ports("web.weft.internal");
    all.sort_unstable();
    assert_eq!(all, [53, 80, 9000]);
    assert_eq!(ports("_http._tcp.web.weft.internal"), [80]);
    assert_eq!(ports("_9000._tcp.web"), [9000]);
    assert_eq!(ports("_domain._udp.web"), [53]);
    assert!(ports("_https._tcp.web").is_empty() && ports("db").is_empty());
    assert_eq!(ask(&zone, "_http._tcp.nobody", Kind::Srv), Answer::Forward);
}

#[test]
fn each_backend_of_a_service_has_a_record_of_its_own() {
    use weft_model::objects::ServicePort;
    let mut view = view();
    let spec = &mut Arc::make_mut(&mut view.services[0]).spec;
    spec.ports = vec![
        ServicePort::new(Proto::Tcp, 80).to(8000),
        ServicePort::new(Proto::Tcp, 9000),
    ];
    let backends = view.selected(&view.services[0]);
    let backends: Vec<Ipv4Addr> = backends.iter().map(|e| e.ip).collect();
    assert!(!backends.is_empty());
    let zone = Zone::new(Arc::new(view), true);
    for name in ["_http._tcp.all.web", "_80._tcp.all.web.weft.internal"] {
        let Answer::Found(records) = ask(&zone, name, Kind::Srv) else {
            panic!("no records of {name}")
        };
        let at = |record: Data| match record {
            Data::Srv {
                weight: 256,
                port: 8000,
                target,
            } => sorted(ask(&zone, &target, Kind::A)),
            other => panic!("{other:?}"),
        };
        let mut found: Vec<Data> = records.into_iter().flat_map(at).collect();
        found.sort();
        let wanted: Vec<Data> = backends.iter().copied().map(Data::A).collect();
        assert_eq!(found, wanted);
    }
    let Answer::Found(all) = ask(&zone, "all.web", Kind::Srv) else {
        panic!("no records")
    };
    assert_eq!(all.len(), 2 * backends.len());
}

#[test]
fn awaited_endpoints_keep_the_names_that_no_live_endpoint_has() {
    let mut view = view();
    view.members[1].liveness = Liveness::Down;
    view.awaited = view
        .endpoints
        .extract_if(.., |e| e.node != view.me)
        .collect();
    view.draining.insert(view.me);

    let zone = Zone::new(Arc::new(view.clone()), true);
    for name in ["far", "all.far", "nearest.far", "far.default"] {
        assert_eq!(sorted(ask(&zone, name, Kind::A)), [v4(13)], "{name}");
    }
    for name in ["db", "all.db", "nearest.db", "db.default"] {
        assert_eq!(
            sorted(ask(&zone, name, Kind::A)),
            [v4(10), v4(11)],
            "{name}"
        );
    }
    assert_eq!(sorted(ask(&zone, "beta.node", Kind::A)), [v4(2)]);
    let reverse = sorted(ask(&zone, "13.0.32.10.in-addr.arpa", Kind::Ptr));
    assert_eq!(reverse, [Data::Ptr("far.weft.internal".to_owned())]);

    view.awaited.clear();
    let zone = Zone::new(Arc::new(view), true);
    assert_eq!(ask(&zone, "far", Kind::A), Answer::NoName(None));
}
