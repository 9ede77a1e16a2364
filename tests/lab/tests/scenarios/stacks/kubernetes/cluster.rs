//! A Kubernetes cluster on servers of the lab, without a pod network.

use std::fs;

use serde_json::{Value, json};
use weft_lab::{Host, Lab, Out, Server, Subnet};

use crate::packages::{made, programs};

const CERTIFICATES: &str = r#"cd "$0"
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=lab -keyout ca.key -out ca.crt
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -keyout server.key -out server.crt -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext "subjectAltName=IP:$1,IP:$2.0.1""#;

pub(super) struct Cluster {
    /// The first one also runs the control plane.
    pub(super) nodes: Vec<Server>,
    pub(super) subnet: Subnet,
    /// The first two numbers of the services' addresses.
    services: &'static str,
    image: Vec<u8>,
    pub(super) lab: Lab,
}

impl Cluster {
    pub(super) fn new() -> Self {
        Self::with_services("kubernetes", "10.96")
    }

    pub(super) fn with_services(name: &str, services: &'static str) -> Self {
        let lab = Lab::new(name);
        let image = fs::read(made("image", &programs(&lab), "image", &[])).unwrap();
        Self {
            nodes: Vec::new(),
            subnet: lab.subnet("a"),
            services,
            image,
            lab,
        }
    }

    /// Adds the node `n0`, `n1` and so on. `flags` are for kube-proxy.
    pub(super) fn add_node(&mut self, flags: &[&str]) {
        self.add_node_in(&self.subnet.clone(), flags);
    }

    pub(super) fn add_node_in(&mut self, subnet: &Subnet, flags: &[&str]) {
        let host = self.lab.host(&format!("n{}", self.nodes.len()), subnet);
        // The release's settings include global ones.
        let units = host.dir().join("server/changed/etc/systemd/system");
        fs::create_dir_all(&units).unwrap();
        std::os::unix::fs::symlink("/dev/null", units.join("systemd-sysctl.service")).unwrap();
        let (server, address, bin) = (
            Server::with_docker(&host),
            host.v4().to_string(),
            Host::downloaded("stacks/bin"),
        );
        if self.nodes.is_empty() {
            host.run(&[
                "sh",
                "-ec",
                CERTIFICATES,
                self.lab.dir().to_str().unwrap(),
                &address,
                self.services,
            ])
            .ok();
        }
        for file in ["ca.crt", "server.crt", "server.key"] {
            server.write(
                &format!("/etc/kubernetes/{file}"),
                &fs::read_to_string(self.lab.dir().join(file)).unwrap(),
            );
        }
        let api = format!(
            "https://{}:6443",
            self.nodes.first().unwrap_or(&server).host().v4()
        );
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "lab",
            "clusters": [{"name": "lab", "cluster": {"server": api, "certificate-authority": "ca.crt"}}],
            "users": [{"name": "lab", "user": {"token": "lab"}}],
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
        });
        server.write("/etc/kubernetes/config", &config.to_string());
        if self.nodes.is_empty() {
            server
                .run(&[
                    "bash",
                    "-c",
                    include_str!("control.sh"),
                    "control",
                    &bin,
                    &address,
                    self.services,
                ])
                .ok();
        }
        server.has_image("lab", "pause", 0);
        server
            .run_with(&["sh", "-c", "cat >/weft.tar"], &self.image)
            .ok();
        server
            .run(&["ln", "-s", &Host::binary("weft"), "/usr/bin/weft"])
            .ok();
        server
            .run(
                &[
                    &[
                        "bash",
                        "-c",
                        include_str!("node.sh"),
                        "node",
                        &bin,
                        &address,
                        &format!("{}.0.10", self.services),
                    ],
                    flags,
                ]
                .concat(),
            )
            .ok();
        self.nodes.push(server);
        self.wait("the node registers", || {
            self.kubectl(&format!("get node {}", host.name())).is_ok()
        });
    }

    pub(super) fn kubectl(&self, line: &str) -> Out {
        self.nodes[0].sh(&format!(
            "'{}' --kubeconfig /etc/kubernetes/config {line}",
            crate::stacks::program("kubectl")
        ))
    }

    /// Waits until all of weft's pods are up to date and ready.
    pub(super) fn wait_for_rollout(&self) {
        let status = "-n kube-system rollout status daemonset weft --timeout 20s";
        self.wait("weft's pods are ready", || self.kubectl(status).is_ok());
    }

    /// Stores the content of `weft.toml` for the pods that start from now on.
    pub(super) fn configure(&self, options: &str) {
        self.nodes[0].write("/weft.toml", options);
        self.kubectl("-n kube-system create configmap weft --from-file /weft.toml")
            .ok();
    }

    pub(super) fn apply(&self, manifest: &str) {
        self.nodes[0].write("/manifest", manifest);
        self.kubectl("apply -f /manifest").ok();
    }

    /// Creates a pod that answers with its name at this port. `spec` and `container` have further
    /// fields.
    pub(super) fn pod(&self, name: &str, port: u16, mut spec: Value, container: &Value) {
        let command = json!([
            "lab-tool",
            "serve",
            "--name",
            name,
            "--port",
            port.to_string()
        ]);
        let mut all =
            json!({"name": "main", "image": "lab", "imagePullPolicy": "Never", "command": command});
        all.as_object_mut()
            .unwrap()
            .extend(container.as_object().unwrap().clone());
        spec["containers"] = json!([all]);
        self.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec}).to_string());
    }

    pub(super) fn service(&self, name: &str, pod: &str, mut spec: Value) {
        spec["selector"] = json!({"app": pod});
        self.apply(&json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}).to_string());
    }

    pub(super) fn network_policy(&self, name: &str, spec: &Value) {
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": name}, "spec": spec,
        });
        self.apply(&policy.to_string());
    }

    pub(super) fn address(&self, pod: &str) -> String {
        let get = || {
            self.kubectl(&format!("get pod {pod} -o jsonpath={{.status.podIP}}"))
                .ok()
        };
        self.wait(&format!("{pod} has an address"), || !get().is_empty());
        get()
    }

    pub(super) fn wait(&self, what: &str, condition: impl FnMut() -> bool) {
        let state = [
            "get pods,nodes -A -o wide",
            "get events -A --field-selector type=Warning",
            "logs -n kube-system -l app=weft --prefix --tail 40",
        ];
        assert!(
            self.lab.becomes_true(60, condition),
            "{what}:\n{}",
            state.map(|line| self.kubectl(line).to_string()).join("\n")
        );
    }
}
