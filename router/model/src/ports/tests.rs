mod cluster;
mod stories;

use super::*;
use crate::Proto;
use crate::objects::{ClosedAt, ClosedPorts, Obstacle, Program, Span};
use cluster::Kind::{Container, Created, Declared, Project};
use cluster::{Cluster, FLOATING, HERE, LOOPBACK, OTHER, app, node, server_in};

fn port(number: u16) -> Span {
    Span::new(Proto::Tcp, number, 1)
}

fn nginx_at(number: u16) -> ClosedPorts {
    let name = "nginx".to_owned();
    ClosedPorts::new(
        port(number),
        None,
        Obstacle::Program(Program { name, pid: 8 }),
    )
}

#[test]
fn port_of_a_stopped_project_does_not_lead_to_another_one() {
    for (own, other) in [
        ("5432:5432", "5432:5432"),
        ("127.0.0.1:5432:5432", "5432:5432"),
        ("5432:5432", "5432-5433:5432-5433"),
    ] {
        let mut cluster = Cluster::new();
        cluster.start(&app("prod", Project("prod"), 2, other));
        cluster.start(&app("stage", Project("stage"), HERE, own));
        assert_eq!(cluster.server(LOOPBACK, 5432), "stage");

        cluster.stop("stage");
        assert_eq!(cluster.server(LOOPBACK, 5432), "");

        cluster.start(&app("moved", Project("stage"), 3, "5432:5432"));
        assert_eq!(cluster.server(LOOPBACK, 5432), "moved");
    }
}

#[test]
fn host_without_either_application_stays_with_the_older_one() {
    let mut cluster = Cluster::new();
    cluster.start(&app("zzz", Container, 2, "80:80"));
    cluster.start(&app("aaa", Container, 3, "80:80"));
    assert_eq!(cluster.server(OTHER, 80), "zzz");
    cluster.stop("zzz");
    assert_eq!(cluster.server(OTHER, 80), "");
}

#[test]
fn new_local_application_takes_the_reservation_over() {
    let mut cluster = Cluster::new();
    cluster.start(&app("prod", Container, 2, "80:80"));
    for name in ["stage", "test"] {
        cluster.start(&app(name, Container, HERE, "80:80"));
        assert_eq!(cluster.server(OTHER, 80), name);
        cluster.stop(name);
    }
    cluster.start(&app("stage", Container, 3, "80:80"));
    assert_eq!(cluster.server(OTHER, 80), "");
}

#[test]
fn port_that_nobody_contests_follows_its_application() {
    let mut cluster = Cluster::new();
    cluster.start(&app("old", Container, HERE, "80:80"));
    cluster.start(&app("old", Container, 2, "80:80"));
    cluster.stop("old");
    cluster.start(&app("new", Container, 2, "80:80"));
    assert_eq!(cluster.server(OTHER, 80), "new");
    assert_eq!(cluster.view.reservations, []);
}

#[test]
fn program_of_the_host_keeps_its_port_while_it_restarts() {
    let mut cluster = Cluster::new();
    cluster.closed.push(nginx_at(80));
    cluster.start(&app("web", Container, 2, "80:80"));
    cluster.closed.clear();
    cluster.settle();
    assert_eq!(cluster.server(OTHER, 80), "");
}

#[test]
fn rival_does_not_inherit_the_holder_s_port_of_the_virtual_address() {
    let mut cluster = Cluster::new();
    cluster.start(&app("prod", Container, 2, "80:80"));
    cluster.start(&app("stage", Container, HERE, "80:80"));
    let holders = cluster.view.container_ports[0].spec.ports[0].port;

    cluster.stop("stage");
    assert_ne!(cluster.view.container_ports[0].spec.ports[0].port, holders);
}

#[test]
fn local_container_precedes_a_remote_declared_service() {
    let mut cluster = Cluster::new();
    cluster.start(&app("shop", Declared, 2, "8080:80"));
    cluster.start(&app("blog", Container, HERE, "8080:80"));
    assert_eq!(cluster.server(OTHER, 8080), "blog");
}

