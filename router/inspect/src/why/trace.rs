//! Follows packets as far as this node knows their path: whether it is allowed, the backends of a
//! service, and the hosts that have to be queried. No I/O.

use std::net::IpAddr;

use weft_host::address_owner::host_endpoint;
use weft_model::diagnostics::{PathCheck, PathRole, Step};
use weft_model::explain::{Attempt, Facts, bypass};
use weft_model::objects::{
    Binding, Endpoint, Liveness, Member, QualifiedName, Role, Service, ServicePort, ServiceSpec,
    Span, default_network, write_host_ports,
};
use weft_model::reach::{Closed, Open, Traffic, reach};
use weft_model::view::{View, node_name};
use weft_model::{NodeId, Proto, ServiceName, command};

use super::external;
use super::fault::Fault;
use super::firewall::Arrival;
use super::network_policy::{PodEnd, pod_ends};
use super::parties::{self, Receiver, Sender};
use super::stage::Stage;

/// Number of backends of a service that are examined.
const MAX_BACKENDS: usize = 8;
/// Place of a fault in the cluster's shared state.
pub(super) const CLUSTER: &str = "cluster";

/// Known part of a path, and the hosts to query for the rest.
#[derive(Debug, Default)]
pub(super) struct Trace {
    /// Results from this node's view of the cluster.
    pub(crate) steps: Vec<Step>,
    /// Queries for other hosts. Empty after a fault that needs no further examination.
    pub(super) queries: Vec<Query>,
    /// Ends at which Kubernetes' NetworkPolicy has yet to be applied.
    pub(super) pod_ends: Vec<PodEnd>,
    /// The published port at which the client arrives from outside, if it does.
    pub(super) arrival: Option<Arrival>,
    /// The host of that port, if its firewall may admit only some clients.
    pub(super) limiting_host: Option<String>,
    /// Whether a host's program uses that host's own published port, so that the daemon relays.
    pub(super) is_relayed: bool,
}

impl Trace {
    pub(super) fn failed(step: Step) -> Self {
        Self {
            steps: vec![step],
            ..Self::default()
        }
    }

    pub(super) fn has_fault(&self) -> bool {
        self.steps.iter().any(|step| !step.ok)
    }
}

/// Query for one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Query {
    pub(crate) node: NodeId,
    pub(crate) check: PathCheck,
}

impl Query {
    fn new(endpoint: &Endpoint, part: PathRole) -> Self {
        Self {
            node: endpoint.node,
            check: PathCheck {
                endpoint: endpoint.id,
                part,
            },
        }
    }
}

/// Follows packets from the sender to the receiver.
pub(super) fn trace(
    view: &View,
    facts: &Facts,
    sender: &Sender<'_>,
    receiver: &Receiver,
    traffic: Traffic,
) -> Trace {
    let mut trace = Trace::default();
    let (sender, decision) = match *sender {
        Sender::Outside(ip) => (*sender, Some(reach(view, ip, receiver.address, traffic))),
        Sender::Endpoint(from) => match attempt(from, receiver, traffic).decide(view, facts) {
            Some((from, decision)) => (Sender::Endpoint(from), Some(decision)),
            None => (*sender, None),
        },
    };
    let sender = &sender;

    let begins = match sender {
        Sender::Endpoint(endpoint) => parties::in_words(view, endpoint),
        Sender::Outside(ip) => format!("{ip} (outside, tested from another host)"),
    };
    let parties = format!("from {begins}, to {}", receiver.description);
    trace.steps.push(Stage::Name.fine(CLUSTER, parties));

    let (open, reason) = match (decision, sender) {
        (None, Sender::Endpoint(from)) => (Open::Outside, bypass(from)),
        (None, Sender::Outside(_)) => return trace,
        (Some(Ok(open)), _) => (open.clone(), open_in_words(view, &open)),
        (Some(Err(closed)), _) => {
            let asked = Asked {
                view,
                sender,
                receiver,
                traffic,
            };
            let fault = asked.closed(closed);
            trace.steps.push(fault);
            return trace;
        }
    };
    trace.steps.push(Stage::Reach.fine(CLUSTER, reason));
    let destination = Destination::by(view, &open, traffic);
    trace.pod_ends = pod_ends(view, sender, receiver.address, traffic, &destination);

    if let Sender::Endpoint(from) = sender {
        if open == Open::Outside && from.node != view.me {
            let host = node_name(view, &from.node);
            let text =
                format!("only {host} can test connections out of the cluster; run this there");
            trace.steps.push(Stage::WayOut.fine(host.as_str(), text));
            return trace;
        }
        if let Some(fault) = external::ip_version(view, from, receiver.address) {
            trace.steps.push(fault);
            return trace;
        }
    }

    trace.steps.extend(destination.service_step(view));
    let servers = destination.to.iter();
    let versions = servers.filter_map(|to| external::ip_version(view, to, receiver.address));
    trace.steps.extend(versions.take(MAX_BACKENDS));
    trace.queries = queries(view, sender, receiver, traffic, &destination);
    trace.arrival = Arrival::of(view, sender, destination.by, receiver.address, traffic);
    trace.is_relayed = matches!(sender, Sender::Endpoint(from) if from.is_host() && destination.by == Some(from.node));
    trace
}

