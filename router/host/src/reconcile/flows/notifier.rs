//! The thread that makes sure that both ends learn of an ended connection. It reads the sockets of
//! all containers and waits for answers, which the thread that reconciles the kernel must not do.
//!
//! ```text
//! an endpoint ends --> find the local ends --> grace --> address unused: reset until confirmed
//!                                                   \--> address in use again: probe
//! a flow is deleted --> probe its local ends; if the server's host is down, reset the server later
//! a host returns --> find the local ends --> probe
//! ```
//!
//! An endpoint has ended when it leaves the view, changes its address, is stopped, or becomes a
//! spare copy (`departures.rs`).
//! Each host then searches its own side for established TCP connections with
//! that address: in the sockets of its containers and of the host, and in connection tracking
//! (`local_ends.rs`). So it needs nothing from the ended container, whose namespace may be gone.
//! Endpoints that end during a search, or during the pause after it, share the next search. The
//! pause lasts twenty times as long as the search, and at most 2 s.
//!
//! A second later, the host sends each end that it has found a segment outside the window. The
//! answer reveals the sequence number. If the address is still unused, the host resets the end, and
//! repeats this until the end confirms it (`kernel/src/linux/container/half_open.rs`). These
//! segments bypass the policies of weft's namespace. If the address is in use again, the answer
//! travels there as usual, and the new endpoint resets only the connections that it does not know.
//! The same goes for the address that a stopped container keeps: the container can run again before
//! other hosts learn that. The answer of a server outside would not arrive, so the old client's
//! host resets it in any case.
//!
//! The machines of an ended LAN are found in connection tracking, by their subnet and the gateway
//! that they came through. Outside targets are different, because their connections can continue
//! through another gateway (`host/src/reconcile/external_rules.rs`).

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tracing::warn;
use weft_kernel::{Host, TcpEnd, TcpLink, WeftNetns};
use weft_model::host::Tracked;
use weft_model::view::View;

use super::departures::{Departures, Survivors};
use super::half_open::HalfOpenQueue;
use super::local_ends::{Sources, is_established};
use super::probes::{Repeats, probe, to_probe};
use super::returns::Returns;
use crate::core_thread::Core;
use crate::reconcile::namespaces::SharedNamespaces;

const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(500);
/// Pause after a search, as a multiple of its duration. In a large cluster, endpoints end all the
/// time, and those that end during the pause share the next search.
const SEARCH_PAUSE_FACTOR: u32 = 20;
const MAX_SEARCH_PAUSE: Duration = Duration::from_secs(2);

/// Handle to the thread, which ends when the handle is dropped. The channel holds only the updates
/// that arrive during one attempt.
pub(super) struct Notifier(Sender<Update>);

enum Update {
    View(Arc<View>, Vec<Tracked>),
    Containers(SharedNamespaces, Departures),
}

impl Notifier {
    /// `stored` is the first view, so that endpoints that ended while no daemon ran are noticed.
    pub(super) fn start(
        netns: Arc<WeftNetns>,
        host: Arc<Host>,
        core: &Core,
        stored: Arc<View>,
    ) -> io::Result<Self> {
        let worker = Worker {
            netns,
            host,
            containers: None,
            view: stored,
            latest: core.watch(),
            departures: Departures::default(),
            next_search: Instant::now(),
            survivors: Survivors::default(),
            half_open: HalfOpenQueue::default(),
            returns: Returns::default(),
            repeats: Repeats::default(),
        };

        let (sender, updates) = channel();
        std::thread::Builder::new()
            .name("weft-resets".to_owned())
            .spawn(move || worker.run(&updates))?;
        Ok(Self(sender))
    }

    /// Reports the view whose rules are in force, and the flows that were deleted because of it.
    pub(super) fn update(&self, view: &Arc<View>, ended: Vec<Tracked>) {
        let _ = self.0.send(Update::View(view.clone(), ended));
    }

    pub(super) fn on_containers(&self, containers: SharedNamespaces, departures: Departures) {
        let _ = self.0.send(Update::Containers(containers, departures));
    }
}

struct Worker {
    netns: Arc<WeftNetns>,
    host: Arc<Host>,
    containers: SharedNamespaces,
    /// The view whose rules are in force.
    view: Arc<View>,
    latest: watch::Receiver<Option<Arc<View>>>,
    departures: Departures,
    next_search: Instant,
    survivors: Survivors,
    half_open: HalfOpenQueue,
    returns: Returns,
    repeats: Repeats,
}

