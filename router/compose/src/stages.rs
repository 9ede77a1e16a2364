//! Divides `weft --on HOSTS compose up` into stages. All hosts finish a stage before any host
//! begins the next one, so the order of the hosts does not matter. No I/O.
//!
//! Each host derives the same stages from the file and the command.

use crate::model::Model;
use crate::watch::stated_monitor;

#[derive(Debug, PartialEq, Eq)]
pub enum Stage<'a> {
    /// Jobs, and services that jobs need. None depends on another one of this stage.
    Jobs(Vec<&'a String>),
    /// As [`Self::Rest`], but only on hosts with a container that has crashed within its `monitor`.
    /// Between its crashes, such a container looks like a good replica to the other hosts.
    Unproven,
    /// The command's other services.
    Rest,
}

/// Returns the stages for a command's services on all hosts. The last one is [`Stage::Rest`].
pub fn stages<'a>(model: &'a Model, services: &[&'a String]) -> Vec<Stage<'a>> {
    let jobs = services.iter().copied().filter(|name| model.is_job(name));
    let mut left = model.closure(jobs, &|_| false);
    left.retain(|name| services.contains(name));

    let mut stages = Vec::new();
    while !left.is_empty() {
        let waits = |name: &&String| model.dependencies(name).any(|(one, _)| left.contains(&one));
        let (later, now): (Vec<&String>, Vec<&String>) = left.iter().copied().partition(waits);
        if now.is_empty() {
            // Compose reports the cycle.
            break;
        }
        stages.push(Stage::Jobs(now));
        left = later;
    }

    let mut all = services.iter().map(|name| &model.services[*name]);
    if all.any(|service| stated_monitor(service).is_some()) {
        stages.push(Stage::Unproven);
    }
    stages.push(Stage::Rest);
    stages
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steps::tests::shop;

    #[test]
    fn jobs_follow_their_dependencies_and_precede_all_other_services() {
        let model = shop();
        let all = Vec::from_iter(model.services.keys());
        let [db, migrate, web] = ["db", "migrate", "web"].map(String::from);
        let wanted = [
            Stage::Jobs(vec![&db]),
            Stage::Jobs(vec![&migrate]),
            Stage::Rest,
        ];
        assert_eq!(stages(&model, &all), wanted);
        assert_eq!(stages(&model, &[&db, &web]), [Stage::Rest]);
    }
}
