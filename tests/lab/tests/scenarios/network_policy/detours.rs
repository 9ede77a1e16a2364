//! No way leads around a policy. Each way is first shown to work without one.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use weft_lab::Spawned;

use super::nodes::{Nodes, Pod};
use super::probes::{Probe, Protocol, Site, differences};
use super::{only_from, only_to};

/// Waits until exactly the expected TCP connections succeed. Each has the index of its client.
#[track_caller]
fn expect(nodes: &Nodes, sites: &[&Site], connections: &[(usize, SocketAddr, bool)]) {
    let probes = connections.iter().map(|&(from, to, is_expected)| Probe {
        from,
        to,
        protocol: Protocol::Tcp,
        is_expected,
    });
    let probes = Vec::from_iter(probes);

    let mut wrong = Vec::new();
    let holds = nodes.lab.becomes_true(20, || {
        wrong = differences(sites, &probes);
        wrong.is_empty()
    });
    assert!(holds, "{wrong:?}");
}

fn block(address: impl ToString) -> Value {
    json!({"ipBlock": {"cidr": format!("{}/32", address.to_string())}})
}

#[test]
fn ports_of_nodes_and_virtual_ips_apply_the_servers_policy() {
    let nodes = Nodes::new("netpol-in");
    let [h1, h2] = &nodes.hosts;
    let host_ports = json!({"portMappings": [
        {"hostPort": 8080, "containerPort": 80, "protocol": "tcp"},
        {"hostPort": 8090, "containerPort": 90, "protocol": "tcp"},
    ]});
    let server = nodes.schedule(0, "x/a").start(&host_ports);
    let _serving = server.spawn_tool(&["serve", "--port", "90"]);
    let near = nodes.pod(0, "x/b");
    let far = nodes.pod(1, "x/c");
    let machine = nodes.lab.client("outside", h1.subnet());
    let [outside, own_node, other_node] =
        [&machine, h1, h2].map(|host| Site::open(&host.netns().path()));
    let sites = [
        &server.site,
        &near.site,
        &far.site,
        &outside,
        &own_node,
        &other_node,
    ];

    nodes.node_port(30080, &server);
    let create =
        "service create front --select kubernetes.label.pod=a --port 80 --publish 9090:80 --json";
    let service = h1.weft(&Vec::from_iter(create.split(' '))).json();
    let vip = SocketAddr::new(service["vip"].as_str().unwrap().parse().unwrap(), 80);
    let at = |host: &weft_lab::Host, port: u16| SocketAddr::from((host.v4(), port));

    let others = [&machine, h1, h2].map(|host| format!("{}/32", host.v4()));

    // Each way, with the policy that opens it.
    let ways = [
        (0, vip, "any"),
        (0, at(h1, 30080), "any"),
        (4, server.port(80), "any"),
        (1, vip, "pods"),
        (2, vip, "pods"),
        (1, at(h1, 30080), "pods"),
        (2, at(h2, 30080), "pods"),
        (1, at(h1, 8080), "pods"),
        (1, at(h1, 9090), "pods"),
        (3, at(h1, 30080), "machine"),
        (3, at(h1, 8080), "machine"),
        (3, at(h1, 9090), "machine"),
        (3, at(h2, 9090), "machine"),
        (3, at(h2, 30080), "other node"),
        (2, at(h1, 30080), "other node"),
        (2, at(h1, 8080), "other node"),
        (5, server.port(80), "other node"),
    ];
    expect(&nodes, &sites, &ways.map(|(from, to, _)| (from, to, true)));

    for (open, peer) in [
        ("none", block("192.0.2.200")),
        ("pods", json!({"podSelector": {}})),
        ("machine", block(machine.v4())),
        (
            "pods",
            json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": others}}),
        ),
        ("other node", block(h2.v4())),
        ("own node", block(h1.v4())),
    ] {
        let mut spec = only_from("a", "");
        spec["ingress"][0]["from"] = json!([peer]);
        nodes.policy("x/p", spec);
        println!("open: {open}");
        let expected = ways.map(|(from, to, by)| (from, to, by == open || by == "any"));
        expect(&nodes, &sites, &expected);

        // weft accepts the connections of the node's own programs, and relays them.
        nodes.lab.wait("the relay follows the policy", 20, || {
            let answer = h1.tool(&["ask", "tcp", &at(h1, 8090).to_string(), "--wait", "1"]);
            answer.is_ok() == (open == "own node")
        });
    }
}

