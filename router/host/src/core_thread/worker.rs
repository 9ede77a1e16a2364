//! Main loop of the core thread.
//!
//! * The carrier knows a session before the node's packets for it are sent.
//! * The view is published before the replies and notices that depend on it.
//! * The node learns of each batch on disk exactly once, and in order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{error, info, warn};
use weft_carrier::{Carrier, CarrierEvent, PeerEntry, PeerTable, VxlanProbes};
use weft_core::carriers::Devices;
use weft_core::crypto::Random;
use weft_core::node::{CommandError, Input, Node, Output, Reply};
use weft_core::vm::VmGeneration;
use weft_model::control::Warning;
use weft_model::underlay::UdpEnds;
use weft_model::view::View;
use weft_model::warning::{ClusterWarning, Named};
use weft_model::{Now, WallMicros};

use super::clock::Clock;
use super::{Mark, Message, Notice, QUEUE};
use crate::store::disk::Disk;
use crate::system::deadlines::Deadline;
use crate::system::priority::prefer_this_thread;
use crate::warning::to_warning;

/// Number of messages that are handled before timers. Reading the sockets first prevents a late
/// wake-up of this thread from looking like silence of all peers.
const MAX_MESSAGES: usize = 1024;
/// Number of warnings that are kept.
const MAX_WARNINGS: usize = 32;
/// Interval for checking the wall clock and the paths' MTU.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(2);

/// Difference from which on a change of the wall clock counts as a jump.
const JUMP: Duration = Duration::from_secs(5);

/// Readings of the monotonic clock and the wall clock at one moment.
#[derive(Clone, Copy)]
struct Readings {
    now: Now,
    wall: WallMicros,
}

/// Returns by how much the wall clock deviates from the monotonic clock, if it jumped.
fn jump(last: Readings, present: Readings) -> Option<Duration> {
    let passed = u64::try_from(present.now.since(last.now).as_micros()).unwrap_or(u64::MAX);
    let expected = last.wall.0.saturating_add(passed);
    let jump = Duration::from_micros(present.wall.0.abs_diff(expected));
    (jump > JUMP).then_some(jump)
}

/// Channels to the rest of the daemon.
pub(super) struct Outlets {
    pub(crate) notices: mpsc::UnboundedSender<Notice>,
    pub(crate) view: watch::Sender<Option<Arc<View>>>,
    /// `None` once it is filled.
    pub(crate) first_view: Option<Arc<Mutex<Option<Arc<View>>>>>,
    pub(crate) warnings: Arc<Mutex<Vec<ClusterWarning>>>,
}

/// The node and its environment.
pub(super) struct Worker {
    node: Node,
    clock: Clock,
    disk: Arc<Disk>,
    carrier: Arc<Carrier>,
    outlets: Outlets,
    /// The view has changed since it was last published.
    view_changed: bool,
    /// Earliest time for a view that no reply or notice depends on.
    next_view: Now,
    replies: BTreeMap<u64, oneshot::Sender<Result<Reply, CommandError>>>,
    next_reply: u64,
    /// Wait for the end of the loop's iteration, so that they share one view.
    due_notices: Vec<Notice>,
    due_replies: Vec<(u64, Result<Reply, CommandError>)>,
    /// Last readings of both clocks.
    clocks: Readings,
    /// Generation of the virtual machine in which the session keys were created.
    vm: VmGeneration,
    mark: Arc<Mark>,
    /// Batches up to this number are known to be on disk.
    acknowledged: u64,
    /// The node was last told that the disk refuses writes.
    disk_refuses: bool,
    probes: Devices<Arc<VxlanProbes>>,
    /// Sessions whose path the kernel was asked about since the last housekeeping, by their local
    /// index.
    measured: BTreeSet<(u32, UdpEnds)>,
    /// Warnings for objects that were created twice, with the object's state at that time.
    created_twice: Vec<(ClusterWarning, Option<String>)>,
}

