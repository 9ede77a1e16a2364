//! Generated clusters, from the sockets of each host to the map.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use proptest::collection::vec;
use proptest::prelude::*;
use weft_host::members::portion;
use weft_kernel::TcpFlow;
use weft_model::diagnostics::Question;
use weft_model::objects::{
    ALLOW_LABEL, Endpoint, EndpointKind, Member, NetworkView, POD_NAMESPACE_LABEL, PROJECT_LABEL,
    PolicyMode, Publish, Rule, ServicePort, ServiceSpec, default_network,
};
use weft_model::outside::Outside;
use weft_model::owner::{Addresses, Via};
use weft_model::view::{Selection, View};
use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId, Proto};

use super::arrows::build;
use super::boxes::workload;
use super::data::{ArrowState, BoxKind, Map};
use super::ends::Ends;
use super::meter::{MAX_PAIRS, Meter, RETENTION, Reading};
use super::report::{End, Figures, Item, MAX_ROWS, Pair, Report, Row, Summary};
use super::watch::join_outside_servers;

const HOSTS: u8 = 4;
const APPS: u8 = 4;
const REPLICAS: u8 = 3;
/// Port of every application. Its service has port 80.
const PORT: u16 = 8080;
const STEP: Duration = Duration::from_secs(2);
/// Answers after which `ask_able` stops asking a host.
const MAX_QUESTIONS: usize = 200;

fn label(text: impl AsRef<str>) -> Label {
    Label::parse(text.as_ref()).unwrap()
}

fn node(host: u8) -> NodeId {
    NodeId([host; 32])
}

fn host_address(host: u8) -> IpAddr {
    [192, 168, 0, host + 1].into()
}

#[derive(Clone, Copy, Debug)]
struct Container {
    app: u8,
    replica: u8,
}

impl Container {
    fn host(self) -> u8 {
        (self.app + self.replica) % HOSTS
    }

    fn ip(self) -> Ipv4Addr {
        [10, 32, self.app + 1, self.replica + 1].into()
    }

    fn box_id(self) -> String {
        format!("project:shop/app{}", self.app)
    }
}

fn vip(app: u8) -> Ipv4Addr {
    [10, 47, 1, app + 1].into()
}

