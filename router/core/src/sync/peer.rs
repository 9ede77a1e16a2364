//! Queue and rate limits of one peer.

use std::collections::{BTreeMap, VecDeque};

use weft_model::{NodeId, Now, Quota, TokenBucket};

use super::frame::What;

/// Limits of bulk data to one peer: bytes per second, and bytes at once.
pub(super) const BULK_RATE: u64 = 1 << 20;
pub(super) const BULK_BURST: u64 = 32 << 10;
/// Records per second that are accepted from one peer. Verifying a signature takes some 70 µs.
const INTAKE_RATE: u64 = 2000;
/// Limits of records to one peer: per second, and at once. They stay below what the peer accepts,
/// and leave room for new records, which are pushed outside of these limits.
const SEND_RATE: u64 = INTAKE_RATE * 9 / 10;
const SEND_BURST: u64 = INTAKE_RATE * 3 / 4;
/// Most queued jobs per peer; also most complete logs that are remembered as sent.
pub(crate) const MAX_JOBS: usize = 1024;

const BULK: Quota = Quota::per_second(BULK_RATE, BULK_BURST).rounded_down();
const SEND: Quota = Quota::per_second(SEND_RATE, SEND_BURST).rounded_down();
const INTAKE: Quota = Quota::per_second(INTAKE_RATE, INTAKE_RATE).rounded_down();

#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) jobs: VecDeque<Job>,
    bulk: TokenBucket,
    records: TokenBucket,
    /// The burst that waits for room.
    waiting: BurstSize,
    intake: TokenBucket,
    pub(super) summary_at: Option<Now>,
    /// Revision of this node's roster when the peer last had the same one.
    pub(super) agreed_roster: Option<u64>,
    pub(super) differing: BTreeMap<(What, NodeId), Differing>,
    pub(super) whole_sent: BTreeMap<NodeId, Now>,
}

#[derive(Clone, Copy, Debug, Default)]
struct BurstSize {
    bytes: u64,
    records: u64,
}

/// Records to send in bursts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) what: What,
    pub(super) id: NodeId,
    /// Sequence, index or position after which to continue.
    pub(super) at: u64,
}

/// A chain or log whose checksum differs from the peer's.
#[derive(Clone, Copy, Debug)]
pub(super) struct Differing {
    /// This node's checksum, and the peer's.
    pub(super) sums: (u64, u64),
    pub(super) since: Now,
    /// When a complete exchange was last started.
    pub(super) requested: Option<Now>,
}

impl Peer {
    pub(super) fn new(now: Now) -> Self {
        Self {
            jobs: VecDeque::new(),
            bulk: TokenBucket::full(now),
            records: TokenBucket::full(now),
            waiting: BurstSize::default(),
            intake: TokenBucket::full(now),
            summary_at: None,
            agreed_roster: None,
            differing: BTreeMap::new(),
            whole_sent: BTreeMap::new(),
        }
    }

    /// Counts records that the peer sent. Returns false if they exceed its limit.
    pub(super) fn take_intake(&mut self, now: Now, records: u64) -> bool {
        self.intake.take(INTAKE, now, records)
    }

    /// Whether there is room for the waiting burst.
    pub(super) fn has_room_again(&mut self, now: Now) -> bool {
        let has_room = self.has_room(now, self.waiting);
        if has_room {
            self.waiting = BurstSize::default();
        }
        has_room
    }

    /// Takes room for a burst of so many bytes and records, or notes that it waits.
    pub(super) fn take_room(&mut self, now: Now, bytes: u64, records: u64) -> bool {
        self.waiting = BurstSize { bytes, records };
        if !self.has_room_again(now) {
            return false;
        }

        self.bulk.take(BULK, now, bytes) && self.records.take(SEND, now, records)
    }

    fn has_room(&mut self, now: Now, burst: BurstSize) -> bool {
        self.bulk.has(BULK, now, burst.bytes) && self.records.has(SEND, now, burst.records)
    }

    /// Adds a job. `is_ours` marks this node's own log. Each node sends its own log first, so that
    /// a peer with several sources gets everything sooner.
    pub(super) fn queue(&mut self, job: Job, is_ours: bool) {
        let known = self
            .jobs
            .iter()
            .any(|j| j.what == job.what && j.id == job.id);
        if known || self.jobs.len() >= MAX_JOBS {
            return;
        }

        // Roster records come before data, because data of unknown writers is refused.
        match job.what {
            What::Chain => {
                self.jobs.push_front(job);
                self.waiting = BurstSize::default();
            }
            What::Log if is_ours => {
                let chains = self.jobs.iter().take_while(|job| job.what == What::Chain);
                self.jobs.insert(chains.count(), job);
            }
            What::Log | What::Whole => self.jobs.push_back(job),
        }
    }
}
