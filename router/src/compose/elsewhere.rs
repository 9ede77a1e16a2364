//! Says what a command leaves undone, because the containers are on other hosts.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use weft_client::{Client, routes};
use weft_compose::arguments::Arguments;
use weft_compose::model::{Condition, Model, Port};
use weft_compose::rows::{local_row, rows_of};
use weft_compose::warning::paused_text;
use weft_model::command;
use weft_model::compose::ProjectState;
use weft_model::objects::ServiceState;
use weft_model::text::plain;

use super::list::{project_name, project_state};
use super::program::{Compose, has_piped_variables};
use super::waiting::POLL_INTERVAL;
use super::{docker, stop};
use crate::remote::{LATER_HOSTS_VARIABLE, ROLLOUT_VARIABLE};

/// The commands must also work while the daemon is down or hangs.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(5);
/// How long this host may take to learn of a container that another one has stopped.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the notes for a command that acts on existing containers. Returns the name of the
/// project if it is known, and its state if the daemon answers.
pub(super) fn report(
    arguments: &Arguments,
    compose: &Compose,
    client: &Client,
) -> Result<Option<(String, Option<ProjectState>)>> {
    // Reading the project would leave an empty pipe for the user's command.
    if has_piped_variables(arguments) {
        return Ok(None);
    }
    let Ok(Some(project)) = project_name(arguments, compose) else {
        return Ok(None);
    };
    let state = match client.get_within(DAEMON_TIMEOUT, &routes::project(&project)) {
        Ok(state) => state,
        Err(error) => {
            stop::without_state(&project, arguments, error)?;
            return Ok(Some((project, None)));
        }
    };

    let mut notes = unaffected(arguments, &state);
    notes.extend(of_second_copies(arguments, &state));
    for name in &arguments.operands {
        if local_row(&state, name).is_some_and(|row| row.spare) {
            notes.push(format!(
                "{name} on this host is a spare copy, which no client uses"
            ));
        }
    }
    if arguments.command[0] == "restart"
        && let Ok(Ok(model)) = compose.model(&arguments.operands)
    {
        let named = &arguments.operands;
        let restarted: Vec<&String> = model
            .services
            .keys()
            .filter(|name| is_here(&state, name) && (named.is_empty() || named.contains(name)))
            .collect();
        if !arguments.has(&["--no-deps"]) {
            notes.extend(missed_restarts(&model, &state, &restarted));
        }
    }
    for note in notes {
        eprintln!("weft: note: {note}");
    }
    Ok(Some((project, Some(state))))
}

/// Fails if a command is to change the state of containers that are only on other hosts.
pub(super) fn check_reach(
    client: &Client,
    project: &str,
    arguments: &Arguments,
    state: &ProjectState,
) -> Result<()> {
    let mut names = missed(project, arguments, state);
    // With `--on`, another host may do that. Only after `stop` can the last host see that none has.
    if std::env::var_os(ROLLOUT_VARIABLE).is_some() {
        let is_last = std::env::var(LATER_HOSTS_VARIABLE).is_ok_and(|count| count == "0");
        if !is_last || arguments.command[0] != "stop" || arguments.operands.is_empty() {
            return Ok(());
        }
        let deadline = Instant::now() + GOSSIP_TIMEOUT;
        while !names.is_empty() && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
            names = missed(project, arguments, &project_state(client, project)?);
        }
    }

    ensure!(
        names.is_empty(),
        "nothing was changed on this host, because it has no container of {}",
        names.join(", ")
    );
    Ok(())
}

fn missed(project: &str, arguments: &Arguments, state: &ProjectState) -> Vec<String> {
    let would_change = |state: ServiceState| match arguments.command[0].to_str() {
        Some("stop" | "kill" | "pause") => state.is_running() || state == ServiceState::Unknown,
        Some("start") => !state.is_running() && state != ServiceState::Removed,
        Some("unpause") => state == ServiceState::Paused,
        Some("restart") => state != ServiceState::Removed,
        _ => false,
    };
    let mut missed = absent(arguments, state);
    missed.retain(|name| rows_of(state, name).any(|row| would_change(row.state)));
    // The state lacks containers on bridges, and those that were just created.
    missed.retain(|name| docker::containers(project, name).is_ok_and(|ids| ids.is_empty()));
    missed.into_iter().cloned().map(plain).collect()
}

