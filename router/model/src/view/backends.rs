//! Selects the replicas that get new connections, for the balancer, names and diagnosis. All nodes
//! with the same records select the same ones.

use std::collections::{BTreeMap, BTreeSet};

use super::View;
use crate::objects::{
    CheckResult, Condition, Endpoint, ForwardedPorts, HealthState, Listeners, Liveness, Service,
};
use crate::traffic::Traffic;
use crate::{EndpointId, NodeId, Proto};

/// The reasons against a replica, the gravest first. The least value wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Objections {
    is_closed: bool,
    is_unhealthy: bool,
    is_draining: bool,
    /// It has not passed its own check, and the service has no check that overrules this.
    is_unhealthy_by_itself: bool,
    is_stalled: bool,
    /// Most clients come over IPv4.
    lacks_ipv4: bool,
}

/// The ports of the backends that a connection can be for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackendPort {
    Tcp(u16),
    /// Any port of a range. Servers such as those for FTP open these only when they need them.
    TcpRange,
    Udp,
}

impl BackendPort {
    pub fn of(ports: ForwardedPorts) -> Self {
        match (ports.proto, ports.count) {
            (Proto::Udp, _) => Self::Udp,
            (Proto::Tcp, 1) => Self::Tcp(ports.target),
            (Proto::Tcp, _) => Self::TcpRange,
        }
    }
}

/// The backends of a service for one port.
#[derive(Debug, Default)]
pub struct Backends<'a> {
    /// They get new connections. Ordered by address.
    pub chosen: Vec<&'a Endpoint>,
    /// They would get new connections without the chosen ones.
    pub standby: Vec<&'a Endpoint>,
    /// Those on standby that may get a connection which the chosen ones don't accept, in groups
    /// of equal rank, the best first.
    pub fallbacks: Vec<Vec<&'a Endpoint>>,
    /// Those fallbacks that may accept a connection and then fail its request.
    pub unwell: Vec<&'a Endpoint>,
}

impl<'a> Backends<'a> {
    fn rank(candidates: Vec<&'a Endpoint>, judge: impl Fn(&Endpoint) -> Objections) -> Self {
        let mut groups: BTreeMap<Objections, Vec<&Endpoint>> = BTreeMap::new();
        for endpoint in candidates {
            groups.entry(judge(endpoint)).or_default().push(endpoint);
        }

        let chosen = groups.pop_first().map(|(_, best)| best);
        let standby = groups.values().flatten().copied().collect();
        groups.retain(|objections, _| !objections.is_draining);
        let unwell = groups.iter().filter(|(objections, _)| {
            objections.is_unhealthy || objections.is_unhealthy_by_itself || objections.is_stalled
        });
        Self {
            unwell: unwell.flat_map(|(_, group)| group).copied().collect(),
            chosen: chosen.unwrap_or_default(),
            standby,
            fallbacks: groups.into_values().collect(),
        }
    }

    /// Ranks suspected backends behind their equals. The fault may be this host's or its clients',
    /// so at least half of them stay, and all do if all are suspected.
    fn demote(&mut self, service: &Service, is_suspected: impl Fn(&Endpoint) -> bool) {
        let used = self.chosen.iter().filter(|e| service.weight(e) > 0);
        let count = used.clone().count();
        let mut suspected: Vec<&Endpoint> = used.filter(|e| is_suspected(e)).copied().collect();
        if (1..count).contains(&suspected.len()) {
            suspected.truncate(count / 2);
            self.chosen.retain(|e| !suspected.contains(e));
            self.standby.extend(&suspected);
            self.fallbacks.insert(0, suspected);
        }
    }
}

/// Hosts whose containers are all being drained. The host's own endpoint has that mark.
pub fn drained_nodes(endpoints: &[Endpoint]) -> BTreeSet<NodeId> {
    let hosts = endpoints.iter().filter(|e| e.is_host());
    let drained = hosts.filter(|host| host.health().withdrawn_since().is_some());
    drained.map(|host| host.node).collect()
}

/// The state of an outside target that its gateway can't reach.
fn unreachable(endpoint: &Endpoint) -> Option<HealthState> {
    endpoint.target_state().failure.as_deref().map(failing)
}

pub(super) fn not_listening(listeners: &Listeners, port: u16) -> HealthState {
    let condition = match listeners {
        Listeners::Starting => Condition::Starting,
        _ => Condition::Failing,
    };
    let why = Some(format!("nothing listens on port {port}"));
    HealthState {
        result: CheckResult {
            why,
            ..CheckResult::just(condition)
        },
        since: None,
    }
}

