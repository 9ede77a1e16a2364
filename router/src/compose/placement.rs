//! Decides which services a command starts on this host, and which it finds on others. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::compose::{ProjectState, ServiceOnHost};
use weft_model::objects::{ServiceState, query_name};

use super::model::{Condition, Dependency, Model};

/// The services that a command is about.
#[derive(Debug)]
pub(super) struct Request<'a> {
    /// Services that start here in any case.
    pub(super) wanted: Vec<&'a String>,
    /// Further services that start here unless another host has them.
    pub(super) optional: Vec<&'a String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Placement<'a> {
    /// Services that start here, each after its dependencies.
    pub(super) here: Vec<&'a String>,
    /// Dependencies that other hosts have.
    pub(super) elsewhere: BTreeSet<&'a String>,
}

/// The state in which a command needs a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    Running,
    Healthy,
    /// For `up --wait`: as [`Self::Healthy`], but a service that has ended has failed.
    Ready,
    Completed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Awaited {
    pub(super) goal: Goal,
    pub(super) required: bool,
    /// A successful end can stand in for the goal.
    pub(super) may_be_job: bool,
}

/// A service shares a namespace or volumes with one that another host has.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{service} must run on the same host as {companion}, which is on {host}; start it there, or \
     name {companion} too, to get a second one here"
)]
pub(super) struct Separated {
    service: String,
    companion: String,
    host: String,
}

/// Returns a service's rows. Hosts with an older weft know only the DNS form of its name. Hosts that
/// have only its data count if no host has more.
pub(super) fn rows_of<'a>(
    state: &'a ProjectState,
    service: &str,
) -> impl Iterator<Item = &'a ServiceOnHost> + Clone {
    let rows = state.services.iter();
    let rows = rows.filter(move |row| row.service == service || row.service == query_name(service));
    let exists = rows.clone().any(|row| row.state != ServiceState::Removed);
    rows.filter(move |row| !exists || row.state != ServiceState::Removed)
}

/// Returns the row of a service's containers on this host.
pub(super) fn local_row<'a>(state: &'a ProjectState, service: &str) -> Option<&'a ServiceOnHost> {
    rows_of(state, service).find(|row| row.local && row.state != ServiceState::Removed)
}

impl<'a> Request<'a> {
    /// For a command that names services.
    pub(super) fn named(names: Vec<&'a String>) -> Self {
        Self {
            wanted: names,
            optional: Vec::new(),
        }
    }

    /// For a command that names none, and so means all enabled ones.
    pub(super) fn all(model: &Model, enabled: Vec<&'a String>) -> Self {
        let dependencies = enabled.iter().flat_map(|name| model.dependencies(name));
        let dependencies: BTreeSet<&String> = dependencies.map(|(name, _)| name).collect();
        let (optional, wanted) = enabled
            .into_iter()
            .partition(|name| dependencies.contains(name));
        Self { wanted, optional }
    }

    /// All services that may start here.
    pub(super) fn candidates(&self, model: &'a Model) -> Vec<&'a String> {
        let all = self.wanted.iter().chain(&self.optional).copied();
        model.closure(all, &|_| false)
    }

    pub(super) fn place(
        &self,
        model: &'a Model,
        state: &ProjectState,
    ) -> Result<Placement<'a>, Separated> {
        let is_elsewhere = |name: &str| {
            let mut rows = rows_of(state, name).peekable();
            let is_wanted = self.wanted.iter().any(|wanted| *wanted == name);
            !is_wanted && rows.peek().is_some() && rows.all(|row| !row.local)
        };

        let all = self.wanted.iter().chain(&self.optional).copied();
        let here = model.closure(all, &is_elsewhere);
        for name in &here {
            let mut companions = model.services[*name].companions();
            if let Some(companion) = companions.find(|companion| is_elsewhere(companion)) {
                let hosts = rows_of(state, companion).map(|row| row.node.as_str());
                return Err(Separated {
                    service: (*name).clone(),
                    companion: companion.to_owned(),
                    host: hosts.collect::<Vec<_>>().join(", "),
                });
            }
        }

        let dependencies = here.iter().flat_map(|name| model.dependencies(name));
        let used = dependencies
            .map(|(name, _)| name)
            .chain(self.optional.iter().copied());
        let elsewhere = used.filter(|name| is_elsewhere(name)).collect();
        Ok(Placement { here, elsewhere })
    }
}

