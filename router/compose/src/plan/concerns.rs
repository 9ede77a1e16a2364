//! The things that a user must know before a plan is carried out.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use weft_model::compose::HomesState;
use weft_model::homes::{HostCopy, SplitVolume, split_volumes};
use weft_model::objects::{CopyState, REPLICATED_LABEL, ServiceState};
use weft_model::text::plain;
use weft_model::{NodeName, command};

use super::{Decision, Plan, Planner, Step};
use crate::constraints::is_global;
use crate::definitions::{Difference, definitions};
use crate::storage::is_on_file_servers;
use crate::warning::{doubled_text, joined, paused_text, removing, split_text, starting};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Concern {
    Service {
        service: String,
        hosts: String,
        kind: Kind,
    },
    FilesDiffer {
        hosts: String,
        difference: Difference,
        /// This host is about to join a project that seems to be another one.
        is_merge: bool,
    },
    /// A service starts empty, while another host has data of a service that the file lacks.
    Renamed {
        service: String,
        former: String,
        host: NodeName,
    },
    SplitVolume {
        split: SplitVolume,
        /// This command causes it.
        is_new: bool,
    },
}

/// A concern about one service and some other hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Clients use the copy here and theirs.
    Beside,
    /// Clients use the copy here instead of theirs.
    Instead,
    /// Their copies are stopped beside a running one, and get clients again.
    Paused,
    /// They have the data under a former name of the service.
    RenamedThere,
    /// Each copy keeps its clients.
    Divided,
    /// They have data, but no home.
    UnusedThere,
    /// This host has data, but no home.
    UnusedHere,
    /// They have the data, and don't run the service.
    StoppedThere,
    /// They have the data, and don't answer.
    SilentThere,
    /// The container here does not see their data.
    WithoutData,
    /// Clients use their copy, and not the one that starts here.
    Spare,
    /// They have the data, against the constraints.
    MisplacedData,
    /// The constraints exclude this host, which has containers without data.
    Misplaced,
    /// A user has started it there since it was started here, and now it starts here again.
    Doubled,
    /// Like `Doubled`, but they don't answer.
    DoubledUnseen,
    /// A user has moved it there from here, and it is stopped.
    MovedAway,
    /// It runs here, but the service whose namespace or volumes it shares belongs elsewhere.
    LeftBehind,
    /// No host meets its constraints.
    Unplaceable,
}

impl Concern {
    /// Whether a user at a terminal must agree.
    pub fn needs_consent(&self) -> bool {
        matches!(
            self,
            Self::Renamed { .. }
                | Self::FilesDiffer { is_merge: true, .. }
                | Self::SplitVolume { is_new: true, .. }
        )
    }
}

pub(super) fn find(planner: &Planner<'_>, plan: &Plan<'_>) -> Vec<Concern> {
    let homes = &planner.state.homes;
    let mut concerns = of_files(planner, homes);
    concerns.extend(of_renaming(planner, plan, homes));
    concerns.extend(of_volumes(planner, plan, homes));

    let services = plan
        .here
        .iter()
        .chain(&plan.elsewhere)
        .chain(&planner.request.on_bridges);
    for &name in services.collect::<BTreeSet<_>>() {
        let step = &plan.steps[name];
        let creates_nothing = planner.request.creates_nothing(plan, name);
        let found = of_data(planner, plan, name)
            .into_iter()
            .chain(of_paused(step))
            .chain(of_place(planner, step))
            .filter(|(kind, _)| !(creates_nothing && kind.needs_container()));
        concerns.extend(found.map(|(kind, hosts)| Concern::Service {
            service: name.clone(),
            hosts,
            kind,
        }));
    }
    concerns
}

fn of_files(planner: &Planner<'_>, homes: &HomesState) -> Vec<Concern> {
    let own = definitions(planner.model);
    let mut by_text: BTreeMap<String, (Difference, Vec<&NodeName>)> = BTreeMap::new();
    for (host, file) in homes.files.iter().filter(|(host, _)| **host != homes.node) {
        if let Some(difference) = Difference::between(&own, file) {
            let (_, hosts) = by_text
                .entry(difference.to_string())
                .or_insert((difference, Vec::new()));
            hosts.push(host);
        }
    }

    let concerns = by_text
        .into_values()
        .map(|(difference, hosts)| Concern::FilesDiffer {
            hosts: joined(hosts),
            is_merge: planner.is_new_host && difference.looks_unrelated(),
            difference,
        });
    concerns.collect()
}