/// State of an object that was created twice, or `None` if it is gone.
fn object_state(view: &View, warning: &ClusterWarning) -> Option<String> {
    let ClusterWarning::CreatedTwice { object, .. } = warning else {
        return None;
    };
    match object {
        Named::Service(name) => view.service(name.as_str()).map(|s| format!("{s:?}")),
        Named::Name(name) => {
            let mut found = view
                .names
                .iter()
                .filter(|bound| bound.name == *name)
                .peekable();
            found.peek()?;
            Some(format!("{:?}", found.collect::<Vec<_>>()))
        }
        Named::Network(name) => {
            let found = view.network(name.as_str());
            found.map(|network| format!("{network:?}"))
        }
        Named::Rule(rule) => {
            // The two rules differ only in having - for _, and either can be in force.
            let plain = |text: &str| text.replace('_', "-");
            let mut rules = view.rules.iter().map(|rule| rule.shown().to_string());
            rules.find(|other| plain(other) == plain(rule))
        }
    }
}

impl Worker {
    pub(super) fn new(
        node: Node,
        clock: Clock,
        vm: VmGeneration,
        disk: Arc<Disk>,
        mark: Arc<Mark>,
        carrier: Arc<Carrier>,
        outlets: Outlets,
    ) -> Self {
        Self {
            node,
            clock,
            disk,
            carrier,
            outlets,
            view_changed: false,
            next_view: Now::default(),
            replies: BTreeMap::new(),
            next_reply: 0,
            due_notices: Vec::new(),
            due_replies: Vec::new(),
            clocks: Readings {
                now: clock.now(),
                wall: Clock::wall(),
            },
            vm,
            mark,
            acknowledged: 0,
            disk_refuses: false,
            probes: Devices::default(),
            measured: BTreeSet::new(),
            created_twice: Vec::new(),
        }
    }

