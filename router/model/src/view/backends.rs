//! Selects the endpoints of a service that get new connections. All nodes with the same records
//! select the same ones.

use std::collections::{BTreeMap, BTreeSet};

use super::View;
use crate::objects::{Abilities, CheckResult, Condition, Endpoint, HealthState, Liveness, Service};
use crate::{EndpointId, NodeId};

/// Hosts whose containers are all being drained. The host's own endpoint has that mark.
pub fn drained_nodes(endpoints: &[Endpoint]) -> BTreeSet<NodeId> {
    let hosts = endpoints.iter().filter(|e| e.is_host());
    let drained = hosts.filter(|host| host.health().draining.is_some());
    drained.map(|host| host.node).collect()
}

/// The state of an outside target that its gateway can't reach.
fn unreachable(endpoint: &Endpoint) -> Option<HealthState> {
    let why = endpoint.target_state().failure.as_ref()?;
    Some(HealthState {
        result: CheckResult::failing(why),
        since: None,
    })
}

impl View {
    /// Backends of `service` that get new connections through its virtual IP and published ports,
    /// ordered by address as on every node. Those are the ready ones; if there are none, healthy
    /// ones that are being drained; and else the failing ones, unless the service refuses that.
    /// Backends on silent hosts count only if no other host has any. Containers of internal
    /// networks are left out.
    pub fn backends(&self, service: &Service) -> Vec<&Endpoint> {
        self.usable(service, |endpoint| {
            self.internal_network(endpoint.ip).is_none()
        })
    }

    /// Like [`Self::backends`], for the containers of internal networks that the client sees. The
    /// client connects to them directly.
    pub fn internal_backends(
        &self,
        service: &Service,
        is_seen: impl Fn(&Endpoint) -> bool,
    ) -> Vec<&Endpoint> {
        self.usable(service, |endpoint| {
            self.internal_network(endpoint.ip).is_some() && is_seen(endpoint)
        })
    }

    fn usable(&self, service: &Service, is_eligible: impl Fn(&Endpoint) -> bool) -> Vec<&Endpoint> {
        let mut backends = self.selected(service);
        backends.retain(|endpoint| is_eligible(endpoint));

        let mut backends = self.best(service, backends);
        if service.refuses_unready() {
            backends.retain(|e| self.is_healthy(service, e));
        }
        backends
    }

