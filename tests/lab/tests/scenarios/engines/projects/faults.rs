//! Habitual commands that must not give clients wrong data. They do so with 0.7.0.

use std::time::Duration;

use weft_lab::{Lab, Release, Server};

use super::placement::{on_both, wait_for_row};
use super::{Engines, Project, add_server_image};
use crate::firewalls::Scene;

/// web keeps asking for the database, which answers with the name of its host.
const SHOP: &str = "services:
  db: { image: server, command: 'db-${HOST}', volumes: ['data:/data'] }
  web:
    image: server
    entrypoint: [sh, -c, 'while :; do probe-musl tcp:80:db; sleep 0.2; done']
    environment: [STAGE]
volumes: { data: {} }";

pub(super) const MIGRATED: &str = "services:
  migrate: { image: server, entrypoint: [echo, '${VERSION:-v1}'] }
  web:
    image: server
    command: ${VERSION:-v1}
    depends_on: { migrate: { condition: service_completed_successfully } }";

/// Returns the databases that web has got, once it has asked ten more times and got an answer.
fn databases(engines: &Engines, part: &Project) -> String {
    let log = || part.run("docker compose logs web").ok();
    let before = log().lines().count();
    engines.scene.lab.wait("web gets a database", 90, || {
        log()
            .lines()
            .skip(before + 10)
            .any(|line| line.contains("db-h"))
    });
    log()
}

fn command_is_repeated_on_another_host(engines: &Engines) -> bool {
    let [one, two] = &on_both(engines, "repeated", SHOP);
    one.run("weft compose up -d db").ok();
    two.run("weft compose up -d web").ok();
    two.run("weft compose up -d db || true").ok();
    databases(engines, two).contains("db-h2")
}

fn staging_has_the_same_name(engines: &Engines) -> bool {
    let [one, two] = &on_both(engines, "staged", SHOP);
    one.run("STAGE=production weft compose up -d").ok();
    two.run("STAGE=staging weft compose up -d web").is_ok()
        && databases(engines, two).contains("db-h1")
}

fn host_of_the_migration_comes_last(engines: &Engines) -> bool {
    let [one, two] = &on_both(engines, "migrated", MIGRATED);
    two.run("weft compose up -d migrate").ok();
    wait_for_row(engines, one, "migrate h2 exited");
    one.run("weft compose up -d web").ok();

    one.run("VERSION=v2 weft compose --dependency-timeout 1s up -d || true")
        .ok();
    one.run("docker inspect -f '{{.Args}}' migrated-web-1").ok() == "[v2]"
}

/// The host reaches the other one only `delay` after its boot has begun.
fn old_host_boots_after_a_failover(release: Release, delay: Duration) -> bool {
    let file = "services:
      db: { image: app, volumes: ['data:/data'], restart: unless-stopped }
      web:
        image: app
        command: [sh, -c, 'while :; do curl -sm 1 http://db/; sleep 0.1; done']
        restart: unless-stopped
volumes: { data: {} }";
    let lab = Lab::new("faults-boot");
    let hosts = lab.two();
    let [mut h1, h2] = hosts.each_ref().map(|host| {
        host.install(release);
        let server = Server::with_docker(host);
        server.run(&[&host.program("weft"), "install"]).ok();
        server.has_image("app", &format!("db-{}", host.name()), 80);
        server.write("/srv/shop/compose.yaml", file);
        server
    });
    let token = h1.sh("weft up >&2; weft token").ok();
    h2.run_with(&["weft", "up", "--join", "-"], token.as_bytes())
        .ok();
    let run = |server: &Server, line: &str| server.sh(&format!("cd /srv/shop; {line}")).ok();
    run(&h1, "weft compose up -d");
    run(&h2, "weft compose up -d web");

    h1.switch_off();
    lab.wait("h1 is down", 60, || {
        run(&h2, "weft compose ps").contains("unknown")
    });
    run(
        &h2,
        "weft compose up -d db || weft compose --accept failover,empty-data up -d db",
    );
    let boot = run(&h2, "date +%s");
    hosts[0].cut(&hosts[1]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(delay);
            hosts[0].heal(&hosts[1]);
        });
        h1.switch_on();
    });

    let log = || run(&h1, &format!("docker compose logs --since {boot} web"));
    lab.wait("web gets a database", 90, || {
        log().matches("db-h").count() > 20
    });
    log().contains("db-h1")
}

/// Returns the stories in which clients get wrong data with this release.
pub(crate) fn found(release: Release) -> Vec<&'static str> {
    let failover = old_host_boots_after_a_failover(release, Duration::ZERO);
    let scene = Scene::new("faults");
    for host in [&scene.h1, &scene.h2] {
        host.install(release);
    }
    let engines = Engines::on(scene, &[]);
    add_server_image(&[&engines.on_h1, &engines.on_h2]);

    let all = [
        ("failover", failover),
        ("repetition", command_is_repeated_on_another_host(&engines)),
        ("staging", staging_has_the_same_name(&engines)),
        ("migration", host_of_the_migration_comes_last(&engines)),
    ];
    let wrong = all.into_iter().filter(|(_, is_wrong)| *is_wrong);
    wrong.map(|(story, _)| story).collect()
}

#[test]
fn habitual_commands_give_no_client_wrong_data() {
    assert_eq!(found(Release::Current), [""; 0]);
}

#[test]
fn containers_of_a_booting_host_wait_until_it_has_heard_of_a_failover() {
    let delay = Duration::from_secs(15);
    assert!(!old_host_boots_after_a_failover(Release::Current, delay));
}
