//! Session affinity: clients return to the backend that they used before. The hash over the
//! client's address alone gives the same backend on every host. After backends were added or
//! removed, each host remembers which backend a client had.
//!
//! Each backend has a set of clients, which the kernel fills and expires by itself. A client in a
//! set goes to that backend without using the hash. While a backend gets no new connections,
//! only those of its clients that connect move to another one.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use weft_model::nftables::{Family, SetKind, Table};

use super::{backend_chain, dnat, families, slots, underscored};
use crate::balance::Balance;
use crate::frontend::Frontend;
use crate::plan::LbPlan;
use crate::scheduler::Pick;

/// Maximum number of remembered clients per backend. Further clients are assigned by the hash
/// alone.
const MAX_CLIENTS: u32 = 65_535;

/// Returns the name of the set with a backend's clients. All ports of a service share it.
fn client_set(family: u8, vip: Ipv4Addr, backend: Ipv4Addr) -> String {
    format!(
        "lb_had{family}_{}_by_{}",
        underscored(vip),
        underscored(backend)
    )
}

/// Adds the sets of all backends. Timeouts are in the rules, so that a changed timeout does not
/// replace the sets.
pub(super) fn client_sets(plan: &LbPlan, table: &mut Table) {
    for (at, balance) in &plan.services {
        for backend in &balance.remembered {
            for Family { version, addr, .. } in families(plan) {
                let name = client_set(version, at.vip, *backend);
                table.dynamic_set(&name, SetKind::Remembered(MAX_CLIENTS), addr);
            }
        }
    }
}

/// Returns the rules for the port of a VIP, and adds a chain for each of its backends.
pub(super) fn balance_rules(
    plan: &LbPlan,
    at: &Frontend,
    balance: &Balance,
    secs: u32,
    table: &mut Table,
) -> Vec<String> {
    let backends: BTreeSet<Ipv4Addr> = balance.chosen().collect();
    let port = (!at.is_range()).then_some(balance.target);
    for backend in &backends {
        let rules = families(plan).flat_map(|family @ Family { ip, version, .. }| {
            let set = client_set(version, at.vip, *backend);
            let update = format!("update @{set} {{ {ip} saddr timeout {secs}s }}");
            [
                update,
                dnat(family.address(&plan.plan, *backend), at.proto, port),
            ]
        });
        table.chain(backend_chain(at, *backend), rules.collect());
    }

    let mut rules = Vec::new();
    for Family { ip, version, .. } in families(plan) {
        rules.extend(balance.remembered.difference(&backends).map(|backend| {
            let set = client_set(version, at.vip, *backend);
            format!("{ip} saddr @{set} delete @{set} {{ {ip} saddr }}")
        }));
        rules.extend(backends.iter().map(|backend| {
            let set = client_set(version, at.vip, *backend);
            format!("{ip} saddr @{set} goto {}", backend_chain(at, *backend))
        }));
    }
    let Pick::Hash(hash) = balance.schedule.pick;
    rules.extend(slots::dispatch(plan, at, &balance.schedule.slots, hash));
    rules
}
