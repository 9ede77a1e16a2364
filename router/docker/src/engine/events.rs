//! The engine's stream of events. It has no heartbeat, so a stream that hangs looks like a quiet
//! one. A silent stream is therefore replaced by one that begins after the last event.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use hyper::Method;
use serde_json::json;
use tracing::warn;
use weft_host::system::http::{Lines, ReadError};
use weft_host::system::silence::Silence;

use super::{Engine, Event, REQUEST_TIMEOUT, encoded};

pub(super) const MAX_SILENCE: Duration = Duration::from_secs(30);
/// Limit for the length of an event.
const MAX_EVENT: usize = 1 << 20;
/// Longest time that a working stream needs for an event.
const MAX_DELAY: Duration = Duration::from_secs(5);

const NO_EVENTS: &str = "can't receive Docker's events";

/// Stream of events, one per line. Its times count from 1970, on the clock that the engine shares.
pub(crate) struct Events {
    engine: Engine,
    max_silence: Duration,
    lines: Lines,
    /// When `lines` was requested.
    opened: Duration,
    /// All earlier events were returned.
    since: Duration,
}

impl Events {
    pub(super) async fn subscribe(engine: Engine, max_silence: Duration) -> Result<Self> {
        let opened = now();
        Ok(Self {
            lines: open(&engine, opened, None, max_silence).await?,
            engine,
            max_silence,
            opened,
            since: opened,
        })
    }

    /// Returns the events before the subscription. The engine keeps its last 256 in memory.
    pub(crate) async fn earlier(&self) -> Result<Vec<Event>> {
        let until = Some(self.opened - Duration::from_nanos(1));
        let mut lines = open(&self.engine, Duration::from_secs(1), until, REQUEST_TIMEOUT).await?;
        let mut events = Vec::new();
        while let Some(line) = lines.next().await.context(NO_EVENTS)? {
            events.push(parse(&line)?);
        }
        Ok(events)
    }

    /// Returns the next event, or `None` if the caller must call [`Self::renew`]. Fails when the
    /// engine ends, or events may have been lost.
    ///
    /// Cancel safety: data that was read is kept for the next call.
    pub(crate) async fn next(&mut self) -> Result<Option<Event>> {
        let line = match self.lines.next().await {
            Err(ReadError::Silent(_)) => return Ok(None),
            line => line.context(NO_EVENTS)?,
        };
        let line = line.context("Docker has stopped")?;
        let event = parse(&line)?;

        // The previous stream has missed this event. The engine keeps only the last 256.
        let time = Duration::from_nanos(event.time);
        if time >= self.since && time + MAX_DELAY < self.opened {
            warn!("Docker's events did not arrive; reading all containers again");
            bail!("events may have been lost");
        }
        self.since = self.since.max(time + Duration::from_nanos(1));
        Ok(Some(event))
    }

    /// Replaces the stream, without losing or repeating an event.
    pub(crate) async fn renew(&mut self) -> Result<()> {
        let opened = now();
        self.lines = open(&self.engine, self.since, None, self.max_silence).await?;
        self.opened = opened;
        Ok(())
    }
}

fn parse(line: &[u8]) -> Result<Event> {
    serde_json::from_slice(line).context("can't read an event of Docker")
}

async fn open(
    engine: &Engine,
    since: Duration,
    until: Option<Duration>,
    max_silence: Duration,
) -> Result<Lines> {
    let filters = json!({
        "type": ["container", "network", "volume", "daemon"],
        "event": [
            "create", "start", "rename", "kill", "die", "stop", "destroy", "connect", "disconnect",
            "health_status", "pause", "unpause", "reload",
        ],
    });
    let text = |time: Duration| format!("{}.{:09}", time.as_secs(), time.subsec_nanos());
    let until = until.map_or(String::new(), |time| format!("&until={}", text(time)));
    let path = format!(
        "/events?since={}{until}&filters={}",
        text(since),
        encoded(&filters)
    );

    let answer = engine.exchange(Method::GET, &path, None);
    let Ok(answer) = tokio::time::timeout(REQUEST_TIMEOUT, answer).await else {
        warn!("Docker does not answer, so changes of its containers have no effect; retrying");
        bail!("no answer from Docker");
    };
    let answer = answer?;
    if !answer.status().is_success() {
        bail!(
            "can't subscribe to Docker's events: HTTP status {}",
            answer.status()
        );
    }

    let silence = Silence::new(max_silence);
    Ok(answer.with_limit(silence).lines(MAX_EVENT))
}

fn now() -> Duration {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::{UnixListener, UnixStream};

    use super::*;

    /// Answers a subscription with events of these times. Returns the time that the client has
    /// asked for, and the open connection.
    async fn serve(listener: &UnixListener, times: &[Duration]) -> (Duration, UnixStream) {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut lines = BufReader::new(&mut stream).lines();
        let request = lines.next_line().await.unwrap().unwrap();
        while !lines.next_line().await.unwrap().unwrap().is_empty() {}

        let mut answer = "HTTP/1.1 200 OK\r\n\r\n".to_owned();
        for time in times {
            answer += &format!("{{\"Action\":\"die\",\"timeNano\":{}}}\n", time.as_nanos());
        }
        stream.write_all(answer.as_bytes()).await.unwrap();

        let since: Vec<&str> = request.split(['=', '.', '&']).collect();
        let since = Duration::new(since[1].parse().unwrap(), since[2].parse().unwrap());
        (since, stream)
    }

    #[tokio::test]
    async fn a_silent_stream_continues_after_its_last_event_and_a_gap_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let socket = Box::leak(directory.path().join("docker.sock").into_boxed_path());
        let listener = UnixListener::bind(&*socket).unwrap();
        let engine = Engine {
            socket,
            listener: Default::default(),
            version: String::new(),
        };

        let subscribed = Events::subscribe(engine, Duration::from_millis(300));
        let (events, (start, _first)) = tokio::join!(subscribed, serve(&listener, &[]));
        let mut events = events.unwrap();
        assert_eq!(events.next().await.unwrap(), None);

        let recent = [now() + MAX_SILENCE];
        let (renewed, (since, _second)) = tokio::join!(events.renew(), serve(&listener, &recent));
        renewed.unwrap();
        assert_eq!(since, start);
        assert_eq!(events.next().await.unwrap().unwrap().action, "die");
        assert_eq!(events.next().await.unwrap(), None);

        let (renewed, (since, _third)) = tokio::join!(events.renew(), serve(&listener, &[]));
        renewed.unwrap();
        assert_eq!(since, recent[0] + Duration::from_nanos(1));

        // The stream has hung for a minute.
        events.since = start - MAX_SILENCE * 2;
        let missed = [start - MAX_SILENCE];
        let (renewed, _fourth) = tokio::join!(events.renew(), serve(&listener, &missed));
        renewed.unwrap();
        let error = events.next().await.unwrap_err();
        assert_eq!(error.to_string(), "events may have been lost");
    }
}