fn attempt<'a>(from: &'a Endpoint, receiver: &'a Receiver, traffic: Traffic) -> Attempt<'a> {
    Attempt {
        from,
        to: receiver.address,
        name: receiver.outside_name.as_ref(),
        traffic,
    }
}

/// Returns the queries, first the one for the sender, or for the host that tests in place of an
/// outside client.
fn queries(
    view: &View,
    sender: &Sender<'_>,
    receiver: &Receiver,
    traffic: Traffic,
    destination: &Destination<'_>,
) -> Vec<Query> {
    let entrance = destination
        .by
        .and_then(|node| host_endpoint(view, view.member(&node)?));
    let is_restricted = destination
        .service
        .is_some_and(|(service, _)| service.spec.publish_from.is_some());
    let begins = match sender {
        Sender::Endpoint(endpoint) => Some(*endpoint),
        // Other hosts may not be among the listed clients, but the host itself is always admitted.
        Sender::Outside(_) if is_restricted => entrance,
        Sender::Outside(_) => stand_in(view, destination.by),
    };

    let part = PathRole::Begins {
        name: receiver.name.clone(),
        to: receiver.address,
        traffic,
    };
    let mut queries: Vec<Query> = begins.map(|e| Query::new(e, part)).into_iter().collect();
    queries.extend(entrance.map(|host_endpoint| Query::new(host_endpoint, PathRole::Passes)));

    for endpoint in destination.to.iter().take(MAX_BACKENDS) {
        // A NetworkPolicy may refuse an echo request in the other direction.
        let back = begins
            .filter(|from| from.id != endpoint.id && !from.is_pod() && !endpoint.is_pod())
            .map(|from| IpAddr::from(from.ip))
            .filter(|ip| reach(view, endpoint.ip.into(), *ip, Traffic::Echo).is_ok());
        let part = PathRole::Answers {
            back,
            traffic: destination.traffic,
            through: destination
                .service
                .map(|(service, port)| (service.spec.name.clone(), port)),
        };
        queries.push(Query::new(endpoint, part));
    }
    queries
}

/// The endpoint of a host that reaches the published ports of host `but` as an outside client does.
fn stand_in(view: &View, but: Option<NodeId>) -> Option<&Endpoint> {
    let others = view.members.iter().filter(|m| Some(m.id) != but);
    let mut alive: Vec<&Member> = others.filter(|m| m.liveness == Liveness::Alive).collect();
    alive.sort_by_key(|member| member.id != view.me);

    let me = view.me();
    let mut host_endpoints = alive.into_iter().chain(me);
    host_endpoints.find_map(|member| host_endpoint(view, member))
}

/// Where packets arrive.
#[derive(Debug)]
pub(super) struct Destination<'a> {
    /// Possible receivers.
    pub(super) to: Vec<&'a Endpoint>,
    /// Port or echo request as the receivers see it.
    pub(super) traffic: Traffic,
    /// Service that forwards the packets, and its port.
    pub(super) service: Option<(&'a Service, u16)>,
    /// Host whose published port forwards the packets.
    pub(super) by: Option<NodeId>,
}

