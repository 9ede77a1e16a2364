//! A container's first network provides its default route and published ports, whatever networks it
//! joins later.

use std::time::{Duration, Instant};

use weft_lab::{Engine, Host, Lab, Spawned};

use super::docker::{Engines, address, is_published, reaches};
use crate::external::name_server;
use crate::labels::{servers_at, warns, words};

/// Interface of a container's default route.
fn leads_out(engine: &Engine, container: &str) -> String {
    let routes = engine.exec(container, &["ip", "route"]).ok();
    let default = routes.lines().find(|line| line.starts_with("default "));
    let words: Vec<&str> = default.unwrap_or_default().split(' ').collect();
    words.get(4).copied().unwrap_or_default().to_owned()
}

impl Engines {
    /// Answer to an external client at a host's port.
    fn answer_at(&self, host: &Host, port: u16) -> String {
        let to = format!("{}:{port}", host.v4());
        let ask = ["ask", "tcp", &to, "--wait", "1"];
        self.scene.outside.tool(&ask).stdout
    }

    /// The engine's network is the default route, and the port is open only on the container's own
    /// host.
    fn is_led_by_its_bridge(&self, container: &str, port: u16) {
        let what = format!("{container} answers at port {port}");
        self.scene.lab.wait(&what, 20, || {
            self.answer_at(&self.scene.h1, port).starts_with(container)
        });
        assert_eq!(self.answer_at(&self.scene.h2, port), "");
        let ports = self.on_h1.run(&["port", container]).ok();
        assert!(ports.contains(&port.to_string()), "{ports}");
    }
}

#[test]
fn the_first_bridge_network_keeps_ports_and_default_route() {
    let engines = Engines::new("docker-first", &[]);
    let (lab, on_h1) = (&engines.scene.lab, &engines.on_h1);
    engines.on_h2.serve("db", &["--network", "weft"]);
    // Engines prefer the network whose name sorts first.
    on_h1.run(&["network", "create", "zzz"]).ok();
    let all = [("web", "bridge", 8080), ("shop", "zzz", 8081)];
    for (name, network, port) in all {
        let publish = format!("{port}:80");
        on_h1.serve(name, &["--network", network, "-p", &publish]);
        let before = leads_out(on_h1, name);
        on_h1.run(&["network", "connect", "weft", name]).ok();
        assert_eq!(leads_out(on_h1, name), before);
        reaches(lab, (on_h1, name, "weft"), "db", "db");
        engines.is_led_by_its_bridge(name, port);
    }
    for (name, _, port) in all {
        on_h1.run(&["restart", "-t", "0", name]).ok();
        reaches(lab, (on_h1, name, "weft"), "db", "db");
        reaches(lab, (&engines.on_h2, "db", "weft"), name, name);
        engines.is_led_by_its_bridge(name, port);
    }
}

