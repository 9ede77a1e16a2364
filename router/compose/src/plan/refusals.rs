//! Finds the parts of a plan that could split or lose data, or mix two applications.

use std::collections::BTreeSet;
use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use weft_model::NodeName;
use weft_model::compose::HostFacts;
use weft_model::objects::{Data, REPLICATED_LABEL, ServiceState};
use weft_model::ports::TakenPort;
use weft_model::shell::shown;

use super::{Decision, Plan, Planner, Step};
use crate::definitions::{Difference, definitions};
use crate::model::Mount;
use crate::remedies::{removing, starting};
use crate::rows::local_row;
use crate::storage::storage_ids;
use crate::volumes::split_volumes;
use crate::warning::joined;

/// The codes of `--accept`, which never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Risk {
    /// Clients use two copies, each with its own data
    SecondCopy,
    /// The service moves to a missing or empty volume, or `run` gets one
    EmptyData,
    /// The service moves to a copy that has had no clients, or `run` gets one
    OldData,
    /// The service moves away from a host that does not answer
    Failover,
    /// The service starts empty, although another host has its data
    FreshStart,
    /// A new host, or `weft deploy`, gives the project another file or other variables
    OtherFile,
    /// A directory with other variables takes over the project on this host
    OtherDirectory,
    /// Services that share a volume run on different hosts
    SplitVolume,
    /// A published port of this host changes to another application
    TakenPort,
    /// `weft deploy` supersedes a host's file that differs from this machine's
    HostFile,
    /// `weft deploy` leaves a variable blank that has had a value
    UnsetVariable,
    /// `weft deploy --back` gives a service with data an earlier image
    OldImage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub risk: Risk,
    /// The consequence of the command, and an alternative to it.
    pub text: String,
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().ok_or(fmt::Error)?;
        f.write_str(value.get_name())
    }
}

impl Risk {
    pub fn because(self, text: String) -> Refusal {
        Refusal { risk: self, text }
    }
}

impl Refusal {
    /// `directory` has the project's containers on this host, and other variables.
    pub fn of_directory(directory: &str) -> Self {
        Risk::OtherDirectory.because(format!(
            "this host runs the project of this name from {}, which has another .env. The command would \
             act on its containers and its data. To keep both, set another name by `name:` in the \
             file, or by -p",
            shown(directory)
        ))
    }
}

pub(super) fn find(planner: &Planner<'_>, plan: &Plan<'_>) -> Vec<Refusal> {
    let mut found = Vec::new();
    for (name, step) in planner
        .stated(plan)
        .filter(|(_, step)| step.data == Data::Own)
    {
        match step.decision {
            Decision::First => found.extend(of_first(planner, name)),
            Decision::Moved if !step.hosts.is_here => found.extend(of_move(planner, name, step)),
            Decision::Added => found.push(second_copy(name, step)),
            // The file has got a volume.
            Decision::Listed if gets_data(planner, name, step) => {
                found.push(second_copy(name, step))
            }
            Decision::Listed => found.extend(of_lost_copy(planner, name, step)),
            _ => {}
        }
    }

    let one_offs = plan
        .here
        .iter()
        .filter(|name| plan.steps[**name].decision == Decision::OneOff);
    found.extend(one_offs.filter_map(|name| of_one_off(planner, name, &plan.steps[*name])));

    let is_failover = found.iter().any(|one| one.risk == Risk::Failover);
    found.extend(of_file(planner, plan, is_failover));
    found.extend(
        planner
            .request
            .other_directory
            .as_deref()
            .map(Refusal::of_directory),
    );
    found.extend(of_volumes(planner, plan));
    found.extend(of_ports(planner, plan));
    found
}

fn gets_data(planner: &Planner<'_>, name: &str, step: &Step) -> bool {
    let had_data = step.hosts.layout.has_data()
        || local_row(planner.state, name).is_some_and(|row| row.has_volume);
    !had_data && !step.hosts.others.is_empty()
}

fn second_copy(name: &str, step: &Step) -> Refusal {
    Risk::SecondCopy.because(format!(
        "{name} has its data on {}, and clients would alternate between that copy and one here. To \
         move it, stop it there, and copy the data first. If clients can use either copy, give it the \
         label {REPLICATED_LABEL}=true",
        step.other_hosts()
    ))
}

fn facts<'a>(planner: &Planner<'a>) -> impl Iterator<Item = (&'a NodeName, &'a HostFacts)> {
    planner.request.facts.iter().flatten()
}

