//! The rules of weft's network namespace: VIPs, published ports of this host's containers, and the
//! handling of clients' original addresses.
//!
//! A packet passes these chains:
//!
//! 1. `lb_zone` (prerouting raw, -300, before connection tracking) assigns a conntrack zone per
//!    ingress peer, so that a client may use the same address and port through two peers to one
//!    backend.
//! 2. `lb_mark` (prerouting mangle, -150, after connection tracking and before routing) saves the
//!    ingress peer in the connection's mark, and copies it to the mark of its replies.
//! 3. `lb_nat` (prerouting dstnat, -100) translates VIP and port to a backend for services with
//!    their own chains. Other packets are marked and looked up afterwards
//!    ([`LbPlan::in_service_table`]).
//! 4. `lb_unserved` (prerouting dstnat + 20) refuses packets that are still addressed to a VIP,
//!    because it has no backend. Otherwise they would end silently in the range's blackhole route.
//! 5. `lb_count_refused` and `lb_count_sent` only count (`counters.rs`).
//! 6. `lb_hairpin` (postrouting srcnat, 100) changes the source address of a backend that reaches
//!    itself. The chain exists even if it is empty: at this hook, the kernel also assigns a new
//!    source port if two connections collide. It does not see connections on the fast path, so
//!    rules replace ports that may collide with theirs ([`TWIN_PORTS`]).
//!
//! Further chains hand failed handshakes to the daemon (`retry.rs`).

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_model::PeerNumber;
use weft_model::layout::{
    HOST_VETH_FAR, PEER_MARK_MASK, TWIN_MARK, TWIN_PORTS, VETH_PREFIX, carriers_text, mac_text,
    peer_mac,
};
use weft_model::nftables::{Family, Policy, SetKind, Table, anonymous};
use weft_model::objects::Span;
use weft_model::rules;

use super::{
    affinity, backend_chain, counters, dnat_rules, families, name, retry, slots, sources, to_ports,
    turns,
};
use crate::balance::Balance;
use crate::frontend::Frontend;
use crate::plan::{LbPlan, has_chain, published_at};
use crate::scheduler::Pick;
use crate::sources::Target;

/// Set of `address . protocol . port` on this host that accept packets from outside the overlay,
/// for IPv4.
pub const PUBLISHED4: &str = "published4";
/// The same for IPv6.
pub const PUBLISHED6: &str = "published6";

/// Chain that accepts the same for port ranges.
pub const PUBLISHED_RANGES: &str = "published_ranges";

/// Mark bit for the first packet of a connection that may be for a VIP. Packets with it are looked
/// up ([`LbPlan::in_service_table`]).
pub const ASKS_VIP: u32 = 0x0100_0000;
/// The same for published ports at the host's own addresses. In this namespace, only its containers
/// use those.
pub const ASKS_HOST: u32 = 0x0200_0000;

/// Renders the balancer's part of the table in weft's namespace.
pub fn netns_fragment(plan: &LbPlan) -> Table {
    let mut table = Table::default();
    published_sets(plan, &mut table);
    sources::at_backends(plan, &mut table);
    peers(plan, &mut table);
    frontends(plan, &mut table);
    nat(plan, &mut table);
    unserved(plan, &mut table);
    retry::in_netns(plan, &mut table);
    counters::in_netns(plan, &mut table);
    hairpin(plan, &mut table);
    table
}

fn published_sets(plan: &LbPlan, table: &mut Table) {
    let (single, ranges): (Vec<&Target>, Vec<&Target>) =
        plan.targets.iter().partition(|t| t.is_single());
    let ranges = ranges.iter().flat_map(|target| {
        let addresses = families(plan).map(|family| family.address(&plan.plan, target.ip));
        addresses.map(|ip| format!("{} accept", to_ports(Some(ip), target.span)))
    });
    table.chain(PUBLISHED_RANGES, ranges.collect());

    // The base filter refers to both sets, also without IPv6.
    for (family, name) in [(Family::V4, PUBLISHED4), (Family::V6, PUBLISHED6)] {
        let is_enabled = plan.ipv6 || family == Family::V4;
        let targets: &[&Target] = if is_enabled { &single } else { &[] };
        let elements = targets.iter().map(|Target { ip, span }| {
            format!(
                "{} . {} . {}",
                family.address(&plan.plan, *ip),
                span.proto,
                span.first
            )
        });
        let types = format!("{} . inet_proto . inet_service", family.addr);
        table.set(name, SetKind::Plain, types, elements);
    }
}

