//! A container's first network provides its default route and published ports, whatever networks it
//! joins later.

use weft_lab::{Engine, Host};

use super::docker::{Engines, is_published, reaches};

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
    // weft takes over from a network that the container leaves.
    let leave = ["network", "disconnect", "bridge", "web"];
    on_h1.run(&leave).ok();
    let outside = engines.scene.outside.v4().to_string();
    lab.wait("it reaches the outside", 20, || {
        on_h1.fetch("web", &outside).stdout.starts_with("outside ")
    });
    on_h1.run(&["restart", "-t", "0", "web"]).ok();
    is_published(&engines.scene, 8080, "web");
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
    assert!(answers());
    on_h1.run(&["restart", "-t", "0", "web"]).ok();
    reaches(&scene.lab, (on_h1, "web", "weft"), "db", "db");
    scene.lab.wait("it answers after a restart", 20, answers);
}
