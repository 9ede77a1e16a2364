//! Follows the events of container engines while any of their containers is attached.

use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::watch;
use tracing::{debug, info, warn};
use weft_life::{Attachments, Request};
use weft_model::Backoff;
use weft_model::objects::Engine;

use super::Attacher;
use crate::engine::{self, Event, presence};
use crate::system::silence::Silence;

/// Timeout for commands of an engine, which may still be starting.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Silence after which the program that prints events is replaced, because it may hang. This takes
/// a command for each container, and podman may search the whole journal.
const MAX_SILENCE: Duration = Duration::from_secs(300);
/// Delay before reconnecting to an engine.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// Follows one engine for as long as the daemon lives.
pub async fn watch(attacher: Attacher, engine: Engine) {
    let mut changes = attacher.containers.changes();
    let mut pause = RECONNECT.first;
    loop {
        while !attacher.containers.attachments().needs_events(engine) {
            if changes.changed().await.is_err() {
                return;
            }
        }

        let begun = Instant::now();
        match listen(&attacher, engine, &mut changes).await {
            // Without a pause, no event is missed.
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

/// Returns when the engine is silent for long, or none of its containers is attached any more.
async fn listen(
    attacher: &Attacher,
    engine: Engine,
    changes: &mut watch::Receiver<Arc<Attachments>>,
) -> Result<()> {
    if engine == Engine::Docker && presence::is_stopped().await {
        bail!("it is stopped, and a query would start it");
    }

    let mut events = Events::start(engine::events(engine), MAX_SILENCE)?;

    // Catches up on changes before the first event.
    inspect_all(attacher, engine).await?;
    loop {
        tokio::select! {
            event = events.next() => match event? {
                Some(Event::Started(id)) => inspect_container(attacher, engine, &id).await,
                Some(Event::Removed(id)) => detach_removed(attacher, engine, &id).await,
                None => return Ok(()),
            },
            changed = changes.changed() => {
                if changed.is_err() || !attacher.containers.attachments().needs_events(engine) {
                    return Ok(());
                }
            }
        }
    }
}

/// The output of a program that prints events. Dropping it ends the program.
struct Events {
    lines: Lines<BufReader<ChildStdout>>,
    silence: Silence,
    _program: Child,
}

impl Events {
    fn start(command: std::process::Command, max_silence: Duration) -> Result<Self> {
        let mut program = Command::from(command)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let stdout = program.stdout.take().context("its output is missing")?;
        Ok(Self {
            lines: BufReader::new(stdout).lines(),
            silence: Silence::new(max_silence),
            _program: program,
        })
    }

    /// Returns `None` if the program is silent for too long.
    ///
    /// Cancel safety: data that was read is kept for the next call.
    async fn next(&mut self) -> Result<Option<Event>> {
        while let Ok(line) = self.silence.read(self.lines.next_line()).await {
            let line = line?.context("its event stream ended")?;
            if let Some(event) = engine::event(&line) {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }
}

async fn inspect_all(attacher: &Attacher, engine: Engine) -> Result<()> {
    let known = engine::listed(&output(engine::list(engine)).await?)?;
    let attached = attacher.containers.attachments().containers_of(engine);
    for id in attached {
        if known.contains(&id) {
            inspect_container(attacher, engine, &id).await
        } else {
            detach_removed(attacher, engine, &id).await
        }
    }
    Ok(())
}

async fn detach_removed(attacher: &Attacher, engine: Engine, container: &str) {
    for attachment in attacher
        .containers
        .attachments()
        .started_by(engine, container)
    {
        let id = attachment.attached.id;
        match attacher.request(Request::Detach(id)).await {
            Ok(_) => info!(endpoint = %id, "container removed; detached"),
            Err(error) => warn!(container, error = %error.0, "can't detach"),
        }
    }
}

/// Attaches a container again, if it was attached before and is running.
async fn inspect_container(attacher: &Attacher, engine: Engine, id: &str) {
    if attacher
        .containers
        .attachments()
        .started_by(engine, id)
        .is_empty()
    {
        return;
    }

    let answer = output(engine::inspect(engine, id)).await;
    match answer.and_then(|output| engine::inspected(&output)) {
        Ok(container) => {
            if let Some(pid) = container.pid {
                let attachments = attacher.containers.attachments().started_by(engine, id);
                attacher.restart(&attachments, pid).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn events_of(script: &str, max_silence: Duration) -> Events {
        let mut command = std::process::Command::new("sh");
        command.args(["-c", script]);
        Events::start(command, max_silence).unwrap()
    }

    #[tokio::test]
    async fn a_program_that_hangs_is_told_from_one_that_ends() {
        let mut hanging = events_of("exec sleep 60", Duration::from_millis(50));
        assert_eq!(hanging.next().await.unwrap(), None);

        let mut ending = events_of("echo died abc; echo start abc", MAX_SILENCE);
        let started = Event::Started("abc".to_owned());
        assert_eq!(ending.next().await.unwrap(), Some(started));
        assert!(ending.next().await.is_err());
    }
}
