//! `weft compose start`. Compose refuses it if a dependency with a condition is on another host.

use std::process::ExitCode;

use anyhow::Result;
use weft_client::Client;
use weft_compose::arguments::Arguments;
use weft_compose::dependencies::awaited;
use weft_compose::rows::{local_row, rows_of};

use super::ComposeArgs;
use super::docker;
use super::list::project_state;
use super::program::Compose;
use super::waiting::Waiter;

/// Starts this host's stopped containers, each after its dependencies. Returns `None` if Compose can
/// do that by itself.
pub(super) fn resume(
    args: &ComposeArgs,
    arguments: &Arguments,
    compose: &Compose,
    client: &Client,
) -> Result<Option<ExitCode>> {
    let Ok(mut model) = compose.model(&arguments.operands)? else {
        return Ok(None);
    };
    let is_known = |name: &String| model.services.contains_key(name);
    if !arguments.has_only(&[])
        || arguments.is_dry_run()
        || !arguments.operands.iter().all(is_known)
    {
        return Ok(None);
    }

    let state = project_state(client, &model.name)?;
    let here = |name: &str| local_row(&state, name);
    let Ok(enabled) = compose.enabled_services(&model)? else {
        return Ok(None);
    };
    model.drop_disabled_dependencies(&enabled, &arguments.operands);
    model.separate_providers();
    let named = if arguments.operands.is_empty() {
        &enabled
    } else {
        &arguments.operands
    };
    let named = named
        .iter()
        .filter(|name| !model.providers.contains_key(*name));
    let mut services = model.closure(named, &|name| here(name).is_none());
    model.sort_by_depth(&mut services);

    let mut dependencies = services.iter().flat_map(|name| model.dependencies(name));
    if !dependencies.any(|(name, _)| here(name).is_none() && rows_of(&state, name).next().is_some())
    {
        return Ok(None);
    }

    let waiter = Waiter {
        client,
        project: &model.name,
        timeout: args.own.dependency_timeout,
        versions: None,
    };
    for name in services {
        if here(name).is_some_and(|row| row.state.is_running()) {
            continue;
        }
        waiter.wait(awaited(&model, &[name]))?;
        // Unlike `start`, `up` can leave out the dependencies. These flags keep the containers.
        let count = docker::containers(&model.name, name)?.len();
        let scale = format!("--scale={name}={count}");
        let up = [
            "up",
            "--detach",
            "--no-deps",
            "--no-recreate",
            "--no-build",
            "--pull=never",
        ];
        if let Some(code) = compose.prepare(&[&up[..], &[&scale, name]].concat())? {
            return Ok(Some(code));
        }
    }
    Ok(Some(ExitCode::SUCCESS))
}
