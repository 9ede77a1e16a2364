//! Table of known connections, in an array of which a packet needs one cache line. An entry is a
//! 64-bit number: most of the hash of the connection's ends, two flags, and the container's device.
//! The rest of the hash selects a line, and the entry may be in any of its eight slots.
//!
//! The kernel's own LRU map (`BPF_MAP_TYPE_LRU_HASH`) reads more cache lines: with it, a connection
//! from beginning to end took 1.5 µs more.
//!
//! Two connections are confused if they share a line and 42 bits of their hashes are equal: with
//! all lines full, one in 500 billion. The hash has a secret, so an attacker can't search for
//! collisions.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};

use crate::bpf::Reg::{Frame, R0, R1, R2, R3, R4, R7, R8, R9};
use crate::bpf::Size::{Double, Word};
use crate::bpf::{Assembler, Compare, LINE, Label, Size};
use crate::filter::packet::look_up;

/// Offset on the stack of the line's number.
const KEY: i16 = -4;
/// Size of an entry in bytes.
const SLOT_LEN: i16 = 8;
const SLOTS: i16 = LINE as i16 / SLOT_LEN;

/// Bits for the container's device.
pub(super) const DEVICE: i32 = (1 << 20) - 1;
/// Flag: the client sent more than the first packet. Connections without it are overwritten first,
/// so that a flood of first packets does not evict connections in use.
const IN_USE: i32 = 1 << 20;
/// Flag: the connection arrived by a carrier.
pub(super) const BY_CARRIER: i32 = 1 << 21;
/// Number of bits that are not part of the hash.
const KNOWN_BITS: i32 = 22;

/// Secret of the hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Secret {
    begin: u64,
    /// Odd, so that no bit is lost.
    factor: u64,
}

impl Secret {
    pub(crate) fn new() -> Self {
        let random = RandomState::new();
        Self::from([random.hash_one(0), random.hash_one(1)])
    }

    /// Serialized for the next process, in a line after the connections.
    pub(crate) fn bytes(self) -> [u8; LINE] {
        let mut out = [0; LINE];
        out[..8].copy_from_slice(&self.begin.to_ne_bytes());
        out[8..16].copy_from_slice(&self.factor.to_ne_bytes());
        out
    }

    pub(crate) fn read(line: &[u8]) -> Option<Self> {
        let (begin, rest) = line.split_first_chunk()?;
        let factor = rest.first_chunk()?;
        Some(Self::from([*begin, *factor].map(u64::from_ne_bytes)))
    }
}

impl From<[u64; 2]> for Secret {
    fn from([begin, factor]: [u64; 2]) -> Self {
        let factor = factor | 1;
        Self { begin, factor }
    }
}

/// Returns a line without its connections to other devices than these, or `None` if it has none.
pub(crate) fn only_to(line: &[u8], devices: &BTreeSet<u32>) -> Option<Vec<u8>> {
    let (entries, _) = line.as_chunks();
    let left = entries.iter().map(|entry| {
        let known = u64::from_ne_bytes(*entry) as i32;
        let is_removed = known & BY_CARRIER == 0 && !devices.contains(&((known & DEVICE) as u32));
        if is_removed { [0; 8] } else { *entry }
    });
    let left: Vec<u8> = left.flatten().collect();
    (left != line).then_some(left)
}

/// Location of the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory {
    /// Descriptor of the array.
    pub(crate) map: i32,
    /// Number of lines with connections: a power of two. The secret is in the line after them.
    pub(crate) lines: usize,
    pub(crate) secret: Secret,
}

impl Memory {
    /// Leaves in R9 the hash of the packet's fields at these offsets.
    pub(super) fn hash(&self, program: &mut Assembler, parts: &[(Size, i16)]) {
        program.set_double(R9, self.secret.begin);
        program.set_double(R2, self.secret.factor);
        for (size, at) in parts {
            program.load(*size, R1, (R7, *at));
            program.xor(R9, R1);
            program.multiply(R9, R2);
            // Multiplication carries a bit only into higher ones.
            program.copy(R1, R9);
            program.shift_right(R1, 32);
            program.xor(R9, R1);
        }
    }

