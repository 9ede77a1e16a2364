//! Stores a peer's recent datagrams, and rebuilds lost ones from parity.
//!
//! INVARIANT: whatever the peer sends, memory is limited to [`STORED`] datagrams and [`MAX_BLOCKS`]
//! blocks of parity, and work to [`DECODING`].

use std::collections::VecDeque;

use reed_solomon_simd::ReedSolomonDecoder;
use weft_model::wire::{DataHeader, MAX_STREAMED};
use weft_model::{Now, Quota, TokenBucket};

use super::{Block, LENGTH, MAX_SPAN, Part, Piece, fill_shard, sealed_in};

const STORED: usize = 2 * MAX_SPAN as usize;
/// Most blocks that wait for more parity.
const MAX_BLOCKS: usize = 4;
/// Decoding costs a fixed 0.15 ms, about as much as for this many bytes.
const FIXED_COST: usize = 400_000;
/// Bytes that are decoded, including the fixed costs: a quarter of a processor.
const DECODING: Quota = Quota::per_second(600_000_000, 60_000_000);

/// The body is no parity frame, or does not fit the datagrams that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Invalid;

/// A block with missing datagrams.
struct Waiting {
    session: u32,
    block: Block,
    len: usize,
    /// For each shard, the bits of the [`Part`]s that have arrived, and its bytes.
    shards: Vec<(u8, Vec<u8>)>,
}

impl Waiting {
    fn add(&mut self, piece: &Piece<'_>) {
        let (parts, shard) = &mut self.shards[usize::from(piece.index)];
        shard.resize(self.len, 0);
        let start = match piece.part {
            Part::SecondHalf => piece.bytes.len(),
            Part::FirstHalf | Part::Whole => 0,
        };
        shard[start..start + piece.bytes.len()].copy_from_slice(piece.bytes);
        *parts |= piece.part as u8;
    }

    fn complete(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let all = self.shards.iter().enumerate();
        all.filter(|(_, (parts, _))| *parts == Part::Whole as u8)
            .map(|(index, (_, shard))| (index, &shard[..]))
    }
}

/// Whole datagrams, each at the position of its counter.
struct Store(Vec<Vec<u8>>);

impl Store {
    /// The sealed bytes of a datagram.
    fn get(&self, receiver: u32, counter: u64) -> Option<&[u8]> {
        let header = DataHeader { receiver, counter }.to_bytes();
        self.0[counter as usize % STORED].strip_prefix(&header)
    }
}

pub(crate) struct Decoder {
    store: Store,
    waiting: VecDeque<Waiting>,
    coder: Option<ReedSolomonDecoder>,
    budget: TokenBucket,
}

impl Decoder {
    pub(crate) fn new(now: Now) -> Self {
        Self {
            store: Store(vec![Vec::new(); STORED]),
            waiting: VecDeque::new(),
            coder: None,
            budget: TokenBucket::full(now),
        }
    }

    /// Takes an authentic datagram as it was before its decryption, and leaves a free buffer in its
    /// place.
    pub(crate) fn store(&mut self, datagram: &mut Vec<u8>) {
        if let Some(header) = DataHeader::parse(datagram)
            && datagram.len() <= MAX_STREAMED
        {
            std::mem::swap(
                datagram,
                &mut self.store.0[header.counter as usize % STORED],
            );
        }
    }

    /// Handles a parity frame of the session with this index. Returns rebuilt datagrams, which are
    /// not authenticated yet.
    pub(crate) fn add(
        &mut self,
        now: Now,
        session: u32,
        body: &[u8],
        was_opened: impl Fn(u64) -> bool,
    ) -> Result<Vec<Vec<u8>>, Invalid> {
        let (block, piece) = Piece::parse(body).ok_or(Invalid)?;
        let counters = block.counters();
        let missing: Vec<u64> = counters
            .filter(|counter| self.store.get(session, *counter).is_none())
            .collect();
        // Datagrams from before the first parity were opened, but not stored.
        if missing.len() > block.shards.into() || missing.iter().copied().all(&was_opened) {
            return Ok(Vec::new());
        }

        let mut waiting = self.take_waiting(session, block, piece.shard_len());
        waiting.add(&piece);
        if waiting.complete().count() < missing.len() {
            self.waiting.truncate(MAX_BLOCKS - 1);
            self.waiting.push_front(waiting);
            return Ok(Vec::new());
        }

        let shards = self.decode(now, &waiting)?;
        let lost = missing.into_iter().zip(shards);
        lost.filter(|(counter, _)| !was_opened(*counter))
            .map(|(counter, shard)| {
                let header = DataHeader {
                    receiver: session,
                    counter,
                };
                let sealed = sealed_in(&shard).ok_or(Invalid)?;
                Ok([&header.to_bytes()[..], sealed].concat())
            })
            .collect()
    }

    fn take_waiting(&mut self, session: u32, block: Block, len: usize) -> Waiting {
        let mut all = self.waiting.iter();
        let found =
            all.position(|one| (one.session, &one.block, one.len) == (session, &block, len));
        let earlier = found.and_then(|position| self.waiting.remove(position));
        earlier.unwrap_or_else(|| Waiting {
            shards: vec![(0, Vec::new()); block.shards.into()],
            session,
            block,
            len,
        })
    }

    /// Returns the shards of the missing datagrams in order, or none if the budget is used up.
    fn decode(&mut self, now: Now, waiting: &Waiting) -> Result<Vec<Vec<u8>>, Invalid> {
        let count = waiting.block.counters().count();
        if count == 1 {
            // The parity of a single shard is its copy.
            return Ok(waiting.complete().map(|(_, one)| one.to_vec()).collect());
        }

        let shards = usize::from(waiting.block.shards);
        let cost = FIXED_COST + (count + shards) * waiting.len;
        if !self.budget.take(DECODING, now, cost as u64) {
            return Ok(Vec::new());
        }

        let len = waiting.len;
        let coder = match &mut self.coder {
            Some(coder) => coder.reset(count, shards, len).map(|()| coder),
            none => ReedSolomonDecoder::new(count, shards, len).map(|coder| none.insert(coder)),
        };
        let coder = coder.or(Err(Invalid))?;

        let mut shard = Vec::new();
        for (index, counter) in waiting.block.counters().enumerate() {
            match self.store.get(waiting.session, counter) {
                Some(sealed) if LENGTH + sealed.len() > len => return Err(Invalid),
                Some(sealed) => {
                    fill_shard(&mut shard, sealed, len);
                    coder.add_original_shard(index, &shard).or(Err(Invalid))?;
                }
                None => {}
            }
        }
        for (index, shard) in waiting.complete() {
            coder.add_recovery_shard(index, shard).or(Err(Invalid))?;
        }

        let result = coder.decode().or(Err(Invalid))?;
        let restored = result.restored_original_iter();
        Ok(restored.map(|(_, shard)| shard.to_vec()).collect())
    }
}