/// Says what a command that stops containers means for copies that have served beside another one.
fn of_second_copies(arguments: &Arguments, state: &ProjectState) -> Vec<String> {
    let named = &arguments.operands;
    let is_pause = match arguments.command[0].to_str() {
        Some("stop" | "kill") => true,
        // The other forms take this host off the list.
        Some("down" | "rm") => named.is_empty() && !arguments.deletes_volumes(),
        _ => false,
    };

    let services = state.layout.services.iter();
    let stopped =
        services.filter(|(name, _)| is_pause && (named.is_empty() || named.contains(name)));
    let notes = stopped.filter_map(|(name, layout)| {
        let mut rows = rows_of(state, name);
        let has_stand_in = rows.clone().any(|row| !row.local && row.state.is_running());
        let own = rows.find(|row| row.local && has_stand_in && layout.has_data())?;
        Some(paused_text(&plain(name.clone()), own.node.as_str()))
    });
    notes.collect()
}

fn is_here(state: &ProjectState, service: &str) -> bool {
    local_row(state, service).is_some()
}

/// Returns the other hosts with containers of a service, such as `h1 and h3`.
fn other_hosts(state: &ProjectState, service: &str) -> Option<String> {
    let rows =
        rows_of(state, service).filter(|row| !row.local && row.state != ServiceState::Removed);
    let hosts: Vec<&str> = rows.map(|row| row.node.as_str()).collect();
    (!hosts.is_empty()).then(|| hosts.join(" and "))
}

/// Returns the services that a command is meant for, and that have no container here.
fn absent<'a>(arguments: &'a Arguments, state: &'a ProjectState) -> BTreeSet<&'a String> {
    let mut services: BTreeSet<&String> = arguments.operands.iter().collect();
    // Without names, the user means this host's part of the project, if it has one.
    let all = state.services.iter().map(|row| &row.service);
    if services.is_empty() && !all.clone().any(|name| is_here(state, name)) {
        services.extend(all);
    }
    services.retain(|name| !is_here(state, name));
    services
}

fn unaffected(arguments: &Arguments, state: &ProjectState) -> Vec<String> {
    let notes = absent(arguments, state).into_iter().filter_map(|name| {
        let hosts = other_hosts(state, name)?;
        // The user may be clearing leftovers here. There, the command would delete live data.
        if matches!(arguments.command[0].to_str(), Some("down" | "rm")) {
            return Some(format!("{name} on {hosts} is not affected"));
        }

        let command = arguments.for_service(name);
        Some(format!(
            "{name} is on {hosts}; run there: weft compose {command}"
        ))
    });
    notes.collect()
}

/// Returns a note for each `restart: true` between one of these services and another host's.
pub(super) fn missed_restarts(
    model: &Model,
    state: &ProjectState,
    here: &[&String],
) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, service) in &model.services {
        // A sidecar depends only on the companion on its own host.
        let is_companion = |needed: &str| service.companions().any(|one| one == needed);
        for (needed, _) in model
            .dependencies(name)
            .filter(|(needed, dependency)| dependency.restart && !is_companion(needed))
        {
            if here.contains(&needed)
                && let Some(hosts) = other_hosts(state, name)
            {
                notes.push(format!(
                    "{name} on {hosts} does not restart with {needed}; to restart it, run there: \
                     {}",
                    command!("weft compose restart").operand(name)
                ));
            } else if here.contains(&name)
                && let Some(hosts) = other_hosts(state, needed)
            {
                notes.push(format!(
                    "{name} does not restart with {needed} on {hosts}; to restart it, run here: \
                     {}",
                    command!("weft compose restart").operand(name)
                ));
            }
        }
    }
    notes
}

/// Returns a warning for each dependency on another host that one of these services may expect on
/// its own host, because either of them is in the host's network.
pub(super) fn unreachable_dependencies(
    model: &Model,
    state: &ProjectState,
    here: &[&String],
) -> Vec<String> {
    let opens_everywhere = |port: &Port| {
        matches!(port.host_ip.as_deref(), None | Some("0.0.0.0" | "::"))
            && port.mode.as_deref() != Some("host")
    };

    let mut warnings = Vec::new();
    for &name in here {
        for (needed, dependency) in model.dependencies(name) {
            let is_local = here.contains(&needed) || rows_of(state, needed).any(|row| row.local);
            if is_local || dependency.condition == Condition::Completed {
                continue;
            }

            let other = &model.services[needed];
            let hosts = other_hosts(state, needed).unwrap_or_else(|| "another host".to_owned());
            let is_published = !other.ports.is_empty() && other.ports.iter().all(opens_everywhere);
            if other.is_in_host_network() {
                warnings.push(format!(
                    "{needed} has network_mode: host on {hosts}, so {name} reaches it only at that \
                     host's address; use that address, or run both on one host"
                ));
            } else if model.services[name].is_in_host_network() && !is_published {
                warnings.push(format!(
                    "{name} has network_mode: host, so it reaches {needed} on {hosts} only at ports \
                     that are published on all hosts; run both on one host"
                ));
            }
        }
    }
    warnings
}
