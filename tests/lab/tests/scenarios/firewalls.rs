//! Real firewalls on the hosts, each with its own files and message bus.

pub(crate) mod incoming;
mod reports;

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
            let mut all = all.unwrap_or_default();
            all.retain(|warning| warning["code"] != "overloaded");
            for closed in all.iter().filter(|closed| !reported.contains(closed)) {
                // These hosts share the machine's files, so nothing is saved there.
                let remedy = closed["remedy"].as_str().unwrap();
                firewall.run(remedy.split(" && sed ").next().unwrap());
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
    ufw.run("ufw allow 8080");
    let before = Snapshot::take(h1);
    h1.up(&[]);
    assert_eq!(scene.opened_as_told(&ufw), ["port-dropped"]);
    // It reaches h1, whose port was closed.
    h2.join(h1);
    let web = h1.serve("web", &[]);
    h1.publish_web();
    scene.all_ways_are_open(&web);
    let connection = scene.hold();
    let output = h1.weft(&["doctor"]).stdout;
    assert!(!output.contains("rule-skipped"), "{output}");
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
    firewalld.run("firewall-cmd --permanent --add-port=8080/tcp");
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
    legacy.run("iptables-legacy -A INPUT -p tcp --dport 8080 -j ACCEPT");
    h1.up(&[]);
    let web = h1.serve("web", &[]);
    h1.publish_web();
    let reported = scene.opened_as_told(&legacy);
    assert_eq!(reported, ["legacy-iptables", "port-dropped"]);
    h2.join(h1);
    scene.all_ways_are_open(&web);
}

/// The state at boot, before Docker starts, with rules that were saved while weft 0.5.0 ran.
#[test]
fn saved_docker_user_applies_without_docker_and_loses_stale_rules() {
    let Scene {
        lab,
        h1,
        h2,
        outside,
        ..
    } = &Scene::new("stale");
    let rules = format!(
        "*filter\n:DOCKER-USER - [0:0]
-A INPUT -p udp --dport 6783 -m comment --comment weft -j ACCEPT
-A DOCKER-USER -s {} -j ACCEPT
-A DOCKER-USER -i weft0 -m comment --comment weft -j ACCEPT
-A DOCKER-USER -o weft0 -m comment --comment weft -j ACCEPT
-A DOCKER-USER -i eth0 -j DROP\nCOMMIT\n",
        h2.v4()
    );
    h1.run_with(&["iptables-restore"], rules.as_bytes()).ok();
    h1.up(&[]);
    let web = h1.serve("web", &[]);
    h1.publish_web();

    let ask = ["ask", "tcp", &format!("{}:8080", h1.v4()), "--wait", "1"];
    lab.wait("the listed client is served", 20, || h2.tool(&ask).is_ok());
    assert!(!outside.tool(&ask).is_ok());
    web.ask("tcp", &format!("{}:80", outside.v4())).ok();

    h1.paste("iptables-save | iptables-restore").ok();
    drop(web);
    h1.weft(&["down"]).ok();
    let left = h1.run(&["iptables", "-S"]).ok();
    assert!(!left.contains("weft0") && left.contains("6783"), "{left}");
}

#[test]
fn docker_user_of_iptables_legacy_applies_without_docker() {
    let Scene {
        lab,
        h1,
        h2,
        outside,
        ..
    } = &Scene::new("legacy-user");
    let rules = format!(
        "*filter\n:DOCKER-USER - [0:0]
-A DOCKER-USER -s {} -j RETURN
-A DOCKER-USER -i eth0 -j DROP\nCOMMIT\n",
        h2.v4()
    );
    h1.run_with(&["iptables-legacy-restore"], rules.as_bytes())
        .ok();
    h1.up(&[]);
    let web = h1.serve("web", &[]);
    h1.publish_web();

    let ask = ["ask", "tcp", &format!("{}:8080", h1.v4()), "--wait", "1"];
    lab.wait("the listed client is served", 20, || h2.tool(&ask).is_ok());
    assert!(!outside.tool(&ask).is_ok());
    web.ask("tcp", &format!("{}:80", outside.v4())).ok();

    h1.paste("iptables-legacy -F DOCKER-USER").ok();
    lab.wait("all clients are served", 20, || outside.tool(&ask).is_ok());
}

