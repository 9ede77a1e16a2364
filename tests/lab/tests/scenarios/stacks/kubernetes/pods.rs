//! Checks of the pods that [`super::deploy`] creates.

use serde_json::{Value, json};
use weft_lab::{Host, assert_no_warning};

use super::cluster::Cluster;
use super::gets;

/// Longest time in seconds that a restart of weft may delay a request.
const MAX_SILENCE: f64 = 1.0;
/// A restart can lose a few packets. If one of them is a SYN, Linux repeats it only after this time.
const SYN_TIMEOUT: f64 = 1.0;

/// 800 queries per second, each from a new socket, and a connection after every fourth.
pub(super) fn check_many_queries(cluster: &Cluster) {
    let busy =
        "exec pod1 -- lab-tool busy to-mate1.default.svc.cluster.local 10.96.0.10:53 200 3000";
    let output = cluster.kubectl(busy).ok();
    eprintln!("queries: {output}");
    assert!(output.contains(" failed 0 "), "{output}");
    assert_no_warning(&cluster.nodes[1].status());
}

/// Host ports work at all addresses of their node, also at one that it gets later.
pub(super) fn check_host_ports(cluster: &Cluster, outside: &Host) {
    let node = cluster.nodes[1].host().v4();
    let add_address = |ip: &str| {
        let script =
            format!("ip addr add {ip}/32 dev $(ip -o addr show to {node} | awk '{{print $2}}')");
        cluster.nodes[1].sh(&script).ok();
        let via = node.to_string();
        outside.run(&["ip", "route", "add", ip, "via", &via]).ok();
    };
    add_address("203.0.113.201");
    add_address("203.0.113.202");

    let ports = (0..12).map(|n| json!({"containerPort": 80, "hostPort": 9000 + 2 * n}));
    let ports: Vec<Value> = ports.collect();
    let spec = json!({"nodeName": "n1"});
    cluster.pod("ports", 80, spec, &json!({"ports": ports}));
    cluster.address("ports");
    add_address("203.0.113.203");

    let ask = |to: &str| outside.tool(&["ask", "tcp", to, "--wait", "2"]).stdout;
    for to in [
        &format!("{node}:9000"),
        "203.0.113.201:9010",
        "203.0.113.203:9022",
    ] {
        cluster.wait(&format!("{to} answers"), || ask(to).starts_with("ports "));
    }
    for client in ["pod0", "pod1", "host0", "host1"] {
        gets(cluster, client, &format!("{node}:9002"), "ports ");
    }
    gets(cluster, "host1", "127.0.0.1:9002", "ports ");
    assert_eq!(ask(&format!("{}:9000", cluster.nodes[0].host().v4())), "");
    assert_no_warning(&cluster.nodes[1].status());
}

/// On n1, kube-proxy recognises pods by their interface.
pub(super) fn check_local_load_balancer(cluster: &Cluster) {
    let spec =
        json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]});
    cluster.service("balanced", "mate0", spec);
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.210"}]}}});
    let patch = format!("patch service balanced --subresource status --type merge -p '{status}'");
    cluster.kubectl(&patch).ok();

    gets(cluster, "pod1", "203.0.113.210", "mate0 ");
}

pub(super) fn check_restart(cluster: &Cluster) {
    check_rollout(cluster, || {
        cluster
            .kubectl("-n kube-system rollout restart daemonset weft")
            .ok();
    });
}

/// pod0 talks to pod1, also through the service 10.96.0.21, while weft's pods are replaced.
pub(super) fn check_rollout(cluster: &Cluster, start_rollout: impl FnOnce()) {
    let server = cluster.address("pod1");
    let clients = format!(
        "'busy direct={server}:80' 'idle direct={server}:80' 'busy service=10.96.0.21:80' \
         'new service=10.96.0.21:80'"
    );
    let start = format!("lab-tool endure /stop {clients} >/report 2>&1 </dev/null &");
    cluster
        .kubectl(&format!("exec pod0 -- sh -c \"{start}\""))
        .ok();
    let report = || cluster.kubectl("exec pod0 -- cat /report").ok();
    cluster.wait("the clients run", || report().contains("ready"));

    let pids = || {
        cluster
            .nodes
            .iter()
            .map(|node| node.status()["pid"].clone())
    };
    let before: Vec<Value> = pids().collect();
    start_rollout();
    cluster.wait_for_rollout();
    cluster.wait("the old pods are gone", || {
        let pods = cluster.kubectl("-n kube-system get pods -o name").ok();
        pods.lines().count() == cluster.nodes.len()
    });
    assert!(pids().zip(before).all(|(now, before)| now != before));

    cluster.kubectl("exec pod0 -- sh -c ': >/stop'").ok();
    cluster.wait("the clients report", || report().lines().count() == 5);
    for line in report().lines().skip(1) {
        eprintln!("restart: {line}");
        let client: Value = serde_json::from_str(line).unwrap();
        assert!(client["error"].is_null(), "{line}");
        let limit = match client["name"] == "new service" {
            true => SYN_TIMEOUT + MAX_SILENCE,
            false => MAX_SILENCE,
        };
        assert!(client["slowest"].as_f64().unwrap() < limit, "{line}");
    }
}

/// `plain` is a member without Kubernetes.
pub(super) fn check_namesakes(cluster: &Cluster, plain: &Host) {
    cluster.kubectl("create namespace shop").ok();
    let run = "-n shop run mate0 --image lab --image-pull-policy Never --command -- lab-tool serve \
               --name namesake";
    cluster.wait("the namespace has its account", || {
        cluster.kubectl(run).is_ok()
    });

    let client = plain.serve("client", &[]);
    for (name, answer) in [
        ("mate0.shop.pod", "namesake "),
        ("mate0.default.pod.weft.internal", "mate0 "),
    ] {
        cluster.wait(&format!("{name} answers"), || {
            client
                .run(&["curl", "-sm3", name])
                .stdout
                .starts_with(answer)
        });
    }

    let warns = |status: Value| {
        status["warning_details"]
            .to_string()
            .contains("pod-name-ambiguous")
    };
    assert!(warns(plain.status()));
    let node = &cluster.nodes[0];
    node.sh("weft policy allow pod0 mate0.shop.pod:80").ok();
    assert!(!warns(node.status()));
    node.sh("weft policy allow pod0 mate0:81").ok();
    assert!(warns(node.status()));

    node.sh("weft policy allow pod0 10.96.0.10 && weft policy enforce default")
        .ok();
    let namesake = "-n shop get pod mate0 -o jsonpath={.status.podIP}";
    cluster.wait("the namesake runs", || {
        !cluster.kubectl(namesake).ok().is_empty()
    });
    cluster.wait("the rule excludes the other namespace", || {
        !super::fetch(cluster, "pod0", &cluster.address("mate0")).is_ok()
    });
    gets(
        cluster,
        "pod0",
        &cluster.kubectl(namesake).ok(),
        "namesake ",
    );
    node.sh("weft policy off default").ok();
    cluster
        .kubectl("-n shop delete pod mate0 --grace-period 1")
        .ok();
}
