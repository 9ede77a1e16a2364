//! Waits for the conditions of `depends_on` that Compose can't see, because the services are on
//! other hosts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use weft_model::compose::ProjectState;
use weft_model::objects::ServiceState;

use super::list::project_state;
use super::model::{Condition, Dependency};
use super::placement::rows_of;
use crate::client::Client;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval for repeating what the command waits for.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Met,
    Pending,
    /// Compose would give up too.
    Failed,
}

/// One replica that is ready is enough for a client. A job must have succeeded on all hosts.
pub(super) fn verdict(state: &ProjectState, service: &str, condition: Condition) -> Verdict {
    let states: Vec<ServiceState> = rows_of(state, service).map(|row| row.state).collect();
    let all = |wanted| !states.is_empty() && states.iter().all(|state| *state == wanted);
    let any = |is_wanted: fn(&ServiceState) -> bool| states.iter().any(is_wanted);

    let (is_met, has_failed) = match condition {
        Condition::Started => (any(|state| state.is_running()), false),
        // A higher status means that a signal has stopped it.
        Condition::Ran => (
            any(|state| state.is_running() || matches!(state, ServiceState::Exited(0..128))),
            false,
        ),
        Condition::Ready => (
            any(|state| matches!(state, ServiceState::Healthy | ServiceState::Running)),
            !any(|state| !matches!(state, ServiceState::Unhealthy | ServiceState::Exited(_))),
        ),
        Condition::Healthy => (
            any(|state| matches!(state, ServiceState::Healthy | ServiceState::Running)),
            all(ServiceState::Unhealthy),
        ),
        Condition::Completed => (
            all(ServiceState::Exited(0)),
            any(|state| matches!(state, ServiceState::Exited(status) if *status != 0)),
        ),
    };
    match (is_met, has_failed) {
        (true, _) => Verdict::Met,
        (false, true) => Verdict::Failed,
        (false, false) => Verdict::Pending,
    }
}

/// Describes where a service is and in which state, such as `db on h1 (starting)`.
pub(super) fn whereabouts(state: &ProjectState, service: &str) -> String {
    let places = rows_of(state, service).map(|row| format!("{} ({})", row.node, row.state));
    match places.collect::<Vec<_>>().join(" and ").as_str() {
        "" => format!("{service}, which no host has any more,"),
        places => format!("{service} on {places}"),
    }
}

fn goal(condition: Condition) -> &'static str {
    match condition {
        Condition::Started | Condition::Ran => "run",
        Condition::Healthy | Condition::Ready => "be healthy",
        Condition::Completed => "complete successfully",
    }
}

pub(super) struct Waiter<'a> {
    pub(super) client: &'a Client,
    pub(super) project: &'a str,
    pub(super) timeout: Duration,
}

impl Waiter<'_> {
    pub(super) fn wait(&self, mut awaited: BTreeMap<&String, Dependency>) -> Result<()> {
        let start = Instant::now();
        let mut reported: BTreeMap<&String, (String, Instant)> = BTreeMap::new();
        while !awaited.is_empty() {
            let state = project_state(self.client, self.project)?;
            for (service, dependency) in awaited.clone() {
                let text = format!(
                    "{} to {}",
                    whereabouts(&state, service),
                    goal(dependency.condition)
                );
                let cause = match verdict(&state, service, dependency.condition) {
                    Verdict::Met => {
                        awaited.remove(service);
                        continue;
                    }
                    Verdict::Failed => format!("can't wait for {text}, because it has failed"),
                    Verdict::Pending if start.elapsed() >= self.timeout => {
                        format!(
                            "waited {} for {text}",
                            humantime::format_duration(self.timeout)
                        )
                    }
                    Verdict::Pending => {
                        let last = reported.get(service);
                        if last.is_none_or(|(old, at)| {
                            *old != text || at.elapsed() >= PROGRESS_INTERVAL
                        }) {
                            eprintln!("weft: waiting for {text}");
                            reported.insert(service, (text, Instant::now()));
                        }
                        continue;
                    }
                };

                if dependency.required {
                    bail!(
                        "{cause}; start it there, or go on without it by --no-deps. A service that \
                         you name always starts here, with its own data: weft compose up -d {service}"
                    );
                }
                eprintln!("weft: {cause}; going on, because it is not required");
                awaited.remove(service);
            }

            if !awaited.is_empty() {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use weft_model::compose::ServiceOnHost;

    use super::*;

    #[test]
    fn conditions_are_those_of_compose() {
        use ServiceState::{Exited, Healthy, Planned, Starting, Unhealthy, Unknown};
        for (condition, states, wanted) in [
            (Condition::Started, &[Starting][..], Verdict::Met),
            (
                Condition::Started,
                &[Exited(0), Planned, Unknown],
                Verdict::Pending,
            ),
            (Condition::Healthy, &[Unhealthy, Healthy], Verdict::Met),
            (Condition::Ran, &[Exited(0)], Verdict::Met),
            (Condition::Ran, &[Exited(137)], Verdict::Pending),
            (Condition::Ready, &[Starting], Verdict::Pending),
            (Condition::Ready, &[Exited(0), Unhealthy], Verdict::Failed),
            (Condition::Healthy, &[Starting], Verdict::Pending),
            (Condition::Healthy, &[Unhealthy], Verdict::Failed),
            (Condition::Completed, &[Exited(0)], Verdict::Met),
            (Condition::Completed, &[], Verdict::Pending),
            (
                Condition::Completed,
                &[Exited(0), Exited(1)],
                Verdict::Failed,
            ),
        ] {
            let rows = states.iter().map(|state| ServiceOnHost {
                service: "db".to_owned(),
                node: "other".parse().unwrap(),
                local: false,
                state: *state,
                has_volume: false,
                containers: Vec::new(),
            });
            let state = ProjectState {
                services: rows.collect(),
                ..ProjectState::default()
            };
            assert_eq!(
                verdict(&state, "db", condition),
                wanted,
                "{condition:?} {states:?}"
            );
        }
    }
}
