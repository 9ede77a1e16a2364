//! Decides what a command changes in a project's layout, and which services it starts on this host.
//! No I/O.
//!
//! A plan is made although it has [refusals](Refusal). The caller carries it out only if the user
//! accepts all of them.

mod counts;
mod hosts;
mod refusals;
#[cfg(test)]
mod stories;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use weft_model::NodeName;
use weft_model::compose::{ProjectFacts, ProjectState};
use weft_model::objects::{Data, Placement, ServiceDefinition, ServiceState};
use weft_model::placement::Layout;
use weft_model::ports::TakenPort;

use crate::arguments::StartKind;
use crate::constraints::{allowed_hosts, is_global, names_host, replicas};
use crate::definitions::definitions;
use crate::model::Model;
use crate::remedies::{removing, starting};
use crate::rows::{all_rows, local_row};
use crate::storage::storage_ids;
use crate::warning::joined;
use hosts::{Hosts, Other};
pub use refusals::{Refusal, Risk};

/// A command, and the facts about the engines that matter for it.
#[derive(Debug)]
pub struct Request<'a> {
    pub kind: StartKind,
    /// The services that the command names, or else all enabled ones.
    pub selected: Vec<&'a String>,
    pub is_named: bool,
    /// False for `--no-deps`.
    pub with_dependencies: bool,
    /// The numbers of containers that the command sets.
    pub scales: BTreeMap<&'a String, usize>,
    /// Services whose containers are about to move from bridges to weft.
    pub on_bridges: BTreeSet<&'a String>,
    /// The services of `on_bridges` that have no running container in a network.
    pub leftovers: BTreeSet<&'a String>,
    /// Sources of the file's mounts that have files on this host.
    pub filled: BTreeSet<String>,
    /// The ports of each service that lead to other applications on this host.
    pub taken_ports: BTreeMap<&'a String, Vec<TakenPort>>,
    /// The project's containers here are from this directory, which has other variables.
    pub other_directory: Option<String>,
    /// The number of hosts on which the same command runs next.
    pub later_hosts: usize,
    /// `None` until the other hosts are asked. See [`Plan::needs_facts`].
    pub facts: Option<ProjectFacts>,
    pub accepted: BTreeSet<Risk>,
    /// Random number for new lists of hosts.
    pub new_id: u32,
}

/// The reason why a service starts here, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Listed,
    /// The container of `run`.
    OneOff,
    /// It has no hosts yet.
    First,
    /// This host is listed beside the others.
    Added,
    /// This host is listed instead of the others.
    Moved,
    /// Not here: the layout has other hosts.
    Elsewhere,
    /// Not here: a constraint excludes this host.
    Excluded,
    /// Not here: it shares a namespace or volumes with a service that does not start here.
    Separated,
}

/// One service in a plan.
#[derive(Debug)]
pub struct Step {
    pub decision: Decision,
    /// The number of its containers here.
    pub count: usize,
    hosts: Hosts,
    data: Data,
    /// The hosts that its constraints permit.
    allowed: Option<BTreeSet<NodeName>>,
}

#[derive(Debug)]
pub struct Plan<'a> {
    /// Services that start here, each after its dependencies.
    pub here: Vec<&'a String>,
    /// The command's other services and dependencies.
    pub elsewhere: BTreeSet<&'a String>,
    /// All services of the file.
    pub steps: BTreeMap<&'a String, Step>,
    /// This host's new records.
    pub placements: Vec<Placement>,
    /// The file as other hosts are to see it afterwards.
    pub file: Vec<ServiceDefinition>,
    /// The refusals that the user has not accepted.
    pub refusals: Vec<Refusal>,
    pub notes: Vec<String>,
    /// The project has other hosts, and this one is about to get containers or networks of it.
    joins: bool,
}

