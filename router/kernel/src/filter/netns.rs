//! The base filter of weft's network namespace.

use std::collections::BTreeMap;

use ipnet::Ipv6Net;
use weft_model::Proto;
use weft_model::claims;
use weft_model::host::LocalFacts;
use weft_model::layout::{
    HOST_VETH_FAR, IPV6_MIN_MTU, RETRY_VETH, UDP_CARRIER, VETH_PREFIX, VXLAN_CARRIERS,
    carriers_text, container_mac, mac_text,
};
use weft_model::nftables::{Family, Policy, SetKind, Table, anonymous};
use weft_model::rules;
use weft_model::view::View;

use super::fastpath::{Backend, FastMemory};
use super::icmp_errors::icmp_errors;
use super::lookups::lookups;
use super::policy::PolicyRules;
use super::{
    CLAMP, address_sets, both, for_host, host_sets, kube_proxy, lan, outside, pair_sets, spares,
    vxlan,
};
use crate::plan::{path, veth_name};

/// Bytes of the IPv6 and TCP headers without options, which the maximum segment size excludes (RFC
/// 9293 §3.7.1).
const IPV6_AND_TCP_HEADER: u16 = 40 + 20;

/// Returns the base filter of weft's namespace. `memory` contains the present and former backends
/// of virtual IPs, if known.
pub fn netns_filter(view: &View, local: &LocalFacts, memory: Option<&FastMemory>) -> Table {
    let former_targets = memory.map(|memory| memory.former_targets(view));
    // kube-proxy needs connection tracking for all packets.
    let memory = if local.kube_proxy { None } else { memory };

    let mut table = Table::default();
    sets(&mut table, view, local);
    lookups(&mut table, view, local);
    tracking_exemptions(&mut table, view, local, memory);
    raw_chains(&mut table, view, local);
    mss_chain(&mut table, view, local);
    icmp_errors(&mut table, view, local);
    input_chains(&mut table, view);
    outside::netns_chains(&mut table, view);
    outside::former_chain(&mut table, view, &former_targets.unwrap_or_default());
    lan::inner_chain(&mut table, view);
    forward_chains(&mut table, view, local);
    table
}

/// Clamps the maximum TCP segment size to the route's MTU. IPv6 routes can't have less than IPv6's
/// minimum MTU. Segments for paths with a smaller MTU are clamped separately, so that they still
/// fit in one datagram.
fn mss_chain(table: &mut Table, view: &View, local: &LocalFacts) {
    let mut rules = rules!["{CLAMP} rt mtu"];
    for (mtu, nets) in narrow(view, local) {
        let name = format!("base_narrow_{mtu}");
        let segment = mtu.saturating_sub(IPV6_AND_TCP_HEADER);
        rules.extend(["daddr", "saddr"].map(|end| format!("ip6 {end} @{name} {CLAMP} {segment}")));
        table.set(name, SetKind::Interval, "ipv6_addr", nets);
    }
    table.chain("base_mss", rules);
}

/// Returns the IPv6 prefixes of peers whose path has less than IPv6's minimum MTU, by path MTU.
fn narrow(view: &View, local: &LocalFacts) -> BTreeMap<u16, Vec<Ipv6Net>> {
    if !local.ipv6 {
        return BTreeMap::new();
    }

    let mut narrow: BTreeMap<u16, Vec<Ipv6Net>> = BTreeMap::new();
    for member in view.members.iter() {
        let (_, mtu) = path(member, view.vxlan_peer(&member.id));
        if let Some(mtu) = mtu.filter(|mtu| *mtu < IPV6_MIN_MTU) {
            let nets = member.prefixes.iter().map(|net| view.plan.v6_cover(*net));
            narrow.entry(mtu).or_default().extend(nets);
        }
    }

    // The kernel refuses overlapping elements.
    for nets in narrow.values_mut() {
        *nets = Ipv6Net::aggregate(nets);
    }
    narrow
}

