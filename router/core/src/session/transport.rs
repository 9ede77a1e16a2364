//! An established session: encrypts and decrypts datagrams in place. The core and the carrier's
//! threads share it. It needs no clock, and blocks only for a look at the replay window.

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::drops::DropReason;
use super::receipt::{Marks, Receipt};
use super::replay::ReplayWindow;
use crate::crypto::{AeadKey, Cipher, TAG_LEN};
use crate::vm::VmGeneration;
use weft_model::layout::{REKEY_AFTER_DATAGRAMS, STOP_AFTER_DATAGRAMS};
use weft_model::wire::{DATA_HEADER, DataHeader, FrameKind};
use weft_model::{NodeId, Secret};

/// Limits in datagrams for a key that has encrypted a datagram longer than [`LARGE`].
const REKEY_AFTER_LARGE: u64 = 1 << 22;
const STOP_AFTER_LARGE: u64 = 1 << 23;
/// Longest datagram, in bytes, for which the normal limits hold. With longer ones a key is safe for
/// fewer datagrams.
const LARGE: usize = 2048;

/// Why nothing was encrypted. The buffer is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// The key has reached its limit. Wait for the next session.
    #[error("the session's key has reached its limit")]
    Exhausted,
    /// The virtual machine was resumed from a snapshot after the key was made. Wait for the next
    /// session.
    #[error("the session's key may be in use in another copy of this virtual machine")]
    Copied,
    /// The buffer is too short for header, frame and tag, or the frame is empty.
    #[error("the buffer is too short")]
    NoRoom,
}

/// Traffic of a session. `packets` and `bytes` count frames with inner packets; `datagrams` counts
/// everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub tx_packets: u64,
    pub tx_bytes: u64,
    pub rx_packets: u64,
    pub rx_bytes: u64,
    pub tx_datagrams: u64,
    pub rx_datagrams: u64,
    /// Received frames that contain a datagram of another session.
    pub rx_relayed: u64,
}

/// Keys of a [`Transport`].
pub struct TransportKeys {
    pub cipher: Cipher,
    pub send: Secret<32>,
    pub receive: Secret<32>,
    /// Keys for ESP in the kernel, if both sides want that.
    pub esp: Option<EspKeys>,
}

/// ESP keys of a session: an AES-256-GCM key followed by the salt (RFC 4106 §8.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EspKeys {
    pub send: Secret<36>,
    pub receive: Secret<36>,
}

/// Keys, counter and replay window of a session.
pub struct Transport {
    peer: NodeId,
    local_index: u32,
    remote_index: u32,
    cipher: Cipher,
    send: AeadKey,
    receive: AeadKey,
    counter: AtomicU64,
    large: AtomicBool,
    window: Mutex<ReplayWindow>,
    marks: Mutex<Marks>,
    tx_packets: AtomicU64,
    tx_bytes: AtomicU64,
    rx_packets: AtomicU64,
    rx_bytes: AtomicU64,
    rx_datagrams: AtomicU64,
    rx_relayed: AtomicU64,
    esp: Option<EspKeys>,
    vm: VmGeneration,
}

impl Transport {
    /// A session with `peer`, which sends to `local_index` and receives on `remote_index`.
    pub fn new(peer: NodeId, local_index: u32, remote_index: u32, keys: &TransportKeys) -> Self {
        Self {
            peer,
            local_index,
            remote_index,
            cipher: keys.cipher,
            send: AeadKey::new(keys.cipher, &keys.send),
            receive: AeadKey::new(keys.cipher, &keys.receive),
            counter: AtomicU64::new(0),
            large: AtomicBool::new(false),
            window: Mutex::new(ReplayWindow::new()),
            marks: Mutex::default(),
            tx_packets: AtomicU64::new(0),
            tx_bytes: AtomicU64::new(0),
            rx_packets: AtomicU64::new(0),
            rx_bytes: AtomicU64::new(0),
            rx_datagrams: AtomicU64::new(0),
            rx_relayed: AtomicU64::new(0),
            esp: keys.esp.clone(),
            vm: VmGeneration::default(),
        }
    }

    /// Sets the virtual machine's generation in which the keys were made.
    pub fn within(self, vm: VmGeneration) -> Self {
        Self { vm, ..self }
    }

    /// Keys for ESP. The receiver's index is the SPI.
    pub fn esp(&self) -> Option<&EspKeys> {
        self.esp.as_ref()
    }

    pub fn peer(&self) -> NodeId {
        self.peer
    }

