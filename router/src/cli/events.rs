//! `weft events`: prints past and new events.

use std::time::{Duration, Instant, UNIX_EPOCH};

use clap::Args;
use clap::builder::RangedU64ValueParser;
use weft_client::{Client, ClientError, routes};
use weft_model::events::{Event, Events, EventsRequest};

use super::JsonFlag;
use crate::show;

/// How long one request waits for new events.
const WAIT: Duration = Duration::from_secs(20);
/// How long to retry while the daemon is being replaced.
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Number of past events with `--follow`, as in `journalctl`.
const BACKLOG: usize = 10;

#[derive(Debug, Args)]
#[command(after_help = "\
Shows hosts that join, fall silent, go down and come back; path changes with their reasons;
containers, services and their health; and all warnings of `weft status`. The last few thousand
events are kept on disk. Event names never change.

Examples:
  weft events                         events on this host, and of other hosts as seen from here
  weft events --follow --cluster      new events, as seen from all hosts
  weft events --follow --json         for programs: one JSON object per line
  weft events --last 20 --json")]
pub(crate) struct EventsArgs {
    /// Keep printing new events until ctrl-C
    #[arg(long, short)]
    follow: bool,
    /// Include the events of all hosts that are up
    #[arg(long)]
    cluster: bool,
    /// Number of past events to print [default: all, with --follow 10]
    #[arg(
        long,
        short = 'n',
        value_name = "N",
        value_parser = RangedU64ValueParser::<usize>::new().range(1..)
    )]
    last: Option<usize>,
    #[command(flatten)]
    json: JsonFlag,
}

pub(super) fn events(args: &EventsArgs, client: &Client) -> anyhow::Result<()> {
    let mut request = EventsRequest {
        cluster: args.cluster,
        ..EventsRequest::default()
    };
    let mut found: Events = client.post(&routes::EVENTS, &request)?;
    note_missing(&found);
    advance(&mut request, &found.events);

    let max = args
        .last
        .unwrap_or(if args.follow { BACKLOG } else { usize::MAX });
    let surplus = found.events.len().saturating_sub(max);
    found.events.drain(..surplus);
    if !args.follow {
        show::data(args.json.json, &found.events, |events| {
            if events.is_empty() {
                "no events yet".to_owned()
            } else {
                events.iter().map(|event| line(event) + "\n").collect()
            }
        });
        return Ok(());
    }

    request.wait_ms = u64::try_from(WAIT.as_millis())?;
    loop {
        for event in &found.events {
            show::line(&if args.json.json {
                serde_json::to_string(event)?
            } else {
                line(event)
            });
        }
        if show::output::is_lost() {
            return Ok(());
        }

        found = next(client, &request)?;
        advance(&mut request, &found.events);
    }
}

/// Fetches the next events, and retries while the daemon is being replaced.
fn next(client: &Client, request: &EventsRequest) -> Result<Events, ClientError> {
    let end = Instant::now() + TIMEOUT;
    loop {
        match client.post(&routes::EVENTS, request) {
            Err(error) if error.may_pass() && Instant::now() < end => {
                std::thread::sleep(RETRY_INTERVAL)
            }
            answer => return answer,
        }
    }
}

/// Makes the next request start after these events.
fn advance(request: &mut EventsRequest, events: &[Event]) {
    for event in events {
        let last = request.after.entry(event.node_id.clone()).or_default();
        *last = event.seq.max(*last);
    }
}

fn note_missing(found: &Events) {
    for (host, why) in &found.missing {
        eprintln!("weft: note: no events from {host}: {why}");
    }
}

/// Formats an event, such as `2026-01-31T09:30:00Z  alpha  node-down  beta is down`.
fn line(event: &Event) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(event.time_ms);
    let time = humantime::format_rfc3339_seconds(time);
    format!("{time}  {}  {}  {}", event.node, event.event, event.text)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn event_is_a_line_and_the_next_request_starts_after_it() {
        let event = |seq| Event {
            seq,
            time_ms: 1_769_851_800_250,
            node: "alpha".to_owned(),
            node_id: "aaaaaaaa".to_owned(),
            event: "node-down".to_owned(),
            text: "beta is down".to_owned(),
            fields: BTreeMap::new(),
        };
        let text = "2026-01-31T09:30:00Z  alpha  node-down  beta is down";
        assert_eq!(line(&event(1)), text);
        let mut request = EventsRequest::default();
        advance(&mut request, &[event(7), event(5)]);
        assert_eq!(request.after["aaaaaaaa"], 7);
    }
}