fn stalled_port(service: &Service, endpoint: &Endpoint) -> Option<u16> {
    let mut stalled = endpoint.health().stalled.iter().copied();
    stalled.find(|port| service.single_tcp_targets().any(|target| target == *port))
}

pub(super) fn failing(why: &str) -> HealthState {
    HealthState {
        result: CheckResult::failing(why),
        since: None,
    }
}

impl View {
    /// Returns the backends for connections to one port, through the virtual IP and published
    /// ports. `is_suspected` has what this host has seen of that port. Containers of internal
    /// networks are left out.
    pub fn backends_at(
        &self,
        service: &Service,
        port: BackendPort,
        is_suspected: impl Fn(&Endpoint) -> bool,
    ) -> Backends<'_> {
        let candidates = self.candidates(service, |e| self.is_balanced(service, e));
        let mut backends = Backends::rank(candidates, |endpoint| {
            let health = endpoint.health();
            Objections {
                is_closed: self.is_closed_at(endpoint, port),
                is_stalled: matches!(port, BackendPort::Tcp(port) if health.stalled.contains(&port)),
                lacks_ipv4: port != BackendPort::Udp && health.ipv6_only,
                ..self.objections(service, endpoint)
            }
        });
        backends.demote(service, is_suspected);
        backends
    }

    /// Returns the backends that get this traffic, which has the port of the virtual IP.
    pub fn backends_for(&self, service: &Service, traffic: Traffic) -> Vec<&Endpoint> {
        let port = match traffic {
            Traffic::Port(Proto::Tcp, port) => {
                BackendPort::Tcp(service.spec.target(Proto::Tcp, port))
            }
            Traffic::Port(Proto::Udp, _) => BackendPort::Udp,
            Traffic::Echo => return self.backends(service),
        };
        self.backends_at(service, port, |_| false).chosen
    }

    /// Like [`Self::backends_at`], for no particular port.
    pub fn backends(&self, service: &Service) -> Vec<&Endpoint> {
        let candidates = self.candidates(service, |e| self.is_balanced(service, e));
        Backends::rank(candidates, |e| self.objections(service, e)).chosen
    }

    /// Like [`Self::backends`], for the containers of internal networks that the client sees. The
    /// client connects to them directly.
    pub fn internal_backends(
        &self,
        service: &Service,
        is_seen: impl Fn(&Endpoint) -> bool,
    ) -> Vec<&Endpoint> {
        let candidates = self.candidates(service, |e| !self.is_balanced(service, e) && is_seen(e));
        Backends::rank(candidates, |e| self.objections(service, e)).chosen
    }

    /// Returns those of the containers with one name that the name resolves to. `is_peer` accepts
    /// the client's own replicas: databases find each other by name before any of them is ready.
    pub fn replicas_by_name<'a>(
        &self,
        mut replicas: Vec<&'a Endpoint>,
        is_peer: impl Fn(&Endpoint) -> bool,
    ) -> Vec<&'a Endpoint> {
        if replicas.len() < 2 {
            return replicas;
        }

        self.keep_reachable(&mut replicas);
        let has_checks = !replicas.iter().any(|e| e.is_pod() || is_peer(e));
        let judge = |endpoint: &Endpoint| Objections {
            is_closed: has_checks && endpoint.health().listeners == Listeners::Starting,
            is_unhealthy: has_checks && !self.passes_own_check(endpoint),
            is_draining: self.is_draining(endpoint),
            is_stalled: has_checks && !endpoint.health().stalled.is_empty(),
            ..Objections::default()
        };
        Backends::rank(replicas, judge).chosen
    }

    /// Whether one of the `others` would get the new connections of a container that is drained.
    pub fn has_substitute<'a>(
        &self,
        endpoint: &Endpoint,
        others: impl IntoIterator<Item = &'a Endpoint>,
    ) -> bool {
        let judge = |endpoint: &Endpoint| Objections {
            is_closed: endpoint.health().listeners != Listeners::Open,
            is_unhealthy: !self.passes_own_check(endpoint),
            is_stalled: !endpoint.health().stalled.is_empty(),
            ..Objections::default()
        };
        others.into_iter().any(|other| {
            let is_usable =
                self.answers(&other.node) && !other.is_spare && !self.is_draining(other);
            is_usable && judge(other) <= judge(endpoint)
        })
    }

    /// Only the virtual IP of a project leads into an internal network, because its clients are in
    /// that network too.
    fn is_balanced(&self, service: &Service, endpoint: &Endpoint) -> bool {
        self.internal_network(endpoint.ip).is_none() || service.spec.project_vip().is_some()
    }

    /// Returns the backends that may get a connection if there is no better one.
    fn candidates(
        &self,
        service: &Service,
        is_eligible: impl Fn(&Endpoint) -> bool,
    ) -> Vec<&Endpoint> {
        let mut backends = self.selected(service);
        // A port that stays on its host never leads to the replicas of other hosts.
        let is_own_port = service.stays_on_host() && service.is_routed();
        backends.retain(|e| is_eligible(e) && (!is_own_port || e.node == self.me));
        self.keep_reachable(&mut backends);
        backends.retain(|e| !self.is_ruled_out(service, e));
        backends
    }

    /// Whether the service's check keeps a backend from connections even if no other is ready.
    fn is_ruled_out(&self, service: &Service, endpoint: &Endpoint) -> bool {
        if service.obeys_answers() {
            let result = self.checked(service, endpoint).result;
            return result.has_declined || result.condition == Condition::Starting;
        }
        service.refuses_unready() && !self.is_healthy(service, endpoint)
    }

    /// Whether the service's check leaves it no backend.
    pub fn rules_out_all(&self, service: &Service) -> bool {
        self.candidates(service, |_| true).is_empty()
    }

    /// Endpoints on silent hosts count only if no other host has any.
    fn keep_reachable(&self, endpoints: &mut Vec<&Endpoint>) {
        if endpoints.iter().any(|e| self.answers(&e.node)) {
            endpoints.retain(|e| self.answers(&e.node));
        } else if endpoints.iter().any(|e| !self.is_down(e)) {
            endpoints.retain(|e| !self.is_down(e));
        }
    }

    fn objections(&self, service: &Service, endpoint: &Endpoint) -> Objections {
        Objections {
            is_closed: self.is_closed(service, endpoint),
            is_unhealthy: !self.is_healthy(service, endpoint),
            is_draining: self.is_draining(endpoint),
            is_unhealthy_by_itself: !self.unchecked_health(service, endpoint).is_ready(),
            is_stalled: stalled_port(service, endpoint).is_some(),
            lacks_ipv4: false,
        }
    }

    fn is_closed_at(&self, endpoint: &Endpoint, port: BackendPort) -> bool {
        match port {
            BackendPort::Tcp(port) => endpoint.health().listeners.lacks(port),
            BackendPort::TcpRange => endpoint.health().listeners == Listeners::Starting,
            BackendPort::Udp => false,
        }
    }

    /// Whether a backend listens on none of the service's ports.
    pub(super) fn is_closed(&self, service: &Service, endpoint: &Endpoint) -> bool {
        if endpoint.health().listeners == Listeners::Open {
            return false;
        }

        let mut ports = service.spec.ports.iter().flat_map(|p| p.forwarded_ports());
        ports.all(|ports| self.is_closed_at(endpoint, BackendPort::of(ports)))
    }

    /// Returns the state that a backend has by itself, if the service does not judge it.
    pub(super) fn unchecked_health(&self, service: &Service, endpoint: &Endpoint) -> HealthState {
        if service.spec.health.is_some() {
            HealthState::just(Condition::Ready)
        } else {
            self.own_health(endpoint)
        }
    }

    /// Whether the container has passed its `weft.check`, or else its engine's health check.
    pub fn passes_own_check(&self, endpoint: &Endpoint) -> bool {
        self.own_health(endpoint).is_ready()
    }

    /// Result of the service's health check, also for a draining backend. A backend is ready if
    /// there is no check, or if its host doesn't support checks.
    pub(super) fn checked(&self, service: &Service, endpoint: &Endpoint) -> HealthState {
        if let Some(state) = unreachable(endpoint) {
            return state;
        }
        if service.is_of_containers() && service.spec.health.is_none() {
            return self.own_health(endpoint);
        }
        if service.spec.health.is_none() {
            return HealthState::just(Condition::Ready);
        }

        let found = endpoint.health().services.get(&service.spec.name).cloned();
        found.unwrap_or_else(|| HealthState::just(Condition::Starting))
    }

    /// Result of the container's label `weft.check`, or else of its engine's health check.
    pub(super) fn own_health(&self, endpoint: &Endpoint) -> HealthState {
        if let Some(state) = unreachable(endpoint) {
            return state;
        }
        if let Some(own) = endpoint.own_check() {
            return self.checked(&own, endpoint);
        }
        HealthState::just(endpoint.engine_health())
    }

    /// Returns the worst condition of each endpoint that is not ready, by draining, its own check,
    /// its listeners and the checks of its services. A service that refuses connections without a
    /// ready backend does not count: its check selects a leader among healthy ones.
    pub fn unready(&self) -> BTreeMap<EndpointId, Condition> {
        let draining = self.endpoints.iter().filter(|e| self.is_draining(e));
        let draining = draining.map(|e| (e.id, Condition::Draining));

        let mut unready = self.unhealthy();
        for (id, condition) in draining.chain(self.passed_over()) {
            let worst = unready.entry(id).or_insert(condition);
            *worst = condition.max(*worst);
        }
        unready
    }

    /// Returns the backends that don't listen on a port on which another backend does. A port that
    /// all of them leave unused is no fault of one.
    pub fn passed_over(&self) -> Vec<(EndpointId, Condition)> {
        let mut found = Vec::new();
        if self
            .endpoints
            .iter()
            .all(|e| e.health().listeners == Listeners::Open)
        {
            return found;
        }

        for service in self.balanced() {
            let backends = self.selected(service);
            for port in service.single_tcp_targets() {
                let lacking = backends.iter().filter(|e| e.health().listeners.lacks(port));
                if lacking.clone().count() < backends.len() {
                    let condition =
                        |e: &Endpoint| not_listening(&e.health().listeners, port).result.condition;
                    found.extend(lacking.map(|e| (e.id, condition(e))));
                }
            }
        }
        found
    }

    /// Like [`Self::unready`], by checks alone.
    pub fn unhealthy(&self) -> BTreeMap<EndpointId, Condition> {
        let endpoints = self.endpoints.iter();
        let own = endpoints.map(|e| (e.id, self.own_health(e).result.condition));

        let checked = self
            .services
            .iter()
            .filter(|s| s.spec.health.is_some() && !s.refuses_unready());
        let checked = checked.flat_map(|service| {
            let backends = self.selected(service).into_iter();
            backends.map(|e| (e.id, self.checked(service, e).result.condition))
        });

        let mut unhealthy = BTreeMap::new();
        for (id, condition) in own.chain(checked) {
            if condition != Condition::Ready {
                let worst = unhealthy.entry(id).or_insert(condition);
                *worst = condition.max(*worst);
            }
        }
        unhealthy
    }

    /// Whether the endpoint should get no new connections.
    pub fn is_draining(&self, endpoint: &Endpoint) -> bool {
        self.draining.contains(&endpoint.node) || endpoint.health().withdrawn_since().is_some()
    }

    /// Whether the endpoint keeps its UDP flows although it is drained.
    pub fn is_finishing(&self, endpoint: &Endpoint) -> bool {
        let is_stopping = |e: &Endpoint| e.health().stopping.is_some();
        let mut hosts = self.endpoints.iter().filter(|e| e.is_host());
        is_stopping(endpoint)
            || (self.draining.contains(&endpoint.node)
                && hosts.any(|host| host.node == endpoint.node && is_stopping(host)))
    }

    /// Whether the service has backends, but none of them passes its check.
    pub fn lacks_ready(&self, service: &Service) -> bool {
        let mut backends = self.selected(service);
        self.keep_reachable(&mut backends);
        !backends.is_empty() && !backends.iter().any(|e| self.is_healthy(service, e))
    }

    /// Whether the service's check has a result for a backend, and it is a failure.
    pub fn has_failed_check(&self, service: &Service, endpoint: &Endpoint) -> bool {
        self.checked(service, endpoint).result.condition == Condition::Failing
    }

    pub(super) fn is_healthy(&self, service: &Service, endpoint: &Endpoint) -> bool {
        self.checked(service, endpoint).is_ready()
    }

    /// Whether the node is a member that is not down. It may be silent.
    pub fn is_up(&self, node: &NodeId) -> bool {
        self.member(node)
            .is_some_and(|m| m.liveness != Liveness::Down)
    }

    /// Whether the node is a member that is known to be alive.
    pub fn answers(&self, node: &NodeId) -> bool {
        self.member(node)
            .is_some_and(|m| m.liveness == Liveness::Alive)
    }
}

#[cfg(test)]
mod tests;