fn sets(table: &mut Table, view: &View, local: &LocalFacts) {
    for family @ Family { version, addr, .. } in Family::BOTH {
        let veths = local.veths.iter().map(|veth| {
            let name = veth_name(&veth.id);
            let mac = mac_text(container_mac(veth.ip));
            format!(
                "\"{name}\" . {} . {mac}",
                family.address(&view.plan, veth.ip)
            )
        });
        let types = format!("ifname . {addr} . ether_addr");
        table.set(format!("base_legs{version}"), SetKind::Plain, types, veths);
    }

    let targets = view
        .own_externals()
        .filter(|e| e.is_outside())
        .map(|e| e.ip);
    let own: Vec<_> = local
        .veths
        .iter()
        .map(|veth| veth.ip)
        .chain(local.host_ip)
        .chain(targets)
        .collect();
    address_sets(table, view, "base_local", &own);
    vxlan::netns_sets(table, view);

    // These define reachability: the address blocks of each network, and the hosts, which all
    // containers may reach.
    pair_sets(table, view, "base_nets", |_| true);
    host_sets(table, view);
}

/// Neighbour discovery messages (RFC 4861 §4).
const ND: &str =
    "{ nd-router-solicit, nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert, nd-redirect }";

/// Exempts TCP between containers of one network from connection tracking. Such a connection may
/// alternate between the fast path and this namespace, and neither sees all of its packets: an
/// entry whose end is missed would stay for days. Only connections that may be translated need
/// tracking, in both directions: those of virtual IPs, and those between this host and its own
/// containers.
fn tracking_exemptions(
    table: &mut Table,
    view: &View,
    local: &LocalFacts,
    memory: Option<&FastMemory>,
) {
    let backends = memory.into_iter().flat_map(|memory| &memory.translated);
    let tcp = backends.filter(|backend| backend.proto == Proto::Tcp);
    let (all_ports, one_port): (Vec<&Backend>, Vec<&Backend>) = tcp.partition(|b| b.port == 0);
    for family @ Family { version, addr, .. } in Family::BOTH {
        let name = format!("base_translated{version}");
        let types = format!("{addr} . inet_service");
        let elements = one_port
            .iter()
            .map(|b| format!("{} . {}", family.address(&view.plan, b.ip), b.port));
        table.set(name, SetKind::Plain, types, elements);
    }

    let tracked_ips: Vec<_> = all_ports.iter().map(|backend| backend.ip).collect();
    address_sets(table, view, "base_tracked", &tracked_ips);
    let mut tracked = Vec::new();
    if !tracked_ips.is_empty() {
        for end in ["saddr", "daddr"] {
            tracked.extend(both(|Family { ip, version, .. }| {
                format!("{ip} {end} @base_tracked{version} return")
            }));
        }
    }

    let mut rules = rules!["meta l4proto != tcp goto base_datagrams"];
    if memory.is_some() {
        rules.extend(rules![
            "ip saddr . tcp sport @base_translated4 return",
            "ip daddr . tcp dport @base_translated4 return",
            "ip6 saddr . tcp sport @base_translated6 return",
            "ip6 daddr . tcp dport @base_translated6 return",
            tracked,
            with_own_host(view, local),
            "ip saddr . ip daddr @base_nets4 notrack",
            "ip6 saddr . ip6 daddr @base_nets6 notrack",
        ]);
    }
    table.chain("base_plain", rules);
    table.chain("base_datagrams", rules!["udp dport 53 goto base_lookups"]);
}

/// Returns the rules that keep tracking between this host and its own containers. They use its
/// published ports at its address in the network `default`. These packets never take the fast path.
fn with_own_host(view: &View, local: &LocalFacts) -> Vec<String> {
    let Some(host) = local.host_ip else {
        return Vec::new();
    };

    let mut rules = Vec::new();
    for (host_end, other_end) in [("daddr", "saddr"), ("saddr", "daddr")] {
        rules.extend(both(|family @ Family { ip, version, .. }| {
            let host = family.address(&view.plan, host);
            format!("{ip} {host_end} {host} {ip} {other_end} @base_local{version} return")
        }));
    }
    rules
}