    /// Index in received datagrams.
    pub fn local_index(&self) -> u32 {
        self.local_index
    }

    /// Index in sent datagrams.
    pub fn remote_index(&self) -> u32 {
        self.remote_index
    }

    pub fn cipher(&self) -> Cipher {
        self.cipher
    }

    /// Encrypts a frame and appends the datagram to `out`.
    pub fn seal(&self, kind: FrameKind, body: &[u8], out: &mut Vec<u8>) -> Result<(), SealError> {
        let start = out.len();
        out.resize(start + DATA_HEADER, 0);
        out.push(kind as u8);
        out.extend_from_slice(body);
        out.resize(out.len() + TAG_LEN, 0);

        self.seal_in_place(&mut out[start..], 1 + body.len())
            .map(drop)
            .inspect_err(|_| out.truncate(start))
    }

    /// Encrypts a frame in place. The frame has `frame_len` bytes (kind and body) and follows
    /// [`DATA_HEADER`] free bytes in `buf`; [`TAG_LEN`] free bytes follow it. Returns the
    /// datagram's length.
    pub fn seal_in_place(&self, buf: &mut [u8], frame_len: usize) -> Result<usize, SealError> {
        let end = DATA_HEADER + frame_len;
        if frame_len == 0 || buf.len() < end + TAG_LEN {
            return Err(SealError::NoRoom);
        }

        let counter = self.next_counter(frame_len)?;
        // INVARIANT: counter and plaintext are fixed here. A copy of the machine made after this
        // line encrypts the same bytes.
        if self.vm.next().is_some() {
            return Err(SealError::Copied);
        }

        let header = DataHeader {
            receiver: self.remote_index,
            counter,
        }
        .to_bytes();
        let kind = buf[DATA_HEADER];
        buf[..DATA_HEADER].copy_from_slice(&header);
        let tag = self
            .send
            .seal(counter, &header, &mut buf[DATA_HEADER..end])
            .ok_or(SealError::NoRoom)?;
        buf[end..end + TAG_LEN].copy_from_slice(&tag);

        if Marks::is_needed_for(kind) {
            self.marks().on_sealed(counter, kind, frame_len);
        }
        if carries_packets(kind) {
            self.tx_packets.fetch_add(1, Ordering::Relaxed);
            self.tx_bytes
                .fetch_add(frame_len as u64 - 1, Ordering::Relaxed);
        }
        Ok(end + TAG_LEN)
    }

    // INVARIANT: each value is returned once across all threads. The addition is atomic, and the
    // limit prevents wrapping: it is reached 2^36 times earlier.
    fn next_counter(&self, frame_len: usize) -> Result<u64, SealError> {
        if frame_len > LARGE {
            self.large.store(true, Ordering::Relaxed);
        }

        let stop = self.by_size(STOP_AFTER_DATAGRAMS, STOP_AFTER_LARGE);
        if self.counter.load(Ordering::Relaxed) >= stop {
            return Err(SealError::Exhausted);
        }
        match self.counter.fetch_add(1, Ordering::Relaxed) {
            counter if counter < stop => Ok(counter),
            _ => Err(SealError::Exhausted),
        }
    }

    fn by_size(&self, usual: u64, large: u64) -> u64 {
        if self.large.load(Ordering::Relaxed) {
            large
        } else {
            usual
        }
    }

