//! Finds the rows of a service in the state of its project.

use weft_model::compose::{ProjectState, ServiceOnHost};
use weft_model::objects::ServiceState;

pub fn all_rows<'a>(
    state: &'a ProjectState,
    service: &str,
) -> impl Iterator<Item = &'a ServiceOnHost> + Clone {
    let rows = state.services.iter();
    rows.filter(move |row| row.service == service)
}

/// Returns the rows that matter to this host's clients. Hosts that have only the service's data
/// count if no host has more.
pub fn rows_of<'a>(
    state: &'a ProjectState,
    service: &str,
) -> impl Iterator<Item = &'a ServiceOnHost> + Clone {
    let rows = all_rows(state, service).filter(|row| !row.spare);
    let exists = rows.clone().any(|row| row.state != ServiceState::Removed);
    rows.filter(move |row| !exists || row.state != ServiceState::Removed)
}

/// Returns the row of a service's containers on this host, even if they are spare.
pub fn local_row<'a>(state: &'a ProjectState, service: &str) -> Option<&'a ServiceOnHost> {
    all_rows(state, service).find(|row| row.local && row.state != ServiceState::Removed)
}
