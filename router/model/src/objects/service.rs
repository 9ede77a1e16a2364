//! Services: one virtual address for several endpoints, and host ports that are forwarded to it.
//!
//! Everything that users configure is a field of [`ServiceSpec`], which the rest of the code passes
//! on as a whole. New fields are stored in [`ServiceExtras`], because the record of a service can't
//! be extended.

mod check;
mod choice;
mod connections;
mod container_ports;
mod declared;
mod port_pool;
mod ports;
mod project_vip;
mod rules;
mod scheduling;
mod shared_vip;
mod span;
mod stored;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

pub use check::{Check, CheckError, HealthCheck, WhenUnready};
pub use choice::{Choice, MAX_WEIGHT, Prefer, WEIGHT_LABEL};
pub use connections::{BackendConnections, BackendPorts, ConnectionReport, Connections, Sent};
pub use container_ports::{
    ContainerPorts, LOCAL_PORTS_LABEL, PUBLISH_LABEL, published_ports_text, read_container_ports,
    write_container_ports,
};
pub(crate) use container_ports::{seniority, service_of_container, services_of_containers};
pub use declared::{
    CHECK_LABEL, PORTS_LABEL, SCOPE_LABEL, SERVICE_LABEL, declared_check, declared_selector,
    declared_services, is_declared, read_declared_ports,
};
pub(crate) use declared::{SCOPE_ALL, unrecorded_services};
pub use port_pool::PortPool;
pub(super) use ports::parse_port;
pub use ports::{
    ForwardedPorts, PortError, PortFault, Publish, Published, PublishedAt, PublishedPort,
    ServiceKey, ServicePort, parse_ports, publish_at,
};
pub use project_vip::ProjectVip;
pub use rules::{MAX_DESCRIPTION, ServiceError};
pub use scheduling::{
    SCHEDULER_LABEL, SLOW_START_LABEL, Scheduler, Scheduling, SchedulingError, parse_slow_start,
};
pub use span::Span;
pub use stored::Birth;
pub use stored::{ServiceExtras, ServiceRecord};

use super::endpoint::{Endpoint, PROJECT_LABEL, Role};
use super::health::Condition;
use super::{Binding, QualifiedName};
use crate::{EndpointId, Label, Proto, ServiceName};

/// A service as configured by users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServiceSpec {
    pub name: ServiceName,
    /// Its ports, with the host ports where they are published.
    pub ports: Vec<ServicePort>,
    /// Labels that backends must have. If empty, backends are selected by the service's name.
    #[serde(default)]
    pub selector: BTreeMap<String, String>,
    /// The application whose containers it selects by name or by their declaration. A stored
    /// service without one selects all.
    /// A new service without one gets bound, and an update without one leaves it unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binding: Option<Binding>,
    #[serde(default)]
    pub method: Method,
    /// Description for users. Like the optional fields below, an update without it leaves it
    /// unchanged, so older clients remove nothing. An empty text removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Health check of the backends. An update without it leaves it unchanged; [`Check::None`]
    /// removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthCheck>,
    /// How the backend of a new connection is chosen. An update without it leaves it unchanged; the
    /// default value removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub choice: Option<Choice>,
    /// Whether backends get a PROXY protocol header (version 2) at the start of each TCP
    /// connection. An update without it leaves it unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_protocol: Option<bool>,
    /// Treatment of new connections while no backend is ready. Without it, see
    /// [`Self::when_unready_over`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when_unready: Option<WhenUnready>,
    /// The only outside clients that may use its published ports. An update without it leaves it
    /// unchanged; an empty list admits all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish_from: Option<Vec<IpNet>>,
    /// An update without it leaves it unchanged; an empty value removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduling: Option<Scheduling>,
}

impl ServiceSpec {
    /// Port of the backends behind this port of the virtual IP.
    pub fn target(&self, proto: Proto, port: u16) -> u16 {
        let mut ports = self.ports.iter();
        let found = ports.find(|p| p.span().has(proto, port));
        found.map_or(port, |p| p.target + (port - p.port))
    }

    /// Whether its backends can answer its check with no.
    pub fn has_answered_check(&self) -> bool {
        let check = self.health.as_ref().map(|health| &health.check);
        matches!(check, Some(Check::Http { .. } | Check::Grpc { .. }))
    }

    /// Returns the binding of a stored service, if it selects its backends by name.
    pub fn binding_in_force(&self) -> Option<&Binding> {
        let binding = self.binding.as_ref().unwrap_or(&Binding::All);
        self.selector.is_empty().then_some(binding)
    }

