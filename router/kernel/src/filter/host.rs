//! The base filter of the host's namespace.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use weft_model::Proto;
use weft_model::host::LocalFacts;
use weft_model::layout::HOST_VETH;
use weft_model::nftables::{Policy, Table, anonymous};
use weft_model::objects::Guest;
use weft_model::rules;
use weft_model::view::View;

use super::{
    CLAMP, bridges, first_packet, for_host, host_firewall, host_sets, kube_proxy, lan, outside,
    vxlan,
};
use crate::firewall::bridges::Bridges;
use crate::firewall::needs::Forwarded;
use crate::firewall::published::Protection;

/// The parts of the host's filter that depend on other programs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guard {
    /// Index and name of the devices whose packets the host forwards only because weft enabled
    /// forwarding. Packets from them that are not for the cluster are dropped.
    pub(crate) v4: BTreeMap<u32, String>,
    pub(crate) v6: BTreeMap<u32, String>,
    pub(crate) protection: Protection,
    pub(crate) bridges: Bridges,
    /// The published ports, if the rules for incoming traffic decide about their first packets.
    pub judged: Vec<Forwarded>,
    /// Whether other programs route the host's packets by ip rules (ip-rule(8)), possibly by source
    /// address.
    pub by_rules: bool,
}

/// Returns the suffix for `iif` and `oif`, and the value that matches a device. Saved rules with an
/// index don't load before the device exists, so it is used only if nft can't express the name.
pub(super) fn device_key(index: u32, name: &str) -> (&'static str, String) {
    match quoted_name(name) {
        Some(name) => ("name", name),
        None => ("", index.to_string()),
    }
}

/// Returns `None` if nft can't express the name of a device.
pub(super) fn quoted_name(name: &str) -> Option<String> {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\"\\*".contains(&byte);
    name.bytes().all(is_plain).then(|| format!("\"{name}\""))
}

impl Guard {
    /// Drops packets from the devices, if their input and output device compare by `operator`.
    fn rules(&self, operator: &str) -> Vec<String> {
        let mut groups: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for (family, devices) in [("ipv4", &self.v4), ("ipv6", &self.v6)] {
            for (index, name) in devices {
                let (suffix, key) = device_key(*index, name);
                groups.entry((family, suffix)).or_default().push(key);
            }
        }

        let rules = groups.into_iter().map(|((family, suffix), keys)| {
            let same = anonymous(keys.iter().map(|key| format!("{key} . {key}")));
            let devices = anonymous(keys);
            format!(
                "meta nfproto {family} iif{suffix} {devices} \
                 iif{suffix} . oif{suffix} {operator} {same} counter drop"
            )
        });
        rules.collect()
    }

    /// Drops packets forwarded from one device to another. Packets that leave by their input device
    /// are excluded here, because they may have been bridged.
    fn across(&self) -> Vec<String> {
        self.rules("!=")
    }

    /// Drops packets that are routed back to their input device. This runs at the NAT hook, which
    /// bridged packets don't reach.
    fn back(&self) -> Vec<String> {
        self.rules("==")
    }
}

/// Returns the base filter of the host's namespace. Each rule begins with the condition that
/// excludes most packets at the lowest cost. Comparing an address is cheaper than looking up a
/// device name, and comparing it with the whole range is cheaper than looking up the claimed parts.
///
/// For IPv4, a bridge on this host may use addresses that the cluster uses, too. With
/// `br_netfilter`, bridged frames pass the hooks for prerouting, forwarding and postrouting as if
/// the host had routed them. So at these hooks, no packet is dropped or masqueraded because of its
/// address alone. It must also come from the overlay, go there, or have been translated.
pub fn host_filter(view: &View, local: &LocalFacts, guard: &Guard) -> Table {
    let mut table = Table::default();
    vxlan::host(&mut table, view);
    host_claims(&mut table, &local.routed_networks(view));

    let [vxlan_in, vxlan_sent] = vxlan::host_first(view);
    if let Some(rule) = vxlan_in {
        let hook = "filter hook prerouting priority raw";
        table.base_chain("base_raw", hook, Policy::Accept, vec![rule]);
    }

    let range = view.plan.range;
    let range6 = view.plan.range6();
    let near = near();
    let rules = rules![
        vxlan_sent,
        "ip daddr {range} oifname != {near} jump base_to_cluster",
        "ip6 daddr {range6} oifname != {near} counter drop",
    ];
    let hook = "filter hook output priority raw";
    table.base_chain("base_leak", hook, Policy::Accept, rules);

    if local.kube_proxy {
        // The host would advise pods to bypass it. The rule has its own chain, because
        // `vxlan::HOST_CHAINS` counts those of `base_leak`.
        let rule = format!("icmp type redirect oifname \"{HOST_VETH}\" drop");
        table.base_chain("base_redirects", hook, Policy::Accept, vec![rule]);
    }

    if guard.by_rules && !local.in_user_namespace {
        host_answers(&mut table);
    }
    kube_proxy::host_sources(&mut table, view, local);
    host_egress(&mut table, view, local, guard);
    host_open(&mut table, view, local);
    host_input(&mut table, view);
    outside::host_chain(&mut table, view);
    host_forward(&mut table, view, local, guard);
    if local.publishing.respects_firewall {
        first_packet::judge(&mut table, view, guard);
    }
    host_firewall::renumber(&mut table, &guard.protection);
    table
}

