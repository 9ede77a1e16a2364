use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::objects::EndpointKind;
use crate::objects::{Check, ENGINE_HEALTH_LABEL, HEALTH_LABEL, HealthCheck, WhenUnready};
use crate::objects::{Member, ServicePort, ServiceSpec};
use crate::{AddressPlan, ClusterId, EndpointId, Label, Proto};

const NODES: [NodeId; 2] = [NodeId([1; 32]), NodeId([2; 32])];

fn service(health: Option<Check>) -> Service {
    let port = ServicePort::new(Proto::Tcp, 80);
    let spec = ServiceSpec {
        health: health.map(HealthCheck::new),
        ..ServiceSpec::new(Label::parse("web").unwrap(), vec![port])
    };
    spec.at([10, 47, 0, 2].into())
}

/// Two hosts with one backend each, and the backends' health labels.
fn view(given: [&str; 2]) -> View {
    let cluster = ClusterId([1; 16]);
    let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
    let mut view = View::empty(NODES[0], cluster, plan);
    for (number, (node, given)) in (1u8..).zip(NODES.into_iter().zip(given)) {
        let name = Label::parse("node").unwrap();
        view.members.push(Member::new(node, name));
        let ip = [10, 32, 0, number].into();
        let mut endpoint = Endpoint::new(EndpointId([number; 8]), node, ip);
        endpoint.names = vec![Label::parse("web").unwrap()];
        endpoint.labels = [(HEALTH_LABEL.to_owned(), given.to_owned())].into();
        view.endpoints.push(endpoint);
    }
    view
}

fn used(view: &View, service: &Service) -> Vec<u8> {
    let backends = view.backends(service);
    backends.iter().map(|e| e.id.0[0]).collect()
}

#[test]
fn a_checked_backend_gets_nothing_before_it_is_ready() {
    let checked = service(Some(Check::Tcp));
    let one = view(["web=ready@1", ""]);
    assert_eq!(used(&one, &checked), [1]);
    assert_eq!(used(&one, &service(None)), [1, 2]);
    let failing = view(["web=failing@1", "web=ready@1"]);
    assert_eq!(used(&failing, &checked), [2]);
    // The result of another service's check doesn't count.
    assert_eq!(used(&view(["web=ready@1", "api=ready@1"]), &checked), [1]);
}

#[test]
fn a_port_that_all_backends_leave_unused_makes_none_unready() {
    let unready = |reports| {
        let mut view = view(reports);
        view.services.push(service(None).into());
        view.unready().into_values().collect::<Vec<_>>()
    };
    assert_eq!(unready(["closed=80", "closed=80"]), []);
    assert_eq!(unready(["closed=80", ""]), [Condition::Failing]);
    assert_eq!(unready(["", "starting"]), [Condition::Starting]);
}

#[test]
fn if_no_backend_is_ready_all_are_used() {
    let checked = service(Some(Check::Tcp));
    let none = view(["web=failing@1", ""]);
    assert_eq!(used(&none, &checked), [1, 2]);
    assert!(none.lacks_ready(&checked));
    assert!(!none.lacks_ready(&service(None)));
    let mut refusing = checked.clone();
    refusing.spec.when_unready = Some(WhenUnready::Refuse);
    assert!(used(&none, &refusing).is_empty() && none.lacks_ready(&refusing));
    // The ready backend of a silent host doesn't count.
    let mut silent = view(["web=failing@1", "web=ready@1"]);
    silent.members[1].liveness = Liveness::Silent;
    assert_eq!(used(&silent, &checked), [1]);
}

#[test]
fn a_backend_that_answers_no_gets_nothing_but_a_silent_one_may() {
    let mut checked = service(Some("http:/primary".parse().unwrap()));
    let (no, silent, ready) = ("web=failing@1;no", "web=failing@1", "web=ready@1");
    assert_eq!(used(&view([no, no]), &checked), [1, 2]);

    checked.spec.when_unready = Some(WhenUnready::UseSilent);
    let cases: [(_, &[u8]); 6] = [
        ([no, no], &[]),
        ([no, ""], &[]),
        ([no, silent], &[2]),
        ([silent, silent], &[1, 2]),
        ([no, ready], &[2]),
        ([silent, ready], &[2]),
    ];
    for (reports, expected) in cases {
        assert_eq!(used(&view(reports), &checked), expected, "{reports:?}");
    }
}

#[test]
fn a_draining_backend_is_used_only_while_no_other_is_healthy() {
    let checked = service(Some(Check::Tcp));
    let leader = view(["*=draining@1;web=ready@1", "web=failing@1"]);
    assert_eq!(used(&leader, &checked), [1]);
    assert!(!leader.lacks_ready(&checked));
    assert_eq!(used(&leader, &service(None)), [2]);
    let next = view(["*=draining@1;web=ready@1", "web=ready@1"]);
    assert_eq!(used(&next, &checked), [2]);
    let failing = view(["*=draining@1;web=failing@1", "web=failing@1"]);
    assert_eq!(used(&failing, &checked), [2]);
    let mut host = view(["", ""]);
    host.draining.insert(NODES[1]);
    assert_eq!(used(&host, &service(None)), [1]);
    host.draining.insert(NODES[0]);
    assert_eq!(used(&host, &service(None)), [1, 2]);
}