/// A command that no consent makes possible.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Impossible {
    #[error(
        "{service} must run on the same host as {companion}, which belongs to {hosts}; start it \
         there, or name {companion} too"
    )]
    Separated {
        service: String,
        companion: String,
        hosts: String,
    },
    #[error(
        "nothing was started, because {0} has no host. The host with its data was removed \
         from the cluster, or was taken out of the layout. Choose the host whose copy of the \
         data {0} should use, and run on that host: {up}",
        up = starting(.0)
    )]
    WithoutHost(String),
}

impl Decision {
    pub fn starts_here(self) -> bool {
        !matches!(self, Self::Elsewhere | Self::Excluded | Self::Separated)
    }

    fn lists_this_host(self) -> bool {
        self.starts_here() && self != Self::OneOff
    }

    fn is_change(self) -> bool {
        matches!(self, Self::First | Self::Added | Self::Moved)
    }
}

impl Step {
    fn allows(&self, host: &NodeName) -> bool {
        self.allowed
            .as_ref()
            .is_none_or(|hosts| hosts.contains(host))
    }

    pub(crate) fn has_data(&self) -> bool {
        self.data == Data::Own
    }

    /// Returns the other hosts that have the service.
    pub(crate) fn others(&self) -> impl Iterator<Item = &NodeName> {
        self.hosts.names()
    }

    /// Returns the other hosts that have the service, or else those that the file permits.
    pub fn other_hosts(&self) -> String {
        match &self.allowed {
            _ if !self.hosts.others.is_empty() => joined(self.hosts.names()),
            Some(hosts) if hosts.len() == 1 => joined(hosts),
            Some(hosts) if hosts.is_empty() => "no host".to_owned(),
            _ => "another host".to_owned(),
        }
    }

    pub fn reason(&self) -> &'static str {
        match self.decision {
            Decision::Listed => "the layout has this host",
            Decision::OneOff => "the command names it",
            Decision::First => "it has no host yet",
            Decision::Added => "this host is added",
            Decision::Moved => "it moves to this host",
            Decision::Elsewhere => "the layout has it there",
            Decision::Excluded => "its constraints exclude this host",
            Decision::Separated => "it shares a namespace or volumes with a service there",
        }
    }
}