    /// Whether a binding applies: it selects its backends by their name or their declaration.
    fn takes_binding(&self) -> bool {
        self.selector.is_empty() || is_declared(self)
    }

    /// Whether its binding admits the container's application.
    pub fn is_open_to(&self, container: &Endpoint) -> bool {
        let binding = self.binding.as_ref();
        binding.is_none_or(|binding| binding.includes(container))
    }

    /// Returns its selector as the values of `--select`.
    pub fn selector_words(&self) -> Vec<String> {
        if let Some(binding) = self.binding_in_force() {
            return binding.word(&self.name).into_iter().collect();
        }

        let name = QualifiedName::in_labels(&self.selector);
        let labels = self.selector.iter();
        let labels = labels.filter(|(key, _)| name.is_none() || !QualifiedName::has_label(key));
        let labels = labels.map(|(key, value)| format!("{key}={value}"));
        name.iter().map(ToString::to_string).chain(labels).collect()
    }

    /// A service with default settings: its backends are the endpoints with its name.
    pub fn new(name: ServiceName, ports: Vec<ServicePort>) -> Self {
        Self {
            name,
            ports,
            selector: BTreeMap::new(),
            binding: None,
            method: Method::default(),
            description: None,
            health: None,
            choice: None,
            proxy_protocol: None,
            when_unready: None,
            publish_from: None,
            scheduling: None,
        }
    }

    /// The service with this configuration and virtual address.
    pub fn at(self, vip: Ipv4Addr) -> Service {
        Service { spec: self, vip }
    }

    /// Host ports where it is published, each with the ports that it is forwarded to.
    pub fn published(&self) -> impl Iterator<Item = (Published, ForwardedPorts)> + '_ {
        ports::published(&self.ports)
    }
}

/// How the first release distributes new connections. [`Scheduler`] takes precedence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Method {
    /// By consistent hashing (Eisenbud et al., NSDI 2016) of the client's address and port. All
    /// nodes compute the same result.
    #[default]
    Maglev,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    pub spec: ServiceSpec,
    /// Its virtual IPv4 address, to which its name resolves. The IPv6 address is derived from it.
    pub vip: Ipv4Addr,
}

impl Service {
    /// Whether backends get a PROXY protocol header.
    pub fn has_proxy_protocol(&self) -> bool {
        self.spec.proxy_protocol == Some(true)
    }

    /// Whether an outside client with this address may use the published ports.
    pub fn is_published_for(&self, client: IpAddr) -> bool {
        let sources = self.spec.publish_from.as_ref();
        sources.is_none_or(|sources| sources.iter().any(|net| net.contains(&client)))
    }

    /// Whether connections are refused while no backend passes the check.
    pub fn refuses_unready(&self) -> bool {
        self.spec.when_unready == Some(WhenUnready::Refuse)
    }

    /// Whether a backend that answers the check with no gets nothing, even if no other is ready.
    pub fn obeys_answers(&self) -> bool {
        self.spec.when_unready == Some(WhenUnready::UseSilent) && self.spec.has_answered_check()
    }

    /// Whether backends get a PROXY protocol header on this port of theirs.
    pub fn has_proxy_header_on(&self, target: u16) -> bool {
        self.has_proxy_protocol()
            && self
                .spec
                .ports
                .iter()
                .any(|port| Span::new(port.proto, port.target, port.count).has(Proto::Tcp, target))
    }

    /// Whether it stands for ports that containers publish by themselves.
    pub fn is_of_containers(&self) -> bool {
        self.spec.selector.contains_key(PUBLISH_LABEL)
    }

    /// Whether it stands for ports that only the containers' own host serves.
    pub(crate) fn stays_on_host(&self) -> bool {
        let choice = self.spec.choice.as_ref();
        self.is_of_containers() && choice.is_some_and(|choice| choice.prefer == Prefer::Local)
    }

    /// Whether a user created it, rather than a container's labels, published ports or Compose file.
    pub fn is_created(&self) -> bool {
        !self.is_of_containers() && !self.is_declared() && self.spec.project_vip().is_none()
    }