#[test]
fn the_hosts_own_endpoint_drains_all_of_its_containers() {
    let mut endpoints = view(["*=draining@1", ""]).endpoints;
    assert_eq!(drained_nodes(&endpoints), BTreeSet::new());
    endpoints[0].kind = EndpointKind::Host;
    assert_eq!(drained_nodes(&endpoints), BTreeSet::from([NODES[0]]));
}

/// Returns the chosen backends, and those for a retry.
fn at_port(view: &View, service: &Service, port: BackendPort, suspects: &[u8]) -> [Vec<u8>; 2] {
    let found = view.backends_at(service, port, |e| suspects.contains(&e.id.0[0]));
    [found.chosen, found.fallbacks.concat()].map(|all| all.iter().map(|e| e.id.0[0]).collect())
}

#[test]
fn a_closed_port_concerns_only_that_port_of_a_host_that_reports() {
    let view = view(["closed=80", ""]);
    let web = service(None);
    let chosen = |view: &View, port| at_port(view, &web, port, &[])[0].clone();
    assert_eq!(chosen(&view, BackendPort::Tcp(80)), [2]);
    for port in [
        BackendPort::Tcp(81),
        BackendPort::TcpRange,
        BackendPort::Udp,
    ] {
        assert_eq!(chosen(&view, port), [1, 2]);
    }
    let state = view.health_of(&web, &view.endpoints[0]).result;
    assert_eq!(state.why.as_deref(), Some("nothing listens on port 80"));
}

#[test]
fn a_retry_may_reach_every_backend_but_a_drained_one() {
    let ranked = |reports| at_port(&view(reports), &service(None), BackendPort::Tcp(80), &[]);
    for report in ["starting", "closed=80", "stalled=80", "ipv6-only"] {
        assert_eq!(ranked([report, ""]), [[2], [1]], "{report}");
    }
    assert_eq!(ranked(["stalled=81", ""]), [vec![1, 2], vec![]]);
    assert_eq!(ranked(["*=draining@1", ""]), [vec![2], vec![]]);
}

#[test]
fn suspicion_never_excludes_all_and_is_milder_than_a_report() {
    let web = service(None);
    let port = BackendPort::Tcp(80);
    assert_eq!(at_port(&view(["", ""]), &web, port, &[2]), [[1], [2]]);
    assert_eq!(
        at_port(&view(["", ""]), &web, port, &[1, 2]),
        [vec![1, 2], vec![]]
    );
    assert_eq!(
        at_port(&view(["closed=80", ""]), &web, port, &[2]),
        [[2], [1]]
    );
}

#[test]
fn ipv6_alone_is_a_fault_only_beside_a_replica_with_ipv4() {
    let why = |reports| {
        let view = view(reports);
        view.health_of(&service(None), &view.endpoints[0])
            .result
            .why
    };
    assert_eq!(why(["ipv6-only", ""]).unwrap(), "it listens only on IPv6");
    assert_eq!(why(["ipv6-only", "ipv6-only"]), None);
}

#[test]
fn a_name_leaves_out_unhealthy_replicas_except_for_their_peers() {
    let starting = view(["", "starting"]);
    let replicas = starting.replicas_by_name(starting.endpoints.iter().collect(), |_| false);
    assert_eq!(replicas, [&starting.endpoints[0]]);

    let mut view = view(["", ""]);
    let label = (ENGINE_HEALTH_LABEL.to_owned(), "failing".to_owned());
    view.endpoints[0].labels.extend([label]);
    let resolved = |is_peer| {
        let replicas = view.replicas_by_name(view.endpoints.iter().collect(), |_| is_peer);
        replicas.iter().map(|e| e.id.0[0]).collect::<Vec<_>>()
    };
    assert_eq!([resolved(false), resolved(true)], [vec![2], vec![1, 2]]);
}

fn reports() -> impl Strategy<Value = String> {
    let parts = (
        select(&["", "*=draining@1", "*=draining@1:stopping"][..]),
        select(&["", "starting", "closed=80", "stalled=80"][..]),
        select(&["", "web=ready@1", "web=failing@1"][..]),
    );
    parts.prop_map(|(drain, listeners, check)| [drain, listeners, check].join(";"))
}

proptest! {
    #[test]
    fn a_flawless_backend_excludes_all_others_and_none_passes_a_refusing_service(
        reports in [reports(), reports()],
        refuses_unready: bool,
    ) {
        let view = view(reports.each_ref().map(String::as_str));
        let mut web = service(Some(Check::Tcp));
        web.spec.when_unready = refuses_unready.then_some(WhenUnready::Refuse);
        let [chosen, fallbacks] = at_port(&view, &web, BackendPort::Tcp(80), &[]);

        let report = |number: &u8| reports[usize::from(number - 1)].as_str();
        let is_flawless = |number: &u8| report(number) == ";;web=ready@1";
        let flawless: Vec<u8> = [1, 2].into_iter().filter(is_flawless).collect();
        prop_assert!(flawless.is_empty() || chosen == flawless);
        if refuses_unready {
            prop_assert!(chosen.iter().chain(&fallbacks).all(|number| report(number).ends_with("ready@1")));
        } else {
            prop_assert!(!chosen.is_empty());
        }
    }
}