impl<'a> Request<'a> {
    /// All services that may start here.
    pub fn candidates(&self, model: &'a Model) -> Vec<&'a String> {
        model.closure(self.selected.iter().copied(), &|_| false)
    }

    pub fn names(&self, service: &String) -> bool {
        self.is_named && self.selected.contains(&service)
    }

    /// Whether Compose is given the service, but makes no container of it. `run` always makes one.
    pub fn creates_nothing(&self, plan: &Plan<'_>, service: &String) -> bool {
        plan.lasting().contains(&service) && plan.steps[service].count == 0
    }

    pub fn plan(&self, model: &'a Model, state: &ProjectState) -> Result<Plan<'a>, Impossible> {
        let planner = Planner {
            request: self,
            model,
            state,
        };
        let mut steps: BTreeMap<&String, Step> = BTreeMap::new();
        // Compose lists a service's companions among its dependencies, so they are decided first.
        for name in model.closure(model.services.keys(), &|_| false) {
            let step = planner.step(name, &steps);
            steps.insert(name, step);
        }

        let is_left_out = |name: &str| {
            let name = name.to_owned();
            let is_concerned = self.with_dependencies || self.selected.contains(&&name);
            !is_concerned || !steps[&name].decision.starts_here()
        };
        let here = model.closure(self.selected.iter().copied(), &is_left_out);
        let mut elsewhere: BTreeSet<&String> = self.selected.iter().copied().collect();
        if self.with_dependencies {
            let needed = here.iter().flat_map(|name| model.dependencies(name));
            elsewhere.extend(needed.map(|(name, _)| name));
        }
        elsewhere.retain(|name| !here.contains(name));

        let mut plan = Plan {
            file: planner.file(&here),
            here,
            elsewhere,
            steps,
            placements: Vec::new(),
            refusals: Vec::new(),
            notes: Vec::new(),
            joins: false,
        };
        plan.check(model)?;
        plan.joins = planner.joins(&plan);
        plan.placements = planner.placements(&plan);
        plan.refusals = refusals::find(&planner, &plan);
        plan.refusals
            .retain(|one| !self.accepted.contains(&one.risk));
        plan.notes = planner.notes(&plan);
        Ok(plan)
    }
}

impl<'a> Plan<'a> {
    fn check(&self, model: &Model) -> Result<(), Impossible> {
        if let Some(&name) = self
            .elsewhere
            .iter()
            .find(|name| self.steps[**name].hosts.has_none_left())
        {
            return Err(Impossible::WithoutHost(name.clone()));
        }

        for &name in &self.here {
            let mut companions = model.services[name].companions();
            let absent = companions.find_map(|one| {
                let (companion, step) = self.steps.get_key_value(&one.to_owned())?;
                (self.elsewhere.contains(companion) && !step.decision.starts_here())
                    .then_some((companion, step))
            });
            if let Some((&companion, step)) = absent {
                return Err(Impossible::Separated {
                    service: name.clone(),
                    companion: companion.clone(),
                    hosts: step.other_hosts(),
                });
            }
        }
        Ok(())
    }

    /// Whether the other hosts must be asked before the plan counts.
    pub fn needs_facts(&self) -> bool {
        self.joins
            || !self.placements.is_empty()
            || self.refusals.iter().any(|one| one.risk == Risk::EmptyData)
    }

    /// Returns the services that get containers here, without the one of `run`.
    pub fn lasting(&self) -> Vec<&'a String> {
        let here = self.here.iter().copied();
        here.filter(|name| self.steps[name].decision != Decision::OneOff)
            .collect()
    }

    /// Returns the services here that services of other hosts depend on.
    pub fn needed_elsewhere(&self, model: &'a Model) -> Vec<&'a String> {
        let others = model
            .services
            .keys()
            .filter(|name| !self.steps[name].decision.starts_here());
        let needed = model.closure(others, &|_| false);
        let here = self.lasting().into_iter();
        here.filter(|name| needed.contains(name)).collect()
    }
}

struct Planner<'a> {
    request: &'a Request<'a>,
    model: &'a Model,
    state: &'a ProjectState,
}

impl<'a> Planner<'a> {
    fn step(&self, name: &String, earlier: &BTreeMap<&String, Step>) -> Step {
        let hosts = Hosts::of(self.model, name, self.state);
        let members = self.state.layout.members.keys().cloned().collect();
        let mut step = Step {
            decision: Decision::Elsewhere,
            count: 0,
            data: self.data(name, &hosts),
            allowed: allowed_hosts(self.model, name, &members),
            hosts,
        };
        step.count = counts::here(self, name, &step);

        let companions = self.model.services[name].companions();
        let companions: Vec<&Step> = companions
            .filter_map(|one| earlier.get(&one.to_owned()))
            .collect();
        step.decision = self.decide(name, &step, &companions);
        // A service without containers needs no host.
        if step.decision.is_change() && step.count == 0 && !self.request.names(name) {
            step.decision = Decision::Elsewhere;
        }
        step
    }

    fn data(&self, name: &str, hosts: &Hosts) -> Data {
        let service = &self.model.services[name];
        // Only containers show the volumes of an image.
        let mut rows = self.state.services.iter().filter(|row| row.service == name);
        let is_stored = rows.any(|row| row.has_volume || row.state == ServiceState::Removed);
        // The layout still has a volume that the last update has removed.
        let has_containers = |other: &Other| other.state.is_some_and(ServiceState::is_running);
        let is_shown = !hosts.others.is_empty() && hosts.others.iter().all(has_containers);
        let is_kept_elsewhere = hosts.layout.has_data() && !hosts.is_here && !is_shown;

        if service.is_replicated() || is_global(service) {
            Data::Replicated
        } else if self.model.has_data(name) || is_stored || is_kept_elsewhere {
            Data::Own
        } else {
            Data::None
        }
    }

