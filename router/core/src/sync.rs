//! Replicates roster and catalog between nodes. New records are pushed at once, and announced for a
//! moment (`announce.rs`). Every second, or every half second after changes, each node compares
//! digests with one random peer and exchanges what differs. Nothing relies on the pushes alone.
//!
//! ```text
//! A                                B
//! digest ------------------------> equal: digest back, done
//!                                  different, more than a few writers:
//!   <------------------ roll-ups - (of the writers in 2 to 128 parts)
//! states of the parts that differ: continues at "sends"; or with few writers at once:
//!   <------- heads and states ---- (how far B knows each chain and each log)
//! sends what B lacks, wants what A lacks
//! ---- roster, deltas, wants ---->
//!   <---------- roster, deltas --- each burst ends with a digest: repeat until equal
//! ```
//!
//! A delta names the range of sequences that it covers without gaps. If that range doesn't connect
//! to what the receiver has, the receiver only stores the records. Two nodes may have a log up to
//! the same sequence and still differ: because a node lied about being complete, or a copy of the
//! writer ran. Then they exchange all valid records of the log, at most every ten seconds.
//!
//! After a start this node may not write ([`Sync::ready`]) until a peer has shown how much of this
//! node's own log it has. So records that a restored disk lost come back first. If the disk surely
//! lost nothing, the wait is short.

mod announce;
mod burst;
mod compare;
mod forward;
mod frame;
mod peer;
mod restore;
mod take;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::catalog::{Catalog, Settled};
use crate::crypto::Random;
use crate::mutation;
use crate::mutation::Mutation;
use crate::record::Record;
use crate::roster::Roster;
use crate::store::Batch;
use weft_model::warning::ClusterWarning;
use weft_model::{NodeId, Now, WallMicros};

use announce::Announcements;
use burst::{next_burst, start_of};
use compare::Differs;
use forward::Outbox;
pub use frame::MAX_BODY;
#[cfg(feature = "fuzz")]
pub(crate) use frame::reencode;
use frame::{Frame, Want, pack};
pub(crate) use peer::MAX_JOBS;
use peer::{Job, Peer};
use restore::ShownRoster;

/// Interval of digests to one random peer without changes.
const GOSSIP_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of these digests for a while after a change.
const GOSSIP_AFTER_CHANGE: Duration = Duration::from_millis(500);
/// Interval at which queued bursts continue.
const PUMP_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node whose peers don't answer waits before it writes.
const OWN_LOG_WAIT: Duration = Duration::from_secs(30);
/// How long a restored node waits for members that it does not know or reach. They call it every 5 s.
const UNKNOWN_PEERS_WAIT: Duration = Duration::from_secs(12);
/// How long to wait for the remaining peers after the first answer.
const ALL_ANSWER_WAIT: Duration = Duration::from_secs(3);
/// Up to this many peers, new records are pushed to all of them.
const MAX_DIRECT_PEERS: usize = 8;
/// How long a new member of a large or old cluster listens only to the peer that has last sent it
/// missing records.
const SOURCE_TIMEOUT: Duration = Duration::from_millis(300);
const MAX_WARNINGS: usize = 256;

/// An effect of the sync machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncEvent {
    /// Send this in a `Message::Sync`.
    Send {
        to: NodeId,
        /// At most [`MAX_BODY`] bytes.
        bytes: Vec<u8>,
    },
    /// Write this batch.
    Persist(Batch),
    Changed,
    RosterChanged {
        /// New members.
        admitted: Vec<NodeId>,
        /// Former members. Their sessions must end at once.
        revoked: Vec<NodeId>,
        /// Each record has only admitted a new member.
        admissions_only: bool,
    },
    /// A peer's clock reading.
    Clock {
        of: NodeId,
        reads: WallMicros,
    },
    /// A condition that an administrator must know of.
    ClusterWarning(ClusterWarning),
}

/// State of the node that a step works on.
pub struct Stores<'a> {
    pub catalog: &'a mut Catalog,
    pub roster: &'a mut Roster,
    /// The cluster's time.
    pub time: WallMicros,
    /// This host's own clock, which is sent to the peers.
    pub clock: WallMicros,
}

/// Stored records that this node wrote in earlier starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Past {
    /// All of them: the disk was not touched since a start that had them all. The node waits only
    /// until the live peers had time to answer.
    Whole,
    /// Perhaps not all, because the disk may be an old copy. The node must ask others first, or it
    /// would overwrite its own records and assign addresses twice.
    Unsure,
    /// There are none: the key is new.
    Nothing,
}