fn of_renaming(planner: &Planner<'_>, plan: &Plan<'_>, homes: &HomesState) -> Option<Concern> {
    let mut created = plan.here.clone();
    created.retain(|name| !planner.request.creates_nothing(plan, name));
    for &name in &created {
        let step = &plan.steps[name];
        if step.copies.all.is_empty()
            && step.inherited().is_none()
            && let Some(former) = step.former.first()
        {
            return Some(Concern::Renamed {
                service: name.clone(),
                former: plain(former.name.clone()),
                host: former.home.node.clone(),
            });
        }
    }

    // The volume may have a new name too, and hosts before 0.7.0 don't announce their volumes.
    let is_empty = |name: &&&String| {
        plan.steps[*name].has_data && plan.steps[*name].decision == Decision::First
    };
    let service = created.iter().find(is_empty)?;
    let mut dropped = homes
        .copies
        .iter()
        .filter(|(name, _)| !plan.steps.contains_key(name));
    dropped.find_map(|(former, copies)| {
        let home = copies
            .primaries()
            .find(|one| !one.local && one.copy.has_data)?;
        Some(Concern::Renamed {
            service: (*service).clone(),
            former: plain(former.clone()),
            host: home.node.clone(),
        })
    })
}

fn of_volumes(planner: &Planner<'_>, plan: &Plan<'_>, homes: &HomesState) -> Vec<Concern> {
    let before = |service: &str| -> BTreeSet<NodeName> {
        let known = plan.steps[&service.to_owned()].copies.homes();
        known.map(|one| one.node.clone()).collect()
    };
    let after = |service: &str| {
        let name = service.to_owned();
        let mut hosts = before(service);
        if plan.here.contains(&&name) && !planner.request.creates_nothing(plan, &name) {
            hosts.insert(homes.node.clone());
        } else if hosts.is_empty() && plan.steps[&name].decision == Decision::Excluded {
            hosts.extend(plan.steps[&name].allowed.iter().flatten().next().cloned());
        }
        hosts
    };

    let file = definitions(planner.model);
    let known = split_volumes(&file, before);
    let concerns = split_volumes(&file, after)
        .into_iter()
        .map(|split| Concern::SplitVolume {
            is_new: known.iter().all(|old| old.volume != split.volume),
            split,
        });
    concerns.collect()
}

fn of_paused(step: &Step) -> Option<(Kind, String)> {
    let hosts = joined(step.copies.paused().map(|one| &one.node));
    (step.has_data && !hosts.is_empty()).then_some((Kind::Paused, hosts))
}

/// Whether this host has data of a service, with or without containers.
fn has_data_here(planner: &Planner<'_>, plan: &Plan<'_>, name: &String) -> bool {
    let step = &plan.steps[name];
    let model = planner.model;
    let in_use = plan.here.iter().flat_map(|other| model.data_mounts(other));
    let is_unused = |source: &String| {
        planner.request.filled.contains(source) && in_use.clone().all(|used| used.source != *source)
    };

    step.copies.own().is_some()
        || step.former.iter().any(|former| former.home.local)
        || planner.request.on_bridges.contains(name)
        // Compose creates all volumes of the file, so only those from before weft indicate data.
        || (!planner.state.is_held && model.data_mounts(name).any(|mount| is_unused(&mount.source)))
}