    fn decide(&self, name: &String, step: &Step, companions: &[&Step]) -> Decision {
        let Request {
            kind,
            scales,
            on_bridges,
            leftovers,
            ..
        } = self.request;
        let hosts = &step.hosts;
        let is_named = self.request.names(name);
        let is_asked_for = is_named
            || scales.get(name).is_some_and(|count| *count > 0)
            || (on_bridges.contains(name) && !leftovers.contains(name) && !hosts.is_spare_here);

        if is_named && *kind == StartKind::Run {
            return Decision::OneOff;
        }
        if !is_asked_for && companions.iter().any(|one| !one.decision.lists_this_host()) {
            return Decision::Separated;
        }
        if hosts.is_here {
            let is_choice =
                is_named && hosts.can_choose(self.request.accepted.contains(&Risk::Failover));
            return if is_choice {
                Decision::Moved
            } else {
                Decision::Listed
            };
        }

        let is_allowed = step.allows(&self.state.layout.node);
        let follows = !companions.is_empty() && is_allowed;
        if hosts.others.is_empty() && !hosts.has_none_left() {
            // A command on another host names it, and is about to state that.
            let mut rows = all_rows(self.state, name);
            let is_planned = rows.any(|row| !row.local && row.state == ServiceState::Planned);
            if is_planned && !is_asked_for && !is_global(&self.model.services[name]) {
                return Decision::Elsewhere;
            }
            return if is_asked_for || is_allowed {
                Decision::First
            } else {
                Decision::Excluded
            };
        }
        if follows && companions.iter().any(|one| one.decision == Decision::Moved) {
            return Decision::Moved;
        }

        let is_data = step.data == Data::Own;
        if is_asked_for || (follows && !is_data) {
            let is_single =
                is_data || (is_asked_for && replicas(&self.model.services[name]) == Some(1));
            let is_move = is_single && !hosts.others.iter().any(|other| other.is_active());
            return if is_move {
                Decision::Moved
            } else {
                Decision::Added
            };
        }
        if !is_data && is_allowed && self.is_missing_here(name, step) {
            return Decision::Added;
        }
        Decision::Elsewhere
    }

    /// Whether the file asks for a further host of a service without data.
    fn is_missing_here(&self, name: &String, step: &Step) -> bool {
        let service = &self.model.services[name];
        let members = self.state.layout.members.keys().cloned().collect();
        is_global(service)
            || names_host(service, &members)
            || !step.hosts.names().any(|host| step.allows(host))
            || counts::are_missing(service, &step.hosts)
    }

    /// Returns the hosts that the layout lists for any service.
    fn present_hosts(&self) -> BTreeSet<&'a NodeName> {
        let layouts = self.state.layout.services.values();
        let sites = layouts.flat_map(Layout::listed);
        sites.map(|site| &site.node).collect()
    }

    /// The container of `run` is a client too, and so are those that plain Compose starts in the
    /// project's networks. Later hosts of the same command may still have the previous file.
    fn joins(&self, plan: &Plan<'a>) -> bool {
        let present = self.present_hosts();
        let gets_clients = (!self.state.is_held && self.request.later_hosts == 0)
            || plan.lasting().len() < plan.here.len()
            || self.stated(plan).any(|(_, step)| step.decision.is_change());
        gets_clients && !present.is_empty() && !present.contains(&self.state.layout.node)
    }

