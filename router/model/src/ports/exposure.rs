//! Predicts where the internet can reach the ports of a new container, and from whom it takes them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::claims::claims_beside;
use super::{HostFacts, assign, newcomer, predicted};
use crate::Label;
use crate::objects::{Endpoint, PROJECT_LABEL, PUBLISH_LABEL, Span, service_of_container};
use crate::public::is_public;
use crate::view::View;

/// A container of a Compose project that is about to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExposureRequest {
    pub project: String,
    pub names: Vec<Label>,
    /// Its ports for all hosts, as in [`PUBLISH_LABEL`].
    pub ports: String,
}

impl ExposureRequest {
    fn container(&self, view: &View) -> Endpoint {
        let labels = [(PROJECT_LABEL, &self.project), (PUBLISH_LABEL, &self.ports)];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.clone()));
        newcomer(view, Some(&self.names), labels.into())
    }

    pub fn answer(&self, view: &View) -> Vec<Exposure> {
        exposures(view, &self.container(view))
    }

    /// Returns the ports that lead to another application on this host, and that the project does
    /// not publish here yet. A port at one address does not count
    /// against one at all addresses, because that is how users divide a port.
    pub fn taken(&self, view: &View) -> Vec<TakenPort> {
        let container = self.container(view);
        if container.published_ports().is_empty() {
            return Vec::new();
        }

        let table = predicted(view, view.me);
        let running = view
            .own_endpoints()
            .filter(|e| e.project() == Some(&self.project));
        let present: Vec<_> = running.flat_map(Endpoint::published_ports).collect();

        let taken = table.served().filter_map(|(place, claim)| {
            let mut wanted = container.published_ports().iter();
            let own = wanted.find(|own| {
                own.addr == claim.place.addr && own.span().meets(&place.span()).is_some()
            })?;
            // A container that keeps restarting has no names, and may be the project's own.
            let mut holders = claim.by.containers().iter();
            let is_other = present.iter().all(|old| old.span() != own.span())
                && !claim.by.service.selects(&container)
                && holders.any(|one| one.is_described() && one.project() != Some(&self.project));
            is_other.then(|| TakenPort {
                ports: own.span(),
                holder: claim.by.title(),
            })
        });
        let sorted: BTreeSet<TakenPort> = taken.collect();
        sorted.into_iter().collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TakenPort {
    pub ports: Span,
    /// The application that has them, such as `shop/web`.
    pub holder: String,
}

/// Ports that a container would open on another host with a public address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exposure {
    pub ports: Span,
    pub host: String,
    pub address: IpAddr,
    /// The address is that of a NAT. A cloud's NAT forwards all ports, and a home router none.
    pub is_nat: bool,
}

/// Leaves out ports that already lead to a replica of the container.
pub fn exposures(view: &View, container: &Endpoint) -> Vec<Exposure> {
    let service = service_of_container(container, view.plan.container_ports4());
    let claims = claims_beside(view, &service, container);

    let mut found = BTreeMap::new();
    let addresses = view.member_addresses().into_iter();
    for (address, node) in addresses.filter(|(ip, node)| is_public(*ip) && *node != view.me) {
        let Some(host) = view.member(&node) else {
            continue;
        };
        let mut facts = HostFacts::of(view, node);
        facts.closed.extend(view.closed_ports_of(node).cloned());
        let table = assign(&claims, &facts);

        for place in table.routes.keys() {
            let winner = table.at(address, place.proto, place.port);
            if let Some(claim) = winner.filter(|claim| std::ptr::eq(claim.by.service, &service)) {
                let ports = claim.place.span();
                found.entry((ports, &host.name)).or_insert(Exposure {
                    ports,
                    host: host.name.to_string(),
                    address,
                    is_nat: !host.host_addrs.contains(&address),
                });
            }
        }
    }
    found.into_values().collect()
}
