//! Today's daemon on the state directories that releases wrote (`tests/vectors`).

use std::fs;
use std::path::Path;

use serde_json::{Map, Value};
use weft_lab::{Host, Lab, Names};

use crate::disks::warning;
use crate::firewalls::incoming::DENY;
use crate::ports::{leads_to, server};

const VECTORS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../vectors");
const COMPOSE_PS: &str = "compose -p shop ps";

/// Returns the fields of a listing that depend on running hosts and containers.
fn live_fields(command: &str) -> &'static [&'static str] {
    match command {
        "node ls" => &["liveness"],
        "network ls" => &["used", "free_here", "endpoints"],
        "service ls" => &["backends", "states"],
        "policy ls" => &["clients", "servers"],
        "port ls" => &["open_on"],
        "ps" => &["state"],
        COMPOSE_PS => &["state", "containers"],
        _ => &[],
    }
}

/// Whether `actual` has all rows and fields of `frozen`. Later versions may add some.
fn contains(actual: &Value, frozen: &Value, ignored: &[&str]) -> bool {
    match (actual, frozen) {
        (Value::Array(rows), Value::Array(frozen)) => frozen
            .iter()
            .all(|frozen| rows.iter().any(|row| contains(row, frozen, ignored))),
        (Value::Object(_), Value::Object(frozen)) => frozen
            .iter()
            .filter(|(field, _)| !ignored.contains(&field.as_str()))
            .all(|(field, frozen)| contains(&actual[field], frozen, ignored)),
        // The bare name of an existing rule means all applications.
        (Value::String(text), Value::String(frozen)) => text.trim_start_matches("*/") == frozen,
        _ => actual == frozen,
    }
}

/// Applies a reboot to the rows of `weft ps`. Docker's containers keep only their addresses, and
/// `cache` is gone with its namespace.
fn stop_own_containers(rows: &mut Vec<Value>) {
    rows.retain(|row| row["names"][0] != "cache");
    for row in rows {
        let is_outside = row["labels"].get("weft.outside").is_some();
        if row["local"] == true && row["kind"] == "container" && !is_outside {
            let kept = ["id", "ip", "ip6", "network", "node"];
            let fields = row.as_object_mut().unwrap();
            fields.retain(|field, _| kept.contains(&field.as_str()));
        }
    }
}

fn list(host: &Host, command: &str) -> Value {
    // The command needs Docker Compose, but its rows come from the daemon.
    if command == COMPOSE_PS {
        let socket = host.socket().display().to_string();
        let url = "http://weft/v1/compose/projects/shop";
        let get = ["curl", "-sSm10", "--unix-socket", &socket, url];
        return host.run(&get).json()["services"].take();
    }

    let args = Vec::from_iter(command.split(' ').chain(["--json"]));
    host.weft(&args).json()
}

/// Starts today's daemon on the state directory of a release.
fn start(host: &Host, version: &Path) -> Names {
    fs::create_dir_all(host.state_dir()).unwrap();
    let paths = [version.join("state.tar.gz"), host.state_dir()];
    let [archive, state_dir] = paths.each_ref().map(|path| path.to_str().unwrap());
    host.run(&["tar", "-xzf", archive, "-C", state_dir]).ok();

    // The node's id names its namespace, so parallel runs need separate names.
    let (names, weft) = (Names::new(), host.program("weft"));
    let up = names.with(&[
        &weft,
        "up",
        "--rebind",
        "--name=h1",
        "--esp=never",
        "--docker=off",
    ]);
    host.run(&Vec::from_iter(up.iter().map(String::as_str)))
        .ok();
    names
}

fn lists_everything(version: &Path) {
    let lab = Lab::new("released-state");
    let host = lab.host("h1", &lab.subnet("a"));
    let _names = start(&host, version);

    let listings = fs::read(version.join("listings.json")).unwrap();
    let listings: Map<String, Value> = serde_json::from_slice(&listings).unwrap();
    for (command, mut frozen) in listings {
        if command == "ps" {
            stop_own_containers(frozen.as_array_mut().unwrap());
        }

        let mut actual = Value::Null;
        let is_listed = lab.becomes_true(5, || {
            actual = list(&host, &command);
            contains(&actual, &frozen, live_fields(&command))
        });
        assert!(
            is_listed,
            "{}: weft {command}\n--- frozen\n{frozen}\n--- listed\n{actual}",
            version.display()
        );
    }
}

#[test]
fn daemon_lists_everything_in_the_state_directories_of_releases() {
    let entries = fs::read_dir(VECTORS).unwrap();
    let mut versions = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    versions.retain(|version| version.join("state.tar.gz").exists());
    assert!(!versions.is_empty());
    for version in versions {
        lists_everything(&version);
    }
}

#[test]
fn the_upgrade_keeps_ports_open_that_only_a_default_closes() {
    let lab = Lab::new("released-exceptions");
    let host = lab.host("h1", &lab.subnet("a"));
    let stranger = lab.client("stranger", &lab.subnet("o"));
    host.paste(DENY).ok();
    host.paste("iptables -A INPUT -p udp --dport 5060 -j DROP; iptables -A INPUT -p tcp --dport 1:9000 -j DROP")
        .ok();
    let _names = start(&host, &Path::new(VECTORS).join("0.7.0"));

    let listed = || host.weft(&["port", "exception", "ls"]).ok();
    lab.wait("the services have exceptions", 20, || {
        listed().contains("2525/tcp") && listed().contains("5061-5070/udp")
    });
    assert!(warning(&host, "port-exception").is_some());

    let _backend = host.serve_with("backend", &["--label", "tier=mail"]);
    host.paste(
        "weft service update mail --select tier=mail --port 80 --publish 2525:80 --no-health",
    )
    .ok();
    let to = format!("{}:2525", host.v4());
    leads_to(&lab, &stranger, &to, "backend");
    assert_eq!(
        server(&stranger, "tcp", &format!("[{}]:2525", host.v6())),
        ""
    );

    host.paste("iptables -I INPUT -p tcp --dport 2525 -j DROP")
        .ok();
    lab.wait("the rule ends the exception", 20, || {
        !listed().contains("2525")
    });
    lab.wait("the port closes", 20, || {
        server(&stranger, "tcp", &to).is_empty()
    });
}
