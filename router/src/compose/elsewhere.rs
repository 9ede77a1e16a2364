//! Says what a command leaves undone, because the containers are on other hosts.

use std::collections::BTreeSet;

use weft_model::compose::ProjectState;
use weft_model::objects::ServiceState;

use super::arguments::Arguments;
use super::list::on_weft;
use super::model::Model;
use super::placement::rows_of;
use super::program::Compose;
use crate::client::Client;

/// Prints the notes for a command that acts on existing containers.
pub(super) fn report(arguments: &Arguments, compose: &Compose, client: &Client) {
    // These commands must also work while the daemon is down.
    let Ok(Some(state)) = on_weft(arguments, compose, client) else {
        return;
    };

    let mut notes = unaffected(arguments, &state);
    if arguments.command[0] == "restart"
        && !arguments.has(&["--no-deps"])
        && let Ok(Ok(model)) = compose.model(&arguments.operands)
    {
        let named = &arguments.operands;
        let restarted: Vec<&String> = model
            .services
            .keys()
            .filter(|name| is_here(&state, name) && (named.is_empty() || named.contains(name)))
            .collect();
        notes.extend(missed_restarts(&model, &state, &restarted));
    }
    for note in notes {
        eprintln!("weft: note: {note}");
    }
}

fn is_here(state: &ProjectState, service: &str) -> bool {
    rows_of(state, service).any(|row| row.local && row.state != ServiceState::Removed)
}

/// Returns the other hosts with containers of a service, such as `h1 and h3`.
fn other_hosts(state: &ProjectState, service: &str) -> Option<String> {
    let rows =
        rows_of(state, service).filter(|row| !row.local && row.state != ServiceState::Removed);
    let hosts: Vec<&str> = rows.map(|row| row.node.as_str()).collect();
    (!hosts.is_empty()).then(|| hosts.join(" and "))
}

fn unaffected(arguments: &Arguments, state: &ProjectState) -> Vec<String> {
    let mut services: BTreeSet<&String> = arguments.operands.iter().collect();
    // Without names, the user means this host's part of the project, if it has one.
    let all = state.services.iter().map(|row| &row.service);
    if services.is_empty() && !all.clone().any(|name| is_here(state, name)) {
        services.extend(all);
    }

    let absent = services.into_iter().filter(|name| !is_here(state, name));
    let notes = absent.filter_map(|name| {
        let hosts = other_hosts(state, name)?;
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
    for name in model.services.keys() {
        for (needed, _) in model
            .dependencies(name)
            .filter(|(_, dependency)| dependency.restart)
        {
            if here.contains(&needed)
                && let Some(hosts) = other_hosts(state, name)
            {
                notes.push(format!(
                    "{name} on {hosts} does not restart with {needed}; to restart it, run there: \
                     weft compose restart {name}"
                ));
            } else if here.contains(&name)
                && let Some(hosts) = other_hosts(state, needed)
            {
                notes.push(format!(
                    "{name} does not restart with {needed} on {hosts}; to restart it, run here: \
                     weft compose restart {name}"
                ));
            }
        }
    }
    notes
}