    pub(super) fn run(mut self, messages: &Receiver<Message>) {
        prefer_this_thread();
        let mut housekeeping = Now::default();
        let mut out = Vec::new();
        self.node.start(self.clock.now(), Clock::wall(), &mut out);
        self.perform(&mut out);

        let progress = Deadline::of_loop("cluster");
        loop {
            progress.renew(HOUSEKEEPING_INTERVAL);
            if self.clock.now() >= self.next_view {
                self.publish_view();
            }

            let now = self.clock.now();
            self.notice_copy(&mut out);
            self.notice_jump(now, Clock::wall(), &mut out);
            if now >= housekeeping {
                housekeeping = now.plus(HOUSEKEEPING_INTERVAL);
                self.keep_house(now, &mut out);
            }
            self.deliver();

            let view_due = self.view_changed.then_some(self.next_view);
            let deadlines = self.node.deadline().into_iter().chain(view_due);
            let wake = deadlines.fold(housekeeping, Now::min);
            match messages.recv_timeout(wake.since(now)) {
                Ok(first) => {
                    let waiting = std::iter::once(first).chain(messages.try_iter());
                    self.handle_all(waiting.take(MAX_MESSAGES), &mut out);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if self.mark.ends.load(Ordering::Acquire) {
                // The limit ends the thread even if messages keep arriving.
                self.handle_all(messages.try_iter().take(QUEUE), &mut out);
                return self.deliver();
            }

            self.acknowledge(&mut out);
            self.node.expire(self.clock.now(), &mut out);
            self.perform(&mut out);
        }
    }

    /// Tells the node which batches are on disk now, and whether the disk accepts writes.
    fn acknowledge(&mut self, out: &mut Vec<Output>) {
        if self.disk.lags() {
            self.node.handle(self.clock.now(), Input::DiskLags, out);
            self.perform(out);
        }

        // The disk thread can't report a write that hangs.
        let has_changed = self.mark.refusal_changed.swap(false, Ordering::AcqRel);
        let refusal = self.disk.refusal();
        if has_changed || refusal.is_some() != self.disk_refuses {
            self.disk_refuses = refusal.is_some();
            match refusal.map(|cause| cause.to_string()) {
                // A node can't become a member without a working disk.
                Some(why) if self.node.cluster().is_none() => self.fatal(why),
                refusal => {
                    let input = Input::DiskRefuses(refusal);
                    self.node.handle(self.clock.now(), input, out);
                    self.perform(out);
                }
            }
        }

        while self.acknowledged < self.mark.highest.load(Ordering::Acquire) {
            self.acknowledged += 1;
            let input = Input::Persisted(self.acknowledged);
            self.node.handle(self.clock.now(), input, out);
            self.perform(out);
        }
    }

    fn handle_all(&mut self, messages: impl Iterator<Item = Message>, out: &mut Vec<Output>) {
        for message in messages {
            self.notice_copy(out);
            self.handle(message, out);
            self.perform(out);
        }
    }

    fn handle(&mut self, message: Message, out: &mut Vec<Output>) {
        let now = self.clock.now();
        match message {
            Message::Carrier(event) => self.handle_carrier(now, event, out),
            // `run` checks the mark in each iteration.
            Message::Mark => {}
            Message::Command(command, answer) => {
                self.next_reply += 1;
                self.replies.insert(self.next_reply, answer);
                self.node
                    .handle(now, Input::Command(self.next_reply, command), out);
            }
            Message::PublishChecked(request, owner) => {
                self.node
                    .handle(now, Input::PublishChecked { request, owner }, out);
            }
            Message::InForce(request, refusal) => {
                self.node
                    .handle(now, Input::InForce { request, refusal }, out);
            }
            Message::Seen(request, answer) => {
                self.node
                    .handle(now, Input::Queried { request, answer }, out)
            }
            Message::HostAddrs(host, underlay) => {
                self.node
                    .handle(now, Input::HostAddrs { host, underlay }, out)
            }
            Message::MachineName(name) => self.node.handle(now, Input::MachineName(name), out),
            Message::Found(peer, at) => self.node.handle(now, Input::Found { peer, at }, out),
            Message::Seek(links) => self.node.handle(now, Input::Seek(links), out),
            Message::Probe(peer) => self.node.handle(now, Input::Probe(peer), out),
            Message::Vxlan(devices) => {
                let input = Input::VxlanDevices(devices.states());
                self.probes = devices;
                self.node.handle(now, input, out);
            }
            Message::KernelTraffic {
                peer,
                packets,
                bytes,
            } => {
                let input = Input::KernelTraffic {
                    peer,
                    packets,
                    bytes,
                };
                self.node.handle(now, input, out);
            }
            Message::Esp(state) => self.node.handle(now, Input::Esp(state), out),
            Message::EspPort(peer, from) => {
                self.node.handle(now, Input::EspPort { peer, from }, out);
            }
            Message::VxlanProbe(from, nonce) => {
                self.node
                    .handle(now, Input::VxlanProbe { from, nonce }, out);
            }
            Message::Peers(answer) => drop(answer.send(self.node.peers(now))),
            Message::Leave => self.node.handle(now, Input::Leave, out),
        }
    }

    fn handle_carrier(&mut self, now: Now, event: CarrierEvent, out: &mut Vec<Output>) {
        match event {
            // Goes to the task that distributes multicast.
            CarrierEvent::Group(_) => {}
            CarrierEvent::Handshake { from, mut bytes } => {
                self.node.handle(
                    now,
                    Input::Datagram {
                        from,
                        bytes: &mut bytes,
                    },
                    out,
                );
            }
            CarrierEvent::Frame {
                local_index,
                from,
                kind,
                body,
            } => {
                self.node.handle(
                    now,
                    Input::Opened {
                        local_index,
                        from,
                        kind,
                        body: &body,
                    },
                    out,
                );
            }
            CarrierEvent::TooBig { to, .. } => {
                if let Some(mtu) = to.ends().and_then(|ends| self.carrier.path_mtu(ends)) {
                    self.node.handle(now, Input::PathMtu { addr: to, mtu }, out);
                }
            }
            CarrierEvent::ConnectionLost(with) => {
                self.node.handle(now, Input::ConnectionLost(with), out);
            }
            CarrierEvent::TapLost => self.fatal(
                "another program removed weft's TAP device; start again: weft up".to_owned(),
            ),
            CarrierEvent::Wanted(number) => self.node.handle(now, Input::Wanted(number), out),
            CarrierEvent::WantedForOther(number) => {
                self.node.handle(now, Input::WantedForOther(number), out)
            }
            CarrierEvent::Moved { local_index, from } => {
                self.node
                    .handle(now, Input::Moved { local_index, from }, out);
            }
        }
    }

    fn keep_house(&mut self, now: Now, out: &mut Vec<Output>) {
        self.node.handle(now, Input::Wall(Clock::wall()), out);
        self.carrier.update_routes();
        self.measured.clear();
        self.measure_paths(now, out);
        self.perform(out);
    }

    /// Renews all keys after the virtual machine was resumed from a snapshot, because a copy of it
    /// may use the same ones.
    fn notice_copy(&mut self, out: &mut Vec<Output>) {
        if let Some(present) = self.vm.next() {
            info!(
                "this virtual machine was resumed from a snapshot; renewing the keys of all tunnels"
            );
            self.vm = present;
            self.renew_keys(out);
        }
    }

    /// Renews all keys after the wall clock jumped. Many hypervisors don't report that a snapshot
    /// was resumed, but the clock jumps when it is set again.
    fn notice_jump(&mut self, now: Now, wall: WallMicros, out: &mut Vec<Output>) {
        // An overloaded host may have stood still between the two readings.
        if self.clock.now().since(now) > JUMP / 2 {
            return;
        }

        let last = std::mem::replace(&mut self.clocks, Readings { now, wall });
        if let Some(jump) = jump(last, self.clocks) {
            let seconds = jump.as_secs();
            info!(
                seconds,
                "the clock jumped; renewing the keys of all tunnels"
            );
            self.renew_keys(out);
        }
    }

    fn renew_keys(&mut self, out: &mut Vec<Output>) {
        if let Err(error) = weft_kernel::reseed_random() {
            warn!(%error, "can't reseed the kernel's random number generator");
        }

        let input = Input::Snapshot(Random::from_kernel(), self.vm);
        self.node.handle(self.clock.now(), input, out);
        self.perform(out);
    }

    /// Asks the kernel for MTU and source address of the paths that are not in `measured`.
    fn measure_paths(&mut self, now: Now, out: &mut Vec<Output>) {
        let paths = self.node.udp_paths();
        let new: Vec<UdpEnds> = paths.difference(&self.measured).map(|p| p.1).collect();
        self.measured = paths;

        for ends in new {
            if let Some(mtu) = self.carrier.path_mtu(ends) {
                let addr = ends.into();
                self.node.handle(now, Input::PathMtu { addr, mtu }, out);
            }
            if let Some(source) = self.carrier.path_source(ends) {
                let input = Input::PathSource {
                    addr: ends.to,
                    source,
                };
                self.node.handle(now, input, out);
            }
        }
    }

    fn perform(&mut self, out: &mut Vec<Output>) {
        let tunnels = out.iter().any(|output| matches!(output, Output::Tunnels));
        if tunnels {
            // First, because the carrier must know the sessions before answers arrive.
            self.publish_tunnels();
        }
        self.view_changed |= tunnels;

        let mut notices = Vec::new();
        for output in out.drain(..) {
            match output {
                // A packet that can't be sent is treated as lost.
                Output::Send { to, datagram } => drop(self.carrier.send(to, &datagram)),
                Output::VxlanProbe {
                    host,
                    to,
                    from,
                    nonce,
                    length,
                } => {
                    if let Ok(probes) = self.probes.to(host) {
                        let _ = probes.send(to, from, nonce, usize::from(length));
                    }
                }
                Output::Persist(id, batch) => self.disk.write(Some(id), batch),
                Output::Tunnels => {}
                Output::View => self.view_changed = true,
                Output::Reply(id, answer) => self.due_replies.push((id, answer)),
                Output::CheckPublish { request, ports } => {
                    notices.push(Notice::CheckPublish(request, ports))
                }
                Output::CheckInForce { request } => notices.push(Notice::CheckInForce(request)),
                Output::Drain {
                    request,
                    id,
                    begins,
                } => notices.push(Notice::Drain(request, id, begins)),
                Output::Query {
                    from,
                    request,
                    question,
                } => notices.push(Notice::Query(request, from, question)),
                Output::Ready => notices.push(Notice::Ready),
                Output::JoinFailed(why) => notices.push(Notice::JoinFailed(why)),
                Output::ClusterWarning(warning) => self.warning(warning),
                Output::Left => notices.push(Notice::Left),
            }
        }

        self.due_notices.append(&mut notices);

        if tunnels {
            self.measure_paths(self.clock.now(), out);
        }
        if !out.is_empty() {
            self.perform(out);
        }
    }

    fn deliver(&mut self) {
        if self.due_notices.is_empty() && self.due_replies.is_empty() {
            return;
        }

        self.publish_view();
        for notice in std::mem::take(&mut self.due_notices) {
            self.notify(notice);
        }
        for (id, answer) in self.due_replies.drain(..) {
            if let Some(waiting) = self.replies.remove(&id) {
                let _ = waiting.send(answer);
            }
        }
    }

    /// Publishes the view. Not after each message, because each update costs time for the whole
    /// cluster, and a new member receives thousands of records in a row. Only replies and notices
    /// cause a view before `next_view`.
    fn publish_view(&mut self) {
        if self.view_changed {
            self.view_changed = false;
            self.forget_settled();
            let view = self.node.view().map(Arc::new);
            if let Some(first) = self.outlets.first_view.take_if(|_| view.is_some()) {
                first.lock().clone_from(&view);
            }
            self.outlets.view.send_replace(view);
            self.next_view = self.clock.now().plus(self.node.update_pause());
        }
    }

    fn publish_tunnels(&self) {
        let Some(plan) = self.node.plan() else { return };
        let tunnels = self.node.tunnels();
        let receivers = tunnels
            .iter()
            .flat_map(|tunnel| tunnel.receivers.iter().cloned())
            .collect();
        let peers = tunnels
            .into_iter()
            .map(|tunnel| PeerEntry {
                number: tunnel.number,
                id: tunnel.peer,
                transport: tunnel.transport,
                path: tunnel.path,
                transit: tunnel.transit,
                prefixes: tunnel.prefixes,
                mtu: tunnel.mtu,
                protection: tunnel.protection,
            })
            .collect();

        self.carrier.set_table(PeerTable {
            me: self.node.id(),
            relays: self.node.relays(),
            plan,
            peers,
            receivers,
            joiners: self.node.joiners(),
            guard: self.node.guard(),
        });
    }

    fn notify(&self, notice: Notice) {
        // Fails only while the daemon stops.
        let _ = self.outlets.notices.send(notice);
    }

    fn warning(&mut self, warning: ClusterWarning) {
        let Warning { code, text, .. } = to_warning(&warning);
        warn!(code, warning = %text);

        if matches!(warning, ClusterWarning::CreatedTwice { .. })
            && let Some(view) = self.node.view()
        {
            let state = object_state(&view, &warning);
            self.created_twice.push((warning.clone(), state));
        }

        let mut warnings = self.warnings();
        if warnings.len() >= MAX_WARNINGS {
            warnings.remove(0);
        }
        warnings.push(warning);
    }

    /// Removes warnings for objects that were created twice and have been changed or removed since.
    fn forget_settled(&mut self) {
        if self.created_twice.is_empty() {
            return;
        }
        let Some(view) = self.node.view() else { return };

        let (open, settled): (Vec<_>, Vec<_>) = std::mem::take(&mut self.created_twice)
            .into_iter()
            .partition(|(warning, state)| *state == object_state(&view, warning));
        self.created_twice = open;
        self.warnings()
            .retain(|warning| !settled.iter().any(|(known, _)| known == warning));
    }

    fn warnings(&self) -> MutexGuard<'_, Vec<ClusterWarning>> {
        self.outlets.warnings.lock()
    }

    fn fatal(&self, text: String) {
        error!("{text}");
        self.notify(Notice::Fatal(text));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jump_is_a_difference_between_both_clocks() {
        let at = |now: u64, wall: u64| Readings {
            now: Now(Duration::from_secs(now)),
            wall: WallMicros(wall * 1_000_000),
        };
        let last = at(100, 1_800_000_000);
        let jumped = |now, wall| jump(last, at(now, wall)).map(|jump| jump.as_secs());
        assert_eq!(jumped(102, 1_800_000_002), None);
        assert_eq!(jumped(102, 1_800_000_006), None, "a small correction");
        assert_eq!(
            jumped(102, 1_800_003_602),
            Some(3600),
            "resumed after an hour"
        );
        assert_eq!(jumped(102, 1_799_999_992), Some(10), "set back");
        assert_eq!(jumped(4000, 1_800_003_900), None, "the thread slept");
    }
}
