//! Several networks: created on one host, used on all, and separated except for services; full ones
//! and removed ones.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use weft_lab::{Container, Host, Lab};

fn known_by_all(lab: &Lab, hosts: &[Host], name: &str) {
    lab.wait(&format!("all know network {name}"), 20, || {
        hosts.iter().all(|host| host.network(name).is_some())
    });
}

fn inside(row: &Value, container: &Container) -> bool {
    let net: ipnet::Ipv4Net = row["net"].as_str().unwrap().parse().unwrap();
    net.contains(&container.ip())
}

fn resolves(from: &Container, name: &str) -> Vec<String> {
    let args = [
        "dig",
        "+short",
        "+tries=2",
        "+time=2",
        &format!("{name}.weft.internal"),
    ];
    from.run(&args).ok().lines().map(str::to_owned).collect()
}

#[test]
fn networks_are_separated_except_for_services() {
    // systemd would restart the killed daemon.
    let lab = Lab::profiled_without("networks", &["systemd"]);
    let hosts = lab.trio();
    let [h1, h2, h3] = &hosts;
    // h2 joined later: it has no addresses for networks and gets some from the founder.
    let made = h2.weft(&["network", "create", "blue", "--json"]).json();
    assert_eq!(
        (made["size"].as_u64(), made["used"].as_u64()),
        (Some(4094), Some(0))
    );
    known_by_all(&lab, &hosts, "blue");
    let (b1, b3) = (h1.serve_in("blue", "b1"), h3.serve_in("blue", "b3"));
    let (d1, d2) = (h1.serve("d1", &[]), h2.serve("d2", &[]));
    assert!(inside(&made, &b1) && inside(&made, &b3) && !inside(&made, &d1));
    lab.wait("blue talks across hosts", 20, || {
        b1.pings(&b3.ip().to_string())
    });
    lab.wait("on IPv6 too", 20, || b3.pings(&b1.ip6().to_string()));
    lab.wait("default talks", 20, || d1.pings(&d2.ip().to_string()));
    for (from, to) in [(&d1, &b1), (&b1, &d1), (&d2, &b3), (&b3, &d1)] {
        assert!(
            !from.pings(&to.ip().to_string()),
            "{} reaches {}",
            from.name(),
            to.name()
        );
        assert!(
            !from.pings(&to.ip6().to_string()),
            "{} reaches {} on IPv6",
            from.name(),
            to.name()
        );
    }
    let refused = d1.ask("tcp", &format!("{}:80", b3.ip()));
    assert!(!refused.is_ok(), "{refused}");
    // Name lookups follow: each container sees its own network, a host sees all.
    lab.wait("b3 has its name in blue", 20, || {
        resolves(&b1, "b3") == [b3.ip().to_string()]
    });
    assert!(resolves(&d1, "b3").is_empty() && resolves(&b1, "d1").is_empty());
    assert!(
        h2.weft(&["dns", "lookup", "b3"])
            .ok()
            .contains(&b3.ip().to_string())
    );
    // The hosts themselves reach all containers, in both directions.
    for host in &hosts {
        for to in [&b1, &b3, &d1] {
            let ip = to.ip().to_string();
            lab.wait("a host reaches a container", 20, || {
                host.run(&["ping", "-c1", "-W2", &ip]).is_ok()
            });
        }
        let veth = host.overlay_ip().to_string();
        lab.wait("a container reaches a host", 20, || b1.pings(&veth));
    }
    // A service whose backends are in one network is available to all.
    let create = [
        "service",
        "create",
        "b3",
        "--port",
        "80",
        "--publish",
        "8080:80",
        "--json",
    ];
    let vip = h1.weft(&create).json()["vip"].as_str().unwrap().to_owned();
    for from in [&d1, &d2, &b1] {
        lab.wait("the VIP answers in every network", 20, || {
            from.ask("tcp", &format!("{vip}:80"))
                .stdout
                .starts_with("b3 ")
        });
        lab.wait("and its name", 20, || resolves(from, "b3") == [vip.clone()]);
    }
    for host in &hosts {
        let to = format!("{}:8080", host.v4());
        lab.wait("the published port answers", 20, || {
            d1.ask("tcp", &to).stdout.starts_with("b3 ")
        });
    }
    assert!(!d1.pings(&b3.ip().to_string()), "still not straight");
    // A restart changes none of this.
    h1.kill9();
    assert!(!d1.pings(&b1.ip().to_string()), "nor without the daemon");
    h1.up(&[]);
    lab.wait_members(&hosts);
    known_by_all(&lab, &hosts, "blue");
    lab.wait("blue still talks", 20, || b1.pings(&b3.ip().to_string()));
    assert!(!d1.pings(&b1.ip().to_string()));
    let late = h1.serve_in("blue", "late");
    assert!(inside(&made, &late));
}