/// Devices that may send and receive packets with the cluster's addresses.
fn near() -> String {
    format!("{{ \"{HOST_VETH}\", \"lo\" }}")
}

/// Adds the chains that drop packets from and to the addresses that this host routes to the
/// cluster.
fn host_claims(table: &mut Table, routed: &[Ipv4Net]) {
    for (chain, end) in [("base_from_cluster", "saddr"), ("base_to_cluster", "daddr")] {
        let rule =
            (!routed.is_empty()).then(|| format!("ip {end} {} counter drop", anonymous(routed)));
        table.chain(chain, rules![rule]);
    }
}

/// Makes replies of published ports leave by the uplink on which the client's packets arrived. The
/// kernel routes a reply before it translates its source, which is still an address of a container
/// or a virtual IP then. Other programs have no ip rules for those. So this chain sets the source
/// to the address that the client used before the reply is routed.
///
/// For this, `weft0` accepts the host's own addresses as source (`accept_local`). All other packets
/// with such a source are dropped.
fn host_answers(table: &mut Table) {
    let hook = "filter hook prerouting priority mangle";
    let rules = rules!["iifname \"{HOST_VETH}\" jump base_answer"];
    table.base_chain("base_answers", hook, Policy::Accept, rules);

    let rules = rules![
        "ct direction reply ct status dnat ip saddr set ct original ip daddr accept",
        "ct direction reply ct status dnat ip6 saddr set ct original ip6 daddr accept",
        "meta nfproto ipv4 fib saddr type local counter drop",
    ];
    table.chain("base_answer", rules);
}

/// Masquerades packets from the overlay, and packets that the host's processes send from its
/// overlay address. Other hosts treat every address of the range as one of the cluster's, whether
/// it is claimed or not. So a client with such an address appears there as this host.
///
/// Two published ports may stand for the same port of a virtual IP, and a client may use the same
/// source port for both. The masquerading rule lets the kernel choose another source port for the
/// second connection.
fn host_egress(table: &mut Table, view: &View, local: &LocalFacts, guard: &Guard) {
    let range = view.plan.range;
    let masquerade = format!("oifname != {} masquerade", near());
    let inward = local
        .host_ip
        .map(|ip| format!("ip saddr {range} ip saddr != {ip} oifname \"{HOST_VETH}\" masquerade"));

    let rules = rules![
        lan::unmasqueraded(view),
        inward,
        // All connections to published ports pass this chain and end at this rule.
        "oifname \"{HOST_VETH}\" accept",
        "iifname \"{HOST_VETH}\" {masquerade}",
        for_host(view, local.host_ip, "saddr", &masquerade),
        guard.back(),
    ];
    let hook = "nat hook postrouting priority srcnat";
    table.base_chain("base_egress", hook, Policy::Accept, rules);
}

/// Adds the chain that accepts connections to ports that the host opens to containers or to other
/// hosts.
fn host_open(table: &mut Table, view: &View, local: &LocalFacts) {
    if local.host_ports.is_empty() {
        return table.chain("base_open", Vec::new());
    }

    host_sets(table, view);
    let rules = rules![
        open_ports(local, Guest::Hosts, "ip saddr @base_hosts4 "),
        open_ports(local, Guest::Hosts, "ip6 saddr @base_hosts6 "),
        "ip saddr @base_hosts4 return",
        "ip6 saddr @base_hosts6 return",
        open_ports(local, Guest::Containers, ""),
    ];
    table.chain("base_open", rules);
}

/// Returns the rules that accept the ports that are open to `guest`. Each begins with `from`.
fn open_ports(local: &LocalFacts, guest: Guest, from: &str) -> Vec<String> {
    let mut rules = Vec::new();
    for proto in [Proto::Tcp, Proto::Udp] {
        let ports: Vec<u16> = local
            .host_ports
            .iter()
            .filter(|open| open.guest == guest && open.proto == proto)
            .map(|open| open.port)
            .collect();
        if !ports.is_empty() {
            rules.push(format!("{from}{proto} dport {} accept", anonymous(ports)));
        }
    }
    rules
}

