//! The world: one event queue, one random generator, and hosts that run a machine each.

mod cpu;
mod machine;

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use weft_core::crypto::Random;
use weft_model::{Now, WallMicros};

use crate::disk::Disk;
use crate::faults::Action;
use crate::net::{Net, address_of, host_of};

pub use self::cpu::Cpu;
pub use self::machine::{Boot, Effects, Key, Machine, Maker, Strange};

/// Number of datagrams in a suspended host's socket. Further ones are lost, as in a kernel.
const SOCKET_BUFFER: usize = 512;
/// Wall clock at the start of the world: 2026-01-01.
const WALL_EPOCH: u64 = 1_767_225_600_000_000;

/// Time on a correct wall clock.
pub fn true_wall(now: Now) -> WallMicros {
    WallMicros(WALL_EPOCH + u64::try_from(now.0.as_micros()).unwrap_or(u64::MAX))
}

pub struct Host<M: Machine> {
    /// Absent while the host is off.
    pub machine: Option<M>,
    pub cpu: Cpu,
    /// Queued datagrams that it has read since its timers last ran.
    drained: usize,
    boots: u64,
    key: Key,
    disk: Disk<M::Batch>,
    is_as_left: bool,
    /// Length of the disk's log in the backup.
    backup: usize,
    /// Number of times the disk was restored.
    turns: u64,
    /// Error of its wall clock in microseconds.
    clock: i64,
    /// The host crashes at its next write.
    doomed: bool,
    /// Number of faults that fill its disk at the moment.
    fulls: u32,
    /// Last batch that the full disk rejected.
    refused: Option<u64>,
    /// Whether the machine knows that the disk is full.
    told_refused: bool,
    pauses: u32,
    socket: VecDeque<(SocketAddr, Vec<u8>)>,
    /// Batches that were stored while it was suspended, to be confirmed.
    synced: VecDeque<u64>,
    wake: Option<Now>,
}

enum Event {
    Deliver {
        to: usize,
        from: SocketAddr,
        bytes: Vec<u8>,
    },
    Wake(usize),
    /// The host has CPU time again.
    Unthrottle(usize),
    Synced {
        host: usize,
        boots: u64,
        id: u64,
    },
    Act(Action),
}

/// The simulated world.
pub struct World<M: Machine> {
    /// Virtual time.
    pub now: Now,
    pub net: Net,
    /// The hosts. Host `n` has the address [`address_of`]`(n)`.
    pub hosts: Vec<Host<M>>,
    random: Random,
    maker: Maker<M>,
    events: BTreeMap<(Now, u64), Event>,
    sequence: u64,
    trace: Option<String>,
    notes: bool,
    /// Number of hosts whose disks keep what is written. The others can't restart, but take half
    /// the memory.
    pub disks: usize,
    /// Hosts that did something since the last query, and the actions that affected them.
    touched: Vec<usize>,
    /// Hosts that continue after a suspension and have not read their sockets yet.
    catching_up: VecDeque<usize>,
    acted: Vec<Action>,
    /// Size of the largest datagram.
    pub largest: usize,
    /// Hash of the whole trace, even if that is not recorded.
    pub fingerprint: u64,
    /// Number of datagrams sent.
    pub datagrams: u64,
    /// Number of bytes sent.
    pub bytes: u64,
}

impl<M: Machine> Host<M> {
    /// Is it suspended?
    pub fn is_paused(&self) -> bool {
        self.pauses > 0
    }

    /// Number of starts.
    pub fn boots(&self) -> u64 {
        self.boots
    }

    /// Contents of its disk.
    pub fn disk(&self) -> &[M::Batch] {
        self.disk.durable()
    }

    /// Changes the disk while the host is off.
    pub fn write_offline(&mut self, batch: M::Batch) {
        self.disk.write(0, batch);
        self.disk.sync(0);
    }

    /// Number of times its disk was restored.
    pub fn turns(&self) -> u64 {
        self.turns
    }

    /// Owner of its key.
    pub fn key(&self) -> Key {
        self.key
    }

    /// Error of its wall clock in microseconds.
    pub fn clock(&self) -> i64 {
        self.clock
    }

    fn lose_power(&mut self, random: &mut Random) {
        if let Some(machine) = self.machine.take() {
            self.is_as_left = machine.knows_its_past();
        }
        self.socket.clear();
        self.synced.clear();
        (self.refused, self.told_refused) = (None, false);
        self.wake = None;
        self.disk.lose_power(random);
    }
}

