//! Events of this host and its cluster, stored on disk and shown by `weft events`.
//!
//! ```text
//! changes of the view, warnings every few seconds
//!     --Snapshot--> differences from the previous snapshot --Journal--> file, waiting clients
//! ```

mod changes;
mod journal;
mod kind;
mod order;
mod policy;
mod refused;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use weft_host::core_thread::{Clock, Core};
use weft_host::error::ApiError;
use weft_host::members::{MAX_ELEMENT, portion};
use weft_host::packets::Packets;
use weft_host::reconcile::thread::Kernel;
use weft_host::rows;
use weft_host::warning::unclassified;
use weft_model::NodeId;
use weft_model::control::Warning;
use weft_model::diagnostics::Question;
use weft_model::events::{Event, Events, EventsRequest, MAX_WAIT_MS};
use weft_model::objects::Liveness;
use weft_model::text::clean;
use weft_model::view::{View, node_name};

use changes::Snapshot;
use journal::Journal;
pub use journal::{FILE, OLDER};
pub use kind::EventKind;
use refused::Refused;

/// Interval for checking warnings. All other changes trigger a snapshot themselves.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Changes within this time are handled together.
const SETTLE: Duration = Duration::from_millis(100);
/// Pause after a snapshot, as a multiple of its duration, to limit CPU usage.
const PAUSE_FACTOR: u32 = 10;
/// Interval for querying other hosts while a client waits for their events.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// Stored events, and a channel to waiting clients.
pub struct EventLog {
    core: Core,
    journal: Mutex<Journal>,
    last: watch::Sender<()>,
}

impl EventLog {
    /// Opens the events that an earlier daemon stored.
    pub fn open(core: Core, state_dir: &Path) -> std::io::Result<Self> {
        Ok(Self {
            core,
            journal: Mutex::new(Journal::open(state_dir)?),
            last: watch::Sender::default(),
        })
    }

    /// Blocks until the events are stored for the next daemon, but only for a few seconds.
    pub fn flush(&self) {
        let spool = self.lock().spool.clone();
        spool.flush();
    }

    /// Returns when a host went down, in seconds since 1970, if this one saw it.
    pub fn down_since(&self, host: &str) -> Option<u64> {
        let journal = self.lock();
        let last = journal
            .after(None)
            .filter(|event| event.fields.get("peer").is_some_and(|peer| peer == host))
            .filter(|event| matches!(event.event.as_str(), "node-down" | "node-up"))
            .last()?;
        (last.event == "node-down").then_some(last.time_ms / 1000)
    }

    fn lock(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock()
    }

    /// Records an event.
    pub fn report(&self, kind: &EventKind) {
        if let Some(view) = self.core.view() {
            self.record(&view, unclassified(kind));
        }
    }

    /// Returns the members that are down, with the number of seconds.
    pub fn down_hosts(&self, view: &View) -> rows::Down {
        let now = Clock::wall().0 / 1_000_000;
        let down = view.members.iter();
        let down = down.filter(|member| member.liveness == Liveness::Down);
        down.map(|member| {
            let since = self.down_since(member.name.as_str());
            (member.id, since.map(|since| now.saturating_sub(since)))
        })
        .collect()
    }

    fn record(&self, view: &View, warning: Warning) {
        let event = Event {
            seq: 0,
            time_ms: Clock::wall().0 / 1000,
            node: node_name(view, &view.me).to_string(),
            node_id: view.me.short(),
            event: warning.code,
            text: warning.text,
            fields: warning.fields,
        };
        self.lock().add(event);
        self.last.send_replace(());
    }

    /// `weft events`.
    pub async fn events(&self, request: EventsRequest) -> Result<Events, ApiError> {
        let end =
            tokio::time::Instant::now() + Duration::from_millis(request.wait_ms.min(MAX_WAIT_MS));
        let mut new_events = self.last.subscribe();

        loop {
            let view = self.core.current_view()?;
            let mut found = Events::default();
            let own = view.me.short();
            found.events = self.events_after(request.after.get(&own).copied());
            if request.cluster {
                self.ask_others(&view, &request.after, &mut found).await;
            }

            if !found.events.is_empty() || tokio::time::Instant::now() >= end {
                found.events = order::merge(found.events);
                return Ok(found);
            }

            let next_query = if request.cluster {
                end.min(tokio::time::Instant::now() + QUERY_INTERVAL)
            } else {
                end
            };
            tokio::select! {
                _ = new_events.changed() => {}
                () = tokio::time::sleep_until(next_query) => {}
            }
        }
    }

