//! `stop`, `restart` and `down`, which end running containers.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use weft_client::{Client, ClientError};
use weft_compose::arguments::Arguments;
use weft_model::ErrorKind;
use weft_model::compose::{ProjectState, Replica};

use super::program::Compose;
use super::replicas::{Replicas, is_awaited};
use super::turn::OwnTurn;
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
    if !stops(arguments) {
        return Ok(None);
    }

    if verb == "restart" {
        return restart(project, arguments, compose, client, timeout);
    }

    // With `--timeout`, the user wants the containers gone by then.
    let limit = arguments.stop_timeout().and_then(|secs| secs.parse().ok());
    let timeout = limit.map_or(timeout, |secs| timeout.min(Duration::from_secs(secs)));
    let replicas = Replicas::read(client, project, arguments, timeout);
    if let Err(error) = replicas.and_then(|replicas| replicas.drain(&ending_ids(&replicas))) {
        warn_undrained(&error);
    }
    if verb == "down" && arguments.operands.is_empty() {
        rollback::forget(project);
        vips::remove_with_last_host(client, project, state);
    }
    Ok(None)
}

/// Decides whether a command may go on although the daemon has not told the project's state.
pub(super) fn without_state(
    project: &str,
    arguments: &Arguments,
    error: ClientError,
) -> Result<()> {
    if error.is_not_running() || !stops(arguments) {
        return Ok(());
    }
    if arguments.deletes_volumes() {
        bail!(
            "nothing was deleted, because it is unknown which directory the data of {project} \
             belongs to: {error}"
        );
    }
    if arguments.command[0] == "restart" && is_awaited() {
        return Err(error.into());
    }
    warn_undrained(&error.into());
    Ok(())
}

fn stops(arguments: &Arguments) -> bool {
    let verb = &arguments.command[0];
    let stops = ["stop", "restart", "down"].iter().any(|name| verb == name)
        || (verb == "rm" && arguments.has(&["-s", "--stop"]));
    stops && !arguments.is_dry_run()
}

fn restart(
    project: &str,
    arguments: &Arguments,
    compose: &Compose,
    client: &Client,
    timeout: Duration,
) -> Result<Option<ExitCode>> {
    let prepare = || -> Result<_> {
        let replicas = Replicas::read(client, project, arguments, timeout)?;
        let turns = OwnTurn::to_replace(client, project, &ending(&replicas), timeout)?;
        replicas.drain_for_restart(&ending_ids(&replicas))?;
        Ok((replicas, turns))
    };
    let (replicas, _turns) = match prepare() {
        Err(error) if !is_awaited() && !is_conflict(&error) => {
            warn_undrained(&error);
            return Ok(None);
        }
        prepared => prepared?,
    };

    if let Some(code) = compose.run(&arguments.command)? {
        return Ok(Some(code));
    }
    if is_awaited() {
        replicas.await_restarted()?;
    }
    Ok(Some(ExitCode::SUCCESS))
}

/// Whether another command has kept its turn for too long.
fn is_conflict(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::Remote(body)) if body.kind == ErrorKind::Conflict)
}

/// Containers must also stop while the daemon has a fault.
fn warn_undrained(error: &anyhow::Error) {
    eprintln!("weft: warning: can't drain the containers, so some requests can fail: {error:#}");
}

fn ending<'a>(replicas: &'a Replicas<'_>) -> Vec<&'a Replica> {
    let named = &replicas.arguments.operands;
    let all = replicas.before.iter();
    all.filter(|one| named.is_empty() || named.contains(&one.service))
        .collect()
}

fn ending_ids<'a>(replicas: &'a Replicas<'_>) -> BTreeSet<&'a str> {
    let all = ending(replicas).into_iter();
    all.map(|one| one.id.as_str()).collect()
}
