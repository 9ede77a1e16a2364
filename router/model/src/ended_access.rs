//! Finds the paths that 0.7.0 opens and 0.8.0 closes, each with the way to keep it. `weft upgrade`
//! lists them beforehand, and `weft status` afterwards.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

use crate::admissions::admissions_of;
use crate::objects::{Endpoint, REPLICATED_LABEL, Selector};
use crate::shell::ShellCommand;
use crate::view::View;
use crate::{Label, NetworkName, command};

/// The code of its warning, and the value of `weft upgrade --accept`.
pub const CODE: &str = "access-ended";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(untagged)]
pub enum EndedAccess {
    /// Containers with this name no longer get each other's clients.
    SharedPort {
        container: Label,
        ports: String,
        /// Otherwise they are in different networks.
        has_data: bool,
    },
    /// Programs of other hosts no longer reach its containers.
    InternalNetwork { network: NetworkName },
}

/// Returns the paths to these containers that end. The cluster has `hosts` members.
pub fn ended_access<'a>(
    view: &View,
    hosts: usize,
    containers: impl Iterator<Item = &'a Endpoint>,
) -> BTreeSet<EndedAccess> {
    let mut all = BTreeSet::new();
    for container in containers.filter(|container| container.is_workload()) {
        if !container.published_ports().is_empty() && !container.is_replicated() {
            let others = view.known_endpoints();
            all.extend(others.filter_map(|other| shared_port(container, other)));
        }
        if hosts > 1 && is_closed_to_hosts(view, container) {
            let network = container.network.clone();
            all.insert(EndedAccess::InternalNetwork { network });
        }
    }
    all
}

fn shared_port(container: &Endpoint, other: &Endpoint) -> Option<EndedAccess> {
    if !container.is_replica_of(other) || container.shares_ports_with(other) {
        return None;
    }

    let shared = container.published_ports().iter().find(|own| {
        let mut others = other.published_ports().iter();
        !own.stay_on_host_of(container) && others.any(|ports| own.overlaps(ports))
    })?;
    let names = container.names.iter();
    Some(EndedAccess::SharedPort {
        container: names
            .filter(|name| other.names.contains(name))
            .min()?
            .clone(),
        ports: shared.span().to_string(),
        has_data: container.has_data() || other.has_data(),
    })
}

/// With a rule for any host, the user has decided.
fn is_closed_to_hosts(view: &View, container: &Endpoint) -> bool {
    let is_host = |condition: &&Selector| matches!(condition, Selector::FromHost(_));
    view.internal_network(container.ip).is_some()
        && !admissions_of(view, container)
            .iter()
            .any(|admission| admission.from.conditions().iter().any(is_host))
}

impl EndedAccess {
    /// Returns the command that keeps the path, in a form that 0.7.0 accepts too.
    pub fn keeping_rule(&self) -> Option<ShellCommand> {
        let Self::InternalNetwork { network } = self else {
            return None;
        };
        let (from, to) = (Selector::FromHost(None), Selector::Network(network.clone()));
        Some(command!("weft policy allow {} {}", from.stored(), to))
    }
}

impl fmt::Display for EndedAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SharedPort {
                container,
                ports,
                has_data,
            } => {
                let why = match has_data {
                    true => "one of them has data of its own",
                    false => "they are in different networks",
                };
                write!(
                    f,
                    "the containers called {container} no longer share port {ports}, because \
                     {why}; to keep sharing it, recreate each with the label \
                     {REPLICATED_LABEL}=true"
                )
            }
            Self::InternalNetwork { network } => write!(
                f,
                "a host's programs no longer reach other hosts' containers in the internal network \
                 {network}"
            ),
        }?;
        self.keeping_rule()
            .map_or(Ok(()), |rule| write!(f, "; to keep that: {rule}"))
    }
}