#[test]
fn a_shared_chain_keeps_dropping_for_earlier_rules() {
    let scene = Scene::new("logdrop");
    let Scene {
        lab,
        h1,
        h2,
        outside,
        ..
    } = &scene;
    let _forbidden = crate::external::serve(h2);
    // Release 0.6.0 has left its rule in the chain.
    let rules = format!(
        "*filter\n:DOCKER-USER - [0:0]\n:LOGDROP - [0:0]
-A FORWARD -j DOCKER-USER
-A FORWARD -j LOGDROP
-A DOCKER-USER -d {0} -j LOGDROP
-A DOCKER-USER -s {0} -j LOGDROP
-A LOGDROP -p udp --dport 137:139 -j DROP
-A LOGDROP -m addrtype --dst-type BROADCAST -j DROP
-A LOGDROP -m limit --limit 1/min -j LOG
-A LOGDROP -i weft0 -m comment --comment weft -j ACCEPT
-A LOGDROP -j DROP\nCOMMIT\n",
        h2.v4()
    );
    h1.run_with(&["iptables-restore"], rules.as_bytes()).ok();
    h1.up(&[]);
    let web = h1.serve_with("web", &["-p", "8080:80"]);

    web.ask("tcp", &format!("{}:80", outside.v4())).ok();
    let forbidden = ["ask", "tcp", &format!("{}:80", h2.v4()), "--wait", "1"];
    h1.tool(&forbidden).ok();
    assert!(!web.tool(&forbidden).is_ok());

    // The advised rule must not end up in the shared chain either.
    let closed = crate::disks::warning(h1, "published-port-dropped").unwrap();
    let allow = closed["remedy"].as_str().unwrap();
    h1.paste(&allow.replace("192.0.2.0/24", "0.0.0.0/0")).ok();
    let ask = ["ask", "tcp", &format!("{}:8080", h1.v4()), "--wait", "1"];
    lab.wait("clients are served", 20, || outside.tool(&ask).is_ok());
    assert!(!h2.tool(&ask).is_ok());
    let shared = h1.paste("iptables -S LOGDROP").ok();
    assert!(!shared.contains("ACCEPT"), "{shared}");
}

#[test]
fn doctor_notes_a_drop_for_docker0_until_weft0_has_it_too() {
    let lab = Lab::new("bridge-rule");
    let host = lab.host("h1", &lab.subnet("a"));
    let restrict = |device: &str| {
        host.paste(&format!(
            "iptables -A FORWARD -i eth0 -o {device} ! -s 203.0.113.0/24 -j DROP"
        ))
        .ok();
    };
    let is_noted = || {
        host.weft(&["doctor", "--json"])
            .stdout
            .contains("bridge-rule-skipped")
    };

    restrict("docker0");
    host.up(&[]);
    let _web = host.serve_with("web", &["-p", "8080:80"]);
    lab.wait("doctor has the note", 20, is_noted);
    restrict("weft0");
    lab.wait("the note ends", 20, || !is_noted());
}

#[test]
fn one_rule_for_the_container_s_port_applies_to_remote_backends() {
    for is_unprivileged in [false, true] {
        let lab = Lab::new(if is_unprivileged {
            "limited"
        } else {
            "renumbered"
        });
        let subnet = lab.subnet("a");
        let h1 = if is_unprivileged {
            lab.unprivileged("h1", &subnet)
        } else {
            lab.host("h1", &subnet)
        };
        let [h2, banned, other] = ["h2", "banned", "other"].map(|name| lab.host(name, &subnet));
        h1.netns().nft(&format!(
            "table inet bans {{ chain routed {{ type filter hook forward priority 0;
                ip saddr {} th dport 80 reject; ip6 saddr {} th dport 80 reject; }}; }}",
            banned.v4(),
            banned.v6()
        ));
        lab.cluster(&[h1.clone(), h2.clone()]);
        let _far = h2.serve_with("far", &["-p", "8080:80", "-p", "8080:80/udp"]);

        for to in [format!("{}:8080", h1.v4()), format!("[{}]:8080", h1.v6())] {
            for proto in ["tcp", "udp"] {
                let ask = ["ask", proto, &to, "--wait", "1"];
                lab.wait(&format!("{proto} {to} answers"), 20, || {
                    other.tool(&ask).is_ok()
                });
                assert!(!banned.tool(&ask).is_ok(), "{proto} {to}");
            }
        }
    }
}