fn has_data_of(planner: &Planner<'_>, name: &str, facts: &HostFacts) -> bool {
    facts.on_bridges.contains(name) || !facts.filled.is_disjoint(&storage_ids(planner.model, name))
}

/// Whether this host may have the service's data. A directory with files can be a part of the
/// checkout, and an application may never write to some of its volumes.
fn is_filled(planner: &Planner<'_>, name: &String) -> bool {
    let named = planner
        .model
        .data_mounts(name)
        .filter(|mount| !mount.source.is_empty());
    let (directories, volumes): (Vec<&Mount>, Vec<&Mount>) =
        named.partition(|mount| mount.directory().is_some());
    if directories.is_empty() && volumes.is_empty() {
        return planner.request.on_bridges.contains(name)
            || local_row(planner.state, name).is_some_and(|row| row.has_volume);
    }

    let has_files = |mount: &&Mount| planner.request.filled.contains(&mount.source);
    directories.iter().all(has_files) && (volumes.is_empty() || volumes.iter().any(has_files))
}

fn of_first(planner: &Planner<'_>, name: &String) -> Option<Refusal> {
    let rows = planner.state.services.iter();
    let kept =
        rows.filter(|row| row.service == *name && !row.local && row.state == ServiceState::Removed);
    let found = facts(planner).filter(|(_, facts)| has_data_of(planner, name, facts));
    let hosts: BTreeSet<&NodeName> = found
        .map(|(host, _)| host)
        .chain(kept.map(|row| &row.node))
        .collect();

    (!hosts.is_empty() && !planner.request.on_bridges.contains(name) && !is_filled(planner, name))
        .then(|| {
            Risk::FreshStart.because(format!(
                "{name} would start without data on this host, although {} has its data. To run \
             {name} on the host with the data, first run on that host: {}",
                joined(hosts),
                starting(name)
            ))
        })
}

/// Plain `down -v` deletes a copy's data, but leaves its host in the layout.
fn of_lost_copy(planner: &Planner<'_>, name: &String, step: &Step) -> Option<Refusal> {
    let row = local_row(planner.state, name);
    let is_lost = step.count > 0
        && row.is_none_or(|row| row.state == ServiceState::Removed)
        && !is_filled(planner, name);
    let has_data = |host: &NodeName| {
        let mut answers = facts(planner).filter(|(answering, _)| *answering == host);
        answers
            .next()
            .is_none_or(|(_, facts)| has_data_of(planner, name, facts))
    };
    (is_lost && step.others().any(has_data)).then(|| {
        Risk::EmptyData.because(format!(
            "{name} has no data here any more, and clients would alternate between an empty copy \
             and the one on {}. Copy the data first, or give up the copy here: {}",
            step.other_hosts(),
            removing(name)
        ))
    })
}

fn of_move(planner: &Planner<'_>, name: &String, step: &Step) -> Vec<Refusal> {
    let hosts = &step.hosts;
    let from = match hosts.others.is_empty() {
        true => "a host that the layout no longer has".to_owned(),
        false => step.other_hosts(),
    };
    let mut found = Vec::new();

    let silent = joined(
        hosts
            .others
            .iter()
            .filter(|other| other.is_silent())
            .map(|other| &other.node),
    );
    if !silent.is_empty() {
        found.push(Risk::Failover.because(format!(
            "{silent} does not answer, and may still run {name}. If that host is only cut off, \
             its containers keep writing to the old copy until it reconnects. They then switch to \
             the copy on this host, which lacks those writes"
        )));
    }

    // A first start that has failed leaves a host on the list without any data.
    let has_data_there = hosts.others.is_empty()
        || hosts.others.iter().any(|other| {
            let mut answers = facts(planner).filter(|(host, _)| **host == other.node);
            other.state.is_some()
                || answers
                    .next()
                    .is_none_or(|(_, facts)| has_data_of(planner, name, facts))
        });
    if !is_filled(planner, name) {
        found.extend(has_data_there.then(|| {
            Risk::EmptyData.because(format!(
                "the data of {name} is on {from}, and clients would get an empty copy here. Copy the data first"
            ))
        }));
    } else if hosts.is_spare_here || planner.request.on_bridges.contains(name) {
        found.push(Risk::OldData.because(format!(
            "the copy of {name} here is not the one in use, so it lacks what clients have written on {from}. \
             Copy the data first"
        )));
    }
    found
}

