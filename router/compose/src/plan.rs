//! Decides which services a command starts on this host, and which it uses on others. No I/O.

mod concerns;
mod sidecars;
#[cfg(test)]
mod stories;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use weft_model::NodeName;
use weft_model::compose::{Claim, GlobalServices, ProjectState};
use weft_model::homes::{Copies, HostCopy};
use weft_model::objects::{
    CopyRole, CopyState, CopyTraits, HostPrefix, ServiceCopy, ServiceDefinition, ServiceState,
};

use crate::arguments::StartKind;
use crate::constraints::{allowed_hosts, is_global, is_single};
use crate::definitions::definitions;
use crate::model::Model;
use crate::rows::{local_row, rows_of};
use crate::storage::{Former, former_homes, global_services, is_on_file_servers};
use crate::warning::joined;
use crate::warning::starting;
pub use concerns::Concern;
use sidecars::Companions;

/// A command, and the facts about this host's engine that matter for it.
#[derive(Debug)]
pub struct Request<'a> {
    pub kind: StartKind,
    /// The services that the command names, or else all enabled ones.
    pub selected: Vec<&'a String>,
    pub is_named: bool,
    /// False for `--no-deps`.
    pub with_dependencies: bool,
    /// Services for which the command or the file asks for no container.
    pub scaled_to_zero: BTreeSet<&'a String>,
    /// Services whose containers are about to move from bridges to weft.
    pub on_bridges: BTreeSet<&'a String>,
    /// The services of `on_bridges` that have no running container in a network.
    pub leftovers: BTreeSet<&'a String>,
    /// Sources of the file's mounts that may have data on this host.
    pub filled: BTreeSet<String>,
}

/// The reason why a service starts here, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Named,
    /// The container of `run`.
    OneOff,
    AtHome,
    /// This host is its home under its former name.
    Renamed,
    /// Its clients have used this copy on a bridge.
    FromBridge,
    /// It has containers here, but no data and no home.
    Present,
    /// It has no home yet.
    First,
    /// Another copy without data of its own.
    Replica,
    /// The command or the file needs a container here, but that is no request for a copy of data.
    Spare,
    /// Not here: it has a home on another host.
    Elsewhere,
    /// Not here: another host is its home under its former name.
    RenamedElsewhere,
    /// Not here: a constraint excludes this host.
    Excluded,
    /// Not here: it shares a namespace or volumes with a service that does not start here.
    Separated,
    /// Only the user can say which data it is to have.
    Homeless,
}

/// One service in a plan.
#[derive(Debug)]
pub struct Step {
    pub decision: Decision,
    copies: Copies,
    former: Vec<Former>,
    has_data: bool,
    is_single: bool,
    /// The hosts that its constraints permit.
    allowed: Option<BTreeSet<NodeName>>,
    /// The hosts from which it has moved to this one.
    left: BTreeSet<NodeName>,
}

#[derive(Debug)]
pub struct Plan<'a> {
    /// Services that start here, each after its dependencies.
    pub here: Vec<&'a String>,
    /// The command's other services and dependencies.
    pub elsewhere: BTreeSet<&'a String>,
    /// All services of the file.
    pub steps: BTreeMap<&'a String, Step>,
    pub claims: BTreeMap<String, Claim>,
    /// The file as other hosts are to see it afterwards.
    pub file: Vec<ServiceDefinition>,
    pub global: GlobalServices,
    pub concerns: Vec<Concern>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "{service} must run on the same host as {companion}, which belongs to {hosts}; start it \
         there, or name {companion} too, to get a second one here"
    )]
    Separated {
        service: String,
        companion: String,
        hosts: String,
    },
    #[error(
        "the data of {0} is on a host that was removed from the cluster, so nothing was started; \
         to start {0} with this host's data, or with none: {up}",
        up = starting(.0)
    )]
    Lost(String),
    #[error(
        "{service} has no home, and the copy on {hosts} is a spare, whose data can be old or \
         empty, so nothing was started; run on the host whose data it is to have: {}",
        starting(.service)
    )]
    OnlySpare { service: String, hosts: String },
}

impl Decision {
    pub fn starts_here(self) -> bool {
        !matches!(
            self,
            Self::Elsewhere
                | Self::RenamedElsewhere
                | Self::Excluded
                | Self::Separated
                | Self::Homeless
        )
    }
}

impl Step {
    fn own_home(&self) -> Option<&HostCopy> {
        self.copies.homes().find(|one| one.local)
    }

    fn other_homes(&self) -> impl Iterator<Item = &HostCopy> + Clone {
        self.copies.homes().filter(|one| !one.local)
    }

    fn stopped_home(&self) -> Option<&HostCopy> {
        self.own_home().filter(|own| !own.is_active())
    }