#[test]
fn rules_that_weft_can_t_read_see_the_container_s_port() {
    let lab = Lab::new("opaque-ports");
    let subnet = lab.subnet("a");
    let [h1, h2, banned, other] =
        ["h1", "h2", "banned", "other"].map(|name| lab.host(name, &subnet));
    lab.cluster(&[h1.clone(), h2.clone()]);
    let _far = h2.serve_with("far", &["-p", "8080:80", "-p", "8080:80/udp"]);

    let to = format!("{}:8080", h1.v4());
    let served = |client: &Host| {
        ["tcp", "udp"].map(|proto| client.tool(&["ask", proto, &to, "--wait", "1"]).is_ok())
    };
    let ip = banned.v4();
    let by_nft = |rule: String| {
        let chain = "chain routed { type filter hook forward priority 0;";
        format!("nft 'table inet bans {{ {chain} {rule}; }}; }}'")
    };
    let by_ipset = format!(
        "ipset create bans hash:ip,port; ipset add bans {ip},tcp:80; ipset add bans {ip},udp:80
        iptables -A FORWARD -m set --match-set bans src,dst -j DROP"
    );
    let concatenation = by_nft(format!("ip saddr . th dport {{ {ip} . 80 }} drop"));
    let map = by_nft(format!("th dport . ip saddr vmap {{ 80 . {ip} : drop }}"));

    for ban in [concatenation, map, by_ipset] {
        lab.wait("nothing is left of the last ban", 20, || {
            !h1.run(&["nft", "list ruleset"]).ok().contains("renumber")
                && served(&banned) == [true; 2]
        });
        h1.run(&["sh", "-ec", &ban]).ok();
        lab.wait(&ban, 20, || served(&banned) == [false; 2]);
        lab.wait("others are served", 20, || served(&other) == [true; 2]);
        h1.paste("nft 'table inet bans; delete table inet bans'")
            .ok();
    }
}

#[test]
fn bans_for_a_set_of_destinations_and_for_the_published_port_apply() {
    let lab = Lab::new("destinations");
    let subnet = lab.subnet("a");
    let [h1, h2, banned] = ["h1", "h2", "banned"].map(|name| lab.host(name, &subnet));
    h1.netns().nft(&format!(
        "table inet bans {{
            chain in {{ type filter hook input priority 0; meta mark 7 drop;
                ip6 saddr {} ip6 daddr {{ {}, fd07::1 }} tcp dport 8080 drop; }}
            chain routed {{ type filter hook forward priority 0;
                ip saddr {} tcp dport 8080 drop; }}
        }}",
        banned.v6(),
        h1.v6(),
        banned.v4()
    ));
    lab.cluster(&[h1.clone(), h2.clone()]);
    let _far = h2.serve_with("far", &["-p", "8080:80"]);

    for to in [format!("{}:8080", h1.v4()), format!("[{}]:8080", h1.v6())] {
        let ask = ["ask", "tcp", &to, "--wait", "1"];
        lab.wait(&format!("{to} answers"), 20, || h2.tool(&ask).is_ok());
        assert!(!banned.tool(&ask).is_ok(), "{to}");
    }
}