impl<'a> Destination<'a> {
    fn by(view: &'a View, open: &Open, traffic: Traffic) -> Self {
        let mut destination = Self {
            to: Vec::new(),
            traffic,
            service: None,
            by: None,
        };

        let endpoint = |id| view.endpoints.iter().find(move |e| e.id == id);
        match open {
            Open::SameNetwork { endpoint: id, .. }
            | Open::Rule { endpoint: id, .. }
            | Open::FromHost { endpoint: id } => {
                destination.to.extend(endpoint(*id));
            }
            Open::Service { service, backends } => {
                destination
                    .to
                    .extend(backends.iter().filter_map(|id| endpoint(*id)));
                destination.through(view, service, |port| vec![port.port]);
            }
            Open::Published {
                service,
                node,
                backends,
            } => {
                destination.by = Some(*node);
                destination
                    .to
                    .extend(backends.iter().filter_map(|id| endpoint(*id)));
                destination.through(view, service, |port| {
                    port.publish.iter().map(|at| at.port).collect()
                });
            }
            Open::Host { node } | Open::HostPort { node } => {
                let host_endpoint = view.member(node).and_then(|host| host_endpoint(view, host));
                destination.to.extend(host_endpoint);
            }
            Open::Itself | Open::Dns | Open::Outside => {}
        }
        destination
    }

    /// Follows packets to the target port of a service. `firsts` returns the first port of each
    /// range that is forwarded to the port.
    fn through(
        &mut self,
        view: &'a View,
        name: &ServiceName,
        firsts: impl Fn(&ServicePort) -> Vec<u16>,
    ) {
        let Traffic::Port(proto, number) = self.traffic else {
            return;
        };

        let nth = |port: &ServicePort| {
            firsts(port)
                .into_iter()
                .find(|first| Span::new(port.proto, *first, port.count).has(proto, number))
                .map(|first| number - first)
        };

        let services = view.balanced().chain(&view.remote_ports);
        let mut services = services.filter(|s| s.spec.name == *name);
        let found = services.find_map(|service| {
            let mut ports = service.spec.ports.iter();
            let (port, nth) = ports.find_map(|port| Some((port, nth(port)?)))?;
            Some((service, port.port + nth, port.target + nth))
        });

        if let Some((service, port, target)) = found {
            self.service = Some((service, port));
            self.traffic = Traffic::Port(proto, target);
        }
    }

    /// Step that names the backends of the service.
    fn service_step(&self, view: &View) -> Option<Step> {
        let (service, _) = self.service?;
        if view.lacks_ready(service) {
            return none_ready(view, service, &self.to);
        }

        let all: Vec<String> = self.to.iter().map(|e| parties::place(view, e)).collect();
        let front = match service.is_routed() {
            true => service.vip.to_string(),
            false => "the port".to_owned(),
        };
        let mut text = format!("{front} forwards to {}", all.join(", "));
        if self.to.iter().all(|e| view.is_draining(e)) {
            text += ", which are being drained, but no other backend is healthy";
        }
        Some(Stage::Service.fine(CLUSTER, text))
    }
}

fn open_in_words(view: &View, open: &Open) -> String {
    let host = |node: &NodeId| node_name(view, node);
    match open {
        Open::Published { service, node, .. } => {
            format!(
                "through port published by service {service} on {}",
                host(node)
            )
        }
        Open::Host { node } => format!("host {} answers echo requests", host(node)),
        Open::HostPort { node } => format!("host {} allows this port", host(node)),
        other => other.to_string(),
    }
}

/// The question, from which remedies are derived.
struct Asked<'a> {
    view: &'a View,
    sender: &'a Sender<'a>,
    receiver: &'a Receiver,
    traffic: Traffic,
}