/// Drops spoofed packets of containers, and all neighbour discovery. All neighbours are permanent,
/// so nothing needs it, and forged advertisements or redirects (RFC 4861) could divert other
/// containers' traffic.
fn raw_chains(table: &mut Table, view: &View, local: &LocalFacts) {
    let range = view.plan.range;
    let range6 = view.plan.range6();
    let claimed = claimed(view);
    vxlan::netns_chains(table, view);

    let mut devices = vec![(UDP_CARRIER, "base_carrier"), (HOST_VETH_FAR, "base_host")];
    if view.vxlan.is_some() {
        devices.extend(VXLAN_CARRIERS.map(|device| (device, "base_vxlan")));
    }
    let devices = anonymous(
        devices
            .iter()
            .map(|(device, to)| format!("\"{device}\" : goto {to}")),
    );
    let rules = rules![
        "iifname \"{VETH_PREFIX}*\" goto base_legs",
        "iifname vmap {devices}"
    ];
    let hook = "filter hook prerouting priority -310";
    table.base_chain("base_raw", hook, Policy::Accept, rules);

    let rules = rules![
        "iifname . ip saddr . ether saddr @base_legs4 goto base_plain",
        "icmpv6 type {ND} drop",
        "iifname . ip6 saddr . ether saddr @base_legs6 goto base_plain",
        // Only the daemon sends there, and only SYNs that have passed the rules above.
        "iifname \"{RETRY_VETH}\" goto base_plain",
        "counter drop",
    ];
    table.chain("base_legs", rules);

    let rules = rules![
        "ip saddr {range} goto base_plain",
        "ip saddr {{ 0.0.0.0/8, 127.0.0.0/8, 169.254.0.0/16, 224.0.0.0/3 }} counter drop",
        "icmpv6 type {ND} drop",
        "ip6 saddr {{ ::, ::1, fe80::/10, ff00::/8 }} counter drop",
        "ip6 saddr {range6} goto base_plain",
    ];
    table.chain("base_carrier", rules);

    let rules = rules![
        "icmpv6 type {ND} drop",
        for_host(view, local.host_ip, "saddr", "goto base_plain"),
        kube_proxy::second_pass(table, local),
        outside::for_own(view, "saddr", "accept"),
        "ip saddr {range} ip saddr {claimed} counter drop",
        "ip6 saddr {range6} counter drop",
    ];
    table.chain("base_host", rules);
}

fn input_chains(table: &mut Table, view: &View) {
    let rules = rules![
        "iifname \"lo\" accept",
        "ct state established,related accept",
        "ct state invalid drop",
        "iifname \"{VETH_PREFIX}*\" jump base_near",
        "iifname \"{HOST_VETH_FAR}\" jump base_near",
        "iifname \"{VETH_PREFIX}*\" meta l4proto tcp counter reject with tcp reset",
        "counter drop",
    ];
    let hook = "filter hook input priority filter";
    table.base_chain("base_input", hook, Policy::Drop, rules);

    let dns4 = view.plan.dns4();
    let dns6 = view.plan.dns6();
    let rules = rules![
        "ip daddr {dns4} meta l4proto {{ tcp, udp }} th dport 53 accept",
        "ip6 daddr {dns6} meta l4proto {{ tcp, udp }} th dport 53 accept",
        "icmp type echo-request accept",
        "icmpv6 type echo-request accept",
    ];
    table.chain("base_near", rules);
}

/// Returns the claimed ranges as an anonymous set. There is always at least one.
pub(super) fn claimed(view: &View) -> String {
    anonymous(claims::claimed(view))
}

fn forward_chains(table: &mut Table, view: &View, local: &LocalFacts) {
    let carriers = carriers_text(view.vxlan.is_some());
    let policy = PolicyRules::new(table, view, local);

    // weft ends TCP connections and UDP flows that policies no longer allow. Of other protocols,
    // such as ICMP, each packet of the client is checked again.
    let rules = rules![
        "tcp flags syn jump base_mss",
        "ct state established,related meta l4proto {{ tcp, udp }} accept",
        "ct state established ct direction reply accept",
        "ct state related goto base_related",
        "ct state invalid meta l4proto != {{ 1, 58 }} jump base_invalid",
        outside::missing_versions(table, view),
        spares::netns_chain(table, view, local),
        lan::netns_chains(table, view),
        devices(table, view),
        policy.guarded,
        "iifname \"{VETH_PREFIX}*\" jump base_from_leg",
        "iifname {carriers} jump base_from_peer",
        "iifname \"{HOST_VETH_FAR}\" jump base_from_host",
        "counter drop",
    ];
    let hook = "filter hook forward priority filter";
    table.base_chain("base_forward", hook, Policy::Drop, rules);

    // An idle connection may be older than the need to track it. Tracking takes it up with any
    // segment but one that ends it, which must arrive too.
    let rules = rules![
        "tcp flags & (fin | rst) != 0 ip saddr . ip daddr @base_nets4 return",
        "tcp flags & (fin | rst) != 0 ip6 saddr . ip6 daddr @base_nets6 return",
        "counter drop",
    ];
    table.chain("base_invalid", rules);

    let rules = rules![
        outside::through_service(view, "accept"),
        "ip saddr . ip daddr @base_nets4 accept",
        "ip6 saddr . ip6 daddr @base_nets6 accept",
        "ip daddr @base_hosts4 accept",
        "ip6 daddr @base_hosts6 accept",
        policy.within,
        "counter reject with icmpx type admin-prohibited",
    ];
    table.chain("base_within", rules);

    chains_by_source(table, view, local);
}

