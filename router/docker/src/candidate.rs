//! Docker's requests don't name their container, so the driver considers each that it can be.

use weft_model::Label;
use weft_model::objects::{COMPOSE_SERVICE_LABEL, Labels, PROJECT_LABEL, service_tag};
use weft_model::view::View;

/// A container that may be starting.
pub(super) struct Candidate {
    pub(super) id: String,
    pub(super) names: Vec<Label>,
    pub(super) labels: Labels,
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
