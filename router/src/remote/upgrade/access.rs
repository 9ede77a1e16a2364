//! Asks hosts with 0.7.0 for the facts from which [`weft_model::ended_access`] decides what an
//! upgrade closes.

use std::collections::BTreeSet;

use anyhow::Context;
use serde::de::DeserializeOwned;
use weft_host::engine::{self, Inspected, mounts};
use weft_model::digest::sha256;
use weft_model::ended_access::{EndedAccess, ended_access};
use weft_model::objects::{
    Endpoint, EndpointRow, Engine, Level, NetworkRow, PolicyView, REPLICATED_LABEL,
};
use weft_model::shell::quoted;
use weft_model::view::View;
use weft_model::{AddressPlan, ClusterId, Label, NodeId};

use crate::remote::host::{Host, Status};

/// Prints the running containers of the engine `$0`. An engine that does not answer runs none.
const INSPECT: &str = r#"ids=$("$0" ps -q 2>/dev/null) && [ -n "$ids" ] || { echo []; exit; }; "$0" container inspect $ids"#;

/// Prints `file` if the path `$0` exists, and is no directory.
const IS_FILE: &str = r#"[ ! -e "$0" ] || [ -d "$0" ] || echo file"#;

/// Returns the paths that end in the clusters of these hosts.
pub(super) fn ending(hosts: &[(&Host<'_>, Status)]) -> anyhow::Result<BTreeSet<EndedAccess>> {
    let is_older = |status: &Status| Level::of_version(&status.version) == Some(Level::PREVIOUS);
    let older: Vec<_> = hosts
        .iter()
        .filter(|(_, status)| is_older(status))
        .collect();

    let mut all = BTreeSet::new();
    let mut clusters = BTreeSet::new();
    for (host, status) in &older {
        if !clusters.insert(&status.cluster) {
            continue;
        }

        let mut view = view_of(host, status).with_context(|| host.name.clone())?;
        for (host, status) in &older {
            add_engine_facts(&mut view, host, status).with_context(|| host.name.clone())?;
        }
        all.extend(ended_access(&view, status.nodes, view.endpoints.iter()));
    }
    Ok(all)
}

fn ask<T: DeserializeOwned>(host: &Host<'_>, command: &str) -> anyhow::Result<T> {
    let output = host.weft(&format!("{command} --json"), &[])?;
    serde_json::from_str(&output)
        .with_context(|| format!("can't read the output of: weft {command}"))
}

/// Commands print only the short form of an id, which is enough to tell hosts apart.
fn node_id(short: &str) -> NodeId {
    NodeId(sha256(short.as_bytes()))
}

/// Returns a view with the cluster's containers, networks and rules.
fn view_of(host: &Host<'_>, status: &Status) -> anyhow::Result<View> {
    let containers: Vec<EndpointRow> = ask(host, "ps")?;
    let networks: Vec<NetworkRow> = ask(host, "network ls")?;
    let policy: PolicyView = ask(host, "policy ls")?;

    let endpoints = containers.into_iter().map(|row| Endpoint {
        kind: row.kind,
        names: row.names,
        network: row.network,
        labels: row.labels.into(),
        ..Endpoint::new(row.id, node_id(&row.node_id), row.ip)
    });
    // The decision uses neither the cluster's id nor its range.
    let cluster = ClusterId([0; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster)?;
    Ok(View {
        endpoints: endpoints.collect(),
        networks: networks.into_iter().map(|row| row.network).collect(),
        rules: policy.rules.into_iter().map(|row| row.rule).collect(),
        ..View::empty(node_id(&status.node), cluster, plan)
    })
}

/// The records of 0.7.0 don't say whether a container has data, or is replicated.
fn add_engine_facts(view: &mut View, host: &Host<'_>, status: &Status) -> anyhow::Result<()> {
    let node = node_id(&status.node);
    let own = view.endpoints.iter_mut().filter(|e| e.node == node);
    let mut publishing: Vec<_> = own
        .filter(|e| e.requests_ports() && e.project().is_none())
        .collect();
    if publishing.is_empty() {
        return Ok(());
    }

    for Inspected {
        name,
        details,
        mounts,
        ..
    } in running_containers(host)?
    {
        let name = Label::near(&name).ok();
        if !publishing.iter().any(|e| e.names.first() == name.as_ref()) {
            continue;
        }

        let has_data = mounts::has_remote_data(&mounts, |path| is_file(host, path))?;
        for container in publishing
            .iter_mut()
            .filter(|e| e.names.first() == name.as_ref())
        {
            container.set_has_data(has_data);
            let label = details.labels.get_key_value(REPLICATED_LABEL);
            container
                .labels
                .extend(label.map(|(key, value)| (key.clone(), value.clone())));
        }
    }
    Ok(())
}

fn is_file(host: &Host<'_>, path: &str) -> anyhow::Result<bool> {
    let output = host.as_root(&format!("sh -c {} {}", quoted(IS_FILE), quoted(path)), &[])?;
    Ok(output.trim() == "file")
}

fn running_containers(host: &Host<'_>) -> anyhow::Result<Vec<Inspected>> {
    let mut all = Vec::new();
    for program in Engine::ALL.map(Engine::program) {
        let output = host.as_root(&format!("sh -c {} {program}", quoted(INSPECT)), &[]);
        let found = output.and_then(|output| engine::read_inspected(output.as_bytes()));
        all.extend(found.with_context(|| format!("can't inspect the containers of {program}"))?);
    }
    Ok(all)
}
