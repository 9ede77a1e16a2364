//! Generated policies on a real cluster, with one node for each mode of kube-proxy.

use std::fs;

use serde_json::{Value, json};

use super::cluster::Cluster;
use crate::network_policy::generated::{Kubernetes, Testbed};
use crate::network_policy::model::{Model, Pod, container_ports};
use crate::network_policy::nodes::service_ports;
use crate::network_policy::probes::Site;
use crate::stacks::example;

const PODS: [(&str, &str); 6] = [
    ("x", "a"),
    ("x", "b"),
    ("x", "c"),
    ("y", "a"),
    ("y", "b"),
    ("z", "c"),
];

impl Kubernetes for Cluster {
    fn replace_policies(&self, policies: &[Value]) {
        self.kubectl("delete networkpolicies --all -A --wait=false")
            .ok();
        let list = json!({"apiVersion": "v1", "kind": "List", "items": policies});
        self.nodes[0].write("/policies", &list.to_string());
        self.kubectl("create --validate=false -f /policies").ok();
    }

    fn set_team(&self, namespace: &str, pod: Option<&str>, team: &str) {
        let object = match pod {
            Some(name) => format!("-n {namespace} pod {name}"),
            None => format!("namespace {namespace}"),
        };
        self.kubectl(&format!("label --overwrite {object} team={team}"))
            .ok();
    }

    fn why(&self, node: usize, from: &str, to: &str) -> Value {
        let out = self.nodes[node].run(&["weft", "why", "--json", from, to]);
        serde_json::from_str(&out.stdout).unwrap_or_else(|_| panic!("{out}"))
    }
}

#[test]
fn packets_and_why_agree_with_a_model_of_200_sets_of_policies() {
    let mut cluster = Cluster::new();
    cluster.add_node(&["--proxy-mode=iptables", "--masquerade-all"]);
    cluster.add_node(&["--proxy-mode=nftables"]);
    cluster.apply(&example("kubernetes/weft.yaml"));
    cluster.wait("both nodes are ready", || {
        let ready = cluster.kubectl("wait --for condition=Ready nodes --all --timeout 5s");
        ready.is_ok() && cluster.nodes[0].status()["nodes_alive"] == 2
    });

    let mut model = Model::default();
    for name in ["x", "y", "z"] {
        cluster.kubectl(&format!("create namespace {name}")).ok();
        cluster.wait("the namespace has its account", || {
            cluster
                .kubectl(&format!("-n {name} get serviceaccount default"))
                .is_ok()
        });
        let labels = json!({"kubernetes.io/metadata.name": name});
        model.namespaces.insert(name.to_owned(), labels);
    }
    for number in 0..PODS.len() {
        create(&cluster, number);
    }

    let machine = cluster.lab.client("outside", &cluster.lab.subnet("b"));
    let mut sites = Vec::new();
    for number in 0..PODS.len() {
        let (pod, site) = started(&cluster, number);
        model.pods.push(pod);
        sites.push(site);
    }
    sites.push(Site::open(&machine.netns().path()));
    cluster.wait("all services have their backend", || {
        let ready = "get endpointslices -A -o jsonpath={..conditions.ready}";
        cluster.kubectl(ready).stdout.matches("true").count() > PODS.len()
    });

    let mut testbed = Testbed {
        model,
        sites: sites.iter().collect(),
        outside: machine.v4().into(),
    };
    testbed.compare(&cluster.lab, &cluster, 200);
    for node in &cluster.nodes {
        weft_lab::assert_no_warning(&node.status());
    }
}

fn cluster_ip(number: usize) -> String {
    format!("10.96.0.{}", 20 + number)
}

/// Returns a word in the command line of a pod's process.
fn marker(number: usize) -> String {
    format!("pod-{}-{number}", std::process::id())
}

fn create(cluster: &Cluster, number: usize) {
    let (namespace, name) = PODS[number];
    let metadata = json!({"namespace": namespace, "name": name, "labels": {"pod": name}});
    let container = json!({
        "name": "main",
        "image": "lab",
        "imagePullPolicy": "Never",
        "command": ["lab-tool", "serve", "--name", marker(number), "--port", "7000"],
        "ports": container_ports(name),
    });
    let pod = json!({"nodeName": format!("n{}", number % 2), "containers": [container]});
    let service = json!({"selector": {"pod": name}, "clusterIP": cluster_ip(number), "ports": service_ports()});

    let items = [("Pod", pod), ("Service", service)]
        .map(|(kind, spec)| json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}));
    cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string());
}

fn started(cluster: &Cluster, number: usize) -> (Pod, Site) {
    let (namespace, name) = PODS[number];
    let mut netns = None;
    cluster.wait("the pod runs", || {
        netns = netns_of(&marker(number));
        netns.is_some()
    });

    let rows = cluster.nodes[number % 2]
        .run(&["weft", "ps", "--json"])
        .json();
    let row =
        rows.as_array().unwrap().iter().find(|row| {
            row["labels"]["kubernetes.namespace"] == namespace && row["names"][0] == name
        });
    let pod = Pod {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        labels: json!({"pod": name}),
        addresses: ["ip", "ip6"].map(|key| row.unwrap()[key].as_str().unwrap().parse().unwrap()),
        cluster_ip: cluster_ip(number).parse().unwrap(),
    };
    (pod, Site::open(&netns.unwrap()))
}

fn netns_of(marker: &str) -> Option<String> {
    let mut processes = fs::read_dir("/proc").unwrap().flatten();
    let process = processes.find(|process| {
        let line = fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
        line.starts_with("lab-tool\0") && line.split('\0').any(|word| word == marker)
    })?;
    Some(format!("{}/ns/net", process.path().display()))
}
