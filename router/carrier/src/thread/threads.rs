//! The packet threads. They wait, call a [`Sender`] or a [`Reception`], and measure how long the
//! work took.

use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use weft_model::underlay::UnderlayAddr;

use crate::load::{Depth, DepthPolicy, Load};
use crate::packet::run::{Fill, Run, Sent};
use crate::path::batch::Wire;
use crate::path::route::Destination;
use crate::path::shared::{CarrierEvent, Shared};
use crate::path::trial::Trials;
use crate::socket::id::{Share, SocketId};
use crate::socket::readiness::{Readiness, Ready, Source};
use crate::socket::udp::{MAX_RUN, UdpPort};
use crate::socket::underlay::Underlay;
use crate::system::sys;
use crate::system::waker::Waker;
use crate::thread::priority::Priority;
use crate::thread::reception::Reception;
use crate::thread::sender::{Sender, millis_until};
use crate::thread::tap::Tap;
use crate::thread_mode::ThreadPolicy;

impl Wire for Underlay {
    fn max_run(&self, _: UnderlayAddr) -> usize {
        MAX_RUN
    }

    fn path_back(&self, arrival: UnderlayAddr) -> UnderlayAddr {
        Underlay::path_back(self, arrival)
    }

    fn send(&self, Destination { to, source }: Destination, run: Run<'_>) -> io::Result<Sent> {
        match to.ends() {
            Some(ends) => self.send_run(ends, source, run),
            None => self.streams.send(to.socket(), run),
        }
    }

    fn fill(&self, Destination { to, source }: Destination) -> Fill {
        // A TCP connection limits its own queue.
        to.ends()
            .map_or(Fill::Normal, |ends| self.fill_towards(ends, source))
    }

    fn take_congestion(&self, Destination { to, source }: Destination) -> bool {
        match to.ends() {
            Some(ends) => self.was_congested(ends, source),
            None => self.streams.take_congestion(to.socket()),
        }
    }
}

/// A thread that reads the main port's sockets, as seen by the first sender.
pub(crate) struct Receiver {
    pub(crate) share: Share,
    pub(crate) reception: Arc<Mutex<Reception>>,
    pub(crate) waker: Arc<Waker>,
}

/// The threads that sleep while the first sender does their work.
#[derive(Default)]
pub(crate) struct Helpers {
    pub(crate) receivers: Vec<Receiver>,
    /// Threads of the TAP's other queues.
    pub(crate) senders: Vec<Arc<Waker>>,
}

/// Moves packets from the TAP to the underlay, and in single-thread mode also back.
pub(crate) fn send_loop(
    shared: &Shared,
    tap: &Tap,
    underlay: &Underlay,
    helpers: &Helpers,
    readiness: &Readiness,
    waker: &Waker,
) {
    let mut sender = Sender::new(shared, tap, underlay);
    let mut trials = Trials::new(Instant::now());
    let mut policy = ThreadPolicy::new(Instant::now());
    let mut depths = DepthPolicy::default();
    let priority = Priority::of_this_thread();
    wait_for_table(shared, tap, waker);

    while !shared.stop.load(Ordering::Relaxed) {
        let timeout = timeout(&sender, &trials, policy.deadline(&shared.threads));
        let Ok(ready) = wait(shared, tap, readiness, waker, timeout) else {
            break;
        };

        let woke = Instant::now();
        let depth = if shared.threads.is_single() {
            depths.next()
        } else {
            Depth::Full
        };
        let received = receive_round(shared, tap, underlay, helpers, ready.sockets(), depth);
        // A full round always reads the first queue: in single-thread mode it may contain the reply
        // to a packet that just arrived.
        let first = (depth == Depth::Full || ready.has(Source::Tap(0))).then_some(0);
        let further = ready.queues().filter(|queue| *queue != 0);
        let round = sender.round(first.into_iter().chain(further), depth);

        let now = Instant::now();
        if trials.is_due_at(now) {
            trials.advance(now, &shared.table(), shared, underlay);
        }
        let Ok(sent) = round else {
            break;
        };

        let load = received.max(sent);
        depths.record(load);
        if let Some(single) = policy.check(&shared.threads, load, now - woke, now) {
            sender.drain();
            set_single(shared, helpers, single);
            priority.set_raised(single);
        }
    }

    sender.drain();
    set_single(shared, helpers, false);
    if !shared.stop.load(Ordering::Relaxed) {
        shared.report(CarrierEvent::TapLost);
    }
}

fn set_single(shared: &Shared, helpers: &Helpers, single: bool) {
    shared.threads.set_single(single);
    let receivers = helpers.receivers.iter().map(|receiver| &receiver.waker);
    for waker in receivers.chain(&helpers.senders) {
        waker.wake();
    }
}

