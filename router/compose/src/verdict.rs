//! Decides whether a condition of `depends_on` is met.

use weft_model::compose::ProjectState;
use weft_model::objects::ServiceState;

use crate::dependencies::{Awaited, Goal};
use crate::rows::rows_of;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Met,
    Pending,
    /// Compose would give up too.
    Failed,
}

/// One replica that is ready is enough for a client. A job must have succeeded on all hosts.
pub fn verdict(state: &ProjectState, service: &str, awaited: Awaited) -> Verdict {
    let states: Vec<ServiceState> = rows_of(state, service).map(|row| row.state).collect();
    let all = |wanted| !states.is_empty() && states.iter().all(|state| *state == wanted);
    let any = |is_wanted: fn(&ServiceState) -> bool| states.iter().any(is_wanted);

    // A database that was stopped has the status 0 too.
    let has_volume = rows_of(state, service).any(|row| row.has_volume);
    if awaited.may_be_job && !has_volume && all(ServiceState::Exited(0)) {
        return Verdict::Met;
    }

    let (is_met, has_failed) = match awaited.goal {
        Goal::Running => (any(|state| state.is_running()), false),
        Goal::Ready => (
            any(|state| matches!(state, ServiceState::Healthy | ServiceState::Running)),
            !any(|state| !matches!(state, ServiceState::Unhealthy | ServiceState::Exited(_))),
        ),
        Goal::Healthy => (
            any(|state| matches!(state, ServiceState::Healthy | ServiceState::Running)),
            all(ServiceState::Unhealthy),
        ),
        Goal::Completed => (
            all(ServiceState::Exited(0)),
            // A command on the job's host is about to run it again.
            rows_of(state, service).any(|row| {
                matches!(row.state, ServiceState::Exited(status) if status != 0)
                    && !(awaited.required && state.deploying.contains(&row.node))
            }),
        ),
    };
    match (is_met, has_failed) {
        (true, _) => Verdict::Met,
        (false, true) => Verdict::Failed,
        (false, false) => Verdict::Pending,
    }
}

#[cfg(test)]
mod tests {
    use weft_model::compose::ServiceOnHost;

    use super::*;

    #[test]
    fn conditions_are_those_of_compose() {
        use ServiceState::{Exited, Healthy, Planned, Starting, Unhealthy, Unknown};
        for (goal, states, wanted) in [
            (Goal::Running, &[Starting][..], Verdict::Met),
            (
                Goal::Running,
                &[Exited(0), Planned, Unknown],
                Verdict::Pending,
            ),
            (Goal::Healthy, &[Unhealthy, Healthy], Verdict::Met),
            (Goal::Ready, &[Starting], Verdict::Pending),
            (Goal::Ready, &[Exited(0), Unhealthy], Verdict::Failed),
            (Goal::Healthy, &[Starting], Verdict::Pending),
            (Goal::Healthy, &[Unhealthy], Verdict::Failed),
            (Goal::Completed, &[Exited(0)], Verdict::Met),
            (Goal::Completed, &[], Verdict::Pending),
            (Goal::Completed, &[Exited(0), Exited(1)], Verdict::Failed),
        ] {
            let rows = states.iter().map(|state| ServiceOnHost {
                service: "db".to_owned(),
                node: "other".parse().unwrap(),
                local: false,
                state: *state,
                has_volume: false,
                spare: false,
                containers: Vec::new(),
            });
            let state = ProjectState {
                services: rows.collect(),
                ..crate::plan::tests::state("")
            };
            let awaited = Awaited {
                goal,
                required: true,
                may_be_job: false,
            };
            assert_eq!(
                verdict(&state, "db", awaited),
                wanted,
                "{goal:?} {states:?}"
            );
        }
    }
}
