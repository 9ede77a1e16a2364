//! A cluster over a year: an autoscaler replaces workers and forgets some of the dead, deployments
//! create and remove objects each day, backups are restored, a host is off for months, and links
//! work in one direction only.
//!
//! A day lasts 70 s of virtual time, and the wall clocks skip the rest. `promises.rs` has what must
//! hold.

mod deployments;
mod operator;
mod promises;

use std::collections::BTreeSet;
use std::time::Duration;

use weft_core::crypto::Random;
use weft_core::node::{Command, Reply};
use weft_model::NodeId;
use weft_model::view::View;

use crate::faults::Action;
use crate::figures::cluster::Cluster;
use deployments::Deployment;
pub use deployments::{attach, create, network, remove};

/// Longer than the interval of a node's housekeeping.
const DAY: Duration = Duration::from_secs(70);
const DAY_MICROS: i64 = 86_400_000_000;
/// Time limit for a new host to join and get addresses.
const JOINED_WITHIN: Duration = Duration::from_secs(30);

/// Parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub days: usize,
    /// Hosts that are never replaced. They come first.
    pub permanent: usize,
    pub workers: usize,
    /// Share of replaced workers that nobody removes, in percent.
    pub forgotten: u64,
}

/// Result of a run.
#[derive(Debug, Default)]
pub struct Report {
    pub violations: Vec<String>,
    /// Duration of each join.
    pub joins: Vec<Duration>,
    /// Bytes in the first host's database at the end of each day.
    pub disk: Vec<usize>,
}

struct Year {
    options: Options,
    cluster: Cluster,
    random: Random,
    day: usize,
    /// Deployments that exist, the oldest one first.
    deployments: Vec<Deployment>,
    /// Nodes whose removal was requested.
    removed: BTreeSet<NodeId>,
    /// A permanent host that is off, and will return.
    away: Option<usize>,
    report: Report,
}

/// Runs one seed. Stops at the first day with a violation.
pub fn run(seed: u64, options: Options) -> Report {
    let mut cluster =
        Cluster::settled(seed, options.permanent + options.workers).expect("no faults yet");
    let mut year = Year {
        options,
        random: cluster.world.random().fork(),
        cluster,
        day: 0,
        deployments: Vec::new(),
        removed: BTreeSet::new(),
        away: None,
        report: Report::default(),
    };
    year.create_network();
    while year.day < options.days && year.report.violations.is_empty() {
        year.live_a_day();
        year.day += 1;
        if year.day.is_multiple_of(30) {
            let disk = year.report.disk[year.day - 1];
            let [own, former] = [true, false].map(|of_members| year.cluster.records(of_members));
            eprintln!(
                "seed {seed}: day {}, {disk} bytes on disk; records: {own:?}, {former:?}",
                year.day
            );
        }
    }
    if year.report.violations.is_empty() {
        year.check_progress();
        year.check_state();
    }
    year.report
}

impl Year {
    fn live_a_day(&mut self) {
        let end = self.cluster.world.now.plus(DAY);
        self.deploy();
        self.scale();
        let repair = self.disturb();
        self.cluster
            .world
            .run_until(end.max(self.cluster.world.now));
        if let Some(repair) = repair {
            self.cluster.world.act(repair);
            self.cluster.world.run_for(Duration::from_secs(5));
        }
        if self.day % 7 == 6 {
            self.apply_advice();
        }
        self.report.disk.push(self.cluster.disk_size(0));
        for host in 0..self.cluster.world.hosts.len() {
            self.cluster.world.act(Action::Clock(host, DAY_MICROS));
        }
        self.cluster.world.run_for(Duration::from_secs(5));
    }

    /// Replaces some workers at once. Now and then they are removed while they still run.
    fn scale(&mut self) {
        let Options {
            permanent, workers, ..
        } = self.options;
        let first = self.random.range(workers as u64) as usize;
        let count = self.random.range(3).min(workers as u64) as usize;
        let hosts = Vec::from_iter((first..first + count).map(|nth| permanent + nth % workers));
        let ids = Vec::from_iter(hosts.iter().filter_map(|host| self.cluster.id_of(*host)));
        let is_eviction = self.day % 10 == 4;
        if is_eviction {
            ids.iter().for_each(|id| self.remove(*id));
        }
        for host in &hosts {
            self.cluster.world.act(Action::Wipe(*host));
            self.forget_containers(*host);
        }
        let pause = Duration::from_millis(self.random.range(12_000));
        self.cluster.world.run_for(pause);
        hosts.into_iter().for_each(|host| self.join(host));
        for id in ids.into_iter().filter(|_| !is_eviction) {
            if self.random.range(100) >= self.options.forgotten {
                self.remove(id);
            }
        }
    }

    fn join(&mut self, host: usize) {
        match self.cluster.join(host, 0, JOINED_WITHIN) {
            Some(took) => self.report.joins.push(took),
            None => self.violation(format!("a new host did not join within {JOINED_WITHIN:?}")),
        }
    }

    /// The removal may have to wait, which the promises check.
    fn remove(&mut self, id: NodeId) {
        self.removed.insert(id);
        let (node, force) = (id.to_string(), false);
        self.cluster.ask(0, Command::RemoveNode { node, force });
    }

    /// Starts the day's fault, and returns what ends it in the evening.
    fn disturb(&mut self) -> Option<Action> {
        let Options {
            days, permanent, ..
        } = self.options;
        let world = &mut self.cluster.world;
        if permanent >= 3 {
            match (self.day % 20, self.away) {
                (_, None) if self.day == days / 4 => {
                    world.act(Action::Crash(2));
                    self.away = Some(2);
                }
                (_, Some(host)) if self.day >= days * 3 / 4 => {
                    world.act(Action::Boot(host));
                    self.away = None;
                }
                (1, _) => world.act(Action::Backup(1)),
                (13, _) => {
                    world.act(Action::Restore(1));
                    world.act(Action::Boot(1));
                }
                _ => {}
            }
        }
        let hosts = world.hosts.len() as u64;
        let [from, to] = [(); 2].map(|()| self.random.range(hosts) as usize);
        (self.day % 5 == 2 && from != to).then(|| {
            world.act(Action::Block(from, to));
            Action::Unblock(from, to)
        })
    }

    fn live(&self) -> Vec<usize> {
        let running = self.cluster.world.running();
        running
            .filter(|(_, shell)| shell.ready)
            .map(|(host, _)| host)
            .collect()
    }

    fn view(&mut self, host: usize) -> Option<View> {
        self.cluster.world.hosts[host].machine.as_mut()?.view()
    }

    /// Runs a command that must succeed.
    fn succeed(&mut self, host: usize, command: Command) -> Option<Reply> {
        let text = format!("{command:?}");
        match self.cluster.ask(host, command) {
            Some(Ok(reply)) => return Some(reply),
            Some(Err(error)) => self.violation(format!("{host} refuses {text}: {error}")),
            None => self.violation(format!("{host} does not answer {text}")),
        }
        None
    }

    fn violation(&mut self, text: String) {
        self.report
            .violations
            .push(format!("day {}: {text}", self.day));
    }
}
