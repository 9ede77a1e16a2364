//! Endpoints of hosts that have just gone down. Most outages end within seconds.

use std::sync::Arc;

use super::{Selection, View};
use crate::objects::{Endpoint, Liveness, Role, Service};

impl View {
    /// Returns the view for names and policies, in which awaited endpoints still exist. Outside
    /// targets and LANs are not added, because they move to other gateways.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn with_awaited(self: &Arc<Self>) -> Arc<Self> {
        if self.awaited.is_empty() {
            return self.clone();
        }

        let mut view = Self::clone(self);
        let awaited = view
            .awaited
            .extract_if(.., |endpoint| match endpoint.role() {
                Role::Host | Role::Container | Role::Device(_) => true,
                Role::Outside(_) | Role::Lan(_) => false,
            });
        view.endpoints.extend(awaited);
        view.endpoints.sort_by_key(|e| (e.id, e.node));
        view.selection = Selection::stored();
        Arc::new(view)
    }

    /// Whether the endpoint's host is down.
    pub fn is_down(&self, endpoint: &Endpoint) -> bool {
        let host = self.member(&endpoint.node);
        host.is_some_and(|host| host.liveness == Liveness::Down)
    }

    /// Whether this host has reason to believe that its packets arrive at the endpoint.
    pub fn is_within_reach(&self, endpoint: &Endpoint) -> bool {
        endpoint.node == self.me || (self.answers(&endpoint.node) && !self.may_be_cut_off)
    }

    /// Whether a client that connects to the service again gets a healthy backend.
    pub fn can_take_over(&self, service: &Service) -> bool {
        let mut backends = self.backends(service).into_iter();
        backends.any(|e| self.is_within_reach(e) && self.is_healthy(service, e))
    }
}
