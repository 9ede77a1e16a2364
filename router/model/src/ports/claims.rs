//! Requests for ports of the hosts.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use super::HostFacts;
use crate::objects::{
    Application, Endpoint, ForwardedPorts, PROJECT_LABEL, PortPool, PortReservation, Published,
    Service, Span,
};
use crate::view::View;
use crate::{Label, NodeId};

/// Most names by which a reservation recognizes containers, so that it fits into a record.
const MAX_NAMES: usize = 8;

/// A request for a single port, or for a range that keeps its numbers.
#[derive(Clone, Debug)]
pub struct Claim<'a> {
    pub place: Published,
    /// Ports of the claimant's virtual address.
    pub forwarded: ForwardedPorts,
    pub by: Arc<Claimant<'a>>,
}

/// A service, or a group of containers that share their published ports.
pub struct Claimant<'a> {
    pub service: &'a Service,
    view: &'a View,
    /// The service is one of [`View::remote_ports`].
    is_remote: bool,
    /// Selected on demand, because only contested ports need them.
    containers: OnceLock<Vec<&'a Endpoint>>,
}

/// Returns the claims on all hosts, as far as this host knows them.
pub fn claims(view: &View) -> Vec<Claim<'_>> {
    let own = view.publishing().chain(&view.unrouted_ports);
    let own = own.map(|service| Claimant::new(view, service));
    let remote = view.remote_ports.iter().map(|service| Claimant {
        is_remote: true,
        ..Claimant::new(view, service)
    });
    own.chain(remote).flat_map(Claimant::into_claims).collect()
}

/// Returns the claims of a container that the view lacks, and those that compete with them.
pub(super) fn claims_beside<'a>(
    view: &'a View,
    service: &'a Service,
    container: &'a Endpoint,
) -> Vec<Claim<'a>> {
    let spans = service.spec.published_spans();
    let mut all = claims(view);
    all.retain(|claim| spans.iter().any(|s| s.meets(&claim.place.span()).is_some()));

    let newcomer = Claimant {
        containers: OnceLock::from(vec![container]),
        ..Claimant::new(view, service)
    };
    all.extend(newcomer.into_claims());
    all
}

impl Claim<'_> {
    /// Returns the ports of the virtual address behind a part of the claimed ports.
    pub fn behind(&self, part: Span) -> ForwardedPorts {
        let nth = part.first - self.place.port;
        ForwardedPorts {
            port: self.forwarded.port.saturating_add(nth),
            target: self.forwarded.target.saturating_add(nth),
            count: part.count(),
            ..self.forwarded
        }
    }

    /// Returns the whole range, if it was cut into several claims on the containers' virtual address.
    pub(super) fn whole(&self) -> Published {
        let Published {
            proto, addr, port, ..
        } = self.place;
        let mut requested = self
            .by
            .containers()
            .iter()
            .flat_map(|e| e.published_ports());
        let range =
            requested.find(|r| r.addr == addr && r.port == r.target && r.span().has(proto, port));
        range.map_or(self.place, |range| range.span().at(addr))
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        self.place == other.place && Arc::ptr_eq(&self.by, &other.by)
    }
}

impl<'a> Claimant<'a> {
    fn new(view: &'a View, service: &'a Service) -> Self {
        Self {
            service,
            view,
            is_remote: false,
            containers: OnceLock::new(),
        }
    }