/// The peer from which a new member is getting all records.
#[derive(Clone, Copy)]
struct Source {
    peer: NodeId,
    /// End of the wait for more records.
    until: Now,
}

/// The sync machine of one node.
pub struct Sync {
    me: NodeId,
    random: Random,
    started: Now,
    peers: BTreeMap<NodeId, Peer>,
    /// The only members that get updates and digests unasked. If it is empty, all peers do.
    neighbours: Vec<NodeId>,
    source: Option<Source>,
    /// When missing records last arrived.
    fetched_at: Now,
    /// Peers with queued jobs, and perhaps some without.
    served: BTreeSet<NodeId>,
    gossip_at: Now,
    pump_at: Option<Now>,
    announcements: Announcements,
    outbox: Outbox,
    /// Peers that have shown what they have of this node's own log.
    answered: BTreeSet<NodeId>,
    agreed: Option<Now>,
    /// The roster's revision at that time.
    agreed_roster: Option<u64>,
    /// Length of the longest own log that a peer has shown.
    own_target: u64,
    /// Length of the longest own chain of the roster that a peer has shown.
    own_chain: u32,
    /// Empty unless this node was restored.
    shown_rosters: BTreeMap<NodeId, ShownRoster>,
    /// The own log is complete up to `own_target`.
    own_is_known: bool,
    past: Past,
    /// Records that each member is known to have.
    settled: BTreeMap<NodeId, Settled>,
    reported_warnings: BTreeSet<ClusterWarning>,
    drops: BTreeMap<&'static str, u64>,
}

impl Sync {
    pub fn new(me: NodeId, random: Random, now: Now) -> Self {
        Self {
            me,
            random,
            started: now,
            peers: BTreeMap::new(),
            neighbours: Vec::new(),
            source: None,
            fetched_at: now,
            served: BTreeSet::new(),
            gossip_at: now.plus(GOSSIP_INTERVAL),
            pump_at: None,
            announcements: Announcements::default(),
            outbox: Outbox::default(),
            answered: BTreeSet::new(),
            agreed: None,
            agreed_roster: None,
            own_target: 0,
            own_chain: 0,
            shown_rosters: BTreeMap::new(),
            own_is_known: false,
            past: Past::Unsure,
            settled: BTreeMap::new(),
            reported_warnings: BTreeSet::new(),
            drops: BTreeMap::new(),
        }
    }

    /// Whether this node may write records and allocate addresses. It may if it is alone; or once
    /// its peers have shown and returned what they have of its own log; or after half a minute
    /// without answers (three seconds if the disk surely has everything). It waits for all peers,
    /// or for those that answer within the first seconds: the first one to answer may have been
    /// disconnected before. For a new member one answer is enough.
    pub fn ready(&self, now: Now, roster: &Roster) -> bool {
        if mutation::is_on(Mutation::IgnoreOwnLog) {
            return true;
        }

        let waited = now.since(self.started);
        let mut others = roster.members().filter(|m| m.id != self.me);
        let own_chain = roster.chain_len(&self.me);
        let has_own_records =
            self.own_is_known && own_chain >= self.own_chain && !self.answered.is_empty();
        let enough_answered = self.past == Past::Nothing
            || waited >= ALL_ANSWER_WAIT
            || others.all(|m| self.answered.contains(&m.id));
        let is_alone = roster.members().all(|m| m.id == self.me)
            && (!roster.is_restored() || waited >= UNKNOWN_PEERS_WAIT);

        (has_own_records && enough_answered) || now >= self.ready_by() || is_alone
    }

    /// Sets what the disk has of this node's own records. [`Past::Unsure`] until then.
    pub fn know_own_log(&mut self, past: Past) {
        self.past = past;
    }

    pub(crate) fn past(&self) -> Past {
        self.past
    }

    /// Latest time at which the node becomes ready.
    pub fn ready_by(&self) -> Now {
        self.started.plus(match self.past {
            Past::Whole => ALL_ANSWER_WAIT,
            Past::Unsure | Past::Nothing => OWN_LOG_WAIT,
        })
    }