#[test]
fn nodes_virtual_ips_and_the_name_server_apply_the_clients_policy() {
    let nodes = Nodes::stopped("netpol-out");
    let [h1, h2] = &nodes.hosts;
    let resolver = nodes.lab.client("resolver", h1.subnet());
    let mut answering = resolver.spawn_tool("dns", &["dns", &format!("{}:53", resolver.v4())]);
    answering.wait_for("ready", Duration::from_secs(10));
    h1.use_name_server(resolver.v4().into());
    let flags = nodes
        .accounts
        .each_ref()
        .map(|account| ["--kubernetes", account]);
    nodes.lab.cluster_with(&nodes.hosts, [&flags[0], &flags[1]]);

    // As NodeLocal DNSCache does for its port.
    h1.netns().nft(
        "table ip cache {
            chain in { type filter hook prerouting priority raw; tcp dport 81 notrack; }
            chain out { type filter hook output priority raw; tcp sport 81 notrack; }
        }",
    );

    let client = nodes.pod(0, "x/a");
    let server = nodes.pod(1, "x/b");
    let [own_node, other_node] = [h1, h2].map(|host| Site::open(&host.netns().path()));
    let sites = [&client.site, &server.site, &own_node, &other_node];
    nodes.node_port(30080, &server);
    let create =
        "service create back --select kubernetes.label.pod=b --port 80 --publish 9090:80 --json";
    let service = h1.weft(&Vec::from_iter(create.split(' '))).json();
    let vip = SocketAddr::new(service["vip"].as_str().unwrap().parse().unwrap(), 80);
    let at = |host: &weft_lab::Host, port: u16| SocketAddr::from((host.v4(), port));

    let ways = [
        (vip, "pods"),
        (at(h1, 30080), "pods"),
        (at(h1, 9090), "pods"),
        (at(h1, 80), "own node"),
        (at(h1, 81), "own node"),
        (at(h2, 80), "other node"),
        (at(h2, 30080), "other node"),
        (at(h2, 9090), "other node"),
    ];
    let resolves = |server: &str, flag: &str| {
        let server = format!("@{server}");
        let dig = [
            "dig",
            "+short",
            "+time=1",
            "+tries=1",
            flag,
            &server,
            "example.com",
        ];
        client.sandbox.netns.run(&dig).stdout.trim() == "198.18.0.1"
    };
    let resolver = resolver.v4().to_string();
    let lookups = || {
        let queries = [
            (&*resolver, "+notcp"),
            (&resolver, "+tcp"),
            ("10.47.0.1", "+notcp"),
            ("10.47.0.1", "+tcp"),
        ];
        std::thread::scope(|scope| {
            let threads = queries.map(|(server, flag)| scope.spawn(move || resolves(server, flag)));
            threads.map(|thread| thread.join().unwrap())
        })
    };
    expect(&nodes, &sites, &ways.map(|(to, _)| (0, to, true)));
    nodes
        .lab
        .wait("names resolve", 20, || lookups() == [true; 4]);

    for (open, peer) in [
        ("pods", json!({"podSelector": {}})),
        ("own node", block(h1.v4())),
        ("other node", block(h2.v4())),
    ] {
        nodes.policy("x/p", only_to("a", &json!([peer])));
        println!("open: {open}");
        expect(&nodes, &sites, &ways.map(|(to, by)| (0, to, by == open)));
    }
    assert_eq!(lookups(), [false; 4]);

    nodes.policy("x/p", only_to("a", &json!([block(&resolver)])));
    nodes.lab.wait("only the resolver answers", 20, || {
        lookups() == [true, true, false, false]
    });
}

#[test]
fn multicast_applies_the_policies_of_both_ends() {
    const GROUP: &str = "239.1.2.3:5000";
    let nodes = Nodes::new("netpol-groups");
    let sender = nodes.pod(0, "x/a");
    let members = [(0, "x/b"), (1, "x/c"), (0, "x/d")].map(|(node, name)| nodes.pod(node, name));
    let joined = members
        .each_ref()
        .map(|pod| pod.spawn_tool(&["join", GROUP]));

    let mut round = 0;
    let mut reaches = |wanted: [bool; 3]| {
        nodes.lab.wait(&format!("it reaches {wanted:?}"), 20, || {
            round += 1;
            received(&sender, GROUP, &format!("round-{round}-"), &joined) == wanted
        });
    };
    reaches([true; 3]);

    for name in ["b", "c"] {
        nodes.policy(&format!("x/{name}"), only_from(name, "nobody"));
    }
    reaches([false, false, true]);
    nodes.policy("x/c", only_from("c", "a"));
    reaches([false, true, true]);

    nodes.api.delete_all("networkpolicies");
    let only_b = json!([{"podSelector": {"matchLabels": {"pod": "b"}}}]);
    nodes.policy("x/p", only_to("a", &only_b));
    reaches([true, false, false]);
}

/// Sends datagrams for a quarter of a second, and returns which members have got one.
fn received(sender: &Pod, group: &str, text: &str, members: &[Spawned; 3]) -> [bool; 3] {
    sender
        .tool(&["to-group", group, "6", "20", "40", text])
        .ok();
    members
        .each_ref()
        .map(|member| member.stdout().contains(text))
}