    /// Returns the TCP ports of the backends, without those of ranges that keep their numbers.
    pub fn single_tcp_targets(&self) -> impl Iterator<Item = u16> + '_ {
        let forwarded = self
            .spec
            .ports
            .iter()
            .flat_map(ServicePort::forwarded_ports);
        let single = forwarded.filter(|ports| ports.proto == Proto::Tcp && ports.count == 1);
        single.map(|ports| ports.target)
    }

    /// Returns the ports of the backends.
    pub fn targets(&self) -> impl Iterator<Item = Span> + '_ {
        let ports = self
            .spec
            .ports
            .iter()
            .flat_map(ServicePort::forwarded_ports);
        ports.map(|port| Span::new(port.proto, port.target, port.count))
    }

    pub fn has_port_of(&self, proto: Proto) -> bool {
        self.spec.ports.iter().any(|port| port.proto == proto)
    }

    /// Whether containers declare it by their labels.
    pub fn is_declared(&self) -> bool {
        is_declared(&self.spec)
    }

    /// Whether it has a virtual address. See [`View::unrouted_ports`](crate::view::View).
    pub fn is_routed(&self) -> bool {
        !self.vip.is_unspecified()
    }

    /// Returns the published range that has this port of the hosts, or else the port alone. For
    /// containers it is the range that they asked for, which `spec.ports` can have in pieces.
    pub fn range_around(&self, proto: Proto, port: u16) -> Span {
        let ranges = match self.spec.selector.get(PUBLISH_LABEL) {
            Some(label) => {
                let requested = read_container_ports(label).unwrap_or_default();
                requested.iter().map(ContainerPorts::span).collect()
            }
            None => self.spec.published_spans(),
        };
        let range = ranges.into_iter().find(|range| range.has(proto, port));
        range.unwrap_or(Span::new(proto, port, 1))
    }

    /// Whether `endpoint` is one of its backends.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn selects(&self, endpoint: &Endpoint) -> bool {
        match endpoint.role() {
            Role::Container | Role::Outside(_) | Role::Device(_) => {}
            Role::Host | Role::Lan(_) => return false,
        }

        let ServiceSpec { name, selector, .. } = &self.spec;
        if !self.spec.is_open_to(endpoint) {
            return false;
        }
        if selector.is_empty() {
            return endpoint.names.contains(name);
        }
        if let Some(vip) = self.spec.project_vip() {
            return vip.selects(endpoint);
        }
        // Containers that publish the same port aren't necessarily replicas of each other.
        if self.is_of_containers() && !self.is_group_of(endpoint) {
            return false;
        }

        selector.iter().all(|(key, value)| {
            endpoint.labels.get(key) == Some(value)
                || (key == port_pool::POOL_KEY && self.is_of_containers())
                || (key == PUBLISH_LABEL && container_ports::publishes_all(endpoint, value))
        })
    }

    fn is_group_of(&self, endpoint: &Endpoint) -> bool {
        let ServiceSpec { name, selector, .. } = &self.spec;
        let has_name = endpoint.names.contains(name) || endpoint.called() == *name;
        has_name
            && endpoint.project() == selector.get(PROJECT_LABEL).map(String::as_str)
            && endpoint.port_pool().in_selector().as_ref() == selector.get(port_pool::POOL_KEY)
    }
}

/// A row of `weft service ls`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRow {
    #[serde(flatten)]
    pub spec: ServiceSpec,
    pub vip: Ipv4Addr,
    pub vip6: Ipv6Addr,
    /// Addresses of the backends that get new connections.
    pub backends: Vec<Ipv4Addr>,
    /// All backends with their state.
    #[serde(default)]
    pub states: Vec<BackendRow>,
    /// Hosts that can't serve a published port, each as `node: port/proto is held by owner`.
    pub conflicts: Vec<String>,
    /// The service's own settings, together with the labels of its backends.
    #[serde(default, skip_serializing_if = "Scheduling::is_empty")]
    pub scheduling_in_force: Scheduling,
    /// Hosts that are missing in the backends' connections, each with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub uncounted_hosts: BTreeMap<String, String>,
}

/// One backend of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendRow {
    pub id: EndpointId,
    pub name: Label,
    pub ip: Ipv4Addr,
    /// Name of its host.
    pub node: Label,
    /// Its weight among the backends.
    #[serde(default = "default_weight")]
    pub weight: u16,
    /// `starting`, `ready`, `failing` or `draining`.
    pub state: Condition,
    /// Whether its host is down. `state` is `failing` then, because that is the closest one that
    /// clients know.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost: bool,
    /// Time in this state in seconds, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_secs: Option<u64>,
    /// Reason of the last failed check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<String>,
    /// Only in `weft service inspect`, which asks all hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<Connections>,
}

fn default_weight() -> u16 {
    1
}
