//! Finds shared volumes whose services are on different hosts. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;
use weft_model::NodeName;
use weft_model::objects::ServiceDefinition;
use weft_model::shell::shown;

/// A volume of which services that are meant to share it have separate copies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct SplitVolume {
    pub volume: String,
    /// A service, and one of its hosts that lacks `other`.
    pub service: String,
    pub node: NodeName,
    pub other: String,
    pub other_node: NodeName,
}

/// Returns the volumes of a file that are split. `hosts_of` gets the name of a service.
pub(crate) fn split_volumes(
    file: &[ServiceDefinition],
    hosts_of: impl Fn(&str) -> BTreeSet<NodeName>,
) -> Vec<SplitVolume> {
    let mut users: BTreeMap<&String, Vec<(&String, BTreeSet<NodeName>)>> = BTreeMap::new();
    for service in file {
        for volume in &service.shared {
            users
                .entry(volume)
                .or_default()
                .push((&service.name, hosts_of(&service.name)));
        }
    }

    let split = users.into_iter().filter_map(|(volume, users)| {
        let mut pairs = users
            .iter()
            .flat_map(|one| users.iter().map(move |other| (one, other)));
        pairs.find_map(|((service, hosts), (other, other_hosts))| {
            Some(SplitVolume {
                node: hosts.difference(other_hosts).next()?.clone(),
                other_node: other_hosts.first()?.clone(),
                volume: volume.clone(),
                service: (*service).clone(),
                other: (*other).clone(),
            })
        })
    });
    split.collect()
}

impl fmt::Display for SplitVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            node, other_node, ..
        } = self;
        let [volume, service, other] =
            [&self.volume, &self.service, &self.other].map(|name| shown(name));
        write!(
            f,
            "{service} on {node} and {other} on {other_node} share volume {volume}, but each host has \
             its own; run both on one host"
        )
    }
}