    /// Decrypts a datagram in place, and returns the frame's kind and body. The replay window is
    /// checked after decryption and before any change.
    pub fn open<'a>(&self, datagram: &'a mut [u8]) -> Result<(u8, &'a mut [u8]), DropReason> {
        let header = DataHeader::parse(datagram).ok_or(DropReason::Malformed)?;
        if header.receiver != self.local_index {
            return Err(DropReason::UnknownSession);
        }

        let (aad, sealed) = datagram.split_at_mut(DATA_HEADER);
        let frame = self
            .receive
            .open(header.counter, aad, sealed)
            .ok_or(DropReason::Forged)?;

        let fresh = self
            .window
            .lock()
            .is_ok_and(|mut window| window.accept(header.counter));
        if !fresh {
            return Err(DropReason::Replayed);
        }

        let (kind, body) = frame.split_first_mut().ok_or(DropReason::BadFrame)?;
        self.rx_datagrams.fetch_add(1, Ordering::Relaxed);
        if carries_packets(*kind) {
            self.rx_packets.fetch_add(1, Ordering::Relaxed);
            self.rx_bytes
                .fetch_add(body.len() as u64, Ordering::Relaxed);
        } else if *kind == FrameKind::Relay as u8 {
            self.rx_relayed.fetch_add(1, Ordering::Relaxed);
        }
        Ok((*kind, body))
    }

    /// Whether a datagram with this counter was opened recently.
    pub fn has_opened(&self, counter: u64) -> bool {
        let window = self.window.lock();
        window.is_ok_and(|window| window.contains(counter))
    }

    /// Notes that the link has lost this datagram, although it was opened.
    pub fn note_rebuilt(&self, counter: u64) {
        self.marks().rebuilt.accept(counter);
    }

    /// Handles a second copy of a datagram. Returns whether the first one was rebuilt from parity:
    /// then the link has only delayed the datagram.
    pub fn note_late(&self, counter: u64) -> bool {
        self.marks().rebuilt.remove(counter)
    }

    /// Lists the datagrams with these counters that the link has not delivered.
    pub(super) fn receipt(&self, counters: Range<u64>) -> Option<Receipt> {
        let window = self.window.lock().ok()?;
        Some(Receipt::of(counters, &window, &self.marks().rebuilt))
    }

    pub(super) fn marks(&self) -> MutexGuard<'_, Marks> {
        self.marks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn counters(&self) -> Counters {
        Counters {
            tx_packets: self.tx_packets.load(Ordering::Relaxed),
            tx_bytes: self.tx_bytes.load(Ordering::Relaxed),
            rx_packets: self.rx_packets.load(Ordering::Relaxed),
            rx_bytes: self.rx_bytes.load(Ordering::Relaxed),
            tx_datagrams: self.counter.load(Ordering::Relaxed),
            rx_datagrams: self.rx_datagrams.load(Ordering::Relaxed),
            rx_relayed: self.rx_relayed.load(Ordering::Relaxed),
        }
    }

    /// Whether the key is close to its limit, so that a new session is due.
    pub fn needs_rekey(&self) -> bool {
        let limit = self.by_size(REKEY_AFTER_DATAGRAMS, REKEY_AFTER_LARGE);
        self.counter.load(Ordering::Relaxed) >= limit
    }

    #[cfg(test)]
    pub(super) fn skip_to(&self, counter: u64) {
        self.counter.store(counter, Ordering::Relaxed);
    }
}