impl Asked<'_> {
    /// Command that allows this traffic, if a container sends it.
    fn rule(&self) -> Option<String> {
        let Sender::Endpoint(from) = self.sender else {
            return None;
        };
        attempt(from, self.receiver, self.traffic).repair(self.view, from)
    }

    fn host(&self, node: &NodeId) -> String {
        node_name(self.view, node).to_string()
    }

    fn service(&self, name: &ServiceName) -> Option<&Service> {
        self.view.balanced().find(|s| s.spec.name == *name)
    }

    fn closed(&self, closed: Closed) -> Step {
        let Self {
            view,
            receiver,
            traffic,
            ..
        } = self;
        let at = |fault: Fault| fault.at(Stage::Reach, CLUSTER);

        match closed {
            Closed::OtherNetwork { from, to, endpoint } => {
                let reached = view.endpoints.iter().find(|e| e.id == endpoint);
                let place = reached.map_or(CLUSTER.to_owned(), |e| parties::place(view, e));
                let name = reached.map(|e| e.called().to_string()).unwrap_or_default();
                let port = port_text(*traffic).unwrap_or_else(|| "PORT".to_owned());
                let repair = command!("weft service create {} --port {}", name, port).to_string();
                Fault::OtherNetwork { from, to, repair }.at(Stage::Reach, place)
            }
            Closed::Nobody { address } if receiver.is_bound && address == receiver.address => {
                let name = receiver.name.clone().unwrap_or_default();
                Fault::StaleRecord { name, address }.at(Stage::Name, CLUSTER)
            }
            Closed::Nobody { address } => at(Fault::AddressUnused { address }),
            Closed::NodeDown { node } => {
                let fault = Fault::HostDown {
                    host: self.host(&node),
                    tried: Vec::new(),
                };
                fault.at(Stage::Path, self.host(&node))
            }
            Closed::NoBackend { service: name } => match self.service(&name) {
                Some(service) => nobody_behind(view, service),
                None => at(Fault::AddressUnused {
                    address: receiver.address,
                }),
            },
            Closed::NoSuchPort { service: name } => {
                let spec = self.service(&name).map(|service| &service.spec);
                at(no_such_port(name, spec, *traffic))
            }
            Closed::PortTaken {
                service,
                node,
                owner,
            } => {
                let place = self.host(&node);
                Fault::PortHeld {
                    service,
                    host: self.host(&node),
                    owner,
                }
                .at(Stage::Reach, place)
            }
            Closed::Host { node } => self.host_closed(node).at(Stage::Reach, self.host(&node)),
            Closed::External { why } => at(Fault::ExternalLimit { why }),
            Closed::Spare { .. } => at(Fault::Spare),
            Closed::DnsAlone => at(Fault::DnsAlone),
            Closed::FromOutside => at(Fault::NotPublished),
            Closed::NeverRouted => at(Fault::NeverRouted {
                address: receiver.address,
            }),
            Closed::Internal { network } => {
                let repair = self.rule();
                at(Fault::InternalNetwork { network, repair })
            }
            Closed::SourceNotListed { service } => at(self.source_not_listed(service)),
            Closed::Policy { network } => {
                let repair = self.rule();
                at(Fault::Policy { network, repair })
            }
        }
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn host_closed(&self, node: NodeId) -> Fault {
        let port = port_text(self.traffic).and_then(|port| match self.sender {
            Sender::Endpoint(from) => Some(match from.role() {
                Role::Container | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => port,
                Role::Host => format!("{port}@hosts"),
            }),
            Sender::Outside(_) => None,
        });

        // The flag replaces the whole list, so the remedy has to repeat the ports that are open.
        let open = self
            .view
            .endpoints
            .iter()
            .find(|e| e.is_host() && e.node == node)
            .map(|host| write_host_ports(&host.host_settings().open_ports))
            .filter(|open| !open.is_empty());
        let allow = port.as_ref().map(|port| match open {
            Some(open) => format!("{open},{port}"),
            None => port.clone(),
        });

        Fault::HostClosed {
            host: self.host(&node),
            allow,
            port,
        }
    }

    fn source_not_listed(&self, name: ServiceName) -> Fault {
        let listed = self
            .service(&name)
            .and_then(|service| service.spec.publish_from.as_ref());
        let listed: Vec<String> = listed
            .into_iter()
            .flatten()
            .map(ToString::to_string)
            .collect();

        let repair = match self.sender {
            Sender::Outside(ip) => command!(
                "weft service update {} --publish-from {},{}",
                name,
                listed.join(","),
                ip
            )
            .to_string(),
            Sender::Endpoint(_) => {
                format!("connect to the service's name, {name}, instead of its published port")
            }
        };
        Fault::SourceNotListed {
            service: name,
            listed,
            repair,
        }
    }
}

/// Formats a port as flags take it.
pub(super) fn port_text(traffic: Traffic) -> Option<String> {
    match traffic {
        Traffic::Echo => None,
        Traffic::Port(Proto::Tcp, port) => Some(port.to_string()),
        Traffic::Port(Proto::Udp, port) => Some(format!("{port}/udp")),
    }
}

