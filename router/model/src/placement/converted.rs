//! Reads the homes that releases up to 0.7.0 have stored as placements, in which the same copies
//! have clients. A host replaces these records once the cluster has started level 8.

use std::collections::BTreeMap;

use crate::NodeId;
use crate::objects::{
    CopyRole, CopyState, CopyTraits, Data, HomeEntry, HostList, ListRole, Placement, ServiceCopy,
};
use crate::view::View;

pub(super) fn placements(
    view: &View,
    is_selected: impl Fn(&str) -> bool,
) -> Vec<(NodeId, Placement)> {
    let mut by_service: BTreeMap<_, Vec<(NodeId, &HomeEntry)>> = BTreeMap::new();
    for (node, part) in view
        .homes
        .iter()
        .filter(|(_, part)| is_selected(&part.project))
    {
        for entry in &part.entries {
            let key = (&part.project, &entry.service);
            by_service.entry(key).or_default().push((*node, entry));
        }
    }

    let mut all = Vec::new();
    for ((project, service), entries) in by_service {
        let copies = entries.iter().filter_map(|(_, entry)| existing(entry));
        let mut homes: Vec<ServiceCopy> = copies.filter(is_home).collect();
        // Other hosts may have converted their records already.
        let mut stated = view.placements.iter().map(|(_, one)| one);
        let has_data = homes.iter().any(|home| home.has_data)
            || entries.iter().any(|(_, entry)| entry.used.is_some())
            || stated.any(|one| {
                (&one.project, &one.service, one.list.data) == (project, service, Data::Own)
            });

        // The record of an upgraded host can still name a group that has ended since.
        for used in entries.iter().filter_map(|(_, entry)| entry.used) {
            if homes.iter().all(|home| home.group != used.group) {
                homes.push(ServiceCopy {
                    role: CopyRole::First,
                    state: CopyState::Removed,
                    has_data,
                    group: used.group,
                    rank: used.rank,
                });
            }
        }

        for (node, entry) in entries {
            let files = view
                .files
                .iter()
                .filter(|(of, file)| *of == node && file.project == *project);
            let traits = files
                .filter_map(|(_, file)| file.traits.get(service))
                .next();
            let placement = convert(entry, traits, &homes, has_data).map(|one| Placement {
                project: project.clone(),
                service: service.clone(),
                ..one
            });
            all.extend(placement.map(|one| (node, one)));
        }
    }
    all
}

fn existing(entry: &HomeEntry) -> Option<ServiceCopy> {
    entry.copy.filter(|copy| copy.state != CopyState::Planned)
}

fn is_home(copy: &ServiceCopy) -> bool {
    matches!(copy.role, CopyRole::First | CopyRole::Requested)
}

fn convert(
    entry: &HomeEntry,
    traits: Option<&CopyTraits>,
    homes: &[ServiceCopy],
    has_data: bool,
) -> Option<Placement> {
    let list = |id: u32, rank: u32| {
        // A group of a higher rank has taken the clients of those that were stopped.
        let is_stopped = |id| {
            let mut group = homes.iter().filter(|home| home.group == id);
            group.all(|home| matches!(home.state, CopyState::Stopped | CopyState::Removed))
        };
        let lower = homes
            .iter()
            .filter(|home| home.rank < rank && home.group != id);
        let replaced = lower.map(|home| home.group).filter(|id| is_stopped(*id));
        HostList {
            id,
            replaces: replaced.take(Placement::MAX_REPLACED).collect(),
            data: Data::Own,
            ..HostList::default()
        }
    };
    let used = entry.used.map(|used| list(used.group, used.rank));

    let (list, role) = match existing(entry) {
        Some(copy) if !has_data && !copy.has_data => (HostList::default(), ListRole::Listed),
        Some(copy) if is_home(&copy) => (list(copy.group, copy.rank), ListRole::Listed),
        Some(copy) if copy.has_data => (used.unwrap_or_default(), ListRole::Replaced),
        _ => (used?, ListRole::Follower),
    };
    let storage = traits.iter().flat_map(|traits| &traits.storage);
    Some(Placement {
        list,
        role,
        storage: storage.copied().take(Placement::MAX_STORAGE).collect(),
        ..Placement::default()
    })
}
