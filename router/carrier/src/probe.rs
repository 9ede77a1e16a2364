//! Probes for the `vxlan` carrier: plain frames with their own EtherType, which show whether VXLAN
//! works between two hosts. The reply is sent through the encrypted session, so a forged probe
//! achieves nothing.
//!
//! ```text
//! | destination MAC (6) | source MAC (6) | EtherType (2) | "weft" (4) | nonce (8) | zeroes ... |
//! ```

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use nix::sched::{CloneFlags, setns};
use weft_model::layout::VXLAN_PROBE;

use crate::path::limit::ProbeGate;
use crate::system::sys;
use crate::system::waker::Waker;

const MARK: &[u8; 4] = b"weft";
const ETHERNET: usize = 14;
/// Minimum length in bytes, with the Ethernet header. Ethernet requires more than the header, mark
/// and nonce need.
const MIN_LENGTH: usize = 60;
/// Nothing after the nonce is read.
const BUFFER: usize = ETHERNET + 4 + 8;

/// Sends and receives probes. Dropping it ends its thread.
#[derive(Debug)]
pub struct VxlanProbes {
    socket: Arc<File>,
    stop: Arc<AtomicBool>,
    waker: Arc<Waker>,
    thread: Option<JoinHandle<()>>,
}

impl VxlanProbes {
    /// Opens a socket on the device with this index in the namespace `netns`. `on_event` receives
    /// the sender's MAC, which may be forged, and the nonce. It is called at most a thousand times
    /// a second and must not block.
    pub fn start(
        netns: &OwnedFd,
        device: u32,
        on_event: impl Fn([u8; 6], u64) + Send + 'static,
    ) -> io::Result<Self> {
        let socket = Arc::new(File::from(open(netns, device)?));
        let stop = Arc::new(AtomicBool::new(false));
        let waker = Arc::new(Waker::new()?);

        let thread = {
            let socket = socket.clone();
            let stop = stop.clone();
            let waker = waker.clone();
            std::thread::Builder::new()
                .name("weft-probes".to_owned())
                .spawn(move || listen(&socket, &stop, &waker, &on_event))?
        };

        Ok(Self {
            socket,
            stop,
            waker,
            thread: Some(thread),
        })
    }

    /// Sends a probe of `length` bytes, including the Ethernet header.
    pub fn send(&self, to: [u8; 6], from: [u8; 6], nonce: u64, length: usize) -> io::Result<()> {
        let length = length.max(MIN_LENGTH);
        let mut frame = Vec::with_capacity(length);
        frame.extend_from_slice(&to);
        frame.extend_from_slice(&from);
        frame.extend_from_slice(&VXLAN_PROBE.to_be_bytes());
        frame.extend_from_slice(MARK);
        frame.extend_from_slice(&nonce.to_be_bytes());
        frame.resize(length, 0);

        (&*self.socket).write_all(&frame)
    }
}

impl Drop for VxlanProbes {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.waker.wake();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Opens the socket on a separate thread, which enters the namespace instead of the caller.
fn open(netns: &OwnedFd, device: u32) -> io::Result<OwnedFd> {
    std::thread::scope(|scope| {
        let inside = scope.spawn(|| {
            setns(netns, CloneFlags::CLONE_NEWNET)?;
            sys::packet_socket(VXLAN_PROBE, device)
        });
        match inside.join() {
            Ok(socket) => socket,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}

fn listen(socket: &File, stop: &AtomicBool, waker: &Waker, on_event: &impl Fn([u8; 6], u64)) {
    let mut gate = ProbeGate::new();
    let mut buffer = [0; BUFFER];
    while !stop.load(Ordering::Relaxed) {
        if sys::wait_readable([socket.as_fd(), waker.as_fd()], -1).is_err() {
            return;
        }

        // A longer frame is truncated. When the device goes down, one read fails and then nothing
        // more arrives.
        while let Ok(length) = (&*socket).read(&mut buffer) {
            if let Some((from, nonce)) = parse(&buffer[..length])
                && gate.admits()
            {
                on_event(from, nonce);
            }
        }
    }
}

fn parse(frame: &[u8]) -> Option<([u8; 6], u64)> {
    let from = *frame.get(6..12)?.first_chunk()?;
    let (kind, body) = frame.get(12..)?.split_first_chunk()?;
    let (mark, rest) = body.split_first_chunk()?;
    let is_probe = *kind == VXLAN_PROBE.to_be_bytes() && mark == MARK;
    is_probe.then_some((from, u64::from_be_bytes(*rest.first_chunk()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_probes_are_accepted() {
        let mut frame = [[1; 6], [2; 6]].concat();
        frame.extend_from_slice(&VXLAN_PROBE.to_be_bytes());
        frame.extend_from_slice(b"weft");
        frame.extend_from_slice(&7u64.to_be_bytes());
        assert_eq!(parse(&frame), Some(([2; 6], 7)));
        for cut in 0..frame.len() {
            assert_eq!(parse(&frame[..cut]), None, "{cut}");
        }
        for at in 12..18 {
            let mut other = frame.clone();
            other[at] ^= 1;
            assert_eq!(parse(&other), None, "{at}");
        }
    }
}
