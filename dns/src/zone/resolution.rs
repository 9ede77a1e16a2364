//! Decides what a name means for a client. The name server and `weft why` both read the result.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use weft_model::admissions::is_closed_to_own_host;
use weft_model::objects::{Binding, Endpoint, Service};
use weft_model::view::View;
use weft_model::{EndpointId, ServiceName};

use super::index::{Index, keep_one_per_container, prefer};
use super::project::is_called;
use super::unstarted::without_other_projects;
use super::{ClientKind, Zone, hyphenated};

#[derive(Clone, Debug)]
pub struct Resolution<'a> {
    pub reason: Reason<'a>,
    pub target: Target<'a>,
}

/// The source of a name, in the order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason<'a> {
    /// A service that balances over the client's Compose project, and over no other.
    ProjectService(&'a ServiceName),
    /// Containers of the client's Compose project.
    Project,
    /// The DNS name of an outside target.
    OutsideTarget,
    /// A service, endpoint or host of the cluster.
    Cluster,
    /// `weft dns add`.
    Manual,
    /// A name for the client's own host. Only `host.weft.internal` yields to other names.
    OwnHost,
}

#[derive(Clone, Debug)]
pub enum Target<'a> {
    /// The service's virtual IP.
    Service(&'a Service),
    Endpoints(Vec<&'a Endpoint>),
    /// Overlay addresses of hosts.
    Hosts(Vec<Ipv4Addr>),
    NameServer,
    Addresses(Vec<IpAddr>),
    /// The name has only SRV records.
    Ports,
    /// The client's project has the name, but no running container with it in the client's networks.
    Absent,
}

impl<'a> Target<'a> {
    pub(super) fn by(self, reason: Reason<'a>) -> Resolution<'a> {
        Resolution {
            reason,
            target: self,
        }
    }
}

impl Zone {
    /// Resolves a name (labels in lower case, leftmost first). Returns `None` if the cluster has no
    /// such name for this client.
    pub fn resolve(&self, client_kind: &ClientKind, labels: &[&str]) -> Option<Resolution<'_>> {
        if let Some(own) = self.of_project(client_kind, labels) {
            return Some(own);
        }

        let found = self.outside_project(client_kind, labels)?;
        if !self.leaves_project(client_kind, labels, &found.target) {
            return Some(found);
        }
        let rest = without_other_projects(client_kind, found.target)
            .map(|rest| rest.by(found.reason))
            .or_else(|| Some(self.bound(labels)?.by(Reason::Manual)));
        Some(rest.unwrap_or(Target::Absent.by(Reason::Project)))
    }

    /// Resolves a name that no container of the client's project has.
    fn outside_project(&self, client_kind: &ClientKind, labels: &[&str]) -> Option<Resolution<'_>> {
        if let Some(target) = self.outside_name(client_kind, labels) {
            return Some(target.by(Reason::OutsideTarget));
        }

        let own_host = || Some(Target::Hosts(vec![self.index.own_host?]).by(Reason::OwnHost));
        match labels {
            [] | [.., "localhost" | "arpa"] | ["internal"] | ["weft", "internal"] => None,
            ["host", "weft", "internal"] => self.find(client_kind, &["host"]).or_else(own_host),
            [below @ .., "weft", "internal"] => self.find(client_kind, below),
            _ if matches!(client_kind, ClientKind::Pod(_)) => None,
            ["host", "docker" | "containers", "internal"] => {
                own_host().or_else(|| self.find(client_kind, labels))
            }
            below => self
                .find(client_kind, below)
                .or_else(|| self.of_spare(client_kind, below)),
        }
    }

    /// Keeps the name of a spare copy from Docker's name server, which would answer with that copy.
    fn of_spare(&self, client_kind: &ClientKind, labels: &[&str]) -> Option<Resolution<'_>> {
        let (first, network) = labels.split_first()?;
        let first = hyphenated(first);
        let whole = labels.join(".");
        let in_network = self
            .index
            .named(&self.view, &first)
            .filter(|e| network.is_empty() || is_called(&e.network, &network.join(".")));
        let mut named = in_network.chain(self.index.named(&self.view, &whole));
        named
            .any(|e| e.is_spare && client_kind.sees(&e.network))
            .then(|| Target::Absent.by(Reason::Project))
    }

    /// Resolves the DNS name of an outside target for every client, so that none bypasses the
    /// gateway.
    fn outside_name(&self, client_kind: &ClientKind, labels: &[&str]) -> Option<Target<'_>> {
        if labels.len() < 2 || self.index.targets.is_empty() {
            return None;
        }

        let targets = self.index.targets.get(&labels.join("."))?;
        let mut found = targets.iter().collect();
        prefer(&mut found, |e| client_kind.sees(&e.network));
        prefer(&mut found, |e| self.index.sees(client_kind, e));
        View::keep_one_site(&mut found, self.view.me);
        Some(Target::Endpoints(found))
    }

    /// Resolves a name below the zone. The cluster's own names take precedence over those set with
    /// `weft dns add`.
    pub(super) fn find(&self, client_kind: &ClientKind, below: &[&str]) -> Option<Resolution<'_>> {
        match self.of_cluster(client_kind, below) {
            Some(target) => Some(target.by(Reason::Cluster)),
            None => Some(self.bound(below)?.by(Reason::Manual)),
        }
    }

    /// Resolves a name from `weft dns add`.
    fn bound(&self, below: &[&str]) -> Option<Target<'_>> {
        let names = &self.view.names;
        let name = hyphenated(&below.join("."));
        let first = names.partition_point(|bound| bound.name.as_str() < name.as_str());
        let bound = names[first..].iter();
        let bound = bound.take_while(|bound| bound.name.as_str() == name);
        let outside: Vec<IpAddr> = bound.map(|bound| bound.ip).collect();
        (!outside.is_empty()).then_some(Target::Addresses(outside))
    }

    /// Resolves the name of a service, container or host.
    fn of_cluster(&self, client_kind: &ClientKind, below: &[&str]) -> Option<Target<'_>> {
        let mut found = match below {
            [name] => return self.named(client_kind, &hyphenated(name)),
            [name, "node"] => {
                let addresses = self.index.nodes.get(*name)?.iter();
                let mut hosts = addresses
                    .filter_map(|ip| self.view.endpoint_at(*ip))
                    .collect();
                prefer(&mut hosts, |host| self.index.is_up(host));
                return Some(Target::Hosts(hosts.iter().map(|host| host.ip).collect()));
            }
            ["all", name] => self.all_endpoints(client_kind, &hyphenated(name)),
            ["nearest", name] => self.nearest(client_kind, &hyphenated(name)),
            [port, proto, "all" | "tasks" | "nearest", name] | [port, proto, name]
                if port.starts_with('_') && proto.starts_with('_') =>
            {
                self.service(&hyphenated(name))?;
                return Some(Target::Ports);
            }
            [name, network @ ..] if !network.is_empty() => {
                self.in_network(client_kind, &hyphenated(name), network)
            }
            _ => Vec::new(),
        };

        if found.is_empty()
            && let ["tasks", name] = below
        {
            found = self.all_endpoints(client_kind, &hyphenated(name));
        }
        // Container engines allow dots in names, too.
        if found.is_empty() && below.len() >= 2 {
            found = self.preferred(client_kind, &below.join("."));
        }
        (!found.is_empty()).then_some(Target::Endpoints(found))
    }

    fn in_network(&self, client_kind: &ClientKind, name: &str, network: &[&str]) -> Vec<&Endpoint> {
        let visible = self.index.visible(&self.view, client_kind, name);
        let members = visible.filter(|endpoint| is_called(&endpoint.network, &network.join(".")));
        Index::preferred(&self.view, client_kind, members)
    }

    /// Resolves a single label as the name server, a service, containers or an id, in this order.
    pub(super) fn named(&self, client_kind: &ClientKind, name: &str) -> Option<Target<'_>> {
        if name == "dns" {
            return Some(Target::NameServer);
        }

        if let Some(service) = self.service_for(client_kind, name) {
            let internal = self.internal_backends(client_kind, service);
            if !internal.is_empty() {
                return Some(Target::Endpoints(internal));
            }
            return Some(Target::Service(service));
        }

        let endpoints = self.preferred(client_kind, name);
        if !endpoints.is_empty() {
            return Some(Target::Endpoints(endpoints));
        }

        let id: EndpointId = name.parse().ok()?;
        let index = self.view.endpoints.binary_search_by_key(&id, |e| e.id);
        Some(Target::Endpoints(vec![&self.view.endpoints[index.ok()?]]))
    }

    fn internal_backends(&self, client_kind: &ClientKind, service: &Service) -> Vec<&Endpoint> {
        let is_open = |e: &Endpoint| match client_kind {
            ClientKind::Host => !is_closed_to_own_host(&self.view, e),
            _ => self.index.sees(client_kind, e),
        };
        let mut internal = self.view.internal_backends(service, is_open);
        if !internal.is_empty() && self.view.can_take_over(service) {
            internal.retain(|e| self.index.is_up(e));
        }
        internal
    }

    pub(super) fn service(&self, name: &str) -> Option<&Service> {
        self.view.service(name).map(Arc::as_ref)
    }

    /// Returns the service with this name, unless it is bound to another application than the one
    /// that has the name in the client's networks.
    fn service_for(&self, client_kind: &ClientKind, name: &str) -> Option<&Service> {
        let service = self.service(name)?;
        let binding = match &service.spec.binding {
            Some(Binding::Network(network)) if client_kind.sees(network) => return Some(service),
            Some(binding) if !matches!(client_kind, ClientKind::Host) => binding,
            _ => return Some(service),
        };

        let named = self.index.named(&self.view, name);
        let mut near = named.filter(|e| client_kind.sees(&e.network));
        let has_own = near.clone().any(|e| e.project().is_none());
        (!has_own || near.any(|e| binding.includes(e))).then_some(service)
    }

    /// Containers of a name that new connections should go to.
    fn preferred(&self, client_kind: &ClientKind, name: &str) -> Vec<&Endpoint> {
        let visible = self.index.visible(&self.view, client_kind, name);
        let mut endpoints = Index::preferred(&self.view, client_kind, visible);
        if endpoints.is_empty() {
            // The gateways of an outside target are down.
            let targets = self.index.targets.get(name).into_iter().flatten();
            endpoints.extend(targets.filter(|e| client_kind.sees(&e.network)));
        }
        endpoints
    }

    pub(super) fn all_endpoints(&self, client_kind: &ClientKind, name: &str) -> Vec<&Endpoint> {
        let mut endpoints = match self.service_for(client_kind, name) {
            Some(service) => self.view.selected(service),
            None => self.index.visible(&self.view, client_kind, name).collect(),
        };
        prefer(&mut endpoints, |e| self.index.is_up(e));
        keep_one_per_container(&self.view, &mut endpoints);
        endpoints
    }

    pub(super) fn nearest(&self, client_kind: &ClientKind, name: &str) -> Vec<&Endpoint> {
        let mut ready = match self.service_for(client_kind, name) {
            Some(service) => match self.internal_backends(client_kind, service) {
                internal if internal.is_empty() => self.view.backends(service),
                internal => internal,
            },
            None => self.preferred(client_kind, name),
        };
        prefer(&mut ready, |endpoint| endpoint.node == self.view.me);
        ready
    }
}
