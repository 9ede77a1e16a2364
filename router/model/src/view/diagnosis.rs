//! The state of each container, with its cause. All commands, the metrics and the page take it from
//! here. [`super::backends`] decides who gets connections.

use std::collections::BTreeMap;

use super::backends::{failing, not_listening};
use super::{View, node_name};
use crate::health::{ContainerHealth, ContainerState};
use crate::objects::{
    CheckResult, Condition, Endpoint, HealthState, Instance, Liveness, Run, Service,
};
use crate::text::plain;
use crate::{EndpointId, NodeId, Proto};

/// The endpoints that are not ready.
pub type Ailments = BTreeMap<EndpointId, HealthState>;

/// Returns the state and the cause that an engine has reported.
fn of_run(run: Run) -> (ContainerState, String) {
    use ContainerState as State;
    let (state, cause) = match run {
        Run::Unknown => (State::Unknown, ContainerHealth::NO_ENGINE),
        Run::Missing => (State::Removed, "it was not created"),
        Run::Removed => (State::Removed, "it was removed"),
        Run::Created => (State::Starting, "it was created, but not started"),
        Run::Starting => (State::Starting, "its health check has not passed yet"),
        Run::Running => (State::Ready, ""),
        Run::Unhealthy => (State::Unhealthy, "its health check fails"),
        Run::Paused => (State::Paused, "it is paused"),
        Run::Stopping => (State::Stopping, "it is being stopped"),
        Run::Stopped => (State::Stopped, "it was stopped"),
        Run::Completed => (State::Completed, ""),
        Run::OutOfMemory => (State::Exited, "it ran out of memory"),
        Run::Interrupted => (State::Exited, "it ended with Docker or its host"),
        Run::NotStarted => (State::NotStarted, "Docker could not start it"),
        Run::Exited(KILLED) => (State::Exited, "it was killed, with status 137"),
        Run::Exited(status) => return (State::Exited, format!("it exited with status {status}")),
        Run::Crashing(status) => {
            let cause = format!("it exits again and again, last with status {status}");
            return (State::CrashLoop, cause);
        }
    };
    (state, cause.to_owned())
}

/// Exit status after SIGKILL.
const KILLED: i32 = 137;

impl View {
    /// Returns the state of a backend, with the gravest reason against it.
    pub fn health_of(&self, service: &Service, endpoint: &Endpoint) -> HealthState {
        self.diagnose(&[service], endpoint)
    }

    /// Like [`Self::health_of`], for all services and published ports of each endpoint. A service
    /// that refuses connections without a ready backend does not count: its check selects a leader
    /// among healthy ones.
    pub fn ailments(&self) -> Ailments {
        let mut services: BTreeMap<EndpointId, Vec<&Service>> = BTreeMap::new();
        for service in self.balanced().filter(|one| !one.refuses_unready()) {
            for backend in self.selected(service) {
                services.entry(backend.id).or_default().push(service);
            }
        }

        let all = self.endpoints.iter().map(|endpoint| {
            let own = services.remove(&endpoint.id).unwrap_or_default();
            (endpoint.id, self.diagnose(&own, endpoint))
        });
        all.filter(|(_, state)| !state.is_ready()).collect()
    }

    fn diagnose(&self, services: &[&Service], endpoint: &Endpoint) -> HealthState {
        let health = endpoint.health();
        if self.is_draining(endpoint) {
            return HealthState {
                since: health.withdrawn_since(),
                ..HealthState::just(Condition::Draining)
            };
        }

        let worst = |states: &mut dyn Iterator<Item = HealthState>| {
            states.max_by_key(|state| (!state.is_ready(), state.result.condition))
        };
        let checked = worst(&mut services.iter().map(|one| self.checked(one, endpoint)));
        let own = worst(&mut services.iter().map(|s| self.unchecked_health(s, endpoint)));
        let own = own.unwrap_or_else(|| self.own_health(endpoint));
        let checked = checked.unwrap_or_else(|| own.clone());

        if checked.result.why.is_none() || checked.is_ready() {
            let is_judged = own.result.condition == Condition::Failing && own.result.why.is_none();
            if let Some(state) = is_judged.then(|| self.engine_reason(endpoint)).flatten() {
                return state;
            }
            let is_used = |port: &&u16| {
                services.is_empty() || services.iter().any(|one| leads_to(one, **port))
            };
            if let Some(port) = health.stalled.iter().find(is_used) {
                return failing(&format!(
                    "it does not accept its connections at port {port}"
                ));
            }
        }
        if !checked.is_ready() {
            return checked;
        }
        if let Some(port) = self.missed_port(services, endpoint) {
            return not_listening(&health.listeners, port);
        }
        if !own.is_ready() {
            return own;
        }

        let has_ipv4 = |e: &&Endpoint| !e.health().ipv6_only;
        let is_passed_over = |service: &&Service| {
            service.has_port_of(Proto::Tcp) && self.selected(service).iter().any(has_ipv4)
        };
        match health.ipv6_only && services.iter().any(is_passed_over) {
            true => failing("it listens only on IPv6"),
            false => checked,
        }
    }

