//! `weft why`: each test breaks something. The output must name the fault and its location, and the
//! recommended commands must repair it.

use std::time::Duration;

use serde_json::Value;
use weft_lab::{Container, Host, Lab, Link};

/// `client` on `h1` and `db` on `h2`, which serves port 80.
struct Scene {
    lab: Lab,
    h1: Host,
    h2: Host,
    client: Container,
    db: Container,
}

/// The output, which must agree with the exit status.
pub(crate) fn ask_why(host: &Host, from: &str, to: &str) -> Value {
    let out = host.weft(&["why", from, to, "--json"]);
    let output: Value = serde_json::from_str(&out.stdout).unwrap_or_else(|e| panic!("{e}: {out}"));
    assert_eq!(output["works"], out.is_ok(), "{out}");
    assert_eq!(out.code, i32::from(!out.is_ok()), "{out}");
    output
}

/// Returns the first answer that says "works". A busy machine can outlast the limit of a test packet.
pub(crate) fn wait_until_works(lab: &Lab, host: &Host, from: &str, to: &str) -> String {
    lab.wait_for(&format!("{from} reaches {to}"), 20, || {
        let out = host.weft(&["why", from, to]);
        out.is_ok().then_some(out.stdout)
    })
}

impl Scene {
    fn new(name: &str) -> Self {
        let lab = Lab::new(name);
        let [h1, h2] = lab.pair();
        let client = h1.serve("client", &[]);
        let db = h2.serve("db", &[]);
        let scene = Self {
            lab,
            h1,
            h2,
            client,
            db,
        };
        scene.works("client", "db:80");
        scene
    }

    /// Waits until both hosts report this.
    #[track_caller]
    fn works(&self, from: &str, to: &str) -> Value {
        let mut output = Value::Null;
        for host in [&self.h1, &self.h2] {
            let works = || {
                output = ask_why(host, from, to);
                output["works"] == true
            };
            let done = self.lab.becomes_true(10, works);
            assert!(done, "{} about {from} and {to}: {output:#}", host.name());
        }
        assert_eq!(output["fault"], Value::Null);
        output
    }

    /// Waits until both hosts name this fault and location. Returns the recommended commands.
    #[track_caller]
    fn broken(&self, (from, to): (&str, &str), fault: &str, place: &str) -> String {
        let mut output = Value::Null;
        for host in [&self.h1, &self.h2] {
            let is_named = || {
                output = ask_why(host, from, to);
                output["fault"] == fault
            };
            let done = self.lab.becomes_true(10, is_named);
            assert!(done, "{} about {from} and {to}: {output:#}", host.name());
            assert_eq!(output["where"], place, "{output:#}");
        }
        output["repair"].as_str().unwrap_or_default().to_owned()
    }
}

#[test]
fn why_names_missing_and_loopback_only_listeners() {
    let scene = Scene::new("why-listens");
    let (h1, h2, db) = (&scene.h1, &scene.h2, &scene.db);
    let output = scene.works("client", "db:80");
    assert!(output["rtt_ms"].as_f64().unwrap() > 0.0);
    let path = ("client", "db:81");
    let repair = scene.broken(path, "no-listener", "db on h2");
    assert_eq!(
        repair,
        "start a program in db on h2 that listens on port 81"
    );
    let mut started = db.spawn_tool(h2, "started", &["serve", "--port", "81"]);
    started.wait_for("ready", Duration::from_secs(10));
    scene.works("client", "db:81");
    drop(started);

    // A service can forward to the port that has a listener.
    h1.weft(&["service", "create", "db", "--port", "5432"]).ok();
    let repair = scene.broken(("client", "db"), "no-listener", "db on h2");
    assert_eq!(repair, "weft service update db --port 5432:80");
    h1.paste(&repair).ok();
    scene.works("client", "db");
    scene.works("client", "db:5432");

    let _inside = db.spawn_tool(h2, "inside", &["dns", "127.0.0.1:5353"]);
    let at = format!("{}:5353", db.ip());
    let repair = scene.broken(("client", &at), "loopback-only", "db on h2");
    assert!(repair.starts_with("have lab-tool (pid "), "{repair}");
    assert!(repair.ends_with(") listen on 0.0.0.0:5353"), "{repair}");
}

