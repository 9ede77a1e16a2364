//! The recipe in `docs/kubernetes.md` for nodes that can't reach each other directly.

use serde_json::json;

use super::cluster::Cluster;
use super::{fetch, gets};
use crate::stacks::{example, program};

#[test]
fn node_behind_nat_works_with_its_address_in_weft() {
    let mut cluster = Cluster::with_services("kubernetes-nat", "10.96");
    cluster.add_node(&[]);
    let home = cluster.lab.nat("home", &cluster.subnet);
    cluster.add_node_in(&home, &["--proxy-mode=nftables"]);
    cluster.add_node(&[]);
    cluster.configure(r#"allow-host = ["10250@hosts", "10250", "7000"]"#);
    install_behind_nat_first(&cluster);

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

    cluster.nodes[1].sh("systemctl restart kube-proxy").ok();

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
    check_node_address(&cluster, address);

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

#[test]
fn control_plane_joins_a_founder_behind_nat() {
    let mut cluster = Cluster::with_services("kubernetes-founder", "10.96");
    cluster.add_node(&[]);
    let home = cluster.lab.random_nat("home", &cluster.subnet);
    cluster.add_node_in(&home, &[]);
    let other = cluster.lab.random_nat("other", &cluster.subnet);
    cluster.add_node_in(&other, &[]);

    // With a public address in its Node, n1 ranks as high as the control plane.
    let restart = format!(
        "ip addr add 203.0.113.9/32 dev lo; systemctl stop kubelet; cd /etc/kubernetes; systemd-run \
         --same-dir --unit kubelet '{}' --kubeconfig config --config kubelet.yaml --node-ip 203.0.113.9",
        program("kubelet")
    );
    cluster.nodes[1].sh(&restart).ok();
    cluster.wait("the Node has the public address", || {
        cluster
            .kubectl("get node n1 -o wide")
            .ok()
            .contains("203.0.113.9")
    });

    signal_kubelet(&cluster, 0, "STOP");
    cluster.apply(&example("kubernetes/weft.yaml"));
    cluster.wait("n1 stores its invitation", || {
        let secret = cluster.kubectl("-n kube-system get secret weft -o yaml");
        secret.ok().contains(" invitation: ")
    });
    assert_eq!(cluster.nodes[1].status()["nodes_alive"], 1);

    // n2 reaches only the control plane.
    signal_kubelet(&cluster, 0, "CONT");
    for (node, members) in [(0, 2), (2, 3)] {
        cluster.wait(&format!("n{node} joins"), || {
            cluster.nodes[node].status()["nodes_alive"].as_u64() >= Some(members)
        });
    }
    cluster.wait_for_rollout();
}

fn signal_kubelet(cluster: &Cluster, node: usize, signal: &str) {
    let kill = format!("kill -{signal} $(systemctl show --value -p MainPID kubelet)");
    cluster.nodes[node].sh(&kill).ok();
}

/// weft's pod starts on n1, which is behind NAT, then on n2, and last on the control plane.
fn install_behind_nat_first(cluster: &Cluster) {
    signal_kubelet(cluster, 0, "STOP");
    signal_kubelet(cluster, 2, "STOP");
    cluster.apply(&example("kubernetes/weft.yaml"));
    cluster.wait("n1 leaves the cluster to the others", || {
        let reason = cluster.nodes[1].sh("cat /run/weft/pods-refused").stdout;
        reason.contains("to create the cluster: n0, n2;")
    });

    for (node, members) in [(2, 2), (0, 3)] {
        signal_kubelet(cluster, node, "CONT");
        cluster.wait(&format!("n{node} and n1 are in one cluster"), || {
            cluster.nodes[1].status()["nodes_alive"] == members
        });
    }
    cluster.wait_for_rollout();
}

/// Pods of all nodes reach kubelet and NodePorts at n1's `address` in weft, unless a policy refuses
/// them.
fn check_node_address(cluster: &Cluster, address: &str) {
    let servers = [("near", "n1", 30081), ("far", "n2", 30082)];
    for (name, node, port) in servers {
        cluster.pod(name, 80, json!({"nodeName": node}), &json!({}));
        let ports = json!([{"port": 80, "nodePort": port}]);
        cluster.service(name, name, json!({"type": "NodePort", "ports": ports}));
    }
    let spec = json!({"nodeName": "n0", "hostNetwork": true});
    cluster.pod("host", 7000, spec, &json!({}));

    for client in ["client", "host", "near", "far"] {
        gets(
            cluster,
            client,
            &format!("https://{address}:10250/healthz"),
            "ok",
        );
        for (name, _, port) in servers {
            gets(cluster, client, &format!("{address}:{port}"), name);
        }
    }

    // A pod always admits its own node, whose address these clients get.
    let [near, far] = servers.map(|(_, _, port)| format!("{address}:{port}"));
    let spec = json!({"podSelector": {"matchLabels": {"app": "near"}}, "policyTypes": ["Ingress"]});
    cluster.network_policy("closed", &spec);
    for client in ["client", "host"] {
        cluster.wait(&format!("the NetworkPolicy refuses {client}"), || {
            !fetch(cluster, client, &near).is_ok()
        });
    }
    cluster.kubectl("delete networkpolicy closed").ok();
    gets(cluster, "client", &near, "near");

    cluster.nodes[0].sh("weft policy enforce default").ok();
    cluster.wait("weft's policy refuses the pod", || {
        !fetch(cluster, "client", &far).is_ok()
    });
    gets(cluster, "host", &far, "far");
    cluster.nodes[0].sh("weft policy off default").ok();
}
