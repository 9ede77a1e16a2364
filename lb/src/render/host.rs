//! The rules of the host's namespace. They send packets from outside to a published port to the VIP
//! behind `weft0`, or directly to the container on this host that the VIP would select.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use weft_model::Proto;
use weft_model::layout::{ADMITTED, HOST_VETH};
use weft_model::nftables::{Family, Policy, SetKind, Table, anonymous};
use weft_model::objects::Published;
use weft_model::rules;

use super::{
    chain_suffix, counters, dnat, dnat_rules, families, retry, skip_exceptions, slots, sources,
    to_ports, turns,
};
use crate::frontend::Frontend;
use crate::plan::LbPlan;
use crate::scheduler::Pick;

/// Renders the balancer's part of the host's table. The base filter decides whether forwarding is
/// allowed.
pub fn host_fragment(plan: &LbPlan) -> Table {
    let mut table = Table::default();
    let elsewhere: Vec<String> = plan.publishing.at.iter().flat_map(elsewhere).collect();
    sources::on_host(plan, &elsewhere, &mut table);

    let mut rules = rules![
        // For containers, weft's namespace has already translated the address.
        "iifname \"{HOST_VETH}\" return",
        // A neighbour on the LAN could send these. The kernel only drops such martians after this
        // hook.
        "ip daddr 127.0.0.0/8 return",
        "ip6 daddr ::1 return",
        "fib daddr type != local return",
    ];
    // These listeners are bound to all addresses, also to those without published ports.
    if !plan.publishing.redirected.is_empty() {
        let ports = plan.publishing.redirected.iter();
        let ports = ports.map(|(published, to)| format!("{} . {to}", published.proto));
        let ports = anonymous(ports.collect::<BTreeSet<_>>());
        rules.push(format!("meta l4proto . th dport {ports} drop"));
    }
    rules.extend_from_slice(&elsewhere);
    rules.extend(skip_exceptions(plan));
    if plan.publishing.respects_firewall {
        rules.push(format!("meta priority != {ADMITTED:#x} jump base_judge"));
    }
    published(plan, &mut table, &mut rules);
    retry::on_host(plan, &mut table);
    counters::on_host(plan, &mut table);

    let hook = "nat hook prerouting priority dstnat";
    table.base_chain("lb_nat", hook, Policy::Accept, rules);
    let hook = "nat hook output priority -100";
    table.base_chain("lb_own", hook, Policy::Accept, own_process_rules(plan));
    table
}

/// Returns the rules that skip packets to addresses where no ports are published.
fn elsewhere(at: &BTreeSet<IpAddr>) -> [String; 2] {
    Family::BOTH.map(|family @ Family { ip, version, .. }| {
        let at: Vec<_> = at.iter().filter(|ip| Family::of(**ip) == family).collect();
        if at.is_empty() {
            format!("meta nfproto ipv{version} return")
        } else {
            format!("{ip} daddr != {} return", anonymous(at))
        }
    })
}

/// Redirects the host's own processes from ports that another program occupies to the daemon's
/// port.
fn own_process_rules(plan: &LbPlan) -> Vec<String> {
    if plan.publishing.redirected.is_empty() {
        return Vec::new();
    }

    // A port at one address may have a listener of its own, beside a redirected one at all others.
    let redirected = &plan.publishing.redirected;
    let direct = plan.published.keys().filter(|place| {
        !redirected.contains_key(place) && redirected.contains_key(&place.span().at(None))
    });
    rules![
        "fib daddr type != local return",
        skip_exceptions(plan),
        direct.map(|place| format!("{} return", to_ports(place.addr, place.span()))),
        redirects(redirected.iter().collect())
    ]
}

/// Returns the rules that redirect each port to the daemon's. Rules for one address come first.
fn redirects(mut ports: Vec<(&Published, &u16)>) -> impl Iterator<Item = String> {
    ports.sort_by_key(|(published, _)| published.addr.is_none());
    ports.into_iter().map(|(published, to)| {
        let ports = to_ports(published.addr, published.span());
        format!("{ports} redirect to :{to}")
    })
}

/// Published ports, grouped by the map or chain that matches them.
#[derive(Default)]
struct PortGroups<'a> {
    /// Map elements for single ports: at one IPv4 address, one IPv6 address, and all addresses.
    at_ipv4: Vec<String>,
    at_ipv6: Vec<String>,
    at_any: Vec<String>,
    /// Rules for port ranges: at one address, and at all addresses.
    ranges_at_one: Vec<String>,
    ranges_at_any: Vec<String>,
    /// The VIP for each key of `at_any`.
    vips: Vec<(String, Ipv4Addr)>,
    /// Ports of these VIPs. Each needs a [`chain_to_port`].
    vip_ports: BTreeSet<(Proto, u16)>,
    /// Frontends that need a [`chain_to`].
    with_own_chain: BTreeSet<&'a Frontend>,
    /// Frontends that need a [`chain_here`].
    with_direct_chain: BTreeSet<&'a Frontend>,
}

