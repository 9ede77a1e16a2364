//! Open connections and the health of outside targets, while gateways come and go.

use std::time::Duration;

use weft_lab::{Container, Host, Lab, Spawned, wait_for_answers};

use super::{Client, attach, name_server, prints, row, serve, text, weft};
use crate::ends::established;
use crate::labels::warns;

/// A target with two gateways. Each knows it by another DNS name.
struct Scene {
    hosts: [Host; 3],
    app: Container,
    /// The address of the target on the first gateway, with its port.
    first: String,
    db: Host,
    server: Spawned,
    _dns: Spawned,
    lab: Lab,
}

impl Scene {
    fn new(name: &str) -> Self {
        let lab = Lab::new(name);
        let subnet = lab.subnet("a");
        let hosts = ["h1", "h2", "h3"].map(|name| lab.host(name, &subnet));
        let db = lab.client("db", &subnet);
        let record = format!("--host-record=a.example,b.example,{}", db.v4());
        let dns = name_server(&lab, &db, &record);
        for host in &hosts {
            host.use_name_server(db.v4().into());
        }
        lab.cluster(&hosts);

        let first = attach(&hosts[1], "--outside a.example --name db");
        prints(&lab, &hosts[2], "ps", "a.example");
        let second = weft(&hosts[2], "attach --outside b.example --name db").ok();
        assert!(second.contains("same server as on h2"), "{second}");

        Self {
            app: hosts[0].serve("app", &[]),
            first: format!("{}:80", text(&first["ip"])),
            server: serve(&db),
            db,
            hosts,
            _dns: dns,
            lab,
        }
    }

    /// Opens a busy and an idle connection to the first address, through this gateway.
    fn connect(&self, gateway: &Host) -> [Spawned; 2] {
        self.app.reaches(&self.lab, &self.first, "db", gateway.v4());
        ["hold", "linger"].map(|kind| {
            let log = format!("{kind}-{}", gateway.name());
            let mut client = self
                .app
                .spawn_tool(&self.hosts[0], &log, &[kind, &self.first]);
            client.wait_for("db ", Duration::from_secs(20));
            client
        })
    }

    fn are_reset(&self, clients: &mut [Spawned]) {
        for (number, client) in clients.iter_mut().enumerate() {
            let what = format!("client {number} learns it");
            self.lab.wait(&what, 8, || client.ended().is_some());
            assert!(client.stderr().contains("reset"), "{}", client.stderr());
        }
    }
}

/// The packet counters of a machine's table `seen`.
fn counters(machine: &Host) -> Vec<u32> {
    let table = machine.command("nft list table ip seen").ok();
    let numbers = table.split("packets ").skip(1);
    Vec::from_iter(numbers.map(|rest| rest.split(' ').next().unwrap().parse().unwrap()))
}

#[test]
fn connections_end_with_their_gateway_but_moved_ones_outlive_its_removal() {
    let scene = Scene::new("outside-removal");
    let Scene { lab, hosts, .. } = &scene;
    let [h1, h2, h3] = hosts;
    attach(h2, "--lan 192.168.7.0/24 --name office");

    let mut clients = scene.connect(h2);
    h2.isolate();
    scene.are_reset(&mut clients);

    let mut moved = scene.connect(h3);
    let removal = weft(h1, "node rm h2");
    assert!(
        removal.is_ok() && removal.stderr.contains("LAN office"),
        "{removal}"
    );
    assert!(!removal.stderr.contains("target db"), "{removal}");
    assert!(
        removal.stderr.contains("to a.example directly"),
        "{removal}"
    );
    wait_for_answers(lab, &moved[0]);
    weft(h1, "restart").ok();
    wait_for_answers(lab, &moved[0]);
    assert_eq!(moved[1].ended(), None);

    let removal = weft(h1, "node rm h3");
    assert!(
        removal.stderr.contains("connect to b.example directly"),
        "{removal}"
    );
    scene.are_reset(&mut moved);
}