#[test]
fn why_repeats_a_query_whose_answer_is_lost() {
    let scene = Scene::new("why-lost");
    // Gossip is shorter than the answer, and probes of the path MTU are longer.
    let lose_one = "udp dport 6783 udp length 400-1200 numgen inc mod 1000000 0 counter drop";
    let hook = "type filter hook input priority -500";
    let rules = format!("table inet loss {{ chain in {{ {hook}; {lose_one}; }}; }}");
    let h1 = &scene.h1;
    scene.lab.wait("the other host's finding is shown", 10, || {
        h1.netns().nft(&rules);
        let output = ask_why(h1, "client", "db:81");
        let table = h1.run(&["nft", "list table inet loss"]).ok();
        h1.netns().nft("delete table inet loss");
        output["fault"] == "no-listener" && table.contains("counter packets 1 ")
    });
}

#[test]
fn why_names_unknown_names_and_separate_networks() {
    let scene = Scene::new("why-names");
    let h1 = &scene.h1;
    let repair = scene.broken(("client", "dv:80"), "name-unknown", "cluster");
    assert_eq!(repair, "use the name db");
    h1.weft(&["dns", "add", "old", "10.32.0.99"]).ok();
    let repair = scene.broken(("client", "old:80"), "stale-record", "cluster");
    let command = repair.strip_prefix("if no container will get 10.32.0.99 again: ");
    h1.paste(command.unwrap()).ok();
    scene.broken(("client", "old:80"), "name-unknown", "cluster");

    h1.weft(&["network", "create", "blue"]).ok();
    let _vault = scene.h2.serve_in("blue", "vault");
    let path = ("client", "vault:80");
    let repair = scene.broken(path, "other-network", "vault on h2");
    assert_eq!(repair, "weft service create vault --port 80");
    h1.paste(&repair).ok();
    scene.works("client", "vault:80");
}

#[test]
fn services_that_lead_to_nobody() {
    let scene = Scene::new("why-services");
    let (h1, h2) = (&scene.h1, &scene.h2);
    h1.weft(&["service", "create", "web", "--port", "80"]).ok();
    let repair = scene.broken(("client", "web"), "no-backend", "cluster");
    assert_eq!(repair, "weft run --name web -- COMMAND");
    let sick = h2.dir().join("web-is-sick");
    let file = sick.to_str().unwrap();
    let command = [&Host::binary("lab-tool"), "web", "web", "80", file];
    let _web = Container::start(h2, "web", &[], &command);
    scene.works("client", "web");

    // Without another backend, a drained one continues to serve.
    h2.weft(&["service", "drain", "web"]).ok();
    scene.works("client", "web");
    h2.weft(&["service", "drain", "web", "--undo"]).ok();

    std::fs::write(&sick, "").unwrap();
    let check = ["--health", "http:/ready", "--health-interval", "200ms"];
    h1.weft(&[&["service", "update", "web"][..], &check].concat())
        .ok();
    scene.broken(("client", "web"), "no-backend-ready", "web on h2");
    scene
        .lab
        .wait("the reason is named, and since when", 10, || {
            let output = ask_why(h1, "client", "web");
            let text = output["text"].as_str().unwrap();
            text.contains("status 503") && output["since"].as_u64() > Some(1_600_000_000)
        });
    std::fs::remove_file(&sick).unwrap();
    scene.works("client", "web");
}

