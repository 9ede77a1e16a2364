//! Decides where this host sends the connections to one frontend.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;
use weft_model::host::{BackendAddr, LocalFacts};
use weft_model::objects::{Condition, Endpoint, ForwardedPorts, NetworkView, Scheduler, Service};
use weft_model::view::{BackendPort, View};

use crate::frontend::Frontend;
use crate::scheduler::{self, Pool, Schedule};
use crate::shares;
use crate::slow_start::{Moment, SlowStart};

/// The backends of a [`Frontend`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Balance {
    /// Port of the backends. Ranges keep the port number.
    pub target: u16,
    /// Backends sorted by address, with their shares.
    pub shares: Vec<(Ipv4Addr, u16)>,
    pub scheduler: Scheduler,
    pub schedule: Schedule,
    pub(crate) slow_start: Option<SlowStart>,
    /// How long a client returns to the same backend. `None` without session affinity.
    pub affinity_secs: Option<u32>,
    /// With affinity: all backends whose clients are remembered, also those of silent hosts.
    pub remembered: BTreeSet<Ipv4Addr>,
    /// Backends that get no new connections now, but can get them at any moment.
    pub standby: BTreeSet<Ipv4Addr>,
    /// Backends on standby that keep their UDP flows.
    pub finishing: BTreeSet<Ipv4Addr>,
    /// Backends for a TCP connection that no chosen one accepts, in groups of equal rank, the best
    /// first.
    pub fallbacks: Vec<Vec<Ipv4Addr>>,
    /// See [`weft_model::view::Backends::unwell`].
    pub unwell: BTreeSet<Ipv4Addr>,
    /// The only clients that may use the frontend. `None` for all.
    pub clients: Option<Vec<Ipv4Net>>,
}

impl Balance {
    pub(crate) fn chosen(&self) -> impl Iterator<Item = Ipv4Addr> + '_ {
        self.shares.iter().map(|(ip, _)| *ip)
    }

    pub(crate) fn is_chosen(&self, backend: Ipv4Addr) -> bool {
        self.shares
            .binary_search_by_key(&backend, |(ip, _)| *ip)
            .is_ok()
    }

    /// Returns the chosen backends and those on standby.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = Ipv4Addr> + '_ {
        self.chosen().chain(self.standby.iter().copied())
    }

    /// Returns the backends that a new connection can reach, at once or by a retry.
    pub fn reachable(&self) -> impl Iterator<Item = Ipv4Addr> + '_ {
        self.chosen()
            .chain(self.fallbacks.iter().flatten().copied())
    }

    pub(crate) fn keeps_clients(&self) -> bool {
        keeps_clients(self.scheduler, self.affinity_secs)
    }
}

/// Whether all connections of a client belong together.
fn keeps_clients(scheduler: Scheduler, affinity_secs: Option<u32>) -> bool {
    affinity_secs.is_some() || scheduler == Scheduler::Source
}

/// The inputs for the frontends of one service.
#[derive(Clone, Copy)]
pub(crate) struct Balancer<'a> {
    pub(crate) view: &'a View,
    pub(crate) local: &'a LocalFacts,
    pub(crate) service: &'a Service,
    /// `None` in a daemon's first plan.
    pub(crate) now: Option<Moment>,
}

impl Balancer<'_> {
    /// Returns `None` without a backend. The table of `known` is reused if it still fits.
    pub(crate) fn balance(
        self,
        at: Frontend,
        forwarded: ForwardedPorts,
        known: Option<&Balance>,
    ) -> Option<Balance> {
        let target = forwarded.target;
        let port = BackendPort::of(forwarded);
        let Self {
            view,
            local,
            service,
            now,
        } = self;
        let selected = view.selected(service);
        let settings = service.scheduling(&selected);
        let affinity_secs = service.affinity_secs();
        let scheduler = match settings.scheduler.unwrap_or_default() {
            // A new backend must not take the clients of others.
            Scheduler::Hash if affinity_secs.is_some() => Scheduler::Source,
            scheduler => scheduler,
        };

        let is_suspected = |endpoint: &Endpoint| {
            let backend = BackendAddr::new(endpoint.ip, target);
            let has_failed =
                port == BackendPort::Tcp(target) && local.retries.suspected.contains(&backend);
            let is_lossy = port != BackendPort::Udp && view.lossy.contains(&endpoint.node);
            (has_failed || is_lossy) && !keeps_clients(scheduler, affinity_secs)
        };
        let backends = view.backends_at(service, port, is_suspected);
        let mut shares = shares::shares(view, local, service, &backends.chosen);
        if shares.is_empty() {
            return None;
        }

        // A moment of silence or suspicion does not make a backend new. Nor does a closed port
        // other than this one keep it from getting warm.
        let is_warming = |e: &&Endpoint| match view.health_of(service, e).result.condition {
            Condition::Ready => true,
            Condition::Failing => {
                backends.chosen.contains(e) && !e.health().listeners.lacks(target)
            }
            _ => false,
        };
        let slow_start = settings.slow_start_secs.map(|secs| {
            let ready = selected.iter().copied().filter(is_warming);
            let before = known.and_then(|known| known.slow_start.as_ref());
            SlowStart::apply(
                &mut shares,
                ready,
                Duration::from_secs(secs.into()),
                before,
                now,
            )
        });

        let has_share = |e: &&&Endpoint| shares.binary_search_by_key(&e.ip, |(ip, _)| *ip).is_ok();
        let all = backends.chosen.iter().chain(&backends.standby);
        let standby = all.filter(|e| !has_share(e));
        let finishing = standby
            .clone()
            .filter(|e| port == BackendPort::Udp && view.is_finishing(e));

        let ranks = [&backends.chosen].into_iter().chain(&backends.fallbacks);
        let fallbacks = ranks.map(|rank| {
            let unused = rank
                .iter()
                .filter(|e| !has_share(e) && service.weight(e) > 0);
            unused.map(|e| e.ip).collect::<Vec<_>>()
        });
        let fallbacks = fallbacks
            .filter(|rank| port != BackendPort::Udp && !rank.is_empty())
            .collect();

        let with_same_table = known.filter(|known| {
            known.shares == shares
                && known.scheduler == scheduler
                && known.affinity_secs.is_some() == affinity_secs.is_some()
        });
        let schedule = match with_same_table {
            Some(known) => known.schedule.clone(),
            None => scheduler::schedule(
                scheduler,
                Pool {
                    host: view.me,
                    at,
                    shares: &shares,
                    has_affinity: affinity_secs.is_some(),
                },
            ),
        };
        let remembered = affinity_secs.iter().flat_map(|_| &selected);
        Some(Balance {
            remembered: remembered.map(|e| e.ip).collect(),
            target,
            scheduler,
            schedule,
            slow_start,
            affinity_secs,
            finishing: finishing.map(|e| e.ip).collect(),
            standby: standby.map(|e| e.ip).collect(),
            fallbacks,
            unwell: backends.unwell.iter().map(|e| e.ip).collect(),
            clients: self.clients(),
            shares,
        })
    }

    /// The virtual IP of a project is for the clients that reach its backends directly: the
    /// containers of one network, and this host.
    fn clients(self) -> Option<Vec<Ipv4Net>> {
        let network = self.view.network(self.service.spec.project_vip()?.network);
        let blocks = network.into_iter().flat_map(NetworkView::blocks);
        let clients = blocks.chain(self.local.host_ip.map(Ipv4Net::from));
        Some(Ipv4Net::aggregate(&clients.collect()))
    }
}