fn of_data(planner: &Planner<'_>, plan: &Plan<'_>, name: &String) -> Option<(Kind, String)> {
    let step = &plan.steps[name];
    if step.decision == Decision::RenamedElsewhere {
        return Some((Kind::RenamedThere, step.other_hosts()));
    }
    if step.other_homes().next().is_none() {
        let is_new = step.own_home().is_none() && step.decision.starts_here();
        let rows = planner
            .state
            .services
            .iter()
            .filter(|row| row.service == *name && !row.local);
        let with_data = rows.filter(|row| row.has_volume || row.state == ServiceState::Removed);
        let hosts = joined(with_data.map(|row| &row.node));
        return (is_new && !hosts.is_empty()).then_some((Kind::UnusedThere, hosts));
    }
    if !step.has_data {
        return None;
    }

    let rivals = step
        .copies
        .other_primaries()
        .filter(|one| one.copy.exists());
    let own = step
        .own_home()
        .or(step.inherited().map(|former| &former.home));
    let is_planned = |own: &HostCopy| own.copy.state == CopyState::Planned;
    let is_new = own.is_none_or(is_planned) && step.inherited().is_none();
    let is_alone = rivals.clone().next().is_none();
    let mut divided = rivals.filter(|one| own.is_some_and(|own| one.copy.group != own.copy.group));
    let is_divided = divided.clone().next().is_some();

    let kind = match step.decision {
        Decision::Named if is_new && step.copies.kept_by_request().is_some() => Kind::Beside,
        Decision::Named | Decision::AtHome | Decision::Renamed if is_alone => {
            return None;
        }
        Decision::Named if own.is_some_and(|own| !own.copy.is_primary() && own.is_running()) => {
            Kind::Beside
        }
        Decision::Named if is_new => Kind::Instead,
        Decision::Named if is_divided && !divided.any(HostCopy::is_active) => Kind::Instead,
        // An earlier command has asked for the move.
        Decision::AtHome if is_new && is_divided => Kind::Instead,
        Decision::Named | Decision::AtHome if is_divided => Kind::Divided,
        Decision::Named | Decision::AtHome | Decision::Renamed | Decision::Present => Kind::Beside,
        Decision::Replica => return None,
        Decision::FromBridge => Kind::Divided,
        Decision::OneOff if own.is_some() => return None,
        Decision::OneOff => Kind::WithoutData,
        Decision::Spare => Kind::Spare,
        _ if has_data_here(planner, plan, name) => Kind::UnusedHere,
        _ if step.other_homes().all(|one| !one.is_alive) => Kind::SilentThere,
        _ if step
            .other_homes()
            .all(|one| !one.is_alive || one.copy.state == CopyState::Removed) =>
        {
            Kind::StoppedThere
        }
        _ => return None,
    };
    let is_shared = is_global(&planner.model.services[name])
        && is_on_file_servers(planner.model, name, step.copies.homes());
    (kind != Kind::Beside || !is_shared).then(|| (kind, step.other_hosts()))
}

fn of_place(planner: &Planner<'_>, step: &Step) -> Option<(Kind, String)> {
    if matches!(step.decision, Decision::Named | Decision::OneOff) {
        return None;
    }
    if step.allowed.as_ref().is_some_and(BTreeSet::is_empty) {
        return Some((Kind::Unplaceable, String::new()));
    }

    let is_excluded = step.decision.starts_here() && !planner.is_allowed_here(step);
    if step.has_data {
        let misplaced = step
            .other_homes()
            .filter(|one| !one.copy.is_vacant() || !step.decision.starts_here())
            .map(|one| &one.node)
            .filter(|host| !step.allows(host));
        let hosts = if is_excluded {
            "this host".to_owned()
        } else {
            joined(misplaced)
        };
        return (!hosts.is_empty()).then_some((Kind::MisplacedData, hosts));
    }
    if is_excluded {
        return Some((Kind::Misplaced, String::new()));
    }

    if step.decision == Decision::Separated && step.own_home().is_some_and(HostCopy::is_active) {
        return Some((Kind::LeftBehind, String::new()));
    }
    of_successors(step)
}

fn of_successors(step: &Step) -> Option<(Kind, String)> {
    let about = |kind: Kind, is_meant: fn(&HostCopy) -> bool| {
        // Other services are meant to run beside their replicas.
        let substitutes = step.substitutes().filter(|_| step.is_single);
        let successors = step.later_homes().chain(substitutes);
        let meant = successors.filter(|one| is_meant(one)).map(|one| &one.node);
        let hosts = joined(meant.collect::<BTreeSet<_>>());
        (!hosts.is_empty()).then_some((kind, hosts))
    };

    match step.decision {
        Decision::Elsewhere if !step.other_homes().any(HostCopy::is_active) => {
            about(Kind::MovedAway, |one| one.is_alive)
        }
        decision if decision.starts_here() => about(Kind::Doubled, HostCopy::is_active)
            .or_else(|| about(Kind::DoubledUnseen, |one| one.copy.state.is_active())),
        _ => None,
    }
}

