//! Open connections and the health of outside targets, while gateways come and go.

use std::time::Duration;

use weft_lab::{Container, Host, Lab, Spawned, wait_for_answers};

use super::{Client, attach, name_server, prints, row, serve, text, weft};
use crate::labels::warns;

/// A target with two gateways. Each knows it by another DNS name.
struct Scene {
    hosts: [Host; 3],
    app: Container,
    /// The address of the target on the first gateway, with its port.
    first: String,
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
        for client in clients {
            self.lab
                .wait("the client learns it", 8, || client.ended().is_some());
            assert!(client.stderr().contains("reset"), "{}", client.stderr());
        }
    }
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
fn detaching_resets_open_connections() {
    let scene = Scene::new("outside-detach");
    let gateway = &scene.hosts[1];
    let mut clients = scene.connect(gateway);

    weft(gateway, "detach db").ok();
    scene.are_reset(&mut clients);
    assert!(scene.server.stdout().contains("who"));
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

    let counts = || {
        let table = db.command("nft list table ip seen").ok();
        let numbers = table.split("packets ").skip(1);
        Vec::from_iter(numbers.map(|rest| rest.split(' ').next().unwrap().parse::<u32>().unwrap()))
    };
    lab.wait("twenty checks have passed", 20, || counts()[0] >= 20);
    // The kernel completes a handshake after all if the daemon is suspended for 200 ms.
    assert!(counts()[1] < 10, "{:?}", counts());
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
    assert_eq!(app.get("syslog:81"), None);
    lab.wait("the gateway has tried the port", 20, || {
        let table = one.command("nft list table ip seen").ok();
        (5..100).any(|count| table.contains(&format!("packets {count} ")))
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