impl<'a> PortGroups<'a> {
    fn add(&mut self, plan: &LbPlan, published: &Published, front: &'a Frontend) {
        let Published {
            proto, addr, port, ..
        } = *published;
        if front.is_range() {
            self.with_own_chain.insert(front);
            let ports = to_ports(addr, published.span());
            let rule = format!("{ports} goto {}", chain_to(front));
            match addr {
                None => self.ranges_at_any.push(rule),
                Some(ip) if plan.ipv6 || ip.is_ipv4() => self.ranges_at_one.push(rule),
                Some(_) => {}
            }
        } else if let Some(ip) = addr {
            self.with_own_chain.insert(front);
            let element = format!("{ip} . {proto} . {port} : goto {}", chain_to(front));
            match ip {
                IpAddr::V4(_) => self.at_ipv4.push(element),
                IpAddr::V6(_) => self.at_ipv6.push(element),
            }
        } else {
            let chain = if plan.direct.contains(front) {
                self.with_direct_chain.insert(front);
                chain_here(front)
            } else {
                chain_to_port(proto, front.port)
            };

            let key = format!("{proto} . {port}");
            self.at_any.push(format!("{key} : goto {chain}"));
            self.vips.push((key, front.vip));
            self.vip_ports.insert((proto, front.port));
        }
    }
}

/// Adds the chains for published ports. Ports published at one address are matched before those
/// published at all. There may be many of the latter, so they share a map with their addresses, and
/// one chain per target port instead of one per service. A port whose service has no backend is
/// translated as well, so that weft's namespace refuses it.
fn published(plan: &LbPlan, table: &mut Table, rules: &mut Vec<String>) {
    let mut groups = PortGroups::default();
    for (published, front) in &plan.published {
        groups.add(plan, published, front);
    }

    for front in groups.with_own_chain {
        let port = (!front.is_range()).then_some(front.port);
        let to_vip = dnat_rules(plan, front.vip, front.proto, port);
        let rules = rules![direct(plan, front, table), to_vip];
        table.chain(chain_to(front), rules);
    }

    for family @ Family { version, addr, .. } in families(plan) {
        let vips = groups
            .vips
            .iter()
            .map(|(key, vip)| format!("{key} : {}", family.address(&plan.plan, *vip)));
        let types = format!("inet_proto . inet_service : {addr}");
        table.set(format!("lb_any{version}"), SetKind::Map, types, vips);
    }
    for (proto, port) in groups.vip_ports {
        let rules = families(plan).map(|Family { ip, version, .. }| {
            format!(
                "meta l4proto {proto} dnat {ip} to meta l4proto . th dport map \
                @lb_any{version} : {port}"
            )
        });
        table.chain(chain_to_port(proto, port), rules.collect());
    }

    for front in groups.with_direct_chain {
        // For connections that the hash assigns to other hosts.
        let rest = chain_to_port(front.proto, front.port);
        let rules = rules![direct(plan, front, table), "goto {rest}"];
        table.chain(chain_here(front), rules);
    }

    for (family, at) in families(plan).zip([groups.at_ipv4, groups.at_ipv6]) {
        rules.extend(look_up(table, Some(family), at));
    }
    rules.extend(range_chain(table, "lb_ranges_at", groups.ranges_at_one));
    rules.extend(look_up(table, None, groups.at_any));
    rules.extend(range_chain(table, "lb_ranges", groups.ranges_at_any));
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
fn range_chain(table: &mut Table, name: &str, rows: Vec<String>) -> Option<String> {
    if rows.is_empty() {
        return None;
    }

    table.chain(name, rows);
    Some(format!("jump {name}"))
}

/// Returns the chain that translates to one port of a VIP. Maps lead to it with verdicts, because
/// nft before 0.9.9 has no maps to an address and a port.
fn chain_to(front: &Frontend) -> String {
    format!("lb_to_{}", chain_suffix(front))
}

/// Returns the chain that translates directly to this host's containers behind one port of a VIP.
fn chain_here(front: &Frontend) -> String {
    format!("lb_here_{}", chain_suffix(front))
}

/// Returns the chain that translates to a port of any VIP.
fn chain_to_port(proto: Proto, port: u16) -> String {
    format!("lb_to_{proto}_{port}")
}

/// Returns rules that translate to the container that the VIP would select, if it is on this host.
/// Slots of other hosts are not in the map and match nothing.
fn direct(plan: &LbPlan, front: &Frontend, table: &mut Table) -> Vec<String> {
    if !plan.direct.contains(front) {
        return Vec::new();
    }
    let Some(balance) = plan.services.get(front) else {
        return Vec::new();
    };

    // These clients get the host's address, which a retry could not give them.
    let to_vip = dnat(front.vip.into(), front.proto, Some(front.port));
    let range = plan.plan.range;
    let direct = match (balance.schedule.pick, &balance.shares[..]) {
        (Pick::InTurn, _) => turns::on_host(plan, front, balance, table),
        (Pick::Hash(_), [(only, _)]) => dnat_rules(plan, *only, front.proto, Some(balance.target)),
        (Pick::Hash(hash), _) => {
            slots::translate(plan, front, balance, hash, |ip| plan.local.contains(&ip))
        }
    };
    rules!["ip saddr {range} {to_vip}", direct]
}
