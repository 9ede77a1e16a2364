//! The recipe in `docs/kubernetes.md` for nodes that can't reach each other directly.

use serde_json::json;

use super::cluster::Cluster;
use super::gets;
use crate::stacks::{example, program};

#[test]
fn node_behind_nat_works_with_its_address_in_weft() {
    let mut cluster = Cluster::with_services("kubernetes-nat", "10.96");
    cluster.add_node(&[]);
    cluster.configure(r#"allow-host = ["10250@hosts", "7000"]"#);
    cluster.apply(&example("kubernetes/weft.yaml"));
    cluster.wait_for_rollout();
    let home = cluster.lab.nat("home", &cluster.subnet);
    cluster.add_node_in(&home, &[]);
    cluster.wait("the node joins", || {
        cluster.nodes[1].status()["nodes_alive"] == 2
    });

    let status = cluster.nodes[1].status();
    let address = status["host_ip"].as_str().unwrap();
    let start_kubelet = format!(
        "systemctl stop kubelet; cd /etc/kubernetes; systemd-run --same-dir --unit kubelet '{}' \
         --kubeconfig config --config kubelet.yaml --node-ip {address}",
        program("kubelet")
    );
    cluster.nodes[1].sh(&start_kubelet).ok();
    cluster.wait("the Node has its address in weft", || {
        cluster
            .kubectl("get node n1 -o wide")
            .ok()
            .contains(address)
    });

    cluster.pod("client", 80, json!({"nodeName": "n0"}), &json!({}));
    let spec = json!({"nodeName": "n1", "hostNetwork": true});
    cluster.pod("agent", 7000, spec, &json!({}));
    let ports = json!([{"port": 80, "targetPort": 7000}]);
    cluster.service(
        "agent",
        "agent",
        json!({"clusterIP": "10.96.0.20", "ports": ports}),
    );
    let logs_work = || {
        cluster
            .kubectl("logs agent --request-timeout 5s")
            .stdout
            .contains("ready")
    };
    cluster.wait("kubectl logs works", logs_work);
    gets(&cluster, "client", "10.96.0.20", "agent ");

    // As after a reboot, kubelet starts before the address exists.
    let stop = "systemctl stop kubelet; ctr -n k8s.io tasks ls -q | xargs -n 1 ctr -n k8s.io tasks \
                kill -a -s KILL || true";
    cluster.nodes[1].sh(stop).ok();
    cluster.wait("the daemon has ended", || {
        cluster.nodes[1].status().is_null()
    });
    cluster.nodes[1].sh("ip link del weft0").ok();
    cluster.nodes[1]
        .sh(&start_kubelet.replace("systemctl stop kubelet;", ""))
        .ok();
    cluster.wait("kubectl logs works again", logs_work);
}
