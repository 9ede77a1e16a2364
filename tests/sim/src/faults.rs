//! Faults of a world, planned from its seed. Each fault has its own random generator, so that
//! leaving one out does not change the others.

mod kind;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use weft_core::crypto::Random;
use weft_model::Now;

use crate::net::Weather;
pub use kind::Kind;

/// Minimum number of faults per plan, and how many more there may be.
const FEWEST: u64 = 3;
const MORE: u64 = 6;
/// Faults start within this time.
const SPREAD_MILLIS: u64 = 30_000;
/// Minimum time that two copies of a host run side by side, and how much longer it may be.
const CLONED: Duration = Duration::from_secs(60);
const CLONED_MORE_MILLIS: u64 = 30_000;
const YEAR_MILLIS: u64 = 365 * 86_400_000;
/// Minimum age of a restored backup: starts are numbered by seconds, and several may happen within
/// one.
const PUT_BACK: Duration = Duration::from_secs(5);
/// Time without faults after a restore, in which the host learns from others what it forgot.
const PEACE: Duration = Duration::from_secs(45);
/// How long a stranded host is cut off. It waits half a minute for answers.
const STRANDED: Duration = Duration::from_secs(60);

/// An event that affects a host or the links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Starts the host, if it is off.
    Boot(usize),
    /// The power fails.
    Crash(usize),
    /// The power fails right after the next write.
    CrashAtWrite(usize),
    /// The host leaves gracefully; a crash follows.
    Leave(usize),
    /// The disk accepts no more writes.
    Fill(usize),
    /// The disk accepts writes again.
    Free(usize),
    /// The host crashes and loses its disk. It returns with a new identity.
    Wipe(usize),
    /// An administrator on another host removes the current identity.
    Remove(usize),
    /// The same with `--force`, by a second administrator as well.
    Force(usize),
    /// Backs up the disk.
    Backup(usize),
    /// The host crashes, and its disk is restored from the backup.
    Restore(usize),
    /// A copy of the first host starts on the second, an additional host.
    Clone(usize, usize),
    /// The copy ends permanently, and the original restarts.
    Unclone(usize, usize),
    /// Changes the wall clock by this many microseconds.
    Clock(usize, i64),
    /// The process is suspended, and its sockets fill up.
    Pause(usize),
    /// The process continues.
    Resume(usize),
    /// Blocks packets from the first to the second host.
    Block(usize, usize),
    /// Removes one such block.
    Unblock(usize, usize),
    /// Changes loss, duplication and delay.
    Weather(Weather),
    /// The host sends messages of a hypothetical later version.
    Newer(usize),
    /// The host sends false information.
    Lie(usize),
    /// The host signs two roster records with the same number.
    Fork(usize),
}

impl Action {
    /// The affected host; 0 for the links.
    pub fn host(self) -> usize {
        match self {
            Action::Boot(host)
            | Action::Crash(host)
            | Action::CrashAtWrite(host)
            | Action::Leave(host)
            | Action::Fill(host)
            | Action::Free(host)
            | Action::Wipe(host)
            | Action::Remove(host)
            | Action::Force(host)
            | Action::Backup(host)
            | Action::Restore(host)
            | Action::Clone(host, _)
            | Action::Unclone(host, _)
            | Action::Clock(host, _)
            | Action::Pause(host)
            | Action::Resume(host)
            | Action::Block(host, _)
            | Action::Unblock(host, _)
            | Action::Newer(host)
            | Action::Lie(host)
            | Action::Fork(host) => host,
            Action::Weather(_) => 0,
        }
    }
}

/// A fault.
#[derive(Clone, Debug)]
pub struct Fault {
    /// Number in the plan, for `--without`.
    pub number: usize,
    pub kind: Kind,
    /// Events with their times.
    pub actions: Vec<(Now, Action)>,
}

