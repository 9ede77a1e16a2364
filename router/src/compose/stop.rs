//! `stop`, `restart` and `down`, which end running containers.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use weft_client::Client;
use weft_compose::arguments::Arguments;
use weft_model::compose::ProjectState;

use super::program::Compose;
use super::replicas::{Replicas, is_awaited};
use super::{rollback, vips};

/// Drains the containers that the command ends. Returns `None` if the rest is left to Compose.
pub(super) fn run(
    project: &str,
    state: &ProjectState,
    arguments: &Arguments,
    compose: &Compose,
    client: &Client,
    timeout: Duration,
) -> Result<Option<ExitCode>> {
    let verb = &arguments.command[0];
    let stops = ["stop", "restart", "down"].iter().any(|name| verb == name)
        || (verb == "rm" && arguments.has(&["-s", "--stop"]));
    if !stops || arguments.is_dry_run() {
        return Ok(None);
    }

    // With `--timeout`, the user wants the containers gone by then.
    let timeout = match arguments.stop_timeout().and_then(|secs| secs.parse().ok()) {
        Some(secs) if verb != "restart" => timeout.min(Duration::from_secs(secs)),
        _ => timeout,
    };

    // Containers must also stop while the daemon has a fault.
    let replicas = drain(project, arguments, client, timeout);
    let replicas = replicas.inspect_err(|error| {
        eprintln!(
            "weft: warning: can't drain the containers, so some requests can fail: {error:#}"
        );
    });
    if verb == "down" && arguments.operands.is_empty() {
        rollback::forget(project);
        vips::remove_with_last_host(client, project, state);
    }

    if verb != "restart" || !is_awaited() {
        return Ok(None);
    }
    let replicas = replicas?;
    if let Some(code) = compose.run(&arguments.command)? {
        return Ok(Some(code));
    }
    replicas.await_restarted()?;
    Ok(Some(ExitCode::SUCCESS))
}

fn drain<'a>(
    project: &'a str,
    arguments: &'a Arguments,
    client: &'a Client,
    timeout: Duration,
) -> Result<Replicas<'a>> {
    let replicas = Replicas::read(client, project, arguments, timeout)?;
    let named = &arguments.operands;
    let all = replicas.before.iter();
    let ending = all.filter(|one| named.is_empty() || named.contains(&one.service));
    replicas.drain(&ending.map(|one| one.id.as_str()).collect())?;
    Ok(replicas)
}
