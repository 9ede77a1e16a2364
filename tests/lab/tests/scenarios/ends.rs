//! However an endpoint ends, the other ends of its idle connections learn of it.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::json;
use weft_lab::{Container, Host, Lab, Spawned};

use crate::external::{Client, attach, serve, weft};
use crate::network_policy::nodes::{Nodes, Pod};
use crate::network_policy::only_from;

/// Number of established connections to port 80 of a container or machine.
pub(crate) fn established(server: &impl Client) -> usize {
    let sockets = server.command("ss -Htn state established sport = :80");
    sockets.ok().lines().count()
}

/// Opens idle connections, and keeps their processes.
struct Idle<'a> {
    lab: &'a Lab,
    clients: Vec<Spawned>,
}

impl<'a> Idle<'a> {
    fn new(lab: &'a Lab) -> Self {
        let clients = Vec::new();
        Self { lab, clients }
    }

    fn connect(&mut self, client: &Container, host: &Host, to: &str) {
        self.lab.wait(to, 20, || client.ask("tcp", to).is_ok());
        let log = format!("idle-{}-{}", client.name(), self.clients.len());
        self.add(client.spawn_tool(host, &log, &["linger", to]));
    }

    fn connect_machine(&mut self, client: &Host, to: &str) {
        self.lab
            .wait(to, 20, || client.tool(&["ask", "tcp", to]).is_ok());
        let log = format!("idle-{}", self.clients.len());
        self.add(client.spawn_tool(&log, &["linger", to]));
    }

    fn add(&mut self, mut client: Spawned) {
        client.wait_for(" who", Duration::from_secs(20));
        self.clients.push(client);
    }

    fn are_reset(&mut self) {
        for (number, client) in self.clients.iter_mut().enumerate() {
            let what = format!("client {number} learns of the end");
            self.lab.wait(&what, 10, || client.ended().is_some());
            assert!(client.stderr().contains("reset"), "{}", client.stderr());
        }
    }
}

/// Returns the addresses of a container's port 80, in both IP versions.
fn direct(server: &Container) -> [String; 2] {
    [
        format!("{}:80", server.ip()),
        format!("[{}]:80", server.ip6()),
    ]
}

/// Creates a service for the containers with this name, and returns its addresses.
fn service(host: &Host, name: &str) -> [String; 2] {
    let service = weft(host, &format!("service create {name} --port 80 --json")).json();
    [
        format!("{}:80", service["vip"].as_str().unwrap()),
        format!("[{}]:80", service["vip6"].as_str().unwrap()),
    ]
}

#[test]
fn servers_learn_that_a_client_was_detached_or_lost_its_interface() {
    let lab = Lab::new("ends-client");
    let [h1, h2] = lab.pair();
    let mut servers = Vec::new();
    let mut addresses = Vec::new();
    for (host, plain, backend) in [(&h1, "near", "near-web"), (&h2, "far", "far-web")] {
        let plain = host.serve(plain, &[]);
        addresses.extend(direct(&plain));
        servers.extend([plain, host.serve(backend, &[])]);
        addresses.extend(service(host, backend));
    }

    let mut idle = Idle::new(&lab);
    let clients = ["detached", "vanished", "stays"].map(|name| h1.serve(name, &[]));
    for client in &clients {
        for to in &addresses {
            idle.connect(client, &h1, to);
        }
    }
    let all_have = |count: usize| {
        lab.wait(&format!("each server has {count} clients"), 10, || {
            servers.iter().all(|server| established(server) == count)
        });
    };
    all_have(6);

    weft(&h1, "detach detached").ok();
    all_have(4);
    clients[1].command("ip link delete eth0").ok();
    all_have(2);

    for client in &mut idle.clients[2 * addresses.len()..] {
        assert_eq!(client.ended(), None, "{}", client.stderr());
    }
}

