//! weft's list of containers, beside those of the engines.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use weft_lab::Host;

use super::{Engines, Project, entries, items, server_at, text, two_hosts};
use crate::disks::warning;
use crate::docker_api::socket;
use crate::labels::{warns, words};

const ENGINE: &str = "/run/docker.sock";

fn get(host: &Host, socket: &str, path: &str) -> Value {
    let url = format!("http://docker{path}");
    let answer = host
        .run(&["curl", "-sS", "--unix-socket", socket, &url])
        .stdout;
    serde_json::from_str(&answer).unwrap_or_default()
}

/// Returns what proxies and monitors use of each row, by name.
fn rows(host: &Host, socket: &str) -> BTreeMap<String, Value> {
    let list = get(host, socket, "/containers/json");
    let rows = items(&list).map(|row| {
        let labels = entries(&row["Labels"]).filter(|(key, _)| *key != "weft.node");
        let networks = entries(&row["NetworkSettings"]["Networks"]);
        let networks = networks.filter(|(_, network)| network["IPAddress"] != "");
        let used = json!({
            "id": row["Id"],
            "image": [row["Image"], row["ImageID"]],
            "state": row["State"],
            "labels": BTreeMap::from_iter(labels),
            "addresses": BTreeMap::from_iter(networks.map(|(name, network)| (name, &network["IPAddress"]))),
            "ports": BTreeSet::from_iter(items(&row["Ports"]).map(|port| format!("{}/{}", port["PrivatePort"], text(&port["Type"])))),
        });
        let mut names = items(&row["Names"]).map(text);
        (names.find(|name| name.rfind('/') == Some(0)).unwrap().to_owned(), used)
    });
    rows.collect()
}

/// Compares the list of the first host with both engines. All containers of the second host must be
/// on weft.
pub(super) fn differences(engines: &Engines) -> Vec<String> {
    let (h1, h2) = (&engines.scene.h1, &engines.scene.h2);
    let mut wanted = rows(h1, ENGINE);
    wanted.extend(rows(h2, ENGINE));
    let listed = rows(h1, &socket(h1));

    let mut found = Vec::new();
    let missing = json!({});
    for (name, row) in &wanted {
        let ours = listed.get(name).unwrap_or(&missing);
        for (field, value) in entries(row) {
            // Docker lists no ports of containers that have a remote driver, and no addresses of
            // containers that use another one's namespace.
            let is_unknown = (field == "ports" && *value == json!([]))
                || (field == "addresses" && *value == json!({}));
            let is_same = ours[field] == *value
                || (field == "addresses"
                    && [h1, h2]
                        .iter()
                        .any(|host| lead_to_same(host, value, &ours[field])));
            if !is_same && !is_unknown {
                found.push(format!(
                    "the list, {field} of {name}: engine {value}, weft {}",
                    ours[field]
                ));
            }
        }
    }
    let surplus = listed.keys().filter(|name| !wanted.contains_key(*name));
    found.extend(surplus.map(|name| format!("the list has {name}, but no engine has")));
    found
}

/// A restarted container may have a second address, which its engine shows. In an internal network,
/// only its own host reaches them.
fn lead_to_same(client: &Host, theirs: &Value, ours: &Value) -> bool {
    let servers = |addresses| {
        Vec::from_iter(
            entries(addresses).map(|(network, ip)| (network, server_at(client, text(ip), 80))),
        )
    };
    let listed = servers(ours);
    listed == servers(theirs) && listed.iter().all(|(_, server)| !server.is_empty())
}

pub(super) fn assert_agrees(engines: &Engines) {
    let agrees = engines
        .scene
        .lab
        .becomes_true(20, || differences(engines).is_empty());
    assert!(agrees, "{}", differences(engines).join("\n"));
}

/// A paused container. Its processes could not end with the lab.
struct Paused<'a>(&'a Host, &'a str);

impl<'a> Paused<'a> {
    fn new(host: &'a Host, container: &'a str) -> Self {
        host.run(&["docker", "pause", container]).ok();
        Self(host, container)
    }
}

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        self.0.run(&["docker", "unpause", self.1]);
    }
}

#[test]
fn list_has_every_container_of_its_host_and_sidecars_of_all() {
    let engines = two_hosts("project-list");
    let (h1, h2) = (&engines.scene.h1, &engines.scene.h2);
    h1.up(&["--docker-api"]);
    let local = "services:
      bridged: { image: server, command: bridged, ports: ['8080:80'], labels: { tier: web } }
      hosted: { image: server, command: hosted 8081, environment: [PORTS=], network_mode: host }
      exposed: { image: server, command: exposed, expose: ['80'], networks: [weft] }
networks: { weft: { external: true } }";
    Project::new(h1, "near", local)
        .run("docker compose up -d")
        .ok();
    let remote = "services:
      vpn: { image: server, command: vpn, expose: ['80'], healthcheck: { test: 'false', start_period: 1h } }
      app: { image: server, command: app 81, environment: [PORTS=], network_mode: 'service:vpn', labels: { tier: web } }";
    Project::new(h1, "far", remote)
        .run("weft compose create --no-recreate vpn; docker compose down")
        .ok();
    Project::new(h2, "far", remote)
        .run("weft compose up -d vpn app")
        .ok();
    assert_agrees(&engines);

    let listed = rows(h1, &socket(h1));
    assert_eq!(listed["/near-exposed-1"]["ports"], json!(["80/tcp"]));
    assert_eq!(
        listed["/far-app-1"]["addresses"],
        listed["/far-vpn-1"]["addresses"]
    );
    let image = text(&listed["/far-app-1"]["image"][1]);
    let path = format!("/images/{image}/json");
    assert_eq!(
        get(h1, &socket(h1), &path)["RepoTags"],
        get(h2, ENGINE, &path)["RepoTags"]
    );

    let is_starting = |host: &Host, socket: &str| {
        items(&get(host, socket, "/containers/json")).any(|row| {
            row["Names"][0] == "/far-vpn-1" && text(&row["Status"]).ends_with("(health: starting)")
        })
    };
    assert!(is_starting(h2, ENGINE) && is_starting(h1, &socket(h1)));

    let _paused = [
        Paused::new(h1, "near-bridged-1"),
        Paused::new(h2, "far-vpn-1"),
    ];
    assert_agrees(&engines);
    for filter in [
        "status=paused",
        "status=running",
        "label=tier=web",
        "name=^/?near",
        "publish=8080",
        "network=near_default",
    ] {
        let names = |host: &Host, socket: &str| {
            let command =
                format!("docker -H unix://{socket} ps --format {{{{.Names}}}} --filter {filter}");
            let names = host.run(&words(&command)).ok();
            BTreeSet::from_iter(names.lines().map(str::to_owned))
        };
        assert_eq!(
            names(h1, &socket(h1)),
            &names(h1, ENGINE) | &names(h2, ENGINE),
            "{filter}"
        );
    }

    let file = socket(h1);
    let directory = file.trim_end_matches("/docker.sock");
    for (name, path) in [("right", directory), ("wrong", &file)] {
        engines.on_h1.serve(name, &["-v", &format!("{path}:/api")]);
    }
    let lab = &engines.scene.lab;
    warns(lab, h1, "container wrong has mounted the socket");
    engines.on_h1.run(&["kill", "wrong"]).ok();
    lab.wait("the warning ends", 20, || {
        warning(h1, "socket-mounted").is_none()
    });
}
