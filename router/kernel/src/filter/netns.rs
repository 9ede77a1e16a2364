//! The base filter of weft's network namespace.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use ipnet::{Ipv4Net, Ipv6Net};
use weft_model::Proto;
use weft_model::claims;
use weft_model::host::LocalFacts;
use weft_model::layout::{
    HOST_VETH_FAR, IPV6_MIN_MTU, UDP_CARRIER, VETH_PREFIX, VXLAN_CARRIERS, carriers_text,
    container_mac, mac_text,
};
use weft_model::objects::{EndpointKind, NetworkView};
use weft_model::reach::networks_apart;
use weft_model::view::View;

use super::fastpath::{Backend, FastMemory};
use super::icmp_errors::icmp_errors;
use super::lookups::lookups;
use super::policy::PolicyRules;
use super::{CLAMP, set, vxlan};
use crate::plan::{path, veth_name};

/// Bytes of the IPv6 and TCP headers without options, which the maximum segment size excludes (RFC 9293 §3.7.1).
const IPV6_AND_TCP_HEADER: u16 = 40 + 20;

/// Returns the base filter of weft's namespace. `memory` contains the present and former backends of virtual IPs, if
/// known.
pub fn netns_filter(view: &View, local: &LocalFacts, memory: Option<&FastMemory>) -> String {
    let mut out = String::with_capacity(4096);
    address_sets(&mut out, view, local);
    lookups(&mut out, view, local);
    tracking_exemptions(&mut out, view, memory);
    raw_chains(&mut out, view, local);
    mss_chain(&mut out, view, local);
    icmp_errors(&mut out, view, local);
    input_chains(&mut out, view);
    forward_chains(&mut out, view, local);
    out
}

/// Clamps the maximum TCP segment size to the route's MTU. IPv6 routes can't have less than IPv6's minimum MTU.
/// Segments for paths with a smaller MTU are clamped separately, so that they still fit in one datagram.
fn mss_chain(out: &mut String, view: &View, local: &LocalFacts) {
    let narrow = if local.ipv6 {
        narrow(view)
    } else {
        BTreeMap::new()
    };
    let mut rules = String::new();
    for (mtu, nets) in &narrow {
        let name = format!("base_narrow_{mtu}");
        let nets: Vec<String> = nets.iter().map(Ipv6Net::to_string).collect();
        set(out, &name, "type ipv6_addr; flags interval", &nets);
        let segment = mtu.saturating_sub(IPV6_AND_TCP_HEADER);
        for end in ["daddr", "saddr"] {
            let _ = writeln!(rules, "  ip6 {end} @{name} {CLAMP} {segment}");
        }
    }
    let _ = writeln!(
        out,
        "chain base_mss {{
  {CLAMP} rt mtu
{rules}}}"
    );
}