    fn into_claims(self) -> impl Iterator<Item = Claim<'a>> {
        let published = self.service.spec.published();
        let by = Arc::new(self);
        published.map(move |(place, forwarded)| Claim {
            place,
            forwarded,
            by: by.clone(),
        })
    }

    pub fn containers(&self) -> &[&'a Endpoint] {
        self.containers
            .get_or_init(|| self.view.selected(self.service))
    }

    pub fn containers_on(&self, host: NodeId) -> impl Iterator<Item = &'a Endpoint> {
        let containers = self.containers().iter().copied();
        containers.filter(move |container| container.node == host)
    }

    pub fn runs_on(&self, host: NodeId) -> bool {
        self.containers_on(host).next().is_some()
    }

    /// Whether the host has these claims, as far as this host can tell.
    pub(super) fn is_known_on(&self, host: &HostFacts) -> bool {
        if self.is_remote {
            !host.is_own && self.runs_on(host.node)
        } else if host.is_own {
            true
        } else if self.service.is_of_containers() {
            !self.service.stays_on_host()
        } else {
            // Only a container's own host knows a port that its service's record lacks.
            self.service.is_routed()
        }
    }

    /// Returns the only hosts that have these claims, or `None` if they are for all hosts.
    pub fn only_hosts(&self) -> Option<impl Iterator<Item = NodeId>> {
        let hosts = || self.containers().iter().map(|container| container.node);
        self.service.stays_on_host().then(hosts)
    }

    /// Whether the claims are for all hosts, or for this one.
    pub(super) fn may_be_served_on(&self, host: NodeId) -> bool {
        !self.service.stays_on_host() || self.runs_on(host)
    }

    /// Whether it is a pod, whose `hostPort` bypasses the rules for incoming traffic as with
    /// Kubernetes' portmap plugin.
    pub fn is_host_port_of_pod(&self) -> bool {
        self.service.stays_on_host() && self.containers().iter().any(|e| e.is_pod())
    }

    /// Whether it has a container whose names and project are known.
    pub fn is_described(&self) -> bool {
        self.containers().iter().any(|e| e.is_described())
    }

    /// Whether it is a container that Docker is starting.
    pub fn is_anonymous(&self) -> bool {
        self.service.is_of_containers() && !self.is_described()
    }

    pub fn project(&self) -> Option<&'a str> {
        let project = self.service.spec.selector.get(PROJECT_LABEL)?;
        self.service.is_of_containers().then_some(project)
    }

    /// Whether a client of one of them would get a wrong server from the other.
    pub fn is_rival_of(&self, other: &Self) -> bool {
        let is_replica = |own: &&Endpoint| {
            let mut others = other.containers().iter();
            others.any(|e| e.id == own.id || e.shares_ports_with(own))
        };
        !self.containers().iter().any(is_replica)
    }

    /// Whether both are containers with a name in common, in the same project or in none.
    pub(super) fn has_name_of(&self, other: &Claimant<'_>) -> bool {
        let is_namesake = |own: &&Endpoint| other.containers().iter().any(|e| e.is_replica_of(own));
        self.service.is_of_containers() && self.containers().iter().any(is_namesake)
    }

    /// Whether a container on a host that is down publishes the reserved ports at their address.
    pub(super) fn has_absent_rival(&self, reservation: &PortReservation) -> bool {
        let absent = self.view.away.iter();
        let mut ports = absent.flat_map(|away| away.endpoint.published_ports());
        ports.any(|p| p.addr == reservation.addr && p.span().meets(&reservation.ports).is_some())
    }

    pub(super) fn application(&self) -> Application {
        if !self.service.is_of_containers() {
            return Application::Service(self.service.spec.name.clone());
        }
        if let Some(project) = self.project() {
            return Application::Project(project.to_owned());
        }

        let mut names = BTreeSet::new();
        for name in self.names() {
            if !names.contains(name) {
                names.insert(name.clone());
            }
        }
        names.extend(
            self.pool()
                .filter(|pool| *pool != PortPool::Common)
                .map(|pool| pool.tag()),
        );
        Application::Containers(names)
    }

    /// Like [`Self::application`], but also keeps out the namesakes of [`PortPool::Common`].
    pub(super) fn application_without_namesakes(&self) -> Application {
        let mut application = self.application();
        if let Application::Containers(names) = &mut application {
            names.extend(self.pool().map(|pool| pool.tag()));
        }
        application
    }

    /// Whether a host has reserved a port for this container of its own before the container's data
    /// was known.
    pub(super) fn was_before_its_data(&self, host: NodeId, holder: &Application) -> bool {
        let Application::Containers(names) = holder else {
            return false;
        };
        self.containers_on(host).any(|own| {
            matches!(own.port_pool(), PortPool::Alone(..))
                && own.names.iter().any(|name| names.contains(name))
                && own.pool_without_data().fits(names)
        })
    }

    fn pool(&self) -> Option<PortPool> {
        self.containers()
            .first()
            .map(|container| container.port_pool())
    }

    /// Like [`Application::is`] for [`Self::application`], but cheaper. Each contested or
    /// reserved port asks this several times.
    pub(super) fn is(&self, application: &Application) -> bool {
        let is_of_containers = self.service.is_of_containers();
        match application {
            Application::Service(name) => !is_of_containers && *name == self.service.spec.name,
            Application::Project(name) => self.project() == Some(name),
            Application::Containers(names) => {
                is_of_containers
                    && self.project().is_none()
                    && self.names().any(|name| names.contains(name))
                    && self.pool().is_none_or(|pool| pool.fits(names))
            }
            Application::Program(_) => false,
        }
    }

    /// Returns the names by which a reservation recognizes containers without a project.
    fn names(&self) -> impl Iterator<Item = &Label> {
        let names = self.containers().iter().flat_map(|e| &e.names);
        std::iter::once(&self.service.spec.name)
            .chain(names)
            .take(MAX_NAMES)
    }

    /// Identifies it within its project. Only first names count, because other projects have the
    /// same aliases.
    pub(super) fn part_of_project(&self) -> Application {
        let names = self.containers().iter().map(|e| e.called());
        Application::Containers(names.take(MAX_NAMES).collect())
    }

    /// Returns its name for users, such as `shop/web` for a service of a Compose project.
    pub fn title(&self) -> String {
        let name = &self.service.spec.name;
        let Some(project) = self.project() else {
            return name.to_string();
        };

        // Compose names containers PROJECT-SERVICE-NUMBER, and gives them the alias SERVICE.
        let is_service = |alias: &&Label| {
            let stem = name.as_str().rsplit_once('-').map_or("", |(stem, _)| stem);
            stem.ends_with(&format!("-{alias}"))
        };
        let mut aliases = self.containers().iter().flat_map(|e| &e.names);
        let service = aliases.find(is_service).unwrap_or(name);
        format!("{}/{service}", project.escape_debug())
    }
}

/// Text such as `service "web"` or `container "db"`.
impl fmt::Display for Claimant<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.service.spec.name;
        if self.service.is_of_containers() {
            write!(f, "container \"{name}\"")
        } else {
            write!(f, "service \"{name}\"")
        }
    }
}

impl fmt::Debug for Claimant<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
