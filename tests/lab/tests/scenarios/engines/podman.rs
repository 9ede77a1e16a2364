//! Podman with weft as its network driver, and the units of `examples/quadlet`.

use std::path::Path;

use weft_lab::{Container, Engine, Host, Lab, assert_no_warning};

/// Two hosts in a cluster; the first has podman with the driver.
fn scene(name: &str) -> (Lab, [Host; 2], Engine) {
    let lab = Lab::new(name);
    let hosts = lab.two();
    let podman = with_driver(&hosts[0]);
    lab.cluster(&hosts);
    (lab, hosts, podman)
}

fn with_driver(host: &Host) -> Engine {
    let podman = Engine::podman(host);
    host.weft(&["install"]).ok();
    // Directory that the driver searches by default: the process that cleans up after a container
    // has another environment.
    let run_dir = host.run_dir();
    let link = ["ln", "-s", run_dir.to_str().unwrap(), "/run/weft"];
    host.run(&link).ok();
    podman
}

/// Answer of a server there: its name, and the client's address.
fn gets(client: &Container, from: &str) -> String {
    let url = format!("http://{from}/");
    let get = ["curl", "-sS", "--max-time", "3", &url];
    client.run(&get).stdout
}

fn make_network(podman: &Engine, name: &str) {
    podman.run(&["network", "create", "-d", "weft", name]).ok();
}

#[test]
fn labels_of_containers_that_join_by_netavark_select_them() {
    let (lab, [_h1, h2], podman) = scene("netavark-labels");
    make_network(&podman, "weft");
    podman.serve("web", &["--network", "weft", "--label", "tier=front"]);
    h2.weft(&[
        "service",
        "create",
        "shop",
        "--port",
        "80",
        "--select",
        "tier=front",
    ])
    .ok();
    let client = h2.serve("client", &[]);
    lab.wait("the service selects it", 20, || {
        gets(&client, "shop").starts_with("web ")
    });
}

#[test]
fn containers_join_by_netavark_with_names_ports_and_address() {
    let (lab, [h1, h2], podman) = scene("netavark");
    make_network(&podman, "weft");
    let b = h2.serve("b", &[]);
    let flags = [
        "--network",
        "weft:alias=shop_front,ip=10.32.0.88",
        "-p",
        "8080:80",
    ];
    podman.serve("shop_web_1", &flags);
    for name in ["shop-web-1", "shop-front", "10.32.0.88"] {
        lab.wait(name, 20, || gets(&b, name).starts_with("shop_web_1 "));
    }
    let found = podman.fetch("shop_web_1", "b").stdout;
    assert!(found.starts_with("b "), "{found}");
    let answer = podman.fetch("shop_web_1", &b.ip().to_string()).stdout;
    assert!(answer.starts_with("b 10.32.0.88 "), "{answer}");
    let ports_answer = || {
        [&h1, &h2].iter().all(|host| {
            let answer = h2
                .tool(&["ask", "tcp", &format!("{}:8080", host.v4())])
                .stdout;
            answer.starts_with("shop_web_1 ")
        })
    };
    lab.wait("its port is open on both hosts", 20, ports_answer);
    let seen = h2
        .tool(&["ask", "tcp", &format!("{}:8080", h1.v4())])
        .stdout;
    assert!(
        seen.contains(&h2.v4().to_string()),
        "the client's own address: {seen}"
    );

    podman.run(&["restart", "-t", "0", "shop_web_1"]).ok();
    lab.wait("after a restart, at the same address", 20, || {
        gets(&b, "10.32.0.88").starts_with("shop_web_1 ") && ports_answer()
    });
    podman.run(&["rm", "-f", "-t", "0", "shop_web_1"]).ok();
    let left = h1.weft(&["ps", "--json"]).json().to_string();
    assert!(!left.contains("10.32.0.88"), "{left}");
    assert_no_warning(&h1.status());
}

