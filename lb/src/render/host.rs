//! The rules of the host's namespace. They send packets from outside to a published port to the VIP
//! behind `weft0`, or directly to the container on this host that the VIP would select.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use weft_model::Proto;
use weft_model::layout::{HOST_VETH, RELAY_MARK, RELAY_MARK_MASK};
use weft_model::nftables::{Family, Policy, SetKind, Table, anonymous};
use weft_model::objects::Published;
use weft_model::rules;

use super::{HASH_SEED, but_for, dnat, families, sources, to_ports, written};
use crate::plan::{Frontend, LbPlan};

/// Renders the balancer's part of the host's table. The base filter decides whether forwarding is
/// allowed.
pub fn host_fragment(plan: &LbPlan) -> Table {
    let mut table = Table::default();
    let elsewhere = Vec::from_iter(plan.publishing.at.iter().flat_map(elsewhere));
    sources::on_host(plan, &elsewhere, &mut table);
    if plan.publishing.relayed {
        // The daemon uses its clients' addresses towards the cluster, so the replies must reach its
        // sockets.
        let keep = !RELAY_MARK_MASK;
        let rules = rules![
            "iifname \"{HOST_VETH}\" meta l4proto {{ tcp, udp }} socket transparent 1 meta mark set meta mark and {keep:#x} or {RELAY_MARK:#x}"
        ];
        let hook = "filter hook prerouting priority mangle";
        table.base_chain("lb_relay", hook, Policy::Accept, rules);
        return table;
    }
    let mut rules = rules![
        // For containers, weft's namespace has already translated the address.
        "iifname \"{HOST_VETH}\" return",
        // A neighbour on the LAN could send these. The kernel only drops such martians after this
        // hook.
        "ip daddr 127.0.0.0/8 return",
        "ip6 daddr ::1 return",
        "fib daddr type != local return",
        elsewhere,
    ];
    if !plan.publishing.redirected.is_empty() {
        let ports = plan.publishing.redirected.iter();
        let ports = anonymous(ports.map(|(place, at)| format!("{} . {at}", place.proto)));
        rules.push(format!("meta l4proto . th dport {ports} drop"));
    }
    published(plan, &mut table, &mut rules);
    let hook = "nat hook prerouting priority dstnat";
    table.base_chain("lb_nat", hook, Policy::Accept, rules);
    let hook = "nat hook output priority -100";
    table.base_chain("lb_own", hook, Policy::Accept, own(plan));
    table
}

/// Returns the rules that skip packets to addresses where no ports are published.
fn elsewhere(at: &BTreeSet<IpAddr>) -> [String; 2] {
    Family::BOTH.map(|family @ Family { ip, version, .. }| {
        let at = Vec::from_iter(at.iter().filter(|ip| Family::of(**ip) == family));
        if at.is_empty() {
            format!("meta nfproto ipv{version} return")
        } else {
            format!("{ip} daddr != {} return", anonymous(at))
        }
    })
}

/// Redirects the host's own processes from ports that another program occupies to the daemon's
/// port.
fn own(plan: &LbPlan) -> Vec<String> {
    if plan.publishing.redirected.is_empty() {
        return Vec::new();
    }
    let lead = |(place, to): (&Published, &u16)| {
        format!("{} redirect to :{to}", to_ports(place.addr, place.span()))
    };
    // Rules for a single address come first, and ranges last.
    let of = |ranges: bool| {
        let some = plan.publishing.redirected.iter();
        let some = some.filter(move |(place, _)| place.is_range() == ranges);
        let (at, any): (Vec<_>, Vec<_>) = some.partition(|(place, _)| place.addr.is_some());
        at.into_iter().chain(any).map(lead)
    };
    let retained = but_for(&plan.publishing.occupied);
    rules![
        "fib daddr type != local return",
        of(false),
        retained,
        of(true)
    ]
}

