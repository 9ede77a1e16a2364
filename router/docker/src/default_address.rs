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
use super::scopes::{Scope, Scopes};
use super::state::State;
use super::{Driver, inspected, networks};

/// Name of the network that shows the engine's `default-network-opts`.
const PROBE: &str = "weft_default_options";
/// API version of Docker 24, which added `default-network-opts`.
const WITH_DEFAULT_OPTIONS: (u32, u32) = (1, 43);

/// Updates the default address. It changes only when the engine starts.
pub(super) async fn update(engine: &Engine, driver: &Driver, view: &View) -> Result<()> {
    let listed: Vec<networks::Listed> = engine.get("/networks").await?;
    let docker0 = listed.iter().find(|network| network.name == "bridge");
    let of_docker0 = docker0.and_then(networks::Listed::host_binding);
    let of_new_bridges = of_new_bridges(engine, &listed)
        .await
        .unwrap_or_else(|error| {
            warn!(%error, "can't read Docker's default-network-opts; using the last known address");
            driver.state.read(|state| state.scopes.default_address())
        });
    let address = of_new_bridges.or(of_docker0);
    let address = address.filter(|address| !address.is_unspecified());

    let containers: Vec<inspected::Listed> = engine.get("/containers/json?all=true").await?;
    driver.store(|State { scopes, .. }| {
        let mut batch = Batch::new();
        for container in containers {
            if let Some(scope) = present_scope(&container, &listed, view, scopes) {
                batch.append(scopes.insert(&container.id, &scope));
            }
        }
        scopes.set_inherited(BTreeSet::new());
        batch.append(scopes.set_default_address(address));
        batch
    });
    Ok(())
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

/// Returns the scope of a container that a version without scopes has put on weft. Its clients rely
/// on the ports as they are.
fn present_scope(
    container: &inspected::Listed,
    listed: &[networks::Listed],
    view: &View,
    scopes: &Scopes,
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
    let mut named = endpoints
        .filter(|endpoint| !endpoint.names.is_empty())
        .peekable();
    if !scopes.predates_scopes(&container.id, named.peek().is_some()) {
        return None;
    }

    let local: BTreeSet<Span> = named
        .flat_map(|endpoint| endpoint.local_ports())
        .map(|ports| Span::new(ports.proto, ports.target, ports.count))
        .collect();
    Some(Scope {
        address: None,
        local,
    })
}