/// Adds the chains for conntrack zones and marks. The mark is set on *every* packet of the original
/// direction, not only on the first: if a client's packets begin to arrive through another peer,
/// replies must follow. Other bits of the mark must be preserved, which a map with values can't do.
/// So each peer has its own chain.
fn peers(plan: &LbPlan, table: &mut Table) {
    let keep = !PEER_MARK_MASK;
    for PeerNumber(number) in &plan.peers {
        let rules = rules!["ct mark set ct mark and {keep:#x} or {number:#x}"];
        table.chain(format!("lb_from_{number}"), rules);
    }

    let zones = macs(plan).map(|(mac, number)| format!("{mac} : {number}"));
    table.set(
        "lb_zones",
        SetKind::MapTypeof,
        "ether saddr : ct zone",
        zones,
    );
    let marks = macs(plan).map(|(mac, number)| format!("{mac} : goto lb_from_{number}"));
    table.set("lb_peers", SetKind::Map, "ether_addr : verdict", marks);

    let rules = from_outside(plan, "ct original zone set ether saddr map @lb_zones");
    let hook = "filter hook prerouting priority raw";
    table.base_chain("lb_zone", hook, Policy::Accept, rules);

    let rules = rules![
        from_outside(plan, "ct direction original ether saddr vmap @lb_peers"),
        "ct mark and {PEER_MARK_MASK:#x} != 0 ct direction reply iifname \"{VETH_PREFIX}*\" meta \
         mark set ct mark and {PEER_MARK_MASK:#x}",
    ];
    let hook = "filter hook prerouting priority mangle";
    table.base_chain("lb_mark", hook, Policy::Accept, rules);
}

/// Returns rules that apply `action` to packets of outside clients that arrive through a peer.
fn from_outside(plan: &LbPlan, action: &str) -> Vec<String> {
    let carriers = carriers_text(plan.vxlan.is_some());
    let rules = families(plan).map(|family @ Family { ip, .. }| {
        let range = range(plan, family);
        format!("{ip} saddr != {range} iifname {carriers} {action}")
    });
    rules.collect()
}

/// Returns the MACs of all peers, on both carriers.
fn macs(plan: &LbPlan) -> impl Iterator<Item = (String, u16)> + '_ {
    let sealed = plan.peers.iter().map(|peer| (peer_mac(*peer), *peer));
    let plain = plan.vxlan.iter().flatten();
    let plain = plain.map(|(mac, peer)| (*mac, *peer));
    let known = sealed.chain(plain.filter(|(_, peer)| plan.peers.contains(peer)));
    known.map(|(mac, peer)| (mac_text(mac), peer.0))
}

/// Returns the cluster's address range.
fn range(plan: &LbPlan, family: Family) -> IpNet {
    match family {
        Family::V4 => plan.plan.range.into(),
        _ => plan.plan.range6().into(),
    }
}

/// Adds the frontends that the service table does not handle: one chain per port of a VIP, with all
/// its backends, and the maps that lead to these chains.
fn frontends(plan: &LbPlan, table: &mut Table) {
    affinity::client_sets(plan, table);
    for at in plan.chains() {
        balance_chain(plan, at, &plan.services[at], table);
    }

    let mut published = published_at(plan);
    published.retain(|_, at| !at.is_range() && has_chain(at, &plan.services[at]));
    for family @ Family { version, addr, .. } in families(plan) {
        let types = format!("{addr} . inet_proto . inet_service : verdict");
        let vips = plan.chains().filter(|at| !at.is_range()).map(|at| {
            let vip = family.address(&plan.plan, at.vip);
            format!("{vip} . {} . {} : goto {}", at.proto, at.port, name(at))
        });
        table.set(format!("lb_vip{version}"), SetKind::Map, &types, vips);

        let own = published
            .iter()
            .filter(|((ip, _), _)| Family::of(*ip) == family);
        let own = own.map(|((ip, span), at)| {
            format!("{ip} . {} . {} : goto {}", span.proto, span.first, name(at))
        });
        table.set(format!("lb_pub{version}"), SetKind::Map, types, own);
    }
}

