//! Collects the datagrams to one peer in blocks, and computes their parity.

use std::ops::Range;
use std::time::{Duration, Instant};

use reed_solomon_simd::{Error, ReedSolomonEncoder};
use weft_model::repair::{MILLION, Protection, REMAINING_LOSS};
use weft_model::wire::{DATA_HEADER, DataHeader, OVERHEAD};

use super::{Block, HEAD, MAX_MEMBERS, MAX_SHARDS, MAX_SPAN, Part, Piece, fill_shard, shard_len};

/// Bytes of parity per second that are permitted besides the allowance. They fill no link, and
/// protect requests while others congest it.
const FREE_RATE: f64 = 32_000.0;
/// Time for which that rate may be saved up.
const FREE_TIME: Duration = Duration::from_millis(250);
/// Bytes of the IP and UDP headers, which count against the allowance.
const OUTER_HEADERS: usize = 48;

struct Member {
    counter: u64,
    /// Position of the sealed bytes in [`Encoder::bytes`].
    range: Range<usize>,
}

pub(crate) struct Encoder {
    /// The receiver's index of the block's session.
    session: u32,
    /// In the order of their counters, which several threads may draw.
    members: Vec<Member>,
    bytes: Vec<u8>,
    /// When the open block must end.
    due: Option<Instant>,
    /// Bytes of parity that earlier blocks have left unused.
    credit: f64,
    last_block: Instant,
    coder: Option<ReedSolomonEncoder>,
    scratch: Vec<u8>,
}

impl Encoder {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            session: 0,
            members: Vec::new(),
            bytes: Vec::new(),
            due: None,
            credit: FREE_RATE * FREE_TIME.as_secs_f64(),
            last_block: now,
            coder: None,
            scratch: Vec::new(),
        }
    }

    pub(crate) fn due(&self) -> Option<Instant> {
        self.due
    }

    pub(crate) fn session(&self) -> u32 {
        self.session
    }

    /// Whether this datagram may join the open block. Otherwise that block must be finished first.
    pub(crate) fn has_room_for(&self, header: DataHeader) -> bool {
        let (Some(first), Some(last)) = (self.members.first(), self.members.last()) else {
            return true;
        };
        let span = last.counter.max(header.counter) - first.counter.min(header.counter);
        header.receiver == self.session && self.members.len() < MAX_MEMBERS && span < MAX_SPAN
    }

    pub(crate) fn add(&mut self, header: DataHeader, datagram: &[u8], due: Instant) {
        self.session = header.receiver;
        self.due.get_or_insert(due);

        let start = self.bytes.len();
        self.bytes.extend_from_slice(&datagram[DATA_HEADER..]);
        let member = Member {
            counter: header.counter,
            range: start..self.bytes.len(),
        };
        let position = self
            .members
            .partition_point(|other| other.counter < header.counter);
        self.members.insert(position, member);
    }

    /// Ends the open block, and calls `send` with the bodies of its parity frames. They have one
    /// length, which is at most `max_body`.
    pub(crate) fn finish(
        &mut self,
        now: Instant,
        protection: Protection,
        max_body: usize,
        send: impl FnMut(&[u8]),
    ) {
        if let Err(error) = self.encode(now, protection, max_body, send) {
            debug_assert!(false, "the code supports every block: {error}");
        }
        self.members.clear();
        self.bytes.clear();
        self.due = None;
    }

    fn encode(
        &mut self,
        now: Instant,
        protection: Protection,
        max_body: usize,
        mut send: impl FnMut(&[u8]),
    ) -> Result<(), Error> {
        let count = self.members.len();
        let longest = self.members.iter().map(|member| member.range.len()).max();
        let len = shard_len(longest.unwrap_or(0));
        let head = HEAD + MAX_SPAN as usize / 8;
        let frames = if head + len <= max_body { 1 } else { 2 };

        let wanted = shards_for(count, frames, f64::from(protection.loss_ppm) / MILLION);
        let cost = len + frames * (OUTER_HEADERS + OVERHEAD + HEAD + count / 8);
        let shards = self.afford(now, protection.allowance_percent, wanted, cost);
        let counters = self.members.iter().map(|member| member.counter);
        let Some(block) = Block::new(counters, shards).filter(|_| shards > 0) else {
            return Ok(());
        };

        let coder = match &mut self.coder {
            Some(coder) => coder.reset(count, shards, len).map(|()| coder)?,
            none => none.insert(ReedSolomonEncoder::new(count, shards, len)?),
        };
        for member in &self.members {
            fill_shard(&mut self.scratch, &self.bytes[member.range.clone()], len);
            coder.add_original_shard(&self.scratch)?;
        }

        let parts: &[Part] = match frames {
            1 => &[Part::Whole],
            _ => &[Part::FirstHalf, Part::SecondHalf],
        };
        for (index, shard) in (0..).zip(coder.encode()?.recovery_iter()) {
            for (&part, bytes) in parts.iter().zip(shard.chunks(len / frames)) {
                Piece { index, part, bytes }.write(&block, &mut self.scratch);
                send(&self.scratch);
            }
        }
        Ok(())
    }

    /// Returns how many of the wanted shards the allowance permits, and charges it for them.
    fn afford(&mut self, now: Instant, allowance_percent: u8, wanted: usize, cost: usize) -> usize {
        let data = self.bytes.len() + self.members.len() * (OUTER_HEADERS + DATA_HEADER);
        let elapsed = now.saturating_duration_since(self.last_block);
        self.last_block = now;
        self.credit += data as f64 * f64::from(allowance_percent) / 100.0
            + FREE_RATE * elapsed.min(FREE_TIME).as_secs_f64();

        let shards = wanted.min(self.credit as usize / cost);
        let saved = (FREE_RATE * FREE_TIME.as_secs_f64()).max(cost as f64);
        self.credit = (self.credit - (shards * cost) as f64).min(saved);
        shards
    }
}

/// The fewest shards with which a block of `count` datagrams fails rarely enough. Each shard takes
/// `frames` datagrams, and each datagram is lost with the probability `loss`.
pub(super) fn shards_for(count: usize, frames: usize, loss: f64) -> usize {
    let is_enough = |shards: &usize| {
        let all = count + shards * frames;
        // Terms of the binomial distribution, for 0 to `shards` lost datagrams.
        let mut term = (1.0 - loss).powi(all as i32);
        let mut repairable = term;
        for lost in 1..=*shards {
            term *= (all + 1 - lost) as f64 / lost as f64 * loss / (1.0 - loss);
            repairable += term;
        }
        1.0 - repairable <= REMAINING_LOSS * count as f64
    };
    (1..MAX_SHARDS).find(is_enough).unwrap_or(MAX_SHARDS)
}