/// Returns the IPv6 prefixes of peers whose path has less than IPv6's minimum MTU, by path MTU.
fn narrow(view: &View) -> BTreeMap<u16, Vec<Ipv6Net>> {
    let mut narrow: BTreeMap<u16, Vec<Ipv6Net>> = BTreeMap::new();
    for member in &view.members {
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

fn address_sets(out: &mut String, view: &View, local: &LocalFacts) {
    let mut legs4 = Vec::new();
    let mut legs6 = Vec::new();
    let mut local4 = Vec::new();
    let mut local6 = Vec::new();
    for veth in &local.veths {
        let (name, mac) = (veth_name(&veth.id), mac_text(container_mac(veth.ip)));
        let ip6 = view.plan.v6(veth.ip);
        legs4.push(format!("\"{name}\" . {} . {mac}", veth.ip));
        legs6.push(format!("\"{name}\" . {ip6} . {mac}"));
        local4.push(veth.ip.to_string());
        local6.push(ip6.to_string());
    }
    if let Some(ip) = local.host_ip {
        local4.push(ip.to_string());
        local6.push(view.plan.v6(ip).to_string());
    }
    set(
        out,
        "base_legs4",
        "type ifname . ipv4_addr . ether_addr",
        &legs4,
    );
    set(
        out,
        "base_legs6",
        "type ifname . ipv6_addr . ether_addr",
        &legs6,
    );
    set(out, "base_local4", "type ipv4_addr", &local4);
    set(out, "base_local6", "type ipv6_addr", &local6);
    vxlan::netns_sets(out, view);
    network_sets(out, view);
}

/// Writes the sets that define reachability: the address blocks of each network, and the hosts' addresses, which all
/// containers may reach.
fn network_sets(out: &mut String, view: &View) {
    let (pairs4, pairs6) = pairs(view, |_| true);
    let hosts = || {
        view.endpoints
            .iter()
            .filter(|e| e.kind == EndpointKind::Host)
    };
    let hosts4: Vec<String> = hosts().map(|e| e.ip.to_string()).collect();
    let hosts6: Vec<String> = hosts().map(|e| view.plan.v6(e.ip).to_string()).collect();
    set(out, "base_nets4", PAIRS4, &pairs4);
    set(out, "base_nets6", PAIRS6, &pairs6);
    set(out, "base_hosts4", "type ipv4_addr", &hosts4);
    set(out, "base_hosts6", "type ipv6_addr", &hosts6);
}

/// Type of a set with pairs of address blocks whose containers may reach each other.
pub(super) const PAIRS4: &str = "type ipv4_addr . ipv4_addr; flags interval";
pub(super) const PAIRS6: &str = "type ipv6_addr . ipv6_addr; flags interval";

/// Returns the elements of these sets for IPv4 and IPv6, from the blocks of each network that matches.
pub(super) fn pairs(
    view: &View,
    is_meant: impl Fn(&NetworkView) -> bool,
) -> (Vec<String>, Vec<String>) {
    let mut pairs4 = Vec::new();
    let mut pairs6 = Vec::new();
    let networks = networks_apart(view).into_iter();
    for (_, blocks) in networks.filter(|(network, _)| is_meant(network)) {
        for (from, to) in blocks
            .iter()
            .flat_map(|from| blocks.iter().map(move |to| (from, to)))
        {
            pairs4.push(format!("{from} . {to}"));
            let (from6, to6) = (view.plan.v6_cover(*from), view.plan.v6_cover(*to));
            pairs6.push(format!("{from6} . {to6}"));
        }
    }
    (pairs4, pairs6)
}

/// Neighbour discovery messages (RFC 4861 §4).
const ND: &str =
    "{ nd-router-solicit, nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert, nd-redirect }";

/// Exempts TCP between containers of one network from connection tracking. Such a connection may alternate between the
/// fast path and this namespace, and neither sees all of its packets: an entry whose end is missed would stay for days.
/// Only connections of virtual IPs need tracking, in both directions.
fn tracking_exemptions(out: &mut String, view: &View, memory: Option<&FastMemory>) {
    let backends = memory.into_iter().flat_map(|memory| &memory.translated);
    let tcp = backends.filter(|backend| backend.proto == Proto::Tcp);
    let (at_any, at_one): (Vec<&Backend>, Vec<&Backend>) = tcp.partition(|b| b.port == 0);
    let (translated4, translated6) = at_one
        .into_iter()
        .map(|Backend { ip, port, .. }| {
            let ip6 = view.plan.v6(*ip);
            (format!("{ip} . {port}"), format!("{ip6} . {port}"))
        })
        .unzip::<_, _, Vec<_>, Vec<_>>();
    let kind = |address: &str| format!("type {address} . inet_service");
    set(out, "base_translated4", &kind("ipv4_addr"), &translated4);
    set(out, "base_translated6", &kind("ipv6_addr"), &translated6);
    let mut rules = "  meta l4proto != tcp goto base_datagrams\n".to_owned();
    if memory.is_some() {
        rules += "  ip saddr . tcp sport @base_translated4 return
  ip daddr . tcp dport @base_translated4 return
  ip6 saddr . tcp sport @base_translated6 return
  ip6 daddr . tcp dport @base_translated6 return
";
        for Backend { ip, .. } in at_any {
            let ip6 = view.plan.v6(*ip);
            for (family, ip) in [("ip", ip.to_string()), ("ip6", ip6.to_string())] {
                rules += &format!("  {family} saddr {ip} return\n  {family} daddr {ip} return\n");
            }
        }
        rules += "  ip saddr . ip daddr @base_nets4 notrack
  ip6 saddr . ip6 daddr @base_nets6 notrack
";
    }
    let _ = writeln!(
        out,
        "chain base_datagrams {{
  udp dport 53 goto base_lookups
}}
chain base_plain {{
{rules}}}"
    );
}

/// Drops spoofed packets of containers, and all neighbour discovery. All neighbours are permanent, so nothing needs it,
/// and forged advertisements or redirects (RFC 4861) could divert other containers' traffic.
fn raw_chains(out: &mut String, view: &View, local: &LocalFacts) {
    let (range, range6) = (view.plan.range, view.plan.range6());
    vxlan::netns_chains(out, view);
    let vxlan = match view.vxlan {
        Some(_) => VXLAN_CARRIERS
            .map(|device| format!(", \"{device}\" : goto base_vxlan"))
            .concat(),
        None => String::new(),
    };
    let _ = writeln!(
        out,
        "chain base_raw {{ type filter hook prerouting priority -310; policy accept;
  iifname \"{VETH_PREFIX}*\" goto base_legs
  iifname vmap {{ \"{UDP_CARRIER}\" : goto base_carrier, \"{HOST_VETH_FAR}\" : goto base_host{vxlan} }}
}}
chain base_legs {{
  iifname . ip saddr . ether saddr @base_legs4 goto base_plain
  icmpv6 type {ND} drop
  iifname . ip6 saddr . ether saddr @base_legs6 goto base_plain
  counter drop
}}
chain base_carrier {{
  ip saddr {range} goto base_plain
  ip saddr {{ 0.0.0.0/8, 127.0.0.0/8, 169.254.0.0/16, 224.0.0.0/3 }} counter drop
  icmpv6 type {ND} drop
  ip6 saddr {{ ::, ::1, fe80::/10, ff00::/8 }} counter drop
  ip6 saddr {range6} goto base_plain
}}
chain base_host {{
  icmpv6 type {ND} drop"
    );
    if let Some(ip) = local.host_ip {
        let ip6 = view.plan.v6(ip);
        let _ = writeln!(
            out,
            "  ip saddr {ip} goto base_plain
  ip6 saddr {ip6} goto base_plain"
        );
    }
    let _ = writeln!(
        out,
        "  ip saddr {range} ip saddr {{ {} }} counter drop
  ip6 saddr {range6} counter drop
}}",
        claimed(view)
    );
}