    /// Returns the records that all of these members are known to have.
    pub fn settled(&self, catalog: &Catalog, members: impl Iterator<Item = NodeId>) -> Settled {
        let own = Settled {
            revision: catalog.revision(),
            sequence: catalog.state_of(&self.me).complete,
        };
        let others = members.filter(|id| *id != self.me);
        let others = others.map(|id| self.settled.get(&id).copied().unwrap_or_default());
        others.fold(own, |all, one| Settled {
            revision: all.revision.min(one.revision),
            sequence: all.sequence.min(one.sequence),
        })
    }

    /// Sorts members by when they were last known to have this node's records, earliest first.
    pub(crate) fn least_settled(&self, members: BTreeSet<NodeId>) -> Vec<NodeId> {
        let mut members: Vec<NodeId> = members.into_iter().collect();
        members.sort_by_key(|id| self.settled.get(id).map(|settled| settled.revision));
        members
    }

    /// Notes how much of this node's log a peer has.
    fn on_own_log_shown(&mut self, peer: NodeId, sequence: u64, stores: &Stores<'_>) {
        self.settled.entry(peer).or_default().sequence = sequence;
        self.answered.insert(peer);
        self.check_own_log(stores);
    }

    /// Sets the members that get updates and digests unasked. An empty list means all peers.
    pub(crate) fn set_neighbours(&mut self, neighbours: Vec<NodeId>) {
        self.neighbours = neighbours;
    }

    /// Members that get updates and digests unasked.
    fn audience(&self) -> Vec<NodeId> {
        if self.neighbours.is_empty() {
            self.peers.keys().copied().collect()
        } else {
            self.neighbours.clone()
        }
    }

    /// The audience without the member that an update came from.
    fn audience_besides(&self, from: NodeId) -> Vec<NodeId> {
        let mut others = self.audience();
        others.retain(|id| *id != from);
        others
    }

    /// When a peer last had the same records as this node.
    pub fn agreed(&self) -> Option<Now> {
        self.agreed
    }

    /// Whether a peer had the same records as this node after the roster's last change.
    pub(crate) fn has_agreed_on(&self, roster: &Roster) -> bool {
        self.agreed_roster == Some(roster.revision())
    }

    /// Whether missing records are still arriving.
    pub(crate) fn is_fetching(&self, now: Now) -> bool {
        now.since(self.fetched_at) < SOURCE_TIMEOUT
    }

