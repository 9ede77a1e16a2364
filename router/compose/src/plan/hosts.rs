//! The hosts that a service has before a command.

use weft_model::NodeName;
use weft_model::compose::ProjectState;
use weft_model::objects::{Count, HostPrefix, ServiceState};
use weft_model::placement::{Layout, Site};

use crate::model::Model;
use crate::rows::all_rows;
use crate::storage::former_name;

#[derive(Debug)]
pub(super) struct Hosts {
    /// The service's own layout, which may be empty.
    pub(super) layout: Layout,
    /// This host's containers get clients.
    pub(super) is_here: bool,
    /// This host has containers or data of the service, which get none.
    pub(super) is_spare_here: bool,
    pub(super) others: Vec<Other>,
    /// Hosts whose copies have the clients of other hosts.
    rivals: Vec<Other>,
}

#[derive(Debug)]
pub(super) struct Other {
    pub(super) host: HostPrefix,
    pub(super) node: NodeName,
    pub(super) is_alive: bool,
    /// `None` if it has neither containers nor data.
    pub(super) state: Option<ServiceState>,
    pub(super) count: Option<Count>,
}

impl Other {
    /// Whether its copy runs, or is about to.
    pub(super) fn is_active(&self) -> bool {
        let is_active = |state: ServiceState| state.is_running() || state == ServiceState::Planned;
        self.is_alive && self.state.is_some_and(is_active)
    }

    /// An engine that does not answer may still run the copy.
    pub(super) fn is_silent(&self) -> bool {
        !self.is_alive || self.state == Some(ServiceState::Unknown)
    }
}

impl Hosts {
    pub(super) fn of(model: &Model, name: &str, state: &ProjectState) -> Self {
        let layouts = &state.layout.services;
        let layout = layouts.get(name).cloned().unwrap_or_default();
        // A renamed service keeps its hosts.
        let former = former_name(model, name, layouts).filter(|_| !layout.exists());
        let (known_as, known) = former.map_or((name, &layout), |former| (former, &layouts[former]));

        let other = |site: &Site| {
            let row = all_rows(state, known_as).find(|row| row.node == site.node);
            Other {
                host: site.host,
                node: site.node.clone(),
                is_alive: site.is_alive,
                state: row.map(|row| row.state),
                count: site.placement.as_ref().and_then(|own| own.count),
            }
        };
        let sites = match known.exists() {
            true => known.listed().into_iter().cloned().collect(),
            false => with_containers(name, state),
        };

        let is_here = sites.iter().any(|site| site.local);
        let has_copy = all_rows(state, known_as)
            .any(|row| row.local && row.state != ServiceState::Planned)
            || known.replaced().iter().any(|site| site.local);
        Self {
            is_here,
            is_spare_here: known.exists() && has_copy && !is_here,
            others: sites.iter().filter(|site| !site.local).map(other).collect(),
            rivals: known.rivals().into_iter().map(other).collect(),
            layout,
        }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &NodeName> {
        self.others.iter().map(|other| &other.node)
    }

    /// Whether only the user can say which data the service is to have.
    pub(super) fn has_none_left(&self) -> bool {
        self.layout.exists() && self.layout.listed().is_empty()
    }

    /// Whether naming the service here ends its rivals. Otherwise it is just an update.
    pub(super) fn can_choose(&self, accepts_failover: bool) -> bool {
        let has_ended = |one: &Other| !one.is_active() && (accepts_failover || !one.is_silent());
        !self.rivals.is_empty() && self.rivals.iter().all(has_ended)
    }
}

/// Returns the hosts of a service without a layout, all of whose containers have clients.
fn with_containers(name: &str, state: &ProjectState) -> Vec<Site> {
    let rows = all_rows(state, name);
    let rows =
        rows.filter(|row| !matches!(row.state, ServiceState::Planned | ServiceState::Removed));
    let sites = rows.filter_map(|row| {
        Some(Site {
            host: *state.layout.members.get(&row.node)?,
            node: row.node.clone(),
            local: row.local,
            is_alive: row.state != ServiceState::Unknown,
            placement: None,
        })
    });
    sites.collect()
}
