//! Gives a recreated replica of a Compose service its previous address, for clients that resolve a
//! name only once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::de::IgnoredAny;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use weft_host::error::ApiError;
use weft_model::objects::Endpoint;
use weft_model::{EndpointId, NetworkName};

use super::Driver;
use super::engine::Engine;
use super::kept_addresses::ENDPOINT_NAME;
use super::messages::Options;

/// How long the engine can take to answer for the containers that it is not starting.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// How long the answer for the last container can follow the others.
const PROBE_SPREAD: Duration = Duration::from_millis(30);

impl Driver {
    /// Remembers the address that the names of a container lead to, if Compose can recreate it.
    pub(super) fn note_replica(&self, container: &str, endpoint: EndpointId) {
        if let Some(summary) = self.private.summary_of(container)
            && summary.service().is_some()
            && !summary.is_one_off()
            && let Ok(endpoint) = self.endpoint(&endpoint)
        {
            let name = &summary.details.name;
            self.state
                .change(|state| state.replicas.note_replica(name, container, &endpoint));
        }
    }

    /// Reserves the address that an earlier container with the starting one's name had, if it is
    /// still free.
    pub(super) async fn inherited_address(
        &self,
        network: &NetworkName,
        options: &Options,
    ) -> Result<Option<Endpoint>, ApiError> {
        // Names are unique, so the earlier container is gone or renamed if another has its name.
        let mut replaced = self.state.read(|state| state.replicas.replicas_in(network));
        replaced.retain(|_, old| {
            self.private
                .summary_of(&old.container)
                .is_none_or(|c| !c.state.is_running())
        });
        if replaced.is_empty() {
            return Ok(None);
        }

        let name = match options.get(ENDPOINT_NAME).and_then(|name| name.as_str()) {
            Some(name) => Some(name.to_owned()),
            None => {
                let stopped = self.starting_in(network).await?.unwrap_or_default();
                let is_successor =
                    |(id, name)| replaced.get(name).is_some_and(|old| &old.container != id);
                if !stopped.iter().any(is_successor) {
                    return Ok(None);
                }
                self.name_of_locked(stopped).await
            }
        };

        let Some(old) = name.and_then(|name| replaced.remove(&name)) else {
            return Ok(None);
        };
        // The event of its removal can arrive later than this request.
        self.free_kept_at(&old.container, old.ip).await;
        Ok(self.reserve(network.clone(), Some(old.ip)).await.ok())
    }

    async fn name_of_locked(&self, mut names: BTreeMap<String, String>) -> Option<String> {
        let id = only_locked(&self.state.engine()?, names.keys().cloned().collect()).await?;
        names.remove(&id)
    }
}

/// Returns the container that is starting, if it is only one. Before Docker 29, requests don't name
/// it. But the engine locks it meanwhile, and so answers only for the others.
async fn only_locked(engine: &Engine, mut silent: BTreeSet<String>) -> Option<String> {
    let mut probes = JoinSet::new();
    for id in silent.clone() {
        let engine = engine.clone();
        probes.spawn(async move {
            // An error is an answer too.
            let _ = engine
                .get::<IgnoredAny>(&format!("/containers/{id}/json"))
                .await;
            id
        });
    }

    let mut deadline = Instant::now() + PROBE_TIMEOUT;
    loop {
        if silent.len() == 1 {
            deadline = Instant::now() + PROBE_SPREAD;
        }
        match timeout_at(deadline, probes.join_next()).await {
            Ok(answer) => silent.remove(&answer?.ok()?),
            Err(_) if silent.len() == 1 => return silent.pop_first(),
            Err(_) => return None,
        };
    }
}