    /// Dropped frames and records by reason.
    pub fn drops(&self) -> &BTreeMap<&'static str, u64> {
        &self.drops
    }

    /// Handles a new connection to a peer.
    pub fn on_peer_up(
        &mut self,
        now: Now,
        peer: NodeId,
        stores: &Stores<'_>,
        out: &mut Vec<SyncEvent>,
    ) {
        if peer != self.me {
            self.peers.entry(peer).or_insert_with(|| Peer::new(now));
            out.push(send(peer, &digest(stores, Answer::Wanted)));
        }
    }

    /// Handles the loss of a peer.
    pub fn on_peer_down(&mut self, peer: &NodeId) {
        self.peers.remove(peer);
    }

    /// Sends own records, which are durable now, to the peers.
    pub fn on_local(&mut self, now: Now, records: &[Record], out: &mut Vec<SyncEvent>) {
        self.announcements
            .note(now, records.iter().map(Record::writer));
        let to = self.choose_few(self.audience());
        push_records(records.iter().map(Record::bytes), &to, Frame::Records, out);
    }

    /// Applies a roster record that did not come in a sync frame.
    pub fn apply_roster_record(
        &mut self,
        from: NodeId,
        record: &[u8],
        stores: &mut Stores<'_>,
        out: &mut Vec<SyncEvent>,
    ) {
        self.take_roster(from, &[record.to_vec()], stores, out);
    }

    /// Sends an own roster record, which is durable now, to all peers.
    pub fn on_roster(&mut self, record: &[u8], out: &mut Vec<SyncEvent>) {
        push_records([record], &self.audience(), Frame::Roster, out);
    }

    /// Handles a `Message::Sync` of a peer.
    pub fn handle(
        &mut self,
        now: Now,
        from: NodeId,
        bytes: &[u8],
        stores: &mut Stores<'_>,
        out: &mut Vec<SyncEvent>,
    ) {
        let Some(frame) = Frame::decode(bytes) else {
            return self.drop_for("garbled");
        };
        let compares = matches!(frame, Frame::States(_) | Frame::Heads(_));
        if mutation::is_on(Mutation::NoAntiEntropy) && compares && self.own_is_known {
            return;
        }
        if from == self.me || !stores.roster.is_member(&from) {
            return self.drop_for("no member");
        }

        self.peers.entry(from).or_insert_with(|| Peer::new(now));
        if self.has_other_source(now, from) && frame.is_comparison() {
            return;
        }

        match frame {
            Frame::Digest {
                roster,
                catalog,
                wall,
                answer,
            } => {
                let differs = Differs {
                    roster: roster != stores.roster.digest(),
                    catalog: catalog != stores.catalog.digest(),
                };
                let reads = WallMicros(wall);
                out.push(SyncEvent::Clock { of: from, reads });
                self.handle_digest(now, from, differs, answer, stores, out);
            }
            Frame::Heads(span) => self.handle_heads(now, from, &span, stores, out),
            Frame::States(span) => self.handle_states(now, from, &span, stores, out),
            Frame::Wants(wants) => self.handle_wants(now, from, wants),
            Frame::Roster(records) => self.take_roster(from, &records, stores, out),
            Frame::Delta {
                writer,
                from: start,
                upto,
                records,
            } => {
                let mut batch = Batch::new();
                let revision = stores.catalog.revision();
                let updates = self.take_records(now, from, &records, stores, &mut batch, out);
                if let Some(updates) = updates {
                    if self.is_credible(&from, &writer, upto, stores.roster) {
                        batch.append(stores.catalog.extend(&writer, start, upto, stores.roster));
                    }
                    if !updates.is_empty() && !self.has_other_source(now, from) {
                        self.fetched_at = now;
                        self.set_source(now, from, stores.roster);
                    }
                    if (1..=announce::MAX_ANNOUNCED_RECORDS).contains(&updates.len()) {
                        self.announcements.note(now, [writer]);
                    }
                }
                self.finish(revision, batch, stores, out);
            }
            Frame::Records(records) => {
                let mut batch = Batch::new();
                let revision = stores.catalog.revision();
                let updates = self.take_records(now, from, &records, stores, &mut batch, out);
                self.forward(now, from, updates.unwrap_or_default(), out);
                self.finish(revision, batch, stores, out);
            }
            Frame::News(updates) => self.handle_updates(now, from, updates, stores, out),
            Frame::RollUps(theirs) => self.handle_roll_ups(from, &theirs, stores, out),
        }

        self.pump(now, stores, out);
    }

    pub fn expire(&mut self, now: Now, stores: &Stores<'_>, out: &mut Vec<SyncEvent>) {
        if self.gossip_at <= now {
            let gap = if self.announcements.has_recent_changes(now) {
                GOSSIP_AFTER_CHANGE
            } else {
                GOSSIP_INTERVAL
            };
            self.gossip_at = now.plus(gap);
            for peer in self.choose(self.audience(), 1) {
                out.push(send(peer, &digest(stores, Answer::Wanted)));
            }
        }

        self.push_outbox(now, out);
        self.announce_changes(now, stores, out);
        if self.pump_at.is_some_and(|at| at <= now) {
            self.pump(now, stores, out);
        }
    }

    /// When to call [`Self::expire`].
    pub fn deadline(&self) -> Option<Now> {
        let others = [
            self.pump_at,
            self.announcements.deadline(),
            self.outbox.deadline(),
        ];
        others.into_iter().flatten().chain([self.gossip_at]).min()
    }

    /// Number of peers with state here.
    pub(crate) fn peers_known(&self) -> usize {
        self.peers.len()
    }

    /// Number of queued jobs for all peers.
    pub(crate) fn queued(&self) -> usize {
        self.peers.values().map(|peer| peer.jobs.len()).sum()
    }

    /// Notes the peer that sends missing records to a new member of a large or old cluster.
    /// Otherwise each of its peers would send it all records.
    fn set_source(&mut self, now: Now, peer: NodeId, roster: &Roster) {
        let is_new = self.past == Past::Nothing && self.agreed.is_none();
        let has_many_logs = roster.is_large() || roster.is_old();
        self.source = (is_new && has_many_logs).then(|| Source {
            peer,
            until: now.plus(SOURCE_TIMEOUT),
        });
    }

    fn has_other_source(&self, now: Now, peer: NodeId) -> bool {
        self.source
            .is_some_and(|source| source.peer != peer && now < source.until)
    }

    fn drop_for(&mut self, reason: &'static str) {
        *self.drops.entry(reason).or_default() += 1;
    }

    fn warning(&mut self, warning: ClusterWarning, out: &mut Vec<SyncEvent>) {
        if self.reported_warnings.len() < MAX_WARNINGS && !self.reported_warnings.contains(&warning)
        {
            self.reported_warnings.insert(warning.clone());
            out.push(SyncEvent::ClusterWarning(warning));
        }
    }

    /// Selects enough peers that every node gets an update when they pass it on. In a small cluster
    /// that is all peers.
    fn choose_few(&mut self, all: Vec<NodeId>) -> Vec<NodeId> {
        let fan_out = match all.len() {
            few @ ..=MAX_DIRECT_PEERS => few,
            many => many.isqrt() + 2,
        };
        self.choose(all, fan_out)
    }

    fn choose(&mut self, mut from: Vec<NodeId>, count: usize) -> Vec<NodeId> {
        let mut chosen = Vec::new();
        while chosen.len() < count && !from.is_empty() {
            let at = self.random.range(from.len() as u64) as usize;
            chosen.push(from.swap_remove(at));
        }
        chosen
    }

    fn queue(&mut self, peer: &NodeId, job: Job) {
        if let Some(state) = self.peers.get_mut(peer) {
            state.queue(job, job.id == self.me);
            self.served.insert(*peer);
        }
    }

    /// Continues queued jobs, as fast as each peer's rate limit permits.
    fn pump(&mut self, now: Now, stores: &Stores<'_>, out: &mut Vec<SyncEvent>) {
        for id in &self.served {
            if let Some(peer) = self.peers.get_mut(id)
                && !peer.jobs.is_empty()
            {
                send_bursts(now, *id, peer, stores, out);
            }
        }

        self.served
            .retain(|id| self.peers.get(id).is_some_and(|peer| !peer.jobs.is_empty()));
        self.pump_at = (!self.served.is_empty()).then(|| now.plus(PUMP_INTERVAL));
    }
}

