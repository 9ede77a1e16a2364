//! Two ways to start numbered containers, each with weft and with a bridge.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Mutex;
use std::sync::mpsc::channel;

use serde_json::{Value, json};
use weft_lab::{Engine, Host, Lab};

use crate::pair::thread_in;

/// Debian's directory for the CNI plugins.
const PLUGINS: &str = "/usr/lib/cni";

/// weft's containers always have both.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Families {
    Ipv4,
    Both,
}

pub(super) trait Runtime {
    /// The bridges to compare with, by their column.
    const BRIDGES: &[(&str, Families)] = &[("bridge", Families::Ipv4)];

    /// Makes a cluster of the hosts. Containers run on the first one.
    fn with_weft(lab: &Lab, hosts: [&Host; 2]) -> Self;
    fn with_bridge(host: &Host, families: Families) -> Self;
    /// Describes the measured commands.
    fn about(&self) -> String;
    /// Does the part of a start that is not measured.
    fn prepare(&self, _lab: &Lab, _number: u16) {}
    /// Starts a container with a server on port 80, which it publishes at `port`.
    fn start(&self, number: u16, port: Option<u16>);
    fn stop(&self, number: u16, port: Option<u16>);
}

pub(super) struct Docker {
    engine: Engine,
    network: &'static str,
}

impl Runtime for Docker {
    const BRIDGES: &[(&str, Families)] =
        &[("bridge", Families::Ipv4), ("bridge-ipv6", Families::Both)];

    fn with_weft(lab: &Lab, hosts: [&Host; 2]) -> Self {
        let (engine, network) = (Engine::docker(hosts[0], &[]), "weft");
        lab.cluster(&hosts.map(Host::clone));
        lab.wait("Docker has weft's network", 30, || {
            engine.run(&["network", "inspect", network]).is_ok()
        });
        Self { engine, network }
    }

    fn with_bridge(host: &Host, families: Families) -> Self {
        // As in weft's network, and unlike on the default bridge, Docker sets up its name server.
        let (engine, network) = (Engine::docker(host, &[]), "apps");
        let mut create = vec!["network", "create", network];
        if families == Families::Both {
            create.extend(["--ipv6", "--subnet=fd00:6::/64"]);
        }
        engine.run(&create).ok();
        Self { engine, network }
    }

    fn about(&self) -> String {
        let version = self
            .engine
            .run(&["version", "--format={{.Server.Version}}"]);
        format!(
            "`docker run` and `docker rm --force` of Docker {}, in weft's network and on user-defined bridges.\n\
             Like weft, `bridge-ipv6` gives each container an address of both families.",
            version.ok()
        )
    }

    fn start(&self, number: u16, port: Option<u16>) {
        let published = port.map(|port| format!("--publish={port}:80"));
        let mut flags = vec!["--network", self.network];
        flags.extend(published.as_deref());
        self.engine.serve(&format!("c{number}"), &flags);
    }

    fn stop(&self, number: u16, _port: Option<u16>) {
        let name = format!("c{number}");
        self.engine.run(&["rm", "--force", &name]).ok();
    }
}

pub(super) struct Cni {
    host: Host,
    /// Programs and their configurations, in the order of an `ADD`.
    chain: Vec<(String, Value)>,
    /// Paths of the containers' namespaces, by number.
    namespaces: Mutex<Vec<(u16, String)>>,
}

impl Cni {
    fn new(host: &Host, chain: Vec<(String, Value)>) -> Self {
        Self {
            host: host.clone(),
            chain,
            namespaces: Mutex::default(),
        }
    }

    /// Calls the plugins as a runtime does, each with the result of the one before.
    fn call<'a>(
        &self,
        verb: &str,
        plugins: impl Iterator<Item = &'a (String, Value)>,
        number: u16,
        port: Option<u16>,
    ) {
        let namespaces = self.namespaces.lock().expect("no thread panics with it");
        let found = namespaces.iter().find(|(own, _)| *own == number);
        let id = format!("c{number}");
        let env = [
            ("CNI_COMMAND", verb),
            ("CNI_CONTAINERID", &id),
            ("CNI_NETNS", &found.expect("it was prepared").1),
            ("CNI_IFNAME", "eth0"),
            ("CNI_PATH", PLUGINS),
        ];
        let mapping = |port| json!({"hostPort": port, "containerPort": 80, "protocol": "tcp"});
        let mappings = Vec::from_iter(port.map(mapping));

        let mut result = None;
        for (program, config) in plugins {
            let mut config = config.clone();
            config["cniVersion"] = json!("1.0.0");
            config["name"] = json!("bench");
            config["runtimeConfig"] = json!({"portMappings": mappings});
            if let Some(result) = result {
                config["prevResult"] = result;
            }
            let input = config.to_string();
            let output = self.host.run_env(&env, &[program], input.as_bytes()).ok();
            result = serde_json::from_str(&output).ok();
        }
    }
}

impl Runtime for Cni {
    fn with_weft(lab: &Lab, hosts: [&Host; 2]) -> Self {
        lab.cluster(&hosts.map(Host::clone));
        let config = json!({"type": "weft-cni", "network": "default"});
        Self::new(hosts[0], vec![(hosts[0].program("weft-cni"), config)])
    }

    fn with_bridge(host: &Host, _: Families) -> Self {
        let ipam = json!({
            "type": "host-local", "subnet": "10.88.0.0/16", "routes": [{"dst": "0.0.0.0/0"}],
            "dataDir": host.dir().join("addresses"),
        });
        let bridge = json!({"type": "bridge", "isGateway": true, "ipMasq": true, "ipam": ipam});
        let chain = vec![
            (format!("{PLUGINS}/bridge"), bridge),
            (format!("{PLUGINS}/portmap"), json!({"type": "portmap"})),
        ];
        Self::new(host, chain)
    }

    fn about(&self) -> String {
        "`ADD` and `DEL` of `weft-cni`, and of the CNI plugins `bridge` and `portmap`, for network \
         namespaces that exist already."
            .to_owned()
    }

    /// Creates the namespace, with a thread as its server.
    fn prepare(&self, lab: &Lab, number: u16) {
        let path = lab.netns(&format!("{}-c{number}", self.host.name())).path();
        let (bound, is_bound) = channel();
        thread_in(&path, move || {
            let server = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)).expect("the port is free");
            let _ = bound.send(());
            for mut client in server.incoming().flatten() {
                let _ = client.read(&mut [0; 64]).and_then(|_| client.write(b"\n"));
            }
        });
        is_bound.recv().expect("the server starts");

        let mut namespaces = self.namespaces.lock().expect("no thread panics with it");
        namespaces.push((number, path));
    }

    fn start(&self, number: u16, port: Option<u16>) {
        self.call("ADD", self.chain.iter(), number, port);
    }

    fn stop(&self, number: u16, port: Option<u16>) {
        self.call("DEL", self.chain.iter().rev(), number, port);
    }
}