impl<'a> Placement<'a> {
    /// Returns the services here that must run before one of `pending`, on other hosts, can.
    pub(super) fn needed_by(
        &self,
        model: &'a Model,
        pending: impl Iterator<Item = &'a String>,
    ) -> Vec<&'a String> {
        let needed = model.closure(pending, &|_| false);
        let here = self.here.iter().copied();
        here.filter(|name| needed.contains(name)).collect()
    }
}

/// Returns what these services wait for outside of their own group, by service. Compose waits for
/// the rest. Of several conditions for one service, the strictest counts.
pub(super) fn awaited<'a>(model: &'a Model, group: &[&String]) -> BTreeMap<&'a String, Awaited> {
    let mut awaited: BTreeMap<&String, Dependency> = BTreeMap::new();
    for (name, dependency) in group.iter().flat_map(|name| model.dependencies(name)) {
        if group.contains(&name) || model.services[name].is_scaled_to_zero() {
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

/// Returns what `up --wait` demands of the services on other hosts. It leaves out optional
/// dependencies, which can't fail the command.
pub(super) fn awaited_at_end<'a>(
    model: &'a Model,
    placement: &Placement<'a>,
    state: &ProjectState,
) -> BTreeMap<&'a String, Awaited> {
    let mut awaited = BTreeMap::new();
    let mut unvisited = placement.here.clone();
    while let Some(service) = unvisited.pop() {
        for (name, dependency) in model.dependencies(service) {
            if !dependency.required || placement.here.contains(&name) {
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
    use crate::compose::waiting::{Verdict, verdict};

    /// proxy needs web, which needs db and cache. vpn shares the namespace of db.
    fn model() -> Model {
        let services = json!({
            "proxy": {"depends_on": {"web": {}}},
            "web": {"depends_on": {"db": {"condition": "service_healthy"}, "cache": {}}},
            "db": {},
            "cache": {},
            "vpn": {"depends_on": {"db": {}}, "network_mode": "service:db"},
        });
        Model::parse(json!({"services": services}).to_string().as_bytes()).unwrap()
    }

    /// `rows` are services, with a `+` for those on this host.
    fn state(rows: &str) -> ProjectState {
        let rows = rows.split_whitespace().map(|row| ServiceOnHost {
            service: row.trim_matches('+').to_owned(),
            node: "other".parse().unwrap(),
            local: row.starts_with('+'),
            state: ServiceState::Exited(0),
            has_volume: false,
            containers: Vec::new(),
        });
        ProjectState {
            services: rows.collect(),
            ..ProjectState::default()
        }
    }

    fn placed<'a>(model: &'a Model, named: &str, rows: &str) -> Result<Placement<'a>, Separated> {
        let keys = model.services.keys();
        let request = match named {
            "" => Request::all(model, keys.filter(|name| *name != "vpn").collect()),
            _ => Request::named(keys.filter(|name| named.contains(*name)).collect()),
        };
        request.place(model, &state(rows))
    }

    fn text(names: &[&String]) -> String {
        Vec::from_iter(names.iter().map(|name| name.as_str())).join(" ")
    }

    #[test]
    fn dependency_that_another_host_has_starts_only_if_it_is_named() {
        let model = model();
        for (named, rows, here) in [
            ("web", "", "db cache web"),
            ("web", "db", "cache web"),
            ("web db", "db", "db cache web"),
            ("web", "db +db cache", "db web"),
            ("proxy", "web", "proxy"),
            ("", "db proxy", "cache web proxy"),
        ] {
            assert_eq!(
                text(&placed(&model, named, rows).unwrap().here),
                here,
                "{named} / {rows}"
            );
        }
    }

    #[test]
    fn sidecar_is_not_separated_from_its_container() {
        assert!(placed(&model(), "vpn", "db").is_err());
    }

    #[test]
    fn service_that_an_awaited_one_needs_starts_first() {
        let model = model();
        let placement = placed(&model, "db proxy", "web cache").unwrap();
        let first = placement.needed_by(&model, placement.elsewhere.iter().copied());
        assert_eq!(text(&first), "db");
        assert_eq!(
            Vec::from_iter(awaited(&model, &placement.here).into_keys()),
            ["web"]
        );
    }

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

        let awaited = awaited_at_end(&model, &placement, &state(rows));
        assert_eq!(Vec::from_iter(awaited.keys().copied()), ["migrate", "seed"]);
        for (name, wanted) in awaited {
            assert_eq!(verdict(&state(rows), name, wanted), Verdict::Met);
        }
    }
}