#[test]
fn listed_rules_load_while_weft_runs_and_before_any_device_exists() {
    let lab = Lab::new("listed");
    let trusted: &[&str] = &["--trusted-subnet", "192.0.2.0/24"];
    let [h1, h2] = lab.pair_by(&lab.subnet("a"), |_| (), [trusted; 2]);
    h1.netns().nft(
        "table inet mine {
            chain in { type filter hook input priority 0; ip6 saddr != fd00::/8 tcp dport 8080-8089 drop; }
            chain routed { type filter hook forward priority 0; policy drop; th dport 80 accept; }
        }",
    );
    let ports = [
        "-p",
        "8080:80",
        "-p",
        "8081:80/udp",
        "-p",
        "8084-8086:8084-8086",
    ];
    let _web = [h1.serve_with("web", &ports), h2.serve("web", &[])];
    h1.paste("weft service create web --port 80 --publish 8082:80 --publish-from 192.0.2.0/24")
        .ok();
    h1.paste("weft attach --lan 192.168.9.0/24 --name office")
        .ok();

    let mut saved = String::new();
    let parts = [
        "weft_vxlan_",
        "weft_nat_",
        "base_renumber",
        "base_pending",
        "lb_sources",
        "base_lan",
    ];
    lab.wait("the host has all kinds of rules", 20, || {
        saved = h1.run(&["nft", "list", "ruleset"]).stdout;
        parts.iter().all(|part| saved.contains(part))
    });
    lab.netns("booting").nft(&saved);

    h1.paste("weft service rm web").ok();
    h1.netns().nft(&format!("flush ruleset\n{saved}"));
    lab.wait("weft has replaced its stale rules", 20, || {
        let rules = h1.run(&["nft", "list", "ruleset"]).stdout;
        !rules.contains("lb_sources") && rules.matches("weft_nat_").count() == 1
    });
}

#[test]
fn doctor_names_output_that_ufw_drops() {
    let scene = Scene::new("ufw-output");
    let ufw = Firewall::ufw(&scene.h1);
    ufw.run("ufw allow 6783/udp; ufw default deny outgoing");
    output_is_opened_as_told(&scene, &ufw);
}

#[test]
fn doctor_names_output_that_firewalld_drops() {
    let scene = Scene::new("firewalld-output");
    let firewalld = Firewall::firewalld(&scene.h1);
    firewalld.run(
        "firewall-cmd --permanent --add-port=6783/udp; firewall-cmd --permanent --new-policy=out
        for option in --add-ingress-zone=HOST --add-egress-zone=ANY --set-target=DROP; do
            firewall-cmd --permanent --policy=out $option
        done; firewall-cmd --reload",
    );
    output_is_opened_as_told(&scene, &firewalld);
}

fn output_is_opened_as_told(scene: &Scene, firewall: &Firewall) {
    let h1 = &scene.h1;
    h1.up(&[]);

    let output = h1.weft(&["doctor"]).stdout;
    assert!(output.contains("output-dropped"), "{output}");
    assert!(!output.contains("names-silent"), "{output}");
    assert_eq!(
        scene.opened_as_told(firewall),
        ["output-dropped", "tunnel-dropped"]
    );
    h1.weft(&["doctor"]).ok();
}

#[test]
fn status_names_a_lan_that_ufw_drops() {
    let scene = Scene::new("ufw-lan");
    let ufw = Firewall::ufw(&scene.h1);
    ufw.run("ufw allow 6783/udp; ufw route deny in on eth0");
    lan_is_admitted_as_told(&scene, &ufw);
}

#[test]
fn status_names_a_lan_that_firewalld_drops() {
    let scene = Scene::new("firewalld-lan");
    let firewalld = Firewall::firewalld(&scene.h1);
    firewalld.run(
        "firewall-cmd --permanent --add-port=6783/udp
        firewall-cmd --permanent --zone=trusted --add-interface=weft0; firewall-cmd --reload",
    );
    lan_is_admitted_as_told(&scene, &firewalld);
}

fn lan_is_admitted_as_told(scene: &Scene, firewall: &Firewall) {
    let h1 = &scene.h1;
    let pc = scene.lab.client("pc", h1.subnet());
    h1.up(&[]);
    let web = h1.serve("web", &[]);
    h1.paste("weft attach --lan 192.0.2.0/24 --name office")
        .ok();
    pc.paste(&format!("ip route add {} via {}", web.ip(), h1.v4()))
        .ok();

    let ask = ["ask", "tcp", &format!("{}:80", web.ip()), "--wait", "1"];
    assert!(!pc.tool(&ask).is_ok());
    assert_eq!(scene.opened_as_told(firewall), ["lan-dropped"]);
    scene
        .lab
        .wait("the machine is served", 20, || pc.tool(&ask).is_ok());
}
