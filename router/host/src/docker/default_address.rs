//! Reads the engine's address for published ports that name none. The engine applies it only to
//! its own bridges, and does not pass it to other drivers.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Result;
use serde_json::json;
use tracing::warn;
use weft_core::store::Batch;
use weft_model::objects::Span;
use weft_model::view::View;

use super::engine::Engine;
use super::scopes::Scope;
use super::state::DockerState;
use super::{inspected, networks};

/// Name of the network that shows the engine's `default-network-opts`.
const PROBE: &str = "weft_default_options";
/// API version of Docker 24, which added `default-network-opts`.
const WITH_DEFAULT_OPTIONS: (u32, u32) = (1, 43);

/// Updates the default address. It changes only when the engine starts.
pub(super) async fn update(engine: &Engine, state: &DockerState, view: &View) -> Result<Batch> {
    let listed: Vec<networks::Listed> = engine.get("/networks").await?;
    let docker0 = listed.iter().find(|network| network.name == "bridge");
    let of_docker0 = docker0.and_then(networks::Listed::host_binding);
    let of_new_bridges = of_new_bridges(engine, &listed)
        .await
        .unwrap_or_else(|error| {
            warn!(%error, "can't read Docker's default-network-opts; using the last known address");
            state.lock().scopes.default_address()
        });
    let address = of_new_bridges.or(of_docker0);
    let address = address.filter(|address| !address.is_unspecified());

    let mut batch = Batch::new();
    let knows_engine = state.lock().scopes.knows_engine();
    if !knows_engine {
        let containers: Vec<inspected::Listed> = engine.get("/containers/json?all=true").await?;
        for container in containers {
            if let Some(scope) = present_scope(&container, &listed, view) {
                batch.append(state.lock().scopes.insert(&container.id, &scope));
            }
        }
    }
    batch.append(state.lock().scopes.set_default_address(address));
    Ok(batch)
}

/// No request returns `default-network-opts`, but each new network gets them. A network that is
/// only a configuration has no device, addresses or firewall rules.
async fn of_new_bridges(engine: &Engine, listed: &[networks::Listed]) -> Result<Option<IpAddr>> {
    if engine.is_older_than(WITH_DEFAULT_OPTIONS) {
        return Ok(None);
    }

    let path = format!("/networks/{PROBE}");
    // An earlier daemon was killed before it removed the network.
    if listed.iter().any(|network| network.name == PROBE) {
        engine.delete(&path).await?;
    }

    let request = json!({"Name": PROBE, "Driver": "bridge", "ConfigOnly": true});
    engine.post("/networks/create", &request).await?;
    let probe: Result<networks::Listed> = engine.get(&path).await;
    engine.delete(&path).await?;
    Ok(probe?.host_binding())
}

/// Returns the scope of a container that is on weft without a stored one. Its clients rely on the
/// ports as they are.
fn present_scope(
    container: &inspected::Listed,
    listed: &[networks::Listed],
    view: &View,
) -> Option<Scope> {
    let joined = container.network_settings.networks.as_ref()?;
    let ours = listed
        .iter()
        .filter(|network| network.cluster_name().is_some());
    let mut on_weft = ours
        .filter_map(|network| joined.get(&network.name))
        .peekable();
    on_weft.peek()?;

    let endpoints = on_weft.filter_map(|joined| view.endpoint_at(joined.ip.parse().ok()?));
    let local: BTreeSet<Span> = endpoints
        .flat_map(|endpoint| endpoint.local_ports())
        .map(|ports| Span::new(ports.proto, ports.target, ports.count))
        .collect();
    Some(Scope {
        address: None,
        local,
    })
}
