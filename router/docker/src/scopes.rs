//! Decides where the published ports of Docker's containers open. No I/O.
//!
//! A container gets its scope when it first is in one of weft's networks. Later changes of the
//! engine's settings or of the project's files never widen it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use weft_core::store::{Batch, Stored, Table};
use weft_host::engine::summary::Summary;
use weft_host::warning::stack::StackWarning;
use weft_model::objects::{ContainerPorts, Endpoint, Span};
use weft_model::{Label, Proto};

use super::messages::PortBinding;
use super::ports;
use super::stored::{json_row, read_rows};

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

    /// Gives this scope's address to the published ports whose bindings name none. Returns `None`
    /// if they have it already.
    pub(super) fn correction(
        &self,
        published: &[ContainerPorts],
        bindings: &[Binding],
    ) -> Option<Vec<ContainerPorts>> {
        // A port can fit several bindings, so the most specific binding selects first.
        let mut bindings: Vec<&Binding> = bindings.iter().collect();
        bindings.sort_by_key(|binding| (binding.host_ports.len(), binding.address.is_none()));

        let mut corrected: Vec<ContainerPorts> = ports::single(published).collect();
        let mut unmatched: Vec<&mut ContainerPorts> = corrected.iter_mut().collect();
        for binding in bindings {
            let Some(index) = unmatched.iter().position(|port| binding.fits(port)) else {
                continue;
            };
            let port = unmatched.remove(index);
            if binding.address.is_none() {
                port.addr = self.address;
            }
        }

        let has_changed = ports::single(published).ne(corrected.iter().copied());
        has_changed.then_some(corrected)
    }
}

/// A port to publish, from a container's settings.
#[derive(Debug)]
pub(super) struct Binding {
    pub(super) proto: Proto,
    pub(super) target: u16,
    /// The container gets one of these ports.
    pub(super) host_ports: RangeInclusive<u16>,
    /// `None` if the user left it out.
    pub(super) address: Option<IpAddr>,
}

impl Binding {
    fn fits(&self, port: &ContainerPorts) -> bool {
        let has_address = |own: IpAddr| port.addr.map_or(own.is_unspecified(), |addr| addr == own);
        (self.proto, self.target) == (port.proto, port.target)
            && self.host_ports.contains(&port.port)
            && self.address.is_none_or(has_address)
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
    /// Ids of the containers that ran on weft under an earlier daemon, until the engine answers.
    inherited: BTreeSet<String>,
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

    pub(super) fn set_inherited(&mut self, containers: BTreeSet<String>) {
        self.inherited = containers;
    }

    /// Whether a container on weft has its ports from a version without scopes. A daemon with
    /// scopes stores one before it names a container or keeps its address.
    pub(super) fn predates_scopes(&self, container: &str, is_named: bool) -> bool {
        let has_run = is_named || self.inherited.contains(container);
        !self.containers.contains_key(container) && (has_run || self.engine.is_none())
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
    use serde_json::json;
    use weft_model::objects::{ServiceState, read_container_ports, write_container_ports};

    use super::*;
    use crate::summarize::port_bindings;

    const ROW: &str = include_str!("../../../tests/vectors/0.6.0/port-scope.json");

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

    #[test]
    fn correction_needs_only_the_container_s_settings() {
        let bindings = json!({"80/tcp": [
            {"HostIp": "127.0.0.1", "HostPort": ""},
            {"HostIp": "", "HostPort": "8080"},
        ]});
        let inspected = json!({
            "Config": {"ExposedPorts": {"80/tcp": {}, "81/tcp": {}}},
            "HostConfig": {"PortBindings": bindings, "PublishAllPorts": true},
        });
        let bindings = port_bindings(&serde_json::from_value(inspected).unwrap());
        let provisional = "127.0.0.1:8080:80,127.0.0.1:61000-61001:80-81,127.0.0.1:9000:90";
        let provisional = read_container_ports(provisional).unwrap();

        let scope = Scope::default();
        let corrected = scope.correction(&provisional, &bindings).unwrap();
        assert_eq!(
            write_container_ports(&corrected),
            "8080:80,127.0.0.1:61000:80,61001:81,127.0.0.1:9000:90"
        );
        assert_eq!(scope.correction(&corrected, &bindings), None);
    }

    #[test]
    fn containers_from_the_time_of_a_downgrade_keep_their_ports() {
        let mut scopes = Scopes::default();
        scopes.set_default_address(narrow().address);
        scopes.insert("limited", &narrow());
        scopes.set_inherited(["limited", "stopped"].map(str::to_owned).into());

        assert!(scopes.predates_scopes("running", true));
        assert!(scopes.predates_scopes("stopped", false));
        assert!(!scopes.predates_scopes("limited", true));
        assert!(!scopes.predates_scopes("new", false));
    }
}