#[test]
fn a_target_learns_of_ended_connections_when_their_gateway_returns() {
    for mode in ["off", "enforce"] {
        let scene = Scene::new(&format!("outside-return-{mode}"));
        let Scene { lab, hosts, db, .. } = &scene;
        let [h1, h2, h3] = hosts;
        weft(h1, "policy allow app db:80").ok();
        weft(h1, &format!("policy {mode} default")).ok();

        let mut clients = scene.connect(h2);
        h2.isolate();
        scene.are_reset(&mut clients);
        let mut moved = scene.connect(h3);

        h2.reconnect();
        lab.wait("only the moved connections remain", 60, || {
            established(db) == moved.len()
        });
        lab.wait("the probes leave no handshake open", 3, || {
            db.command("ss -Htn state syn-recv").ok().is_empty()
        });
        wait_for_answers(lab, &moved[0]);
        assert_eq!(moved[1].ended(), None);
    }
}

#[test]
fn detaching_resets_open_connections() {
    let scene = Scene::new("outside-detach");
    let gateway = &scene.hosts[1];
    let mut clients = Vec::from(scene.connect(gateway));

    let hub = &scene.hosts[0];
    let pc = scene.lab.client("pc", hub.subnet());
    attach(hub, &format!("--lan {}/32 --name office", pc.v4()));
    pc.command(&format!("ip route add 10.32.0.0/12 via {}", hub.v4()))
        .ok();
    for machine in [&pc, hub] {
        let mut client = machine.spawn_tool("idle", &["linger", &scene.first]);
        client.wait_for("db ", Duration::from_secs(20));
        clients.push(client);
    }

    // The LAN loses the first probe, which is a SYN-ACK.
    pc.netns().nft(
        "table ip seen { chain in { type filter hook input priority 0; \
         tcp flags & syn == syn numgen inc mod 1000 == 0 counter drop; }; }",
    );
    let detached = weft(gateway, "detach db");
    assert!(detached.stderr.contains("--name db"), "{detached}");
    scene.are_reset(&mut clients);
    assert!(scene.server.stdout().contains("who"));
    scene
        .lab
        .wait("the server learns it", 8, || established(&scene.db) == 0);
    assert_eq!(counters(&pc), [1]);
}

#[test]
fn draining_a_gateway_waits_for_the_connections_to_its_target() {
    let scene = Scene::new("outside-drain");
    let [h1, h2, h3] = &scene.hosts;
    let clients = scene.connect(h2);
    for host in [h2, h1] {
        let drained = weft(host, "node drain h2 --limit 1s --json").json();
        assert_eq!(drained["open"], 2, "{drained}");
    }

    // These go through the other gateway.
    let later = scene.connect(h3);
    wait_for_answers(&scene.lab, &clients[0]);
    let [busy, idle] = clients;
    drop(busy);
    let drained = weft(h2, "node drain --limit 1s").ok();
    assert!(drained.contains("gets no new connections"), "{drained}");
    assert!(drained.contains("1 connection is still open"), "{drained}");
    drop(idle);
    assert_eq!(weft(h2, "node drain --json").json()["open"], 0);

    // The only gateway keeps its target.
    drop(later);
    weft(h3, "detach db").ok();
    scene.lab.wait("the drain says so", 20, || {
        let drained = weft(h2, "node drain --limit 1s").ok();
        drained.contains("still gets new connections")
    });
    scene.connect(h2);
}

#[test]
fn a_gateway_warns_of_a_used_port_that_only_another_gateway_reaches() {
    let scene = Scene::new("outside-port");
    let Scene { lab, app, db, .. } = &scene;
    let gateway = &scene.hosts[1];
    let _second = db.spawn_tool("second", &["serve", "--name", "db", "--port", "82"]);
    let port = |port: &str| scene.first.replace(":80", port);
    app.reaches(lab, port(":80"), "db", gateway.v4());
    app.reaches(lab, port(":82"), "db", gateway.v4());

    db.netns().nft(&format!(
        "table ip wall {{ chain in {{ type filter hook input priority 0; \
         ip saddr {} tcp dport 82 drop; }}; }}",
        gateway.v4()
    ));
    // Port 81 is closed for all gateways.
    assert_eq!(app.get(port(":81")), None);
    assert_eq!(app.get(port(":82")), None);
    let has_warning = |text| gateway.status()["warnings"].to_string().contains(text);
    lab.wait("the gateway warns", 60, || {
        has_warning("TCP port 82 answers through h3")
    });

    db.command("nft delete table ip wall").ok();
    lab.wait("the warning ends", 60, || !has_warning("TCP port"));
}