fn host_input(table: &mut Table, view: &View) {
    let range = view.plan.range;
    let range6 = view.plan.range6();
    let near = near();

    let rules = rules![
        "ip saddr {range} iifname != {near} jump base_from_cluster",
        "ip daddr {range} iifname != {near} jump base_to_cluster",
        "ip6 saddr {range6} iifname != {near} counter drop",
        "ip6 daddr {range6} iifname != {near} counter drop",
        "iifname \"{HOST_VETH}\" jump base_from_overlay",
    ];
    let hook = "filter hook input priority filter";
    table.base_chain("base_input", hook, Policy::Accept, rules);

    let rules = rules![
        "ct state established,related accept",
        "icmp type echo-request accept",
        "icmpv6 type echo-request accept",
        kube_proxy::pods_to_node(table, view),
        "ip saddr {range} jump base_open",
        "ip6 saddr {range6} jump base_open",
        "meta l4proto tcp counter reject with tcp reset",
        "meta l4proto udp counter reject with icmpx type port-unreachable",
        "counter drop",
    ];
    table.chain("base_from_overlay", rules);
}

/// Connection status bits from linux/netfilter/nf_conntrack_common.h: `IPS_ASSURED` (packets were
/// seen in both directions) and `IPS_DST_NAT` (the destination was translated). All but the first
/// packets to published ports have both. The first ones pass all rules, which also clamp the
/// segment size.
const ASSURED_DNAT: u32 = 1 << 2 | 1 << 5;

/// Adds the forwarding chains. A packet that neither comes from `weft0` nor goes there may still be
/// translated to an address that the cluster claims.
fn host_forward(table: &mut Table, view: &View, local: &LocalFacts, guard: &Guard) {
    let range = view.plan.range;
    let range6 = view.plan.range6();

    let rules = rules![
        "ct status and {ASSURED_DNAT:#x} == {ASSURED_DNAT:#x} accept",
        "oifname \"{HOST_VETH}\" goto base_to_overlay",
        "iifname \"{HOST_VETH}\" goto base_out_of_overlay",
        "ip daddr {range} ct status dnat jump base_to_cluster",
        "ip6 daddr {range6} counter drop",
        guard.across(),
    ];
    let hook = "filter hook forward priority filter";
    table.base_chain("base_forward", hook, Policy::Accept, rules);

    // weft's namespace is one more router than a bridge has. Metadata services send replies with a
    // TTL that is just enough for a bridge. A user namespace may not change packets.
    let mut second_hop = Vec::new();
    if !local.in_user_namespace {
        for ttl in ["ip ttl", "ip6 hoplimit"] {
            second_hop.push(format!("{ttl} 1 ct direction reply {ttl} set 2"));
        }
    }

    // A neighbour can route the host's overlay address to it, where no plain server answers.
    let inside = guard.bridges.of_engines.iter().map(String::as_str);
    let inside = anonymous(inside.chain([HOST_VETH]).filter_map(quoted_name));
    let own = local.host_ip.map(|ip| format!("ip daddr {ip}"));
    let at_overlay_address = own.into_iter().chain([format!("ip6 daddr {range6}")]);
    let at_overlay_address: Vec<String> = at_overlay_address
        .map(|to| format!("ct original {to} ct status dnat iifname != {inside} counter drop"))
        .collect();

    // The segment size is clamped in both directions, to the smaller MTU of the routes there and
    // back.
    let rules = rules![
        "{CLAMP} rt mtu",
        second_hop,
        lan::host_rules(table, view),
        "ct state established,related accept",
        kube_proxy::from_local(
            local,
            &format!("iifname \"{HOST_VETH}\" "),
            "ct status dnat accept"
        ),
        kube_proxy::overlay_node_ports(table, view, local),
        "ip saddr {range} jump base_from_cluster",
        "ip6 saddr {range6} counter drop",
        at_overlay_address,
        host_firewall::limits(table, &guard.protection),
        "ct status dnat accept",
        "counter drop",
    ];
    table.chain("base_to_overlay", rules);

    let rules = rules![
        "{CLAMP} rt mtu",
        "ip daddr {range} jump base_to_cluster",
        "ip6 daddr {range6} counter drop",
        bridges::isolation(table, view, &guard.bridges),
        "accept",
    ];
    table.chain("base_out_of_overlay", rules);
}