/// Moves packets from one of the TAP's other queues to the underlay. Sleeps in single-thread mode.
pub(crate) fn send_further(
    shared: &Shared,
    tap: &Tap,
    queue_number: usize,
    underlay: &Underlay,
    waker: &Waker,
) {
    let mut sender = Sender::new(shared, tap, underlay);
    wait_for_table(shared, tap, waker);

    while !shared.stop.load(Ordering::Relaxed) {
        let timeout = sender.timeout().unwrap_or(-1);
        let own = (!shared.threads.is_single()).then(|| tap.queue(queue_number));
        let Ok([readable, woken]) = sys::wait_any([own, Some(waker.as_fd())], timeout) else {
            return;
        };
        if woken {
            waker.reset();
        }

        let woke = Instant::now();
        // If the TAP is gone, the first sender reports it.
        let Ok(load) = sender.round(readable.then_some(queue_number), Depth::Full) else {
            return;
        };
        shared.threads.add_work(load.weigh(woke.elapsed()));
    }

    sender.drain();
}

/// Waits for work for the first sender: on the TAP, and in single-thread mode also on the sockets.
fn wait(
    shared: &Shared,
    tap: &Tap,
    readiness: &Readiness,
    waker: &Waker,
    timeout: i32,
) -> io::Result<Ready> {
    let (ready, woken) = if shared.threads.is_single() {
        let ready = readiness.wait(timeout)?;
        let woken = ready.has(Source::Waker);
        (ready, woken)
    } else {
        let [_, woken] = sys::wait_readable([tap.queue(0), waker.as_fd()], timeout)?;
        (Ready::nothing(), woken)
    };

    if woken {
        waker.reset();
    }
    Ok(ready)
}

/// Reads one batch from each readable socket, in place of the receivers.
fn receive_round(
    shared: &Shared,
    tap: &Tap,
    underlay: &Underlay,
    helpers: &Helpers,
    sockets: impl Iterator<Item = SocketId>,
    depth: Depth,
) -> Load {
    let mut load = Load::Light;
    for id in sockets {
        let mut receivers = helpers.receivers.iter();
        let receiver = receivers.find(|receiver| receiver.share.has(id));
        // The socket may have been closed since it became readable.
        if let Some(receiver) = receiver
            && let Some(socket) = underlay.socket_by_id(id)
        {
            let taken = take_batch(shared, tap, underlay, &socket, &receiver.reception, depth);
            load = load.max(taken);
        }
    }
    load
}

/// Reads one batch. The lock is only held that long, because another thread may wait for it.
fn take_batch(
    shared: &Shared,
    tap: &Tap,
    underlay: &Underlay,
    socket: &UdpPort,
    reception: &Mutex<Reception>,
    depth: Depth,
) -> Load {
    let mut reception = reception.lock().unwrap_or_else(PoisonError::into_inner);
    reception.take_batch(shared, tap, underlay, socket, depth)
}

/// Returns the milliseconds until there is work even if nothing arrives, or -1 for never.
fn timeout(sender: &Sender<'_>, trials: &Trials, decision: Option<Instant>) -> i32 {
    let deadlines = trials
        .deadline()
        .into_iter()
        .chain(decision)
        .map(millis_until);
    sender
        .timeout()
        .into_iter()
        .chain(deadlines)
        .min()
        .unwrap_or(-1)
}

/// Waits for the first peer table, without which frames can't be assigned to peers. Packets wait in
/// the TAP's queue.
fn wait_for_table(shared: &Shared, tap: &Tap, waker: &Waker) {
    while !shared.has_table.load(Ordering::Acquire) && !shared.stop.load(Ordering::Relaxed) {
        match sys::wait_woken(waker.as_fd(), tap.queue(0)) {
            Ok([_, false]) => waker.reset(),
            // The TAP is gone. The next read reports it.
            _ => return,
        }
    }
}

/// Moves packets from some of the main port's sockets to the TAP. Sleeps in single-thread mode.
pub(crate) fn receive_loop(
    shared: &Shared,
    tap: &Tap,
    underlay: &Underlay,
    reception: &Mutex<Reception>,
    readiness: &Readiness,
    waker: &Waker,
) {
    while !shared.stop.load(Ordering::Relaxed) {
        if shared.threads.is_single() {
            if sys::wait_readable([waker.as_fd()], -1).is_err() {
                return;
            }
            waker.reset();
            continue;
        }

        let Ok(ready) = readiness.wait(-1) else {
            return;
        };
        if ready.has(Source::Waker) {
            waker.reset();
        }

        let woke = Instant::now();
        let mut load = Load::Light;
        for id in ready.sockets() {
            // The socket may have been closed since it became readable.
            if let Some(socket) = underlay.socket_by_id(id) {
                let taken = take_batch(shared, tap, underlay, &socket, reception, Depth::Full);
                load = load.max(taken);
            }
        }
        shared.threads.add_work(load.weigh(woke.elapsed()));
    }
}

/// Moves packets from an additional source port to the TAP. Few packets arrive there.
pub(crate) fn receive_further(
    shared: &Shared,
    tap: &Tap,
    underlay: &Underlay,
    socket: &UdpPort,
    reception: &Mutex<Reception>,
    waker: &Waker,
) {
    while !shared.stop.load(Ordering::Relaxed) {
        let Ok([readable, woken]) = sys::wait_readable([socket.as_fd(), waker.as_fd()], -1) else {
            return;
        };

        if woken {
            waker.reset();
        }
        if readable {
            take_batch(shared, tap, underlay, socket, reception, Depth::Full);
        }
    }
}