#[test]
fn clients_learn_that_a_server_was_detached() {
    let lab = Lab::new("ends-server");
    let hosts = lab.pair();
    let h1 = &hosts[0];
    let plain = h1.serve("plain", &[]);
    let _backend = h1.serve_with("web", &["-p", "8080:80"]);
    let addresses = [direct(&plain), service(h1, "web")].concat();

    let mut idle = Idle::new(&lab);
    let outside = lab.client("outside", h1.subnet());
    let mut clients = Vec::new();
    for host in &hosts {
        let client = host.serve(&format!("on-{}", host.name()), &[]);
        for to in &addresses {
            idle.connect(&client, host, to);
            idle.connect_machine(host, to);
        }
        clients.push(client);
    }
    idle.connect_machine(&outside, &format!("{}:8080", h1.v4()));
    idle.connect_machine(&outside, &format!("[{}]:8080", h1.v6()));

    weft(h1, "detach plain").ok();
    weft(h1, "detach web").ok();
    idle.are_reset();
}

#[test]
fn machines_without_weft_learn_that_a_client_was_detached() {
    let lab = Lab::new("ends-outside");
    let hosts = lab.pair();
    let [h1, h2] = &hosts;
    let db = lab.client("db", h1.subnet());
    let _server = serve(&db);
    let target = attach(h2, &format!("--outside {} --name db", db.v4()));
    let addresses = [
        format!("{}:80", target["ip"].as_str().unwrap()),
        format!("{}:80", db.v4()),
    ];

    let mut idle = Idle::new(&lab);
    let clients = hosts.each_ref().map(|host| {
        let client = host.serve(&format!("on-{}", host.name()), &[]);
        for to in &addresses {
            idle.connect(&client, host, to);
        }
        client
    });

    for (host, client, remaining) in [(h1, &clients[0], 2), (h2, &clients[1], 0)] {
        weft(host, &format!("detach {}", client.name())).ok();
        lab.wait("the server learns of the end", 10, || {
            established(&db) == remaining
        });
    }
}

#[test]
fn a_machine_learns_of_a_client_whose_address_is_taken_at_once() {
    let lab = Lab::new("ends-reuse");
    let hosts = lab.pair();
    let db = lab.client("db", hosts[0].subnet());
    let _server = serve(&db);
    let to = format!("{}:80", db.v4());

    let mut idle = Idle::new(&lab);
    for successor in &hosts {
        let name = successor.name();
        let old = hosts[0].serve(&format!("old-{name}"), &[]);
        idle.connect(&old, &hosts[0], &to);
        let before = established(&db);

        weft(&hosts[0], &format!("detach {}", old.name())).ok();
        let _new = successor.serve_with(&format!("new-{name}"), &["--ip", &old.ip().to_string()]);
        lab.wait("the server learns of the end", 20, || {
            established(&db) == before - 1
        });
    }
}

#[test]
fn servers_learn_that_a_lan_was_detached_and_published_ports_stay() {
    let lab = Lab::new("ends-lan");
    let hosts = lab.pair();
    let gateway = &hosts[0];
    let pc = lab.client("pc", gateway.subnet());
    let servers = hosts
        .each_ref()
        .map(|host| host.serve(&format!("on-{}", host.name()), &[]));
    let public = hosts[1].serve_with("public", &["-p", "8080:80"]);
    attach(gateway, &format!("--lan {}/32 --name office", pc.v4()));
    pc.command(&format!("ip route add 10.32.0.0/12 via {}", gateway.v4()))
        .ok();

    let mut idle = Idle::new(&lab);
    idle.connect_machine(&pc, &format!("{}:8080", gateway.v4()));
    for server in &servers {
        idle.connect_machine(&pc, &direct(server)[0]);
        idle.connect_machine(&pc, &service(gateway, server.name())[0]);
    }
    let published = format!("{}:8080", gateway.v4());
    let talking = pc.spawn_tool("hold", &["hold", &published]);
    weft_lab::wait_for_answers(&lab, &talking);

    weft(gateway, "detach office").ok();
    lab.wait("the servers learn of the end", 10, || {
        servers.iter().all(|server| established(server) == 0)
    });
    weft_lab::wait_for_answers(&lab, &talking);
    assert_eq!(established(&public), 2);
}