    /// Looks up the connection with the hash in R9. Leaves its device and flags in R8, and a
    /// pointer to the entry in R0.
    pub(super) fn recall(&self, program: &mut Assembler, unknown: Label, pass: Label) {
        let found = program.label();
        self.line(program, pass);
        for _ in 0..SLOTS {
            program.load(Double, R8, (R0, 0));
            program.xor(R8, R4);
            program.jump_if(R8, Compare::Below, 1 << KNOWN_BITS, found);
            program.add(R0, SLOT_LEN.into());
        }
        program.go_to(unknown);
        program.bind(found);
    }

    /// After [`Self::recall`]: sets the flag that the client uses the connection.
    pub(super) fn mark_in_use(program: &mut Assembler) {
        let is_in_use = program.label();
        program.jump_if(R8, Compare::Common, IN_USE, is_in_use);
        program.set(R1, IN_USE);
        program.atomic_or((R0, 0), R1);
        program.bind(is_in_use);
    }

    /// Stores the connection with the hash in R9 and the device in R8. Passes the packet on if
    /// another CPU took the slot.
    pub(super) fn insert(&self, program: &mut Assembler, pass: Label) {
        let free = program.label();
        self.line(program, pass);
        program.or(R4, R8);

        program.copy(R3, R0);
        // Empty slots come first, because connections that arrive by a carrier never count as in
        // use, and must still keep their source ports.
        for _ in 0..SLOTS {
            program.load(Double, R0, (R3, 0));
            program.jump_if(R0, Compare::Equal, 0, free);
            program.add(R3, SLOT_LEN.into());
        }

        program.add(R3, -(LINE as i32));
        for _ in 0..SLOTS {
            program.load(Double, R0, (R3, 0));
            program.copy(R1, R0);
            program.mask(R1, IN_USE);
            program.jump_if(R1, Compare::Equal, 0, free);
            program.add(R3, SLOT_LEN.into());
        }

        // Clears the flags of a full line, so that connections must be used again to stay, and
        // overwrites a random slot.
        program.set(R1, !IN_USE);
        for slot in 1..=SLOTS {
            program.atomic_and((R3, -slot * SLOT_LEN), R1);
        }
        program.copy(R1, R9);
        program.shift_right(R1, KNOWN_BITS);
        program.mask(R1, (SLOTS as i32 - 1) * i32::from(SLOT_LEN));
        program.add(R3, -(LINE as i32));
        program.add_both(R3, R1);
        program.load(Double, R0, (R3, 0));

        program.bind(free);
        program.copy(R1, R0);
        program.compare_exchange((R3, 0), R4);
        program.jump_if_both(R0, Compare::Unequal, R1, pass);
    }

    /// Leaves in R0 the line for the hash in R9, and in R4 the part of the hash that is stored in
    /// the entry.
    fn line(&self, program: &mut Assembler, pass: Label) {
        program.copy(R1, R9);
        program.mask(R1, self.lines as i32 - 1);
        program.store(Word, (Frame, KEY), R1);
        look_up(program, self.map, KEY, pass);

        program.copy(R4, R9);
        program.shift_right(R4, KNOWN_BITS);
        program.shift_left(R4, KNOWN_BITS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connections_to_other_devices_are_removed_from_a_line() {
        let hash = 5_u64 << KNOWN_BITS;
        let used = hash | 7 | IN_USE as u64;
        let by_carrier = hash | 7 | BY_CARRIER as u64;
        let line = |entries: [u64; 4]| entries.map(u64::to_ne_bytes).concat();
        let before = line([used, by_carrier, 0, hash | 8]);
        let left = only_to(&before, &BTreeSet::from([8]));
        assert_eq!(left, Some(line([0, by_carrier, 0, hash | 8])));
        assert_eq!(only_to(&before, &BTreeSet::from([7, 8])), None);
    }
}
