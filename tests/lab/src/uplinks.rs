//! Hosts with several uplinks: a second interface with its own router, or a second address on one
//! interface.
//!
//! Each provider forwards only packets from its own addresses (BCP 38), and the host routes by
//! source as in `ip-rule(8)`: `from ADDRESS lookup TABLE`. A packet that leaves from the wrong
//! address or interface is lost.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::host::Host;
use crate::lab::{Lab, Subnet};

/// Routing tables of the first and the second uplink.
const TABLES: [u32; 2] = [101, 102];

/// An uplink of a host: an interface, its addresses, and the provider's router.
#[derive(Debug, Clone)]
pub struct Uplink {
    host: Host,
    /// Name of the router's interface.
    router_interface: String,
    subnet: Subnet,
    device: &'static str,
    v4: Ipv4Addr,
    v6: Option<Ipv6Addr>,
}

/// Which packets a failed provider loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loses {
    /// Packets in both directions.
    All,
    /// Packets from the host.
    Outgoing,
    /// Packets to the host.
    Incoming,
}

impl Lab {
    /// Gives `host` a second interface on `subnet`, and a rule for each uplink that routes packets
    /// from its addresses through its own router. All other packets leave by the first one. Returns
    /// both.
    pub fn two_uplinks(&self, host: &Host, subnet: &Subnet) -> [Uplink; 2] {
        let uplinks = self.two_interfaces(host, subnet);
        for (uplink, table) in uplinks.iter().zip(TABLES) {
            uplink.route_by_source(table);
        }
        uplinks
    }

    /// The same without rules, as left by a network manager: two default routes, of which the
    /// kernel uses the first for all packets.
    pub fn two_default_routes(&self, host: &Host, subnet: &Subnet) -> [Uplink; 2] {
        let uplinks = self.two_interfaces(host, subnet);
        for (version, gateway) in uplinks[1].gateways() {
            uplinks[1].ip(&format!(
                "{version} route add default via {gateway} dev eth1 metric 2000"
            ));
        }
        uplinks
    }

    fn two_interfaces(&self, host: &Host, subnet: &Subnet) -> [Uplink; 2] {
        let first = Uplink {
            host: host.clone(),
            router_interface: host.router_interface(),
            subnet: host.subnet().clone(),
            device: "eth0",
            v4: host.v4(),
            v6: host.addrs().into_iter().find_map(|ip| match ip {
                IpAddr::V4(_) => None,
                IpAddr::V6(ip) => Some(ip),
            }),
        };
        let (v4, v6) = subnet.next();
        let router_interface = host.connect_second(subnet);
        let second = Uplink {
            host: host.clone(),
            router_interface,
            subnet: subnet.clone(),
            device: "eth1",
            v4,
            v6,
        };
        second.ip(&format!("-4 addr add {v4}/24 dev eth1"));
        if let Some(v6) = v6 {
            second.ip(&format!("-6 addr add {v6}/64 dev eth1 nodad"));
        }
        let uplinks = [first, second];
        uplinks.iter().for_each(Uplink::forward_only_own);
        uplinks
    }
}

impl Host {
    /// Adds a second address of each IP version to the host's interface, like a failover daemon.
    /// The host still sends from the first one.
    pub fn add_floating_address(&self) -> (Ipv4Addr, Option<Ipv6Addr>) {
        let (v4, v6) = self.subnet().next();
        let add = |version, address: String| {
            let add = [version, "addr", "add", &address, "dev", "eth0", "nodad"];
            let add = &add[..if version == "-4" { 6 } else { 7 }];
            self.netns().ip(add).ok();
        };
        add("-4", format!("{v4}/24"));
        if let Some(v6) = v6 {
            // The kernel never chooses a /128 as the source for a neighbour or a default route.
            add("-6", format!("{v6}/128"));
        }
        (v4, v6)
    }
}

impl Uplink {
    /// IPv4 address of the host on this uplink.
    pub fn v4(&self) -> Ipv4Addr {
        self.v4
    }

    /// IPv6 address of the host on this uplink, if the subnet has IPv6.
    pub fn v6(&self) -> Option<Ipv6Addr> {
        self.v6
    }

    /// Makes the provider fail: the link stays up and its router answers, but forwards nothing.
    pub fn fail(&self, loses: Loses) {
        let mut rules = String::new();
        let addresses = [Some(IpAddr::V4(self.v4)), self.v6.map(IpAddr::V6)];
        for address in addresses.into_iter().flatten() {
            let version = if address.is_ipv4() { "ip" } else { "ip6" };
            if loses != Loses::Incoming {
                rules += &format!("{version} saddr {address} drop\n");
            }
            if loses != Loses::Outgoing {
                rules += &format!("{version} daddr {address} drop\n");
            }
        }
        let table = self.table("failed");
        self.subnet.netns.nft(&format!(
            "table inet {table}
            delete table inet {table}
            table inet {table} {{
                chain forward {{
                    type filter hook forward priority 0;
                    {rules}
                }}
            }}
            "
        ));
    }

    /// Ends [`Self::fail`].
    pub fn recover(&self) {
        let table = self.table("failed");
        self.subnet
            .netns
            .nft(&format!("delete table inet {table}\n"));
    }

    fn table(&self, what: &str) -> String {
        format!("lab-{what}-{}-{}", self.host.name(), self.device)
    }

    fn ip(&self, command: &str) {
        let words: Vec<&str> = command.split_whitespace().collect();
        self.host.netns().ip(&words).ok();
    }

    /// Routers with the option of `ip` for their IP version.
    fn gateways(&self) -> Vec<(&'static str, IpAddr)> {
        let v6 = self.v6.and_then(|_| self.subnet.gateway6());
        let v4 = ("-4", IpAddr::V4(self.subnet.gateway4()));
        std::iter::once(v4)
            .chain(v6.map(|ip| ("-6", IpAddr::V6(ip))))
            .collect()
    }

    fn route_by_source(&self, table: u32) {
        let device = self.device;
        for (version, gateway) in self.gateways() {
            let own = match (gateway, self.v6) {
                (IpAddr::V6(_), Some(v6)) => IpAddr::V6(v6),
                _ => IpAddr::V4(self.v4),
            };
            self.ip(&format!(
                "{version} route add default via {gateway} dev {device} table {table}"
            ));
            self.ip(&format!("{version} rule add from {own} lookup {table}"));
        }
    }

    /// The provider drops packets from other addresses.
    fn forward_only_own(&self) {
        let [a, b, c, _] = self.v4.octets();
        let v6 = self
            .v6
            .map(|v6| format!("ip6 saddr != {{ {v6}/64, fe80::/10 }} drop"));
        let router_interface = &self.router_interface;
        let table = self.table("own");
        self.subnet.netns.nft(&format!(
            "table netdev {table} {{
                chain in {{
                    type filter hook ingress device \"{router_interface}\" priority 10;
                    ip saddr != {a}.{b}.{c}.0/24 drop
                    {}
                }}
            }}
            ",
            v6.unwrap_or_default()
        ));
    }
}