#[test]
fn nothing_enters_or_leaves_an_internal_network() {
    let lab = Lab::profiled("internal");
    let [h1, h2] = lab.pair();
    let outside = lab.client("outside", &lab.subnet("o"));
    let made = h2.weft(&["network", "create", "back", "--internal", "--json"]);
    assert_eq!(made.json()["internal"], true);
    known_by_all(&lab, &[h1.clone(), h2.clone()], "back");
    let (db, job) = (h1.serve_in("back", "db"), h2.serve_in("back", "job"));
    let web = h2.serve("web", &[]);
    for to in [job.ip().to_string(), job.ip6().to_string(), "db".to_owned()] {
        lab.wait("its containers reach each other", 20, || db.pings(&to));
    }
    let far = outside.v4().to_string();
    lab.wait("other containers get out", 20, || web.pings(&far));
    let closed = [
        (&web, db.ip().to_string()),
        (&db, web.ip().to_string()),
        (&db, web.ip6().to_string()),
        (&db, far),
        (&db, outside.v6().to_string()),
        (&db, h2.overlay_ip().to_string()),
        (&db, h1.v4().to_string()),
    ];
    for (from, to) in closed {
        assert!(!from.pings(&to), "{} reaches {to}", from.name());
    }
    // Names of the cluster are answered. No others are looked up, since data could leave in them.
    assert_eq!(resolves(&db, "job"), [job.ip().to_string()]);
    let other = db.run(&["dig", "+tries=1", "+time=2", "secret.example.com"]);
    assert!(other.stdout.contains("status: REFUSED"), "{other}");
    // A service's name leads its clients in the network to the containers, and nobody else there.
    h1.publish("db");
    lab.wait("the service is found inside", 20, || {
        resolves(&job, "db") == [db.ip().to_string()]
    });
    for host in [&h1, &h2] {
        let to = format!("{}:8080", host.v4());
        assert!(!outside.tool(&["ask", "tcp", &to, "--wait", "1"]).is_ok());
    }
    let url = ["curl", "-sS", "--max-time", "3", "http://db/"];
    assert!(!web.run(&url).is_ok());
    let why = h2.weft(&["why", "web", "db:80"]);
    assert!(why.stdout.contains("network back is internal"), "{why}");
    let publish = ["run", "--network", "back", "-p", "9090:80", "--", "true"];
    let refused = h1.weft(&publish);
    assert!(refused.stderr.contains("can't publish ports"), "{refused}");
}

