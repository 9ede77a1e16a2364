//! Names for the containers of a Compose project. The project's own names come first, and never
//! resolve to another project's containers, even while its own ones are stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use weft_model::NetworkName;
use weft_model::objects::{Endpoint, Service, compose_network, query_name};

use super::index::{Index, keep_one_per_container, prefer};
use super::{ClientKind, Interfaces, Reason, Resolution, Target, Zone};

/// A container's Compose project, with the names that only its own host knows of. All names are as
/// by [`query_name`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Project {
    pub name: String,
    /// Names that the project has had since the container started.
    pub names: BTreeSet<String>,
    /// Names of the enabled services in its file, even if they have no container.
    pub in_file: BTreeSet<String>,
    /// The container's aliases for other services.
    pub links: BTreeMap<String, String>,
    /// Addresses of the project's running containers on this host. The view gets their names a
    /// moment later, or much later if the disk is slow.
    pub local: BTreeMap<String, Vec<Ipv4Addr>>,
}

impl Project {
    pub fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    fn contains(&self, endpoint: &Endpoint) -> bool {
        endpoint.project() == Some(&self.name)
    }
}

/// The containers of a name that a query asks for.
#[derive(Clone, Copy)]
enum Scope<'a> {
    All,
    Nearest,
    /// Those in the network with this name, in the cluster or in Docker.
    Network(&'a str),
}

/// Whether a network has this name, in the cluster or in Docker.
pub(super) fn is_called(own: &NetworkName, name: &str) -> bool {
    // Container engines use the name `weft` for the network `default`.
    own.as_str() == name.replace('_', "-")
        || (own.as_str() == "default" && name == "weft")
        || *own == compose_network(name)
}

fn of_containers(own: Vec<&Endpoint>) -> Resolution<'_> {
    let target = if own.is_empty() {
        Target::Absent
    } else {
        Target::Endpoints(own)
    };
    target.by(Reason::Project)
}

impl Zone {
    /// Resolves one of the project's own names. Returns `None` for all other names.
    pub(super) fn of_project(
        &self,
        client_kind: &ClientKind,
        labels: &[&str],
    ) -> Option<Resolution<'_>> {
        let ClientKind::Project(Interfaces { networks, .. }, project) = client_kind else {
            return None;
        };

        // These names mean the same for all clients, whatever a project calls its containers.
        if matches!(labels, [.., "localhost"] | [.., "weft", "internal"]) {
            return None;
        }

        let whole = query_name(&labels.join("."));
        if let Some(name) = self.own_name(project, &whole) {
            return Some(self.resolve_own(client_kind, project, name, Scope::All));
        }
        if let ["nearest", name] = labels {
            let name = query_name(name);
            let name = self.own_name(project, &name)?;
            return Some(self.resolve_own(client_kind, project, name, Scope::Nearest));
        }

        if let ["all" | "tasks", name] = labels {
            let name = query_name(name);
            let name = self.own_name(project, &name)?;
            return self.all_own(client_kind, project, name);
        }