/// Returns the rules that keep WireGuard devices from the networks around their gateway, whatever
/// routes their users add. Adds the chain that gives clients outside of the cluster the name
/// server's address, because a device accepts no others.
fn devices(table: &mut Table, view: &View) -> Vec<String> {
    let devices: Vec<_> = view
        .own_externals()
        .filter(|e| e.is_device())
        .map(|e| e.ip)
        .collect();
    if devices.is_empty() {
        return Vec::new();
    }

    address_sets(table, view, "base_devices", &devices);
    let claimed = claimed(view);
    let range = view.plan.range;
    let range6 = view.plan.range6();
    let dns4 = view.plan.dns4();
    let dns6 = view.plan.dns6();

    let rules = rules![
        "ip daddr @base_devices4 ip saddr != {range} snat ip to {dns4}",
        "ip6 daddr @base_devices6 ip6 saddr != {range6} snat ip6 to {dns6}",
    ];
    let hook = "nat hook postrouting priority srcnat - 10";
    table.base_chain("base_to_device", hook, Policy::Accept, rules);

    rules![
        "ip saddr @base_devices4 ip daddr != {claimed} counter reject with icmpx type \
         admin-prohibited",
        "ip6 saddr @base_devices6 ip6 daddr != {range6} counter reject with icmpx type \
         admin-prohibited",
    ]
}

/// Adds the chains for packets that are forwarded from containers, from peers and from the host.
fn chains_by_source(table: &mut Table, view: &View, local: &LocalFacts) {
    let range = view.plan.range;
    let range6 = view.plan.range6();
    let claimed = claimed(view);
    let carriers = carriers_text(view.vxlan.is_some());

    let rules = rules![
        "oifname \"{VETH_PREFIX}*\" jump base_within",
        "oifname {carriers} jump base_within",
        outside::for_own(view, "daddr", "jump base_within"),
        for_host(view, local.host_ip, "daddr", "accept"),
        "oifname \"{HOST_VETH_FAR}\" ip daddr != {claimed} accept",
        "oifname \"{HOST_VETH_FAR}\" ip6 daddr != {range6} accept",
        "counter drop",
    ];
    table.chain("base_from_leg", rules);

    let published = rules![
        "ip saddr != {range} ip daddr . meta l4proto . th dport @published4 accept",
        "ip6 saddr != {range6} ip6 daddr . meta l4proto . th dport @published6 accept",
    ];
    let rules = rules![
        "oifname {carriers} counter drop",
        "ip saddr {range} ip daddr @base_local4 accept",
        "ip6 saddr {range6} ip6 daddr @base_local6 accept",
        lan::from_peers(view),
        published.clone(),
        "ip saddr != {range} jump published_ranges",
        "ip6 saddr != {range6} jump published_ranges",
        "counter drop",
    ];
    table.chain("base_from_peer", rules);

    let rules = rules![
        outside::for_own(view, "daddr", "jump base_host_to_target"),
        "oifname \"{HOST_VETH_FAR}\" counter drop",
        kube_proxy::from_local(local, "", "goto base_within"),
        kube_proxy::node_ports(table, view, local),
        "ct status dnat accept",
        published,
        "ip daddr @base_local4 icmp type {{ destination-unreachable, time-exceeded, \
         parameter-problem }} accept",
        "ip6 daddr @base_local6 icmpv6 type {{ destination-unreachable, packet-too-big, \
         time-exceeded, parameter-problem }} accept",
        for_host(view, local.host_ip, "saddr", "accept"),
        "counter drop",
    ];
    if view.own_externals().any(|e| e.is_outside()) {
        let rules = rules![
            outside::through_service(view, "accept"),
            for_host(view, local.host_ip, "saddr", "accept")
        ];
        table.chain("base_host_to_target", rules);
    }
    table.chain("base_from_host", rules);
}
