//! Test data for streams: each position has a known byte, so lost, repeated or moved data is
//! noticed.

/// Largest slice that can be requested.
pub(crate) const PIECE: usize = 1 << 16;
/// Length of the pattern. It is prime, so no packet length divides it.
const PERIOD: usize = 65_521;

/// Computed once, so that generating data does not limit the speed of an unoptimized build.
pub(crate) struct Pattern(Vec<u8>);

impl Pattern {
    pub(crate) fn new() -> Self {
        let byte = |at: usize| ((at % PERIOD).wrapping_mul(0x9e37_79b9) >> 24) as u8;
        Self((0..PERIOD + PIECE).map(byte).collect())
    }

    /// Bytes expected at a position of the stream.
    pub(crate) fn at(&self, at: usize, length: usize) -> &[u8] {
        &self.0[at % PERIOD..][..length]
    }

    /// Position of the first wrong byte.
    pub(crate) fn wrong(&self, at: usize, bytes: &[u8]) -> Option<usize> {
        let right = self.at(at, bytes.len());
        if bytes == right {
            return None;
        }
        let first = bytes.iter().zip(right).position(|(is, ought)| is != ought);
        first.map(|n| at + n)
    }
}
