//! Decides which backends keep their open connections. Ending a connection to a host that is down
//! helps the client only if another backend can take over.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use weft_model::view::View;

/// The addresses that open connections may be forwarded to.
#[derive(Debug, Default)]
pub struct Destinations {
    /// Endpoints of hosts that are up, whether or not they get new connections.
    existing: BTreeSet<Ipv4Addr>,
    /// Endpoints of hosts that have just gone down.
    awaited: BTreeSet<Ipv4Addr>,
    /// VIPs with a backend that can take over. Empty while no endpoint is awaited.
    served: BTreeSet<Ipv4Addr>,
    /// Awaited endpoints that have a substitute without a service: containers that publish ports
    /// themselves, and outside targets.
    replaced: BTreeSet<Ipv4Addr>,
    /// VIP and backend, where the service refuses unready backends and another one is ready.
    pub(crate) demoted: BTreeSet<(Ipv4Addr, Ipv4Addr)>,
}

impl Destinations {
    pub fn of(view: &View) -> Self {
        let existing = view.endpoints.iter().map(|e| e.ip).collect();
        if view.awaited.is_empty() {
            return Self {
                existing,
                demoted: demoted(view),
                ..Self::default()
            };
        }

        let served = view.services.iter().filter(|s| view.can_take_over(s));
        let replicas = view
            .container_ports
            .iter()
            .filter(|ports| view.can_take_over(ports))
            .flat_map(|ports| view.awaited.iter().filter(|e| ports.selects(e)));
        let mut targets = view.failovers();
        targets.retain(|_, substitute| view.is_within_reach(substitute));

        Self {
            existing,
            awaited: view.awaited.iter().map(|e| e.ip).collect(),
            served: served.map(|service| service.vip).collect(),
            replaced: replicas.map(|e| e.ip).chain(targets.into_keys()).collect(),
            demoted: demoted(view),
        }
    }

    /// Whether a connection that was kept with `before` may have to end now.
    pub fn may_end_flows(&self, before: &Self) -> bool {
        let mut no_longer_awaited = before.awaited.difference(&self.awaited);
        no_longer_awaited.any(|ip| !self.exists(*ip))
            || !before.existing.is_subset(&self.existing)
            || !self.served.is_subset(&before.served)
            || !self.replaced.is_subset(&before.replaced)
            || !self.demoted.is_subset(&before.demoted)
    }

    pub(crate) fn exists(&self, ip: Ipv4Addr) -> bool {
        self.existing.contains(&ip)
    }

    pub(crate) fn is_demoted(&self, vip: Ipv4Addr, backend: Ipv4Addr) -> bool {
        self.demoted.contains(&(vip, backend))
    }

    /// Whether a flow waits for the host of its backend. `service` is the VIP of the service that
    /// the client connected to, if any.
    pub(crate) fn awaits(&self, backend: Ipv4Addr, service: Option<Ipv4Addr>) -> bool {
        let has_substitute = match service {
            Some(vip) => self.served.contains(&vip),
            None => self.replaced.contains(&backend),
        };
        self.awaited.contains(&backend) && !has_substitute
    }
}

/// Returns the failing backends of services whose check selects a leader. A pool of connections
/// would otherwise stay with the former leader.
fn demoted(view: &View) -> BTreeSet<(Ipv4Addr, Ipv4Addr)> {
    let mut demoted = BTreeSet::new();
    for service in &view.services {
        if service.refuses_unready() && view.can_take_over(service) {
            let backends = view.selected(service).into_iter();
            let failing = backends.filter(|e| view.has_failed_check(service, e));
            demoted.extend(failing.map(|e| (service.vip, e.ip)));
        }
    }
    demoted
}
