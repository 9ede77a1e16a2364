//! Rules for containers that connect to a published port of another host. That host sees only the
//! address of the client's host, so the client's host applies the rules of all backends.
//!
//! ```text
//! address of a member --> its ports (base_ports_…)
//!                     --> a check for each kind of backend (base_backend_…) --> accept
//! ```

use std::collections::{BTreeMap, BTreeSet};

use weft_model::admissions::Admissions;
use weft_model::layout::{HOST_VETH_FAR, VETH_PREFIX};
use weft_model::nftables::{Family, Table};
use weft_model::objects::{Endpoint, ForwardedPorts, Span};
use weft_model::ports::{HostFacts, PortTable, assign, claims};
use weft_model::reach::published_backends;
use weft_model::rules;
use weft_model::view::View;

use super::{TO_SERVER, hashed_chain, jump_map, ports, sorted};
use crate::filter::both;

/// Adds the chains and maps. Returns the rules for `base_forward`. There are none if no rule
/// concerns a published port.
pub(super) fn add(table: &mut Table, view: &View, admissions: &Admissions) -> Vec<String> {
    if !view.has_policy() && admissions.is_empty() {
        return Vec::new();
    }

    let mut chains = Table::default();
    let claims = claims(view);
    let table_of = |node| assign(&claims, &HostFacts::of(view, node));
    // Unless services compete for a port, hosts differ only in the ports that stay on them.
    let is_contested = !table_of(view.me).refused.is_empty() || !view.reservations.is_empty();
    let special = claims.iter().filter_map(|claim| claim.by.only_hosts());
    let special: BTreeSet<_> = special.flatten().collect();

    let mut by_node = BTreeMap::new();
    let mut jumps = Vec::new();
    for (ip, node) in view.member_addresses() {
        let key = (is_contested || special.contains(&node)).then_some(node);
        let chain = by_node
            .entry(key)
            .or_insert_with(|| ports_chain(&mut chains, view, admissions, &table_of(node)));
        if let Some(chain) = chain {
            jumps.push((ip, chain.clone()));
        }
    }
    if jumps.is_empty() {
        return Vec::new();
    }

    table.add(chains);
    for family in Family::BOTH {
        let jumps = jumps.iter().filter(|(ip, _)| Family::of(*ip) == family);
        jump_map(table, "base_ports", family, jumps.map(|(ip, to)| (*ip, to)));
    }

    let devices = format!("oifname \"{HOST_VETH_FAR}\" iifname \"{VETH_PREFIX}*\"");
    both(|Family { ip, version, .. }| format!("{devices} {ip} daddr vmap @base_ports{version}"))
        .into()
}

/// Returns the chain for the ports of one host, or `None` if no rule concerns any of them.
fn ports_chain(
    chains: &mut Table,
    view: &View,
    admissions: &Admissions,
    table: &PortTable<'_>,
) -> Option<String> {
    let mut places: Vec<_> = table.routes.iter().collect();
    // Ports at one address come first.
    places.sort_by_key(|(place, _)| place.addr.is_none());

    let mut rules = Vec::new();
    let mut is_concerned = false;
    for (place, claim) in places {
        let checks = claim.iter().flat_map(|claim| {
            let backends = published_backends(view, claim.by.service).into_iter();
            backends.map(|backend| check(view, admissions, backend, &claim.forwarded))
        });
        let checks: BTreeSet<Option<Vec<String>>> = checks.collect();
        let verdict = if checks.iter().all(Option::is_none) {
            "return".to_owned()
        } else {
            is_concerned = true;
            let jumps = checks.into_iter().map(|check| {
                let check = check.unwrap_or_else(|| backend_rules(false, false, Vec::new()));
                format!("jump {}", hashed_chain(chains, "base_backend", check))
            });
            let jumps = rules![jumps, "accept"];
            format!("goto {}", hashed_chain(chains, "base_port", jumps))
        };

        let address = place
            .addr
            .map(|ip| format!("{} daddr {ip} ", Family::of(ip).ip));
        let ports = ports(Some(place.span()), "dport");
        rules.push(format!("{}{ports}{verdict}", address.unwrap_or_default()));
    }

    if !is_concerned {
        return None;
    }
    Some(hashed_chain(chains, "base_ports", rules))
}

/// Returns the rules that let only the backend's clients return. `None` if it has neither a policy
/// nor a rule.
fn check(
    view: &View,
    admissions: &Admissions,
    backend: &Endpoint,
    forwarded: &ForwardedPorts,
) -> Option<Vec<String>> {
    let target = Span::new(forwarded.proto, forwarded.target, forwarded.count);
    let own = admissions.get(&backend.ip).into_iter().flatten();
    let own = own.filter(|one| one.ports.is_none_or(|ports| ports.meets(&target).is_some()));
    let admitted = sorted(own.map(|admission| {
        // A range keeps its numbers. A single port may have another one on the host.
        let ports = if forwarded.count > 1 {
            admission.ports
        } else {
            None
        };
        both(|family| TO_SERVER.matching(family, ports, &admission.from) + " return")
    }));

    let mut networks = view.networks.iter();
    let has_policy = networks.any(|network| network.has_policy() && network.contains(backend.ip));
    let is_closed = view.closed_network(backend.ip).is_some();
    (has_policy || !admitted.is_empty()).then(|| backend_rules(has_policy, is_closed, admitted))
}

fn backend_rules(has_policy: bool, is_closed: bool, admitted: Vec<String>) -> Vec<String> {
    let mut rules = Vec::new();
    if !has_policy {
        rules.extend(both(|Family { ip, version, .. }| {
            format!("{ip} saddr != @base_guarded{version} return")
        }));
    }
    rules.extend(admitted);
    rules.push("jump base_unruled".to_owned());
    if is_closed {
        rules.push("goto base_refused".to_owned());
    }
    rules
}