impl Fault {
    /// The affected host, unless all of the fault's events were dropped.
    fn host(&self) -> Option<usize> {
        self.actions.first().map(|(_, action)| action.host())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = |now: Option<&(Now, Action)>| now.map_or(0.0, |(at, _)| at.0.as_secs_f64());
        write!(
            f,
            "{}: {} from {:.1} s to {:.1} s",
            self.number,
            self.kind,
            at(self.actions.first()),
            at(self.actions.last())
        )?;
        match self.actions.first() {
            Some((_, Action::Weather(weather))) => write!(f, ", {weather:?}"),
            Some((_, action)) if self.actions.len() <= 8 => write!(f, ", {action:?}"),
            _ => Ok(()),
        }
    }
}

/// A plan of faults.
#[derive(Debug, Default)]
pub struct Plan {
    pub faults: Vec<Fault>,
    /// Events of all faults, in order.
    pub actions: Vec<(Now, Action)>,
    /// Time after which there are no more faults.
    pub end: Now,
    /// Hosts that stay off.
    pub dead: BTreeSet<usize>,
    /// Hosts that first start while faults occur.
    pub late: BTreeSet<usize>,
    /// Hosts whose disks are lost, or that lose their identity.
    lost: BTreeSet<usize>,
}

impl Plan {
    /// Plans three to eight faults of the given kinds among `hosts` hosts, starting at `from`. At
    /// least two hosts survive.
    pub fn draw(hosts: usize, kinds: &[Kind], from: Now, random: &mut Random) -> Self {
        Self::draw_without(hosts, kinds, from, random, &BTreeSet::new())
    }

    /// The same without the faults with these numbers.
    pub fn draw_without(
        hosts: usize,
        kinds: &[Kind],
        from: Now,
        random: &mut Random,
        without: &BTreeSet<usize>,
    ) -> Self {
        let mut plan = Self {
            end: from,
            ..Self::default()
        };
        if kinds.is_empty() {
            return plan;
        }
        for number in 0..(FEWEST + random.range(MORE)) as usize {
            let mut random = random.fork();
            let mut kind = kinds[random.range(kinds.len() as u64) as usize];
            // It takes more than a minute of virtual time, in which three other worlds could run.
            if matches!(kind, Kind::Clone | Kind::Stranded)
                && kinds.len() > 3
                && random.range(3) > 0
            {
                kind = kinds[random.range(kinds.len() as u64) as usize];
            }
            let start = from.plus(Duration::from_millis(random.range(SPREAD_MILLIS)));
            let stop = start.plus(Duration::from_millis(200 + random.range(10_000)));
            if !without.contains(&number) {
                let actions = plan.actions_of(kind, hosts, (start, stop), &mut random);
                plan.faults.push(Fault {
                    number,
                    kind,
                    actions,
                });
            }
        }
        plan.settle(from, hosts);
        plan
    }

    /// Does the plan have a fault of this kind?
    pub fn has(&self, kind: Kind) -> bool {
        self.faults
            .iter()
            .any(|fault| fault.kind == kind && !fault.actions.is_empty())
    }