/// Kinds below 16 carry inner packets, including kinds that this version does not know. Parity
/// only repeats them.
fn carries_packets(kind: u8) -> bool {
    kind < FrameKind::Control as u8 && kind != FrameKind::Parity as u8
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport")
            .field("peer", &self.peer)
            .field("local_index", &self.local_index)
            .field("remote_index", &self.remote_index)
            .field("cipher", &self.cipher)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::Random;
    use weft_model::wire::OVERHEAD;

    fn pair(cipher: Cipher) -> (Transport, Transport) {
        let keys = |send, receive| TransportKeys {
            cipher,
            send: Secret::new([send; 32]),
            receive: Secret::new([receive; 32]),
            esp: None,
        };
        (
            Transport::new(NodeId([2; 32]), 11, 22, &keys(1, 2)),
            Transport::new(NodeId([1; 32]), 22, 11, &keys(2, 1)),
        )
    }

    fn sealed(from: &Transport, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        from.seal(FrameKind::Packet, body, &mut out).unwrap();
        out
    }

    #[test]
    fn a_datagram_is_decrypted_once() {
        for cipher in [Cipher::Aes256Gcm, Cipher::ChaCha20Poly1305] {
            let (a, b) = pair(cipher);
            let datagram = sealed(&a, b"inner packet");
            assert_eq!(datagram.len(), OVERHEAD + 12);
            assert!(!datagram.windows(5).any(|part| part == b"inner"));
            let mut copy = datagram.clone();
            let (kind, body) = b.open(&mut copy).unwrap();
            assert_eq!((kind, &*body), (1, &b"inner packet"[..]));
            assert_eq!(b.open(&mut datagram.clone()), Err(DropReason::Replayed));
            assert_eq!(
                a.open(&mut datagram.clone()),
                Err(DropReason::UnknownSession)
            );
            let counters = b.counters();
            assert_eq!((counters.rx_packets, counters.rx_bytes), (1, 12));
            assert_eq!(a.counters().tx_bytes, 12);
        }
    }

    #[test]
    fn a_flipped_bit_anywhere_fails_and_does_no_harm() {
        let (a, b) = pair(Cipher::Aes256Gcm);
        let datagram = sealed(&a, b"x");
        for bit in 0..datagram.len() * 8 {
            let mut forged = datagram.clone();
            forged[bit / 8] ^= 1 << (bit % 8);
            assert!(b.open(&mut forged).is_err());
        }
        assert!(b.open(&mut datagram.clone()).is_ok());
    }

    #[test]
    fn datagrams_may_arrive_in_any_order_within_the_window() {
        let (a, b) = pair(Cipher::Aes256Gcm);
        let mut datagrams: Vec<_> = (0..9000).map(|_| sealed(&a, b"x")).collect();
        datagrams.reverse();
        let opened = datagrams
            .iter_mut()
            .map(|d| b.open(d).is_ok())
            .filter(|ok| *ok)
            .count();
        assert_eq!(opened, 8192);
    }

    #[test]
    fn a_million_replays_are_refused() {
        let (a, b) = pair(Cipher::Aes256Gcm);
        let datagrams: Vec<_> = (0..1000).map(|_| sealed(&a, b"x")).collect();
        for datagram in &datagrams {
            assert!(b.open(&mut datagram.clone()).is_ok());
        }
        let mut copy = Vec::new();
        for datagram in datagrams.iter().cycle().take(1_000_000) {
            copy.clone_from(datagram);
            assert_eq!(b.open(&mut copy), Err(DropReason::Replayed));
        }
        assert_eq!(b.counters().rx_packets, 1000);
    }

    #[test]
    fn threads_never_share_a_counter() {
        const THREADS: usize = 8;
        const EACH: usize = 1_250_000;
        let (a, _) = pair(Cipher::Aes256Gcm);
        // One bit for each counter.
        let used: Vec<AtomicU64> = std::iter::repeat_with(AtomicU64::default)
            .take(THREADS * EACH / 64)
            .collect();
        std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    let mut buf = [0; OVERHEAD];
                    for _ in 0..EACH {
                        let len = a.seal_in_place(&mut buf, 1).unwrap();
                        let counter = DataHeader::parse(&buf[..len]).unwrap().counter;
                        let (word, bit) = (counter as usize / 64, 1 << (counter % 64));
                        let before = used[word].fetch_or(bit, Ordering::Relaxed);
                        assert_eq!(before & bit, 0, "{counter} was used twice");
                    }
                });
            }
        });
    }

    #[test]
    fn an_exhausted_key_encrypts_nothing() {
        let (a, _) = pair(Cipher::Aes256Gcm);
        a.skip_to(REKEY_AFTER_DATAGRAMS);
        assert!(a.needs_rekey());
        a.skip_to(STOP_AFTER_DATAGRAMS - 1);
        let mut out = Vec::new();
        assert_eq!(a.seal(FrameKind::Packet, b"x", &mut out), Ok(()));
        let before = out.len();
        for _ in 0..3 {
            let result = a.seal(FrameKind::Packet, b"x", &mut out);
            assert_eq!(result, Err(SealError::Exhausted));
            assert_eq!(out.len(), before);
        }
    }

    #[test]
    fn long_datagrams_exhaust_a_key_sooner() {
        let (a, _) = pair(Cipher::Aes256Gcm);
        a.skip_to(STOP_AFTER_LARGE);
        assert!(!a.needs_rekey());
        let mut out = Vec::new();
        let result = a.seal(FrameKind::Packet, &[0; 3000], &mut out);
        assert_eq!(result, Err(SealError::Exhausted));
        assert!(a.needs_rekey());
    }

    #[test]
    fn a_buffer_without_room_is_refused() {
        let (a, _) = pair(Cipher::Aes256Gcm);
        assert_eq!(a.seal_in_place(&mut [0; 40], 9), Err(SealError::NoRoom));
        assert_eq!(a.seal_in_place(&mut [0; 40], 0), Err(SealError::NoRoom));
        assert_eq!(a.counters().tx_datagrams, 0);
    }

    #[test]
    fn random_datagrams_are_never_accepted() {
        let (_, b) = pair(Cipher::ChaCha20Poly1305);
        let mut random = Random::from_seed([4; 32]);
        for round in 0..100_000 {
            let mut datagram = vec![0; random.range(80) as usize];
            random.fill(&mut datagram);
            if round % 2 == 0 && datagram.len() >= DATA_HEADER {
                let header = DataHeader {
                    receiver: 22,
                    counter: random.u64(),
                };
                datagram[..DATA_HEADER].copy_from_slice(&header.to_bytes());
            }
            assert!(b.open(&mut datagram).is_err());
        }
        assert_eq!(b.counters(), Counters::default());
    }
}