    fn events_after(&self, seq: Option<u64>) -> Vec<Event> {
        self.lock().after(seq).cloned().collect()
    }

    /// Returns the events after `after`, as many as fit an answer to another member.
    pub fn events_for_member(&self, after: u64) -> Vec<u8> {
        portion(self.lock().after(Some(after)).map(short))
    }

    /// Requests the events that other members have recorded since the last known ones.
    async fn ask_others(&self, view: &View, after: &BTreeMap<String, u64>, found: &mut Events) {
        let known = Arc::new(after.clone());
        let next = move |host: NodeId, last: Option<&Event>| {
            let after = match last {
                Some(event) => Some(event.seq),
                None => known.get(&host.short()).copied(),
            };
            Question::Events {
                after: after.unwrap_or_default(),
            }
        };

        let all: Vec<NodeId> = view.members.iter().map(|member| member.id).collect();
        let answers = self.core.ask_members(view, &all, next).await;
        found
            .events
            .extend(answers.by.into_values().flatten().map(plain));
        found.missing = answers.silent;
    }
}

/// Shortens the texts of an event if it doesn't fit an answer.
fn short(event: &Event) -> Event {
    let mut event = event.clone();
    while serde_json::to_vec(&event).is_ok_and(|json| json.len() > MAX_ELEMENT) {
        let texts = event.fields.values_mut().chain([&mut event.text]);
        let Some(longest) = texts.max_by_key(|text| text.len()) else {
            break;
        };
        let half = longest.chars().count() / 2;
        *longest = longest.chars().take(half).chain(['…']).collect();
    }
    event
}

fn plain(mut event: Event) -> Event {
    clean(&mut event.node);
    clean(&mut event.node_id);
    clean(&mut event.event);
    clean(&mut event.text);
    event.fields.values_mut().for_each(clean);
    event
}

/// Records events for as long as the daemon lives. `warnings` returns those of `weft status`.
pub async fn watch<F: Future<Output = Option<Vec<Warning>>>>(
    event_log: Arc<EventLog>,
    kernel: Kernel,
    packets: Packets,
    warnings: impl Fn() -> F,
) {
    event_log.report(&EventKind::Started {
        version: env!("CARGO_PKG_VERSION").to_owned(),
    });

    let mut passes = event_log.core.passes();
    let mut before: Option<Snapshot> = None;
    let mut last_view: Option<Arc<View>> = None;
    let mut refused = Refused::default();

    while let Some(view) = passes.next().await {
        let begun = Instant::now();
        if let Some(mut warnings) = warnings().await {
            // Redundant with `node-down` and `node-up`.
            warnings.retain(|warning| warning.code != "host-down");
            let peers = rows::peers(&view, &event_log.core.peers().await, &packets.counters());
            let status = kernel.status();
            let restored = status.restored.into_iter();
            let restored = restored.map(|(part, (times, _))| (part, times)).collect();
            let now = Snapshot::at(&view, &peers, warnings, restored, before.as_ref());

            // The state at the start is not an event, except for warnings.
            let (mut happened, warned) = match &before {
                Some(before) => now.since(before),
                None => now.since(&now.without_warnings()),
            };
            if let Some(last) = &last_view {
                happened.extend(policy::changes(last, &view));
            }
            for warning in happened.iter().map(unclassified).chain(warned) {
                event_log.record(&view, warning);
            }
            last_view = Some(view.clone());
            before = Some(now);

            if let Some(kind) = refused.check(&view, &status.recorded.rows) {
                event_log.record(&view, unclassified(&kind));
            }
        }

        passes.set_batch_window(SETTLE.max(begun.elapsed() * PAUSE_FACTOR));
        passes.repeat_in(RESYNC_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_with_long_texts_is_shortened_for_other_hosts() {
        let event = Event {
            seq: 7,
            time_ms: 5,
            node: "h1".to_owned(),
            node_id: "aaaaaaaa".to_owned(),
            event: "kernel-refuses".to_owned(),
            text: "\"ä".repeat(800),
            fields: BTreeMap::from([("why".to_owned(), "x".repeat(900))]),
        };
        let reported: Vec<Event> = serde_json::from_slice(&portion([short(&event)])).unwrap();
        assert_eq!((reported[0].seq, &reported[0].event), (7, &event.event));
        assert!(reported[0].text.starts_with("\"ä\"ä") && reported[0].text.ends_with('…'));
        let small = Event {
            text: "small".to_owned(),
            fields: BTreeMap::new(),
            ..event
        };
        assert_eq!(short(&small), small);
    }
}