#[test]
fn loopback_leads_to_the_host_s_own_application() {
    let mut cluster = Cluster::new();
    cluster.start(&app("shop", Declared, 2, "127.0.0.1:8080:80"));
    cluster.start(&app("blog", Container, HERE, "8080:80"));
    assert_eq!(cluster.server(LOOPBACK, 8080), "blog");
    cluster.stop("blog");
    assert_eq!(cluster.server(LOOPBACK, 8080), "");
}

#[test]
fn long_range_stays_open_beside_the_same_one_at_another_host_s_address() {
    let mut cluster = Cluster::new();
    cluster.start(&app("all", Container, 2, "8000-9000:8000-9000"));
    cluster.start(&app("one", Container, 3, "192.0.2.3:8000-9000:8000-9000"));
    assert_eq!(cluster.server(OTHER, 8500), "all");
}

#[test]
fn declared_service_without_a_record_does_not_lead_to_its_rival() {
    let mut cluster = Cluster::new();
    cluster.start(&app("shop", Container, 2, "8080:80"));
    cluster.start(&app("blog", Declared, HERE, "8080:80"));
    cluster.view.services.clear();
    cluster.view.reservations.clear();
    cluster.settle();
    assert_eq!(cluster.server(OTHER, 8080), "");
}

#[test]
fn floating_address_never_leads_to_a_container_at_all_addresses() {
    for kind in [Created, Declared, Container] {
        let mut cluster = Cluster::new();
        let blog = app("blog", Container, HERE, "8080:80");
        cluster.start(&app("shop", kind, 2, &format!("{FLOATING}:8080:80")));
        assert_eq!(cluster.admit(&blog), Ok(()));
        cluster.start(&blog);
        assert_eq!(
            [FLOATING, OTHER].map(|at| cluster.server(at, 8080)),
            ["shop", "blog"]
        );

        cluster.lose(2);
        cluster.stop("blog");
        cluster.start(&blog);
        assert_ne!(cluster.server(FLOATING, 8080), "blog");
    }
}

#[test]
fn floating_address_gets_its_application_although_the_host_has_reserved_the_port() {
    let mut cluster = Cluster::new();
    cluster.start(&app("blog", Container, HERE, "80:80"));
    cluster.start(&app("wiki", Container, 3, "80:80"));
    cluster.start(&app("shop", Container, 2, &format!("{FLOATING}:80:80")));
    cluster.view.members[0].host_addrs.push(FLOATING);
    cluster.settle();
    assert_eq!(cluster.server(FLOATING, 80), "shop");
}

#[test]
fn excluded_port_leads_to_nobody_in_the_list() {
    let mut cluster = Cluster::new();
    cluster.closed.push(ClosedPorts::new(
        port(80),
        ClosedAt::All,
        Obstacle::PortNotAllowed,
    ));
    cluster.start(&app("one", Container, 2, "80:80"));
    cluster.start(&app("two", Container, 3, "80:80"));
    let rows = rows::of_host(&cluster.view, &cluster.table(), None, |_| true);
    let is_excluded = |row: &&rows::HostRow| matches!(&row.state, rows::PortState::Closed(why) if why.code == "allow-ports");
    assert_eq!(rows.iter().filter(is_excluded).count(), 2);
}

#[test]
fn declared_service_without_containers_gives_way() {
    let mut cluster = Cluster::new();
    cluster.start(&app("shop", Declared, 2, "80:80"));
    cluster.lose(2);
    cluster.start(&app("blog", Container, 3, "80:80"));
    assert_eq!(cluster.server(OTHER, 80), "blog");
}

#[test]
fn range_loses_only_its_contested_port() {
    let mut cluster = Cluster::new();
    cluster.start(&app("one", Container, HERE, "11502:11502"));
    cluster.start(&app("wide", Container, 2, "11500-11799:11500-11799"));
    let servers = [11501, 11502, 11503, 11799].map(|port| cluster.server(OTHER, port));
    assert_eq!(servers, ["wide", "one", "wide", "wide"]);
    assert_eq!(cluster.table().routes.len(), 3);
}