#[test]
fn internal_network_admits_only_its_own_host_without_a_rule() {
    let lab = Lab::new("internal-hosts");
    let [h1, h2] = lab.pair();
    h1.weft(&["network", "create", "back", "--internal"]).ok();
    known_by_all(&lab, &[h1.clone(), h2.clone()], "back");
    let (db, web) = (h1.serve_in("back", "db"), h1.serve("web", &[]));
    let reaches = |host: &Host, to: &str| host.tool(&["ask", "tcp", to, "--wait", "1"]).is_ok();
    let addresses = [format!("{}:80", db.ip()), format!("[{}]:80", db.ip6())];

    lab.wait("h2 reaches other networks", 20, || {
        reaches(&h2, &format!("{}:80", web.ip()))
    });
    for to in &addresses {
        lab.wait("its own host reaches db", 20, || reaches(&h1, to));
        assert!(!reaches(&h2, to), "{to}");
    }

    let allow = "weft policy allow @host/h2 db:80";
    let why = h2.weft(&["why", &h2.overlay_ip().to_string(), &addresses[0]]);
    assert!(why.stdout.contains(allow), "{why}");
    h2.paste(allow).ok();
    for to in &addresses {
        lab.wait("the rule admits h2", 20, || reaches(&h2, to));
    }
    assert!(!web.ask("tcp", &addresses[0]).is_ok());
    h2.weft(&["policy", "rm", "@host/h2", "db:80"]).ok();
    assert!(!reaches(&h2, &addresses[0]));

    let cache = h1.serve_with(
        "cache",
        &["--network", "back", "--allow-from", "@host/*:80"],
    );
    lab.wait("the label admits h2", 20, || {
        reaches(&h2, &format!("{}:80", cache.ip()))
    });
    assert!(!h1.status().to_string().contains("access-ended"));
}

#[test]
fn namesakes_share_a_port_only_within_their_network() {
    let lab = Lab::new("namesake-ports");
    let [h1, h2] = lab.pair();
    h1.weft(&["network", "create", "blue"]).ok();
    known_by_all(&lab, &[h1.clone(), h2.clone()], "blue");
    let start = |host: &Host, name: &str, network: &str| {
        host.serve_with(
            name,
            &["--name", "db", "--network", network, "-p", "8080:80"],
        )
    };
    let servers = |host: &Host| -> BTreeSet<String> {
        (0..30)
            .map(|_| crate::ports::server(host, "tcp", "127.0.0.1:8080"))
            .collect()
    };
    let are = |host: &Host, wanted: &[&str]| servers(host).iter().eq(wanted);

    let _all = [
        start(&h1, "one", "blue"),
        start(&h1, "two", "blue"),
        start(&h2, "other", "default"),
    ];
    lab.wait("h1 knows the namesake", 20, || {
        h1.weft(&["ps"]).ok().contains("other")
    });
    lab.wait("blue's containers share the port", 20, || {
        are(&h1, &["one", "two"])
    });
    lab.wait("h2 serves only its own", 20, || are(&h2, &["other"]));

    let refused = h1.weft(&["run", "--name", "db", "-p", "8080:80", "--", "true"]);
    assert!(refused.stderr.contains("already published"), "{refused}");
}