#[test]
fn why_names_missing_routes_in_a_container() {
    let scene = Scene::new("why-inside");
    let (h1, h2) = (&scene.h1, &scene.h2);
    let ends = [
        (h1, &scene.client, "client on h1"),
        (h2, &scene.db, "db on h2"),
    ];
    let taken = [
        &["ip", "route", "flush", "via", "169.254.1.1"][..],
        &["ip", "neigh", "del", "169.254.1.1", "dev", "eth0"],
        &["ip", "link", "set", "eth0", "down"],
    ];
    for (host, container, place) in ends {
        for command in taken {
            container.run(command).ok();
            let repair = scene.broken(("client", "db:80"), "way-lost", place);
            host.paste(&repair).ok();
            scene.works("client", "db:80");
        }
    }

    let other = "echo nameserver 192.0.2.99 > /etc/resolv.conf";
    scene.client.run(&["sh", "-c", other]).ok();
    let path = ("client", "db:80");
    let repair = scene.broken(path, "other-resolver", "client on h1");
    // It can be reached by its address.
    scene.works("client", &format!("{}:80", scene.db.ip()));
    h1.paste(&repair).ok();
    scene.works("client", "db:80");

    let drops =
        "table inet own { chain in { type filter hook input priority 0; tcp dport 80 drop; }; }";
    scene.db.run(&["nft", drops]).ok();
    let repair = scene.broken(path, "container-firewall", "db on h2");
    h2.paste(&repair).ok();
    scene.works("client", "db:80");
}

#[test]
fn why_names_changes_on_a_host() {
    let scene = Scene::new("why-host");
    let (lab, h1) = (&scene.lab, &scene.h1);
    let outside = lab.host("outside", &lab.subnet("o"));
    let mut served = outside.spawn_tool("served", &["serve", "--port", "80"]);
    served.wait_for("ready", Duration::from_secs(10));
    let there = format!("{}:80", outside.v4());
    let works = || ask_why(h1, "client", &there)["works"] == true;
    lab.wait("the way out is open", 10, works);

    // weft restores its own configuration.
    let status = h1.status();
    let netns = status["netns"].as_str().unwrap();
    let flush = ["ip", "netns", "exec", netns, "nft", "flush", "ruleset"];
    h1.run(&flush).ok();
    h1.run(&["nft", "delete", "table", "inet", "weft"]).ok();
    lab.wait("the way out is open again", 10, works);
    scene.works("client", "db:80");
    let strict = ["sysctl", "-w", "net.ipv4.conf.all.rp_filter=1"];
    h1.run(&[&["ip", "netns", "exec", netns][..], &strict].concat())
        .ok();
    lab.wait("it works, and what was put back is told", 10, || {
        let output = ask_why(h1, "client", "db:80");
        let steps = output["steps"].as_array().unwrap();
        let mut kernel = steps.iter().filter(|step| step["step"] == "kernel");
        let reported =
            "another program changed interfaces, routes or sysctls in weft's network namespace";
        output["works"] == true && kernel.any(|step| step["text"].to_string().contains(reported))
    });

    let rules = "table inet mine { chain pass { type filter hook forward priority 0; iifname weft0 drop; }; }";
    h1.run(&["nft", rules]).ok();
    let mut output = Value::Null;
    lab.wait("the firewall is named", 10, || {
        output = ask_why(h1, "client", &there);
        output["fault"] == "forwards-dropped"
    });
    assert_eq!(output["where"], "h1");
    h1.paste(output["repair"].as_str().unwrap()).ok();
    lab.wait("the way out is open once more", 10, works);
}

#[test]
fn why_does_not_take_dropped_pings_for_a_narrow_path() {
    let scene = Scene::new("why-no-icmp");
    scene.h2.netns().nft(
        "table inet mine { chain in { type filter hook input priority 0; ip protocol icmp drop; }; }",
    );

    let steps = scene.works("client", "db:80")["steps"].to_string();
    assert!(
        steps.contains("short pings get no answer either"),
        "{steps}"
    );
}

