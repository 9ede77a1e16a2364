//! Choice of a service's backend for a connection: by client, by weight, or the nearest one.

use std::collections::{BTreeMap, BTreeSet};

use weft_lab::{Container, Host, Lab, Link, Out};

use crate::ports::{leads_to, server};

fn service(host: &Host, words: &[&str]) {
    let create = [
        "service", "create", "web", "--port", "80", "--port", "80/udp",
    ];
    let publish = ["--publish", "8080:80", "--publish", "8080:80/udp"];
    host.weft(&[&create[..], &publish, words].concat()).ok();
}

fn wait_backends(lab: &Lab, hosts: &[Host], count: usize) {
    lab.wait("every host knows all backends", 20, || {
        hosts.iter().all(|host| {
            let row = host.weft(&["service", "inspect", "web", "--json"]).json();
            row["backends"].as_array().map(Vec::len) == Some(count)
        })
    });
}

fn who(answer: Out) -> String {
    let answer = answer.ok();
    answer.split(' ').next().unwrap_or_default().to_owned()
}

/// Counts the answers of each backend over this many connections.
fn answers(times: usize, mut ask: impl FnMut() -> Out) -> BTreeMap<String, usize> {
    let mut found = BTreeMap::new();
    for _ in 0..times {
        *found.entry(who(ask())).or_default() += 1;
    }
    found
}

fn names(found: &BTreeMap<String, usize>) -> Vec<&str> {
    found.keys().map(String::as_str).collect()
}

#[test]
fn removing_a_backend_moves_only_its_own_clients() {
    let lab = Lab::profiled("affinity");
    let hosts = lab.trio();
    let subnet = lab.subnet("o");
    let outside = lab.client("outside", &subnet);
    let [a, b, c, _] = outside.v4().octets();
    let clients: Vec<String> = (100..130)
        .map(|last| format!("{a}.{b}.{c}.{last}"))
        .collect();
    for client in &clients {
        outside
            .run(&["ip", "addr", "add", &format!("{client}/24"), "dev", "eth0"])
            .ok();
    }
    let mut boxes: Vec<Container> = Vec::new();
    for (host, name) in hosts.iter().zip(["x", "y", "z"]) {
        boxes.push(host.serve(name, &["web"]));
    }
    service(&hosts[0], &["--affinity", "10m"]);
    wait_backends(&lab, &hosts, 3);
    let ask = |proto: &str, host: &Host, client: &str| {
        let (to, from) = (format!("{}:8080", host.v4()), format!("{client}:0"));
        outside.tool(&["ask", proto, &to, "--from", &from])
    };
    let led = |host: &Host| -> BTreeMap<&String, String> {
        clients
            .iter()
            .map(|client| (client, who(ask("tcp", host, client))))
            .collect()
    };
    let before = led(&hosts[0]);
    let used: BTreeSet<&String> = before.values().collect();
    assert_eq!(used.len(), 3, "{before:?}");
    assert_eq!(led(&hosts[1]), before, "by another host");
    for (client, backend) in before.iter().take(5) {
        for _ in 0..4 {
            assert_eq!(
                who(ask("udp", &hosts[0], client)),
                *backend,
                "at another port"
            );
        }
    }
    // Adding backends does not move existing clients.
    let late = hosts[0].serve("late", &["web"]);
    wait_backends(&lab, &hosts, 4);
    assert_eq!(led(&hosts[0]), before);
    hosts[0].weft(&["restart"]).ok();
    wait_backends(&lab, &hosts, 4);
    assert_eq!(led(&hosts[0]), before, "after a restart");
    // Only the clients of a removed backend move to others.
    boxes.remove(0).stop();
    wait_backends(&lab, &hosts, 3);
    let after = led(&hosts[0]);
    for (client, backend) in &before {
        match backend.as_str() {
            "x" => assert_ne!(after[client], "x"),
            _ => assert_eq!(after[client], *backend, "{client}"),
        }
    }
    // Without the option each connection may go to any backend.
    hosts[2]
        .weft(&["service", "update", "web", "--no-affinity"])
        .ok();
    lab.wait("one client reaches all", 20, || {
        answers(20, || ask("tcp", &hosts[2], &clients[0])).len() == 3
    });
    late.stop();
}

