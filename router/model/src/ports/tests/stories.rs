//! Properties of the table after each step of generated stories.

use std::net::IpAddr;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::cluster::{
    App, Cluster, FLOATING, HERE, Kind, LOOPBACK, OTHER, address, app, node, server_in,
};
use super::{nginx_at, port};
use crate::Proto;
use crate::objects::{Published, Span};
use crate::ports::{Refusal, assign, claims, predicted};

const APPS: usize = 6;
/// Average length of a story.
const STEPS: usize = 20;
const PORTS: [u16; 7] = [8000, 8001, 8002, 8003, 8004, 8200, 8301];
const ADDRESSES: [IpAddr; 4] = [OTHER, LOOPBACK, address(HERE), FLOATING];

#[derive(Clone, Debug)]
enum Step {
    /// Starts an application on a host, or stops it if it runs.
    Toggle(usize, u8),
    LoseHost(u8),
    MoveAddress(u8),
    ToggleProgram(u16),
    Release(u16),
    RestartDaemon,
}

fn apps() -> impl Strategy<Value = Vec<App>> {
    use Kind::{Container, Created, Declared, Project};
    let kinds = select(vec![
        Container,
        Container,
        Project("p"),
        Project("q"),
        Declared,
        Created,
    ]);
    let addresses = select(vec!["", "", "", "127.0.0.1:", "192.0.2.1:", "192.0.2.200:"]);
    // The number of ports, and the distance to those of the container.
    let shapes = select(vec![(1, 0), (1, 100), (1, 100), (3, 0), (2, 100), (300, 0)]);

    vec((kinds, addresses, 8000..8004_u16, shapes), APPS).prop_map(|all| {
        let apps = all
            .into_iter()
            .zip(0..)
            .map(|((kind, at, first, (count, shift)), nth)| {
                let [host, own] =
                    [first, first + shift].map(|n| Span::new(Proto::Tcp, n, count).numbers());
                app(
                    &format!("app{nth}"),
                    kind,
                    HERE,
                    &format!("{at}{host}:{own}"),
                )
            });
        apps.collect()
    })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        15 => (0..APPS, 1..=3_u8).prop_map(|(app, host)| Step::Toggle(app, host)),
        1 => (2..=3_u8).prop_map(Step::LoseHost),
        1 => (1..=3_u8).prop_map(Step::MoveAddress),
        1 => (8000..8004_u16).prop_map(Step::ToggleProgram),
        1 => (8000..8004_u16).prop_map(Step::Release),
        1 => Just(Step::RestartDaemon),
    ];
    vec(step, 1..=2 * STEPS)
}

/// Returns the application that has started.
fn apply(cluster: &mut Cluster, apps: &[App], step: &Step) -> Option<App> {
    match *step {
        Step::Toggle(nth, _) if cluster.running.contains_key(&apps[nth].name) => {
            cluster.stop(apps[nth].name.as_str());
        }
        Step::Toggle(nth, host) => {
            let app = App {
                host,
                ..apps[nth].clone()
            };
            cluster.start(&app);
            return Some(app);
        }
        Step::LoseHost(host) => cluster.lose(host),
        Step::MoveAddress(host) => {
            for member in &mut cluster.view.members {
                member.host_addrs.truncate(1);
                member
                    .host_addrs
                    .extend((member.id == node(host)).then_some(FLOATING));
            }
        }
        Step::ToggleProgram(number) => {
            if cluster.closed.pop().is_none() {
                cluster.closed.push(nginx_at(number));
            }
        }
        Step::Release(number) => {
            cluster
                .view
                .reservations
                .retain(|(_, r)| r.ports.meets(&port(number)).is_none());
        }
        Step::RestartDaemon => cluster.restart_daemon(),
    }
    cluster.settle();
    None
}

fn probes() -> impl Iterator<Item = (IpAddr, u16)> {
    ADDRESSES
        .into_iter()
        .flat_map(|at| PORTS.map(|port| (at, port)))
}

/// The ports of an application at its own address, or at one that nobody names.
fn probes_of(app: &App) -> impl Iterator<Item = (IpAddr, u16)> {
    let at = app.ports.addr.unwrap_or(OTHER);
    probes().filter(move |(to, port)| *to == at && app.ports.span().has(Proto::Tcp, *port))
}

fn each_port_is_served_or_has_a_reason(cluster: &Cluster) {
    let table = cluster.table();
    let is_requested_here = |app: &&App| app.host == HERE || app.ports.addr != Some(LOOPBACK);
    for app in cluster.running.values().filter(is_requested_here) {
        for (at, port) in probes_of(app) {
            let has_reason = table.refused.iter().any(|refused| {
                refused.claim.by.service.spec.name == app.name
                    && refused.place.addr == app.ports.addr
                    && refused.place.span().has(Proto::Tcp, port)
            });
            let is_served = server_in(&table, at, port) == app.name.as_str();
            assert_ne!(is_served, has_reason, "{app:?} at {port}");
        }
    }
}

