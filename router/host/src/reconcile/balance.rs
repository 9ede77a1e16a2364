//! Balancing rules of this host for both namespaces. They are rebuilt only after a change: with a
//! thousand services, this takes longer than all the rest of a pass.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use weft_kernel::{Backend, Forwarded, Input};
use weft_lb::{Frontend, LbPlan, Moment, PreviousPlan, host_fragment, netns_fragment, service_map};
use weft_model::host::{Bypass, LocalFacts};
use weft_model::nftables::Table;
use weft_model::objects::Scheduler;
use weft_model::service_map::ServiceMap;
use weft_model::view::View;

use crate::core_thread::Clock;

/// The frontends with the scheduler `least-connections`.
pub(crate) type CountedFrontends = BTreeMap<Frontend, Arc<weft_lb::Balance>>;

/// The current plan and its rules.
pub(crate) struct Balance {
    /// The view and the facts from which the plan was made.
    view: Arc<View>,
    facts: LocalFacts,
    pub(crate) plan: Arc<LbPlan>,
    /// Backends to which connections from this host may be translated.
    pub(crate) backends: BTreeSet<Backend>,
    /// Rules for weft's network namespace.
    pub(crate) netns_rules: Table,
    /// Elements of the map from virtual addresses to backends.
    pub(crate) service_map: Arc<ServiceMap>,
    /// Rules for the host's table.
    pub(crate) host: Table,
    /// Some services that had their own chains are in the map from now on.
    pub(crate) takes_over: bool,
    /// Some connections may lead to backends that no longer exist.
    moves: bool,
}

impl Balance {
    /// Returns the published ports whose packets the host forwards, for each IP version.
    pub(super) fn forwarded(&self) -> Vec<Forwarded> {
        let plan = &self.plan;
        let mut found = Vec::new();
        for (published, front) in &plan.published {
            let vip6 = plan.ipv6.then(|| plan.plan.v6(front.vip).into());
            let vips = [IpAddr::from(front.vip)]
                .into_iter()
                .chain(vip6)
                .filter(|vip| {
                    published
                        .addr
                        .is_none_or(|at| !at.is_loopback() && at.is_ipv6() == vip.is_ipv6())
                });
            // A part of a range has the frontend of the whole range, and keeps its numbers.
            let nth = if front.is_range() {
                published.port - front.port
            } else {
                0
            };
            let backends = plan.services.get(front);
            for vip in vips {
                let port = Forwarded {
                    published: published.span(),
                    address: published.addr,
                    vip,
                    vip_port: front.port + nth,
                    target: backends.map_or(front.port, |backends| backends.target) + nth,
                    input: Input::Judged,
                };
                found.extend(self.by_input(&port));
            }
        }
        found
    }

    /// Splits a port into the parts that meet the rules for incoming traffic, and those that don't.
    fn by_input(&self, port: &Forwarded) -> Vec<Forwarded> {
        let part = |ports, input| Forwarded {
            input,
            ..port.part(ports)
        };
        if !self.plan.publishing.respects_firewall {
            return vec![part(port.published, Input::Bypassed)];
        }

        let bypassing = self.plan.bypassing.iter();
        let bypassing = bypassing.filter(|(place, _)| place.addr == port.address);
        let parts = bypassing.filter_map(|(place, bypass)| {
            let input = match bypass {
                Bypass::HostPort => Input::Bypassed,
                Bypass::Exception if port.vip.is_ipv4() => Input::Excepted,
                Bypass::Exception => return None,
            };
            Some(part(place.span().shared(&port.published)?, input))
        });
        let mut parts: Vec<Forwarded> = parts.collect();

        let others = parts.iter().map(|part| part.published).collect();
        let judged = port.published.without(others).into_iter();
        parts.extend(judged.map(|ports| part(ports, Input::Judged)));
        parts
    }

    /// A single backend needs no counts.
    pub(super) fn counted(&self) -> CountedFrontends {
        let frontends = self.plan.services.iter();
        frontends
            .filter(|(_, one)| one.scheduler == Scheduler::LeastConnections && one.shares.len() > 1)
            .map(|(at, one)| (*at, one.clone()))
            .collect()
    }

    /// Returns the plan for a view. `last` is reused if nothing has changed.
    pub(crate) fn of(view: &Arc<View>, facts: LocalFacts, last: Option<Self>) -> Self {
        let now = Moment {
            instant: Instant::now(),
            wall: Clock::wall(),
        };
        let last = match last {
            Some(last)
                if Arc::ptr_eq(&last.view, view)
                    && last.facts == facts
                    && !last.plan.is_due(now.instant) =>
            {
                return last;
            }
            outdated => outdated,
        };

        let before = last.as_ref().map(|last| PreviousPlan {
            plan: &last.plan,
            view: &last.view,
            local: &last.facts,
            now,
        });
        let plan = weft_lb::next_plan(view, &facts, before);
        let moves = last
            .as_ref()
            .is_none_or(|last| last.moves || weft_lb::may_move_flows(&last.plan, &plan));

        let view = view.clone();
        match last {
            Some(last) if *last.plan == plan => Self {
                view,
                facts,
                takes_over: false,
                ..last
            },
            last => Self {
                backends: backends(&plan),
                netns_rules: netns_fragment(&plan),
                takes_over: last.is_some_and(|last| last.hands_over(&plan)),
                service_map: Arc::new(service_map(&plan)),
                host: host_fragment(&plan),
                plan: Arc::new(plan),
                moves,
                view,
                facts,
            },
        }
    }

    /// Whether some services move from their own chains to the map.
    fn hands_over(&self, next: &LbPlan) -> bool {
        let mut chains = self.plan.chains();
        chains.any(|at| next.is_in_service_table(at))
    }

    /// Returns whether backends have changed since the last call.
    pub(crate) fn take_moves(&mut self) -> bool {
        std::mem::take(&mut self.moves)
    }
}

fn backends(plan: &LbPlan) -> BTreeSet<Backend> {
    let mut backends = BTreeSet::new();
    for (at, balance) in &plan.services {
        backends.extend(balance.reachable().map(|ip| Backend {
            ip,
            proto: at.proto,
            port: if at.is_range() { 0 } else { balance.target },
        }));
    }
    backends
}
