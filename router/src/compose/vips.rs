//! Keeps a virtual IP for each network of the services with `endpoint_mode: vip` or `start-first`.

use std::collections::BTreeSet;

use anyhow::Result;
use weft_client::{Client, ClientError, routes};
use weft_compose::model::Model;
use weft_compose::start_first::has_vip;
use weft_model::command;
use weft_model::compose::{EngineState, ProjectState, ProjectVips};
use weft_model::objects::{ProjectVip, ServiceSpec, ServiceState, query_name};

fn read(client: &Client, project: &str) -> Result<ProjectVips, ClientError> {
    client.get(&routes::project_vips(project))
}

fn remove(client: &Client, spec: &ServiceSpec) -> Result<(), ClientError> {
    client.delete(&routes::remove_service(&spec.name))
}

/// Creates the virtual IPs of the file, and removes those that the services `here` no longer have.
/// The project's networks must exist.
pub(super) fn reconcile(client: &Client, model: &Model, here: &[&String]) -> Result<()> {
    let services = model.services.iter();
    let services = services.filter(|(_, one)| has_vip(one));
    let names: Vec<&String> = services.map(|(name, _)| name).collect();
    let known = read(client, &model.name).map_err(|error| client.with_remedy(error))?;

    let wanted = wanted(client, model, &names)?;
    let has = |specs: &[ServiceSpec], spec: &ServiceSpec| specs.iter().any(|s| s.name == spec.name);
    let missing: Vec<_> = wanted
        .iter()
        .filter(|spec| !has(&known.services, spec))
        .collect();
    let updated: BTreeSet<String> = here.iter().map(|name| query_name(name)).collect();
    let obsolete = known.services.iter().filter(|spec| {
        !has(&wanted, spec)
            && spec
                .project_vip()
                .is_some_and(|vip| updated.contains(vip.name))
    });

    if !known.may_publish {
        if !missing.is_empty() {
            note_unavailable(
                &names,
                "this host joined with --worker or --no-publish, and so lacks the right to create \
                 virtual IPs. Run `weft compose up -d` on a host of the project that has this right",
            );
        }
        for vip in obsolete.filter_map(ServiceSpec::project_vip) {
            eprintln!(
                "weft: note: {} keeps its virtual IP, because this host lacks the right to remove it",
                vip.name
            );
        }
        return Ok(());
    }

    for spec in obsolete {
        remove(client, spec)?;
    }
    for spec in missing {
        // The same command may run on another host at this moment.
        if let Err(error) = client.post(&routes::CREATE_SERVICE.untyped(), spec)
            && !has(&read(client, &model.name)?.services, spec)
        {
            return Err(error.into());
        }
    }
    Ok(())
}

fn wanted(client: &Client, model: &Model, names: &[&String]) -> Result<Vec<ServiceSpec>> {
    if names.is_empty() {
        return Ok(Vec::new());
    }

    let engine: EngineState = client.get(&routes::COMPOSE_ENGINE)?;
    let mut specs = Vec::new();
    for &name in names {
        let keys = model.services[name].networks.keys();
        let networks = keys.filter_map(|key| {
            let network = engine.networks.get(&model.networks.get(key)?.name)?;
            network.cluster_name.as_ref()
        });

        let count = specs.len();
        specs.extend(networks.map(|network| ProjectVip::spec(&model.name, name, network)));
        if specs.len() == count {
            note_unavailable(&[name], "the service is in none of weft's networks");
        }
    }
    Ok(specs)
}

fn note_unavailable(names: &[&String], why: &str) {
    for name in names {
        eprintln!("weft: note: {name} gets no virtual IP, because {why}");
    }
}

/// Removes a project's virtual IPs, unless another host has containers of it.
pub(super) fn remove_with_last_host(client: &Client, project: &str, state: &ProjectState) {
    let mut rows = state.services.iter();
    if rows.any(|row| !row.local && row.state != ServiceState::Removed) {
        return;
    }

    for spec in read(client, project).unwrap_or_default().services {
        if let Err(error) = remove(client, &spec) {
            eprintln!(
                "weft: warning: can't remove a virtual IP of the project: {error}; to remove it: \
                 {}",
                command!("weft service rm {}", spec.name)
            );
        }
    }
}
