//! Containers and hosts shut down with as little effect on their clients as possible.

use std::time::Duration;

use nix::sys::signal::Signal;
use weft_lab::{Container, Host, Lab, Spawned};

use crate::config::advice;

/// `--drain`: clients with persistent connections are disconnected after this time.
const LIMIT: &str = "1s";

fn web(host: &Host, name: &str) -> Container {
    let command = [&Host::binary("lab-tool"), "web", name, "80", "/nowhere"];
    Container::start(host, name, &["--name", "web", "--drain", LIMIT], &command)
}

/// Number of requests and of failed ones so far.
pub(crate) fn counted(surf: &Spawned) -> (u64, u64) {
    let output = surf.stdout();
    let mut words = output.lines().last().unwrap_or_default().split(' ');
    let mut number = || words.by_ref().nth(1).and_then(|n| n.parse().ok());
    (number().unwrap_or(0), number().unwrap_or(0))
}

fn wait_ready(lab: &Lab, hosts: &[Host], name: &str) {
    lab.wait(&format!("{name} is ready everywhere"), 20, || {
        hosts.iter().all(|host| {
            let row = host.weft(&["service", "inspect", "web", "--json"]).json();
            let mut states = row["states"]
                .as_array()
                .cloned()
                .unwrap_or_default()
                .into_iter();
            states.any(|state| state["name"] == name && state["state"] == "ready")
        })
    });
}

#[test]
fn all_backends_are_replaced_and_no_request_fails() {
    let lab = Lab::new("rolling");
    let hosts = lab.trio();
    let outside = lab.host("outside", &lab.subnet("o"));
    let mut old: Vec<Container> = (1..)
        .zip(&hosts)
        .map(|(n, host)| web(host, &format!("old-{n}")))
        .collect();
    let create = [
        "service",
        "create",
        "web",
        "--port",
        "80",
        "--publish",
        "8080:80",
    ];
    let check = [
        "--health",
        "http:/ready",
        "--health-interval",
        "500ms",
        "--json",
    ];
    let row = hosts[0].weft(&[&create[..], &check[..]].concat()).json();
    for container in &old {
        wait_ready(&lab, &hosts, container.name());
    }
    let client = hosts[2].serve("client", &[]);
    let vip = format!("{}:80", row["vip"].as_str().unwrap());
    let published = format!("{}:8080", hosts[0].v4());
    let inside = client.spawn_tool(&hosts[2], "inside", &["surf", &vip, "4", "20"]);
    let from_outside = outside.spawn_tool("visitors", &["surf", &published, "4", "20"]);
    let both = [&inside, &from_outside];
    lab.wait("visitors are served", 10, || {
        both.iter().all(|surf| counted(surf).0 > 100)
    });

    let mut new = Vec::new();
    for (n, host) in (1..).zip(&hosts) {
        new.push(web(host, &format!("new-{n}")));
        wait_ready(&lab, &hosts, &format!("new-{n}"));
        assert_eq!(old.remove(0).stop(), 0, "old-{n}");
    }
    let before = both.map(|surf| counted(surf).0);
    lab.wait("they still are", 10, || {
        both.iter()
            .zip(before)
            .all(|(surf, before)| counted(surf).0 > before + 100)
    });
    for surf in both {
        let (requests, failed) = counted(surf);
        assert_eq!(failed, 0, "of {requests}: {}", surf.stderr());
    }
}

#[test]
fn stopping_and_draining_fail_no_request() {
    let lab = Lab::new("drain");
    let hosts = lab.pair();
    let [h1, h2] = &hosts;
    let (mut a, b) = (web(h1, "a"), web(h2, "b"));
    let row = h1
        .weft(&["service", "create", "web", "--port", "80", "--json"])
        .json();
    let vip = format!("{}:80", row["vip"].as_str().unwrap());
    wait_ready(&lab, &hosts, "a");
    wait_ready(&lab, &hosts, "b");
    let client = h1.serve("client", &[]);
    let surf = client.spawn_tool(h1, "surf", &["surf", &vip, "2", "20"]);
    lab.wait("visitors are served", 10, || counted(&surf).0 > 50);

    // One host drains another.
    let output = h1.weft(&["node", "drain", "h2", "--json"]);
    let undo = advice(&output, "lasts through reboots").to_owned();
    let drained = output.json();
    assert_eq!(drained["containers"][0]["name"], "b");
    assert!(drained["unconfirmed"].is_null(), "{drained}");
    for host in &hosts {
        let row = host.weft(&["service", "inspect", "web", "--json"]).json();
        assert_eq!(row["backends"], serde_json::json!([a.ip()]), "{row}");
    }
    h2.paste(&undo).ok();
    wait_ready(&lab, &hosts, "b");

    h1.weft(&["stop", "a", "--limit", LIMIT]).ok();
    assert_eq!(a.weft_run().wait(Duration::from_secs(10)), 0);
    let row = h2.weft(&["service", "inspect", "web", "--json"]).json();
    assert_eq!(row["backends"], serde_json::json!([b.ip()]), "{row}");
    let (requests, failed) = counted(&surf);
    assert_eq!(failed, 0, "of {requests}: {}", surf.stderr());
    let unknown = h1.weft(&["stop", "nobody"]).fails_with(1);
    assert!(
        unknown.contains("no container on this host named nobody"),
        "{unknown}"
    );
}

