//! The conditions that services on other hosts must meet for a command. No I/O.

use std::collections::BTreeMap;

use weft_model::compose::ProjectState;
use weft_model::objects::ServiceState;

use crate::model::{Condition, Dependency, Model};
use crate::rows::rows_of;

/// The state in which a command needs a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    Running,
    Healthy,
    /// For `up --wait`: as [`Self::Healthy`], but a service that has ended has failed.
    Ready,
    Completed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Awaited {
    pub goal: Goal,
    pub required: bool,
    /// A successful end can stand in for the goal.
    pub may_be_job: bool,
}

/// Returns what these services wait for outside of their own group, by service. Compose waits for
/// the rest. Of several conditions for one service, the strictest counts.
pub fn awaited<'a>(model: &'a Model, group: &[&String]) -> BTreeMap<&'a String, Awaited> {
    let mut awaited: BTreeMap<&String, Dependency> = BTreeMap::new();
    for (name, dependency) in group.iter().flat_map(|name| model.dependencies(name)) {
        if group.contains(&name) || model.services[name].count() == 0 {
            continue;
        }
        let strictest = awaited.entry(name).or_insert(*dependency);
        strictest.condition = strictest.condition.min(dependency.condition);
        strictest.required |= dependency.required;
    }

    let awaited = awaited.into_iter().map(|(name, dependency)| {
        let goal = match dependency.condition {
            Condition::Started => Goal::Running,
            Condition::Healthy => Goal::Healthy,
            Condition::Completed => Goal::Completed,
        };
        let wanted = Awaited {
            goal,
            required: dependency.required,
            may_be_job: goal == Goal::Running && !model.services[name].is_server(),
        };
        (name, wanted)
    });
    awaited.collect()
}

/// Returns the jobs that these services need through other services. An old container of a service
/// in between can meet its condition before the job has run.
pub fn indirect_jobs<'a>(model: &'a Model, group: &[&String]) -> BTreeMap<&'a String, Awaited> {
    let direct = awaited(model, group);
    let between = direct
        .iter()
        .filter(|(_, how)| how.required && how.goal != Goal::Completed);
    let between = model.closure(between.map(|(name, _)| *name), &|name| model.is_job(name));

    let mut jobs = awaited(model, &between);
    jobs.retain(|name, how| how.goal == Goal::Completed && !group.contains(name));
    jobs
}

/// Returns what `up --wait` demands of the services on other hosts. It leaves out optional
/// dependencies, which can't fail the command.
pub fn awaited_at_end<'a>(
    model: &'a Model,
    here: &[&'a String],
    state: &ProjectState,
) -> BTreeMap<&'a String, Awaited> {
    let mut awaited = BTreeMap::new();
    let mut unvisited = here.to_vec();
    while let Some(service) = unvisited.pop() {
        for (name, dependency) in model.dependencies(service) {
            if !dependency.required || here.contains(&name) {
                continue;
            }
            if !awaited.contains_key(name) {
                unvisited.push(name);
            }

            let wanted = awaited.entry(name).or_insert(Awaited {
                goal: Goal::Ready,
                required: true,
                may_be_job: !model.services[name].is_server(),
            });
            if dependency.condition == Condition::Completed {
                wanted.goal = Goal::Completed;
            }
        }
    }

    awaited.retain(|name, _| rows_of(state, name).any(|row| row.state != ServiceState::Removed));
    awaited
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan::tests::{placed, state};
    use crate::verdict::{Verdict, verdict};

    #[test]
    fn stopped_or_crashed_database_is_no_finished_job() {
        for (db, status, has_volume, wanted) in [
            (json!({}), 0, false, Verdict::Met),
            (json!({}), 1, false, Verdict::Pending),
            (json!({}), 0, true, Verdict::Pending),
            (json!({"expose": ["5432"]}), 0, false, Verdict::Pending),
            (json!({"healthcheck": {}}), 0, false, Verdict::Pending),
            (
                json!({"deploy": {"restart_policy": {}}}),
                0,
                false,
                Verdict::Pending,
            ),
        ] {
            let file = json!({"services": {"db": db, "web": {"depends_on": {"db": {}}}}});
            let model = Model::parse(file.to_string().as_bytes()).unwrap();
            let mut state = state("db");
            state.services[0].state = ServiceState::Exited(status);
            state.services[0].has_volume = has_volume;

            let (name, db) = awaited(&model, &[&"web".to_owned()]).pop_first().unwrap();
            assert_eq!(verdict(&state, name, db), wanted, "{file} {status}");
        }
    }

    #[test]
    fn final_wait_accepts_ended_jobs_and_skips_optional_dependencies() {
        let file = json!({"services": {
            "web": {"depends_on": {"seed": {}, "cache": {"required": false}}},
            "seed": {"depends_on": {"migrate": {}}},
            "migrate": {},
            "cache": {},
        }});
        let model = Model::parse(file.to_string().as_bytes()).unwrap();
        let rows = "seed migrate cache";
        let placement = placed(&model, "web", rows).unwrap();

        let awaited = awaited_at_end(&model, &placement.here, &state(rows));
        assert_eq!(Vec::from_iter(awaited.keys().copied()), ["migrate", "seed"]);
        for (name, wanted) in awaited {
            assert_eq!(verdict(&state(rows), name, wanted), Verdict::Met);
        }
    }
}