/// `web:80`, `10.32.0.7:53/udp` or `[fd00::7]:80`; for echo requests only the name.
pub(super) fn with_port(to: &str, traffic: Traffic) -> String {
    match port_text(traffic) {
        Some(port) if to.contains(':') => format!("[{to}]:{port}"),
        Some(port) => format!("{to}:{port}"),
        None => to.to_owned(),
    }
}

fn nobody_behind(view: &View, service: &Service) -> Step {
    // It has backends, but refuses connections while none of them is ready.
    if let Some(step) = none_ready(view, service, &view.selected(service)) {
        return step;
    }

    let mut down = view.away.iter().filter(|away| !away.is_removed);
    if let Some(backend) = down.find(|away| service.selects(&away.endpoint)) {
        let fault = Fault::HostDown {
            host: backend.host.clone(),
            tried: Vec::new(),
        };
        return fault.at(Stage::Path, backend.host.clone());
    }

    let name = service.spec.name.clone();
    let labels = service.spec.selector.iter();
    let run = match labels.len() {
        0 => match &service.spec.binding {
            Some(Binding::Network(network)) if *network != default_network() => {
                command!("weft run --network {} --name {}", network, name)
            }
            _ => command!("weft run --name {}", name),
        },
        _ => labels.fold(command!("weft run"), |run, (key, value)| {
            run.option("--label", &format!("{key}={value}"))
        }),
    };
    let of_project = match &service.spec.binding {
        Some(Binding::Project(project)) => QualifiedName::new(project, name.as_str()),
        _ => QualifiedName::in_labels(&service.spec.selector),
    };
    let repair = match of_project {
        Some(name) => format!("start {name}, in the project's directory: weft compose up -d"),
        None => run.args(["--", "COMMAND"]).to_string(),
    };
    let fault = Fault::NoBackend {
        service: name,
        repair,
    };
    fault.at(Stage::Service, CLUSTER)
}

/// Names the backend that has been failing for the longest time.
fn none_ready(view: &View, service: &Service, backends: &[&Endpoint]) -> Option<Step> {
    let states = backends.iter().map(|e| (*e, view.health_of(service, e)));
    let (backend, state) = states.min_by_key(|(_, state)| state.since)?;
    let place = parties::place(view, backend);
    let fault = Fault::NoBackendReady {
        service: service.spec.name.clone(),
        backend: place.clone(),
        why: state.result.why,
    };
    Some(fault.since(Stage::Service, place, state.since))
}

/// Formats a service's port as `--port` takes it.
fn port_flag(port: &ServicePort) -> String {
    let inside = Span::new(port.proto, port.target, port.count);
    let target = if port.target == port.port {
        String::new()
    } else {
        format!(":{}", inside.numbers())
    };
    let udp = if port.proto == Proto::Udp { "/udp" } else { "" };
    format!("{}{target}{udp}", port.span().numbers())
}

/// `--port` replaces the whole list, so the remedy has to repeat all ports.
fn no_such_port(service: ServiceName, spec: Option<&ServiceSpec>, traffic: Traffic) -> Fault {
    let ports: Vec<String> = spec
        .into_iter()
        .flat_map(|s| &s.ports)
        .map(port_flag)
        .collect();
    let all = ports.iter().cloned().chain(port_text(traffic));
    let flags = all.flat_map(|port| ["--port".to_owned(), port]);
    Fault::NoSuchPort {
        repair: command!("weft service update {}", service)
            .args(flags)
            .to_string(),
        service,
        ports,
    }
}

#[cfg(test)]
mod tests {

    use std::sync::Arc;

    use weft_model::objects::{Check, HEALTH_LABEL, HealthCheck, WhenUnready};

    use super::*;
    use crate::why::parties::tests::{add_service, label, view};

    const WEB: Traffic = Traffic::Port(Proto::Tcp, 80);

    fn traced(view: &View, from: &str, to: &str, traffic: Traffic) -> Trace {
        let sender = parties::sender(view, from).unwrap();
        let receiver =
            parties::receiver(view, &Facts::default(), &sender, None, to, Some(traffic)).unwrap();
        trace(view, &Facts::default(), &sender, &receiver, traffic)
    }