/// The routes are narrower than the tunnel for a moment after a change of the path.
#[test]
fn why_reports_no_loss_if_the_sender_learns_the_path_mtu() {
    let lab = Lab::new("why-narrow");
    let [h1, h2] = lab.pair_with(&lab.subnet("a"), [&["--kube-proxy"], &[]]);
    let client = h1.serve("client", &[]);
    let _db = h2.serve("db", &[]);
    lab.wait("the path works", 10, || {
        ask_why(&h1, "client", "db:80")["works"] == true
    });

    let narrow = r#"
        hop=$(ip -n "$0" -o route get "$1" | grep -o "via .* dev [^ ]*")
        ip -n "$0" route add "$1" $hop mtu 1300 table 77
        ip -n "$0" rule add to "$1" lookup 77 pref 1"#;
    let netns = h1.status()["netns"].as_str().unwrap().to_owned();
    let peer = h2.overlay_ip().to_string();
    h1.run(&["sh", "-ec", narrow, &netns, &peer]).ok();

    lab.wait("the narrow route is no loss", 10, || {
        client.forget_path_mtus();
        ask_why(&h1, "client", "db:80")["works"] == true
    });
    let route = client.run(&["ip", "route", "get", &peer]).ok();
    assert!(route.contains("mtu 1300"), "{route}");
}

#[test]
fn a_distant_host_has_the_time_to_test_its_end() {
    let scene = Scene::new("why-far");
    let h2 = &scene.h2;
    let _link = h2.behind(Link::clean(250, 50));
    let drop =
        "add table ip f; add chain ip f in { type filter hook input priority 0; policy drop; }";
    scene.db.run(&["nft", drop]).ok();
    scene.lab.wait("h1 reports its lost test packet", 10, || {
        let output = ask_why(h2, "client", "db:80");
        let mut steps = output["steps"].as_array().unwrap().iter();
        steps.any(|step| step["fault"] == "no-answer" && step["where"] == "client on h1")
    });
}

#[test]
fn why_names_dead_and_suspended_hosts() {
    let scene = Scene::new("why-hosts");
    let (lab, h1, h2) = (&scene.lab, &scene.h1, &scene.h2);
    let path = ("client", "db:80");
    let fault = |host: &Host, (from, to)| {
        let output = ask_why(host, from, to);
        (output["fault"].clone(), output["where"].clone())
    };

    // The hosts' kernels assume an MTU of 1,500 bytes, since no such packet was sent yet.
    [h1, h2].iter().for_each(|host| host.drop_longer_than(1320));
    lab.wait("long packets are missed", 10, || {
        fault(h1, path) == ("long-packets-lost".into(), "client on h1".into())
    });
    scene.works(path.0, path.1);

    h1.weft(&[
        "service",
        "create",
        "web",
        "--port",
        "80",
        "--publish",
        "9001:80",
    ])
    .ok();
    let _web = h1.serve("web", &[]);
    let h3 = lab.host("h3", &lab.subnet("c"));
    let mut owner = h3.spawn_tool("owner", &["serve", "--port", "9001"]);
    owner.wait_for("ready", Duration::from_secs(10));
    h3.join(h1);
    lab.wait("the port is held", 20, || {
        fault(h1, ("192.0.2.99", "h3:9001")) == ("port-held".into(), "h3".into())
    });
    let output = ask_why(h1, "192.0.2.99", "h3:9001");
    let repair = output["repair"].as_str().unwrap();
    assert!(repair.starts_with("stop lab-tool (pid "), "{repair}");
    drop(owner);
    lab.wait("it is free", 20, || {
        ask_why(h1, "192.0.2.99", "h3:9001")["works"] == true
    });

    h2.isolate();
    lab.wait("h2 is missed", 20, || {
        fault(h1, path) == ("host-down".into(), "h2".into())
    });
    let output = ask_why(h1, path.0, path.1);
    assert!(output["since"].as_u64() > Some(1_600_000_000), "{output}");
    h2.reconnect();
    scene.works(path.0, path.1);

    h2.block_udp(true);
    lab.wait("UDP is known to be blocked", 20, || {
        fault(h1, path) == ("udp-blocked".into(), "h2".into())
    });
    h2.block_udp(false);
    scene.works(path.0, path.1);
    h2.kill9();
    lab.wait("weft is known not to run there", 20, || {
        fault(h1, path) == ("weft-not-running".into(), "h2".into())
    });
    h2.up(&[]);
    scene.works(path.0, path.1);

    h1.weft(&["node", "rm", "h2", "--force"]).ok();
    // Once its addresses are released, the other hosts forget its containers.
    let gone = [Value::from("host-removed"), Value::from("name-unknown")];
    lab.wait("h2 is removed, for both", 20, || {
        gone.contains(&fault(h1, path).0) && fault(h2, path).0 == "removed"
    });
}