#[test]
fn ports_and_outside_names_work_after_a_container_leaves_its_bridge() {
    let engines = Engines::new("docker-leaves", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    let docker = |line: &str| on_h1.run(&words(line)).ok();
    let outside = scene.outside.v4();
    let record = format!("--host-record=outside.example,{outside}");
    let _server = name_server(&scene.lab, &scene.outside, &record);
    docker("network create side");
    let all = [
        ("plain", "side", 8080),
        ("web", "weft", 8081),
        ("shop", "weft", 8082),
    ];
    for (name, second, port) in all {
        on_h1.serve(name, &words(&format!("-p {port}:80 --dns {outside}")));
        docker(&format!("network connect {second} {name}"));
    }
    docker("restart -t 0 shop");

    for (name, second, port) in all {
        engines.is_led_by_its_bridge(name, port);
        docker(&format!("network disconnect bridge {name}"));
        match second {
            "weft" => is_published(scene, port, name),
            _ => engines.is_led_by_its_bridge(name, port),
        }
        scene.lab.wait("it reaches the outside by name", 20, || {
            on_h1
                .fetch(name, "outside.example")
                .stdout
                .starts_with("outside ")
        });
    }
}

#[test]
fn replicas_that_leave_their_bridges_share_their_port() {
    let engines = Engines::new("docker-both-leave", &[]);
    let (scene, both) = (&engines.scene, [&engines.on_h1, &engines.on_h2]);
    for engine in both {
        let name = engine.host().name();
        engine.serve(name, &words("-p 8080:80"));
        engine
            .run(&words(&format!("network connect --alias web weft {name}")))
            .ok();
    }
    reaches(
        &scene.lab,
        (both[0], "h1", "weft"),
        "h2.weft.internal",
        "h2",
    );
    reaches(
        &scene.lab,
        (both[1], "h2", "weft"),
        "h1.weft.internal",
        "h1",
    );

    for engine in both {
        engine
            .run(&["network", "disconnect", "bridge", engine.host().name()])
            .ok();
    }
    scene.lab.wait("both answer at one host", 20, || {
        servers_at(&scene.outside, &format!("{}:8080", scene.h1.v4())) == "h1 h2"
    });
}

#[test]
fn a_bridge_s_port_does_not_compete_with_the_cluster_s_since_docker_28() {
    let engines = Engines::new("docker-any-order", &[]);
    let on_h1 = &engines.on_h1;
    on_h1.run(&words("network create side")).ok();
    let at = engines.scene.h1.v4();
    on_h1.serve(
        "web",
        &words(&format!("--network side --network weft -p {at}:8080:80")),
    );
    engines
        .on_h2
        .serve("far", &words("--network weft -p 8080:80"));
    // The engine joins the networks in a random order.
    for _ in 0..8 {
        on_h1.run(&words("restart -t 0 web")).ok();
        assert!(on_h1.run(&words("port web")).ok().contains("8080"));
    }
}

#[test]
fn a_weft_network_that_came_first_keeps_ports_and_the_default_route() {
    let engines = Engines::new("docker-stays", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    on_h1.run(&["network", "create", "aaa"]).ok();
    on_h1.serve("web", &["--network", "weft", "-p", "8080:80"]);
    on_h1.run(&["network", "connect", "aaa", "web"]).ok();
    is_published(scene, 8080, "web");
    on_h1.run(&["restart", "-t", "0", "web"]).ok();
    is_published(scene, 8080, "web");
}

/// Passes requests to Docker. Those for the path LIST get the treatment RULE.
const PROXY: &str = "listen proxy
    bind unix@ROOT/run/proxy.sock
    timeout connect 1m
    timeout client 1m
    timeout server 1m
    tcp-request inspect-delay 6s
    tcp-request content accept if { req.len gt 0 } !{ req.payload(0,30) -m sub LIST }
    tcp-request content RULE
    server docker unix@ROOT/run/direct.sock
";

/// Puts [`PROXY`] between weft and Docker, until [`END_PROXY`].
fn proxy(lab: &Lab, engine: &Engine, list: &str, rule: &str) -> Spawned {
    let host = engine.host();
    let config = host.dir().join("haproxy.cfg");
    let text = PROXY.replace("ROOT", host.root().to_str().unwrap());
    std::fs::write(&config, text.replace("LIST", list).replace("RULE", rule)).unwrap();
    let proxy = host.spawn_in_network("proxy", &["haproxy", "-db", "-f", config.to_str().unwrap()]);
    lab.wait("the proxy listens", 10, || {
        host.run(&words("test -S /run/proxy.sock")).is_ok()
    });

    host.run(&words("ln /run/docker.sock /run/direct.sock"))
        .ok();
    host.run(&words("mv /run/proxy.sock /run/docker.sock")).ok();
    proxy
}

const END_PROXY: &str = "mv /run/direct.sock /run/docker.sock";
const DIRECT: &str = "docker -H unix:///run/direct.sock";

/// Starts a container in two networks, of which one is a new bridge, while weft gets this list late.
fn first_network_leads_out(lab: &str, list: &str, [first, second]: [&str; 2]) {
    let engines = Engines::new(lab, &[]);
    let (lab, on_h1) = (&engines.scene.lab, &engines.on_h1);
    let run = |line: &str| on_h1.host().run(&words(line));
    let _proxy = proxy(lab, on_h1, list, "accept if WAIT_END");
    let begin = Instant::now();
    let bridge = if first == "weft" { second } else { first };
    for line in [
        format!("network create {bridge}"),
        format!("create --name web --network {first} lab lab-tool serve --name web"),
        format!("network connect {second} web"),
        "start web".to_owned(),
    ] {
        run(&format!("{DIRECT} {line}")).ok();
    }
    assert!(begin.elapsed() >= Duration::from_secs(6), "nothing waited");
    run(END_PROXY).ok();

    assert_leads_out(on_h1, "web", first);
}

fn assert_leads_out(engine: &Engine, container: &str, network: &str) {
    let route = leads_out(engine, container);
    let addresses = engine.exec(container, &["ip", "address", "show", "dev", &route]);
    let addresses = addresses.ok();
    let own = address(engine, container, network);
    assert_eq!(addresses.matches("inet ").count(), 1, "{addresses}");
    assert!(addresses.contains(&format!("inet {own}/")), "{addresses}");
}

#[test]
fn the_first_network_keeps_the_route_if_docker_lists_containers_slowly() {
    first_network_leads_out("docker-slow-ps", "/containers/json", ["weft", "aaa"]);
}

#[test]
fn the_first_network_keeps_the_route_if_docker_lists_networks_slowly() {
    first_network_leads_out("docker-slow-ls", "/networks", ["zzz", "weft"]);
}

#[test]
fn a_start_fails_if_docker_lists_no_containers() {
    let engines = Engines::new("docker-no-ps", &[]);
    let (lab, on_h1) = (&engines.scene.lab, &engines.on_h1);
    let run = |line: &str| on_h1.host().run(&words(line));
    on_h1.run(&words("network create aaa")).ok();
    on_h1.serve("old", &words("--network weft"));
    on_h1.run(&words("stop -t 0 old")).ok();
    let create = "create --name new --network aaa lab lab-tool serve --name new";
    on_h1.run(&words(create)).ok();
    on_h1.run(&words("network connect weft new")).ok();

    let _proxy = proxy(lab, on_h1, "/containers/json", "reject if { req.len gt 0 }");
    for name in ["old", "new"] {
        let out = run(&format!("{DIRECT} start {name}"));
        assert!(!out.is_ok() && out.stderr.contains("docker ps -a"), "{out}");
    }
    run(END_PROXY).ok();

    on_h1.run(&words("start old")).ok();
    on_h1.run(&words("start new")).ok();
    assert_leads_out(on_h1, "new", "aaa");
}

#[test]
fn a_container_that_docker_leaves_without_a_gateway_is_reported() {
    let engines = Engines::new("docker-no-gateway", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    on_h1.run(&words("network create zzz")).ok();
    on_h1.serve("web", &words("--network zzz -p 8080:80"));
    on_h1.run(&words("network connect weft web")).ok();
    on_h1.run(&words("network disconnect zzz web")).ok();
    warns(&scene.lab, &scene.h1, "docker restart web");

    on_h1.run(&words("restart -t 0 web")).ok();
    is_published(scene, 8080, "web");
    scene.lab.wait("the warning ends", 20, || {
        !scene.h1.status().to_string().contains("gateway-lost")
    });
}

#[test]
fn a_bridge_with_ipv6_that_docker_prefers_is_reported() {
    let engines = Engines::new("docker-dual", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    for (name, bridge, port) in [("shop", "zzz", 8081), ("web", "aaa", 8080)] {
        let create = format!("network create --ipv6 --subnet fd00:{port}::/64 {bridge}");
        on_h1.run(&words(&create)).ok();
        on_h1.serve(name, &words(&format!("--network weft -p {port}:80")));
        on_h1.run(&["network", "connect", bridge, name]).ok();
    }
    is_published(scene, 8081, "shop");
    warns(
        &scene.lab,
        &scene.h1,
        "ports of container web are open on this host only",
    );
    assert!(!scene.h1.status().to_string().contains("container shop"));
}

#[test]
fn containers_of_a_macvlan_network_join_and_go_on_answering_everybody() {
    let engines = Engines::new("docker-macvlan", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    engines.on_h2.serve("db", &["--network", "weft"]);
    let create =
        "network create -d macvlan -o parent=eth0 --subnet 192.0.2.0/24 --gateway 192.0.2.1 lan";
    on_h1.run(&create.split(' ').collect::<Vec<_>>()).ok();
    on_h1.serve("web", &["--network", "lan", "--ip", "192.0.2.77"]);
    let answers = || {
        let ask = ["ask", "tcp", "192.0.2.77:80", "--wait", "1"];
        scene.outside.tool(&ask).stdout.starts_with("web ")
    };
    scene
        .lab
        .wait("it answers from beyond its subnet", 20, answers);
    on_h1.run(&["network", "connect", "weft", "web"]).ok();
    reaches(&scene.lab, (on_h1, "web", "weft"), "db", "db");
    reaches(&scene.lab, (&engines.on_h2, "db", "weft"), "web", "web");
    scene.lab.wait("it still answers", 20, answers);
    on_h1.run(&["restart", "-t", "0", "web"]).ok();
    reaches(&scene.lab, (on_h1, "web", "weft"), "db", "db");
    scene.lab.wait("it answers after a restart", 20, answers);
}