    /// Returns the homes that a user has started while this host's was stopped.
    fn later_homes(&self) -> impl Iterator<Item = &HostCopy> {
        let own = self.stopped_home();
        self.other_homes().filter(move |one| {
            one.copy.state != CopyState::Planned
                && own.is_some_and(|own| one.copy.rank > own.copy.rank)
        })
    }

    /// Returns the copies that were last seen running while this host's is stopped, unless a user
    /// has asked for both.
    fn substitutes(&self) -> impl Iterator<Item = &HostCopy> {
        let own = self.stopped_home();
        self.other_homes().filter(move |one| {
            one.copy.state.is_active()
                && self.allows(&one.node)
                && own.is_some_and(|own| !own.copy.is_primary() || !one.copy.is_primary())
        })
    }

    /// Whether this host's copy is stopped, and another one has its place: a later home, or a
    /// substitute. A job that has ended keeps no place.
    fn is_superseded(&self, is_job: bool) -> bool {
        let is_successor =
            |one: &HostCopy| one.is_active() || (!is_job && one.is_alive && self.allows(&one.node));
        self.later_homes().any(is_successor) || self.substitutes().any(|one| one.is_alive)
    }

    /// Returns this host's home under a former name, unless the service has other data by now.
    fn inherited(&self) -> Option<&Former> {
        let own = self.former.iter().find(|former| former.home.local)?;
        let mut with_data = self.other_homes().filter(|one| one.copy.has_data);
        let is_in_use = with_data.all(|one| one.copy.group == own.home.copy.group);
        is_in_use.then_some(own)
    }

    /// Returns the copies of a service without a home that may have its only data. A volume without
    /// containers on another host is what a move leaves behind.
    fn spares(&self) -> impl Iterator<Item = &HostCopy> {
        let all = self.copies.all.iter();
        all.filter(|one| one.local || (one.copy.has_data && one.copy.state != CopyState::Removed))
    }

    fn allows(&self, host: &NodeName) -> bool {
        self.allowed
            .as_ref()
            .is_none_or(|hosts| hosts.contains(host))
    }

    /// Returns the other hosts that have the service, or else those that the file permits.
    pub fn other_hosts(&self) -> String {
        let mut homes: BTreeSet<&NodeName> = self.other_homes().map(|one| &one.node).collect();
        if self.decision == Decision::RenamedElsewhere {
            homes.extend(self.former.iter().map(|former| &former.home.node));
        }
        match &self.allowed {
            _ if !homes.is_empty() => joined(homes),
            Some(hosts) if hosts.len() == 1 => joined(hosts),
            Some(hosts) if hosts.is_empty() => "no host".to_owned(),
            _ => "another host".to_owned(),
        }
    }

    pub fn reason(&self) -> &'static str {
        match self.decision {
            Decision::Named | Decision::OneOff => "the command names it",
            Decision::AtHome => "this host is its home",
            Decision::FromBridge | Decision::Present => "it has containers here",
            Decision::First => "it has no home yet",
            Decision::Replica => "a further copy",
            Decision::Spare => "a spare copy, which no client uses",
            Decision::Elsewhere | Decision::Homeless => "its home is there",
            Decision::Renamed => "its data is here, under another name",
            Decision::RenamedElsewhere => "its data is there, under another name",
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
        self.scaled_to_zero.contains(service) && plan.lasting().contains(&service)
    }

    pub fn plan(&self, model: &'a Model, state: &ProjectState) -> Result<Plan<'a>, Refusal> {
        let planner = Planner::new(self, model, state);
        let mut steps: BTreeMap<&String, Step> = BTreeMap::new();
        // Compose lists a service's companions among its dependencies, so they are decided first.
        for name in model.closure(model.services.keys(), &|_| false) {
            let mut step = planner.step(name);
            let companions = model.services[name].companions();
            let companions = companions.filter_map(|one| steps.get(&one.to_owned()));
            let companions = Companions(companions.collect());
            step.decision = companions.decide(&step, self.is_named);
            step.left = companions.hosts_left_by(&step);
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
            claims: planner.claims(&here, &steps),
            file: planner.file(&here),
            global: global_services(model),
            concerns: Vec::new(),
            here,
            elsewhere,
            steps,
        };
        plan.check(model)?;
        plan.concerns = concerns::find(&planner, &plan);
        Ok(plan)
    }
}

fn absent_companion<'a>(
    model: &Model,
    name: &str,
    steps: &BTreeMap<&'a String, Step>,
) -> Option<&'a String> {
    model.services[name].companions().find_map(|companion| {
        let (name, step) = steps.get_key_value(&companion.to_owned())?;
        (!step.decision.starts_here()).then_some(*name)
    })
}