#[test]
fn wrong_clocks_are_reported_in_doctor() {
    let lab = Lab::new("why-clock");
    let [h1, h2] = lab.two();
    h2.own_clock();
    h2.set_clock(-86_400);
    lab.cluster(&[h1.clone(), h2.clone()]);
    let (_client, _db) = (h1.serve("client", &[]), h2.serve("db", &[]));
    lab.wait("it works, and the clock is named", 20, || {
        let output = ask_why(&h1, "client", "db:80");
        let text = output["text"].as_str().unwrap();
        output["works"] == true && text.contains("; besides, h2: the clock of h2 is")
    });
}

#[test]
fn why_explains_a_relay_when_udp_works_in_one_direction() {
    let lab = Lab::new("why-one-way");
    let [h1, h2, _h3] = lab.trio();
    [&h1, &h2].iter().for_each(|host| host.use_ipv4_alone());
    let (_client, _db) = (h1.serve("client", &[]), h2.serve("db", &[]));
    let (from, to) = (h1.v4(), h2.v4());
    lab.router().nft(&format!(
        "table ip one-way {{ chain pass {{ type filter hook forward priority 0; ip saddr {from} ip daddr {to} udp dport 6783 drop; }}; }}\n"
    ));
    lab.wait("it works through h3, and says so", 30, || {
        let output = ask_why(&h1, "client", "db:80");
        let steps = output["steps"].as_array().unwrap();
        let mut paths = steps.iter().filter(|step| step["step"] == "path");
        output["works"] == true && paths.any(|step| step["text"].to_string().contains("through h3"))
    });
    let row = h1.weft(&["path", "h2", "--json"]).json();
    let routes = row["paths"].as_array().unwrap();
    let blocked = routes
        .iter()
        .find(|path| path["path"] == format!("{to}:6783"));
    let why = blocked.unwrap()["why"].as_str().unwrap();
    assert!(
        why.contains("stopped answering") || why.contains("never answered"),
        "{why}"
    );
    let text = h1.weft(&["path", "h2"]).ok();
    assert!(text.starts_with("h2 is reached by udp"), "{text}");
    let unknown = h1.weft(&["path", "h9"]).fails_with(1);
    assert!(unknown.contains("there is no other node h9"), "{unknown}");
}

#[test]
fn a_nat_that_lost_its_mapping_is_reported_and_bypassed() {
    let lab = Lab::new("why-remapped");
    let public = lab.subnet("net");
    let home = lab.random_nat("home", &public);
    let hosts = [lab.host("h1", &public), lab.host("h2", &home)];
    lab.cluster(&hosts);
    let [h1, h2] = &hosts;
    let (_client, _db) = (h1.serve("client", &[]), h2.serve("db", &[]));
    let ask = || ask_why(h1, "client", "db:80");
    lab.wait("it works", 20, || ask()["works"] == true);
    // The next report of h2 may arrive before the question.
    lab.wait("the router is named", 30, || {
        home.forget_mappings();
        let steps = ask()["steps"].clone();
        let mut steps = steps.as_array().unwrap().iter();
        steps.any(|step| step["fault"] == "nat-remapped" && step["where"] == "h2")
    });
    lab.wait("all is well again", 10, || {
        let output = ask();
        output["works"] == true && !output.to_string().contains("nat-remapped")
    });
}
