//! Session affinity: each host sends a client to the backend that it used before. The scheduler
//! assigns only new clients.
//!
//! Each backend has a set of clients, which the kernel fills and expires by itself. A client in a
//! set goes to that backend without the scheduler. While a backend gets no new connections,
//! only those of its clients that connect move to another one.

use std::net::Ipv4Addr;

use weft_model::nftables::{Family, SetKind, Table};

use super::{backend_chain, families, underscored};
use crate::balance::Balance;
use crate::frontend::Frontend;
use crate::plan::LbPlan;

/// Maximum number of remembered clients per backend. Further clients are assigned by the
/// scheduler alone.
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

/// Returns the rules that add a client to a backend's set.
pub(super) fn remember(
    plan: &LbPlan,
    at: &Frontend,
    balance: &Balance,
    backend: Ipv4Addr,
) -> Vec<String> {
    let rules = families(plan).filter_map(|Family { ip, version, .. }| {
        let secs = balance.affinity_secs?;
        let set = client_set(version, at.vip, backend);
        Some(format!("update @{set} {{ {ip} saddr timeout {secs}s }}"))
    });
    rules.collect()
}

/// Returns the rules that send a remembered client to its backend, or forget it if that backend
/// gets no connections.
pub(super) fn recall(plan: &LbPlan, at: &Frontend, balance: &Balance) -> Vec<String> {
    let remembered = balance.remembered.iter();
    let (chosen, others): (Vec<Ipv4Addr>, Vec<Ipv4Addr>) =
        remembered.partition(|ip| balance.is_chosen(**ip));

    let mut rules = Vec::new();
    for Family { ip, version, .. } in families(plan) {
        rules.extend(others.iter().map(|backend| {
            let set = client_set(version, at.vip, *backend);
            format!("{ip} saddr @{set} delete @{set} {{ {ip} saddr }}")
        }));
        rules.extend(chosen.iter().map(|backend| {
            let set = client_set(version, at.vip, *backend);
            format!("{ip} saddr @{set} goto {}", backend_chain(at, *backend))
        }));
    }
    rules
}