/// Each application has a service, which publishes port 9000 plus the application's number.
fn view(me: u8) -> View {
    let cluster = ClusterId([1; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    let mut view = View::empty(node(me), cluster, plan);
    view.networks = vec![NetworkView::new(
        default_network(),
        view.plan.default_network(),
    )];

    for host in 0..HOSTS {
        let mut member = Member::new(node(host), label(format!("h{host}")));
        member.host_addrs = vec![host_address(host)];
        view.members.push(member);
        let ip = [10, 32, 0, host + 1].into();
        let mut own = Endpoint::new(EndpointId([200 + host; 8]), node(host), ip);
        own.kind = EndpointKind::Host;
        view.endpoints.push(own);
    }

    for app in 0..APPS {
        for replica in 0..REPLICAS {
            let one = Container { app, replica };
            let id = EndpointId([app * REPLICAS + replica; 8]);
            let mut endpoint = Endpoint::new(id, node(one.host()), one.ip());
            endpoint.names = vec![
                label(format!("app{app}-{replica}")),
                label(format!("app{app}")),
            ];
            endpoint.labels.insert(PROJECT_LABEL.into(), "shop".into());
            view.endpoints.push(endpoint);
        }

        let port = ServicePort {
            target: PORT,
            publish: vec![Publish {
                addr: None,
                port: 9000 + u16::from(app),
            }],
            ..ServicePort::new(Proto::Tcp, 80)
        };
        let spec = ServiceSpec::new(label(format!("app{app}")), vec![port]);
        view.services.push(spec.at(vip(app)).into());
    }
    view
}

#[derive(Clone, Copy, Debug)]
enum Route {
    Direct,
    Ipv6,
    Service,
    /// Through the published port of this host.
    Published(u8),
    /// From this outside address, instead of from the client.
    Outside(u8),
}

#[derive(Clone, Copy, Debug)]
struct Connection {
    client: Container,
    server: Container,
    route: Route,
    /// Bytes per second to the server. It answers with twice as many.
    rate: u64,
    /// It begins and ends between two readings.
    is_short: bool,
}

fn connection() -> impl Strategy<Value = Connection> {
    let container = || (0..APPS, 0..REPLICAS).prop_map(|(app, replica)| Container { app, replica });
    let route = prop_oneof![
        Just(Route::Direct),
        Just(Route::Ipv6),
        Just(Route::Service),
        (0..HOSTS).prop_map(Route::Published),
        (1..200u8).prop_map(Route::Outside),
    ];
    let all = (
        container(),
        container(),
        route,
        1..100_000u64,
        any::<bool>(),
    );
    all.prop_map(|(client, server, route, rate, is_short)| Connection {
        client,
        server,
        route,
        rate,
        is_short,
    })
}

fn socket(here: SocketAddr, there: SocketAddr, sent: u64, received: u64) -> TcpFlow {
    TcpFlow {
        here,
        there,
        via: Via::Host,
        is_answering: here.port() == PORT,
        sent,
        received,
        rtt: Duration::from_micros(300),
        retransmits: 0,
        progress: weft_kernel::TcpProgress::Normal,
    }
}

impl Connection {
    fn is_from_outside(self) -> bool {
        matches!(self.route, Route::Outside(_))
    }

    /// Returns the sockets that a host has of it, after this many bytes.
    fn sockets(self, view: &View, host: u8, port: u16, bytes: u64) -> Vec<TcpFlow> {
        let address = |container: Container| match self.route {
            Route::Ipv6 => view.plan.v6(container.ip()).into(),
            _ => IpAddr::from(container.ip()),
        };
        let client = SocketAddr::new(address(self.client), port);
        let server = SocketAddr::new(address(self.server), PORT);
        let (dialled, source) = match self.route {
            Route::Direct | Route::Ipv6 => (server, client.ip()),
            Route::Service => ((vip(self.server.app), 80).into(), client.ip()),
            Route::Published(at) => {
                let port = 9000 + u16::from(self.server.app);
                (
                    (host_address(at), port).into(),
                    host_address(self.client.host()),
                )
            }
            Route::Outside(last) => (server, [203, 0, 113, last].into()),
        };

        let mut sockets = Vec::new();
        if self.client.host() == host && !self.is_from_outside() {
            sockets.push(socket(client, dialled, bytes, 2 * bytes));
        }
        if self.server.host() == host {
            sockets.push(socket(server, (source, port).into(), 2 * bytes, bytes));
        }
        sockets
    }
}

/// Returns a host's report after two readings, as another host receives it.
fn measured(host: u8, connections: &[Connection]) -> Report {
    let view = view(host);
    let all = Addresses::of(&view);
    let ends = Ends::new(&all);
    let mut readings = [Reading::default(), Reading::default()];

    for (port, connection) in (20_000..).zip(connections) {
        let paired = |bytes| {
            let sockets = connection.sockets(&view, host, port, bytes).into_iter();
            sockets.map(|socket| (ends.of_socket(&socket).unwrap(), socket))
        };
        let bytes = connection.rate * STEP.as_secs();
        if connection.is_short {
            readings[1].ended.extend(paired(bytes));
        } else {
            readings[0].open.extend(paired(1 << 40));
            readings[1].open.extend(paired((1 << 40) + bytes));
        }
    }

    let mut meter = Meter::default();
    let start = Instant::now();
    meter.add(start, &readings[0]);
    meter.add(start + STEP, &readings[1]);
    let (summary, rows) = meter.rows();
    transferred(&Report::new(summary, rows))
}

fn transferred(report: &Report) -> Report {
    let mut items: Vec<Item> = Vec::new();
    for _ in 0..MAX_QUESTIONS {
        let answer = portion(report.items_after(items.last().map(Item::number)));
        let page: Vec<Item> = serde_json::from_slice(&answer).unwrap();
        if page.is_empty() {
            return Report::of_items(items);
        }
        items.extend(page);
    }
    panic!("the report needs too many answers");
}

fn map_of(connections: &[Connection], answering: impl Fn(u8) -> bool) -> Map {
    let hosts = (0..HOSTS).filter(|host| answering(*host));
    let reports = hosts.map(|host| (node(host), measured(host, connections)));
    build(&view(0), &reports.collect(), BTreeMap::new())
}

proptest! {
    #[test]
    fn each_connection_counts_once_between_the_right_boxes(connections in vec(connection(), 0..60)) {
        let mut expected: BTreeMap<(String, String), [u64; 3]> = BTreeMap::new();
        for one in &connections {
            let from = match one.is_from_outside() {
                true => "clients:outside clients".to_owned(),
                false => one.client.box_id(),
            };
            let sum = expected.entry((from, one.server.box_id())).or_default();
            *sum = [sum[0] + u64::from(!one.is_short), sum[1] + one.rate, sum[2] + 2 * one.rate];
        }

        let map = map_of(&connections, |_| true);
        let found = map.arrows.iter().map(|arrow| {
            let figures = [Some(arrow.open), arrow.sent_per_sec, arrow.received_per_sec];
            ((arrow.from.clone(), arrow.to.clone()), figures.map(Option::unwrap))
        });
        prop_assert_eq!(found.collect::<Vec<_>>(), expected.into_iter().collect::<Vec<_>>());
        for arrow in &map.arrows {
            prop_assert_eq!((arrow.port, arrow.state), (PORT, ArrowState::Allowed));
            prop_assert!(!arrow.to_hosts.is_empty() && arrow.why.is_some(), "{:?}", arrow);
            prop_assert!(map.boxes.iter().any(|one| one.id == arrow.from));
        }
        prop_assert!(!map.measuring && map.missing.is_empty());
    }

    #[test]
    fn connection_counts_once_if_either_of_its_hosts_answers(
        connections in vec(connection(), 0..60),
        answers in any::<[bool; HOSTS as usize]>(),
    ) {
        let answering = |host: u8| answers[usize::from(host)];
        let seen = connections.iter().filter(|one| {
            answering(one.server.host()) || (answering(one.client.host()) && !one.is_from_outside())
        });
        let mut expected: BTreeMap<String, u64> = BTreeMap::new();
        for one in seen {
            *expected.entry(one.server.box_id()).or_default() += one.rate;
        }

        let mut found: BTreeMap<String, u64> = BTreeMap::new();
        for arrow in map_of(&connections, answering).arrows {
            *found.entry(arrow.to).or_default() += arrow.sent_per_sec.unwrap();
        }
        prop_assert_eq!(found, expected);
    }

    /// A steady stream moves from one connection to the next. A connection that its program has
    /// closed may be missing from some readings before it ends.
    #[test]
    fn rate_is_steady_while_connections_come_and_go(steps in vec((any::<bool>(), 0..4usize), 1..40)) {
        let start = Instant::now();
        let mut meter = Meter::default();
        let mut current = of_client(20_000, 1 << 40);
        meter.add(start, &Reading { open: vec![current], ..Reading::default() });

        let mut closing: Vec<(usize, (Pair, TcpFlow))> = Vec::new();
        for (step, (is_replaced, delay)) in (1..).zip(steps) {
            if is_replaced {
                closing.push((step + delay, current));
                current = of_client(20_000 + step as u16, 0);
            }
            current.1.sent += 2000;
            let ended = closing.extract_if(.., |(at, _)| *at == step).map(|(_, ended)| ended);
            let reading = Reading { ended: ended.collect(), open: vec![current], ..Reading::default() };
            meter.add(start + STEP * step as u32, &reading);

            let figures = meter.rows().1[0].figures;
            prop_assert_eq!((figures.sent_per_sec, figures.open), (1000, 1));
        }
    }
}

const FIRST: Container = Container { app: 0, replica: 0 };
const SECOND: Container = Container { app: 1, replica: 0 };

fn pair(to: impl Into<IpAddr>, port: u16) -> Pair {
    Pair {
        end: End::Client,
        from: FIRST.ip().into(),
        to: to.into(),
        proto: Proto::Tcp,
        port,
    }
}

fn of_client(port: u16, sent: u64) -> (Pair, TcpFlow) {
    let socket = socket(
        (FIRST.ip(), port).into(),
        (SECOND.ip(), PORT).into(),
        sent,
        0,
    );
    (pair(SECOND.ip(), PORT), socket)
}

fn row(number: u64, pair: Pair, figures: Figures) -> Row {
    Row {
        number,
        pair,
        figures,
        rule: None,
        other_servers: Vec::new(),
    }
}

fn open() -> Figures {
    Figures {
        open: 1,
        ..Figures::default()
    }
}

fn refused() -> Figures {
    Figures {
        refused: 3,
        ..Figures::default()
    }
}

fn with_rows(view: &View, rows: Vec<Row>) -> Map {
    let report = transferred(&Report::new(Summary::default(), rows));
    build(view, &[(node(0), report)].into(), BTreeMap::new())
}

fn rule(from: &str, to: &str) -> Rule {
    Rule {
        from: from.parse().unwrap(),
        to: to.parse().unwrap(),
    }
}

#[test]
fn arrow_fails_only_if_no_server_answers() {
    let none = Figures::default();
    let failed = Figures { failed: 1, ..none };
    let succeeded = Figures {
        rtt_micros: 300,
        ..none
    };
    let failed_since = Figures {
        failed: 1,
        ..succeeded
    };
    let stuck = Figures { stuck: 1, ..open() };
    let busy = Figures {
        sent_per_sec: 9,
        ..open()
    };

    for (direct, by_service, expected) in [
        (failed, succeeded, ArrowState::Allowed),
        (failed, failed_since, ArrowState::Failing),
        (stuck, open(), ArrowState::Failing),
        (stuck, busy, ArrowState::Allowed),
    ] {
        let rows = vec![
            row(1, pair(SECOND.ip(), PORT), direct),
            row(2, pair(vip(1), 80), by_service),
        ];
        let arrows = with_rows(&view(0), rows).arrows;
        let states: Vec<_> = arrows.iter().map(|arrow| arrow.state).collect();
        assert_eq!(states, [expected], "{direct:?}, {by_service:?}");
    }
}

#[test]
fn arrow_has_its_rule_or_the_command_for_one() {
    let mut view = view(0);
    let mut arrow = |mode, rules: &[Rule], pair, figures| {
        view.networks[0].policy = mode;
        view.rules = rules.to_vec();
        let mut arrows = with_rows(&view, vec![row(1, pair, figures)]).arrows;
        let arrow = arrows.pop().unwrap();
        let texts = arrow
            .rules
            .into_iter()
            .chain(arrow.allow)
            .collect::<Vec<_>>();
        (arrow.state, texts.join("; "))
    };
    let allow = "weft policy allow shop/app0 shop/app1:8080".to_owned();
    let rules = [rule("app0", "app1:8080")];
    let failed = Figures {
        failed: 1,
        ..Figures::default()
    };

    for pair in [
        pair(SECOND.ip(), PORT),
        pair(vip(1), 80),
        pair(host_address(2), 9001),
    ] {
        let cases = [
            (PolicyMode::Off, &[][..], open(), ArrowState::Allowed, ""),
            (PolicyMode::Off, &[], failed, ArrowState::Failing, ""),
            (PolicyMode::Watch, &[], open(), ArrowState::NoRule, &allow),
            (
                PolicyMode::Watch,
                &rules,
                open(),
                ArrowState::Allowed,
                "*/app0 */app1:8080",
            ),
            (
                PolicyMode::Enforce,
                &[],
                refused(),
                ArrowState::Refused,
                &allow,
            ),
            (
                PolicyMode::Enforce,
                &[],
                failed,
                ArrowState::Refused,
                &allow,
            ),
            (
                PolicyMode::Enforce,
                &rules,
                refused(),
                ArrowState::Allowed,
                "*/app0 */app1:8080",
            ),
        ];
        for (mode, rules, figures, state, text) in cases {
            let found = arrow(mode, rules, pair, figures);
            assert_eq!(found, (state, text.to_owned()), "{mode} {pair:?}");
        }
    }
}

#[test]
fn command_allows_no_namesakes_in_other_projects() {
    let mut view = view(0);
    view.networks[0].policy = PolicyMode::Enforce;
    view.services.clear();
    for (number, name) in [(100, "app0"), (101, "app1")] {
        let mut one = Endpoint::new(EndpointId([number; 8]), node(0), [10, 32, 9, number].into());
        one.names = vec![label(name)];
        one.labels.insert(PROJECT_LABEL.into(), "blog".into());
        view.endpoints.push(one);
    }

    let rows = vec![row(1, pair(SECOND.ip(), PORT), refused())];
    let limited = rule(
        &format!("app0,{PROJECT_LABEL}=shop"),
        &format!("app1,{PROJECT_LABEL}=shop:8080"),
    );
    let map = with_rows(&view, rows.clone());
    assert_eq!(
        map.arrows[0].allow,
        [limited.command("allow").to_string()].into()
    );

    view.rules = vec![limited];
    assert_eq!(with_rows(&view, rows).arrows[0].state, ArrowState::Allowed);
}

#[test]
fn refusal_stays_refused_after_a_container_has_ended() {
    for ended in [FIRST, SECOND] {
        let mut view = view(0);
        view.networks[0].policy = PolicyMode::Enforce;
        view.endpoints.retain(|one| one.ip != ended.ip());

        let map = with_rows(&view, vec![row(1, pair(SECOND.ip(), PORT), refused())]);
        assert_eq!(map.arrows[0].state, ArrowState::Refused, "{ended:?}");
    }
}

#[test]
fn watched_service_needs_a_rule_for_each_backend() {
    let mut view = view(0);
    view.networks[0].policy = PolicyMode::Watch;
    view.rules = vec![rule("app0", "app1-0:8080")];

    // The first backend of app0 is the client itself. Only the first backend of app1 has a rule.
    for app in [0, 1] {
        let map = with_rows(&view, vec![row(1, pair(vip(app), 80), open())]);
        assert_eq!(map.arrows[0].state, ArrowState::NoRule, "app{app}");
    }
}

#[test]
fn host_reports_only_its_own_ends() {
    let mut view = view(0);
    view.networks[0].policy = PolicyMode::Watch;
    let [own, other] = [FIRST, SECOND].map(|one| IpAddr::from(one.ip()));
    let outside = IpAddr::from([198, 51, 100, 7]);

    for (end, from, to, count) in [
        (End::Client, own, other, 1),
        (End::Server, other, own, 1),
        (End::Client, other, own, 0),
        (End::Client, host_address(1), own, 0),
        (End::Server, own, other, 0),
        (End::Server, other, outside, 0),
        (End::ServerOfOutside, outside, other, 0),
    ] {
        let pair = Pair {
            end,
            from,
            ..pair(to, PORT)
        };
        let mut reported = row(1, pair, open());
        reported.rule = Some("invented".to_owned());

        let arrows = with_rows(&view, vec![reported]).arrows;
        assert_eq!(arrows.len(), count, "{pair:?}");
        assert!(arrows.iter().all(|arrow| arrow.rules.is_empty()));
    }
}

#[test]
fn programs_of_hosts_need_the_same_rules_when_watched_and_enforced() {
    let mut view = view(0);
    for host in view.endpoints.iter_mut().filter(|one| one.is_host()) {
        host.labels.insert(ALLOW_LABEL.into(), "5432".into());
    }
    let arrow = |view: &View, to: IpAddr| {
        let rows = vec![row(1, pair(to, 5432), open())];
        let rows = join_outside_servers(view, &Outside::default(), rows);
        with_rows(view, rows).arrows.remove(0)
    };
    let [own, other] = [1u8, 2].map(|last| IpAddr::from([10, 32, 0, last]));

    for mode in [PolicyMode::Watch, PolicyMode::Enforce] {
        view.networks[0].policy = mode;
        for (to, servers) in [
            (other, "@host/h1:5432"),
            (host_address(0), "192.168.0.1:5432"),
        ] {
            let needed = rule("shop/app0", servers);
            view.rules = vec![rule("app0", "@host/h1:22"), rule("app0", "@host/h2:5432")];
            assert_eq!(arrow(&view, own).state, ArrowState::Allowed);
            let found = arrow(&view, to);
            assert_eq!(found.state, ArrowState::NoRule, "{mode} {to}");
            assert_eq!(found.allow, [needed.command("allow").to_string()].into());

            view.rules.push(needed.clone());
            assert_eq!(arrow(&view, to).rules, [needed.to_string()].into());
        }
    }
}

#[test]
fn relayed_program_of_a_host_has_an_arrow_to_the_container_with_the_port() {
    let mut view = view(0);
    let shared = view.plan.container_ports4();
    for (name, port) in [("app1", 7001), ("app2", 7002)] {
        let port = ServicePort {
            target: PORT,
            ..ServicePort::new(Proto::Tcp, port)
        };
        let spec = ServiceSpec::new(label(name), vec![port]);
        view.container_ports.push(spec.at(shared));
    }
    let all = Addresses::of(&view);
    let ends = Ends::new(&all);

    for to in [(vip(1), 80u16), (shared, 7001)] {
        let relay = socket("10.32.0.1:20000".parse().unwrap(), to.into(), 1, 1);
        let rows = vec![
            row(1, ends.of_socket(&relay).unwrap(), open()),
            row(2, pair(host_address(0), 9001), open()),
        ];
        let arrows = with_rows(&view, rows).arrows;
        assert_eq!((arrows.len(), arrows[0].from.as_str()), (2, "host:h0"));
        assert_eq!((&arrows[0].to, arrows[0].port), (&SECOND.box_id(), PORT));
    }
}

#[test]
fn host_with_a_failed_reading_is_named() {
    for (lacks_udp, lacks_refusals) in [(true, false), (false, true), (true, true)] {
        let summary = Summary {
            lacks_udp,
            lacks_refusals,
            ..Summary::default()
        };
        let report = transferred(&Report::new(summary, Vec::new()));
        let map = build(&view(0), &[(node(1), report)].into(), BTreeMap::new());
        assert_eq!(map.missing["h1"].contains("UDP"), lacks_udp);
        assert_eq!(map.missing["h1"].contains("refused"), lacks_refusals);
    }
}

#[test]
fn map_grows_linearly_up_to_a_thousand_containers() {
    for count in [100u16, 1000] {
        let mut view = view(0);
        view.networks[0].policy = PolicyMode::Watch;
        let ip = |number: u16| Ipv4Addr::from_bits(0x0a20_1000 + u32::from(number % count));
        let host = |number: u16| node((number % u16::from(HOSTS)) as u8);

        // Each container connects to the next container and to a service.
        let mut reports: BTreeMap<NodeId, Report> = BTreeMap::new();
        for number in 0..count {
            let id = EndpointId((u64::from(number) + 1).to_be_bytes());
            let mut one = Endpoint::new(id, host(number), ip(number));
            one.names = vec![label(format!("job{number}"))];
            view.endpoints.push(one);

            for (reporter, end, to, port) in [
                (host(number), End::Client, ip(number + 1), PORT),
                (host(number + 1), End::Server, ip(number + 1), PORT),
                (host(number), End::Client, vip(1), 80),
                (node(SECOND.host()), End::Server, SECOND.ip(), PORT),
            ] {
                let pair = Pair {
                    end,
                    from: ip(number).into(),
                    ..pair(to, port)
                };
                let report = reports.entry(reporter).or_default();
                report.rows.push(row(1, pair, open()));
            }
        }
        view.selection = Selection::stored();

        let map = build(&view, &reports, BTreeMap::new());
        assert_eq!(map.boxes.len(), usize::from(count) + usize::from(APPS));
        assert_eq!(map.arrows.len(), 2 * usize::from(count));
        for arrow in &map.arrows {
            assert_eq!((arrow.open, arrow.allow.len()), (1, 1), "{arrow:?}");
        }
    }
}

#[test]
fn commands_are_quoted_for_the_shell() {
    let mut view = view(0);
    view.networks[0].policy = PolicyMode::Enforce;
    let far: IpAddr = "2001:db8::7".parse().unwrap();
    let map = with_rows(&view, vec![row(1, pair(far, 443), refused())]);

    let arrow = &map.arrows[0];
    assert_eq!(
        arrow.allow,
        ["weft policy allow shop/app0 '[2001:db8::7]:443'".to_owned()].into()
    );
    assert_eq!(
        arrow.why.as_deref(),
        Some("weft why app0-0 '[2001:db8::7]:443'")
    );
}

#[test]
fn outside_servers_share_a_row_if_they_share_a_rule() {
    let mut view = view(0);
    view.networks[0].policy = PolicyMode::Enforce;
    view.rules = vec![rule("app0", "198.51.100.0/24:443")];
    let allowed = (1..=200).map(|last| row(last.into(), pair([198, 51, 100, last], 443), open()));
    let denied =
        (201..=202).map(|last| row(last.into(), pair([203, 0, 113, last], 443), refused()));
    let rows = join_outside_servers(&view, &Outside::default(), allowed.chain(denied).collect());
    assert_eq!(rows.len(), 3);

    let arrows = with_rows(&view, rows).arrows;
    let found = arrows
        .iter()
        .map(|a| (a.state, a.open, a.rules.len(), a.allow.len()));
    let expected = [
        (ArrowState::Allowed, 200, 1, 0),
        (ArrowState::Refused, 0, 0, 2),
    ];
    let listed = (1..=5).map(|last| format!("198.51.100.{last}:443"));
    assert_eq!(arrows[0].through, listed.collect());
    assert_eq!(found.collect::<Vec<_>>(), expected);
}

#[test]
fn commands_cover_all_outside_servers_of_a_watched_client() {
    let mut view = view(0);
    let joined = |view: &View| {
        let rows = (1..=20).map(|last| row(last.into(), pair([198, 51, 100, last], 443), open()));
        join_outside_servers(view, &Outside::default(), rows.collect())
    };
    assert_eq!(joined(&view).len(), 1);

    view.networks[0].policy = PolicyMode::Watch;
    let arrows = with_rows(&view, joined(&view)).arrows;
    let commands =
        (1..=20).map(|last| format!("weft policy allow shop/app0 198.51.100.{last}:443"));
    assert_eq!(arrows.len(), 1);
    assert_eq!(arrows[0].allow, commands.collect());
}

#[test]
fn cut_report_keeps_refusals_and_is_named() {
    let busy = Figures {
        open: 100_000,
        new_per_minute: 1 << 30,
        sent_per_sec: 1 << 40,
        received_per_sec: 1 << 40,
        rtt_micros: 1 << 20,
        retransmits: 1 << 30,
        ..Figures::default()
    };
    let rows = (1..3000).map(|port| row(port.into(), pair(SECOND.ip(), port), busy));
    let rows = rows.chain([row(3000, pair(SECOND.ip(), 3000), refused())]);

    let map = with_rows(&view(0), rows.collect());
    assert_eq!(map.arrows.len(), MAX_ROWS);
    assert_eq!(map.arrows.last().unwrap().attempts, 3);
    assert!(map.missing["h0"].contains("cut"), "{:?}", map.missing);
    assert!(map.measuring && map.arrows[0].sent_per_sec.is_none());
}

#[test]
fn meter_is_bounded_and_forgets_idle_pairs() {
    let start = Instant::now();
    let mut meter = Meter::default();
    let scan = (1..20_000).map(|port| (pair(SECOND.ip(), port), 1));
    let reading = Reading {
        refused: scan.collect(),
        ..Reading::default()
    };
    meter.add(start, &reading);
    meter.add(start + RETENTION - STEP, &Reading::default());
    let (summary, rows) = meter.rows();
    assert_eq!((summary.is_cut, rows.len()), (true, MAX_PAIRS));

    meter.add(start + RETENTION, &Reading::default());
    let (summary, rows) = meter.rows();
    assert_eq!((summary.is_cut, rows.len()), (false, 0));
}

#[test]
fn replicas_share_a_box_in_their_project_or_namespace() {
    let mut view = view(0);
    view.endpoints.truncate(1);
    view.services.truncate(1);
    let containers = [
        ("web-7d9f8c6b54-x2k4p", Some((POD_NAMESPACE_LABEL, "one"))),
        ("web-7d9f8c6b54-zq8vn", Some((POD_NAMESPACE_LABEL, "one"))),
        ("web-0", Some((POD_NAMESPACE_LABEL, "two"))),
        ("web", Some((PROJECT_LABEL, "one"))),
        ("web", None),
        ("web", None),
    ];
    for (number, (name, group)) in (1..).zip(containers) {
        let mut one = Endpoint::new(EndpointId([number; 8]), node(0), [10, 32, 9, number].into());
        one.names = vec![label(name)];
        one.labels
            .extend(group.map(|(key, value)| (key.into(), value.into())));
        view.endpoints.push(one);
    }

    let boxes = with_rows(&view, Vec::new()).boxes;
    let found = boxes
        .iter()
        .map(|one| (one.id.as_str(), one.containers.len()));
    let expected = [
        ("containers:web", 2),
        ("namespace:one/web", 2),
        ("namespace:two/web", 1),
        ("project:one/web", 1),
        ("service:app0", 0),
    ];
    assert_eq!(found.collect::<Vec<_>>(), expected);
    assert_eq!(boxes[4].kind, BoxKind::Service);

    for (pod, name) in [
        ("proxy-x2k4p", "proxy"),
        ("sync-29012345-b7c9d", "sync"),
        ("my-cache", "my-cache"),
    ] {
        assert_eq!(workload(pod), name);
    }
}

#[test]
fn question_and_answer_keep_their_format() {
    let golden = include_str!("../../../../../tests/vectors/0.6.0/map.json").trim();
    let read: (Question, Vec<Item>) = serde_json::from_str(golden).unwrap();
    assert_eq!(serde_json::to_string(&read).unwrap(), golden);
}