    /// Returns the services whose records the command writes.
    fn stated<'p>(&self, plan: &'p Plan<'a>) -> impl Iterator<Item = (&'a String, &'p Step)> {
        let all: BTreeSet<&String> = plan
            .here
            .iter()
            .chain(&self.request.on_bridges)
            .copied()
            .collect();
        let steps = all.into_iter().map(|name| (name, &plan.steps[name]));
        steps.filter(|(_, step)| step.decision.lists_this_host())
    }

    fn placements(&self, plan: &Plan<'a>) -> Vec<Placement> {
        let mut placements = Vec::new();
        for (name, step) in self.stated(plan) {
            let Hosts { layout, others, .. } = &step.hosts;
            let new_id = self.request.new_id;
            let stated = match step.decision {
                Decision::Moved if step.hosts.is_here => layout.choosing(new_id),
                Decision::Moved => layout.joining(BTreeSet::new(), step.data, new_id),
                _ => layout.joining(
                    others.iter().map(|other| other.host).collect(),
                    step.data,
                    new_id,
                ),
            };
            let stated = Placement {
                project: self.model.name.clone(),
                service: name.clone(),
                count: counts::stated(self, name, step),
                storage: storage_ids(self.model, name)
                    .into_iter()
                    .take(Placement::MAX_STORAGE)
                    .collect(),
                version: layout.own().and_then(|own| own.version.clone()),
                ..stated
            };

            // A mere update must not end the way back to the previous release.
            let known = &self.state.layout;
            let is_news = !layout.exists() || step.count != self.model.services[name].count();
            let may_refine = known.is_converted || (known.may_convert && is_news);
            if step.decision.is_change() || (may_refine && layout.own() != Some(&stated)) {
                placements.push(stated);
            }
        }
        placements
    }

    fn notes(&self, plan: &Plan<'a>) -> Vec<String> {
        let node = &self.state.layout.node;
        let mut notes = Vec::new();
        for &name in plan.here.iter().chain(&plan.elsewhere) {
            let step = &plan.steps[name];
            let hosts = step.other_hosts();
            let is_unnamed = !self.request.names(name);
            notes.extend(match step.decision {
                _ if step.allowed.as_ref().is_some_and(BTreeSet::is_empty) && is_unnamed => {
                    Some(format!("no host meets all constraints of {name}"))
                }
                Decision::Moved if !step.hosts.others.is_empty() && !step.hosts.is_here => {
                    Some(format!("{name} moves from {hosts} to this host; the old copy gets no more clients"))
                }
                Decision::Listed if is_unnamed && !step.allows(node) && step.data != Data::Own => Some(format!(
                    "the constraints of {name} exclude this host; to remove it here: {}",
                    removing(name)
                )),
                Decision::Listed if is_unnamed && !step.allows(node) => Some(format!(
                    "{name} stays with its data on this host, against its constraints; to move it, stop it, copy the data, and run on the new host: {}",
                    starting(name)
                )),
                Decision::Elsewhere if step.data == Data::Own && step.hosts.others.iter().all(|other| !other.is_alive) => {
                    Some(format!("the data of {name} is on {hosts}, which does not answer; clients get it again when that host is back"))
                }
                Decision::Elsewhere | Decision::Separated if local_row(self.state, name).is_some_and(|row| row.spare && row.state.is_running()) => Some(format!(
                    "{name} runs here too, but gets neither clients nor updates; to remove it: {}",
                    removing(name)
                )),
                Decision::Elsewhere if step.data == Data::Own && self.has_unused_data(name, plan) => Some(format!(
                    "this host has data of {name} that is not used; clients get the copy on {hosts}"
                )),
                _ => None,
            });
        }
        notes
    }

    /// Whether a service has left containers or files on a host that is new to the project.
    fn has_unused_data(&self, name: &String, plan: &Plan<'a>) -> bool {
        let in_use = plan
            .here
            .iter()
            .flat_map(|other| self.model.data_mounts(other));
        let mut sources = self.model.data_mounts(name).map(|mount| &mount.source);
        let is_unused = |source: &String| {
            self.request.filled.contains(source)
                && in_use.clone().all(|used| used.source != *source)
        };
        self.request.on_bridges.contains(name) || (!self.state.is_held && sources.any(is_unused))
    }

    /// Containers that the command does not update keep their images.
    fn file(&self, here: &[&String]) -> Vec<ServiceDefinition> {
        let layout = &self.state.layout;
        let before = layout.files.get(&layout.node);
        let mut file = definitions(self.model);
        for service in &mut file {
            let is_updated = here.contains(&&service.name) && self.request.kind != StartKind::Run;
            if !is_updated
                && local_row(self.state, &service.name).is_some_and(|row| !row.spare)
                && let Some(old) = before
                    .into_iter()
                    .flatten()
                    .find(|old| old.name == service.name)
            {
                service.clone_from(old);
            }
        }
        file
    }
}
