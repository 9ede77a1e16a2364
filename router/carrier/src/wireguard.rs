//! The gateway for WireGuard devices. Each device has a TAP in weft's network namespace, with the
//! name and addresses that a container's interface would have. So routes, policies and limits treat
//! it as one.

#[cfg(any(test, feature = "measure"))]
pub mod fuzz;
mod sessions;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use parking_lot::Mutex;
use weft_model::underlay::UdpEnds;
use weft_model::{EndpointId, Secret};

use self::sessions::Sessions;
pub use self::sessions::{Device, DeviceState};
use self::worker::{Ports, Worker};
use crate::socket::udp::UdpPort;
use crate::system::sys;
use crate::thread::tap;

const TICK: Duration = Duration::from_secs(1);
/// Lower tokens are sockets, and higher ones TAPs.
const STOP: usize = 2;

/// Dropping it closes the port and removes all TAPs.
pub struct Gateway {
    worker: Arc<Mutex<Worker>>,
    registry: Registry,
    stop: Waker,
    thread: Option<JoinHandle<()>>,
}

impl Gateway {
    /// Opens the port in the calling thread's namespace.
    pub fn start(secret: &Secret<32>, port: u16) -> io::Result<Self> {
        let mut ports = vec![UdpPort::bind((Ipv4Addr::UNSPECIFIED, port).into(), None)?];
        match UdpPort::bind((Ipv6Addr::UNSPECIFIED, port).into(), None) {
            Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {}
            other => ports.push(other?),
        }

        let poll = Poll::new()?;
        for (index, port) in ports.iter().enumerate() {
            // Devices have the least MTU that IPv6 allows, and their links may carry less than
            // that with WireGuard's headers.
            port.allow_fragments()?;
            poll.registry().register(
                &mut SourceFd(&port.as_fd().as_raw_fd()),
                Token(index),
                Interest::READABLE,
            )?;
        }

        let worker = Arc::new(Mutex::new(Worker::new(Ports(ports), Sessions::new(secret))));
        let registry = poll.registry().try_clone()?;
        let stop = Waker::new(poll.registry(), Token(STOP))?;
        let thread = {
            let worker = worker.clone();
            std::thread::Builder::new()
                .name("weft-wireguard".to_owned())
                .spawn(move || run(poll, &worker))?
        };

        Ok(Self {
            worker,
            registry,
            stop,
            thread: Some(thread),
        })
    }

    /// Adds a device, with its TAP in the calling thread's namespace. `path` is the device's
    /// address before a restart.
    pub fn add(&self, device: Device, interface: &str, path: Option<UdpEnds>) -> io::Result<()> {
        let tap = tap::create_for_device(interface)?;
        let Worker {
            ports,
            sessions,
            taps,
            ..
        } = &mut *self.worker.lock();

        let number = sessions.add(device, path, ports.sender());
        let token = Token(STOP + 1 + number as usize);
        let registered =
            self.registry
                .register(&mut SourceFd(&tap.as_raw_fd()), token, Interest::READABLE);
        if let Err(error) = registered {
            sessions.remove(number);
            return Err(error);
        }

        taps.insert(number, (device, tap));
        Ok(())
    }

    /// Removes devices that are not in `wanted`, or whose TAP another program has deleted. The keys
    /// of `wanted` are the names of the TAPs.
    pub fn retain(&self, wanted: &BTreeMap<String, Device>) {
        let mut worker = self.worker.lock();
        let (taps, removed): (_, BTreeMap<_, _>) = std::mem::take(&mut worker.taps)
            .into_iter()
            .partition(|(_, (device, tap))| {
                wanted.iter().any(|(name, other)| {
                    other == device && sys::tap_kind(tap.as_fd(), name).is_some()
                })
            });
        worker.taps = taps;
        for number in removed.keys() {
            worker.sessions.remove(*number);
        }

        // Closing a TAP takes the kernel a while, in which the other devices must not wait.
        drop(worker);
    }

    /// Keeps the TAPs when the gateway is dropped, so that the next one adopts them with their
    /// routes. The kernel needs about 50 ms to remove each.
    pub fn keep_interfaces(&self) {
        for (_, tap) in self.worker.lock().taps.values() {
            // The next gateway creates a missing one.
            let _ = sys::set_persistent(tap.as_fd(), true);
        }
    }

    pub fn states(&self) -> BTreeMap<EndpointId, DeviceState> {
        self.worker.lock().sessions.states()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let woken = self.stop.wake();
        if woken.is_ok()
            && let Some(thread) = self.thread.take()
        {
            let _ = thread.join();
        }
    }
}

fn run(mut poll: Poll, worker: &Mutex<Worker>) {
    let mut events = Events::with_capacity(64);
    let mut readable = BTreeSet::new();
    let mut next_tick = Instant::now();
    loop {
        let timeout = if readable.is_empty() {
            next_tick.saturating_duration_since(Instant::now())
        } else {
            Duration::ZERO
        };
        // Only a signal makes this fail.
        let _ = poll.poll(&mut events, Some(timeout));
        readable.extend(events.iter().map(|event| event.token().0));
        if readable.contains(&STOP) {
            return;
        }

        let worker = &mut *worker.lock();
        if next_tick <= Instant::now() {
            worker.sessions.tick(worker.ports.sender());
            next_tick = Instant::now() + TICK;
        }

        // Reads one batch from each source. Events are edge-triggered, so a source stays in the set
        // until it is empty.
        readable.retain(|token| match token.checked_sub(STOP + 1) {
            Some(number) => worker.read_tap(number as u32),
            None => worker.read_port(*token),
        });
    }
}