    fn actions_of(
        &mut self,
        kind: Kind,
        hosts: usize,
        (start, stop): (Now, Now),
        random: &mut Random,
    ) -> Vec<(Now, Action)> {
        let one = random.range(hosts as u64) as usize;
        let other = (one + 1 + random.range(hosts as u64 - 1) as usize) % hosts;
        match kind {
            Kind::Weather => {
                let weather = Weather {
                    loss: random.range(300),
                    twice: random.range(100),
                    jitter: random.range(30_000),
                };
                vec![
                    (start, Action::Weather(weather)),
                    (stop, Action::Weather(Weather::default())),
                ]
            }
            Kind::OneWay => cut([(one, other)], start, stop),
            Kind::Partial => cut([(one, other), (other, one)], start, stop),
            Kind::Partition => split(hosts, start, stop, random),
            Kind::Crash => self.crash(one, hosts, start, stop, random),
            Kind::Pause => {
                let pause = Duration::from_millis(500 + random.range(8_500));
                vec![
                    (start, Action::Pause(one)),
                    (start.plus(pause), Action::Resume(one)),
                ]
            }
            Kind::Full => vec![(start, Action::Fill(one)), (stop, Action::Free(one))],
            Kind::Wipe if self.may_lose(one, hosts) => {
                vec![(start, Action::Wipe(one)), (stop, Action::Boot(one))]
            }
            Kind::Evict if self.may_lose(one, hosts) => vec![
                (start, Action::Remove(one)),
                (stop, Action::Wipe(one)),
                (stop, Action::Boot(one)),
            ],
            Kind::Remove if self.may_lose(one, hosts) => {
                self.dead.insert(one);
                vec![(start, Action::Crash(one)), (stop, Action::Remove(one))]
            }
            Kind::Force if self.may_lose(one, hosts) => {
                self.dead.insert(one);
                vec![(start, Action::Crash(one)), (stop, Action::Force(one))]
            }
            Kind::Wipe | Kind::Evict | Kind::Remove | Kind::Force => Vec::new(),
            Kind::Restore | Kind::Stranded => vec![
                (start, Action::Backup(one)),
                (stop, Action::Restore(one)),
                (stop.plus(PUT_BACK), Action::Boot(one)),
            ],
            Kind::Clock => clocks(hosts, one, start, stop, random),
            Kind::Clone => {
                let apart = CLONED + Duration::from_millis(random.range(CLONED_MORE_MILLIS));
                vec![
                    (start, Action::Clone(one, hosts)),
                    (start.plus(apart), Action::Unclone(one, hosts)),
                ]
            }
            Kind::Leave => vec![
                (start, Action::Leave(one)),
                (start.plus(Duration::from_millis(100)), Action::Crash(one)),
                (stop, Action::Boot(one)),
            ],
            // Two hosts must exist from the beginning.
            Kind::Late if one >= 2 => {
                self.late.insert(one);
                vec![(start, Action::Boot(one))]
            }
            Kind::Late => Vec::new(),
            Kind::Newer => often(one, start, stop, Action::Newer),
            Kind::Liar => often(one, start, stop, Action::Lie),
            Kind::Fork => vec![(start, Action::Fork(one))],
        }
    }

    /// Most hosts must keep shared state: if most lose it at once, there is no majority to decide.
    fn may_lose(&mut self, host: usize, hosts: usize) -> bool {
        let may = self.lost.contains(&host) || (self.lost.len() + 1) * 2 < hosts;
        if may {
            self.lost.insert(host);
        }
        may
    }

    fn crash(
        &mut self,
        host: usize,
        hosts: usize,
        start: Now,
        stop: Now,
        random: &mut Random,
    ) -> Vec<(Now, Action)> {
        if random.range(4) == 0 && self.may_lose(host, hosts) {
            self.dead.insert(host);
        }
        let how = match random.range(2) {
            0 => Action::Crash(host),
            _ => Action::CrashAtWrite(host),
        };
        vec![(start, how), (stop, Action::Boot(host))]
    }