    fn best<'a>(&self, service: &Service, mut backends: Vec<&'a Endpoint>) -> Vec<&'a Endpoint> {
        if backends.iter().any(|e| self.answers(&e.node)) {
            backends.retain(|e| self.answers(&e.node));
        } else if backends.iter().any(|e| !self.is_down(e)) {
            backends.retain(|e| !self.is_down(e));
        }

        let rank = |e: &&Endpoint| (!self.is_healthy(service, e), self.is_draining(e));
        let best = backends.iter().map(rank).min();
        backends.retain(|e| Some(rank(e)) == best);
        backends
    }

    /// State of a backend.
    pub fn health_of(&self, service: &Service, endpoint: &Endpoint) -> HealthState {
        match endpoint.health().draining {
            None if !self.draining.contains(&endpoint.node) => self.checked(service, endpoint),
            since => HealthState {
                since,
                ..HealthState::just(Condition::Draining)
            },
        }
    }

    /// Result of the service's health check, also for a draining backend. A backend is ready if
    /// there is no check, or if its host doesn't support checks.
    fn checked(&self, service: &Service, endpoint: &Endpoint) -> HealthState {
        if let Some(state) = unreachable(endpoint) {
            return state;
        }
        if service.is_of_containers() && service.spec.health.is_none() {
            return self.own_health(endpoint);
        }
        if service.spec.health.is_none() || !self.understands(&endpoint.node, Abilities::HEALTH) {
            return HealthState::just(Condition::Ready);
        }

        let found = endpoint.health().services.get(&service.spec.name).cloned();
        found.unwrap_or_else(|| HealthState::just(Condition::Starting))
    }

    /// Result of the container's label `weft.check`, or else of its engine's health check.
    fn own_health(&self, endpoint: &Endpoint) -> HealthState {
        if let Some(state) = unreachable(endpoint) {
            return state;
        }
        if self.understands(&endpoint.node, Abilities::DETAILS)
            && let Some(own) = endpoint.own_check()
        {
            return self.checked(&own, endpoint);
        }
        HealthState::just(endpoint.engine_health())
    }

    /// Returns the worst condition of each endpoint that is not ready, by draining, its own check
    /// and those of its services. A service that refuses connections without a ready backend does
    /// not count: its check selects a leader among healthy ones.
    pub fn unready(&self) -> BTreeMap<EndpointId, Condition> {
        let own = self.endpoints.iter().map(|e| {
            if self.is_draining(e) {
                (e.id, Condition::Draining)
            } else {
                (e.id, self.own_health(e).result.condition)
            }
        });

        let checked = self
            .services
            .iter()
            .filter(|s| s.spec.health.is_some() && !s.refuses_unready());
        let checked = checked.flat_map(|service| {
            let backends = self.selected(service).into_iter();
            backends.map(|e| (e.id, self.checked(service, e).result.condition))
        });

        let mut unready = BTreeMap::new();
        for (id, condition) in own.chain(checked) {
            if condition != Condition::Ready {
                let worst = unready.entry(id).or_insert(condition);
                *worst = condition.max(*worst);
            }
        }
        unready
    }

    /// Whether the endpoint should get no new connections.
    pub fn is_draining(&self, endpoint: &Endpoint) -> bool {
        self.draining.contains(&endpoint.node) || endpoint.health().draining.is_some()
    }

    /// Whether the service has backends, but none of them passes its check.
    pub fn lacks_ready(&self, service: &Service) -> bool {
        let best = self.best(service, self.selected(service));
        let first = best.first();
        first.is_some_and(|first| !self.is_healthy(service, first))
    }

    pub(super) fn is_healthy(&self, service: &Service, endpoint: &Endpoint) -> bool {
        self.checked(service, endpoint).result.condition == Condition::Ready
    }

    /// Whether the node is a member that is known to be alive.
    pub fn answers(&self, node: &NodeId) -> bool {
        self.member(node)
            .is_some_and(|m| m.liveness == Liveness::Alive)
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::objects::EndpointKind;
    use crate::objects::{Check, HEALTH_LABEL, HealthCheck, WhenUnready};
    use crate::objects::{Member, ServicePort, ServiceSpec};
    use crate::{AddressPlan, ClusterId, EndpointId, Label, Proto};

    const NODES: [NodeId; 2] = [NodeId([1; 32]), NodeId([2; 32])];

    fn service(health: Option<Check>) -> Service {
        let port = ServicePort::new(Proto::Tcp, 80);
        let spec = ServiceSpec {
            health: health.map(HealthCheck::new),
            ..ServiceSpec::new(Label::parse("web").unwrap(), vec![port])
        };
        spec.at([10, 47, 0, 2].into())
    }

    /// Two hosts with one backend each, and the backends' health labels.
    fn view(given: [&str; 2]) -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        let mut view = View::empty(NODES[0], cluster, plan);
        for (number, (node, given)) in (1u8..).zip(NODES.into_iter().zip(given)) {
            let name = Label::parse("node").unwrap();
            view.members.push(Member::new(node, name));
            view.abilities.insert(node, Abilities::OURS);
            let ip = [10, 32, 0, number].into();
            let mut endpoint = Endpoint::new(EndpointId([number; 8]), node, ip);
            endpoint.names = vec![Label::parse("web").unwrap()];
            endpoint.labels = [(HEALTH_LABEL.to_owned(), given.to_owned())].into();
            view.endpoints.push(endpoint);
        }
        view
    }

    fn used(view: &View, service: &Service) -> Vec<u8> {
        let backends = view.backends(service);
        backends.iter().map(|e| e.id.0[0]).collect()
    }

    #[test]
    fn a_checked_backend_gets_nothing_before_it_is_ready() {
        let checked = service(Some(Check::Tcp));
        let one = view(["web=ready@1", ""]);
        assert_eq!(used(&one, &checked), [1]);
        assert_eq!(used(&one, &service(None)), [1, 2]);
        let failing = view(["web=failing@1", "web=ready@1"]);
        assert_eq!(used(&failing, &checked), [2]);
        // The result of another service's check doesn't count.
        assert_eq!(used(&view(["web=ready@1", "api=ready@1"]), &checked), [1]);
    }

    #[test]
    fn if_no_backend_is_ready_all_are_used() {
        let checked = service(Some(Check::Tcp));
        let none = view(["web=failing@1", ""]);
        assert_eq!(used(&none, &checked), [1, 2]);
        assert!(none.lacks_ready(&checked));
        assert!(!none.lacks_ready(&service(None)));
        let mut refusing = checked.clone();
        refusing.spec.when_unready = Some(WhenUnready::Refuse);
        assert!(used(&none, &refusing).is_empty() && none.lacks_ready(&refusing));
        // The ready backend of a silent host doesn't count.
        let mut silent = view(["web=failing@1", "web=ready@1"]);
        silent.members[1].liveness = Liveness::Silent;
        assert_eq!(used(&silent, &checked), [1]);
    }

    #[test]
    fn on_a_host_without_checks_all_backends_are_ready() {
        let mut mixed = view(["", ""]);
        mixed.abilities.insert(NODES[1], Abilities::LONGER_VALUES);
        assert_eq!(used(&mixed, &service(Some(Check::Tcp))), [2]);
    }

    #[test]
    fn a_draining_backend_is_used_only_while_no_other_is_healthy() {
        let checked = service(Some(Check::Tcp));
        let leader = view(["*=draining@1;web=ready@1", "web=failing@1"]);
        assert_eq!(used(&leader, &checked), [1]);
        assert!(!leader.lacks_ready(&checked));
        assert_eq!(used(&leader, &service(None)), [2]);
        let next = view(["*=draining@1;web=ready@1", "web=ready@1"]);
        assert_eq!(used(&next, &checked), [2]);
        let failing = view(["*=draining@1;web=failing@1", "web=failing@1"]);
        assert_eq!(used(&failing, &checked), [2]);
        let mut host = view(["", ""]);
        host.draining.insert(NODES[1]);
        assert_eq!(used(&host, &service(None)), [1]);
        host.draining.insert(NODES[0]);
        assert_eq!(used(&host, &service(None)), [1, 2]);
    }

    #[test]
    fn the_hosts_own_endpoint_drains_all_of_its_containers() {
        let mut endpoints = view(["*=draining@1", ""]).endpoints;
        assert_eq!(drained_nodes(&endpoints), BTreeSet::new());
        endpoints[0].kind = EndpointKind::Host;
        assert_eq!(drained_nodes(&endpoints), BTreeSet::from([NODES[0]]));
    }
}