/// Highest number received, and how many lower ones are missing.
fn tallied(container: &mut Container) -> Option<u64> {
    let output = container.weft_run().stdout();
    let last = output.lines().rfind(|line| line.starts_with("number "))?;
    last.split(' ').nth(1)?.parse().ok()
}

fn syslog(host: &Host, name: &str) -> Container {
    let command = [&Host::binary("lab-tool"), "tally", "514"];
    Container::start(host, name, &["--name", "syslog"], &command)
}

#[test]
fn continuous_udp_reaches_a_service_created_later() {
    let lab = Lab::new("older");
    let [h1, h2] = lab.pair();
    let outside = lab.host("outside", &lab.subnet("o"));
    let to = format!("{}:5140", h1.v4());
    let _sender = outside.spawn_tool("sender", &["tick", &to, "20"]);
    let mut log = syslog(&h2, "log");
    let create = ["service", "create", "syslog", "--port", "514/udp"];
    let publish = ["--publish", "5140:514/udp"];
    h1.weft(&[&create[..], &publish[..]].concat()).ok();
    lab.wait("its datagrams arrive", 2, || tallied(&mut log).is_some());
    // A withdrawn one does not continue either.
    h1.weft(&["service", "update", "syslog", "--no-publish"])
        .ok();
    let last = tallied(&mut log);
    h1.weft(&["service", "update", "syslog", "--publish", "5140:514/udp"])
        .ok();
    lab.wait("and arrive again", 2, || tallied(&mut log) > last);
}

#[test]
fn clients_of_a_host_that_dies_go_to_another_one() {
    let lab = Lab::new("failover");
    let [h1, h2, h3] = lab.trio();
    let mut logs = [syslog(&h2, "log-2"), syslog(&h3, "log-3")];
    let create = [
        "service", "create", "syslog", "--port", "514/udp", "--port", "80", "--json",
    ];
    let row = h1.weft(&create).json();
    let vip = row["vip"].as_str().unwrap();
    lab.wait("two backends", 10, || {
        let row = h1.weft(&["service", "inspect", "syslog", "--json"]).json();
        row["backends"].as_array().map(Vec::len) == Some(2)
    });
    let client = h1.serve("client", &[]);
    let _sender = client.spawn_tool(&h1, "sender", &["tick", &format!("{vip}:514"), "20"]);
    lab.wait("one of them gets it", 10, || {
        logs.iter_mut().any(|log| tallied(log).is_some())
    });
    let first = usize::from(tallied(&mut logs[0]).is_none());
    let (dies, lives) = ([&h2, &h3][first], 1 - first);
    dies.isolate();
    lab.wait("the other one gets it", 3, || {
        tallied(&mut logs[lives]).is_some()
    });
    logs[first].weft_run().signal(Signal::SIGKILL);
}

#[test]
fn connections_to_a_dead_host_are_reset() {
    let lab = Lab::new("reset");
    let [h1, h2, h3] = lab.trio();
    let backends = [h2.serve("two", &["web"]), h3.serve("three", &["web"])];
    let create = ["service", "create", "web", "--port", "80", "--json"];
    let row = h1.weft(&create).json();
    let vip = format!("{}:80", row["vip"].as_str().unwrap());
    let vip6 = format!("[{}]:80", row["vip6"].as_str().unwrap());
    lab.wait("two backends", 10, || {
        let row = h1.weft(&["service", "inspect", "web", "--json"]).json();
        row["backends"].as_array().map(Vec::len) == Some(2)
    });
    let client = h1.serve("client", &[]);
    let mut connection = client.spawn_tool(&h1, "held", &["hold", &vip]);
    connection.wait_for("ok 3 ", Duration::from_secs(10));
    let on_two = connection.stdout().contains(" two ");
    let dies = if on_two { &h2 } else { &h3 };
    let name = if on_two { "two " } else { "three " };
    // These clients send nothing that identifies them.
    let mut waiting = [&vip, &vip6].map(|vip| {
        let mut tries = (0..50).map(|_| client.spawn_tool(&h1, "waiting", &["linger", vip]));
        let found = tries.find_map(|mut one| {
            one.wait_for(" who", Duration::from_secs(10));
            one.stdout().starts_with(name).then_some(one)
        });
        found.expect("one in two is led there")
    });
    dies.isolate();
    // TCP alone would retry for a quarter of an hour.
    assert_eq!(connection.wait(Duration::from_secs(12)), 1);
    let error = connection.stderr();
    assert!(error.contains("reset"), "{error}");
    for one in &mut waiting {
        assert_eq!(one.wait(Duration::from_secs(5)), 1);
        assert!(one.stderr().contains("reset"), "{}", one.stderr());
    }
    let again = client.ask("tcp", &vip).ok();
    assert!(
        again.starts_with(if on_two { "three " } else { "two " }),
        "{again}"
    );
    drop(backends);
}
