//! weft as the pod network of unmodified kubelet, kube-proxy and CoreDNS, installed from
//! `examples/kubernetes/weft.yaml`.

mod cluster;
mod nat;
mod network_policy;
mod nodes;
mod pods;
mod queries;

use serde_json::json;
use weft_lab::{Host, Out, assert_no_warning};

use super::{example, program};
use cluster::Cluster;

/// Names outside of Kubernetes go to weft, as they do if CoreDNS forwards them to the node's
/// resolvers.
const COREFILE: &str = ".:53 {\n kubernetes cluster.local\n forward . 10.47.0.1\n}\n";
const GLOBAL_SETTINGS: [&str; 5] = [
    "vm/overcommit_memory",
    "kernel/panic",
    "kernel/panic_on_oops",
    "kernel/keys/root_maxkeys",
    "net/netfilter/nf_conntrack_max",
];

#[test]
fn one_manifest_makes_weft_the_pod_network() {
    let settings =
        || GLOBAL_SETTINGS.map(|name| std::fs::read_to_string(format!("/proc/sys/{name}")).ok());
    let before = settings();
    let mut cluster = Cluster::new();
    cluster.add_node(&["--proxy-mode=iptables", "--masquerade-all"]);
    cluster.add_node(&[
        "--proxy-mode=nftables",
        "--detect-local-mode=InterfaceNamePrefix",
        "--pod-interface-name-prefix=weft0",
    ]);
    cluster.apply(&example("kubernetes/weft.yaml"));
    cluster.wait("both nodes are in one cluster", || {
        cluster
            .nodes
            .iter()
            .all(|node| node.status()["nodes_alive"] == 2)
    });
    let outside = cluster.lab.host("outside", &cluster.subnet);
    deploy(&cluster);
    for (here, there) in [(0, 1), (1, 0)] {
        check_pods(&cluster, here, there);
        check_nodes(&cluster, &outside, here, there);
    }
    check_names(&cluster, &outside);
    pods::check_many_queries(&cluster);
    pods::check_host_ports(&cluster, &outside);
    pods::check_local_load_balancer(&cluster);
    queries::check_stopped_daemon(&cluster);
    queries::check_restart(&cluster);
    queries::check_closed_port(&cluster);
    pods::check_restart(&cluster);
    pods::check_namesakes(&cluster, &outside);
    check_pods(&cluster, 0, 1);
    check_policy(&cluster);
    check_late_node(&mut cluster);
    assert_eq!(settings(), before);
}

/// Each node N gets the pods `podN`, `mateN` and `hostN`, and services `to-POD` for them.
fn deploy(cluster: &Cluster) {
    cluster.wait("the nodes are ready", || {
        cluster
            .kubectl("wait --for condition=Ready nodes --all --timeout 5s")
            .is_ok()
    });
    cluster.kubectl("create clusterrolebinding dns --clusterrole cluster-admin --serviceaccount default:default").ok();
    cluster.nodes[0].write("/coredns/Corefile", COREFILE);
    cluster.nodes[0]
        .run(&["cp", &program("coredns"), "/coredns"])
        .ok();
    let spec =
        json!({"nodeName": "n0", "volumes": [{"name": "dns", "hostPath": {"path": "/coredns"}}]});
    let container = json!({"command": ["/dns/coredns", "-conf", "/dns/Corefile"], "volumeMounts": [{"name": "dns", "mountPath": "/dns"}]});
    cluster.pod("coredns", 53, spec, &container);
    cluster.service(
        "dns",
        "coredns",
        json!({"clusterIP": "10.96.0.10", "ports": [{"port": 53, "protocol": "UDP"}]}),
    );
    for n in 0..2 {
        let [node, pod, mate, host] = ["n", "pod", "mate", "host"].map(|kind| format!("{kind}{n}"));
        let spec =
            json!({"nodeName": node, "dnsConfig": {"options": [{"name": "ndots", "value": "1"}]}});
        cluster.pod(
            &pod,
            80,
            spec.clone(),
            &json!({"ports": [{"containerPort": 80, "hostPort": 8080 + n}]}),
        );
        cluster.pod(&mate, 80, spec, &json!({}));
        cluster.pod(
            &host,
            7000,
            json!({"nodeName": node, "hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"}),
            &json!({}),
        );
        let ports = json!([{"name": "tcp", "port": 80, "nodePort": 30080 + n}, {"name": "udp", "port": 80, "protocol": "UDP"}]);
        cluster.service(
            &format!("to-{pod}"),
            &pod,
            json!({"type": "NodePort", "clusterIP": format!("10.96.0.2{n}"), "ports": ports}),
        );
        let ports = json!([{"port": 80, "nodePort": 30090 + n}]);
        cluster.service(
            &format!("to-{mate}"),
            &mate,
            json!({"type": "NodePort", "externalTrafficPolicy": "Local", "ports": ports}),
        );
        cluster.service(
            &format!("to-{host}"),
            &host,
            json!({"ports": [{"port": 80, "targetPort": 7000}]}),
        );
    }
}

fn fetch(cluster: &Cluster, pod: &str, url: &str) -> Out {
    cluster.kubectl(&format!("exec {pod} -- curl -4sSk -m 3 {url}"))
}

/// Waits for an answer that begins with the server's name, and perhaps the client's address.
fn gets(cluster: &Cluster, pod: &str, url: &str, answer: &str) {
    cluster.wait(&format!("{pod} gets {answer:?} from {url}"), || {
        fetch(cluster, pod, url).stdout.starts_with(answer)
    });
}