impl<'a> Plan<'a> {
    fn check(&self, model: &Model) -> Result<(), Refusal> {
        for &name in &self.elsewhere {
            let step = &self.steps[name];
            match step.decision {
                Decision::Homeless if step.copies.is_lost() && step.spares().next().is_none() => {
                    return Err(Refusal::Lost(name.clone()));
                }
                Decision::Homeless => {
                    return Err(Refusal::OnlySpare {
                        service: name.clone(),
                        hosts: joined(step.spares().map(|one| &one.node)),
                    });
                }
                _ => {}
            }
        }

        for &name in &self.here {
            if let Some(companion) = absent_companion(model, name, &self.steps)
                && self.elsewhere.contains(companion)
            {
                return Err(Refusal::Separated {
                    service: name.clone(),
                    companion: companion.clone(),
                    hosts: self.steps[companion].other_hosts(),
                });
            }
        }
        Ok(())
    }

    /// Returns the former names of this host's renamed services, by their new names.
    pub fn renamed(&self) -> BTreeMap<String, String> {
        let steps = self.steps.iter();
        let renamed =
            steps.filter_map(|(&name, step)| Some((name.clone(), step.inherited()?.name.clone())));
        renamed.collect()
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
    /// This host has no service of the project yet.
    is_new_host: bool,
    /// The services that another one of the command depends on.
    dependencies: BTreeSet<&'a String>,
}

impl<'a> Planner<'a> {
    fn new(request: &'a Request<'a>, model: &'a Model, state: &'a ProjectState) -> Self {
        let copies = state.homes.copies.values();
        let mut homes = copies.flat_map(Copies::homes);
        let has_home = homes.any(|one| one.local && one.copy.state != CopyState::Planned);
        let has_containers = state.services.iter().any(|row| {
            row.local && !matches!(row.state, ServiceState::Planned | ServiceState::Removed)
        });

        let needed = request
            .candidates(model)
            .into_iter()
            .flat_map(|name| model.dependencies(name));
        Self {
            request,
            model,
            state,
            is_new_host: !has_home && !has_containers,
            dependencies: needed.map(|(name, _)| name).collect(),
        }
    }

    /// Returns a service's copies, with those that only rows show: of a command that has just
    /// begun, and of a host whose homes have not arrived.
    fn copies(&self, name: &str) -> Copies {
        let known = self.state.homes.copies.get(name);
        let mut copies = known.cloned().unwrap_or_default();

        for row in rows_of(self.state, name) {
            let counts = match row.state {
                ServiceState::Planned => !row.local,
                ServiceState::Removed => false,
                _ => true,
            };
            if counts
                && copies
                    .all
                    .iter()
                    .all(|one| one.node != row.node || one.local != row.local)
            {
                copies.all.push(HostCopy {
                    host: HostPrefix([0; 8]),
                    node: row.node.clone(),
                    local: row.local,
                    is_alive: row.state != ServiceState::Unknown,
                    copy: ServiceCopy::inherited(row.state, row.has_volume),
                    traits: CopyTraits::default(),
                });
            }
        }
        copies
    }

    fn is_allowed_here(&self, step: &Step) -> bool {
        step.allows(&self.state.homes.node)
    }

    /// Whether the service moves from a bridge on which it had clients. A spare has none, also in a
    /// bridge that plain Compose has created for a new network of the file.
    fn brings_clients(&self, name: &String, step: &Step) -> bool {
        let own = step.copies.own().map(|own| own.copy);
        let is_spare = own.is_some_and(|own| own.role == CopyRole::Spare && own.has_data);
        let is_home = step.own_home().is_some_and(|own| own.copy.exists());
        // Stopped containers have no clients, so they count only if nothing speaks against them.
        let is_unwanted = if step.has_data {
            step.other_homes().next().is_some() || step.copies.is_lost()
        } else {
            !self.is_allowed_here(step)
        };
        let is_unused = is_spare || (is_unwanted && self.request.leftovers.contains(name));
        self.request.on_bridges.contains(name) && !is_home && !is_unused
    }

