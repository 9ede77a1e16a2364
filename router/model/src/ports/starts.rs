//! Tells a container that has just started from one that was refused its port earlier. Only the
//! first takes a reservation over. Otherwise the holder would lose its port with each restart.

use std::collections::BTreeSet;

use super::{Claimant, PortTable};
use crate::objects::Endpoint;
use crate::view::View;
use crate::{EndpointId, NodeId};

/// By default no container with a name is starting, which is all that other hosts can assume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Starts {
    /// Containers whose start the host's reservations already reflect. `None` for all.
    settled: Option<BTreeSet<EndpointId>>,
}

impl Starts {
    /// Returns the state in which none of this host's present containers is starting.
    pub fn settled(view: &View) -> Self {
        let own = view.own_endpoints().filter(|e| is_claiming(e));
        Self {
            settled: Some(own.map(|container| container.id).collect()),
        }
    }

    /// Ends the starts that this host's table reflects, once the view has its reservations.
    pub fn settle(&mut self, view: &View, table: &PortTable<'_>) {
        let stored: Vec<_> = view.reservations_of(view.me).collect();
        if stored.len() == table.reservations.len()
            && table.reservations.iter().all(|r| stored.contains(&r))
        {
            *self = Self::settled(view);
        }
    }

    pub(super) fn includes(&self, claimant: &Claimant<'_>, host: NodeId) -> bool {
        claimant.containers_on(host).any(|container| {
            let settled = self.settled.as_ref();
            !container.is_described() || settled.is_some_and(|all| !all.contains(&container.id))
        })
    }
}

/// Whether a container runs, and can have claims. A stopped one keeps its endpoint.
fn is_claiming(container: &Endpoint) -> bool {
    container.is_described()
        && (!container.published_ports().is_empty() || container.declared_service().is_some())
}
