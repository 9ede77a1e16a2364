//! The plain alternative to weft: wireguard-go, one DNAT rule, and a name server with fixed
//! answers.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::stack::{Entry, Origin, Site, Stack};
use crate::host::{binary, path_text};
use crate::{Host, Lab, Netns, Spawned, Subnet, WireGuardDaemon};

const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 99, 1, 2);
const SERVER: Ipv4Addr = Ipv4Addr::new(10, 99, 2, 2);
const VIP: Ipv4Addr = Ipv4Addr::new(10, 99, 9, 9);
/// The address of each host for its container.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 1);
const PORT: &str = "51820";

pub(super) struct PlainTunnel {
    ends: [End; 2],
    _servers: [Spawned; 2],
}

struct End {
    host: Host,
    container: Netns,
    device: String,
    public_key: String,
    daemon: WireGuardDaemon,
}

impl PlainTunnel {
    pub(super) fn start(lab: &Lab, subnets: [&Subnet; 2]) -> Self {
        let near = End::start(lab, lab.client("p1", subnets[0]), CLIENT);
        let far = End::start(lab, lab.client("p2", subnets[1]), SERVER);
        near.connect(&far);
        far.connect(&near);
        near.host
            .netns()
            .ip_each(&[format!("route add {SERVER} dev {}", near.device)]);
        // Replies to outside clients return through the tunnel too.
        far.host.netns().ip_each(&[
            format!("route add default dev {} table 99", far.device),
            format!("rule add from {SERVER} table 99"),
        ]);
        near.host.netns().nft(&format!(
            "table ip plain {{
                chain prerouting {{
                    type nat hook prerouting priority dstnat;
                    tcp dport 8080 dnat to {SERVER}:80
                }}
            }}
            "
        ));

        let serve = far.container.enter(&[&binary("lab-tool"), "serve"]);
        let dns = ["dns", &format!("{GATEWAY}:53"), &SERVER.to_string()];
        let mut servers = [
            Spawned::start(&serve, &[], &far.host.dir().join("server")),
            near.host.spawn_tool("dns", &dns),
        ];
        for server in &mut servers {
            server.wait_for("ready", Duration::from_secs(10));
        }
        Self {
            ends: [near, far],
            _servers: servers,
        }
    }

    pub(super) fn stack(&self) -> Stack {
        let entries = vec![
            Entry::new("direct", Origin::Container, SERVER, 80),
            Entry::new("virtual IP", Origin::Container, VIP, 8080),
            Entry::new("published", Origin::Outside, self.ends[0].host.v4(), 8080),
        ];
        let sites = self.ends.each_ref().map(|end| Site {
            host: end.host.clone(),
            daemon: end.daemon.pid(),
            container: end.container.path(),
        });
        Stack::new(sites, entries, SocketAddr::from((GATEWAY, 53)))
    }
}

impl End {
    fn start(lab: &Lab, host: Host, address: Ipv4Addr) -> Self {
        let container = lab.netns(&format!("{}c", host.name()));
        host.netns().sysctl("net.ipv4.ip_forward", "1");
        host.netns().ip_each(&[
            format!(
                "link add veth0 up type veth peer name eth0 netns {}",
                container.name()
            ),
            format!("addr add {GATEWAY} peer {address} dev veth0"),
        ]);
        container.ip_each(&[
            "link set eth0 mtu 1420 up".to_owned(),
            format!("addr add {address} peer {GATEWAY} dev eth0"),
            format!("route add default via {GATEWAY}"),
        ]);

        static COUNT: AtomicU32 = AtomicU32::new(0);
        let device = format!(
            "wp{}-{}",
            std::process::id(),
            COUNT.fetch_add(1, Ordering::Relaxed)
        );
        let daemon = WireGuardDaemon::start(lab, &host, &["wireguard-go", "--foreground"], &device);
        let key = host.run(&["wg", "genkey"]).ok();
        let public_key = host.run_with(&["wg", "pubkey"], key.as_bytes()).ok();
        let key_file = path_text(&host.dir().join("key"));
        std::fs::write(&key_file, key).expect("writing a key");
        let settings = ["listen-port", PORT, "private-key", &key_file];
        host.run(&[&["wg", "set", &device], &settings[..]].concat())
            .ok();

        Self {
            host,
            container,
            device,
            public_key,
            daemon,
        }
    }

    fn connect(&self, other: &Self) {
        let peer = ["wg", "set", &self.device, "peer", &other.public_key];
        let endpoint = format!("{}:{PORT}", other.host.v4());
        let settings = ["endpoint", &endpoint, "allowed-ips", "0.0.0.0/0"];
        self.host.run(&[&peer[..], &settings].concat()).ok();
        self.host
            .netns()
            .ip(&["link", "set", &self.device, "up"])
            .ok();
    }
}