fn input_chains(out: &mut String, view: &View) {
    let (dns4, dns6) = (view.plan.dns4(), view.plan.dns6());
    let _ = writeln!(
        out,
        "chain base_input {{ type filter hook input priority filter; policy drop;
  iifname \"lo\" accept
  ct state established,related accept
  ct state invalid drop
  iifname \"{VETH_PREFIX}*\" jump base_near
  iifname \"{HOST_VETH_FAR}\" jump base_near
  iifname \"{VETH_PREFIX}*\" meta l4proto tcp counter reject with tcp reset
  counter drop
}}
chain base_near {{
  ip daddr {dns4} meta l4proto {{ tcp, udp }} th dport 53 accept
  ip6 daddr {dns6} meta l4proto {{ tcp, udp }} th dport 53 accept
  icmp type echo-request accept
  icmpv6 type echo-request accept
}}"
    );
}

/// Returns the claimed ranges as set elements. There is always at least one.
fn claimed(view: &View) -> String {
    let claimed = claims::claimed(view);
    let texts: Vec<String> = claimed.iter().map(Ipv4Net::to_string).collect();
    texts.join(", ")
}

fn forward_chains(out: &mut String, view: &View, local: &LocalFacts) {
    let (range, range6) = (view.plan.range, view.plan.range6());
    let claimed = claimed(view);
    let carriers = carriers_text(view.vxlan.is_some());
    let policy = PolicyRules::new(out, view, local);
    // weft ends TCP connections and UDP flows that policies no longer allow. Of other protocols, such as ICMP, each packet
    // of the client is checked again.
    let _ = writeln!(
        out,
        "chain base_forward {{ type filter hook forward priority filter; policy drop;
  tcp flags syn jump base_mss
  ct state established,related meta l4proto {{ tcp, udp }} accept
  ct state established ct direction reply accept
  ct state related goto base_related
  ct state invalid meta l4proto != {{ 1, 58 }} counter drop
{}  iifname \"{VETH_PREFIX}*\" jump base_from_leg
  iifname {carriers} jump base_from_peer
  iifname \"{HOST_VETH_FAR}\" jump base_from_host
  counter drop
}}
chain base_within {{
  ct status dnat accept
  ip saddr . ip daddr @base_nets4 accept
  ip6 saddr . ip6 daddr @base_nets6 accept
  ip daddr @base_hosts4 accept
  ip6 daddr @base_hosts6 accept
{}  counter reject with icmpx type admin-prohibited
}}
chain base_from_leg {{
  oifname \"{VETH_PREFIX}*\" jump base_within
  oifname {carriers} jump base_within",
        policy.guarded, policy.within
    );
    if let Some(ip) = local.host_ip {
        let ip6 = view.plan.v6(ip);
        let _ = writeln!(out, "  ip daddr {ip} accept\n  ip6 daddr {ip6} accept");
    }
    let _ = writeln!(
        out,
        "  oifname \"{HOST_VETH_FAR}\" ip daddr != {{ {claimed} }} accept
  oifname \"{HOST_VETH_FAR}\" ip6 daddr != {range6} accept
  counter drop
}}
chain base_from_peer {{
  oifname {carriers} counter drop
  ip saddr {range} ip daddr @base_local4 accept
  ip6 saddr {range6} ip6 daddr @base_local6 accept
  ip saddr != {range} ip daddr . meta l4proto . th dport @published4 accept
  ip6 saddr != {range6} ip6 daddr . meta l4proto . th dport @published6 accept
  ip saddr != {range} jump published_ranges
  ip6 saddr != {range6} jump published_ranges
  counter drop
}}
chain base_from_host {{
  oifname \"{HOST_VETH_FAR}\" counter drop
  ct status dnat accept
  ip saddr != {range} ip daddr . meta l4proto . th dport @published4 accept
  ip6 saddr != {range6} ip6 daddr . meta l4proto . th dport @published6 accept
  ip daddr @base_local4 icmp type {{ destination-unreachable, time-exceeded, parameter-problem }} accept
  ip6 daddr @base_local6 icmpv6 type {{ destination-unreachable, packet-too-big, time-exceeded, parameter-problem }} accept"
    );
    if let Some(ip) = local.host_ip {
        let ip6 = view.plan.v6(ip);
        let _ = writeln!(out, "  ip saddr {ip} accept\n  ip6 saddr {ip6} accept");
    }
    let _ = writeln!(out, "  counter drop\n}}");
}