#[test]
fn a_server_learns_of_an_end_that_its_daemon_has_missed() {
    let lab = Lab::new("ends-missed");
    let [h1, h2] = lab.pair();
    let client = h1.serve("client", &[]);
    let server = h2.serve("server", &[]);
    let mut idle = Idle::new(&lab);
    idle.connect(&client, &h1, &direct(&server)[0]);
    lab.wait("h2 knows the client", 20, || {
        weft(&h2, "ps").ok().contains("client")
    });
    // The answer waits for the disk, which then has the client's record, too.
    service(&h2, "other");

    h2.kill9();
    weft(&h1, "detach client").ok();
    assert_eq!(established(&server), 1);
    h2.up(&[]);
    lab.wait("the server learns of the end", 20, || {
        established(&server) == 0
    });
}

fn linger(client: &Pod, to: SocketAddr) -> Spawned {
    let mut client = client.spawn_tool(&["linger", &to.to_string()]);
    client.wait_for(" who", Duration::from_secs(20));
    client
}

#[test]
fn pods_learn_of_a_forced_deletion_behind_a_network_policy() {
    let nodes = Nodes::new("ends-pods");
    let server = nodes.pod(0, "x/a");
    let mut serving = server.spawn_tool(&["serve", "--port", "90"]);
    serving.wait_for("ready", Duration::from_secs(10));
    nodes.service(&server, "10.96.0.20");
    let cluster_ip = SocketAddr::from(([10, 96, 0, 20], 90));
    let mut policy = only_from("a", "b");
    policy["ingress"][0]["from"][0] = json!({"podSelector": {}});
    nodes.policy("x/p", policy);
    let stranger = nodes.pod(1, "y/a");
    nodes.refuses(&stranger.site, &server.site, server.port(80));

    let connect = |node, name, to| {
        let client = nodes.pod(node, name);
        nodes.admits(&client.site, &server.site, server.port(80));
        (linger(&client, to), client)
    };
    let deleted = [
        connect(0, "x/b", server.port(90)),
        connect(0, "x/c", cluster_ip),
        connect(1, "x/d", server.port(90)),
        connect(1, "x/e", cluster_ip),
    ];
    let mut remaining = [connect(0, "x/f", cluster_ip), connect(1, "x/g", cluster_ip)];

    // The runtime may remove the name of a namespace before it calls the plugin.
    let name = deleted[2].1.sandbox.netns.name();
    nodes.hosts[1].run(&["ip", "netns", "delete", name]).ok();
    for (_, pod) in &deleted {
        pod.sandbox.call("DEL", &json!({})).ok();
    }
    let sockets = ["ss", "-Htn", "state", "established", "sport = :90"];
    nodes.lab.wait("the server learns of the ends", 10, || {
        server.sandbox.netns.run(&sockets).ok().lines().count() == remaining.len()
    });

    server.sandbox.call("DEL", &json!({})).ok();
    for (client, _) in &mut remaining {
        nodes.lab.wait("the client learns of the end", 10, || {
            client.ended().is_some()
        });
    }
}

#[test]
fn a_machine_learns_of_the_forced_deletion_of_a_pod() {
    let nodes = Nodes::new("ends-pod-outside");
    let db = nodes.lab.client("db", nodes.hosts[0].subnet());
    let _server = serve(&db);
    let to = SocketAddr::from((db.v4(), 80));
    let egress = json!([{"to": [{"ipBlock": {"cidr": format!("{}/32", db.v4())}}]}]);
    let policy = json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"], "egress": egress});
    nodes.policy("x/p", policy);

    // With `--force`, the pod's object is gone before the runtime stops the pod.
    for (namespace, name, has_netns) in [
        ("x", "a", true),
        ("x", "b", false),
        ("y", "c", true),
        ("y", "d", false),
    ] {
        let pod = nodes.pod(0, &format!("{namespace}/{name}"));
        let client = linger(&pod, to);
        assert_eq!(established(&db), 1);

        nodes.api.delete_all("pods");
        nodes.lab.wait("the pod is cut off", 20, || {
            let mut probe = pod.spawn_tool(&["ask", "tcp", &to.to_string(), "--wait", "1"]);
            probe.wait(Duration::from_secs(10)) != 0
        });
        // Its FIN is dropped.
        drop(client);
        if !has_netns {
            let name = pod.sandbox.netns.name();
            nodes.hosts[0].run(&["ip", "netns", "delete", name]).ok();
        }
        pod.sandbox.call("DEL", &json!({})).ok();
        let what = format!("the server learns of the end of {name}");
        nodes.lab.wait(&what, 10, || established(&db) == 0);
    }
}