#[test]
fn first_of_two_local_containers_keeps_the_port_through_restarts() {
    for kind in [Container, Project("shop")] {
        let mut cluster = Cluster::new();
        let [one, two] = ["one", "two"].map(|name| app(name, kind, HERE, "80:80"));
        cluster.start(&one);
        assert!(matches!(cluster.admit(&two), Err(Rejection::Taken { .. })));
        cluster.start(&two);

        cluster.stop("one");
        cluster.restart_daemon();
        assert_eq!(cluster.server(OTHER, 80), "");
        assert_eq!(cluster.admit(&one), Ok(()));
        cluster.start(&one);
        assert_eq!(cluster.server(OTHER, 80), "one");
    }
}

#[test]
fn container_can_not_take_an_address_from_the_application_of_its_host() {
    let mut cluster = Cluster::new();
    cluster.start(&app("web", Container, 2, "80:80"));
    let rejection = cluster.admit(&app("new", Container, HERE, "192.0.2.2:80:80"));
    assert!(
        rejection
            .unwrap_err()
            .to_string()
            .contains("by container \"web\"")
    );
    assert_eq!(
        cluster.admit(&app("new", Container, HERE, "192.0.2.3:80:80")),
        Ok(())
    );
}

#[test]
fn ports_of_ssh_and_weft_are_refused() {
    for (ports, text) in [
        (
            "22:22",
            "can't publish port 22: it would lock you out of SSH on every host",
        ),
        (
            "6000-7000:6000-7000/udp",
            "can't publish port 6783: weft itself uses it",
        ),
    ] {
        let rejection = Cluster::new().admit(&app("new", Container, HERE, ports));
        assert_eq!(rejection.unwrap_err().to_string(), text);
    }
}

#[test]
fn exposure_names_the_public_hosts_that_would_serve_a_new_port() {
    let mut cluster = Cluster::new();
    let db = app("db", Project("shop"), HERE, "5432:5432");
    let hosts = |view: &View| {
        let all = exposures(view, &db.container(view)).into_iter();
        all.map(|e| e.host).collect::<Vec<_>>()
    };
    assert_eq!(hosts(&cluster.view), ["h2", "h3"]);

    let excluded = ClosedPorts::new(port(5432), ClosedAt::All, Obstacle::PortNotAllowed);
    cluster.view.closed_ports.push((node(3), excluded));
    assert_eq!(hosts(&cluster.view), ["h2"]);

    let mut private = cluster.view.clone();
    private.members[1].host_addrs = vec![[192, 168, 0, 2].into()];
    assert_eq!(hosts(&private), [""; 0]);

    cluster.start(&db);
    assert_eq!(hosts(&cluster.view), [""; 0], "it is open already");
}

#[test]
fn other_hosts_predict_a_port_that_stays_on_its_host() {
    for (hosts, is_spare) in [(&[2][..], false), (&[HERE, 2], false), (&[HERE, 2], true)] {
        let mut cluster = Cluster::new();
        cluster.start(&app("web", Container, 3, "9100:80"));
        for &host in hosts {
            let agent = app("agent", Container, host, "9100:80");
            cluster.start(&agent);
            let container = cluster.view.endpoints.last_mut().unwrap();
            container.set_local_ports(&[agent.ports]);
            container.is_spare = is_spare && host == 2;
        }
        cluster.view.reservations.clear();

        for observer in 1..=3 {
            let view = cluster.view_of(observer);
            for host in 1..=3 {
                let expected = if hosts.contains(&host) {
                    "agent"
                } else {
                    "web"
                };
                let table = predicted(&view, node(host));
                assert_eq!(
                    server_in(&table, OTHER, 9100),
                    expected,
                    "{observer} about {host}"
                );
            }
        }
    }
}
