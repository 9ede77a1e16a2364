//! `weft --on HOSTS compose`, from a laptop.

use std::time::Duration;

use weft_lab::{Lab, Out, Server, assert_no_warning};

use crate::retry::Tally;
use crate::servers::Laptop;

/// Each host needs a service of the other one, and the chain to proxy changes its host twice.
const FILE: &str = "
x-one: &one { image: app, stop_signal: SIGKILL, deploy: { placement: { constraints: [node.hostname == h1] } } }
x-two: &two { image: app, stop_signal: SIGKILL, deploy: { placement: { constraints: [node.hostname == h2] } } }
services:
  db: { <<: *one }
  cache: { <<: *two }
  api: { <<: *one, depends_on: [cache] }
  web: { <<: *two, depends_on: [db] }
  proxy: { <<: *one, depends_on: [web] }
";

fn target(server: &Server) -> String {
    format!("root@{}", server.host().v4())
}

/// Returns a laptop, and servers in one cluster that have this file.
fn cluster<const N: usize>(name: &str, file: &str) -> (Lab, Laptop, [Server; N]) {
    let lab = Lab::new(name);
    let subnet = lab.subnet("a");
    let laptop = Laptop::boot(&lab.host("laptop", &subnet));
    let servers = std::array::from_fn(|nth| {
        let name = &format!("h{}", nth + 1);
        let server = Server::with_docker(&lab.host(name, &subnet));
        laptop.may_enter(&server, "root");
        server.has_image("app", name, 80);
        server.write("/srv/shop/compose.yaml", file);
        server
    });
    let hosts = Vec::from_iter(servers.iter().rev().map(target)).join(",");
    laptop.weft(&["up", "--on", &hosts]).ok();
    (lab, laptop, servers)
}

/// Runs `up -d` on these servers, in their order, with these variables.
fn up(laptop: &Laptop, servers: &[&Server], variables: &str) -> Out {
    for server in servers {
        server.write("/srv/shop/.env", variables);
    }
    let hosts = Vec::from_iter(servers.iter().copied().map(target)).join(",");
    let file = "/srv/shop/compose.yaml";
    laptop.weft(&["--on", &hosts, "compose", "-f", file, "up", "-d"])
}

#[track_caller]
fn fails(out: &Out, text: &str) {
    assert!(!out.is_ok() && out.to_string().contains(text), "{out}");
}

#[test]
fn order_of_the_hosts_does_not_matter() {
    let (_lab, laptop, servers) = cluster::<2>("compose-on", FILE);
    let [h1, h2] = servers.each_ref().map(target);
    let orders = [format!("{h2},{h1}"), format!("{h1},{h2}")];

    let compose = |hosts: &str, words: &[&str]| {
        let first = ["--on", hosts, "compose", "-f", "/srv/shop/compose.yaml"];
        laptop.weft(&[&first, words].concat()).ok();
    };
    let list = "docker ps --format '{{.Names}}' | cut -d - -f 2 | sort | xargs";
    for (hosts, words) in [(&orders[0], &["up", "-d"][..]), (&orders[1], &["start"])] {
        compose(hosts, words);
        let layout = servers.each_ref().map(|server| server.sh(list).ok());
        assert_eq!(layout, ["api db proxy", "cache web"]);
        compose(hosts, &["stop"]);
    }
}

#[test]
fn broken_update_never_reaches_the_second_host() {
    let file =
        "services: { web: { image: app, restart: always, stop_signal: SIGKILL, ports: ['8080:80'],
        entrypoint: [sh, -c, '${BEFORE:-:}; exec lab-tool serve'], deploy: { mode: global } } }";
    let (_lab, laptop, [h1, h2]) = cluster("compose-on-broken", file);
    let broken = "BEFORE='echo no database; exit 3'";
    fails(&up(&laptop, &[&h1], broken), "no database");
    up(&laptop, &[&h1, &h2], "").ok();

    let id = || h2.sh("docker ps -q").ok();
    let before = id();
    for hosts in [[&h1, &h2], [&h1, &h2], [&h2, &h1]] {
        fails(&up(&laptop, &hosts, broken), "no database");
        assert_eq!(id(), before);
    }
    let by_hand = h2.sh("cd /srv/shop; weft compose --dependency-timeout 2s up -d");
    fails(&by_hand, "Update h1 first");
    assert_eq!(id(), before);

    up(&laptop, &[&h2, &h1], "BEFORE=true").ok();
    assert_ne!(id(), before);
}