fn order_is_irrelevant(cluster: &Cluster, turn: usize) {
    let mut claims = claims(&cluster.view);
    let mut facts = cluster.facts();
    let expected = assign(&claims, &facts);

    let middle = turn % claims.len().max(1);
    claims.reverse();
    claims.rotate_left(middle);
    facts.reservations.reverse();
    let table = assign(&claims, &facts);
    assert_eq!(
        format!("{:?}", table.routes),
        format!("{:?}", expected.routes)
    );
    assert_eq!(table.reservations, expected.reservations);
}

fn each_route_leads_to_its_own_containers(cluster: &Cluster) {
    for (service, ports) in cluster.table().frontends() {
        let span = Span::new(ports.proto, ports.port, ports.count);
        let at_vip = cluster
            .view
            .balanced()
            .filter(|other| other.vip == service.vip);
        let all = at_vip.flat_map(|other| &other.spec.ports);
        assert_eq!(all.filter(|p| p.span().meets(&span).is_some()).count(), 1);
    }
}

fn other_hosts_predict_the_winner(cluster: &Cluster) {
    let view = cluster.view_of(2);
    let prediction = predicted(&view, node(HERE));
    let table = cluster.table();
    for (at, port) in
        probes().filter(|(at, _)| *at == OTHER || view.members[0].host_addrs.contains(at))
    {
        let server = server_in(&table, at, port);
        assert!(
            ["", server_in(&prediction, at, port)].contains(&server),
            "{at}:{port}"
        );
    }
}

/// An application that starts here loses only to a created service or an earlier local one, and
/// admission says so beforehand.
fn local_start_gets_its_ports(before: &Cluster, cluster: &Cluster, app: &App) {
    let table = cluster.table();
    let own = table.refused.iter().filter(|refused| {
        refused.claim.by.service.spec.name == app.name && refused.place.addr == app.ports.addr
    });
    for refused in own {
        match &refused.reason {
            Refusal::LostTo { winner, .. } => {
                assert!(
                    winner.by.service.is_created() || winner.by.runs_on(node(HERE)),
                    "{refused:?}"
                );
                assert!(
                    app.kind == Kind::Declared || before.admit(app).is_err(),
                    "{refused:?}"
                );
            }
            Refusal::Closed(closed) => {
                assert!(
                    closed.obstacle.is_program() || !refused.claim.by.service.is_routed(),
                    "{refused:?}"
                );
            }
        }
    }
}

fn owners_stay(before: &Cluster, cluster: &Cluster, is_start: bool) {
    let [old, new] = [before, cluster].map(Cluster::table);
    for (at, port) in probes() {
        let place = Published::one(Proto::Tcp, Some(at), port);
        let reserved = old.reservations.iter().filter(|r| r.overlaps(&place));
        let reserved = reserved.min_by_key(|r| r.addr.is_none());
        let Some(now) = new
            .at(at, Proto::Tcp, port)
            .filter(|c| !c.by.service.is_created())
        else {
            continue;
        };

        let is_absent = !cluster.facts().has_address(now.place.addr);
        if is_absent && reserved.is_some_and(|r| r.addr.is_none()) {
            continue;
        }

        if let Some(reserved) = reserved {
            let names = [now.by.application(), now.by.part_of_project()];
            assert!(
                names.iter().any(|name| reserved.holder.is(name)),
                "{at}:{port} {now:?} {reserved:?}"
            );
        } else if !is_start && let Some(then) = old.at(at, Proto::Tcp, port) {
            // A service without containers answers nobody.
            let is_same = then.by.application().is(&now.by.application());
            assert!(
                is_same || !now.by.is_described() || !then.by.is_described(),
                "{at}:{port} {then:?} {now:?}"
            );
        }
    }
}

fn tell(apps: &[App], steps: &[Step]) {
    let mut cluster = Cluster::new();
    for (turn, step) in steps.iter().enumerate() {
        let before = cluster.clone();
        match apply(&mut cluster, apps, step) {
            Some(app) if app.kind == Kind::Created => {}
            Some(app) if app.host == HERE => local_start_gets_its_ports(&before, &cluster, &app),
            _ if matches!(step, Step::Release(_)) => {}
            started => owners_stay(&before, &cluster, started.is_some()),
        }

        each_port_is_served_or_has_a_reason(&cluster);
        order_is_irrelevant(&cluster, turn);
        each_route_leads_to_its_own_containers(&cluster);
        other_hosts_predict_the_winner(&cluster);
    }
}

proptest! {
    #[test]
    fn promises_hold_in_generated_stories(apps in apps(), steps in steps()) {
        tell(&apps, &steps);
    }
}

proptest! {
    // Each step makes one set of claims.
    #![proptest_config(ProptestConfig::with_cases(105_000 / STEPS as u32))]

    #[test]
    fn promises_hold_for_100_000_sets_of_claims(apps in apps(), steps in steps()) {
        tell(&apps, &steps);
    }
}
