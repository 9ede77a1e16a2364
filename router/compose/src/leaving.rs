//! Decides which lists a host leaves after a command has removed containers. No I/O.

use weft_model::compose::ProjectState;
use weft_model::objects::{Placement, ServiceState};
use weft_model::placement::Remains;

use crate::rows::{local_row, rows_of};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// `rm`, or `down` with names.
    Containers,
    /// `down -v`.
    WithVolumes,
    /// `release`.
    ToBridges,
}

#[derive(Debug, Default)]
pub struct Left {
    pub placements: Vec<Placement>,
    /// Services that stay listed here, because this host has their only data.
    pub kept: Vec<String>,
}

/// `new_id` is a random number.
pub fn leave(
    project: &str,
    state: &ProjectState,
    departure: Departure,
    is_meant: impl Fn(&str) -> bool,
    new_id: u32,
) -> Left {
    let mut left = Left::default();
    for (name, layout) in state
        .layout
        .services
        .iter()
        .filter(|(name, _)| is_meant(name))
    {
        let row = local_row(state, name).is_some();
        if row && departure != Departure::ToBridges {
            continue;
        }

        let is_listed = layout.listed().iter().any(|site| site.local);
        let has_copy = is_listed || layout.replaced().iter().any(|site| site.local);
        let has_directory = has_directory(state, name);
        let remains = match departure {
            Departure::WithVolumes if !has_directory => Remains::Nothing,
            _ if has_copy && layout.exists() => Remains::Data,
            _ => Remains::Nothing,
        };

        let has_stand_in = rows_of(state, name).any(|row| !row.local && row.state.is_running());
        let is_only_data =
            is_listed && layout.has_data() && remains == Remains::Data && !has_stand_in;
        let ends_loss = departure == Departure::ToBridges && layout.is_lost();
        if is_only_data && departure != Departure::ToBridges {
            left.kept.push(name.clone());
        } else if is_listed
            || ends_loss
            || (has_copy && (remains == Remains::Nothing || departure == Departure::ToBridges))
        {
            let remains = if departure == Departure::ToBridges {
                Remains::Nothing
            } else {
                remains
            };
            left.placements
                .extend(layout.leaving(remains, new_id).map(|placement| Placement {
                    project: project.to_owned(),
                    service: name.clone(),
                    ..placement
                }));
        }
    }
    left
}

/// Whether this host still has data of a service without containers, or of one of its sidecars.
fn has_directory(state: &ProjectState, name: &str) -> bool {
    let storage = |service: &str| Some(&state.layout.services.get(service)?.own()?.storage);
    let rows = state.services.iter();
    let mut kept = rows.filter(|row| row.local && row.state == ServiceState::Removed);
    kept.any(|row| {
        let both = storage(name).zip(storage(&row.service));
        row.service == name || both.is_some_and(|(own, other)| !own.is_disjoint(other))
    })
}
