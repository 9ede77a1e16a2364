//! Adds what is known about the containers at both ends, also about those that don't run. No I/O.

use std::net::Ipv4Addr;

use weft_compose::health;
use weft_model::diagnostics::{PathRole, Step, WhyRequest};
use weft_model::health::{ContainerHealth, ContainerState, ServiceHealth, ServiceKind, Standing};
use weft_model::objects::query_name;
use weft_model::view::View;

use super::fault::Fault;
use super::parties::{self, Sender, short};
use super::stage::Stage;
use super::trace::{CLUSTER, Trace};

/// The faults of an end that does not exist.
const ABSENT: [&str; 4] = [
    "name-unknown",
    "project-name-absent",
    "address-unused",
    "no-backend",
];

pub(super) fn apply(view: &View, request: &WhyRequest, trace: &mut Trace) {
    let mut all = health::of_view(view);
    all.retain(|service| service.kind != ServiceKind::Service);

    let is_absent = |step: &&mut Step| {
        ABSENT
            .iter()
            .any(|code| step.fault.as_deref() == Some(code))
    };
    if let Some(step) = trace.steps.iter_mut().find(is_absent) {
        let (typed, project) = match parties::sender(view, &request.from) {
            Ok(Sender::Endpoint(from)) => (&request.to, from.project()),
            Ok(Sender::Outside(_)) => (&request.to, None),
            Err(_) => (&request.from, None),
        };
        if let Some((service, container)) = meant(&all, short(typed), project) {
            *step = failed(service, container, Stage::of_step(&step.step));
        }
        return;
    }

    let servers = trace.queries.iter();
    let servers = servers.filter(|query| matches!(query.check.part, PathRole::Answers { .. }));
    let servers =
        servers.filter_map(|query| view.endpoints.iter().find(|e| e.id == query.check.endpoint));
    let ips: Vec<Ipv4Addr> = servers.map(|server| server.ip).collect();
    let is_reached = |one: &&ContainerHealth| {
        !one.state.has_ended() && one.ips.iter().any(|ip| ips.contains(ip))
    };
    for service in all.iter().filter(|one| one.state < Standing::Outdated) {
        let Some(reached) = service.containers.iter().find(is_reached) else {
            continue;
        };
        // The probe shows whether such a container answers, and its host knows the listeners.
        let may_answer = [ContainerState::Failing, ContainerState::Unhealthy];
        let fails = reached.state.is_fault() && !may_answer.contains(&reached.state);
        trace.steps.push(match fails {
            true => failed(service, reached, Stage::Service),
            false => Stage::Service.fine(CLUSTER, service.text.clone()),
        });
    }
}

/// Finds the worst container that the user may mean, unless all is well with it. A name without a
/// project is that of the sender's. If the sender has none, the name must be unique.
fn meant<'a>(
    all: &'a [ServiceHealth],
    typed: &str,
    project: Option<&str>,
) -> Option<(&'a ServiceHealth, &'a ContainerHealth)> {
    let typed = query_name(typed);
    let found = all.iter().filter_map(|service| {
        let name = service
            .in_project()
            .filter(|(of, _)| project.is_none_or(|own| own == *of))
            .map_or(service.name.as_str(), |(_, name)| name);
        let is_named = [name, &service.name]
            .iter()
            .any(|name| query_name(name) == typed);
        let container = service.containers.iter().find(|one| {
            is_named
                || query_name(&one.name) == typed
                || one.ips.iter().any(|ip| ip.to_string() == typed)
        });
        Some((service, container?))
    });
    let found: Vec<_> = found.collect();
    let own = found.iter().find(|(service, _)| {
        service
            .in_project()
            .is_some_and(|(of, _)| Some(of) == project)
    });
    let only = found.first().filter(|_| found.len() == 1);
    own.or(only)
        .copied()
        .filter(|(_, container)| !container.cause.is_empty())
}

fn failed(service: &ServiceHealth, container: &ContainerHealth, stage: Stage) -> Step {
    let is_worst = service.containers.first() == Some(container);
    let fault = Fault::ContainerDown {
        service: service.name.clone(),
        is_last: service.serving == 0,
        cause: container.cause.clone(),
        repair: service.advice.clone().filter(|_| is_worst),
    };
    fault.since(stage, container.place(), container.since)
}