impl fmt::Display for Concern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service {
                service,
                hosts,
                kind,
            } => f.write_str(&kind.text(service, hosts)),
            Self::FilesDiffer {
                hosts,
                difference,
                is_merge: true,
            } => write!(
                f,
                "the project of this name on {hosts} has another file ({difference}); both become \
                 one project, and use each other's services. To keep them apart, set another name \
                 by `name:` in the file, or by -p"
            ),
            Self::FilesDiffer {
                hosts, difference, ..
            } => write!(
                f,
                "the project runs from another file on {hosts} ({difference}); after a change, run \
                 `up` on each host, first on those with the dependencies"
            ),
            Self::Renamed {
                service,
                former,
                host,
            } => write!(
                f,
                "{service} starts here without the data of {former}, which is on {host}; if you \
                 have renamed that service, keep {service} stopped here, and run there: {}",
                command!("weft compose up -d --remove-orphans").operand(service)
            ),
            Self::SplitVolume { split, .. } => f.write_str(&split_text(split)),
        }
    }
}

impl Kind {
    /// Whether it is true only if the service gets a container here.
    fn needs_container(self) -> bool {
        use Kind::{Beside, Doubled, DoubledUnseen, Instead, Spare, UnusedThere};
        matches!(
            self,
            Beside | Instead | Spare | Doubled | DoubledUnseen | UnusedThere
        )
    }

    fn text(self, service: &str, hosts: &str) -> String {
        let up = starting(service);
        let remove = removing(service);
        match self {
            Self::Beside => format!(
                "{service} is on {hosts} already, with a volume; the copy here has its own data, \
                 and clients use both. If that is intended, give it the label {REPLICATED_LABEL}=true"
            ),
            Self::Instead => format!(
                "once {service} has started, it replaces the copy on {hosts}: clients change to the \
                 copy here, which has its own data. To go back, stop it, and run there: {up}"
            ),
            Self::Paused => paused_text(service, hosts),
            Self::RenamedThere => format!(
                "{service} stays with its data on {hosts}, where it has another name; run there: \
                 weft compose up -d --remove-orphans. For an empty one here: {up}"
            ),
            Self::Divided => format!(
                "{service} has other data on {hosts}, and each copy keeps its clients; to choose \
                 this one, stop the other, and then run here: {up}"
            ),
            Self::UnusedThere => format!(
                "{service} has earlier data on {hosts}, which the copy here does not get; to use \
                 that data, keep {service} stopped here, and run there: {up}"
            ),
            Self::UnusedHere => format!(
                "this host has data of {service} that is not used, because its home is {hosts}; to \
                 use it, run here: {up}; stop {service} there first, unless both are to serve"
            ),
            Self::StoppedThere => format!(
                "the data of {service} is on {hosts}, where it does not run; start it there. For an \
                 empty one here: {up}"
            ),
            Self::SilentThere => format!(
                "the data of {service} is on {hosts}, which does not answer; clients get it again \
                 when that host is back. Only to go on with empty data here: {up}"
            ),
            Self::WithoutData => format!(
                "the data of {service} is on {hosts}; this container gets neither that data nor \
                 the service's names and ports"
            ),
            Self::Spare => format!(
                "{service} has data on {hosts}, so no client uses the copy here. If clients can \
                 use either copy's data, give it the label {REPLICATED_LABEL}=true"
            ),
            Self::MisplacedData => format!(
                "{service} stays with its data on {hosts}, against its constraints; to move it, \
                 stop it, copy the data, and run on the new host: {up}"
            ),
            Self::Misplaced => {
                format!(
                    "the constraints of {service} exclude this host; to remove it here: {remove}"
                )
            }
            Self::Doubled => doubled_text(service, hosts),
            Self::DoubledUnseen => format!(
                "{service} starts here again, and last ran on {hosts}, which does not answer; when \
                 that host is back, remove one copy: {remove}"
            ),
            Self::LeftBehind => format!(
                "{service} still runs here, but gets no updates, because it shares a namespace or \
                 volumes with a service of another host; remove it here: {remove}. Then run there: \
                 weft compose up -d"
            ),
            Self::MovedAway => format!(
                "{service} has moved to {hosts}, where it is stopped; to move it back, run here: {up}"
            ),
            Self::Unplaceable => format!("no host meets all constraints of {service}"),
        }
    }
}
