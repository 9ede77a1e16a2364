//! Decides where the published ports of Docker's containers open. No I/O.
//!
//! A container gets its scope when it first is in one of weft's networks. Later changes of the
//! engine's settings or of the project's files never widen it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};
use weft_core::store::{Batch, Stored, Table};
use weft_model::objects::{ContainerPorts, Endpoint, Span};
use weft_model::{EndpointId, Label};

use super::messages::PortBinding;
use super::ports;
use super::state::{json_row, read_rows};
use crate::engine::summary::Summary;
use crate::warning::stack::StackWarning;

/// Key of the row with the engine's default. The engine starts containers before it answers
/// requests, so the default must be stored.
const ENGINE: &str = "";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Scope {
    /// Address for the ports that name none. `None` for all addresses.
    pub(super) address: Option<IpAddr>,
    /// Ports of the container that only its own host publishes.
    pub(super) local: BTreeSet<Span>,
}

impl Scope {
    /// Returns a scope that opens nothing to other machines which one of the two keeps closed.
    pub(super) fn intersection(mut self, other: Self) -> Self {
        self.address = match (self.address, other.address) {
            (Some(own), Some(other)) if own != other => Some(Ipv4Addr::LOCALHOST.into()),
            (own, other) => own.or(other),
        };
        self.local.extend(other.local);
        self
    }

    pub(super) fn publish(&self, ports: &[ContainerPorts], endpoint: &mut Endpoint) {
        endpoint.set_published_ports(ports);
        endpoint.set_local_ports(&ports::local(ports, &self.local));
    }
}

/// The ports of one request of the engine.
#[derive(Debug)]
pub(super) struct RequestedPorts {
    /// Each port, and whether the user left its address out.
    ports: Vec<(ContainerPorts, bool)>,
}

impl RequestedPorts {
    /// `ports` has one entry for each binding.
    pub(super) fn new(bindings: &[PortBinding], ports: Vec<ContainerPorts>) -> Self {
        let lacks_address = bindings.iter().map(|binding| binding.host_ip.is_empty());
        Self {
            ports: ports.into_iter().zip(lacks_address).collect(),
        }
    }

    pub(super) fn within(&self, scope: &Scope) -> Vec<ContainerPorts> {
        let ports = self
            .ports
            .iter()
            .map(|&(port, lacks_address)| ContainerPorts {
                addr: if lacks_address {
                    scope.address
                } else {
                    port.addr
                },
                ..port
            });
        ports.collect()
    }
}

#[derive(Debug, Default)]
pub(super) struct Scopes {
    /// `None` until weft has reached an engine on this host.
    engine: Option<Scope>,
    /// By the container's id.
    containers: BTreeMap<String, Scope>,
    /// Ports whose container is not inspected yet, with the address that they have until then.
    provisional: BTreeMap<EndpointId, (RequestedPorts, Option<IpAddr>)>,
    /// By the container's id.
    warnings: BTreeMap<String, StackWarning>,
}

impl Scopes {
    pub(super) fn restore(stored: &Stored) -> Self {
        let mut containers = read_rows(stored, Table::PortScopes);
        Self {
            engine: containers.remove(ENGINE),
            containers,
            ..Self::default()
        }
    }

    pub(super) fn knows_engine(&self) -> bool {
        self.engine.is_some()
    }

    pub(super) fn default_address(&self) -> Option<IpAddr> {
        self.engine.as_ref()?.address
    }

    pub(super) fn set_default_address(&mut self, address: Option<IpAddr>) -> Batch {
        let scope = Scope {
            address,
            ..Scope::default()
        };
        let before = self.engine.replace(scope.clone());
        row_if_changed(ENGINE, before, &scope)
    }

    /// Returns a container's scope. `new` is the scope that it would get if it were created now.
    pub(super) fn of(&self, container: &str, mut new: Scope) -> Scope {
        if let Some(stored) = self.containers.get(container) {
            new.address = stored.address;
            new.local.extend(&stored.local);
        }
        new
    }

    /// Returns a scope that is safe for any container.
    pub(super) fn of_unknown(&self, new: Scope) -> Scope {
        let stored = self.containers.values().cloned();
        stored.fold(new, Scope::intersection)
    }

