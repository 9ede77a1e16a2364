//! A copy that a user asked for gets clients whenever it runs.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::commands::has_warning;
use super::placement::{on_both, says, wait_for_status};
use super::{Engines, server_at, two_hosts};

/// Returns a file whose service answers with the name of its host.
fn file(settings: &str) -> String {
    format!(
        "services:
          web: {{ image: server, command: '${{HOST}}', ports: ['8080:80'], {settings} }}
          cron: {{ image: server, command: cron, deploy: {{ replicas: 1 }} }}"
    )
}

/// Waits until the published port of each host leads to exactly these hosts.
#[track_caller]
fn is_served_by(engines: &Engines, hosts: &str) {
    let scene = &engines.scene;
    for entry in [&scene.h1, &scene.h2] {
        let mut servers = String::new();
        scene.lab.becomes_true(30, || {
            let answers = (0..12).map(|_| server_at(&scene.outside, &entry.v4().to_string(), 8080));
            servers = Vec::from_iter(BTreeSet::from_iter(answers)).join(" ");
            servers == hosts
        });
        assert_eq!(servers, hosts, "through {}", entry.name());
    }
}

#[test]
fn replica_with_a_log_directory_gets_clients_again_after_a_pause() {
    let engines = two_hosts("replicas-pause");
    let [one, two] = &on_both(&engines, "shop", &file("volumes: ['./logs:/logs']"));
    one.run("weft compose up -d web").ok();
    two.run("weft compose --accept second-copy up -d web").ok();
    is_served_by(&engines, "h1 h2");

    let notice = "web is stopped on h2, while clients write";
    says(two.run("weft compose stop"), notice);
    wait_for_status(&engines, one, notice);
    two.run("weft compose up -d").ok();
    is_served_by(&engines, "h1 h2");

    one.run("docker compose kill").ok();
    is_served_by(&engines, "h2");
}

#[test]
fn global_copies_keep_their_clients_when_the_image_gets_a_volume() {
    let engines = two_hosts("replicas-global");
    let [one, two] = &on_both(&engines, "shop", &file("deploy: { mode: global }"));
    one.run("weft compose up -d").ok();
    two.run("weft compose up -d").ok();
    assert_eq!([one.services(), two.services()], ["cron web", "web"]);

    for part in [one, two] {
        part.run("docker commit --change 'VOLUME /tmp' $(docker create server) server")
            .ok();
        part.run("weft compose up -d").ok();
        is_served_by(&engines, "h1 h2");
    }
    assert!(!has_warning(&one.host, "second-copy"));
}

#[test]
fn all_copies_of_a_global_service_get_clients_whatever_they_mount() {
    let engines = two_hosts("replicas-server");
    let global = file("deploy: { mode: global }, volumes: ['/srv:/volumes', /own]");
    for part in on_both(&engines, "agent", &global) {
        part.run("weft compose up -d").ok();
    }
    is_served_by(&engines, "h1 h2");
}

#[test]
fn each_replica_is_listed_once_and_has_its_own_reverse_name() {
    let engines = two_hosts("replicas-names");
    let file = "services: { peer: { image: server, command: peer, networks: [front, back] } }\n\
        networks: { front: {}, back: {} }";
    let [one, two] = &on_both(&engines, "ring", file);
    let look_up = |query: &str, prefix: &str| {
        let answer = one
            .run(&format!("docker compose exec peer nslookup {query}"))
            .stdout;
        let found = answer.lines().filter_map(|line| line.split_once(prefix));
        Vec::from_iter(found.map(|(_, value)| value.to_owned()))
    };
    let addresses = |name: &str| look_up(&format!("-type=a {name}"), "Address: ");

    // On a bridge, each name of a replica is its own.
    one.run("docker compose up -d").ok();
    assert_eq!(addresses("ring-peer-1").len(), 1);
    one.run("docker compose down; weft compose up -d").ok();
    two.run("weft compose up -d peer").ok();
    engines.scene.lab.wait("both replicas are known", 20, || {
        addresses("peer").len() == 2
    });

    assert_eq!(addresses("tasks.peer.weft.internal").len(), 2);
    let all = addresses("tasks.peer");
    assert_eq!(all.len(), 2, "{all:?}");
    let hostnames = [one, two].map(|part| part.run("docker compose exec peer hostname").ok());
    for address in all {
        let name = look_up(&address, "name = ").remove(0);
        assert!(hostnames.iter().any(|own| name.starts_with(own)), "{name}");
        let own = addresses(&name);
        assert!(own.contains(&address) && own.len() <= 2, "{name}: {own:?}");
    }
}

/// An engine that restarts describes its containers only when all of them run.
#[test]
fn replica_that_listens_before_docker_describes_it_leaves_the_port_to_its_service() {
    let engines = two_hosts("replicas-nameless");
    let scene = &engines.scene;
    let [one, two] = &on_both(&engines, "shop", &file(""));
    let server = || server_at(&scene.outside, &scene.h2.v4().to_string(), 8080);
    one.run("weft compose up -d web").ok();
    two.run("weft compose up -d web; docker stop shop-web-1")
        .ok();
    scene.lab.wait("h1 serves", 30, || server() == "h1");

    let docker = "docker -H unix:///run/hidden.sock";
    two.run(&format!(
        "mv /run/docker.sock /run/hidden.sock; {docker} start shop-web-1"
    ))
    .ok();
    let ask = format!("{docker} exec shop-web-1 probe-glibc tcp:80:localhost");
    scene
        .lab
        .wait("it listens", 30, || two.run(&ask).ok().contains("h2@"));
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(2) {
        assert_eq!(server(), "h1");
    }

    two.run("mv /run/hidden.sock /run/docker.sock; docker restart shop-web-1")
        .ok();
    scene.lab.wait("h2 serves", 30, || server() == "h2");
}