fn balance_chain(plan: &LbPlan, at: &Frontend, balance: &Balance, table: &mut Table) {
    // Other clients are refused like those of a virtual IP without backends.
    let mut rules = Vec::new();
    for family @ Family { ip, .. } in families(plan) {
        rules.extend(balance.clients.iter().map(|clients| {
            let blocks = clients.iter().map(|net| family.block(&plan.plan, *net));
            format!("{ip} saddr != {} accept", anonymous(blocks))
        }));
    }

    rules.extend(affinity::recall(plan, at, balance));
    rules.extend(match balance.schedule.pick {
        Pick::Hash(hash) if balance.affinity_secs.is_none() => {
            slots::translate(plan, at, balance, hash, |_| true)
        }
        Pick::Hash(hash) => {
            backend_chains(plan, at, balance, table);
            slots::dispatch(plan, at, &balance.schedule.slots, hash)
        }
        Pick::InTurn => {
            backend_chains(plan, at, balance, table);
            turns::in_netns(plan, at, balance, table)
        }
    });
    table.chain(name(at), rules);
}

fn backend_chains(plan: &LbPlan, at: &Frontend, balance: &Balance, table: &mut Table) {
    let port = (!at.is_range()).then_some(balance.target);
    for backend in balance.chosen() {
        let rules = rules![
            affinity::remember(plan, at, balance, backend),
            dnat_rules(plan, backend, at.proto, port)
        ];
        table.chain(backend_chain(at, backend), rules);
    }
}

/// Returns the rules that look up a packet's destination in a verdict map. They match the protocol
/// first, because `th dport` reads the bytes of any protocol.
fn look_up(plan: &LbPlan, map: &str) -> impl Iterator<Item = String> {
    families(plan).map(move |Family { ip, version, .. }| {
        let key = format!("{ip} daddr . meta l4proto . th dport");
        format!("meta l4proto {{ tcp, udp }} {key} vmap @{map}{version}")
    })
}

fn to_chain(ip: IpAddr, span: Span, at: &Frontend) -> String {
    format!("{} goto {}", to_ports(Some(ip), span), name(at))
}

/// Adds the chains that translate to backends. Packets from the carriers are not translated: the
/// host where a connection begins does that.
fn nat(plan: &LbPlan, table: &mut Table) {
    let ranges = plan.services.keys().filter(|at| at.is_range());
    let ranges = ranges.flat_map(|at| {
        families(plan)
            .map(move |family| to_chain(family.address(&plan.plan, at.vip), at.span(), at))
    });
    let add_mark = "meta mark set meta mark or";
    let rules = rules![look_up(plan, "lb_vip"), ranges, "{add_mark} {ASKS_VIP:#x}"];
    table.chain("lb_vips", rules);

    let mut ranges = published_at(plan);
    ranges.retain(|(ip, _), at| at.is_range() && (plan.ipv6 || ip.is_ipv4()));
    let mut rules = rules![look_up(plan, "lb_pub")];
    if !ranges.is_empty() {
        let ranges = ranges
            .iter()
            .map(|((ip, span), at)| to_chain(*ip, *span, at));
        table.chain("lb_leg_ranges", ranges.collect());
        rules.push("jump lb_leg_ranges".to_owned());
    }
    // The shared VIP also has ports that are published only on loopback, or that the host closes.
    // So containers must use an address of the host. `lb_unserved` refuses these packets.
    let shared = families(plan).map(|family| {
        let vip = family.address(&plan.plan, plan.plan.container_ports4());
        format!("{} daddr {vip} accept", family.ip)
    });
    let rules = rules![shared, rules, "{add_mark} {ASKS_HOST:#x}", "goto lb_vips"];
    table.chain("lb_legs", rules);

    let rules = rules![
        [retry::to_choice()],
        "iifname \"{VETH_PREFIX}*\" goto lb_legs",
        "iifname \"{HOST_VETH_FAR}\" goto lb_vips",
    ];
    let hook = "nat hook prerouting priority dstnat";
    table.base_chain("lb_nat", hook, Policy::Accept, rules);
}