    /// Constraints across all faults.
    fn settle(&mut self, from: Now, hosts: usize) {
        self.part_clones(hosts);
        self.one_restore();
        let calm = self.last_cut(from);
        for fault in &mut self.faults {
            if fault.kind.restores() && !fault.actions.is_empty() {
                // A node restored from a backup must hear from another host which space it granted
                // since. Without an answer it continues after half a minute, and then a conflict
                // can't be avoided.
                let late = calm.since(fault.actions[1].0);
                fault.actions[1].0 = fault.actions[1].0.plus(late);
                fault.actions[2].0 = fault.actions[2].0.plus(late);
                if fault.kind == Kind::Stranded {
                    let (start, restore) = fault.actions[1];
                    let host = restore.host();
                    let others = (0..hosts).filter(|other| *other != host);
                    let links = others.flat_map(|other| [(host, other), (other, host)]);
                    fault
                        .actions
                        .extend(cut(links, start, start.plus(STRANDED)));
                }
            }
        }
        // Nothing may restart a host after its death.
        let dead = &self.dead;
        for fault in &mut self.faults {
            fault.actions.retain(|(_, action)| match action {
                Action::Boot(host) | Action::Unclone(host, _) | Action::Clone(host, _) => {
                    !dead.contains(host)
                }
                Action::Restore(host) | Action::Wipe(host) => !dead.contains(host),
                _ => true,
            });
        }
        self.late.retain(|host| !dead.contains(host));
        let all = self.faults.iter().flat_map(|fault| fault.actions.iter());
        self.actions = all.copied().collect();
        self.actions.sort_by_key(|(at, _)| *at);
        self.end = self.actions.iter().map(|(at, _)| *at).max().unwrap_or(from);
        if self.has(Kind::Restore) {
            self.end = self.end.max(calm.plus(PEACE));
        }
    }

    /// There is one additional host, so only one copy at a time. The copied host is neither wiped
    /// nor restored in the meantime, because three simultaneous faults with one key exceed what
    /// weft promises.
    ///
    /// At least one host must remain that has met the original: later ones may know only the copy's
    /// address, and lose the node with the copy.
    fn part_clones(&mut self, hosts: usize) {
        let lasting: BTreeSet<usize> = (0..hosts)
            .filter(|host| !self.lost.contains(host) && !self.late.contains(host))
            .collect();
        let late = &self.late;
        let met = |host: usize| !late.contains(&host) && lasting.iter().any(|other| *other != host);
        let mut cloned = None;
        for fault in &mut self.faults {
            if fault.kind != Kind::Clone {
                continue;
            }
            if !fault.host().is_some_and(met) {
                fault.actions.clear();
            }
            match cloned {
                None => cloned = fault.host(),
                Some(_) => fault.actions.clear(),
            }
        }
        for fault in &mut self.faults {
            let ends_it = matches!(
                fault.kind,
                Kind::Wipe
                    | Kind::Evict
                    | Kind::Remove
                    | Kind::Force
                    | Kind::Restore
                    | Kind::Stranded
                    | Kind::Leave
            );
            if ends_it && fault.host() == cloned {
                fault.actions.clear();
            }
        }
        if let Some(host) = cloned {
            // Other hosts follow one of two copies. Records of the other copy, needed after a lost
            // log, may not be heard.
            let restores = self.faults.iter_mut().filter(|f| f.kind.restores());
            restores.for_each(|fault| fault.actions.clear());
            self.dead.remove(&host);
        }
    }

    /// Two hosts restored at the same time may both have forgotten a grant between them, which no
    /// third host has to know.
    fn one_restore(&mut self) {
        let of_kind = |fault: &&mut Fault| fault.kind.restores() && !fault.actions.is_empty();
        let restores = self.faults.iter_mut().filter(of_kind);
        restores.skip(1).for_each(|fault| fault.actions.clear());
    }

    /// Time at which the last link and the last clock are repaired.
    fn last_cut(&self, from: Now) -> Now {
        let cuts = self.faults.iter().filter(|fault| {
            !matches!(
                fault.kind,
                Kind::Restore | Kind::Stranded | Kind::Clone | Kind::Liar | Kind::Newer
            )
        });
        let ends = cuts.filter_map(|fault| fault.actions.last());
        ends.map(|(at, _)| *at).max().unwrap_or(from)
    }
}

fn cut(
    pairs: impl IntoIterator<Item = (usize, usize)>,
    start: Now,
    stop: Now,
) -> Vec<(Now, Action)> {
    let pairs: Vec<(usize, usize)> = pairs.into_iter().collect();
    let blocks = pairs.iter().map(|(a, b)| (start, Action::Block(*a, *b)));
    let unblocks = pairs.iter().map(|(a, b)| (stop, Action::Unblock(*a, *b)));
    blocks.chain(unblocks).collect()
}

