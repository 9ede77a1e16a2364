//! Passes the addresses of a removed container to the one that replaces it, because proxies such as
//! nginx resolve a name only once.
//!
//! Compose creates the new container, removes the old one, and then starts the new one. From the
//! removal on, the new one counts as a stopped container with these addresses (`stopped.rs`).

use anyhow::Result;
use serde_json::json;
use weft_model::NetworkName;
use weft_model::objects::{COMPOSE_SERVICE_LABEL, PROJECT_LABEL};

use super::Driver;
use super::engine::{Actor, Engine, encoded};
use super::inspected::Listed;
use crate::engine::summary::ONE_OFF_LABEL;

/// Labels that identify a replica on its host.
const REPLICA_LABELS: [&str; 4] = [
    PROJECT_LABEL,
    COMPOSE_SERVICE_LABEL,
    "com.docker.compose.container-number",
    ONE_OFF_LABEL,
];

/// Must end before later events are handled, or the successor's names get another address.
pub(super) async fn pass_addresses(
    driver: &Driver,
    engine: &Engine,
    removed: &Actor,
) -> Result<()> {
    let Some(successor) = successor(engine, removed).await? else {
        return Ok(());
    };

    let networks: Vec<NetworkName> = {
        let state = driver.state.lock();
        let joined = successor.network_settings.networks.iter().flatten();
        joined
            .filter(|(_, joined)| {
                joined
                    .requested
                    .as_ref()
                    .is_none_or(|fixed| fixed.ip.is_empty())
            })
            .filter_map(|(name, joined)| state.joined_network(name, &joined.network))
            .map(|known| known.network.clone())
            .collect()
    };
    driver
        .attacher
        .pass_stopped(&removed.id, &successor.id, &networks);
    Ok(())
}

async fn successor(engine: &Engine, removed: &Actor) -> Result<Option<Listed>> {
    let label = |key: &str| removed.attributes.get(key);
    let labels: Option<Vec<String>> = REPLICA_LABELS
        .into_iter()
        .map(|key| Some(format!("{key}={}", label(key)?)))
        .collect();
    // The containers of `run` are no replicas, although some versions give them a number.
    if labels.is_none() || label(ONE_OFF_LABEL).is_some_and(|value| value == "True") {
        return Ok(None);
    }

    let filters = encoded(&json!({"label": labels}));
    let listed: Vec<Listed> = engine
        .get(&format!("/containers/json?all=true&filters={filters}"))
        .await?;
    Ok(listed.into_iter().find(|other| other.id != removed.id))
}
