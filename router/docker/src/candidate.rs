//! Docker's requests don't name their container, so the driver considers each that it can be.

use weft_model::Label;
use weft_model::objects::{COMPOSE_SERVICE_LABEL, Labels, PROJECT_LABEL, service_tag};
use weft_model::view::View;

/// Network that provides a container's default route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DefaultRoute {
    /// weft's network, for IPv4 and IPv6. Engines prefer it to networks with a gateway for only one
    /// of them.
    Weft,
    /// Unknown, so the engine chooses by the networks' names.
    Unknown,
    /// A bridge that the engine prefers even if weft offers an IPv4 gateway. With that offer, the
    /// engine moves route and ports to weft when the container leaves the bridge.
    Bridge,
    /// Another network, which would lose to any offer of weft.
    Other,
}

impl DefaultRoute {
    /// Returns the answer for a request that can be for either of two containers.
    pub(super) fn or(self, other: Self) -> Self {
        match (self, other) {
            _ if self == other => self,
            (Self::Bridge | Self::Other, Self::Bridge | Self::Other) => Self::Other,
            _ => Self::Unknown,
        }
    }
}

/// A container that may be starting.
pub(super) struct Candidate {
    pub(super) id: String,
    pub(super) names: Vec<Label>,
    pub(super) labels: Labels,
    pub(super) route: DefaultRoute,
}

impl Candidate {
    /// Returns the tag of its Compose service, if it would be a spare copy.
    pub(super) fn spare_tag(&self, view: &View) -> Option<String> {
        let project = self.labels.get(PROJECT_LABEL)?;
        let service = self.labels.get(COMPOSE_SERVICE_LABEL)?;
        view.is_spare_here(project, service)
            .then(|| service_tag(project, service))
    }
}