/// The container of `run` mounts this host's volumes. What it writes there would later pass for the data.
fn of_one_off(planner: &Planner<'_>, name: &String, step: &Step) -> Option<Refusal> {
    let mut mounts = planner.model.data_mounts(name);
    let is_local =
        |mount: &Mount| !mount.source.is_empty() && !planner.model.is_on_file_server(mount);
    let mounts_data = step.has_data() && mounts.any(is_local);
    if !mounts_data || step.hosts.is_here || step.hosts.others.is_empty() {
        return None;
    }

    let (risk, copy) = match is_filled(planner, name) {
        true => (Risk::OldData, "a copy that is not in use"),
        false => (Risk::EmptyData, "an empty copy"),
    };
    Some(risk.because(format!(
        "the data of {name} is on {}, and the container would get {copy} here. Run the command there",
        step.other_hosts()
    )))
}

/// A host that joins a project must have the file of one of its hosts.
fn of_file(planner: &Planner<'_>, plan: &Plan<'_>, is_failover: bool) -> Option<Refusal> {
    if !plan.joins || planner.request.facts.is_none() {
        return None;
    }
    let layout = &planner.state.layout;
    let present = planner.present_hosts();

    // A host from before 0.8.0 has only the names and images.
    let own = definitions(planner.model);
    let difference = |host: &NodeName| Difference::between(&own, layout.files.get(host)?);
    let answers = facts(planner).filter(|(host, _)| present.contains(host));
    let answers: Vec<(&NodeName, bool)> = answers
        .map(|(host, facts)| {
            (
                host,
                facts
                    .has_same_file
                    .unwrap_or_else(|| difference(host).is_none()),
            )
        })
        .collect();

    let hosts = joined(present.iter().copied());
    let text = match answers.first() {
        _ if answers.iter().any(|(_, is_same)| *is_same) => return None,
        Some((host, _)) => {
            let what = difference(host)
                .map_or("other variables, commands or ports".to_owned(), |found| {
                    found.to_string()
                });
            format!("the project of this name on {hosts} has another file ({what})")
        }
        None if is_failover => return None,
        None => format!(
            "{hosts} does not answer or has an older weft, so it is unknown whether the project of this name there has the same file"
        ),
    };
    Some(Risk::OtherFile.because(format!(
        "{text}. The two would become one project, and use each other's data. If they are \
         different applications, give this one another name with `name:` in the file, or with \
         -p. If this file is a new version, first update the hosts that already run the \
         project"
    )))
}

/// A container that comes from a bridge has its ports already.
fn of_ports(planner: &Planner<'_>, plan: &Plan<'_>) -> Vec<Refusal> {
    let request = planner.request;
    let mut starting = plan.lasting();
    starting.retain(|name| plan.steps[name].count > 0 && !request.on_bridges.contains(name));

    let mut found = Vec::new();
    for name in starting {
        for TakenPort { ports, holder } in request.taken_ports.get(name).into_iter().flatten() {
            found.push(Risk::TakenPort.because(format!(
                "port {ports} of this host leads to {holder}, and its clients here would get {name} \
                 instead. Give {name} another port"
            )));
        }
    }
    found
}

fn of_volumes(planner: &Planner<'_>, plan: &Plan<'_>) -> Vec<Refusal> {
    let node = &planner.state.layout.node;
    let hosts = |service: &str, is_after: bool| {
        let name = service.to_owned();
        let step = &plan.steps[&name];
        let starts =
            is_after && plan.here.contains(&&name) && !planner.request.creates_nothing(plan, &name);

        let mut hosts: BTreeSet<NodeName> = step.hosts.names().cloned().collect();
        if starts && step.decision == Decision::Moved {
            hosts.clear();
        } else if is_after && hosts.is_empty() && step.decision == Decision::Excluded {
            hosts.extend(step.allowed.iter().flatten().next().cloned());
        }
        hosts.extend((starts || step.hosts.is_here).then(|| node.clone()));
        hosts
    };

    let file = definitions(planner.model);
    let known = split_volumes(&file, |service| hosts(service, false));
    let mut split = split_volumes(&file, |service| hosts(service, true));
    split.retain(|new| known.iter().all(|old| old.volume != new.volume));
    split
        .iter()
        .map(|one| Risk::SplitVolume.because(one.to_string()))
        .collect()
}