/// The cluster is split into halves: once, several times in a row, or for minutes.
fn split(hosts: usize, start: Now, stop: Now, random: &mut Random) -> Vec<(Now, Action)> {
    let halves: Vec<bool> = (0..hosts).map(|_| random.range(2) == 0).collect();
    let pairs = || {
        let all = (0..hosts).flat_map(|a| (0..hosts).map(move |b| (a, b)));
        all.filter(|(a, b)| halves[*a] != halves[*b])
            .collect::<Vec<_>>()
    };
    match random.range(24) {
        0 => {
            let long = Duration::from_millis(60_000 + random.range(120_000));
            cut(pairs(), start, start.plus(long))
        }
        1..=6 => {
            let mut actions = Vec::new();
            let mut at = start;
            for _ in 0..2 + random.range(4) {
                let stop = at.plus(Duration::from_millis(100 + random.range(5_000)));
                actions.extend(cut(pairs(), at, stop));
                at = stop.plus(Duration::from_millis(50 + random.range(3_000)));
            }
            actions
        }
        _ => cut(pairs(), start, stop),
    }
}

/// Clocks of one or several hosts that are wrong by seconds to years. Some stay wrong.
fn clocks(
    hosts: usize,
    one: usize,
    start: Now,
    stop: Now,
    random: &mut Random,
) -> Vec<(Now, Action)> {
    let max = [10_000, 90_000, 600_000, 2 * YEAR_MILLIS][random.range(4) as usize];
    let off = |random: &mut Random| 1000 * (random.range(2 * max) as i64 - max as i64);
    let stays = random.range(3) == 0;
    let together = off(random);
    let share = random.range(4);
    let mut actions = Vec::new();
    for host in 0..hosts {
        if host != one && random.range(4) >= share {
            continue;
        }
        let micros = match random.range(2) {
            0 => together,
            _ => off(random),
        };
        actions.push((start, Action::Clock(host, micros)));
        if !stays {
            actions.push((stop, Action::Clock(host, -micros)));
        }
    }
    actions
}

fn often(
    host: usize,
    start: Now,
    stop: Now,
    action: impl Fn(usize) -> Action,
) -> Vec<(Now, Action)> {
    let steps = stop.since(start).as_millis() / 500;
    (0..=steps as u64)
        .map(|step| (start.plus(Duration::from_millis(500 * step)), action(host)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draw(seed: u8, without: &[usize]) -> Plan {
        let mut random = Random::from_seed([seed; 32]);
        let without = without.iter().copied().collect();
        Plan::draw_without(6, &Kind::ALL, Now::default(), &mut random, &without)
    }

    #[test]
    fn a_fault_left_out_leaves_the_others_as_they_are() {
        for seed in 0..50 {
            let (all, less) = (draw(seed, &[]), draw(seed, &[1]));
            let kinds = |plan: &Plan| -> Vec<(usize, Kind)> {
                plan.faults.iter().map(|f| (f.number, f.kind)).collect()
            };
            let mut expected = kinds(&all);
            expected.retain(|(number, _)| *number != 1);
            assert_eq!(kinds(&less), expected);
        }
    }

    #[test]
    fn every_block_ends_and_two_hosts_live() {
        for seed in 0..200 {
            let plan = draw(seed, &[]);
            let count = |wanted: fn(&Action) -> bool| {
                plan.actions.iter().filter(|(_, a)| wanted(a)).count()
            };
            assert_eq!(
                count(|a| matches!(a, Action::Block(..))),
                count(|a| matches!(a, Action::Unblock(..)))
            );
            assert!(plan.dead.len() + 2 <= 6);
            assert!(plan.actions.iter().all(|(at, _)| *at <= plan.end));
        }
    }
}
