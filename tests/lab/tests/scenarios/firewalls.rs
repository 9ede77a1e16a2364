//! Real firewalls on the hosts, each with its own files and message bus.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use weft_lab::{Container, Firewall, Host, Lab, Snapshot, Spawned, wait_for_answers};

/// Hosts `h1`, with the firewall, and `h2`, and a machine outside the cluster that serves port 80,
/// too.
pub(crate) struct Scene {
    pub(crate) lab: Lab,
    pub(crate) h1: Host,
    pub(crate) h2: Host,
    pub(crate) outside: Host,
    _served: Spawned,
}

impl Scene {
    pub(crate) fn new(name: &str) -> Self {
        let lab = Lab::new(name);
        let [h1, h2] = lab.two();
        let outside = lab.host("outside", &lab.subnet("o"));
        let serve = ["serve", "--name", "outside", "--port", "80"];
        let mut served = outside.spawn_tool("served", &serve);
        served.wait_for("ready", Duration::from_secs(10));
        Self {
            lab,
            h1,
            h2,
            outside,
            _served: served,
        }
    }

    /// New connections: from outside to the published port of `h1`, where the server must see the
    /// client's address, and from a container there to the outside, where the server must see the
    /// host's.
    pub(crate) fn all_ways_are_open(&self, container: &Container) {
        let addrs = |host: &Host| [host.v4().to_string(), format!("[{}]", host.v6())];
        let (here, there) = (addrs(&self.h1), addrs(&self.outside));
        let paths = here.iter().zip(&there).flat_map(|(here, there)| {
            let published = (None, format!("{here}:8080"), there);
            [published, (Some(container), format!("{there}:80"), here)]
        });
        for (container, to, seen) in paths {
            let seen = seen.trim_matches(['[', ']']);
            let ask = ["ask", "tcp", &to, "--wait", "1"];
            self.lab.wait(&format!("{to} sees {seen}"), 20, || {
                let answer = match container {
                    Some(container) => container.tool(&ask),
                    None => self.outside.tool(&ask),
                };
                answer.stdout.contains(seen)
            });
        }
    }

    /// An external connection through the published port of `h1`.
    pub(crate) fn hold(&self) -> Spawned {
        let to = format!("{}:8080", self.h1.v4());
        let connection = self.outside.spawn_tool("hold", &["hold", &to]);
        wait_for_answers(&self.lab, &connection);
        connection
    }

    /// Runs the commands that status recommends for problems weft can't solve itself, until there
    /// are none. Returns the warnings they were for.
    fn opened_as_told(&self, firewall: &Firewall) -> Vec<String> {
        let mut reported: Vec<Value> = Vec::new();
        self.lab.wait("all is well once that is done", 30, || {
            let all = self.h1.status()["warning_details"].as_array().cloned();
            let all = all.unwrap_or_default();
            for closed in all.iter().filter(|closed| !reported.contains(closed)) {
                firewall.run(closed["remedy"].as_str().unwrap());
            }
            let is_done = all.is_empty() && !reported.is_empty();
            reported.extend(all);
            is_done
        });
        let codes: BTreeSet<&str> = reported.iter().filter_map(|t| t["code"].as_str()).collect();
        codes.into_iter().map(str::to_owned).collect()
    }
}

#[test]
fn weft_works_beside_ufw_and_after_its_reload() {
    let scene = Scene::new("ufw");
    let (h1, h2) = (&scene.h1, &scene.h2);
    let ufw = Firewall::ufw(h1);
    let before = Snapshot::take(h1);
    h1.up(&[]);
    assert_eq!(scene.opened_as_told(&ufw), ["port-dropped"]);
    // It reaches h1, whose port was closed.
    h2.join(h1);
    let web = h1.serve("web", &[]);
    h1.publish_web();
    scene.all_ways_are_open(&web);
    let connection = scene.hold();
    ufw.run("ufw reload");
    scene.all_ways_are_open(&web);
    wait_for_answers(&scene.lab, &connection);
    drop(web);
    h1.weft(&["down"]).ok();
    ufw.run("ufw delete allow 6783/udp");
    let difference = before.difference(&Snapshot::take(h1));
    assert!(difference.is_empty(), "{difference}");
}

#[test]
fn firewalld_that_comes_later_leaves_all_ways_open_also_after_its_reload() {
    let scene = Scene::new("firewalld");
    let (h1, h2) = (&scene.h1, &scene.h2);
    h1.up(&[]);
    let web = h1.serve("web", &[]);
    h1.publish_web();
    let connection = scene.hold();
    let firewalld = Firewall::firewalld(h1);
    // The command reloads the firewall.
    let reported = scene.opened_as_told(&firewalld);
    h2.join(h1);
    scene.all_ways_are_open(&web);
    let is_opened = || {
        let changes = h1.status()["host_changes"].to_string();
        changes.contains("inet firewalld")
    };
    // From 2.1 on, firewalld lets no other program change its rules. The recommended command for
    // that is sufficient.
    if reported == ["port-dropped"] {
        assert!(is_opened());
        let trusted = "firewall-cmd --permanent --zone=trusted --add-interface=weft0";
        firewalld.run(&format!("{trusted} && firewall-cmd --reload"));
        scene
            .lab
            .wait("weft takes its own back", 20, || !is_opened());
    } else {
        assert_eq!(reported, ["firewalld-active", "port-dropped"]);
    }
    scene.all_ways_are_open(&web);
    wait_for_answers(&scene.lab, &connection);
    drop(web);
    h1.weft(&["down"]).ok();
    let left = Snapshot::take(h1);
    firewalld.run("firewall-cmd --reload");
    let difference = left.difference(&Snapshot::take(h1));
    assert!(difference.is_empty(), "{difference}");
}

#[test]
fn status_has_the_commands_that_open_iptables_legacy() {
    let scene = Scene::new("legacy");
    let (h1, h2) = (&scene.h1, &scene.h2);
    // A table without rules drops nothing and causes no warning.
    h1.run(&["ip6tables-legacy", "-S"]).ok();
    let legacy = Firewall::legacy(h1);
    h1.up(&[]);
    let web = h1.serve("web", &[]);
    h1.publish_web();
    let reported = scene.opened_as_told(&legacy);
    assert_eq!(reported, ["legacy-iptables", "port-dropped"]);
    h2.join(h1);
    scene.all_ways_are_open(&web);
}