#[test]
fn a_container_in_two_networks_by_netavark_is_reached_in_both() {
    let (lab, [h1, h2], podman) = scene("netavark2");
    make_network(&podman, "weft");
    make_network(&podman, "blue");
    let plain = h2.serve("plain", &[]);
    let blue = h2.serve_in("blue", "blue");
    podman.serve("both", &["--network", "weft", "--network", "blue"]);
    lab.wait("each finds it by its name", 20, || {
        let finds = |by: &Container| gets(by, "both").starts_with("both ");
        finds(&plain) && finds(&blue)
    });
    for other in [&plain, &blue] {
        let answer = podman.fetch("both", other.name()).stdout;
        assert!(answer.starts_with(other.name()), "{answer}");
    }
    let refused = podman.run(&[
        "network",
        "create",
        "-d",
        "weft",
        "--subnet",
        "10.9.0.0/24",
        "x",
    ]);
    assert!(refused.stderr.contains("weft network create"), "{refused}");
    podman.run(&["rm", "-f", "-t", "0", "both"]).ok();
    assert!(!h1.weft(&["ps"]).ok().contains("both"));
}

#[test]
fn options_name_allowed_clients_and_limits_by_netavark() {
    let (lab, [h1, h2], podman) = scene("netavark6");
    make_network(&podman, "weft");
    h1.weft(&["policy", "enforce", "default"]).ok();
    let [web, job, other] = ["web", "job", "other"].map(|name| h2.serve(name, &[]));
    let options = "weft:weft.allow-from=web:80 job,weft.limit-egress=40mbit";
    podman.serve("db", &["--network", options]);
    let rows = h1.weft(&["ps", "--json"]).json();
    let mut rows = rows.as_array().unwrap().iter();
    let row = rows.find(|row| row["names"][0] == "db").unwrap();
    assert_eq!(row["limits"]["egress"], 40_000_000, "{row}");
    for client in [&web, &job] {
        lab.wait("the option allows it", 20, || {
            gets(client, "db").starts_with("db ")
        });
    }
    assert_eq!(gets(&other, "db"), "");
    let invalid = "weft:weft.allow-from=web:http";
    let refused = podman.run(&["run", "--rm", "--network", invalid, "lab", "true"]);
    assert!(refused.stderr.contains("is no port"), "{refused}");
}

/// Podman sets up the two networks, and lists their name servers, in a random order.
#[test]
fn a_container_beside_one_of_podman_s_networks_by_netavark_uses_both() {
    let (lab, [h1, h2], podman) = scene("netavark5");
    make_network(&podman, "weft");
    podman.run(&["network", "create", "back"]).ok();
    let b = h2.serve("b", &[]);
    podman.serve("cache", &["--network", "back"]);
    let flags = ["--network", "back", "--network", "weft", "-p", "8080:80"];
    podman.serve("web", &flags);
    for _ in 0..5 {
        lab.wait("it is reached by name, and at both hosts", 20, || {
            let answers = |host: &Host| {
                let ask = ["ask", "tcp", &format!("{}:8080", host.v4()), "--wait", "1"];
                h2.tool(&ask).stdout.starts_with("web ")
            };
            answers(&h1) && answers(&h2) && gets(&b, "web").starts_with("web ")
        });
        for other in ["b", "cache"] {
            let answer = podman.fetch("web", other);
            assert!(answer.stdout.starts_with(other), "{answer}");
        }
        podman.run(&["restart", "-t", "0", "web"]).ok();
    }
}

#[test]
fn containers_of_one_name_share_a_port_by_netavark() {
    let lab = Lab::new("netavark3");
    let hosts = lab.two();
    let engines = [&hosts[0], &hosts[1]].map(with_driver);
    lab.cluster(&hosts);
    for engine in &engines {
        make_network(engine, "weft");
        engine.serve("web", &["--network", "weft", "-p", "8080:80"]);
    }
    let answers = |engine: &Engine| {
        let at = format!("{}:8080", engine.host().v4());
        let asks = [&hosts[0], &hosts[1]].map(|host| host.tool(&["ask", "tcp", &at]).stdout);
        asks.iter().all(|answer| answer.starts_with("web "))
    };
    lab.wait("every host answers every host", 20, || {
        engines.iter().all(answers)
    });
    engines[0].run(&["rm", "-f", "-t", "0", "web"]).ok();
    lab.wait("the other container answers for all", 20, || {
        engines.iter().all(answers)
    });
    let again = ["--network", "weft", "-p", "8080:80"];
    engines[0].serve("web", &again);
    lab.wait("and once more both do", 20, || engines.iter().all(answers));
}