impl Worker {
    fn run(mut self, updates: &Receiver<Update>) {
        let mut pause = Duration::MAX;
        loop {
            let first = updates.recv_timeout(pause);
            if matches!(first, Err(RecvTimeoutError::Disconnected)) {
                return;
            }
            for update in first.into_iter().chain(updates.try_iter()) {
                self.handle(update);
            }

            self.search_for_survivors();
            self.notify_survivors();
            probe(&self.netns, &self.repeats.take_due(Instant::now()));
            self.probe_after_returns();
            pause = self.reset_batch().unwrap_or_else(|| self.time_to_next());
        }
    }

    fn handle(&mut self, update: Update) {
        match update {
            Update::View(view, ended) => {
                let now = Instant::now();
                if !Arc::ptr_eq(&self.view, &view) {
                    self.departures
                        .merge(Departures::between(&self.view, &view));
                }

                // Connections that one end has begun to close get no repeats.
                let established = ended.iter().filter(|flow| is_established(flow));
                self.repeats.add(&to_probe(&view, established), now);
                self.half_open.add(&view, &ended);
                self.returns.observe(&view.members, now);
                self.view = view;
            }
            Update::Containers(containers, departures) => {
                self.containers = containers;
                self.departures.merge(departures);
            }
        }
    }

    fn search_for_survivors(&mut self) {
        let begun = Instant::now();
        if self.departures.is_empty() || begun < self.next_search {
            return;
        }

        let Some(found) = self.search(&self.departures) else {
            self.next_search = Instant::now() + MAX_SEARCH_PAUSE;
            return;
        };

        let now = Instant::now();
        self.survivors.add(found, &self.departures.deleted, now);
        self.departures = Departures::default();
        self.next_search = now + ((now - begun) * SEARCH_PAUSE_FACTOR).min(MAX_SEARCH_PAUSE);
    }

    /// Returns `None` if the connections can't be read now.
    fn search(&self, departures: &Departures) -> Option<Vec<(TcpEnd, Ipv4Addr)>> {
        let containers = self.containers.as_ref()?.upgrade()?;
        let sources = Sources {
            netns: &self.netns,
            host: &self.host,
            containers: &*containers,
        };
        sources
            .connected_with(&self.view, departures)
            .inspect_err(|error| warn!(%error, "can't search for broken connections"))
            .ok()
    }

    fn notify_survivors(&mut self) {
        // The rules may lag behind, and an address that is in use again must not look unused.
        let latest = self.latest.borrow().clone();
        let now = Instant::now();
        let notices = self
            .survivors
            .take_due(latest.as_ref().unwrap_or(&self.view), now);

        self.half_open.add_local(&self.view, &notices.reset);
        probe(&self.netns, &notices.probe);
        self.repeats.add(&notices.probe, now);
    }

    /// Makes containers send one segment on each connection with hosts that were down. The other
    /// end resets a connection that it no longer has: its host may have rebooted, or may have ended
    /// the connection without notifying this end.
    fn probe_after_returns(&mut self) {
        let hosts = self.returns.take_due(Instant::now());
        if hosts.is_empty() {
            return;
        }

        let endpoints = self.view.endpoints.iter();
        let addresses = endpoints.filter(|e| hosts.contains(&e.node)).map(|e| e.ip);
        let mut absent = Departures::default();
        absent.add(addresses, Vec::new());
        let found = self.search(&absent).unwrap_or_default();
        // Most of these connections work, and a firewall outside may not expect a second handshake.
        let ends = found.into_iter().map(|(end, _)| end);
        let ends: Vec<TcpEnd> = ends
            .filter(|end| matches!(end.link, TcpLink::Veth(..)))
            .collect();
        probe(&self.netns, &ends);
    }

    /// Returns the pause before the next batch, or `None` if no end waits for a reset.
    fn reset_batch(&mut self) -> Option<Duration> {
        let batch = self.half_open.next_batch(&self.view);
        if batch.is_empty() {
            return None;
        }

        match self.netns.reset_half_open(&batch) {
            Ok(unconfirmed) => {
                let confirmed = batch.iter().filter(|end| !unconfirmed.contains(end));
                self.half_open.confirm(confirmed);
                Some(Duration::ZERO)
            }
            Err(error) => {
                warn!(%error, "can't reset broken connections; trying again");
                Some(PAUSE_AFTER_ERROR)
            }
        }
    }

    fn time_to_next(&self) -> Duration {
        let now = Instant::now();
        let search = self.next_search.saturating_duration_since(now);
        let timers = [
            (!self.departures.is_empty()).then_some(search),
            self.survivors.time_to_next(now),
            self.returns.time_to_next(now),
            self.repeats.time_to_next(now),
        ];
        timers.into_iter().flatten().min().unwrap_or(Duration::MAX)
    }
}