/// Adds the chains for published ports. Ports published at one address are matched before those
/// published at all. There may be many of the latter, so they share a map with their addresses, and
/// one chain per target port instead of one per service. A port whose service has no backend is
/// translated as well, so that weft's namespace refuses it.
fn published(plan: &LbPlan, table: &mut Table, rules: &mut Vec<String>) {
    let (mut at4, mut at6, mut any) = (Vec::new(), Vec::new(), Vec::new());
    let (mut vips, mut ports) = (Vec::new(), BTreeSet::new());
    let (mut alone, mut here) = (BTreeSet::new(), BTreeSet::new());
    let (mut ranges_at, mut ranges) = (Vec::new(), Vec::new());
    for (place, front) in &plan.published {
        let Published {
            proto, addr, port, ..
        } = place;
        if !place.is_range() && addr.is_none() {
            let key = format!("{proto} . {port}");
            let to = if plan.direct.contains(front) {
                here.insert(front);
                chain_here(front)
            } else {
                chain_to_port(*proto, front.port)
            };
            any.push(format!("{key} : goto {to}"));
            vips.push((key, front.vip));
            ports.insert((*proto, front.port));
            continue;
        }
        alone.insert(front);
        let to = format!("goto {}", chain_to(front));
        if place.is_range() {
            let rule = format!("{} {to}", to_ports(*addr, place.span()));
            match addr {
                None => ranges.push(rule),
                Some(ip) if plan.ipv6 || ip.is_ipv4() => ranges_at.push(rule),
                Some(_) => {}
            }
            continue;
        }
        if let Some(ip) = addr {
            let at = if ip.is_ipv4() { &mut at4 } else { &mut at6 };
            at.push(format!("{ip} . {proto} . {port} : {to}"));
        }
    }
    for front in alone {
        let port = (!front.is_range()).then_some(front.port);
        let to_vip = sent_to(plan, front.vip, front.proto, port);
        table.chain(chain_to(front), rules![direct(plan, front), to_vip]);
    }
    for family @ Family { version, addr, .. } in families(plan) {
        let vips = vips
            .iter()
            .map(|(key, vip)| format!("{key} : {}", family.address(&plan.plan, *vip)));
        let types = format!("inet_proto . inet_service : {addr}");
        table.set(format!("lb_any{version}"), SetKind::Map, types, vips);
    }
    for (proto, port) in ports {
        let rules = families(plan).map(|Family { ip, version, .. }| {
            format!("meta l4proto {proto} dnat {ip} to meta l4proto . th dport map @lb_any{version} : {port}")
        });
        table.chain(chain_to_port(proto, port), rules.collect());
    }
    for front in here {
        // For connections that the hash assigns to other hosts.
        let rest = chain_to_port(front.proto, front.port);
        table.chain(
            chain_here(front),
            rules![direct(plan, front), "goto {rest}"],
        );
    }
    for (family, at) in families(plan).zip([at4, at6]) {
        rules.extend(look_up(table, Some(family), at));
    }
    rules.extend(range_chain(plan, table, "lb_ranges_at", ranges_at));
    rules.extend(look_up(table, None, any));
    rules.extend(range_chain(plan, table, "lb_ranges", ranges));
}

/// Adds the map for ports at single addresses of one IP version, or for ports at all addresses.
/// Returns the rule that uses it. An empty map gets no rule, because each rule costs every new
/// connection of the host.
fn look_up(table: &mut Table, at: Option<Family>, elements: Vec<String>) -> Option<String> {
    let (map, types, key) = match at {
        Some(Family { ip, version, addr }) => (
            format!("lb_at{version}"),
            format!("{addr} . "),
            format!("{ip} daddr . "),
        ),
        None => ("lb_any".to_owned(), String::new(), String::new()),
    };
    let types = types + "inet_proto . inet_service : verdict";
    table.set(&map, SetKind::Map, types, &elements);
    (!elements.is_empty()).then(|| format!("{key}meta l4proto . th dport vmap @{map}"))
}

/// Adds a chain with the rules for port ranges, if there are any. Returns the rule that jumps to
/// it.
fn range_chain(plan: &LbPlan, table: &mut Table, name: &str, rows: Vec<String>) -> Option<String> {
    (!rows.is_empty()).then(|| {
        table.chain(name, rules![but_for(&plan.publishing.occupied), rows]);
        format!("jump {name}")
    })
}

/// Returns the chain that translates to one port of a VIP. Maps lead to it with verdicts, because
/// nft before 0.9.9 has no maps to an address and a port.
fn chain_to(front: &Frontend) -> String {
    format!("lb_to_{}", written(front))
}

/// Returns the chain that translates directly to this host's containers behind one port of a VIP.
fn chain_here(front: &Frontend) -> String {
    format!("lb_here_{}", written(front))
}

/// Returns the chain that translates to a port of any VIP.
fn chain_to_port(proto: Proto, port: u16) -> String {
    format!("lb_to_{proto}_{port}")
}

/// Returns rules that translate to the container that the VIP would select, if it is on this host.
/// Slots of other hosts are not in the map and match nothing.
fn direct(plan: &LbPlan, front: &Frontend) -> Vec<String> {
    let balance = plan.services.get(front);
    let Some(balance) = balance.filter(|_| plan.direct.contains(front)) else {
        return Vec::new();
    };
    let (size, target) = (balance.table.len(), balance.target);
    if let [(only, _)] = balance.shares[..] {
        return sent_to(plan, only, front.proto, Some(target));
    }
    let rules = families(plan).map(|family @ Family { ip, .. }| {
        let slots = balance.table.iter().enumerate();
        let here = slots.filter(|(_, to)| plan.local.contains(to));
        let here = anonymous(here.map(|(slot, to)| format!("{slot} : {}", family.address(&plan.plan, *to))));
        format!("meta l4proto tcp dnat {ip} to jhash {ip} saddr . tcp sport mod {size} seed {HASH_SEED:#x} map {here} : {target}")
    });
    rules.collect()
}

/// Returns rules that translate to an address in each IP version, and to `port` if given.
fn sent_to(plan: &LbPlan, ip: Ipv4Addr, proto: Proto, port: Option<u16>) -> Vec<String> {
    let rules = families(plan).map(|family| dnat(family.address(&plan.plan, ip), proto, port));
    rules.collect()
}
