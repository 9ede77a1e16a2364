//! Sends parity for the datagrams to a peer, and rebuilds those that the peer's parity covers.
//!
//! Rebuilt packets arrive after later ones. The receiver holds nothing back, because TCP tolerates
//! reordering for longer than a block lasts, and other flows need not wait.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weft_core::session::transport::Transport;
use weft_model::Now;
use weft_model::repair::Protection;
use weft_model::wire::{DataHeader, FrameKind, OVERHEAD};

use crate::packet::parity::decoder::{Decoder, Invalid};
use crate::packet::parity::encoder::Encoder;
use crate::packet::run::Run;
use crate::path::route::Route;

/// Time without parity after which a peer's datagrams are not stored any more.
const STORE_FOR_MS: u64 = 30_000;

/// Both directions of the repair with one peer. Neither has memory while the link is clean.
#[derive(Default)]
pub(crate) struct Repair {
    encoder: Mutex<Option<Box<Encoder>>>,
    decoder: Mutex<Option<Box<Decoder>>>,
    /// Whether there is a decoder. It saves the lock for each datagram.
    is_storing: AtomicBool,
    last_parity_ms: AtomicU64,
}

impl fmt::Debug for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Repair").finish_non_exhaustive()
    }
}

impl Repair {
    /// Adds the datagrams of a run that was sent. Returns the parity of the blocks that they end.
    pub(crate) fn protect(
        &self,
        route: Route<'_>,
        protection: Protection,
        run: Run<'_>,
    ) -> Vec<Parity> {
        let now = Instant::now();
        let mut encoder = self.encoder.lock();
        let encoder = encoder.get_or_insert_with(|| Box::new(Encoder::new(now)));

        let mut all = Vec::new();
        let datagrams = run.bytes.chunks(run.stride);
        for datagram in datagrams.filter(|one| one.len() <= route.peer.mtu + OVERHEAD) {
            let Some(header) = DataHeader::parse(datagram) else {
                continue;
            };
            if !encoder.has_room_for(header) || encoder.due().is_some_and(|due| due <= now) {
                all.push(finish(encoder, now, route, protection));
            }
            encoder.add(header, datagram, now + protection.block_time);
        }
        all
    }

    /// Ends the open block if it is due.
    pub(crate) fn finish_due(
        &self,
        now: Instant,
        route: Route<'_>,
        protection: Protection,
    ) -> Option<Parity> {
        let mut encoder = self.encoder.lock();
        let encoder = encoder.as_mut()?;
        (encoder.due()? <= now).then(|| finish(encoder, now, route, protection))
    }

    /// When the open block must end.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.encoder.lock().as_ref()?.due()
    }

    pub(crate) fn stop_sending(&self) {
        *self.encoder.lock() = None;
    }

    pub(crate) fn is_storing(&self) -> bool {
        self.is_storing.load(Ordering::Relaxed)
    }

    /// See [`Decoder::store`].
    pub(crate) fn store(&self, now_ms: u64, datagram: &mut Vec<u8>) {
        let mut decoder = self.decoder.lock();
        if now_ms > self.last_parity_ms.load(Ordering::Relaxed) + STORE_FOR_MS {
            *decoder = None;
            self.is_storing.store(false, Ordering::Relaxed);
        } else if let Some(decoder) = decoder.as_mut() {
            decoder.store(datagram);
        }
    }

    /// See [`Decoder::add`].
    pub(crate) fn rebuild(
        &self,
        now_ms: u64,
        session: &Transport,
        body: &[u8],
    ) -> Result<Vec<Vec<u8>>, Invalid> {
        let now = Now(Duration::from_millis(now_ms));
        let mut decoder = self.decoder.lock();
        self.last_parity_ms.store(now_ms, Ordering::Relaxed);
        self.is_storing.store(true, Ordering::Relaxed);

        let decoder = decoder.get_or_insert_with(|| Box::new(Decoder::new(now)));
        decoder.add(now, session.local_index(), body, |counter| {
            session.has_opened(counter)
        })
    }
}

/// The sealed parity frames of one block.
#[derive(Default)]
pub(crate) struct Parity {
    bytes: Vec<u8>,
    stride: usize,
}

impl Parity {
    /// Divides the datagrams into runs within these limits.
    pub(crate) fn runs(&self, max_count: usize, max_bytes: usize) -> impl Iterator<Item = Run<'_>> {
        let stride = self.stride.max(1);
        let chunks = self
            .bytes
            .chunks(stride * max_count.min(max_bytes / stride));
        chunks.map(move |bytes| Run {
            bytes,
            stride,
            tos: 0,
        })
    }
}

fn finish(encoder: &mut Encoder, now: Instant, route: Route<'_>, protection: Protection) -> Parity {
    // Parity names counters of the session that it is sent in.
    let is_current = encoder.session() == route.transport.remote_index();
    let mut parity = Parity::default();
    encoder.finish(now, protection, route.peer.mtu, |body| {
        if is_current {
            parity.stride = body.len() + OVERHEAD;
            // A key that is used up is reported for the packets.
            let _ = route
                .transport
                .seal(FrameKind::Parity, body, &mut parity.bytes);
        }
    });
    parity
}

#[cfg(test)]
mod tests;
