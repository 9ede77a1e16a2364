//! Decides where this host sends the connections to one frontend.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use weft_model::Proto;
use weft_model::host::{BackendAddr, LocalFacts};
use weft_model::objects::{Endpoint, ForwardedPorts, NetworkView, Service};
use weft_model::view::{BackendPort, View};

use crate::frontend::Frontend;
use crate::scheduler::{self, Pool, Schedule};
use crate::shares;

/// The backends of a [`Frontend`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Balance {
    /// Port of the backends. Ranges keep the port number.
    pub target: u16,
    /// Backends sorted by address, with their shares.
    pub shares: Vec<(Ipv4Addr, u16)>,
    pub schedule: Schedule,
    /// How long a client returns to the same backend. `None` without session affinity.
    pub affinity_secs: Option<u32>,
    /// With affinity: all backends whose clients are remembered, also those of silent hosts.
    pub remembered: BTreeSet<Ipv4Addr>,
    /// Backends that get no new connections now, but can get them at any moment.
    pub standby: BTreeSet<Ipv4Addr>,
    /// Backends on standby that keep their UDP flows.
    pub finishing: BTreeSet<Ipv4Addr>,
    /// A refused TCP connection gets another backend.
    pub can_retry: bool,
    /// Ports of a range at which a backend has just refused a connection.
    pub exceptions: BTreeMap<u16, Balance>,
    /// The only clients that may use the frontend. `None` for all.
    pub clients: Option<Vec<Ipv4Net>>,
}

impl Balance {
    pub(crate) fn chosen(&self) -> impl Iterator<Item = Ipv4Addr> + '_ {
        self.shares.iter().map(|(ip, _)| *ip)
    }

    /// Returns the chosen backends and those on standby.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = Ipv4Addr> + '_ {
        self.chosen().chain(self.standby.iter().copied())
    }
}

/// The inputs for the frontends of one service.
#[derive(Clone, Copy)]
pub(crate) struct Balancer<'a> {
    pub(crate) view: &'a View,
    pub(crate) local: &'a LocalFacts,
    pub(crate) service: &'a Service,
}

impl Balancer<'_> {
    /// Returns `None` without a backend. The table of `known` is reused if it still fits.
    pub(crate) fn balance(
        self,
        at: Frontend,
        forwarded: ForwardedPorts,
        known: Option<&Balance>,
    ) -> Option<Balance> {
        let port = BackendPort::of(forwarded);
        let mut balance = self.at_port(at, forwarded.target, port, known)?;
        if port != BackendPort::TcpRange {
            return Some(balance);
        }

        for refusing in &self.local.retries.refusing {
            let number = refusing.port();
            if at.span().has(Proto::Tcp, number)
                && !balance.exceptions.contains_key(&number)
                && balance.candidates().any(|ip| ip == *refusing.ip())
                && let Some(exception) = self.at_port(at, number, BackendPort::Tcp(number), None)
            {
                balance.exceptions.insert(number, exception);
            }
        }
        Some(balance)
    }

    fn at_port(
        self,
        at: Frontend,
        target: u16,
        port: BackendPort,
        known: Option<&Balance>,
    ) -> Option<Balance> {
        let Self {
            view,
            local,
            service,
        } = self;
        let is_refusing = |endpoint: &Endpoint| {
            let backend = BackendAddr::new(endpoint.ip, target);
            port == BackendPort::Tcp(target) && local.retries.refusing.contains(&backend)
        };
        let backends = view.backends_at(service, port, is_refusing);
        let shares = shares::shares(view, local, service, &backends.chosen);
        if shares.is_empty() {
            return None;
        }

        let has_share = |e: &&&Endpoint| shares.binary_search_by_key(&e.ip, |(ip, _)| *ip).is_ok();
        let all = backends.chosen.iter().chain(&backends.standby);
        let standby = all.filter(|e| !has_share(e));
        let finishing = standby
            .clone()
            .filter(|e| port == BackendPort::Udp && view.is_finishing(e));

        let affinity_secs = service.affinity_secs();
        let with_same_table = known.filter(|known| {
            known.shares == shares && known.affinity_secs.is_some() == affinity_secs.is_some()
        });
        let schedule = match with_same_table {
            Some(known) => known.schedule.clone(),
            None => scheduler::hash::schedule(Pool {
                at,
                shares: &shares,
                has_affinity: affinity_secs.is_some(),
            }),
        };
        let remembered = affinity_secs.iter().flat_map(|_| view.selected(service));
        Some(Balance {
            remembered: remembered.map(|e| e.ip).collect(),
            target,
            schedule,
            affinity_secs,
            finishing: finishing.map(|e| e.ip).collect(),
            standby: standby.map(|e| e.ip).collect(),
            can_retry: port != BackendPort::Udp && backends.can_retry,
            exceptions: BTreeMap::new(),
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