#[test]
fn backends_get_the_shares_that_the_service_or_their_label_says() {
    let lab = Lab::profiled("shares");
    let hosts = lab.two();
    lab.cluster(&hosts);
    let outside = lab.client("outside", &lab.subnet("o"));
    let _main = hosts[0].serve("main", &["web"]);
    let canary = ["--name", "web", "--label", "weft.weight=0"];
    let _canary = hosts[1].serve_with("canary", &canary);
    service(&hosts[0], &[]);
    wait_backends(&lab, &hosts, 2);
    let to = format!("{}:8080", hosts[1].v4());
    leads_to(&lab, &outside, &to, "main");
    // A host that stalls counts as silent, and its backend gets no connections meanwhile.
    let count = |times: usize, name: &str| {
        let all = (0..times).map(|_| server(&outside, "tcp", &to));
        all.filter(|server| server == name).count()
    };
    let only = |name: &str| lab.wait(name, 10, || count(100, name) == 100);
    only("main");
    let update = |words: &[&str]| {
        hosts[1]
            .weft(&[&["service", "update", "web"], words].concat())
            .ok();
    };
    update(&["--weight", "main=9", "--weight", "canary=1"]);
    lab.wait("canary gets its share", 10, || {
        (2..=70).contains(&count(200, "canary"))
    });
    let row = hosts[0].weft(&["service", "inspect", "web"]).ok();
    assert!(row.contains("share 9") && row.contains("canary=1"), "{row}");
    update(&["--weight", "main=0", "--weight", "canary=1"]);
    only("canary");
    update(&["--no-weight"]);
    only("main");
}

#[test]
fn prefer_uses_nearby_backends_first() {
    let lab = Lab::new("near");
    let (here, there) = (lab.subnet("a"), lab.subnet("b"));
    let hosts = [
        lab.host("h1", &here),
        lab.host("h2", &there),
        lab.host("h3", &here),
    ];
    // The subnets suggest the opposite of the round trips.
    let _far = hosts[2].behind(Link::clean(40, 100));
    lab.cluster(&hosts);
    let [h1, h2, h3] = &hosts;
    let [one, two, three] = hosts
        .each_ref()
        .map(|host| host.serve(&format!("c-{}", host.name()), &[]));
    let (y, _z) = (h2.serve("y", &["web"]), h3.serve("z", &["web"]));
    service(h1, &["--prefer", "near"]);
    wait_backends(&lab, &hosts, 2);
    let vip = h1.weft(&["service", "inspect", "web", "--json"]).json()["vip"].clone();
    let to = format!("{}:80", vip.as_str().unwrap());
    let led = |client: &Container| answers(15, || client.ask("tcp", &to));
    for (client, near) in [(&one, "y"), (&two, "y"), (&three, "z")] {
        lab.wait(
            &format!("{} reaches {near} alone", client.name()),
            60,
            || names(&led(client)) == [near],
        );
    }
    // Backends on the client's own host only; a client without one reaches all.
    h3.weft(&["service", "update", "web", "--prefer", "local"])
        .ok();
    lab.wait("h1 has none of its own", 20, || {
        names(&led(&one)) == ["y", "z"]
    });
    assert_eq!(names(&led(&two)), ["y"]);
    let x = h1.serve("x", &["web"]);
    lab.wait("its own comes first", 20, || names(&led(&one)) == ["x"]);
    // When it is drained, the others take over, and no client is refused.
    h1.weft(&["service", "drain", "web"]).ok();
    assert_eq!(names(&led(&one)), ["y", "z"]);
    y.stop();
    lab.wait("h2 goes on with what is left", 20, || {
        names(&led(&two)) == ["z"]
    });
    x.stop();
}