fn check_pods(cluster: &Cluster, here: usize, there: usize) {
    let client = format!("pod{here}");
    let own = cluster.address(&client);
    gets(cluster, &client, "https://10.96.0.1/livez", "ok");
    for server in [format!("pod{there}"), format!("mate{here}")] {
        gets(
            cluster,
            &client,
            &cluster.address(&server),
            &format!("{server} {own} "),
        );
        gets(
            cluster,
            &client,
            &format!("to-{server}"),
            &format!("{server} {own} "),
        );
    }
    gets(cluster, &client, &format!("to-{client}"), &client);
    let datagram = format!(
        "exec {client} -- lab-tool ask udp 10.96.0.2{there}:80 --wait 1 --text {}",
        "x".repeat(1800)
    );
    cluster.wait("a datagram above the MTU is answered", || {
        cluster.kubectl(&datagram).is_ok()
    });
    for n in [here, there] {
        let (node, host) = (cluster.nodes[n].host().v4(), format!("host{n}"));
        gets(cluster, &client, &format!("{node}:7000"), &host);
        gets(cluster, &client, &format!("to-{host}"), &host);
        gets(
            cluster,
            &client,
            &format!("{node}:{}", 30080 + there),
            &format!("pod{there}"),
        );
        gets(cluster, &host, &own, &client);
        gets(cluster, &host, &format!("to-{client}"), &client);
    }
}

fn check_nodes(cluster: &Cluster, outside: &Host, here: usize, there: usize) {
    let answer = |port: usize| {
        outside
            .tool(&[
                "ask",
                "tcp",
                &format!("{}:{port}", cluster.nodes[here].host().v4()),
                "--wait",
                "2",
            ])
            .stdout
    };
    for (port, wanted) in [
        (30080 + here, format!("pod{here} ")),
        (30080 + there, format!("pod{there} ")),
        (30090 + here, format!("mate{here} {} ", outside.v4())),
        (8080 + here, format!("pod{here} {} ", outside.v4())),
    ] {
        cluster.wait(&format!("port {port} of n{here} answers {wanted}"), || {
            answer(port).starts_with(&wanted)
        });
    }
    assert_eq!(
        [8080 + there, 30090 + there].map(answer),
        ["", ""],
        "these ports belong to the other node"
    );
}

/// A pod shadows no service of its name, and pods talk to a host without Kubernetes.
fn check_names(cluster: &Cluster, plain: &Host) {
    cluster.service("mate0", "pod1", json!({"ports": [{"port": 80}]}));
    for name in ["mate0", "mate0.default"] {
        gets(cluster, "pod0", name, "pod1 ");
    }
    plain
        .join_with(
            &cluster
                .kubectl("-n kube-system exec daemonset/weft -- weft token")
                .ok(),
        )
        .ok();
    let db = plain.serve("db", &[]);
    gets(cluster, "pod0", "db.weft.internal", "db ");
    cluster.wait("it finds a pod", || {
        db.run(&["curl", "-sm3", "pod1"])
            .stdout
            .starts_with("pod1 ")
    });
    for node in &cluster.nodes {
        assert_no_warning(&node.status());
    }
}

fn check_policy(cluster: &Cluster) {
    let policy = |line: &str| cluster.nodes[0].sh(&format!("weft policy {line}")).ok();
    policy("allow kubernetes.namespace=default 10.96.0.0/16");
    policy("allow pod0 pod1:80");
    policy("allow pod1 pod0:80");
    policy("enforce default");
    for (here, there) in [(0, 1), (1, 0)] {
        let service = format!("10.96.0.2{there}");
        cluster.wait("the policy is in force", || {
            !fetch(cluster, &format!("mate{here}"), &cluster.address("pod0")).is_ok()
        });
        gets(
            cluster,
            &format!("pod{here}"),
            &service,
            &format!("pod{there} "),
        );
        assert!(
            !fetch(cluster, &format!("mate{here}"), &service).is_ok(),
            "a ClusterIP leads past the policy"
        );
        assert!(
            !fetch(cluster, &format!("mate{here}"), &format!("10.96.0.2{here}")).is_ok(),
            "the same within a node"
        );
    }
    cluster.wait("the refusal is recorded", || {
        policy("suggest default").contains("allow mate0.default.pod pod1.default.pod:80")
    });
    policy("off default");
}

fn check_late_node(cluster: &mut Cluster) {
    // The founder has the first address.
    let founder = cluster
        .nodes
        .iter()
        .position(|node| node.status()["host_ip"] == "10.32.0.1")
        .unwrap();
    cluster.nodes[founder].sh("systemctl stop kubelet && ctr -n k8s.io tasks ls -q | xargs -n 1 ctr -n k8s.io tasks kill -s KILL || true").ok();
    if let Some(pid) = cluster.nodes[founder].status()["pid"].as_u64() {
        cluster.nodes[founder].sh(&format!("kill -KILL {pid}"));
    }
    cluster.add_node(&["--cluster-cidr=10.32.0.0/16"]);
    let (other, id) = (1 - founder, |n: usize| {
        cluster.nodes[n].status()["cluster"].clone()
    });
    cluster.wait("the late node joins", || id(2) == id(other));
    assert!(id(founder).is_null());
    cluster.pod("late", 80, json!({"nodeName": "n2"}), &json!({}));
    gets(
        cluster,
        "late",
        &format!("10.96.0.2{other}"),
        &format!("pod{other} {} ", cluster.address("late")),
    );
}