    pub(super) fn insert(&mut self, container: &str, scope: &Scope) -> Batch {
        let before = self.containers.insert(container.to_owned(), scope.clone());
        row_if_changed(container, before, scope)
    }

    /// Stores the scope of an inspected container, and warns if it is wider than `new`.
    pub(super) fn settle(&mut self, container: &Summary, new: Scope) -> Batch {
        let id = &container.details.id;
        self.warnings.remove(id);
        let requested = container.requested_ports.as_ref();
        if requested.is_some_and(BTreeSet::is_empty) || container.on_weft().next().is_none() {
            return Batch::new();
        }

        let default_address = new.address;
        let scope = self.of(id, new);
        let is_published_by_weft = container.state.is_running() && container.published.is_empty();
        if is_published_by_weft
            && container.has_port_without_address
            && scope.address != default_address
            && let Some(address) = default_address
            && let Ok(container) = Label::near(&container.details.name)
        {
            let warning = StackWarning::DefaultAddressIgnored { container, address };
            self.warnings.insert(id.clone(), warning);
        }
        self.insert(id, &scope)
    }

    /// Removes the scopes of the containers whose ids `is_selected` accepts.
    pub(super) fn remove(&mut self, is_selected: impl Fn(&str) -> bool) -> Batch {
        let removed = self.containers.keys().filter(|id| is_selected(id));
        let batch = Batch(removed.map(|id| (key(id), None)).collect());
        self.containers.retain(|id, _| !is_selected(id));
        self.warnings.retain(|id, _| !is_selected(id));
        batch
    }

    pub(super) fn on_published(&mut self, id: EndpointId, ports: RequestedPorts, scope: &Scope) {
        self.provisional.insert(id, (ports, scope.address));
    }

    pub(super) fn on_withdrawn(&mut self, id: &EndpointId) {
        self.provisional.remove(id);
    }

    /// Returns an endpoint's ports if they were published with another address than that of its
    /// container's scope.
    pub(super) fn take_correction(
        &mut self,
        id: &EndpointId,
        scope: &Scope,
    ) -> Option<Vec<ContainerPorts>> {
        let (ports, address) = self.provisional.remove(id)?;
        (address != scope.address).then(|| ports.within(scope))
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = &StackWarning> {
        self.warnings.values()
    }
}

fn key(id: &str) -> Vec<u8> {
    Table::PortScopes.key(&[id.as_bytes()])
}

fn row_if_changed(id: &str, before: Option<Scope>, scope: &Scope) -> Batch {
    let mut batch = Batch::new();
    if before.as_ref() != Some(scope) {
        batch.put(key(id), json_row(scope));
    }
    batch
}

#[cfg(test)]
mod tests {
    use weft_model::objects::ServiceState;

    use super::*;

    const ROW: &str = include_str!("../../../../tests/vectors/port-scope.json");

    fn narrow() -> Scope {
        serde_json::from_str(ROW).unwrap()
    }

    #[test]
    fn stored_row_keeps_its_format() {
        assert_eq!(json_row(&narrow()), ROW.trim_end().as_bytes());
    }

    #[test]
    fn scope_does_not_widen_until_its_container_is_removed() {
        let db = Summary::of_service("shop", "db", ServiceState::Running);
        let mut stored = Stored::default();
        stored.apply(&Scopes::default().settle(&db, narrow()));

        let mut scopes = Scopes::restore(&stored);
        assert!(scopes.settle(&db, Scope::default()).is_empty());
        assert_eq!(scopes.of(&db.details.id, Scope::default()), narrow());
        assert_eq!(scopes.of_unknown(Scope::default()), narrow());

        stored.apply(&scopes.remove(|_| true));
        assert_eq!(stored, Stored::default());
    }

    #[test]
    fn different_addresses_have_only_loopback_in_common() {
        let other = Scope {
            address: Some([192, 0, 2, 2].into()),
            ..Scope::default()
        };
        assert!(narrow().intersection(other).address.unwrap().is_loopback());
    }
}
