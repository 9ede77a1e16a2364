//! This host's records in the current view.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_model::EndpointId;
use weft_model::objects::{Endpoint, Role};
use weft_model::view::View;

pub(super) struct Records {
    view: Arc<View>,
    /// Indices into the view's endpoints.
    positions: BTreeMap<EndpointId, usize>,
}

impl Records {
    pub(super) fn of(view: Arc<View>) -> Self {
        let all = view.endpoints.iter().enumerate();
        let own = all.filter(|(_, endpoint)| endpoint.node == view.me);
        let positions = own.map(|(nth, endpoint)| (endpoint.id, nth)).collect();
        Self { view, positions }
    }

    pub(super) fn update(&mut self, view: Arc<View>) {
        if !Arc::ptr_eq(&self.view, &view) {
            *self = Self::of(view);
        }
    }

    pub(super) fn get(&self, id: &EndpointId) -> Option<&Endpoint> {
        self.positions.get(id).map(|nth| &self.view.endpoints[*nth])
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = EndpointId> {
        self.positions.keys().copied()
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn containers(&self) -> impl Iterator<Item = &Endpoint> {
        let own = self
            .positions
            .values()
            .map(|nth| &self.view.endpoints[*nth]);
        own.filter(|endpoint| match endpoint.role() {
            Role::Container => true,
            // The record is their only state.
            Role::Host | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => false,
        })
    }

    /// False for up to half a minute after some starts of the daemon.
    pub(super) fn are_writable(&self) -> bool {
        self.view.starting.is_none()
    }
}