#[test]
fn a_pause_of_the_target_itself_ends_no_connection() {
    let scene = Scene::new("outside-pause");
    let Scene { lab, hosts, db, .. } = &scene;
    let mut clients = scene.connect(&hosts[1]);
    prints(lab, &hosts[2], "ps --local --json", r#"probe": "80""#);

    db.isolate();
    for gateway in &hosts[1..] {
        warns(lab, gateway, "outside target db");
    }
    db.reconnect();
    lab.wait("both gateways reach it", 20, || {
        !weft(&hosts[0], "ps --json").ok().contains("failure")
    });
    wait_for_answers(lab, &clients[0]);
    assert_eq!(clients[1].ended(), None);
}

#[test]
fn a_rule_for_the_dns_name_follows_the_failover() {
    let scene = Scene::new("outside-rule");
    let Scene {
        lab, hosts, app, ..
    } = &scene;
    weft(&hosts[0], "policy allow app a.example:80").ok();
    weft(&hosts[0], "policy enforce default").ok();
    app.reaches(lab, "a.example", "db", hosts[1].v4());

    let other = attach(
        &hosts[0],
        &format!("--outside {} --name other", scene.db.v4()),
    );
    assert_eq!(app.get(text(&other["ip"])), None);

    hosts[1].isolate();
    app.reaches(lab, "a.example", "db", hosts[2].v4());
}

#[test]
fn checks_and_probes_never_reach_the_server_s_program() {
    let lab = Lab::new("outside-health");
    let subnet = lab.subnet("a");
    let host = lab.host("h1", &subnet);
    let db = lab.client("db", &subnet);
    let _server = serve(&db);
    host.up(&[]);

    let rules = "table ip seen { chain in { type filter hook input priority 0; \
                 tcp dport 80 tcp flags syn counter; tcp dport 80 tcp flags == ack counter; }; }";
    db.netns().nft(rules);
    attach(&host, &format!("--outside {} --name db", db.v4()));
    weft(
        &host,
        "service create db --port 80 --health tcp --health-interval 200ms",
    )
    .ok();
    prints(&lab, &host, "service inspect db", "ready");

    lab.wait("twenty checks have passed", 20, || counters(&db)[0] >= 20);
    // The kernel completes a handshake after all if the daemon is suspended for 200 ms.
    assert!(counters(&db)[1] < 10, "{:?}", counters(&db));
}

#[test]
fn clients_do_not_change_the_health_of_a_target() {
    let lab = Lab::new("outside-steady");
    let subnet = lab.subnet("a");
    let host = lab.host("h1", &subnet);
    let [one, two] = ["one", "two"].map(|name| lab.client(name, &subnet));
    let dns = lab.client("dns", &subnet);
    let records = [&one, &two].map(|machine| format!("--host-record=a.example,{}", machine.v4()));
    let _dns = name_server(&lab, &dns, &records.join(" "));
    host.use_name_server(dns.v4().into());
    host.up(&[]);
    let app = host.serve("app", &[]);

    attach(&host, "--outside a.example --name syslog");
    prints(&lab, &host, "ps --json", r#""weft.outside.probe": "ping""#);
    let reports = || host.log().matches("outside target").count();
    let before = reports();

    one.netns().nft(
        "table ip seen { chain in { type filter hook input priority 0; \
                     tcp dport 81 counter; }; }",
    );
    let mut attempts = 0;
    lab.wait("the gateway has tried the port, too", 20, || {
        assert_eq!(app.get("syslog:81"), None);
        attempts += 1;
        counters(&one)[0] >= attempts + 3
    });
    assert_eq!(reports(), before, "{}", host.log());

    one.isolate();
    prints(
        &lab,
        &host,
        "ps --json",
        &format!(r#"addresses": "{}""#, two.v4()),
    );
    two.isolate();
    warns(&lab, &host, "does not answer ping");
    assert_eq!(
        row(&host, "syslog")["labels"]["weft.outside.addresses"],
        two.v4().to_string()
    );
}