/// Refuses packets for VIPs without a backend. The chain has type `nat`, so only the first packet
/// of a connection passes it. Packets that connection tracking considers invalid skip it and end in
/// the range's blackhole route. A reset would break the live connection that they may belong to.
fn unserved(plan: &LbPlan, table: &mut Table) {
    let carriers = carriers_text(plan.vxlan.is_some());
    let rules = rules![
        "iifname {carriers} drop",
        "meta l4proto tcp reject with tcp reset",
        "reject with icmpx type port-unreachable",
    ];
    table.chain("lb_refuse", rules);

    let vips = plan.plan.vips();
    let dns = plan.plan.dns4();
    let mut rules = rules!["ip daddr {vips} ip daddr != {dns} goto lb_refuse"];
    if plan.ipv6 {
        let vips = plan.plan.v6_net(vips);
        let dns = plan.plan.dns6();
        rules.push(format!(
            "ip6 daddr {vips} ip6 daddr != {dns} goto lb_refuse"
        ));
    }
    let hook = "nat hook prerouting priority dstnat + 20";
    table.base_chain("lb_unserved", hook, Policy::Accept, rules);
}

/// Returns the rules that replace the source port of marked connections. Clients that use
/// [`TWIN_PORTS`] themselves keep their port if it is free, and get another one from that range if
/// not.
fn twins(plan: &LbPlan, family: Family) -> Vec<String> {
    let ip = family.ip;
    let range = range(plan, family);
    let first = TWIN_PORTS.start();
    let last = TWIN_PORTS.end();
    let replace = format!("snat {ip} to {ip} saddr:{first}-{last}");
    let mut rules = rules![
        "meta mark and {TWIN_MARK:#x} != 0 meta l4proto tcp {replace}",
        "{ip} saddr != {range} tcp sport {first}-{last} {replace}",
    ];

    // A repeated SYN can come through the VIP to a container that the host reaches directly. The
    // fast path would take its replies for those of an earlier connection from the same port.
    let frontends = plan.direct.iter().filter(|at| plan.is_direct(at, family));
    let balances = frontends.filter_map(|at| plan.services.get(at));
    let direct = balances.flat_map(|balance| {
        let local = balance.reachable().filter(|ip| plan.local.contains(ip));
        local.map(move |ip| format!("{} . {}", family.address(&plan.plan, ip), balance.target))
    });
    let direct: BTreeSet<String> = direct.collect();
    if !direct.is_empty() {
        let targets = anonymous(direct);
        rules.push(format!(
            "ct status dnat {ip} saddr != {range} {ip} daddr . tcp dport {targets} {replace}"
        ));
    }
    rules
}

fn hairpin(plan: &LbPlan, table: &mut Table) {
    let mut rules = Vec::new();
    for family @ Family { ip, version, addr } in families(plan) {
        let set = format!("lb_self{version}");
        let dns = family.address(&plan.plan, plan.plan.dns4());
        rules.push(format!("{ip} saddr . {ip} daddr @{set} snat {ip} to {dns}"));
        rules.extend(twins(plan, family));

        let address = |ip| family.address(&plan.plan, ip);
        let own = plan.local.iter().map(|ip| (*ip, *ip));
        let pairs = own.chain(plan.second_addresses.iter().copied());
        let pairs = pairs.map(|(from, to)| format!("{} . {}", address(from), address(to)));
        table.set(set, SetKind::Plain, format!("{addr} . {addr}"), pairs);
    }

    let hook = "nat hook postrouting priority srcnat";
    table.base_chain("lb_hairpin", hook, Policy::Accept, rules);
}
