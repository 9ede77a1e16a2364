//! The clients of one of the two networks that are compared.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

use crate::host::{binary, path_text};
use crate::{Host, Lab, Spawned};

/// A host with one container.
#[derive(Clone, Debug)]
pub struct Site {
    pub host: Host,
    /// Process id of weft or wireguard-go.
    pub daemon: u32,
    /// Path of the container's network namespace.
    pub(super) container: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Container,
    Outside,
}

/// An address at which clients reach the server.
pub(super) struct Entry {
    label: &'static str,
    origin: Origin,
    address: SocketAddr,
}

impl Entry {
    pub(super) fn new(
        label: &'static str,
        origin: Origin,
        ip: impl Into<IpAddr>,
        port: u16,
    ) -> Self {
        let address = SocketAddr::new(ip.into(), port);
        Self {
            label,
            origin,
            address,
        }
    }
}

/// The result of one client.
pub(super) struct Outcome {
    pub(super) error: Option<String>,
    slowest_seconds: f64,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.error {
            Some(error) => f.write_str(error),
            None => write!(f, "{:.1} s", self.slowest_seconds),
        }
    }
}

pub(super) struct Stack {
    /// The client's and the server's.
    pub(super) sites: [Site; 2],
    entries: Vec<Entry>,
    name_server: SocketAddr,
    clients: Vec<Spawned>,
}

impl Stack {
    pub(super) fn new(sites: [Site; 2], entries: Vec<Entry>, name_server: SocketAddr) -> Self {
        Self {
            sites,
            entries,
            name_server,
            clients: Vec::new(),
        }
    }

    pub(super) fn flood(&self) -> Spawned {
        let Site {
            host, container, ..
        } = &self.sites[0];
        let netns = format!("--net={container}");
        let discard = SocketAddr::new(self.entries[0].address.ip(), 9).to_string();
        let tool = binary("lab-tool");
        host.spawn(
            "flood",
            &[
                "nsenter", &netns, &tool, "to-group", &discard, "40000", "400", "1250", "x",
            ],
        )
    }

    pub(super) fn wait_until_reachable(&self, lab: &Lab, outside: &Host) {
        let tool = binary("lab-tool");
        for entry in &self.entries {
            let netns = self.netns_flag(entry.origin, outside);
            let to = entry.address.to_string();
            lab.wait(&format!("the server answers at {to}"), 20, || {
                outside
                    .run(&["nsenter", &netns, &tool, "ask", "tcp", &to])
                    .is_ok()
            });
        }
    }

    pub(super) fn start_clients(&mut self, lab: &Lab, outside: &Host) {
        self.wait_until_reachable(lab, outside);

        for origin in [Origin::Container, Origin::Outside] {
            let mut argv = vec![
                "nsenter".to_owned(),
                self.netns_flag(origin, outside),
                binary("lab-tool"),
                "endure".to_owned(),
                path_text(&self.stop_file()),
            ];
            for Entry { label, address, .. } in self.entries.iter().filter(|e| e.origin == origin) {
                argv.extend(
                    ["busy", "idle", "new"].map(|kind| format!("{kind} {label}={address}")),
                );
            }
            if origin == Origin::Container {
                argv.push(format!("lookup={}", self.name_server));
            }

            let log = self.sites[0].host.dir().join(format!("clients-{origin:?}"));
            let mut clients = Spawned::start(&argv, &[], &log);
            clients.wait_for("ready", Duration::from_secs(20));
            self.clients.push(clients);
        }
    }

    /// Lets each client make a last request. Returns the results by the clients' names.
    pub(super) fn stop_clients(&mut self) -> BTreeMap<String, Outcome> {
        std::fs::write(self.stop_file(), "").expect("writing to the lab's directory");

        let mut outcomes = BTreeMap::new();
        for clients in &mut self.clients {
            assert_eq!(
                clients.wait(Duration::from_secs(60)),
                0,
                "{}",
                clients.stderr()
            );
            for line in clients.stdout().lines().skip(1) {
                let result: Value = serde_json::from_str(line).expect("a client prints JSON");
                let outcome = Outcome {
                    error: result["error"].as_str().map(str::to_owned),
                    slowest_seconds: result["slowest"].as_f64().expect("a time"),
                };
                outcomes.insert(result["name"].as_str().expect("a name").to_owned(), outcome);
            }
        }
        assert_eq!(outcomes.len(), 3 * self.entries.len() + 1);
        outcomes
    }

    pub(super) fn server_connections(&self) -> usize {
        let [
            _,
            Site {
                host, container, ..
            },
        ] = &self.sites;
        let netns = format!("--net={container}");
        host.run(&["nsenter", &netns, "ss", "-Htn", "state", "established"])
            .ok()
            .lines()
            .count()
    }

    fn netns_flag(&self, origin: Origin, outside: &Host) -> String {
        match origin {
            Origin::Container => format!("--net={}", self.sites[0].container),
            Origin::Outside => format!("--net={}", outside.netns().path()),
        }
    }

    fn stop_file(&self) -> PathBuf {
        self.sites[0].host.dir().join("stop")
    }
}
