//! An engine's own networks keep working beside weft, and the other way round.

use weft_lab::{Container, Engine, Snapshot, Spawned, assert_no_warning, wait_for_answers};

use crate::firewalls::Scene;

/// A container `old` on the engine's own network, published on port 9090 of the host.
struct Old<'a> {
    scene: &'a Scene,
    engine: &'a Engine,
}

impl<'a> Old<'a> {
    fn start(scene: &'a Scene, engine: &'a Engine) -> Self {
        engine.serve("old", &["--restart", "always", "-p", "9090:80"]);
        Self { scene, engine }
    }

    /// New connections to its port, and from it to the outside.
    fn is_open(&self) {
        let Scene {
            lab, h1, outside, ..
        } = self.scene;
        let (host, there) = (h1.v4().to_string(), outside.v4().to_string());
        lab.wait("its port answers", 20, || {
            let ask = ["ask", "tcp", &format!("{host}:9090"), "--wait", "1"];
            outside.tool(&ask).stdout.starts_with("old ")
        });
        lab.wait("it reaches the outside", 20, || {
            let answer = self.engine.fetch("old", &there).stdout;
            answer.starts_with(&format!("outside {host} "))
        });
    }

    /// It and weft's containers reach each other by their published ports.
    fn speaks_with(&self, web: &Container) {
        let host = self.scene.h1.v4();
        let lab = &self.scene.lab;
        lab.wait("it reaches weft's published port", 20, || {
            let answer = self.engine.fetch("old", &format!("{host}:8080")).stdout;
            answer.starts_with("web ")
        });
        lab.wait("weft's container reaches its port", 20, || {
            let ask = ["ask", "tcp", &format!("{host}:9090"), "--wait", "1"];
            web.tool(&ask).stdout.starts_with("old ")
        });
    }

    /// An external connection through its port.
    fn hold(&self) -> Spawned {
        let to = format!("{}:9090", self.scene.h1.v4());
        let connection = self.scene.outside.spawn_tool("old", &["hold", &to]);
        wait_for_answers(&self.scene.lab, &connection);
        connection
    }
}

/// Covers all changes weft makes on a host with a running engine.
fn goes_on_beside(scene: &Scene, engine: &Engine) {
    let Scene { lab, h1, h2, .. } = scene;
    let old = Old::start(scene, engine);
    old.is_open();
    let connection = old.hold();
    let before = Snapshot::take(h1);
    h1.up(&[]);
    h2.join(h1);
    let web = h1.serve("web", &[]);
    h1.publish_web();
    scene.all_ways_are_open(&web);
    old.is_open();
    old.speaks_with(&web);
    assert_no_warning(&h1.status());
    let published = scene.hold();
    h1.weft(&["restart"]).ok();
    scene.all_ways_are_open(&web);
    old.is_open();
    wait_for_answers(lab, &connection);
    wait_for_answers(lab, &published);
    drop(web);
    h1.weft(&["down"]).ok();
    old.is_open();
    wait_for_answers(lab, &connection);
    let difference = before.difference(&Snapshot::take(h1));
    assert!(difference.is_empty(), "{difference}");
}

/// The engine starts while weft runs, and restarts.
fn comes_later(scene: &Scene) {
    let Scene { lab, h1, h2, .. } = scene;
    h1.boot();
    h1.up(&[]);
    h2.join(h1);
    let web = h1.serve("web", &[]);
    h1.publish_web();
    scene.all_ways_are_open(&web);
    let connection = scene.hold();
    let mut engine = Engine::docker(h1, &[]);
    let all_is_well = |engine: &Engine| {
        let old = Old { scene, engine };
        old.is_open();
        old.speaks_with(&web);
        scene.all_ways_are_open(&web);
        wait_for_answers(lab, &connection);
    };
    Old::start(scene, &engine);
    all_is_well(&engine);
    engine.restart();
    all_is_well(&engine);
    engine.kill9();
    engine.start();
    all_is_well(&engine);
}

#[test]
fn docker_s_own_network_goes_on() {
    let scene = Scene::new("docker");
    let engine = Engine::docker(&scene.h1, &[]);
    goes_on_beside(&scene, &engine);
}

#[test]
fn podman_s_own_network_goes_on() {
    let scene = Scene::new("podman");
    let engine = Engine::podman(&scene.h1);
    goes_on_beside(&scene, &engine);
}

#[test]
fn docker_comes_and_restarts_while_weft_runs() {
    comes_later(&Scene::new("later"));
}

/// Docker 28 and later, as in Debian sid.
mod by_nftables {
    use super::*;

    /// This version adds its own nftables rules and leaves forwarding to the host.
    fn scene(name: &str) -> Scene {
        let scene = Scene::new(name);
        scene.h1.set_env("DOCKER_FIREWALL_BACKEND", "nftables");
        for switch in ["ipv4.ip_forward", "ipv6.conf.all.forwarding"] {
            scene.h1.netns().sysctl(&format!("net.{switch}"), "1");
        }
        scene
    }

    #[test]
    fn docker_s_own_network_goes_on() {
        let scene = scene("nftables");
        let engine = Engine::docker(&scene.h1, &[]);
        let backend = engine.run(&["info", "--format", "{{.FirewallBackend.Driver}}"]);
        assert_eq!(backend.ok(), "nftables");
        goes_on_beside(&scene, &engine);
    }

    #[test]
    fn docker_comes_and_restarts_while_weft_runs() {
        comes_later(&scene("nftables-later"));
    }
}