/// Continues a peer's jobs up to its rate limit. A digest follows the last job.
fn send_bursts(
    now: Now,
    to: NodeId,
    peer: &mut Peer,
    stores: &Stores<'_>,
    out: &mut Vec<SyncEvent>,
) {
    if !peer.has_room_again(now) {
        return;
    }

    while let Some(mut job) = peer.jobs.pop_front() {
        let Some(frame) = next_burst(&mut job, stores) else {
            continue;
        };
        let bytes = frame.encode();
        if !peer.take_room(now, bytes.len() as u64, frame.records()) {
            // Keep the job at its old position until there is room for the burst.
            peer.jobs.push_front(Job {
                at: start_of(&frame, &job),
                ..job
            });
            break;
        }
        out.push(SyncEvent::Send { to, bytes });
        peer.jobs.push_front(job);
    }

    if peer.jobs.is_empty() {
        out.push(send(to, &digest(stores, Answer::Wanted)));
    }
}

enum Answer {
    Wanted,
    None,
}

fn digest(stores: &Stores<'_>, answer: Answer) -> Frame {
    Frame::Digest {
        roster: stores.roster.digest(),
        catalog: stores.catalog.digest(),
        wall: stores.clock.0,
        answer: matches!(answer, Answer::Wanted),
    }
}

/// The body of a `Message::Sync` with one roster record.
pub(crate) fn roster_frame(record: &[u8]) -> Vec<u8> {
    Frame::Roster(vec![record.to_vec()]).encode()
}

fn send(to: NodeId, frame: &Frame) -> SyncEvent {
    SyncEvent::Send {
        to,
        bytes: frame.encode(),
    }
}

fn send_wants(to: NodeId, wants: &[Want], out: &mut Vec<SyncEvent>) {
    let frames = wants.chunks((MAX_BODY - 1) / 41);
    out.extend(frames.map(|chunk| send(to, &Frame::Wants(chunk.to_vec()))));
}

/// Sends records to several peers, as many as possible per frame.
fn push_records<'a>(
    records: impl IntoIterator<Item = &'a [u8]>,
    to: &[NodeId],
    frame: impl Fn(Vec<Vec<u8>>) -> Frame,
    out: &mut Vec<SyncEvent>,
) {
    let records: Vec<&[u8]> = records.into_iter().collect();
    let mut rest = records.as_slice();
    while !rest.is_empty() {
        let packed = pack(rest.iter().copied(), 1);
        rest = &rest[packed.len().max(1)..];
        let bytes = frame(packed).encode();
        out.extend(to.iter().map(|to| SyncEvent::Send {
            to: *to,
            bytes: bytes.clone(),
        }));
    }
}

#[cfg(test)]
mod tests;