#[test]
fn networks_are_created_filled_and_removed() {
    // Idle containers would fill the networks.
    let lab = Lab::profiled_without("small-nets", &["crowded"]);
    let hosts = [("h1", lab.subnet("a")), ("h2", lab.subnet("b"))].map(|(n, s)| lab.host(n, &s));
    let [h1, h2] = &hosts;
    h1.up(&["--range", "10.9.0.0/22"]);
    h2.join(h1);
    lab.wait_members(&hosts);
    for (args, output) in [
        (["--size", "20"], "is a /26 to a /30, not a /20"),
        (
            ["--subnet", "192.168.7.0/26"],
            "not in this cluster's range, 10.9.0.0/22",
        ),
        (["--subnet", "10.9.1.7/28"], "did you mean 10.9.1.0/28?"),
        (["--subnet", "10.9.0.0/26"], "overlaps network \"default\""),
        (
            ["--subnet", "10.9.3.192/26"],
            "overlaps the services' virtual addresses",
        ),
    ] {
        let text = h2
            .weft(&[&["network", "create", "x"], &args[..]].concat())
            .fails_with(1);
        assert!(text.contains(output), "{text}");
    }
    h2.weft(&["network", "create", "tiny", "--subnet", "10.9.1.0/29"])
        .ok();
    let text = h2.weft(&["network", "create", "tiny"]).fails_with(1);
    assert!(
        text.contains("the network \"tiny\" already exists"),
        "{text}"
    );
    known_by_all(&lab, &hosts, "tiny");
    let mut boxes: Vec<Container> = (0..5)
        .map(|n| hosts[n % 2].serve_in("tiny", &format!("t{n}")))
        .collect();
    let full = |host: &Host| {
        host.weft(&["status"])
            .ok()
            .contains("network \"tiny\" (10.9.1.0/29) is nearly full")
    };
    lab.wait("people are warned", 20, || full(h1) && full(h2));
    assert!(h1.weft(&["network", "ls"]).ok().contains("5 of 6"));
    boxes.push(h2.serve_in("tiny", "t5"));
    let text = h1
        .weft(&["run", "--network", "tiny", "--", "true"])
        .fails_with(1);
    assert!(
        text.contains(
            "network \"tiny\" (10.9.1.0/29) is full: all its 6 addresses are in use; detach"
        ),
        "{text}"
    );
    let text = h1.weft(&["network", "rm", "tiny"]).fails_with(1);
    assert!(
        text.contains("is in use by") && text.contains("1 more; detach"),
        "{text}"
    );
    let text = h1.weft(&["network", "rm", "default"]).fails_with(1);
    assert!(text.contains("can't be removed"), "{text}");
    drop(boxes);
    lab.wait("nothing is in it any more", 20, || {
        h1.network("tiny").is_some_and(|row| row["used"] == 0)
    });
    lab.wait("the warning is over", 20, || !full(h1) && !full(h2));
    h1.weft(&["network", "rm", "tiny"]).ok();
    lab.wait("it is gone everywhere", 20, || h2.network("tiny").is_none());
    let text = h2
        .weft(&["run", "--network", "tiny", "--", "true"])
        .fails_with(1);
    assert!(text.contains("there is no network \"tiny\""), "{text}");
    let text = h2.weft(&["network", "rm", "tiny"]).fails_with(1);
    assert!(text.contains("there is no network \"tiny\""), "{text}");
}

#[test]
fn a_runtime_attaches_to_a_network_by_its_configuration() {
    let lab = Lab::profiled("cni-nets");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    let add = |network: &str, id: &str| {
        let netns = format!("{}-{id}", host.netns().name());
        host.run(&["ip", "netns", "add", &netns]).ok();
        let config =
            json!({"cniVersion": "1.1.0", "name": "weft", "type": "weft-cni", "network": network});
        let path = format!("/run/netns/{netns}");
        let env = [
            ("CNI_COMMAND", "ADD"),
            ("CNI_CONTAINERID", id),
            ("CNI_NETNS", &path),
            ("CNI_IFNAME", "eth0"),
            ("CNI_PATH", "/nowhere"),
        ];
        let out = host.run_env(
            &env,
            &[&Host::binary("weft-cni")],
            config.to_string().as_bytes(),
        );
        (netns, out)
    };
    let (blue, out) = add("blue", "c1");
    assert!(
        !out.is_ok() && out.stdout.contains("there is no network"),
        "{out}"
    );
    host.run(&["ip", "netns", "del", &blue]).ok();
    host.weft(&["network", "create", "blue", "--size", "/16"])
        .ok();
    let (_, out) = add("blue", "c2");
    let ip = out.json()["ips"][0]["address"].as_str().unwrap().to_owned();
    let row = host.network("blue").unwrap();
    let net: ipnet::Ipv4Net = row["net"].as_str().unwrap().parse().unwrap();
    assert!(
        net.contains(&ip.parse::<ipnet::Ipv4Net>().unwrap().addr()),
        "{ip} is not in {net}"
    );
    let (default, out) = add("default", "c3");
    out.ok();
    let ping = |from: &str| {
        host.run(&[
            "ip",
            "netns",
            "exec",
            from,
            "ping",
            "-c1",
            "-W1",
            ip.trim_end_matches("/32"),
        ])
    };
    assert!(!ping(&default).is_ok(), "from another network");
}