    /// Returns a port without a listener, if the backend has none at all or another backend has that
    /// one. Many images leave some of their ports unused.
    fn missed_port(&self, services: &[&Service], endpoint: &Endpoint) -> Option<u16> {
        let lacks = |one: &Endpoint, port: u16| one.health().listeners.lacks(port);
        let is_closed = services.iter().all(|one| self.is_closed(one, endpoint));
        services.iter().find_map(|service| {
            let is_used = |port| self.selected(service).iter().any(|one| !lacks(one, port));
            let mut targets = service.single_tcp_targets();
            targets.find(|port| lacks(endpoint, *port) && (is_closed || is_used(*port)))
        })
    }

    /// An endpoint's record does not say why its engine calls it failing.
    fn engine_reason(&self, endpoint: &Endpoint) -> Option<HealthState> {
        let mut all = self.reported_instances();
        let (_, found) = all.find(|(node, one)| {
            *node == endpoint.node && one.run.may_run() && one.ips.contains(&endpoint.ip)
        })?;
        matches!(found.run, Run::Paused | Run::Unhealthy).then(|| HealthState {
            result: CheckResult::failing(&of_run(found.run).1),
            since: Some(found.since),
        })
    }

    /// Leaves out the records of hosts that have gone back to a version that does not update them.
    pub fn reported_instances(&self) -> impl Iterator<Item = &(NodeId, Instance)> {
        let all = self.instances.iter();
        all.filter(|(node, _)| self.behind.get(node).is_none_or(Option::is_none))
    }

    /// Whether all of several other members are down. More likely, the fault is then here.
    pub fn is_cut_off(&self) -> bool {
        let others = self.members.iter();
        let others = others.filter(|one| one.id != self.me && !self.is_too_old(&one.id));
        others.clone().count() > 1 && others.into_iter().all(|one| one.liveness == Liveness::Down)
    }

    /// Returns the state of a container that its host reports.
    pub fn instance_health(
        &self,
        node: &NodeId,
        instance: &Instance,
        ailments: &Ailments,
    ) -> ContainerHealth {
        let (state, cause) = of_run(instance.run);
        let reported = ContainerHealth {
            name: plain(instance.name.clone()),
            node: node_name(self, node),
            ips: instance.ips.clone(),
            image: plain(instance.image.clone()),
            state,
            cause,
            since: (instance.since > 0).then_some(instance.since),
        };
        if instance.run.may_run()
            && self
                .member(node)
                .is_none_or(|m| m.liveness == Liveness::Down)
        {
            return self.lost(reported);
        }

        let endpoints = instance.ips.iter().filter_map(|ip| self.endpoint_at(*ip));
        let own = endpoints.filter(|one| one.node == *node && instance.run == Run::Running);
        let found = own.filter_map(|one| ailments.get(&one.id));
        match found.max_by_key(|one| one.result.condition) {
            Some(ailment) => observed(reported, ailment),
            None => reported,
        }
    }

    /// Returns the state of an endpoint. `ailment` is `None` while it is ready.
    pub fn endpoint_health(
        &self,
        endpoint: &Endpoint,
        ailment: Option<&HealthState>,
    ) -> ContainerHealth {
        let ready = ContainerHealth {
            name: endpoint.called().to_string(),
            node: node_name(self, &endpoint.node),
            ips: vec![endpoint.ip],
            image: String::new(),
            state: ContainerState::Ready,
            cause: String::new(),
            since: None,
        };
        match (self.endpoint_at(endpoint.ip), ailment) {
            (None, _) => self.lost(ready),
            (Some(_), Some(ailment)) => observed(ready, ailment),
            (Some(_), None) => ready,
        }
    }

    fn lost(&self, last: ContainerHealth) -> ContainerHealth {
        let (state, cause) = match self.is_cut_off() {
            true => (ContainerState::Unknown, "this host reaches no other one"),
            false => (ContainerState::Lost, "its host is down"),
        };
        ContainerHealth {
            state,
            cause: cause.to_owned(),
            since: None,
            ..last
        }
    }
}

fn leads_to(service: &Service, port: u16) -> bool {
    service.spec.project_vip().is_some() || service.single_tcp_targets().any(|one| one == port)
}

/// Adds what weft itself has observed of a running container.
fn observed(running: ContainerHealth, found: &HealthState) -> ContainerHealth {
    let (state, usual) = match found.result.condition {
        Condition::Ready => return running,
        Condition::Starting => (
            ContainerState::Starting,
            "its health check has not passed yet",
        ),
        Condition::Failing => (ContainerState::Failing, "its health check fails"),
        Condition::Draining => (ContainerState::Draining, "it gets no new connections"),
    };
    ContainerHealth {
        state,
        cause: plain(found.result.why.as_deref().unwrap_or(usual).to_owned()),
        since: found.since,
        ..running
    }
}
