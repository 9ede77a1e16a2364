//! Ports that Docker's settings or the project's files keep from other machines.

use super::commands::has_warning;
use super::{Engines, Project, server_at, two_hosts};
use crate::labels::words;

const LOOPBACK: [bool; 3] = [true, false, false];
const OWN_HOST: [bool; 3] = [true, true, false];
const ALL_HOSTS: [bool; 3] = [true, true, true];

const SHOP: &str = "services:
  db: { image: server, command: db, restart: always, ports: ['5432:80', '0.0.0.0:8080:80'] }";

/// Waits until a port answers as `wanted` at h1's loopback address, and from outside at h1 and h2.
fn opens(engines: &Engines, port: u16, wanted: [bool; 3]) {
    let scene = &engines.scene;
    let clients = [
        (&scene.h1, "127.0.0.1".to_owned()),
        (&scene.outside, scene.h1.v4().to_string()),
        (&scene.outside, scene.h2.v4().to_string()),
    ];
    let answers = || {
        clients
            .each_ref()
            .map(|(client, to)| !server_at(client, to, port).is_empty())
    };
    let is_right = scene.lab.becomes_true(30, || answers() == wanted);
    assert!(is_right, "port {port}: {:?}, not {wanted:?}", answers());
}

fn restart_with(engines: &mut Engines, settings: &str) {
    let write = words("install -D /dev/stdin /etc/docker/daemon.json");
    engines.scene.h1.run_with(&write, settings.as_bytes()).ok();
    engines.on_h1.restart();
}

/// `bridge` has the flags of `docker run` for a bridge to which the settings apply.
fn default_address_applies(lab: &str, settings: &str, bridge: &str) {
    let mut engines = two_hosts(lab);
    let h1 = engines.scene.h1.clone();
    let shop = Project::new(&h1, "shop", SHOP);
    let run_old = "docker run -d --name old --restart always --network weft -p 7000:80 server old";
    shop.run(run_old).ok();
    opens(&engines, 7000, ALL_HOSTS);

    restart_with(&mut engines, settings);
    let is_reported = || has_warning(&h1, "default-address-ignored");
    engines
        .scene
        .lab
        .wait("the old container is reported", 30, is_reported);
    shop.run(&format!(
        "docker compose up -d; docker run -d {bridge} --name reference -p 7001:80 server reference"
    ))
    .ok();
    opens(&engines, 7001, LOOPBACK);

    let moved = shop.run("docker rm -f reference; weft compose up -d");
    assert!(
        moved.stderr.contains("default address 127.0.0.1"),
        "{moved}"
    );
    moved.ok();
    let all_keep_their_addresses = |engines: &Engines| {
        opens(engines, 8080, ALL_HOSTS);
        opens(engines, 5432, LOOPBACK);
        opens(engines, 7000, ALL_HOSTS);
    };
    all_keep_their_addresses(&engines);

    // An engine that is starting does not say which container a request is for.
    h1.weft(&["restart"]).ok();
    engines.on_h1.restart();
    all_keep_their_addresses(&engines);

    shop.run(&format!("docker rm -f old; {run_old}")).ok();
    opens(&engines, 7000, LOOPBACK);
    engines
        .scene
        .lab
        .wait("the warning ends", 20, || !is_reported());
}

#[test]
fn default_address_applies_to_new_and_moved_containers() {
    default_address_applies("scope-ip", r#"{"ip": "127.0.0.1"}"#, "");
}

#[test]
fn default_network_options_apply_since_docker_28() {
    let settings = r#"{"default-network-opts":
        {"bridge": {"com.docker.network.bridge.host_binding_ipv4": "127.0.0.1"}}}"#;
    default_address_applies("scope-options", settings, "--network shop_default");
}

#[test]
fn port_of_a_container_never_widens() {
    let engines = two_hosts("scope-files");
    let h1 = &engines.scene.h1;
    let shop = Project::new(h1, "shop", SHOP);
    shop.run(
        "docker network create -o com.docker.network.bridge.host_binding_ipv4=127.0.0.1 \
         --label com.docker.compose.project=shop --label com.docker.compose.network=default \
         shop_default; docker compose up -d",
    )
    .ok();
    opens(&engines, 5432, LOOPBACK);

    let agent = "services: { agent: { image: server, command: agent, ports: [
        { target: 80, published: '9100', host_ip: 0.0.0.0, mode: host } ] } }";
    std::fs::write(shop.dir.join("agent.yaml"), agent).unwrap();
    let both = "compose -f compose.yaml -f agent.yaml";
    let steps = [
        format!("weft {both} up -d; weft compose up -d; weft restart"),
        format!("docker {both} up -d --force-recreate agent"),
        format!(
            "sed -i 's/mode: host/mode: ingress/' agent.yaml; weft {both} up -d db; weft restart"
        ),
        "docker restart shop-agent-1".to_owned(),
    ];
    for (step, marker) in steps.iter().zip(7000..) {
        // Once h2 serves a later container's port, it knows the result of the step.
        shop.run(&format!(
            "{step}; docker run -d --network weft -p {marker}:80 server marker"
        ))
        .ok();
        opens(&engines, marker, ALL_HOSTS);
        opens(&engines, 9100, OWN_HOST);
    }
    opens(&engines, 5432, LOOPBACK);

    shop.run(&format!("weft {both} up -d")).ok();
    opens(&engines, 9100, ALL_HOSTS);
}