    fn step(&self, name: &String) -> Step {
        let service = &self.model.services[name];
        let copies = self.copies(name);
        let is_stored = copies.has_data() || copies.own().is_some_and(|own| own.copy.has_data);
        let homes = &self.state.homes;
        let mut step = Step {
            decision: Decision::Named,
            has_data: (is_stored && !service.is_replicated()) || self.model.has_data(name),
            is_single: is_single(service),
            left: BTreeSet::new(),
            allowed: allowed_hosts(self.model, name, &homes.members),
            former: former_homes(self.model, name, homes),
            copies,
        };

        let is_replica = step.copies.own().is_some_and(|own| {
            // The daemon counts such a copy as asked for once it knows the file.
            let is_adopted = is_global(service) && !is_stored;
            own.copy.role == CopyRole::Replica
                && !is_adopted
                && !step.copies.is_last_in_use(&own.copy)
        });
        let unnamed = match step.own_home() {
            _ if self.brings_clients(name, &step) => Decision::FromBridge,
            // The file has got a volume since this copy was added.
            _ if is_replica && step.has_data && step.copies.primaries().next().is_some() => {
                Decision::Spare
            }
            // A constraint moves a service of which nothing is left here.
            Some(own) if own.copy.is_vacant() && !self.is_allowed_here(&step) => Decision::Excluded,
            Some(_)
                if step.is_single
                    && !step.has_data
                    && step.is_superseded(self.model.is_job(name)) =>
            {
                Decision::Elsewhere
            }
            Some(_) => Decision::AtHome,
            None if step.inherited().is_some() => Decision::Renamed,
            None => self.without_home(name, &step),
        };
        step.decision = match self.request.kind {
            _ if !self.request.names(name) => unnamed,
            StartKind::Up | StartKind::Create => Decision::Named,
            StartKind::Run => Decision::OneOff,
            StartKind::Scale | StartKind::Watch => match unnamed {
                _ if unnamed.starts_here() => unnamed,
                Decision::Excluded if step.other_homes().next().is_none() => Decision::First,
                _ if step.has_data => Decision::Spare,
                _ => Decision::Replica,
            },
        };
        step
    }

    fn without_home(&self, name: &String, step: &Step) -> Decision {
        let service = &self.model.services[name];
        // A constraint moves a service without data. It can't move data.
        let mut homes = step
            .other_homes()
            .filter(|one| step.has_data || step.allows(&one.node));
        let has_home = homes.clone().next().is_some();

        if step.has_data && step.copies.is_lost() {
            return Decision::Homeless;
        }
        let is_present = local_row(self.state, name).is_some_and(|row| {
            let is_wanted = row.state.is_running() || self.is_allowed_here(step);
            let keeps_clients = !step.has_data || (is_global(service) && !row.spare);
            row.state != ServiceState::Planned && is_wanted && keeps_clients
        });
        if is_present {
            return Decision::Present;
        }
        if !has_home && !step.former.is_empty() {
            return Decision::RenamedElsewhere;
        }
        if !self.is_allowed_here(step) {
            return Decision::Excluded;
        }
        if !has_home {
            let has_spare = step.has_data && step.spares().next().is_some();
            return if has_spare {
                Decision::Homeless
            } else {
                Decision::First
            };
        }
        if service.is_replicated() && step.copies.own().is_some() {
            return Decision::Replica;
        }
        if is_global(service) {
            let shares_data = local_row(self.state, name).is_none_or(|row| !row.spare)
                && is_on_file_servers(self.model, name, step.other_homes());
            return if step.has_data && !shares_data {
                Decision::Spare
            } else {
                Decision::Replica
            };
        }

        // A new host joins in with the services at the front. Like a command with names, it also
        // starts a dependency of which nothing is left elsewhere.
        let is_adding = (self.is_new_host || self.request.is_named) && !step.is_single;
        let exists = homes.any(|one| one.copy.state != CopyState::Removed)
            || rows_of(self.state, name).any(|row| !row.local);
        let is_usable = exists && self.dependencies.contains(name);
        if is_adding && !is_usable && !step.has_data && step.allowed.is_none() {
            Decision::Replica
        } else {
            Decision::Elsewhere
        }
    }

    fn claims(&self, here: &[&String], steps: &BTreeMap<&String, Step>) -> BTreeMap<String, Claim> {
        let mut claims = BTreeMap::new();
        for &name in here.iter().chain(&self.request.on_bridges) {
            let step = &steps[name];
            let is_planned = step
                .own_home()
                .is_some_and(|own| own.copy.state == CopyState::Planned);
            let role = match step.decision {
                Decision::Named => CopyRole::Requested,
                _ if self.brings_clients(name, step) => CopyRole::First,
                Decision::First => CopyRole::First,
                // The earlier command may fail, which ends its claim.
                Decision::AtHome if is_planned => CopyRole::First,
                Decision::Replica => CopyRole::Replica,
                _ => continue,
            };
            let claim = Claim {
                role,
                has_data: step.has_data,
                known: step.other_homes().map(|one| one.node.clone()).collect(),
            };
            claims.insert(name.clone(), claim);
        }
        claims
    }

    /// Containers that the command does not update keep their images.
    fn file(&self, here: &[&String]) -> Vec<ServiceDefinition> {
        let homes = &self.state.homes;
        let before = homes.files.get(&homes.node);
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
