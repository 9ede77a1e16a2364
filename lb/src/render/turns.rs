//! The rules that pick slots in turn. Each `numgen` has its own counter, which begins at 0 whenever
//! its chain is rewritten.
//!
//! At a published port with local backends, the host goes through all slots. It leaves the turns of
//! other hosts' backends to the VIP, which goes through only those for such a client.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use weft_model::layout::HOST_VETH_FAR;
use weft_model::nftables::Table;
use weft_model::objects::Scheduler;
use weft_model::rules;

use super::slots::verdicts;
use super::{backend_chain, dnat, name};
use crate::balance::Balance;
use crate::frontend::Frontend;
use crate::plan::LbPlan;
use crate::scheduler::least_connections::CatchUp;

pub type CatchUps = BTreeMap<Frontend, CatchUp>;

/// A modulus with which a counter does not return to 0 in practice.
const ENDLESS: i32 = i32::MAX;

/// The backends that share a counter.
#[derive(Clone, Copy)]
enum Round {
    All,
    Remote,
}

impl Round {
    fn chain(self, at: &Frontend) -> String {
        match self {
            Self::All => format!("{}_all", name(at)),
            Self::Remote => format!("{}_remote", name(at)),
        }
    }

    fn catch_up_chain(self, at: &Frontend) -> String {
        format!("{}_first", self.chain(at))
    }

    fn select(self, plan: &LbPlan, at: &Frontend, slots: &[Ipv4Addr]) -> Vec<Ipv4Addr> {
        let has = |ip: &Ipv4Addr| match self {
            Self::All => true,
            Self::Remote => plan.direct.contains(at) && !plan.local.contains(ip),
        };
        slots.iter().copied().filter(has).collect()
    }

    /// Adds its chains, and returns the first one. Returns `None` if it has no backend.
    fn add(
        self,
        plan: &LbPlan,
        at: &Frontend,
        balance: &Balance,
        table: &mut Table,
    ) -> Option<String> {
        let slots = self.select(plan, at, &balance.schedule.slots);
        if slots.is_empty() {
            return None;
        }

        let mut rules = Vec::new();
        if balance.scheduler == Scheduler::LeastConnections {
            table.chain(self.catch_up_chain(at), Vec::new());
            rules.push(format!("jump {}", self.catch_up_chain(at)));
        }
        rules.push(format!(
            "numgen inc mod {} vmap {}",
            slots.len(),
            verdicts(at, &slots)
        ));
        table.chain(self.chain(at), rules);
        Some(self.chain(at))
    }

    /// The list can be older than the plan.
    fn catch_up(self, plan: &LbPlan, at: &Frontend, list: &CatchUp, table: &mut Table) {
        let balance = plan.services.get(at);
        let balance = balance.filter(|one| one.scheduler == Scheduler::LeastConnections);
        let mut turns = self.select(plan, at, &list.turns);
        turns.retain(|ip| balance.is_some_and(|one| one.is_chosen(*ip)));

        if !turns.is_empty() {
            let verdicts = verdicts(at, &turns);
            let sent = list.sent;
            let rules = rules!["numgen inc mod {ENDLESS} vmap {verdicts} comment \"after {sent}\""];
            table.chain(self.catch_up_chain(at), rules);
        }
    }
}

/// Returns the last rules of a frontend's chain.
pub(super) fn in_netns(
    plan: &LbPlan,
    at: &Frontend,
    balance: &Balance,
    table: &mut Table,
) -> Vec<String> {
    let from_outside = format!(
        "iifname \"{HOST_VETH_FAR}\" ip saddr != {}",
        plan.plan.range
    );
    let remote = Round::Remote.add(plan, at, balance, table);
    let all = Round::All.add(plan, at, balance, table);
    rules![
        remote.map(|chain| format!("{from_outside} goto {chain}")),
        all.map(|chain| format!("goto {chain}")),
    ]
}

/// Returns the rules for a frontend in [`LbPlan::direct`].
pub(super) fn on_host(
    plan: &LbPlan,
    at: &Frontend,
    balance: &Balance,
    table: &mut Table,
) -> Vec<String> {
    for backend in balance.chosen() {
        let rule = match plan.local.contains(&backend) {
            true => dnat(backend.into(), at.proto, Some(balance.target)),
            false => dnat(at.vip.into(), at.proto, Some(at.port)),
        };
        table.chain(backend_chain(at, backend), vec![rule]);
    }

    let all = Round::All.add(plan, at, balance, table);
    rules![all.map(|chain| format!("meta nfproto ipv4 goto {chain}"))]
}

/// Returns the chains that replace empty ones of [`netns_fragment`](crate::netns_fragment). They
/// change too often to be a part of the plan.
pub fn netns_catch_ups(plan: &LbPlan, lists: &CatchUps) -> Table {
    let mut table = Table::default();
    for (at, list) in lists {
        Round::All.catch_up(plan, at, list, &mut table);
        Round::Remote.catch_up(plan, at, list, &mut table);
    }
    table
}

/// The same for [`host_fragment`](crate::host_fragment).
pub fn host_catch_ups(plan: &LbPlan, lists: &CatchUps) -> Table {
    let mut table = Table::default();
    for (at, list) in lists.iter().filter(|(at, _)| plan.direct.contains(at)) {
        Round::All.catch_up(plan, at, list, &mut table);
    }
    table
}
