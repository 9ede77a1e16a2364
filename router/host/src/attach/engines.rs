//! Follows the events of container engines while any of their containers is attached.

use std::process::Output;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::watch;
use tracing::{debug, warn};
use weft_model::Backoff;
use weft_model::objects::Engine;

use super::Attacher;
use crate::engine::{self, Event, presence};

/// Timeout for commands of an engine, which may still be starting.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Delay before reconnecting to an engine.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// Follows one engine for as long as the daemon lives.
pub async fn watch(attacher: Attacher, engine: Engine) {
    let mut changes = attacher.containers.changes();
    let mut pause = RECONNECT.first;
    loop {
        while !attacher.containers.lock().needs_events(engine) {
            if changes.changed().await.is_err() {
                return;
            }
        }

        let begun = Instant::now();
        match listen(&attacher, engine, &mut changes).await {
            // No container is attached. Without a pause, no event of the next one is missed.
            Ok(()) => {
                pause = RECONNECT.first;
                continue;
            }
            Err(error) => {
                debug!(
                    engine = engine.program(),
                    error = %format!("{error:#}"),
                    "can't follow its events"
                );
            }
        }

        pause = if begun.elapsed() > RECONNECT.max {
            RECONNECT.first
        } else {
            RECONNECT.after(pause)
        };
        tokio::time::sleep(pause).await;
    }
}

/// Returns when the engine stops sending events, or none of its containers is attached any more.
async fn listen(
    attacher: &Attacher,
    engine: Engine,
    changes: &mut watch::Receiver<()>,
) -> Result<()> {
    if engine == Engine::Docker && presence::is_stopped().await {
        bail!("it is stopped, and a query would start it");
    }

    let mut child = Command::from(engine::events(engine))
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let stdout = child.stdout.take().context("its output is missing")?;
    let mut lines = BufReader::new(stdout).lines();

    // Catches up on changes before the first event.
    inspect_all(attacher, engine).await?;
    loop {
        tokio::select! {
            line = lines.next_line() => {
                let line = line?.context("its event stream ended")?;
                match engine::event(&line) {
                    Some(Event::Started(id)) => inspect_container(attacher, engine, &id).await,
                    Some(Event::Removed(id)) => attacher.removed(engine, &id).await,
                    None => {}
                }
            }
            changed = changes.changed() => {
                if changed.is_err() || !attacher.containers.lock().needs_events(engine) {
                    return Ok(());
                }
            }
        }
    }
}

async fn inspect_all(attacher: &Attacher, engine: Engine) -> Result<()> {
    let known = engine::listed(&output(engine::list(engine)).await?)?;
    let attached = attacher.containers.lock().containers_of(engine);
    for id in attached {
        if known.contains(&id) {
            inspect_container(attacher, engine, &id).await
        } else {
            attacher.removed(engine, &id).await
        }
    }
    Ok(())
}

/// Attaches a container again, if it was attached before and is running.
async fn inspect_container(attacher: &Attacher, engine: Engine, id: &str) {
    if attacher.containers.lock().started_by(engine, id).is_empty() {
        return;
    }

    let answer = output(engine::inspect(engine, id)).await;
    match answer.and_then(|output| engine::inspected(&output)) {
        Ok(container) => {
            if let Some(pid) = container.pid {
                attacher.started(engine, id, pid).await;
            }
        }
        Err(error) => {
            warn!(
                engine = engine.program(),
                container = id,
                error = %format!("{error:#}"),
                "can't inspect the container"
            );
        }
    }
}

pub(super) async fn output(command: std::process::Command) -> Result<Output> {
    let mut command = Command::from(command);
    match tokio::time::timeout(TIMEOUT, command.kill_on_drop(true).output()).await {
        Ok(output) => Ok(output?),
        Err(_) => bail!("no answer within {} s", TIMEOUT.as_secs()),
    }
}
