//! Two nodes with a simulated API server. The test plays kubelet and kube-proxy.

use std::net::{IpAddr, SocketAddr};

use serde_json::{Value, json};
use weft_lab::{Host, Lab, Netns, Out, Spawned};

use super::api::Api;
use super::generated::Kubernetes;
use super::model::{self, container_ports};
use super::probes::{Protocol, Site};

pub(crate) struct Nodes {
    pub(crate) api: Api,
    pub(crate) hosts: [Host; 2],
    /// The argument of `--kubernetes` on each host.
    pub(crate) accounts: [String; 2],
    pub(crate) lab: Lab,
}

/// A pod's network namespace before it is attached.
pub(crate) struct Sandbox {
    host: Host,
    namespace: String,
    name: String,
    pub(crate) netns: Netns,
    /// The runtime passes the pod's UID to the plugin.
    pub(crate) has_uid: bool,
}

pub(crate) struct Pod {
    pub(crate) sandbox: Sandbox,
    pub(crate) site: Site,
    /// IPv4 and IPv6.
    pub(crate) addresses: [IpAddr; 2],
}

impl Nodes {
    pub(crate) fn new(name: &str) -> Self {
        let nodes = Self::stopped(name);
        let flags = nodes
            .accounts
            .each_ref()
            .map(|account| ["--kubernetes", account]);
        nodes.lab.cluster_with(&nodes.hosts, [&flags[0], &flags[1]]);
        nodes
    }

    /// Returns the nodes before weft runs on them.
    pub(crate) fn stopped(name: &str) -> Self {
        let lab = Lab::new(name);
        let hosts = lab.two();
        let mut api = Api::default();
        for name in ["x", "y", "z"] {
            let labels = json!({"kubernetes.io/metadata.name": name});
            api.put(
                "namespaces",
                json!({"metadata": {"name": name, "labels": labels}}),
            );
        }

        Self {
            accounts: hosts.each_ref().map(|host| api.serve(host)),
            api,
            hosts,
            lab,
        }
    }

    /// Creates the object of the pod `NAMESPACE/NAME`, with the label `pod=NAME`.
    pub(crate) fn schedule(&self, node: usize, pod: &str) -> Sandbox {
        let (namespace, name) = pod.split_once('/').unwrap();
        let object = json!({
            "metadata": {"namespace": namespace, "name": name, "labels": {"pod": name}},
            "spec": {"containers": [{"ports": container_ports(name)}]},
        });
        self.api.put("pods", object);

        Sandbox {
            host: self.hosts[node].clone(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            has_uid: true,
            netns: self.lab.netns(&format!("{namespace}-{name}")),
        }
    }

    pub(crate) fn pod(&self, node: usize, pod: &str) -> Pod {
        self.schedule(node, pod).start(&json!({}))
    }

    /// Creates or replaces the policy `NAMESPACE/NAME`.
    pub(crate) fn policy(&self, policy: &str, spec: Value) {
        let (namespace, name) = policy.split_once('/').unwrap();
        let metadata = json!({"namespace": namespace, "name": name});
        self.api.put(
            "networkpolicies",
            json!({"metadata": metadata, "spec": spec}),
        );
    }

    /// Gives a pod a service of its own name, with this ClusterIP and all of its ports.
    pub(crate) fn service(&self, pod: &Pod, cluster_ip: &str) -> model::Pod {
        let Sandbox {
            namespace, name, ..
        } = &pod.sandbox;
        let metadata = json!({"namespace": namespace, "name": name});
        let ports = service_ports();
        let spec = json!({"clusterIPs": [cluster_ip], "ports": ports});
        self.api
            .put("services", json!({"metadata": metadata, "spec": spec}));
        let endpoints = json!([{"addresses": [pod.addresses[0]]}]);
        let slice = json!({"metadata": metadata, "endpoints": endpoints, "ports": ports});
        self.api.put("endpointslices", slice);

        self.translate(&format!(
            "ip daddr {cluster_ip} dnat to {}",
            pod.addresses[0]
        ));
        model::Pod {
            namespace: namespace.clone(),
            name: name.clone(),
            labels: json!({"pod": name}),
            addresses: pod.addresses,
            cluster_ip: cluster_ip.parse().unwrap(),
        }
    }

    /// Opens a NodePort with `externalTrafficPolicy: Cluster` for port 80 of a pod.
    pub(crate) fn node_port(&self, port: u16, pod: &Pod) {
        self.translate(&format!(
            "fib daddr type local tcp dport {port} meta mark set 0x4000 dnat to {}:80",
            pod.addresses[0]
        ));
    }

    fn translate(&self, rule: &str) {
        for host in &self.hosts {
            host.netns().nft(&format!(
                "table ip kube-proxy {{
                    chain services {{ type nat hook prerouting priority dstnat; {rule}; }}
                    chain sources {{ type nat hook postrouting priority srcnat; meta mark 0x4000 masquerade; }}
                }}"
            ));
        }
    }

    /// Waits until a TCP connection succeeds.
    #[track_caller]
    pub(crate) fn admits(&self, client: &Site, server: &Site, to: SocketAddr) {
        self.lab.wait(&format!("{to} is reached"), 20, || {
            client.reaches(server, to, Protocol::Tcp, true)
        });
    }

    /// Waits until a TCP connection gets no answer.
    #[track_caller]
    pub(crate) fn refuses(&self, client: &Site, server: &Site, to: SocketAddr) {
        self.lab.wait(&format!("{to} is not reached"), 20, || {
            !client.reaches(server, to, Protocol::Tcp, true)
        });
    }
}