#[test]
fn release_that_crashes_within_monitor_stays_on_the_first_host() {
    let file =
        "services: { web: { image: app, restart: always, stop_signal: SIGKILL, ports: ['8080:80'],
        entrypoint: [sh, -c, 'lab-tool serve & ${THEN:-wait}'],
        deploy: { mode: global, update_config: { monitor: '${MONITOR:-1s}' } } } }";
    let (_lab, laptop, [h1, h2]) = cluster("compose-on-monitor", file);
    up(&laptop, &[&h1, &h2], "").ok();

    let id = || h2.sh("docker ps -q").ok();
    let before = id();
    let broken = "MONITOR=1m\nTHEN='sleep 8; echo out of memory; exit 3'";
    for hosts in [[&h1, &h2], [&h2, &h1]] {
        fails(&up(&laptop, &hosts, broken), "out of memory");
        assert_eq!(id(), before);
    }
}

#[test]
fn job_on_the_last_host_runs_once_and_before_the_new_code() {
    let file = "
x-app: &app { image: app, stop_signal: SIGKILL, environment: [VERSION] }
x-two: &two { placement: { constraints: [node.hostname == h2] } }
services:
  db: { image: app, stop_signal: SIGKILL, deploy: *two }
  migrate:
    <<: *app
    entrypoint: [sh, -c, 'echo migrating; exit ${STATUS:-0}']
    depends_on: [db]
    deploy: *two
  web:
    <<: *app
    depends_on: { migrate: { condition: service_completed_successfully } }
    deploy: { mode: global }";
    let (_lab, laptop, [h1, h2]) = cluster("compose-on-job", file);
    let hosts = [&h1, &h2];
    let time = |server: &Server, field: &str, service: &str| {
        let inspect = format!("docker inspect -f '{{{{.State.{field}}}}}' shop-{service}-1");
        server.sh(&inspect).ok()
    };
    let starts = || hosts.map(|server| time(server, "StartedAt", "web"));
    up(&laptop, &hosts, "VERSION=1").ok();
    let before = starts();

    fails(&up(&laptop, &hosts, "VERSION=2\nSTATUS=3"), "status 3");
    assert_eq!(starts(), before);

    up(&laptop, &hosts, "VERSION=2").ok();
    let migrated = time(&h2, "FinishedAt", "migrate");
    let after = starts();
    assert!(after.iter().all(|start| *start > migrated));
    assert_eq!(h2.sh("docker logs shop-migrate-1").ok(), "migrating");

    up(&laptop, &[&h2, &h1], "VERSION=2").ok();
    assert_eq!(starts(), after);
}

#[test]
fn failure_on_the_second_host_restores_both() {
    let file =
        "services: { web: { image: app, stop_signal: SIGKILL, environment: [VERSION, PRICE=$$5],
        entrypoint: [sh, -c, 'test $$VERSION = $$(cat /srv/bad) || exec lab-tool serve; exit 3'],
        volumes: ['./bad:/srv/bad:ro'],
        deploy: { mode: global, update_config: { failure_action: rollback, monitor: 1s } } } }";
    let (_lab, laptop, [h1, h2]) = cluster("compose-on-rollback", file);
    let hosts = [&h1, &h2];
    h1.write("/srv/shop/bad", "0");
    h2.write("/srv/shop/bad", "3");
    let version = |server: &Server| {
        server
            .sh("docker exec shop-web-1 sh -c 'echo $VERSION $PRICE'")
            .ok()
    };
    for good in ["VERSION=1", "VERSION=2"] {
        up(&laptop, &hosts, good).ok();
    }

    for _ in 0..2 {
        fails(&up(&laptop, &hosts, "VERSION=3"), "status 3");
        assert_eq!(hosts.map(version), ["2 $5"; 2]);
        assert!(!h1.status().to_string().contains("replica-outdated"));
    }
    h2.sh("cd /srv/shop; weft compose down; test ! -e ~/.docker/weft-rollback/shop.json")
        .ok();
}