#[test]
fn a_container_keeps_its_network_when_podman_reloads_it_by_netavark() {
    let (lab, [_, h2], podman) = scene("netavark4");
    make_network(&podman, "weft");
    podman.serve("web", &["--network", "weft"]);
    let b = h2.serve("b", &[]);
    let answers = || gets(&b, "web").starts_with("web ");
    lab.wait("it answers", 20, answers);
    let address = ["exec", "web", "cat", "/sys/class/net/eth0/address"];
    let mac = podman.run(&address).ok();
    podman.run(&["network", "reload", "web"]).ok();
    assert_eq!(podman.run(&address).ok(), mac);
    lab.wait("it answers again", 20, answers);
}

/// As installed by the package podman-docker.
#[test]
fn podman_in_docker_s_place_keeps_its_networks_by_netavark() {
    let lab = Lab::new("podman-docker");
    let hosts = lab.two();
    let podman = with_driver(&hosts[0]);
    let serve = |name: &str, socket: &str| {
        let at = format!("unix://{socket}");
        let service = hosts[0].spawn(name, &["podman", "system", "service", "--time=0", &at]);
        let ping = ["curl", "-sS", "--unix-socket", socket, "http://d/_ping"];
        lab.wait("podman's service answers", 20, || {
            hosts[0].run(&ping).is_ok()
        });
        service
    };
    hosts[0].run(&["mkdir", "-p", "/run/podman"]).ok();
    let linked = serve("linked", "/run/podman/podman.sock");
    hosts[0]
        .run(&["ln", "-s", "/run/podman/podman.sock", "/run/docker.sock"])
        .ok();
    lab.cluster(&hosts);
    make_network(&podman, "weft");
    podman.serve("web", &["--network", "weft"]);
    let b = hosts[1].serve("b", &[]);
    let is_left_alone = || {
        // The daemon looks for an engine when it starts.
        hosts[0].weft(&["restart"]).ok();
        lab.wait("web answers", 20, || gets(&b, "web").starts_with("web "));
        hosts[0].weft(&["network", "create", "blue"]);
        let is_touched = || {
            let listed = podman.run(&["network", "ls", "--format", "{{.Name}}"]).ok();
            !listed.lines().eq(["podman", "weft"])
        };
        assert!(!lab.becomes_true(1, is_touched));
        assert_no_warning(&hosts[0].status());
    };
    is_left_alone();
    drop(linked);
    hosts[0].run(&["rm", "/run/docker.sock"]).ok();
    let _itself = serve("itself", "/run/docker.sock");
    is_left_alone();
}

/// Commands that systemd would run, from the units that podman's generator creates.
#[test]
fn the_quadlet_units_start_a_server_by_netavark() {
    let (lab, [h1, h2], podman) = scene("quadlet");
    let examples = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/quadlet");
    let units = h1.dir().join("quadlet");
    std::fs::create_dir(&units).unwrap();
    for unit in ["weft.network", "web.container"] {
        std::fs::copy(Path::new(examples).join(unit), units.join(unit)).unwrap();
    }
    let serve = r#"CMD ["lab-tool", "serve", "--name", "web"]"#;
    podman
        .run(&["create", "--name", "made", "lab", "true"])
        .ok();
    podman
        .run(&["commit", "--change", serve, "made", "localhost/web"])
        .ok();
    let dirs = format!("QUADLET_UNIT_DIRS={}", units.to_str().unwrap());
    let generator = "/usr/libexec/podman/quadlet";
    let made = h1.run(&["env", &dirs, generator, "-dryrun"]).ok();
    let starts: Vec<&str> = made
        .lines()
        .filter_map(|l| l.strip_prefix("ExecStart="))
        .collect();
    assert_eq!(starts.len(), 2, "{made}");
    // The network must exist before its containers.
    let (network, server): (Vec<_>, Vec<_>) = starts
        .into_iter()
        .partition(|start| start.contains("network create"));
    for start in network.into_iter().chain(server) {
        let start = start.replace("%t", "/run").replace("%N", "web");
        // These two require systemd.
        let start = start
            .replace("--cgroups=split", "")
            .replace("--sdnotify=conmon", "");
        h1.run(&["sh", "-c", &start]).ok();
    }
    lab.wait("the other host's port leads to it", 20, || {
        let ask = ["ask", "tcp", &format!("{}:8080", h2.v4())];
        h2.tool(&ask).stdout.starts_with("web ")
    });
}