pub(crate) fn service_ports() -> Vec<Value> {
    let mut ports = Vec::new();
    for protocol in ["TCP", "UDP", "SCTP"] {
        for port in super::probes::PORTS {
            let name = format!("{protocol}-{port}").to_lowercase();
            ports.push(json!({"name": name, "protocol": protocol, "port": port}));
        }
    }
    ports
}

impl Kubernetes for Nodes {
    fn replace_policies(&self, policies: &[Value]) {
        self.api.delete_all("networkpolicies");
        for policy in policies {
            self.api.put("networkpolicies", policy.clone());
        }
    }

    fn set_team(&self, namespace: &str, pod: Option<&str>, team: &str) {
        let label = |object: &mut Value| object["metadata"]["labels"]["team"] = json!(team);
        match pod {
            Some(name) => self.api.change("pods", namespace, name, label),
            None => self.api.change("namespaces", "", namespace, label),
        }
    }

    fn why(&self, node: usize, from: &str, to: &str) -> Value {
        let out = self.hosts[node].weft(&["why", "--json", from, to]);
        serde_json::from_str(&out.stdout).unwrap_or_else(|_| panic!("{out}"))
    }
}

impl Sandbox {
    /// Calls the CNI plugin with these capabilities of the runtime.
    pub(crate) fn call(&self, verb: &str, runtime: &Value) -> Out {
        let Self {
            namespace, name, ..
        } = self;
        let config = json!({
            "cniVersion": "1.0.0", "name": "weft", "type": "weft-cni", "kubernetes": true,
            "runtimeConfig": runtime,
        });
        let uid = if self.has_uid { name } else { "" };
        let args = format!(
            "IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};\
             K8S_POD_INFRA_CONTAINER_ID={name};K8S_POD_UID={uid}"
        );
        let env = [
            ("CNI_COMMAND", verb),
            ("CNI_CONTAINERID", self.netns.name()),
            ("CNI_NETNS", &self.netns.path()),
            ("CNI_IFNAME", "eth0"),
            ("CNI_ARGS", &args),
        ];
        let plugin = self.host.program("weft-cni");
        self.host
            .run_env(&env, &[&plugin], config.to_string().as_bytes())
    }

    /// Its servers listen before it has an address.
    pub(crate) fn start(self, runtime: &Value) -> Pod {
        let site = Site::open(&self.netns.path());
        let addresses = self.attach(runtime);
        Pod {
            sandbox: self,
            site,
            addresses,
        }
    }

    pub(crate) fn attach(&self, runtime: &Value) -> [IpAddr; 2] {
        let result = self.call("ADD", runtime).json();
        [0, 1].map(|version| {
            let cidr = result["ips"][version]["address"].as_str().unwrap();
            cidr.split('/').next().unwrap().parse().unwrap()
        })
    }
}

impl Pod {
    pub(crate) fn port(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.addresses[0], port)
    }

    pub(crate) fn tool(&self, args: &[&str]) -> Out {
        let tool = Host::binary("lab-tool");
        self.sandbox.netns.run(&[&[tool.as_str()], args].concat())
    }

    pub(crate) fn spawn_tool(&self, args: &[&str]) -> Spawned {
        let Sandbox { host, netns, .. } = &self.sandbox;
        let enter = format!("--net={}", netns.path());
        let tool = Host::binary("lab-tool");
        let name = format!("{}-{}", netns.name(), args[0]);
        host.spawn(&name, &[&["nsenter", &enter, &tool], args].concat())
            .once_listening(args)
    }
}
