//! The body of a parity frame. A *block* consists of sealed datagrams of one session. Each becomes a
//! *shard*: its length and its bytes after the header, padded with zeros to the block's longest.
//! Any datagrams of the block can be rebuilt from as many Reed-Solomon shards.
//!
//! A parity shard of full datagrams would exceed the path's MTU, so it is sent in two halves.

pub(crate) mod decoder;
pub(crate) mod encoder;
#[cfg(test)]
mod tests;

use weft_model::wire::{DATA_HEADER, MAX_STREAMED};

/// Most datagrams and parity shards of a block.
const MAX_MEMBERS: usize = 128;
const MAX_SHARDS: usize = 48;
/// Most counters from a block's first datagram to its last.
const MAX_SPAN: u64 = 256;
/// Bytes before the bitmap.
const HEAD: usize = 12;
/// Bytes of the length at the start of a shard.
const LENGTH: usize = 2;
const MAX_SHARD: usize = shard_len(MAX_STREAMED - DATA_HEADER);

/// Length of the shards of a block whose longest datagram has this many bytes after its header. The
/// code works on pairs of bytes.
const fn shard_len(longest: usize) -> usize {
    (LENGTH + longest).next_multiple_of(2)
}

/// Makes `shard` the shard of `sealed`.
fn fill_shard(shard: &mut Vec<u8>, sealed: &[u8], len: usize) {
    shard.clear();
    shard.extend((sealed.len() as u16).to_le_bytes());
    shard.extend_from_slice(sealed);
    shard.resize(len, 0);
}

/// The bytes of the datagram in a shard.
fn sealed_in(shard: &[u8]) -> Option<&[u8]> {
    let (len, rest) = shard.split_first_chunk()?;
    rest.get(..u16::from_le_bytes(*len).into())
}

/// The part of a shard that a frame has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    FirstHalf = 1,
    SecondHalf = 2,
    Whole = 3,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Block {
    first: u64,
    /// Bit n stands for the counter `first + n`, from the lowest bit of the first byte on.
    bitmap: Vec<u8>,
    shards: u8,
}

impl Block {
    /// `counters` ascend, and span at most [`MAX_SPAN`].
    fn new(counters: impl Iterator<Item = u64>, shards: usize) -> Option<Self> {
        let mut counters = counters.peekable();
        let first = *counters.peek()?;
        let mut bitmap = Vec::new();
        for offset in counters.map(|counter| (counter - first) as usize) {
            bitmap.resize(offset / 8 + 1, 0);
            bitmap[offset / 8] |= 1 << (offset % 8);
        }
        Some(Self {
            first,
            bitmap,
            shards: u8::try_from(shards).ok()?,
        })
    }

    fn counters(&self) -> impl Iterator<Item = u64> + Clone {
        let offsets = 0..self.bitmap.len() * 8;
        let members = offsets.filter(|offset| self.bitmap[offset / 8] & (1 << (offset % 8)) != 0);
        members.map(|offset| self.first + offset as u64)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Piece<'a> {
    index: u8,
    part: Part,
    bytes: &'a [u8],
}

impl<'a> Piece<'a> {
    fn shard_len(&self) -> usize {
        match self.part {
            Part::Whole => self.bytes.len(),
            Part::FirstHalf | Part::SecondHalf => self.bytes.len() * 2,
        }
    }

    /// Makes `body` the body of this piece's frame.
    fn write(&self, block: &Block, body: &mut Vec<u8>) {
        body.clear();
        body.extend(block.first.to_le_bytes());
        let bitmap = block.bitmap.len() as u8;
        body.extend([block.shards, self.index, self.part as u8, bitmap]);
        body.extend_from_slice(&block.bitmap);
        body.extend_from_slice(self.bytes);
    }

    fn parse(body: &'a [u8]) -> Option<(Block, Self)> {
        let (first, rest) = body.split_first_chunk()?;
        let (&[shards, index, part, bitmap_len], rest) = rest.split_first_chunk()?;
        let (bitmap, bytes) = rest.split_at_checked(bitmap_len.into())?;
        let part = match part {
            1 => Part::FirstHalf,
            2 => Part::SecondHalf,
            3 => Part::Whole,
            _ => return None,
        };

        let block = Block {
            first: u64::from_le_bytes(*first),
            bitmap: bitmap.to_vec(),
            shards,
        };
        let piece = Self { index, part, bytes };
        let members: u32 = bitmap.iter().map(|byte| byte.count_ones()).sum();
        let is_valid = block.first.checked_add(MAX_SPAN).is_some()
            && u64::from(bitmap_len) * 8 <= MAX_SPAN
            && (1..=MAX_MEMBERS).contains(&(members as usize))
            && usize::from(shards) <= MAX_SHARDS
            && index < shards
            && (LENGTH..=MAX_SHARD).contains(&piece.shard_len())
            && piece.shard_len().is_multiple_of(2);
        is_valid.then_some((block, piece))
    }
}
