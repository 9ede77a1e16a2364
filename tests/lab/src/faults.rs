//! Network faults between hosts: cut links, packet loss, isolated hosts. Each cable of a host has
//! one nft table with its faults on the router's interface, in a netdev ingress chain, which also
//! covers traffic within a subnet. Every change replaces the table.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::IpAddr;

use crate::host::Host;
use crate::lab::Subnet;

/// Faults that affect packets sent by one host.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    cut: BTreeMap<String, Vec<IpAddr>>,
    loss_percent: u8,
    /// Loss in percent, by destination.
    lossy: BTreeMap<IpAddr, u8>,
    isolated: bool,
    blocks_udp: bool,
    only_tcp_to: Option<u16>,
}

impl Faults {
    fn rules(&self, table: &str, interface: &str) -> String {
        let mut text =
            format!("table netdev {table}\ndelete table netdev {table}\ntable netdev {table} {{\n");
        let _ = writeln!(
            text,
            "chain in {{\ntype filter hook ingress device \"{interface}\" priority 0; policy accept;"
        );
        if self.isolated {
            text.push_str("drop\n");
        }
        for addr in self.cut.values().flatten() {
            let family = if addr.is_ipv4() { "ip" } else { "ip6" };
            let _ = writeln!(text, "{family} daddr {addr} drop");
        }
        for (addr, percent) in &self.lossy {
            let family = if addr.is_ipv4() { "ip" } else { "ip6" };
            let _ = writeln!(
                text,
                "{family} daddr {addr} numgen random mod 100 < {percent} drop"
            );
        }
        if self.blocks_udp || self.only_tcp_to.is_some() {
            text.push_str("meta protocol { ip, ip6 } meta l4proto udp drop\n");
        }
        if let Some(port) = self.only_tcp_to {
            text.push_str("meta protocol ip meta l4proto icmp drop\n");
            let _ = writeln!(
                text,
                "meta protocol {{ ip, ip6 }} meta l4proto tcp tcp dport != {port} drop"
            );
        }
        if self.loss_percent > 0 {
            let _ = writeln!(
                text,
                "meta protocol {{ ip, ip6 }} numgen random mod 100 < {} drop",
                self.loss_percent
            );
        }
        text.push_str("}\n}\n");
        text
    }
}

impl Host {
    /// Drops every packet between the two hosts, in both directions.
    pub fn cut(&self, other: &Host) {
        self.change_faults(|f| drop(f.cut.insert(other.name().to_owned(), other.addrs())));
        other.change_faults(|f| drop(f.cut.insert(self.name().to_owned(), self.addrs())));
    }

    /// Undoes [`Host::cut`].
    pub fn heal(&self, other: &Host) {
        self.change_faults(|f| drop(f.cut.remove(other.name())));
        other.change_faults(|f| drop(f.cut.remove(self.name())));
    }

    /// Drops this share of the host's packets.
    pub fn drop_percent(&self, percent: u8) {
        self.change_faults(|f| f.loss_percent = percent);
    }

    /// Drops this share of the host's packets to these addresses.
    pub fn drop_percent_to(&self, addrs: &[IpAddr], percent: u8) {
        self.change_faults(|f| f.lossy.extend(addrs.iter().map(|addr| (*addr, percent))));
    }

    /// Drops all UDP datagrams from the host, or none.
    pub fn block_udp(&self, blocks: bool) {
        self.change_faults(|f| f.blocks_udp = blocks);
    }

    /// Drops everything except TCP to this port.
    pub fn only_tcp_to(&self, port: u16) {
        self.change_faults(|f| f.only_tcp_to = Some(port));
    }

    /// Drops all packets from and to the host, like a cut cable that its own interface does not
    /// notice.
    pub fn isolate(&self) {
        self.change_faults(|f| f.isolated = true);
        for (subnet, interface) in self.cables() {
            subnet
                .netns
                .ip(&["link", "set", &interface, "nomaster"])
                .ok();
        }
    }

    /// Undoes [`Host::isolate`].
    pub fn reconnect(&self) {
        for (subnet, interface) in self.cables() {
            let back = ["link", "set", &interface, "master", &subnet.bridge];
            subnet.netns.ip(&back).ok();
        }
        self.change_faults(|f| f.isolated = false);
    }

    /// Reduces the MTU between this host and the router.
    pub fn reduce_path_mtu(&self, mtu: u16) {
        let router = &self.subnet().netns;
        router.set_mtu(&self.router_interface(), mtu);
        self.netns().set_mtu("eth0", mtu);
    }

    /// Disables IPv6 on the host's uplinks.
    pub fn use_ipv4_alone(&self) {
        let script =
            "for uplink in /proc/sys/net/ipv6/conf/eth*; do echo 1 >$uplink/disable_ipv6; done";
        self.netns().run(&["sh", "-ec", script]).ok();
    }

    /// Removes the IPv4 address of the host's interface.
    pub fn use_ipv6_alone(&self) {
        let flush = ["-4", "addr", "flush", "dev", "eth0"];
        self.netns().ip(&flush).ok();
    }

    /// Silently drops longer packets to this host's subnet: "packet too big" messages don't leave
    /// the router.
    pub fn drop_longer_than(&self, longer_than: u16) {
        self.reject_longer_than(longer_than);
        let router = &self.subnet().netns;
        router.nft(
            "table inet lab-silent
            delete table inet lab-silent
            table inet lab-silent {
                chain out {
                    type filter hook output priority 0;
                    icmp type destination-unreachable drop
                    icmpv6 type packet-too-big drop
                }
            }
            ",
        );
    }

    /// Drops longer packets to this host's subnet, and informs the sender.
    pub fn reject_longer_than(&self, longer_than: u16) {
        let Subnet { netns, bridge, .. } = self.subnet();
        netns.set_mtu(bridge, longer_than);
    }

    /// Sets the MTU everywhere between these hosts.
    pub fn set_mtu(&self, mtu: u16) {
        self.reduce_path_mtu(mtu);
        self.reject_longer_than(mtu);
    }

    fn change_faults(&self, change: impl FnOnce(&mut Faults)) {
        let mut faults = self.faults();
        change(&mut faults);
        for (subnet, interface) in self.cables() {
            subnet
                .netns
                .nft(&faults.rules(&format!("lab-{interface}"), &interface));
        }
    }
}
