//! Rules for outside targets (`weft attach --outside`).
//!
//! ```text
//! client's host           gateway: weft's namespace        gateway: host
//! address of a       -->  policy;                     -->  real address;
//! working gateway         source: the name server's        masquerading
//! ```
//!
//! The real address appears only after the policy, so a target is filtered like a container. The
//! source is replaced because the client may be the gateway itself, or have an address that the
//! gateway routes elsewhere.

use std::net::{IpAddr, Ipv4Addr};

use weft_model::layout::{HOST_VETH, HOST_VETH_FAR, PEER_MARK_MASK, carriers_text};
use weft_model::nftables::{Family, Policy, SetKind, Table, anonymous};
use weft_model::rules;
use weft_model::view::View;

use super::ended::refusals_return;
use super::{address_sets, both};

/// Sets of target and TCP port of recent connections, for IPv4 and IPv6. The gateway probes these
/// ports.
pub(crate) const REQUESTED: [&str; 2] = ["base_requested4", "base_requested6"];
const MAX_REQUESTED: u32 = 4096;

/// Adds the sets and chains of weft's namespace.
pub(super) fn netns_chains(table: &mut Table, view: &View) {
    let targets: Vec<_> = view.outside_targets().map(|e| e.ip).collect();
    if targets.is_empty() {
        return;
    }
    address_sets(table, view, "base_targets", &targets);

    let failovers = view.failovers();
    let mut rules = vec![format!(
        "iifname {} return",
        carriers_text(view.vxlan.is_some())
    )];
    for family @ Family { ip, version, addr } in Family::BOTH {
        let moves = failovers.iter().map(|(from, to)| {
            let from = family.address(&view.plan, *from);
            let to = family.address(&view.plan, to.ip);
            format!("{from} : {to}")
        });
        table.set(
            format!("base_failover{version}"),
            SetKind::Map,
            format!("{addr} : {addr}"),
            moves,
        );
        rules.push(format!(
            "dnat {ip} to {ip} daddr map @base_failover{version}"
        ));
    }
    table.base_chain(
        "base_failover",
        "nat hook prerouting priority dstnat - 5",
        Policy::Accept,
        rules,
    );

    if is_gateway(view) {
        gateway_chains(table, view);
    }
}

/// Returns the rules that refuse TCP to this host's targets and devices in an IP version that they
/// lack. Clients of services and published ports would get no ICMP error.
pub(super) fn missing_versions(table: &mut Table, view: &View) -> Vec<String> {
    let mut rules = Vec::new();
    for family @ Family { ip, .. } in Family::BOTH {
        let addresses = view.own_externals().filter_map(|endpoint| {
            let address = family.address(&view.plan, endpoint.ip);
            endpoint.lacks_version_of(address).then_some(address)
        });
        let addresses: Vec<IpAddr> = addresses.collect();
        if !addresses.is_empty() {
            let addresses = anonymous(addresses);
            rules.push(format!(
                "{ip} daddr {addresses} meta l4proto tcp counter reject with tcp reset"
            ));
        }
    }

    if !rules.is_empty() {
        refusals_return(table, "base_version_replies");
    }
    rules
}

/// Adds the chain that resets open connections to former targets, which can't do that themselves.
/// Connections that have moved to another gateway are translated before it.
pub(super) fn former_chain(table: &mut Table, view: &View, former: &[Ipv4Addr]) {
    if former.is_empty() {
        return;
    }

    address_sets(table, view, "base_former", former);
    let rules = both(|Family { ip, version, .. }| {
        format!(
            "{ip} daddr @base_former{version} tcp flags & (syn | rst) == 0 counter \
             reject with tcp reset"
        )
    });
    let hook = "filter hook prerouting priority filter";
    table.base_chain("base_former", hook, Policy::Accept, rules.into());
}

fn gateway_chains(table: &mut Table, view: &View) {
    let own: Vec<_> = view
        .own_externals()
        .filter(|e| e.is_outside())
        .map(|e| e.ip)
        .collect();
    address_sets(table, view, "base_own_targets", &own);

    let mut rules = Vec::new();
    for (family @ Family { ip, version, addr }, requested) in
        Family::BOTH.into_iter().zip(REQUESTED)
    {
        table.dynamic_set(
            requested,
            SetKind::Expiring(MAX_REQUESTED, None),
            &format!("{addr} . inet_service"),
        );
        let source = family.address(&view.plan, view.plan.dns4());
        rules.extend(rules![
            "{ip} daddr @base_own_targets{version} \
             update @{requested} {{ {ip} daddr . tcp dport timeout 10s }}",
            "{ip} daddr @base_own_targets{version} snat {ip} to {source}",
        ]);
    }
    table.base_chain(
        "base_to_target",
        "nat hook postrouting priority srcnat - 10",
        Policy::Accept,
        rules,
    );

    // Replies to outside clients return through the host that the client connected to, as those of
    // a container do.
    let mark = format!(
        "iifname \"{HOST_VETH_FAR}\" ct direction reply \
         meta mark set ct mark and {PEER_MARK_MASK:#x}"
    );
    table.base_chain(
        "base_from_target",
        "filter hook prerouting priority mangle",
        Policy::Accept,
        for_own(view, "saddr", &mark),
    );
}

fn is_gateway(view: &View) -> bool {
    view.own_externals().any(|e| e.is_outside())
}

/// Returns a rule for each IP version of this host's targets, if it has any. `end` is `saddr` or
/// `daddr`.
pub(super) fn for_own(view: &View, end: &str, rest: &str) -> Vec<String> {
    if !is_gateway(view) {
        return Vec::new();
    }

    both(|Family { ip, version, .. }| format!("{ip} {end} @base_own_targets{version} {rest}"))
        .into()
}

/// Returns rules for connections through a service. A failover is a translation too, but must not
/// connect networks.
pub(super) fn through_service(view: &View, rest: &str) -> Vec<String> {
    if view.outside_targets().next().is_none() {
        return rules!["ct status dnat {rest}"];
    }

    both(|Family { ip, version, .. }| {
        format!("ct status dnat ct original {ip} daddr != @base_targets{version} {rest}")
    })
    .into()
}

/// Adds the host's chain, which translates to the real addresses. Without one in a client's IP
/// version, it refuses the connection.
pub(super) fn host_chain(table: &mut Table, view: &View) {
    if !is_gateway(view) {
        return;
    }

    let translations = view.translations();
    let mut rules = rules!["iifname != \"{HOST_VETH}\" return"];
    for family @ Family { ip, version, addr } in Family::BOTH {
        let real = translations
            .iter()
            .filter(|(from, _)| Family::of(**from) == family)
            .map(|(from, to)| format!("{from} : {to}"));
        table.set(
            format!("base_real{version}"),
            SetKind::Map,
            format!("{addr} : {addr}"),
            real,
        );

        let own = anonymous(
            view.own_externals()
                .filter(|e| e.is_outside())
                .map(|e| family.address(&view.plan, e.ip)),
        );
        let source = family.address(&view.plan, view.plan.dns4());
        rules.extend(rules![
            "{ip} saddr {source} dnat {ip} to {ip} daddr map @base_real{version}",
            "{ip} daddr {own} reject with icmpx type host-unreachable",
        ]);
    }

    table.base_chain(
        "base_target",
        "nat hook prerouting priority dstnat - 5",
        Policy::Accept,
        rules,
    );
}
