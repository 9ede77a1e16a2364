//! Announces changes, for nodes that missed the push. For a moment after a change, nodes that have
//! it tell a few others how long the writer's log is now, and a node that lacks records requests
//! them. So the last node has the change within a few hundred milliseconds, even if datagrams are
//! lost, and the cost depends only on the number of changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::frame::{Frame, MAX_NEWS, Want, What};
use super::{Stores, Sync, SyncEvent, send, send_wants};
use weft_model::{NodeId, Now};

/// Time between two rounds.
const TICK: Duration = Duration::from_millis(80);
/// Rounds in which a change is announced. Together with the push, all but one of some thousand
/// nodes have the change then.
const ROUNDS: u8 = 4;
/// Peers that get the announcement per round.
const AUDIENCE: usize = 2;
/// Time after which missing records are requested again.
const WANT_GAP: Duration = Duration::from_millis(100);
/// Most remembered requests. A misbehaving member may announce writers that don't exist.
const MAX_REQUESTED: usize = 4096;
/// With more records at once a log is being caught up on, which is not announced.
pub(super) const NEWS: usize = 16;
/// How long after a change digests are compared more often.
const RECENT: Duration = Duration::from_secs(10);

/// Writers whose logs have just grown.
#[derive(Debug, Default)]
pub(super) struct Announcements {
    /// Remaining rounds per writer.
    growing: BTreeMap<NodeId, u8>,
    next: Option<Now>,
    recent_until: Now,
    /// Logs that were requested: up to which sequence, and when.
    wanted: BTreeMap<NodeId, (u64, Now)>,
}

impl Announcements {
    pub(super) fn deadline(&self) -> Option<Now> {
        self.next
    }

    /// Whether there were changes lately.
    pub(super) fn has_recent_changes(&self, now: Now) -> bool {
        now < self.recent_until
    }

    /// Notes that the logs of these writers grew.
    pub(super) fn note(&mut self, now: Now, writers: impl IntoIterator<Item = NodeId>) {
        for writer in writers {
            self.growing.insert(writer, ROUNDS);
            self.recent_until = now.plus(RECENT);
            self.next.get_or_insert(now.plus(TICK));
        }
    }

    /// Writers to announce in this round, if one is due.
    fn round(&mut self, now: Now) -> BTreeSet<NodeId> {
        if self.next.is_none_or(|next| next > now) {
            return BTreeSet::new();
        }
        let due = self.growing.keys().copied().collect();
        self.growing.retain(|_, rounds| {
            *rounds -= 1;
            *rounds > 0
        });
        self.next = (!self.growing.is_empty()).then(|| now.plus(TICK));
        self.wanted.retain(|_, (_, at)| now.since(*at) < WANT_GAP);
        due
    }

    /// Whether to request the log up to `upto`, or that was done a moment ago.
    fn ask(&mut self, now: Now, writer: NodeId, upto: u64) -> bool {
        let requested = self
            .wanted
            .get(&writer)
            .is_some_and(|(known, at)| *known >= upto && now.since(*at) < WANT_GAP);
        if !requested {
            // After this some records may be requested twice, which is harmless.
            if self.wanted.len() >= MAX_REQUESTED {
                self.wanted.clear();
            }
            self.wanted.insert(writer, (upto, now));
        }
        !requested
    }
}

impl Sync {
    /// Announces the logs that grew to a few peers.
    pub(super) fn announce_changes(
        &mut self,
        now: Now,
        stores: &Stores<'_>,
        out: &mut Vec<SyncEvent>,
    ) {
        let due = self.announcements.round(now);
        if due.is_empty() {
            return;
        }
        let updates: Vec<(NodeId, u64)> = due
            .into_iter()
            .map(|writer| (writer, stores.catalog.state_of(&writer).complete))
            .collect();
        for peer in self.choose(self.audience(), AUDIENCE) {
            let frames = updates.chunks(MAX_NEWS);
            out.extend(frames.map(|part| send(peer, &Frame::News(part.to_vec()))));
        }
    }

    /// Handles an announcement: requests missing records.
    pub(super) fn handle_updates(
        &mut self,
        now: Now,
        from: NodeId,
        updates: Vec<(NodeId, u64)>,
        stores: &Stores<'_>,
        out: &mut Vec<SyncEvent>,
    ) {
        let mut wants = Vec::new();
        for (writer, upto) in updates {
            let complete = stores.catalog.state_of(&writer).complete;
            if upto > complete && self.announcements.ask(now, writer, upto) {
                wants.push(Want {
                    what: What::Log,
                    id: writer,
                    from: complete,
                });
            }
        }
        send_wants(from, &wants, out);
    }
}
