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
/// Limit of the remembered requests. A misbehaving member may announce writers that don't exist.
const MAX_REQUESTED: usize = 4096;
/// A frame with more new records belongs to a bulk transfer, which is not announced.
pub(super) const MAX_ANNOUNCED_RECORDS: usize = 16;
/// How long after a change digests are compared more often.
const RECENT: Duration = Duration::from_secs(10);

/// A request for a log up to a sequence.
#[derive(Debug)]
struct Request {
    upto: u64,
    sent_at: Now,
}

/// Writers whose logs have just grown.
#[derive(Debug, Default)]
pub(super) struct Announcements {
    /// Remaining rounds per writer.
    growing: BTreeMap<NodeId, u8>,
    next: Option<Now>,
    recent_until: Now,
    requests: BTreeMap<NodeId, Request>,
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
        for rounds in self.growing.values_mut() {
            *rounds -= 1;
        }
        self.growing.retain(|_, rounds| *rounds > 0);

        self.next = (!self.growing.is_empty()).then(|| now.plus(TICK));
        self.requests
            .retain(|_, request| now.since(request.sent_at) < WANT_GAP);
        due
    }

    /// Whether the log was requested up to `upto` a moment ago.
    fn is_requested(&self, now: Now, writer: &NodeId, upto: u64) -> bool {
        self.requests
            .get(writer)
            .is_some_and(|request| request.upto >= upto && now.since(request.sent_at) < WANT_GAP)
    }

    fn note_request(&mut self, now: Now, writer: NodeId, upto: u64) {
        // After this some records may be requested twice, which is harmless.
        if self.requests.len() >= MAX_REQUESTED {
            self.requests.clear();
        }
        self.requests.insert(writer, Request { upto, sent_at: now });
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
            if upto > complete && !self.announcements.is_requested(now, &writer, upto) {
                self.announcements.note_request(now, writer, upto);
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