#[test]
#[ignore = "takes ten minutes"]
fn twenty_updates_with_a_migration_fail_no_request_in_any_order() {
    let file = "
x-app: &app { image: app, stop_signal: SIGKILL, environment: [VERSION] }
services:
  db: { image: app, stop_signal: SIGKILL, deploy: { placement: { constraints: [node.hostname == h1] } } }
  migrate:
    <<: *app
    entrypoint: [sleep, '2']
    depends_on: [db]
    deploy: { placement: { constraints: [node.hostname == h2] } }
  web:
    <<: *app
    ports: ['8080:80']
    depends_on: { migrate: { condition: service_completed_successfully } }
    deploy: { mode: global, update_config: { monitor: 1s } }";
    let (lab, laptop, servers) = cluster::<3>("compose-on-twenty", file);
    let [a, b, c] = &servers;
    let orders = [
        [a, b, c],
        [a, c, b],
        [b, a, c],
        [b, c, a],
        [c, a, b],
        [c, b, a],
    ];
    up(&laptop, &orders[0], "VERSION=0").ok();

    let ports = orders[0].map(|one| format!("{}={}:8080", one.host().name(), one.host().v4()));
    let client = lab.client("client", &lab.subnet("o"));
    let mut clients = client.spawn_tool("knock", &["knock", &ports[0], &ports[1], &ports[2]]);
    clients.wait_for("ready", Duration::from_secs(10));

    for version in 1..=20 {
        let variables = format!("VERSION={version}");
        match orders.get(version % 8) {
            Some(order) => drop(up(&laptop, order, &variables).ok()),
            None => std::thread::scope(|scope| {
                for server in &servers {
                    server.write("/srv/shop/.env", &variables);
                    scope.spawn(|| server.sh("cd /srv/shop; weft compose up -d").ok());
                }
            }),
        }

        let inspect = |server: &Server, field: &str, service: &str| {
            let format = format!(
                "{{{{.State.{field}}}}} {{{{index .Config.Env 0}}}} {{{{index .Config.Env 1}}}}"
            );
            let found = server
                .sh(&format!("docker inspect -f '{format}' shop-{service}-1"))
                .ok();
            assert!(found.split(' ').any(|word| word == variables), "{found}");
            found
        };
        let migrated = inspect(b, "FinishedAt", "migrate");
        for server in &servers {
            assert!(inspect(server, "StartedAt", "web") > migrated, "{version}");
        }
    }

    for tally in Tally::of(clients) {
        println!("{tally:?}");
        let is_served = tally.refused.is_empty() && tally.broken.is_empty();
        assert!(is_served && tally.requests > 0, "{tally:?}");
    }
    assert_no_warning(&a.status());
}

#[test]
fn stop_fails_unless_one_of_the_hosts_has_the_service() {
    let file = "services: { db: { image: app, stop_signal: SIGKILL } }";
    let (_lab, laptop, [h1, h2, h3]) = cluster("compose-on-stop", file);
    up(&laptop, &[&h1], "").ok();
    let stop = |servers: [&Server; 2]| {
        let hosts = servers.map(target).join(",");
        laptop.weft(&["--on", &hosts, "compose", "-p", "shop", "stop", "db"])
    };

    fails(&stop([&h2, &h3]), "db is on h1");
    stop([&h1, &h3]).ok();
    h1.sh("test -z $(docker ps -q); docker start shop-db-1")
        .ok();
    stop([&h2, &h1]).ok();
}
