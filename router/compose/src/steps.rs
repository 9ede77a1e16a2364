//! Orders the work of `up` on one host. No I/O.
//!
//! Given several services at once, Compose stops all outdated containers before it runs a job, and
//! some versions recreate the dependents of each changed service. So an update gives Compose one
//! dependency after the other.

use weft_model::compose::Replica;

use crate::model::{Condition, Dependency, Model};
use crate::start_first;

/// The services of a command, in the order of their update.
#[derive(Debug, PartialEq, Eq)]
pub struct Steps<'a> {
    /// Each of these is updated and started before the next one.
    pub early: Vec<&'a String>,
    /// No service waits for these. They stay as they are if an early one fails.
    pub late: Vec<&'a String>,
}

fn has_dependent(model: &Model, name: &str, among: &[&String]) -> bool {
    let mut dependencies = among.iter().flat_map(|other| model.dependencies(other));
    dependencies.any(|(needed, _)| needed == name)
}

/// Whether a running container of these services depends on another one of them.
pub fn has_running_dependent(model: &Model, services: &[&String], all: &[Replica]) -> bool {
    let running = all.iter().filter(|one| one.state.is_running());
    let running = running.map(|one| &one.service);
    let running: Vec<&String> = running.filter(|name| services.contains(name)).collect();
    services
        .iter()
        .any(|name| has_dependent(model, name, &running))
}

impl<'a> Steps<'a> {
    /// `ending` are the containers that Compose would end. Only a detached command has steps for
    /// all dependencies, because the others show each container's output from its start.
    pub fn new(
        model: &Model,
        services: &[&'a String],
        ending: &[&Replica],
        is_detached: bool,
    ) -> Self {
        let running = ending.iter().filter(|one| one.state.is_running());
        let replaced: Vec<&String> = running.map(|one| &one.service).collect();
        let mut early = services.to_vec();
        early.retain(|name| {
            (replaced.contains(name) && start_first::is_requested(&model.services[*name]))
                || (is_detached && !replaced.is_empty() && has_dependent(model, name, services))
        });

        let needed = model.closure(early, &|_| false);
        let mut all = services.to_vec();
        model.sort_by_depth(&mut all);
        let (early, late) = all.into_iter().partition(|name| needed.contains(name));
        Self { early, late }
    }

    /// Whether a later step waits for this service.
    pub fn is_dependency(&self, model: &Model, name: &str) -> bool {
        has_dependent(model, name, &self.early) || has_dependent(model, name, &self.late)
    }
}

/// Returns the services that Compose must be given to create the containers of `services`: these,
/// and their dependencies among those `here`. Compose 2.26 takes a service for changed if the
/// list of its dependencies differs from that of the last command.
///
/// Compose 5.5 always recreates a service that has a provider, so such a dependency is left out.
pub fn selection<'a>(
    model: &'a Model,
    services: &[&'a String],
    here: &[&String],
) -> Vec<&'a String> {
    let mut selected = model.closure(services.iter().copied(), &|_| false);
    selected.retain(|name| {
        services.contains(name) || (here.contains(name) && model.providers_of(&[name]).is_empty())
    });
    selected
}

/// Returns the strictest condition that one of the `dependents` has for a service.
pub fn condition(model: &Model, name: &str, dependents: &[&String]) -> Option<Dependency> {
    let all = dependents
        .iter()
        .flat_map(|other| model.dependencies(other));
    let own = all
        .filter(|(needed, _)| *needed == name)
        .map(|(_, how)| *how);
    own.filter(|how| how.condition != Condition::Started)
        .min_by_key(|how| (!how.required, how.condition))
}

/// Returns the running containers of `services` that restart with one of the `replaced` services.
pub fn restarting<'r>(
    model: &Model,
    all: &'r [Replica],
    services: &[&String],
    replaced: &[&String],
) -> Vec<&'r Replica> {
    let restarts = |one: &&Replica| {
        let mut dependencies = model.dependencies(&one.service);
        services.contains(&&one.service)
            && one.state.is_running()
            && dependencies.any(|(name, how)| how.restart && replaced.contains(&name))
    };
    all.iter().filter(restarts).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;
    use crate::replicas::tests::web;

    pub(crate) fn shop() -> Model {
        let completed = json!({"condition": "service_completed_successfully"});
        let file = json!({"services": {
            "cron": {},
            "db": {},
            "migrate": {"depends_on": {"db": {"condition": "service_healthy"}}},
            "proxy": {"depends_on": {"web": {}}},
            "web": {"depends_on": {"migrate": completed, "db": {}}},
        }});
        Model::parse(file.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn dependencies_go_first_only_if_a_detached_command_ends_a_container() {
        let model = shop();
        let all = Vec::from_iter(model.services.keys());
        let old = web("1", &[80]);
        let steps = Steps::new(&model, &all, &[&old], true);
        assert_eq!(steps.early, ["db", "migrate", "web"]);
        assert_eq!(steps.late, ["cron", "proxy"]);
        assert!(Steps::new(&model, &all, &[], true).early.is_empty());
        assert!(Steps::new(&model, &all, &[&old], false).early.is_empty());
    }

    #[test]
    fn selection_has_the_dependencies_on_this_host() {
        let model = shop();
        let [db, proxy, web] = ["db", "proxy", "web"].map(String::from);
        assert_eq!(
            selection(&model, &[&web], &[&db, &proxy, &web]),
            ["db", "web"]
        );
    }

    #[test]
    fn only_the_conditions_of_the_given_dependents_count() {
        let model = shop();
        let [migrate, web] = ["migrate", "web"].map(String::from);
        let of_db = |dependents: &[&String]| Some(condition(&model, "db", dependents)?.condition);
        assert_eq!(of_db(&[&web, &migrate]), Some(Condition::Healthy));
        assert_eq!(of_db(&[&web]), None);
    }
}
