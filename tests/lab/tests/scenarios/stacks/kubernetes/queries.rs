//! The queries of pod0 to CoreDNS. Both are on n0, so their packets need no tunnel.

use serde_json::json;
use weft_lab::Out;

use super::cluster::Cluster;

const COREDNS: &str = "10.96.0.10:53";
/// A ClusterIP without a service, for which only weft can answer.
const NO_SERVER: &str = "10.96.0.99:53";
const OF_KUBERNETES: &str = "to-mate0.default.svc.cluster.local";
const OF_WEFT: &str = "mate0.default.pod.weft.internal";

/// A round is four queries without a retry, and a connection to the answer.
fn busy(name: &str, server: &str, rounds: u32) -> String {
    format!("lab-tool busy {name} {server} 50 {rounds}")
}

fn run(cluster: &Cluster, command: &str) -> Out {
    cluster.kubectl(&format!("exec pod0 -- {command}"))
}

fn resolves(cluster: &Cluster, name: &str, server: &str) -> bool {
    run(cluster, &busy(name, server, 1))
        .ok()
        .contains(" failed 0 ")
}

pub(super) fn check_stopped_daemon(cluster: &Cluster) {
    let node = &cluster.nodes[0];
    let pid = node.status()["pid"].clone();
    node.sh(&format!("kill -STOP {pid}")).ok();
    let report = run(cluster, &busy(OF_KUBERNETES, COREDNS, 100));
    node.sh(&format!("kill -CONT {pid}")).ok();
    assert!(report.stdout.contains(" failed 0 "), "{report}");

    assert!(resolves(cluster, OF_WEFT, NO_SERVER));
    super::gets(cluster, "pod0", &cluster.address("pod1"), "pod1 ");
}

pub(super) fn check_restart(cluster: &Cluster) {
    let client = busy(OF_KUBERNETES, COREDNS, 100);
    let repeat = format!("until [ -e /enough ]; do {client}; done; echo ended");
    run(
        cluster,
        &format!("sh -c '({repeat}) >/queries 2>&1 </dev/null &'"),
    )
    .ok();
    let report = || run(cluster, "cat /queries").ok();
    cluster.wait("the queries run", || report().contains("rounds"));

    let pid = || cluster.nodes[0].status()["pid"].clone();
    let before = pid();
    let restart = "-n kube-system rollout restart daemonset weft";
    cluster.kubectl(restart).ok();
    cluster.wait_for_rollout();
    assert_ne!(pid(), before);

    run(cluster, "sh -c ': >/enough'").ok();
    cluster.wait("the queries end", || report().contains("ended"));
    let report = report();
    let mut batches = report.lines().filter(|line| *line != "ended");
    assert!(batches.all(|line| line.contains(" failed 0 ")), "{report}");
    assert!(resolves(cluster, OF_WEFT, NO_SERVER));
}

pub(super) fn check_closed_port(cluster: &Cluster) {
    let spec = json!({
        "podSelector": {"matchLabels": {"app": "pod0"}},
        "policyTypes": ["Egress"],
        "egress": [{"ports": [{"port": 80}]}],
    });
    cluster.network_policy("no-dns", &spec);
    cluster.wait("the policy closes port 53", || {
        !resolves(cluster, OF_KUBERNETES, COREDNS)
    });
    assert!(resolves(cluster, OF_WEFT, COREDNS));

    cluster.kubectl("delete networkpolicy no-dns").ok();
    cluster.wait("port 53 is open", || {
        resolves(cluster, OF_KUBERNETES, COREDNS)
    });
}
