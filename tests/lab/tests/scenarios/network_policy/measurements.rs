//! The cost of policies. The results are printed, and depend on the machine and the build.

use std::net::TcpStream;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use weft_lab::{Host, cpu_time};

use super::generated::Kubernetes;
use super::nodes::{Nodes, Pod};

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn resident_megabytes(host: &Host) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", host.daemon_pid())).unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:"));
    let kilobytes: f64 = line
        .unwrap()
        .split_whitespace()
        .nth(1)
        .unwrap()
        .parse()
        .unwrap();
    kilobytes / 1000.0
}

/// A pod of about the size that a Deployment creates.
fn distant_pod(number: usize, namespaces: usize) -> Value {
    let app = format!("app-{}", number / 4);
    json!({
        "metadata": {
            "namespace": format!("n{}", number / 4 % namespaces),
            "name": format!("{app}-{number}"),
            "labels": {"app": app, "pod-template-hash": "5d59d67564", "app.kubernetes.io/managed-by": "Helm"},
            "managedFields": [{"fieldsV1": "f".repeat(4000)}],
        },
        "spec": {"containers": [{"ports": [{"name": "http", "containerPort": 8080}]}]},
    })
}

/// Admits another application, and lets its own reach one namespace and the internet.
fn app_policy(app: usize, apps: usize) -> Value {
    let selector = |app: usize| json!({"matchLabels": {"app": format!("app-{}", app % apps)}});
    let internet =
        json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8", "192.168.0.0/16"]}});
    json!({
        "podSelector": selector(app),
        "policyTypes": ["Ingress", "Egress"],
        "ingress": [{"from": [{"namespaceSelector": {}, "podSelector": selector(app + 1)}], "ports": [{"port": "http"}]}],
        "egress": [{"to": [{"podSelector": {}}]}, {"to": [internet], "ports": [{"port": 443}]}],
    })
}

/// Returns the milliseconds until a TCP connection succeeds, which is tried every 5 ms.
fn time_until_open(client: &Pod, server: &Pod) -> f64 {
    let begun = Instant::now();
    let netns = std::fs::File::open(client.sandbox.netns.path()).unwrap();
    let connect = || {
        while TcpStream::connect_timeout(&server.port(80), Duration::from_millis(5)).is_err() {
            assert!(begun.elapsed() < Duration::from_secs(30));
        }
    };
    weft_kernel::inside(netns.as_fd(), connect).unwrap();
    begun.elapsed().as_secs_f64() * 1000.0
}

fn measure_changes(pods: usize) {
    let apps = pods / 4;
    let namespaces = apps / 10;
    let nodes = Nodes::new("netpol-many");
    let host = &nodes.hosts[0];
    let [server, client] = ["x/a", "x/b"].map(|name| nodes.pod(0, name));
    for app in 0..40 {
        let namespace = format!("n{}", app % namespaces);
        nodes.pod(0, &format!("{namespace}/local-{app}"));
        nodes
            .api
            .change("pods", &namespace, &format!("local-{app}"), |pod| {
                pod["metadata"]["labels"]["app"] = json!(format!("app-{app}"));
            });
    }
    let before = resident_megabytes(host);

    for number in 0..namespaces {
        nodes.api.put(
            "namespaces",
            json!({"metadata": {"name": format!("n{number}")}}),
        );
    }
    for number in 0..pods {
        nodes.api.put("pods", distant_pod(number, namespaces));
    }
    for app in 0..apps {
        nodes.policy(
            &format!("n{}/app-{app}", app % namespaces),
            app_policy(app, apps),
        );
    }
    let blue = json!({"podSelector": {"matchLabels": {"team": "blue"}}});
    let spec = json!({"podSelector": {"matchLabels": {"pod": "a"}}, "ingress": [{"from": [blue]}]});
    nodes.policy("x/p", spec);
    host.weft(&["restart"]).ok();

    let mut delays = Vec::new();
    let mut processor = Vec::new();
    for _ in 0..9 {
        nodes.set_team("x", Some("b"), "red");
        nodes.refuses(&client.site, &server.site, server.port(80));
        let used = cpu_time(&[host.daemon_pid()]);
        nodes.set_team("x", Some("b"), "blue");
        delays.push(time_until_open(&client, &server));
        processor.push((cpu_time(&[host.daemon_pid()]) - used).as_secs_f64() * 1000.0);
    }
    println!(
        "{pods} pods, {apps} policies: a label takes effect in {:.0} ms, with {:.0} ms of the \
         daemon's processor time; {:.1} MB more memory",
        median(delays),
        median(processor),
        resident_megabytes(host) - before
    );
}

#[test]
#[ignore = "a measurement"]
fn measure_changes_among_many_pods_and_policies() {
    measure_changes(2000);
    measure_changes(20_000);
}

/// Returns the bytes of a stream, and the number of new connections, in one second each.
fn rates(client: &Pod, server: &Pod) -> [f64; 2] {
    let mut sink = server.spawn_tool(&["gulp", "5001"]);
    let mut host = server.spawn_tool(&["host", "5002"]);
    sink.wait_for("ready", Duration::from_secs(10));
    host.wait_for("ready", Duration::from_secs(10));

    client
        .tool(&["gush", &server.port(5001).to_string(), "1000"])
        .ok();
    let received = sink.stdout();
    let bytes = received.split_whitespace().last().unwrap();
    let visits = client
        .tool(&["visit", &server.port(5002).to_string(), "300"])
        .ok();
    [bytes, &visits].map(|number| number.parse().unwrap())
}

#[test]
#[ignore = "a measurement"]
fn measure_traffic_with_a_hundred_policies() {
    let nodes = Nodes::new("netpol-speed");
    let server = nodes.pod(0, "x/a");
    let clients = [(0, "x/b"), (1, "x/c")].map(|(node, name)| nodes.pod(node, name));
    let stranger = nodes.pod(0, "y/a");

    let mut ratios = [const { Vec::new() }; 4];
    for _ in 0..15 {
        nodes.api.delete_all("networkpolicies");
        nodes.admits(&stranger.site, &server.site, server.port(80));
        let without = clients.each_ref().map(|client| rates(client, &server));

        // All select both ends, and each has its own peers and port.
        for number in 0..100 {
            let other =
                json!({"key": "pod", "operator": "NotIn", "values": [format!("p{number}")]});
            let peers = json!([{"podSelector": {"matchExpressions": [other]}}]);
            let ports = json!([{"port": 6000 + number}, {"port": 5001, "endPort": 5002}]);
            let spec = json!({
                "podSelector": {},
                "ingress": [{"from": peers, "ports": ports}],
                "egress": [{"to": peers, "ports": ports}],
            });
            nodes.policy(&format!("x/p{number}"), spec);
        }
        nodes.refuses(&stranger.site, &server.site, server.port(80));
        let with = clients.each_ref().map(|client| rates(client, &server));

        let pairs = with.as_flattened().iter().zip(without.as_flattened());
        for (ratios, (with, without)) in ratios.iter_mut().zip(pairs) {
            ratios.push(with / without);
        }
    }

    let names = [
        "stream on one node",
        "connections on one node",
        "stream between nodes",
        "connections between nodes",
    ];
    for (name, ratios) in names.iter().zip(ratios) {
        println!("{name}: {:.2} of the rate without policies", median(ratios));
    }
}
