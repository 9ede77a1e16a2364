//! Session affinity: clients return to the backend that they used before. The hash over the
//! client's address alone gives the same backend on every host. After backends were added or
//! removed, each host remembers which backend a client had.
//!
//! Each backend has a set of clients, which the kernel fills and expires by itself. A client in a
//! set goes to that backend without using the hash. When a backend gets no more connections, its
//! set is removed, and its clients are distributed over the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use weft_model::nftables::{Family, SetKind, Table, anonymous};

use super::{HASH_SEED, dnat, families, name};
use crate::plan::{Balance, Frontend, LbPlan};

/// Maximum number of remembered clients per backend. Further clients are assigned by the hash
/// alone.
const MAX: u32 = 65_535;

/// Returns the name of the set with a backend's clients. All ports of a service share it.
fn memory(family: u8, vip: Ipv4Addr, backend: Ipv4Addr) -> String {
    let text = |ip: Ipv4Addr| ip.octets().map(|octet| octet.to_string()).join("_");
    format!("lb_had{family}_{}_by_{}", text(vip), text(backend))
}

/// Adds all of these sets. Timeouts are in the rules, so that a changed timeout does not replace
/// the sets.
pub(super) fn memories(plan: &LbPlan, table: &mut Table) {
    let mut had: BTreeMap<Ipv4Addr, BTreeSet<Ipv4Addr>> = BTreeMap::new();
    let lasting = plan
        .services
        .iter()
        .filter(|(_, balance)| balance.affinity_secs.is_some());
    for (at, balance) in lasting {
        had.entry(at.vip).or_default().extend(balance.table.iter());
    }
    for (vip, backends) in had {
        for backend in backends {
            for Family { version, addr, .. } in families(plan) {
                let name = memory(version, vip, backend);
                table.dynamic_set(&name, SetKind::Expiring(MAX, None), addr);
            }
        }
    }
}

/// Adds one chain for the port of a VIP, and one for each of its backends.
pub(super) fn balance_chains(
    plan: &LbPlan,
    at: &Frontend,
    balance: &Balance,
    secs: u32,
    table: &mut Table,
) {
    let own = name(at);
    let backends: BTreeSet<Ipv4Addr> = balance.table.iter().copied().collect();
    let to = |backend: Ipv4Addr| {
        let [a, b, c, d] = backend.octets();
        format!("{own}_to_{a}_{b}_{c}_{d}")
    };
    let port = (!at.is_range()).then_some(balance.target);
    for backend in &backends {
        let rules = families(plan).flat_map(|family @ Family { ip, version, .. }| {
            let set = memory(version, at.vip, *backend);
            let update = format!("update @{set} {{ {ip} saddr timeout {secs}s }}");
            [
                update,
                dnat(family.address(&plan.plan, *backend), at.proto, port),
            ]
        });
        table.chain(to(*backend), rules.collect());
    }
    let slots = balance.table.iter().enumerate();
    let slots = anonymous(slots.map(|(slot, ip)| format!("{slot} : goto {}", to(*ip))));
    let size = balance.table.len();
    let mut rules = Vec::new();
    for Family { ip, version, .. } in families(plan) {
        rules.extend(backends.iter().map(|backend| {
            let set = memory(version, at.vip, *backend);
            format!("{ip} saddr @{set} goto {}", to(*backend))
        }));
        rules.push(format!(
            "meta nfproto ipv{version} jhash {ip} saddr mod {size} seed {HASH_SEED:#x} vmap {slots}"
        ));
    }
    table.chain(&own, rules);
}
