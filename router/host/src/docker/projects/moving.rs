//! Stops containers while their networks are replaced, and starts them again. They stay the same
//! containers, so they keep their volumes and all other files.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::json;
use tokio::task::JoinSet;
use weft_model::compose::Moved;

use crate::docker::engine::Engine;
use crate::engine::summary::Summary;
use crate::error::ApiError;

/// Containers that have to start again.
pub(super) struct Move(Vec<Arc<Summary>>);

impl Move {
    /// Selects the running containers in these networks, and their sidecars.
    pub(super) fn of(networks: &BTreeSet<&str>, all: &[Arc<Summary>]) -> Result<Self, ApiError> {
        let running = all.iter().filter(|c| c.state.is_running());
        let is_inside = |c: &Summary| {
            c.networks
                .keys()
                .any(|name| networks.contains(name.as_str()))
        };
        let mut containers: Vec<Arc<Summary>> = running
            .filter(|container| {
                let parent = container
                    .parent()
                    .and_then(|id| all.iter().find(|c| c.is(id)));
                is_inside(parent.unwrap_or(container))
            })
            .cloned()
            .collect();

        if let Some(temporary) = containers.iter().find(|c| c.is_temporary) {
            return Err(ApiError::conflict(format!(
                "can't move container {}, because Docker removes it when it stops (--rm); stop it, \
                 or wait until it ends",
                temporary.details.name
            )));
        }

        // Compose creates containers after those that they depend on.
        containers.sort_by_key(|c| (c.parent().is_some(), c.details.created));
        Ok(Self(containers))
    }

    pub(super) async fn stop(&self, engine: &Engine) -> Result<(), ApiError> {
        let mut stops = JoinSet::new();
        for container in self.0.clone() {
            let engine = engine.clone();
            stops.spawn(async move {
                let name = &container.details.name;
                let stopped = engine.stop(&container.details.id).await;
                stopped.map_err(|error| ApiError::conflict(format!("can't stop {name}: {error:#}")))
            });
        }
        stops.join_all().await.into_iter().collect()
    }

    pub(super) async fn start(self, engine: &Engine) -> Moved {
        let mut moved = Moved::default();
        for container in self.0 {
            let path = format!("/containers/{}/start", container.details.id);
            if let Err(error) = engine.post(&path, &json!({})).await {
                let name = container.details.name.clone();
                moved.failed.insert(name, format!("{error:#}"));
            }
        }
        moved
    }
}