impl<M: Machine> World<M> {
    /// Creates a world of `hosts` hosts that are all off.
    pub fn new(seed: u64, hosts: usize, keep_trace: bool, maker: Maker<M>) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_be_bytes());
        let mut random = Random::from_seed(bytes);
        let net = Net::new(hosts, &mut random);
        let off = |host| Host {
            machine: None,
            cpu: Cpu::default(),
            drained: 0,
            boots: 0,
            key: (host, 0),
            disk: Disk::default(),
            is_as_left: false,
            backup: 0,
            turns: 0,
            clock: 0,
            doomed: false,
            fulls: 0,
            refused: None,
            told_refused: false,
            pauses: 0,
            socket: VecDeque::new(),
            synced: VecDeque::new(),
            wake: None,
        };
        Self {
            now: Now::default(),
            net,
            hosts: (0..hosts).map(off).collect(),
            random,
            maker,
            events: BTreeMap::new(),
            sequence: 0,
            trace: keep_trace.then(String::new),
            notes: true,
            disks: hosts,
            touched: Vec::new(),
            catching_up: VecDeque::new(),
            acted: Vec::new(),
            largest: 0,
            fingerprint: 0xcbf2_9ce4_8422_2325,
            datagrams: 0,
            bytes: 0,
        }
    }

    /// Random generator for scenarios.
    pub fn random(&mut self) -> &mut Random {
        &mut self.random
    }

    /// The trace, if it is recorded.
    pub fn trace(&self) -> &str {
        self.trace.as_deref().unwrap_or_default()
    }

    /// Schedules an action at `at`.
    pub fn schedule(&mut self, at: Now, action: Action) {
        self.push(at, Event::Act(action));
    }

    /// Advances the time to `until`.
    pub fn run_until(&mut self, until: Now) {
        while self.step(until) {
            self.touched.clear();
            self.acted.clear();
        }
    }

    /// Advances the time to the next event. Returns false if there is none before `until`, which is
    /// then the current time.
    pub fn step(&mut self, until: Now) -> bool {
        if let Some(host) = self.catching_up.front() {
            self.catch_up(*host);
            return true;
        }
        let due = self
            .events
            .first_entry()
            .filter(|entry| entry.key().0 <= until);
        let Some(entry) = due else {
            self.now = self.now.max(until);
            return false;
        };
        self.now = self.now.max(entry.key().0);
        let event = entry.remove();
        self.happen(event);
        true
    }

    /// Takes the list of hosts that did something.
    pub fn take_touched(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.touched)
    }

    /// Takes the list of actions on hosts and links.
    pub fn take_acted(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.acted)
    }

    /// From now on neither trace nor hash is computed, which takes half the time of a long
    /// measurement.
    pub fn take_no_notes(&mut self) {
        self.notes = false;
    }

    /// Advances the time.
    pub fn run_for(&mut self, time: Duration) {
        self.run_until(self.now.plus(time));
    }

    /// Passes an input to a running machine and performs the resulting effects. Returns `None` if
    /// the host is off.
    pub fn with<R>(
        &mut self,
        host: usize,
        call: impl FnOnce(&mut M, Now, &mut Effects<M::Batch>) -> R,
    ) -> Option<R> {
        let mut fx = Effects::default();
        let machine = self.hosts[host].machine.as_mut()?;
        let answer = call(machine, self.now, &mut fx);
        self.carry_out(host, fx);
        Some(answer)
    }

    /// Hosts that are on.
    pub fn running(&self) -> impl Iterator<Item = (usize, &M)> {
        let with = |(index, host): (usize, &'_ Host<M>)| (index, host.machine.is_some());
        let on: Vec<usize> = self
            .hosts
            .iter()
            .enumerate()
            .map(with)
            .filter(|(_, on)| *on)
            .map(|(i, _)| i)
            .collect();
        on.into_iter()
            .filter_map(|index| Some((index, self.hosts[index].machine.as_ref()?)))
    }

    /// Adds a line to the trace.
    pub fn note(&mut self, host: usize, line: &str) {
        if !self.notes {
            return;
        }
        self.mark(&[self.now.0.as_micros() as u64, host as u64]);
        self.mark_bytes(line.as_bytes());
        let now = self.now;
        if let Some(trace) = &mut self.trace {
            write_line(trace, now, host, format_args!("{line}"));
        }
    }

    /// The same for a datagram. The line is formatted only if the trace is recorded.
    fn note_datagram(&mut self, host: usize, path: char, other: SocketAddr, bytes: &[u8]) {
        if !self.notes {
            return;
        }
        let peer = host_of(other).map_or(u64::MAX, |peer| peer as u64);
        let length = bytes.len() as u64;
        let micros = self.now.0.as_micros() as u64;
        self.mark(&[micros, host as u64, path as u64, peer, length]);
        self.mark_bytes(bytes);
        let (now, hash) = (self.now, self.fingerprint as u32);
        if let Some(trace) = &mut self.trace {
            let line = format_args!("{path} {other} {length:>4} bytes {hash:08x}");
            write_line(trace, now, host, line);
        }
    }

    fn mark(&mut self, numbers: &[u64]) {
        for number in numbers {
            self.fingerprint = (self.fingerprint ^ number)
                .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                .rotate_left(23);
        }
    }

    fn mark_bytes(&mut self, bytes: &[u8]) {
        let (chunks, rest) = bytes.as_chunks::<8>();
        for chunk in chunks {
            self.mark(&[u64::from_le_bytes(*chunk)]);
        }
        self.mark(&[rest.iter().fold(1, |sum, byte| sum << 8 | u64::from(*byte))]);
    }

    fn push(&mut self, at: Now, event: Event) {
        self.sequence += 1;
        self.events.insert((at, self.sequence), event);
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Deliver { to, from, bytes } => self.arrive(to, from, bytes),
            Event::Wake(host) => self.wake(host),
            Event::Unthrottle(host) => self.resume(host),
            Event::Synced { host, boots, id } => {
                // The power may have failed since then, and the write may be lost.
                let this = &self.hosts[host];
                if this.machine.is_some() && this.boots == boots {
                    self.sync(host, id);
                }
            }
            Event::Act(action) => self.act(action),
        }
    }

    fn sync(&mut self, host: usize, id: u64) {
        let this = &mut self.hosts[host];
        if this.fulls > 0 {
            this.refused = this.refused.max(Some(id));
        } else {
            let ids = this.disk.sync(id);
            this.synced.extend(ids);
        }
        self.tell_of_disk(host);
        self.acknowledge(host);
    }

    fn acknowledge(&mut self, host: usize) {
        while self.hosts[host].pauses == 0
            && let Some(id) = self.hosts[host].synced.pop_front()
        {
            self.with(host, |machine, now, fx| machine.persisted(now, id, fx));
        }
    }

    fn tell_of_disk(&mut self, host: usize) {
        let this = &mut self.hosts[host];
        let refuses = this.refused.is_some();
        if this.pauses == 0 && this.told_refused != refuses {
            this.told_refused = refuses;
            self.tell(host, |machine, now, fx| {
                machine.disk_refuses(now, refuses, fx)
            });
        }
    }

    fn make_room(&mut self, host: usize) {
        let this = &mut self.hosts[host];
        this.fulls = this.fulls.saturating_sub(1);
        if this.fulls == 0
            && let Some(id) = this.refused.take()
        {
            self.sync(host, id);
        }
    }

    fn arrive(&mut self, to: usize, from: SocketAddr, mut bytes: Vec<u8>) {
        let host = &mut self.hosts[to];
        if host.machine.is_none() {
            return;
        }
        if host.pauses > 0 {
            if host.socket.len() < SOCKET_BUFFER {
                host.socket.push_back((from, bytes));
            }
            return;
        }
        self.note_datagram(to, '<', from, &bytes);

        let host = &mut self.hosts[to];
        let mut fx = Effects::default();
        if let Some(machine) = &mut host.machine {
            machine.deliver(self.now, from, &mut bytes, &mut fx);
        }
        let cost = if fx.is_shed {
            cpu::DATAGRAM
        } else {
            cpu::cost_of(&bytes)
        };
        host.cpu.spend(self.now, cost);
        self.carry_out(to, fx);
    }

    fn wake(&mut self, host: usize) {
        let now = self.now;
        let this = &mut self.hosts[host];
        if this.pauses > 0 || this.wake != Some(now) {
            return;
        }
        this.wake = None;
        self.with(host, |machine, now, fx| machine.expire(now, fx));
    }

    /// Performs an action now.
    pub fn act(&mut self, action: Action) {
        self.note(action.host(), &format!("! {action:?}"));
        self.acted.push(action);
        match action {
            Action::Boot(host) => self.boot(host),
            Action::Crash(host) => self.hosts[host].lose_power(&mut self.random),
            Action::CrashAtWrite(host) => self.hosts[host].doomed = true,
            Action::Leave(host) => self.tell(host, |machine, now, fx| machine.leave(now, fx)),
            Action::Fill(host) => self.hosts[host].fulls += 1,
            Action::Free(host) => self.make_room(host),
            Action::Wipe(host) => {
                let this = &mut self.hosts[host];
                this.lose_power(&mut self.random);
                this.disk = Disk::default();
                this.backup = 0;
                this.key.1 += 1;
            }
            // An action of users, not of the world.
            Action::Remove(_) | Action::Force(_) => {}
            Action::Backup(host) => self.hosts[host].backup = self.hosts[host].disk.mark(),
            Action::Restore(host) => {
                let this = &mut self.hosts[host];
                this.lose_power(&mut self.random);
                // There is a backup, unless the host has a new identity since.
                if this.backup > 0 {
                    this.disk.turn_back(this.backup);
                    this.is_as_left = false;
                    this.turns += 1;
                }
            }
            Action::Clone(host, copy) => self.copy(host, copy),
            Action::Unclone(host, copy) => {
                self.hosts[copy].lose_power(&mut self.random);
                self.hosts[copy].disk = Disk::default();
                self.hosts[host].lose_power(&mut self.random);
                self.boot(host);
            }
            Action::Clock(host, micros) => {
                self.hosts[host].clock += micros;
                self.tell(host, |machine, now, fx| machine.set_clock(now, micros, fx));
            }
            Action::Pause(host) => self.hosts[host].pauses += 1,
            Action::Resume(host) => self.resume(host),
            Action::Block(from, to) => self.net.block(from, to),
            Action::Unblock(from, to) => self.net.unblock(from, to),
            Action::Weather(weather) => self.net.weather = weather,
            Action::Newer(host) => self.deviate(host, Strange::Newer),
            Action::Lie(host) => self.deviate(host, Strange::Lie),
            Action::Fork(host) => self.deviate(host, |_| Strange::Fork),
        }
    }

    fn tell(&mut self, host: usize, call: impl FnOnce(&mut M, Now, &mut Effects<M::Batch>)) {
        self.with(host, call);
    }

    fn deviate(&mut self, host: usize, how: impl Fn(u64) -> Strange) {
        let what = how(self.random.u64());
        self.tell(host, |machine, now, fx| machine.deviate(now, what, fx));
    }

    fn copy(&mut self, host: usize, copy: usize) {
        let (disk, key) = (self.hosts[host].disk.clone(), self.hosts[host].key);
        let to = &mut self.hosts[copy];
        to.lose_power(&mut self.random);
        (to.disk, to.key) = (disk, key);
        to.disk.lose_power(&mut self.random);
        to.is_as_left = false;
        self.boot(copy);
    }

    /// A host that was to crash at its next write crashes now: afterwards there are no more faults.
    pub fn carry_out_crashes(&mut self) {
        for host in 0..self.hosts.len() {
            if std::mem::take(&mut self.hosts[host].doomed) {
                self.act(Action::Crash(host));
            }
        }
    }

    fn boot(&mut self, host: usize) {
        let random = self.random.fork();
        let now = self.now;
        let this = &mut self.hosts[host];
        this.doomed = false;
        if this.machine.is_some() {
            return;
        }
        let boot = Boot {
            host,
            key: this.key,
            boots: this.boots,
            now,
            wall: WallMicros(true_wall(now).0.saturating_add_signed(this.clock)),
            random,
            disk: this.disk.durable(),
            is_as_left: this.is_as_left,
        };
        let machine = (self.maker)(boot);
        this.machine = Some(machine);
        this.boots += 1;
        self.with(host, |machine, now, fx| machine.expire(now, fx));
    }

    fn resume(&mut self, host: usize) {
        let this = &mut self.hosts[host];
        this.pauses = this.pauses.saturating_sub(1);
        if this.pauses > 0 {
            return;
        }
        self.catching_up.push_back(host);
    }

    /// Handles one of the inputs that queued up during a suspension, all at the same virtual time,
    /// but each as a separate step, so that checks after each step see the state in which the host
    /// acted. Sockets before timers, like the daemon.
    fn catch_up(&mut self, host: usize) {
        let this = &mut self.hosts[host];
        if this.pauses > 0 {
            self.catching_up.pop_front();
        } else if let Some(id) = this.synced.pop_front() {
            self.with(host, |machine, now, fx| machine.persisted(now, id, fx));
        } else if this.drained > SOCKET_BUFFER {
            this.drained = 0;
            self.with(host, |machine, now, fx| machine.expire(now, fx));
        } else if let Some((from, bytes)) = this.socket.pop_front() {
            this.drained += 1;
            self.arrive(host, from, bytes);
        } else {
            this.drained = 0;
            self.catching_up.pop_front();
            self.tell_of_disk(host);
            if self.hosts[host].cpu.budget.is_some() {
                // A step without a due timer would use up the budget again, for ever.
                self.hosts[host].wake = None;
                self.rearm(host);
            } else {
                self.with(host, |machine, now, fx| machine.expire(now, fx));
            }
        }
    }

    fn carry_out(&mut self, host: usize, fx: Effects<M::Batch>) {
        if self.touched.last() != Some(&host) {
            self.touched.push(host);
        }
        for line in fx.notes {
            self.note(host, &line);
        }
        let writes = !fx.persists.is_empty();
        for (id, batch) in fx.persists {
            let boots = self.hosts[host].boots;
            let takes = Duration::from_micros(200 + self.random.range(5_000));
            let batch = if host < self.disks {
                batch
            } else {
                M::Batch::default()
            };
            self.hosts[host].disk.write(id, batch);
            self.push(self.now.plus(takes), Event::Synced { host, boots, id });
        }
        for (to, bytes) in fx.sends {
            self.transmit(host, to, bytes);
        }
        self.end_step(host);
        if writes && std::mem::take(&mut self.hosts[host].doomed) {
            // Everything it has sent and confirmed so far was delivered.
            self.push(self.now, Event::Act(Action::Crash(host)));
            return;
        }
        self.rearm(host);
    }

    /// Charges the host for a step, and suspends it if its CPU budget is used up.
    fn end_step(&mut self, host: usize) {
        let this = &mut self.hosts[host];
        this.cpu.spend(self.now, cpu::STEP);
        let pause = this.cpu.throttled_for(self.now);
        if !pause.is_zero() {
            this.pauses += 1;
            self.push(self.now.plus(pause), Event::Unthrottle(host));
        }
    }

    fn transmit(&mut self, host: usize, to: SocketAddr, bytes: Vec<u8>) {
        self.hosts[host].cpu.spend(self.now, cpu::cost_of(&bytes));
        self.datagrams += 1;
        self.bytes += bytes.len() as u64;
        self.largest = self.largest.max(bytes.len());
        self.note_datagram(host, '>', to, &bytes);
        let Some(target) = host_of(to).filter(|target| *target < self.hosts.len()) else {
            return;
        };
        let mut delays = self.net.carry(host, target, &mut self.random);
        let last = delays.pop();
        let deliver = |bytes| Event::Deliver {
            to: target,
            from: address_of(host),
            bytes,
        };
        for delay in delays {
            self.push(self.now.plus(delay), deliver(bytes.clone()));
        }
        if let Some(delay) = last {
            self.push(self.now.plus(delay), deliver(bytes));
        }
    }

    fn rearm(&mut self, host: usize) {
        let this = &mut self.hosts[host];
        let Some(at) = this.machine.as_ref().and_then(Machine::deadline) else {
            return;
        };
        let at = at.max(self.now);
        if this.wake.is_none_or(|wake| at < wake || wake < self.now) {
            this.wake = Some(at);
            self.push(at, Event::Wake(host));
        }
    }
}

fn write_line(trace: &mut String, now: Now, host: usize, line: std::fmt::Arguments<'_>) {
    let micros = now.0.as_micros();
    let (seconds, micros) = (micros / 1_000_000, micros % 1_000_000);
    // Writing to a String can't fail.
    let _ = writeln!(trace, "{seconds:>6}.{micros:06} {host:>2} {line}");
}
