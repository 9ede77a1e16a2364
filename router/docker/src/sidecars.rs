//! Containers that share the network namespace of another one (`network_mode: service:NAME`). They
//! have no endpoint, so other hosts get them with the details of that container.

use std::sync::Arc;

use weft_host::engine::summary::Summary;
use weft_model::EndpointId;
use weft_model::objects::{Details, MAX_LABEL_BYTES, Sidecar, label_bytes};

use super::Driver;

/// Most sidecars of one container that other hosts list.
const MAX_SIDECARS: usize = 32;

/// Returns the running sidecars of a container. Their labels are limited like those of a single
/// container.
pub(super) fn sidecars_of(parent: &Details, all: &[Arc<Summary>]) -> Vec<Sidecar> {
    let is_parent = |reference: &str| reference == parent.id || reference == parent.name;
    let running = all.iter().filter(|summary| summary.state.is_running());
    let own = running.filter(|summary| summary.parent().is_some_and(is_parent));

    let mut sidecars = Vec::new();
    let mut bytes = 0;
    for summary in own.take(MAX_SIDECARS) {
        bytes += label_bytes(&summary.details.labels);
        if bytes > MAX_LABEL_BYTES {
            break;
        }
        sidecars.push(Sidecar {
            details: summary.details.clone(),
            condition: summary.condition(),
        });
    }
    sidecars
}

impl Driver {
    /// Updates the details of containers whose sidecars have started, stopped or changed.
    pub(super) fn update_sidecars(&self, all: &[Arc<Summary>]) {
        let mut sidecars = all.to_vec();
        sidecars.retain(|summary| summary.parent().is_some());

        let of_docker: Vec<EndpointId> = {
            let attachments = self.containers.attachments();
            let of_docker = attachments.all().filter(|a| a.is_of_docker());
            of_docker.map(|a| a.attached.id).collect()
        };
        for id in of_docker {
            let Some(stored) = self.containers.attachments().details(&id) else {
                continue;
            };
            let sidecars = sidecars_of(&stored, &sidecars);
            if sidecars != stored.sidecars {
                let details = Details {
                    sidecars,
                    ..Details::clone(&stored)
                };
                self.attacher.update_details(id, details);
            }
        }
    }
}