        (1..labels.len()).find_map(|dot| {
            let first = query_name(&labels[..dot].join("."));
            let name = self.own_name(project, &first)?;
            let network = labels[dot..].join(".");
            let is_joined = networks.iter().any(|own| is_called(own, &network));
            let scope = Scope::Network(&network);
            is_joined.then(|| self.resolve_own(client_kind, project, name, scope))
        })
    }

    /// Returns the project's own name that a client means by `name`.
    fn own_name<'a>(&self, project: &'a Project, name: &'a str) -> Option<&'a str> {
        if let Some(service) = project.links.get(name) {
            return Some(service);
        }

        let is_own = project.names.contains(name)
            || !self.index.vips_of(&project.name, name).is_empty()
            || self.index.is_project_name(&project.name, name)
            || self
                .index
                .named(&self.view, name)
                .any(|e| project.contains(e));
        is_own.then_some(name)
    }

    fn resolve_own(
        &self,
        client_kind: &ClientKind,
        project: &Project,
        name: &str,
        scope: Scope<'_>,
    ) -> Resolution<'_> {
        if let Some(service) = self.own_service(project, name) {
            let found = match scope {
                Scope::All => self.named(client_kind, name),
                Scope::Nearest => Some(Target::Endpoints(self.nearest(client_kind, name))),
                Scope::Network(_) => None,
            };
            if let Some(found) = found {
                return found.by(Reason::ProjectService(&service.spec.name));
            }
        }

        if let Some(service) = self.own_vip(client_kind, project, name, scope) {
            return Target::Service(service).by(Reason::Project);
        }

        let visible = self.index.visible(&self.view, client_kind, name);
        let own = visible
            .filter(|e| project.contains(e))
            .filter(|e| match scope {
                Scope::Network(network) => is_called(&e.network, network),
                Scope::All | Scope::Nearest => true,
            });
        let mut own = Index::preferred(&self.view, client_kind, own);
        if matches!(scope, Scope::Nearest) {
            prefer(&mut own, |endpoint| endpoint.node == self.view.me);
        }
        self.keep_first_network(&mut own);
        if own.is_empty() && !matches!(scope, Scope::Network(_)) {
            own = self.not_described_yet(client_kind, project, name);
        }

        of_containers(own)
    }

    /// Resolves to all of the project's containers of a name, ready or not. Returns `None` if the
    /// backends of its service are meant.
    fn all_own(
        &self,
        client_kind: &ClientKind,
        project: &Project,
        name: &str,
    ) -> Option<Resolution<'_>> {
        if self.own_service(project, name).is_some() {
            return None;
        }

        let visible = self.index.visible(&self.view, client_kind, name);
        let mut own: Vec<&Endpoint> = visible.filter(|e| project.contains(e)).collect();
        prefer(&mut own, |endpoint| self.index.is_up(endpoint));
        keep_one_per_container(&self.view, &mut own);
        Some(of_containers(own))
    }

    /// Returns the virtual IP of a service with `endpoint_mode: vip` in one of the client's networks.
    fn own_vip(
        &self,
        client_kind: &ClientKind,
        project: &Project,
        name: &str,
        scope: Scope<'_>,
    ) -> Option<&Service> {
        let positions = self.index.vips_of(&project.name, name).iter();
        let services = positions.map(|position| &*self.view.services[*position]);
        let in_networks = services.filter_map(|service| {
            let network = self.view.network(service.spec.project_vip()?.network)?;
            Some((network, service))
        });

        let usable = in_networks.filter(|(network, _)| match scope {
            _ if !client_kind.sees(&network.name) => false,
            Scope::All => true,
            Scope::Network(wanted) => is_called(&network.name, wanted),
            Scope::Nearest => false,
        });
        let first = usable.min_by_key(|(network, _)| (network.internal, &network.name));
        first.map(|(_, service)| service)
    }

    /// Like Docker, answers from one network, so that no container counts twice.
    fn keep_first_network(&self, endpoints: &mut Vec<&Endpoint>) {
        let is_internal =
            |name: &NetworkName| self.view.network(name.as_str()).is_some_and(|n| n.internal);
        let networks = endpoints.iter().map(|endpoint| &endpoint.network);
        let first = networks
            .min_by_key(|name| (is_internal(name), *name))
            .cloned();
        endpoints.retain(|endpoint| Some(&endpoint.network) == first.as_ref());
    }

    /// Returns the service with this name if it balances over containers of the project, and over
    /// none of another project.
    fn own_service(&self, project: &Project, name: &str) -> Option<&Service> {
        let service = self.service(name)?;
        let backends = self.view.selected(service);
        let mut projects = backends.iter().filter_map(|e| e.project()).peekable();
        let is_own = projects.peek().is_some() && projects.all(|other| other == project.name);
        is_own.then_some(service)
    }

    /// Returns the project's containers of this name on this host whose records lack their names.
    fn not_described_yet(
        &self,
        client_kind: &ClientKind,
        project: &Project,
        name: &str,
    ) -> Vec<&Endpoint> {
        let ips = project.local.get(name).into_iter().flatten();
        let found: Vec<&Endpoint> = ips
            .filter_map(|ip| self.view.endpoint_at(*ip))
            .filter(|e| e.names.is_empty() && client_kind.sees(&e.network))
            .collect();
        if found.is_empty() || self.view.is_spare_here(&project.name, name) {
            return Vec::new();
        }
        found
    }
}

#[cfg(test)]
mod tests;