    fn fault(trace: &Trace) -> (&str, &str) {
        let step = trace.steps.iter().find(|step| !step.ok).unwrap();
        assert!(trace.queries.is_empty());
        let repair = step.repair.as_deref().unwrap_or_default();
        (step.fault.as_deref().unwrap(), repair)
    }

    #[test]
    fn both_hosts_examine_their_end() {
        let view = view();
        let trace = traced(&view, "client", "db", WEB);
        assert!(trace.steps.iter().all(|step| step.ok));
        let [begins, answers] = &trace.queries[..] else {
            panic!("{trace:?}")
        };
        assert_eq!(begins.node, view.members[0].id);
        let part = PathRole::Begins {
            name: Some("db".to_owned()),
            to: [10, 32, 0, 12].into(),
            traffic: WEB,
        };
        assert_eq!(begins.check.part, part);
        assert_eq!(answers.node, view.members[1].id);
        let part = PathRole::Answers {
            back: Some([10, 32, 0, 11].into()),
            traffic: WEB,
            through: None,
        };
        assert_eq!(answers.check.part, part);
    }

    #[test]
    fn service_is_proposed_between_networks() {
        let mut view = view();
        let trace = traced(&view, "client", "vault", WEB);
        let create = "weft service create vault --port 80";
        assert_eq!(fault(&trace), ("other-network", create));
        add_service(&mut view, "vault", ServicePort::new(Proto::Tcp, 80));
        let trace = traced(&view, "client", "vault", WEB);
        assert!(trace.steps.iter().all(|step| step.ok), "{trace:?}");
        assert_eq!(trace.queries.len(), 2);
        let other = traced(&view, "client", "vault", Traffic::Port(Proto::Udp, 53));
        let update = "weft service update vault --port 80 --port 53/udp";
        assert_eq!(fault(&other), ("no-such-port", update));
    }

    #[test]
    fn service_without_backends_says_why() {
        let mut view = view();
        add_service(&mut view, "web", ServicePort::new(Proto::Tcp, 80));
        let trace = traced(&view, "client", "web", WEB);
        assert_eq!(
            fault(&trace),
            ("no-backend", "weft run --name web -- COMMAND")
        );
        // A cloned view computes its backends again.
        let mut view = view.clone();
        let db = view
            .endpoints
            .iter_mut()
            .find(|e| e.ip.octets()[3] == 12)
            .unwrap();
        db.names.push(label("web"));
        db.labels = [(HEALTH_LABEL.to_owned(), "*=draining@9".to_owned())].into();
        let trace = traced(&view, "client", "web", WEB);
        assert!(trace.steps.iter().all(|step| step.ok), "{trace:?}");
        // Another one that does not pass the check changes nothing, and it gets no connections if
        // it is the only one.
        let service = Arc::make_mut(view.services.last_mut().unwrap());
        service.spec.health = Some(HealthCheck::new(Check::Tcp));
        service.spec.when_unready = Some(WhenUnready::Refuse);
        let trace = traced(&view, "client", "web", WEB);
        assert_eq!(
            fault(&trace),
            ("no-backend-ready", "weft service inspect web")
        );
        assert_eq!(trace.steps.last().unwrap().since, Some(9));
    }

    #[test]
    fn another_host_tests_for_an_outside_client() {
        let mut view = view();
        let ports = ServicePort::new(Proto::Tcp, 80).times(3);
        let port = ports.published(None, 8080);
        add_service(&mut view, "db", port);
        let published = Traffic::Port(Proto::Tcp, 8081);
        let trace = traced(&view, "198.51.100.7", "h1", published);
        let [begins, passes, answers] = &trace.queries[..] else {
            panic!("{trace:?}")
        };
        let [h1, h2] = [0, 1].map(|at| view.members[at].id);
        assert_eq!((begins.node, passes.node, answers.node), (h2, h1, h2));
        assert_eq!(passes.check.part, PathRole::Passes);
        let PathRole::Answers {
            traffic, through, ..
        } = &answers.check.part
        else {
            panic!("{answers:?}")
        };
        let second = Traffic::Port(Proto::Tcp, 81);
        assert_eq!(
            (*traffic, through.clone()),
            (second, Some((label("db"), 81)))
        );
    }
}
