//! A cluster under one seed: one host founds it, the others join by an invitation, and all create
//! containers, services and names while links and hosts fail. Then the faults end, and every
//! promise must hold.

mod commands;
mod forks;
mod objects;
mod removals;
mod theft;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use ipnet::Ipv4Net;
use weft_core::catalog::Catalog;
use weft_core::crypto::{Random, memo};
use weft_core::roster::Roster;
use weft_core::store::{Batch, Stored, Table};
use weft_core::thresholds::Thresholds;
use weft_model::objects::{Kind as RecordKind, endpoint_key};
use weft_model::view::ADDRESS_REST;
use weft_model::warning::ClusterWarning;
use weft_model::{AddressPlan, EndpointId, Label, NodeId, Now};

use crate::faults::{Action, Kind, Plan};
use crate::members::Verdict;
use crate::nodes::{self, Invitation, Invitations, Shell, identity_of};
use crate::promises::Ledger;
use crate::watch::{self, Watch};
use crate::world::World;
use commands::Pending;
use objects::Created;
use removals::Removal;

/// Interval at which the driver checks all nodes. After each event it checks the affected one.
const STEP: Duration = Duration::from_millis(100);
/// Time limit for joining without faults.
const JOINED_WITHIN: Duration = Duration::from_secs(60);
/// Time limit for agreement after the last fault. Services that share an address wait for a free
/// one, which may still be held back.
const AGREE_WITHIN: Duration = ADDRESS_REST.saturating_add(Duration::from_secs(15));
/// Single-use invitations are created by one of the first hosts, of which there are this many.
const ISSUERS: usize = 2;
/// In worlds with a small address range, running out of addresses is no error.
const SMALL_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 9, 0, 0), 22);
/// Maximum number of reported violations per seed.
const MAX_VIOLATIONS: usize = 50;
/// Two copies of one node that ran at the same time for this long must have been detected.
const CLONE_NOTICED: Duration = Duration::from_secs(50);

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of hosts.
    pub hosts: usize,
    /// Kinds of faults.
    pub kinds: Vec<Kind>,
    /// Numbers of faults to leave out.
    pub without: BTreeSet<usize>,
    /// Record everything that happens.
    pub keep_trace: bool,
}

impl Options {
    /// This many hosts, and all kinds of faults.
    pub fn new(hosts: usize) -> Self {
        Self {
            hosts,
            kinds: Kind::ALL.to_vec(),
            without: BTreeSet::new(),
            keep_trace: false,
        }
    }
}

/// The cluster of one seed.
struct Cluster {
    seed: u64,
    world: World<Shell>,
    random: Random,
    invitation: Invitation,
    ledger: Ledger,
    watch: Watch,
    plan: Plan,
    hosts: usize,
    pending: BTreeMap<u64, Pending>,
    next: u64,
    /// Generation of each host whose leftovers were released.
    cleared: BTreeMap<usize, u64>,
    retry_at: BTreeMap<usize, Now>,
    created: Vec<Created>,
    removals: Vec<Removal>,
    /// Digest of each host's roster when its membership was last checked.
    rosters: BTreeMap<usize, u64>,
    mint_at: Now,
    /// Remaining uses of the limited invitation, if there is one.
    scarce: Option<usize>,
    /// Time since which a node runs twice, and whether an alarm reported it.
    cloned: Option<Now>,
    clone_told: bool,
    /// The other members that the backup knows.
    in_backup: BTreeSet<NodeId>,
    /// A host was restored from it, and this member, admitted since, is unknown to all others.
    restored_alone: bool,
    /// The cluster's secret was replaced.
    is_rekeyed: bool,
    /// Hosts that only they themselves consider members, and since when.
    alone: BTreeMap<usize, Now>,
    small: bool,
    calm: bool,
    violations: Vec<String>,
}

/// Runs one seed with these kinds of faults.
pub fn run(seed: u64, hosts: usize, kinds: &[Kind], keep_trace: bool) -> Verdict {
    let options = Options {
        kinds: kinds.to_vec(),
        keep_trace,
        ..Options::new(hosts)
    };
    run_with(seed, &options).0
}

/// The faults of one seed.
pub fn plan_of(seed: u64, options: &Options) -> Plan {
    Cluster::new(seed, options).plan
}

/// Runs one seed. Returns its result and the plan of its faults.
pub fn run_with(seed: u64, options: &Options) -> (Verdict, Plan) {
    memo::enable_for_this_thread();
    // Five has no factor in common with the other choices that depend on the seed.
    let thresholds = if seed % 5 < 3 {
        Thresholds::LOW
    } else {
        Thresholds::REAL
    };
    thresholds.select();
    let mut cluster = Cluster::new(seed, options);
    cluster.found_and_join();
    let whole_after = cluster.live_through();
    Thresholds::REAL.select();
    memo::disable_for_this_thread();
    let Cluster {
        world,
        violations,
        plan,
        ..
    } = cluster;
    let verdict = Verdict {
        violations,
        whole_after,
        fingerprint: world.fingerprint,
        trace: world.trace().to_owned(),
    };
    (verdict, plan)
}

impl Cluster {
    fn new(seed: u64, options: &Options) -> Self {
        let hosts = options.hosts;
        let invitation = Rc::new(RefCell::new(Invitations::default()));
        let small = seed % 3 == 2;
        let range = if small {
            SMALL_RANGE
        } else {
            AddressPlan::DEFAULT_RANGE
        };
        // One more host, for a copy.
        let mut world = nodes::world(
            seed,
            hosts + 1,
            range,
            invitation.clone(),
            options.keep_trace,
        );
        let mut random = world.random().fork();
        let mut faults = random.fork();
        let plan = Plan::draw_without(
            hosts,
            &options.kinds,
            Now::default(),
            &mut faults,
            &options.without,
        );
        Self {
            seed,
            world,
            random,
            invitation,
            ledger: Ledger::new(range),
            watch: Watch::default(),
            plan,
            hosts,
            pending: BTreeMap::new(),
            next: 1,
            cleared: BTreeMap::new(),
            retry_at: BTreeMap::new(),
            created: Vec::new(),
            removals: Vec::new(),
            rosters: BTreeMap::new(),
            mint_at: Now::default(),
            scarce: None,
            cloned: None,
            clone_told: false,
            in_backup: BTreeSet::new(),
            restored_alone: false,
            is_rekeyed: false,
            alone: BTreeMap::new(),
            small,
            calm: true,
            violations: Vec::new(),
        }
    }

    fn violation(&mut self, line: String) {
        if !self.is_lost() {
            self.world.note(0, &format!("VIOLATION {line}"));
            let at = self.world.now.0.as_secs_f64();
            self.violations.push(format!("at {at:.3} s: {line}"));
        }
    }

    /// Stops early after many violations, since their number may grow without limit.
    fn is_lost(&self) -> bool {
        self.violations.len() >= MAX_VIOLATIONS
    }

    fn found_and_join(&mut self) {
        self.world.act(Action::Boot(0));
        self.step_until(Duration::from_secs(10), |cluster| cluster.is_ready(0));
        self.mint(0);
        self.step_until(Duration::from_secs(5), |cluster| {
            cluster.invitation.borrow().common.is_some()
        });
        let early: Vec<usize> = (0..self.hosts)
            .filter(|host| !self.plan.late.contains(host))
            .collect();
        for host in early.iter().skip(1) {
            let after = Duration::from_millis(self.random.range(5_000));
            let at = self.world.now.plus(after);
            self.world.schedule(at, Action::Boot(*host));
        }
        let all = |cluster: &mut Self| early.iter().all(|host| cluster.is_ready(*host));
        if self.step_until(JOINED_WITHIN, all).is_none() {
            let late: Vec<&usize> = early.iter().filter(|host| !self.is_ready(**host)).collect();
            let line = format!("hosts {late:?} are not ready after {JOINED_WITHIN:?}");
            self.violation(line);
        }
    }

    /// Runs faults and user commands, and then ends both. Returns the time from the last fault to
    /// agreement.
    fn live_through(&mut self) -> Option<Duration> {
        self.make_scarce();
        let from = self.world.now.plus(Duration::from_secs(2));
        for fault in &self.plan.faults {
            self.world.note(0, &format!("fault {fault}"));
        }
        for (at, action) in &self.plan.actions {
            self.world.schedule(from.plus(at.0), *action);
        }
        let end = from.plus(self.plan.end.0);
        self.calm = false;
        while self.world.now < end && !self.is_lost() {
            self.work();
            self.step();
        }
        self.world.carry_out_crashes();
        self.calm = true;
        self.share_out();
        self.remove_by_force();
        // Leaves time for the last commands and joins.
        let mut agreed = self.agree();
        // If addresses are scarce, a host may need one that another host released and that is still
        // held back.
        if agreed.is_none() && self.small && !self.ledger.is_quiet() {
            agreed = self.agree().map(|took| AGREE_WITHIN + took);
        }
        if agreed.is_none() && self.is_rekeyed {
            agreed = self.replace_untold_hosts().map(|took| AGREE_WITHIN + took);
        }
        if agreed.is_none() {
            self.broken()
                .into_iter()
                .for_each(|line| self.violation(line));
        }
        self.remove_forgers();
        // If addresses are scarce, some hosts wait longer for theirs.
        if !self.is_displaced() {
            self.ledger.settle();
        }
        self.attach_everywhere();
        if !self.ledger.divided {
            self.edit_everywhere();
        }
        let agreed_again = self.step_until(Duration::from_secs(20), |cluster| {
            cluster.pending.is_empty() && cluster.broken().is_empty()
        });
        if agreed_again.is_none() {
            for line in self.broken() {
                self.violation(format!("in the end: {line}"));
            }
        } else if self.forgers().is_empty() && !self.restored_alone {
            self.check_objects();
            self.remove_two_with_one_key();
            self.check_administrator();
        }
        agreed
    }

    fn agree(&mut self) -> Option<Duration> {
        self.step_until(AGREE_WITHIN, |cluster| {
            cluster.is_settled() && cluster.broken().is_empty()
        })
    }

    /// Compares the nodes with the promises, with one exception: a member that forked its roster
    /// chain has divided the cluster until it is removed, and all nodes must know about the fork.
    fn broken(&mut self) -> Vec<String> {
        if !self.forgers().is_empty() {
            return self.blind_to_forks();
        }
        // If only the forking host itself had the other branch, and it is gone, there is only one
        // branch.
        if self.restored_alone && !self.is_fork_seen() {
            return Vec::new();
        }
        self.ledger
            .broken(&mut self.world, self.hosts, &self.plan.dead)
    }

    fn is_ready(&self, host: usize) -> bool {
        self.world.hosts[host]
            .machine
            .as_ref()
            .is_some_and(|shell| shell.ready)
    }

    fn is_settled(&self) -> bool {
        self.pending.is_empty() && self.removals.is_empty() && self.has_no_leftovers()
    }

    /// Does an endpoint still have an address in another host's part of the range?
    fn is_displaced(&self) -> bool {
        self.ledger.endpoints.values().any(|(host, ip)| {
            let shell = self.world.hosts[*host].machine.as_ref();
            let owner =
                shell.and_then(|shell| Some((shell.id(), shell.node().ring()?.owner(*ip)?)));
            owner.is_some_and(|(me, owner)| me != owner)
        })
    }

    fn has_no_leftovers(&self) -> bool {
        self.world.running().all(|(host, shell)| {
            shell.ready && self.cleared.get(&host) == Some(&self.world.hosts[host].boots())
        })
    }

    fn step_until(
        &mut self,
        limit: Duration,
        done: impl Fn(&mut Self) -> bool,
    ) -> Option<Duration> {
        let start = self.world.now;
        while !done(self) {
            if self.world.now.since(start) >= limit || self.is_lost() {
                return None;
            }
            self.step();
        }
        Some(self.world.now.since(start))
    }

    fn step(&mut self) {
        let until = self.world.now.plus(STEP);
        while self.world.step(until) {
            self.check();
        }
        self.check();
        self.time_out();
        self.mint_again();
        self.remove_again();
        self.try_again();
        self.clear_leftovers();
        self.note_warnings();
        watch::sizes(&self.world)
            .into_iter()
            .for_each(|line| self.violation(line));
    }

    /// After an event: records actions, answers and changes.
    fn check(&mut self) {
        for action in self.world.take_acted() {
            self.on_action(action);
        }
        for host in self.world.take_touched() {
            self.take_replies(host);
            if self.cloned.is_some() && self.runs_twice(host) {
                self.taint_own(host);
            }
            self.look_whom_that_voids(host);
            self.taint_gifts(host);
            let shell = self.world.hosts[host].machine.as_ref();
            let warnings = || shell.into_iter().flat_map(|shell| &shell.warnings);
            let is_reported = warnings().any(says_let_in_in_vain);
            for (name, vip) in warnings().filter_map(parted) {
                self.ledger.parted(name, vip);
            }
            if is_reported {
                // The sender may be gone before its alarms are checked.
                self.leave_out_if_void(host, true);
            }
            let lines = self.watch.check(&mut self.world, host, &mut self.ledger);
            lines.into_iter().for_each(|line| self.violation(line));
        }
    }

    /// Effect of an action on the promises.
    fn on_action(&mut self, action: Action) {
        match action {
            Action::Wipe(host) => self.on_wiped(host),
            Action::Remove(host) => self.on_removal(host, 1, false),
            Action::Force(host) => self.on_removal(host, 2, true),
            Action::Backup(host) => self.in_backup = self.others_known_to(host),
            Action::Restore(host) => {
                // It admits hosts and grants them space without asking others, since it knows of no
                // others.
                self.restored_alone |= self.has_forgotten_friends(host);
                self.ledger.divided |= self.restored_alone;
                // A backup does not contain members that joined later.
                self.count_uses_no_more(host);
                self.taint_forgotten_gifts(host);
                if self.plan.has(Kind::Stranded) {
                    // No host tells it which addresses it has assigned or granted since the backup.
                    self.ledger.taint([(0, u32::MAX)]);
                }
                let retained = stored(self.world.hosts[host].disk());
                let is_kept = |id: &EndpointId| {
                    let key = [&[RecordKind::ENDPOINT.0], endpoint_key(id).as_slice()].concat();
                    retained.get(Table::OwnRecords, &[&key]).is_some()
                };
                self.ledger.forget(host, is_kept);
            }
            Action::Clone(host, _) => {
                self.cloned = Some(self.world.now);
                // Each copy counts separately.
                self.count_uses_no_more(host);
                self.clone_told = false;
                // A disk can also be copied while its host is off.
                self.ledger.cloned.insert(self.id_of(host));
                self.taint(host);
            }
            Action::Unclone(host, copy) => self.end_clone(host, copy),
            Action::Fork(_) => self.ledger.divided |= self.may_divide(),
            Action::Lie(host) => {
                let liar = self.world.hosts[host].machine.as_ref();
                self.ledger.liars.extend(liar.map(Shell::id));
                self.ledger.lying.insert(host);
                self.ledger.loosen_made_by(host);
            }
            _ => {}
        }
    }

    fn count_uses_no_more(&mut self, host: usize) {
        if host < ISSUERS {
            self.scarce = None;
        }
    }

    fn others_known_to(&self, host: usize) -> BTreeSet<NodeId> {
        let shell = self.world.hosts[host].machine.as_ref();
        let roster = shell.and_then(|shell| shell.node().roster());
        let members = roster.into_iter().flat_map(Roster::members);
        let me = self.id_of(host);
        members.map(|m| m.id).filter(|id| *id != me).collect()
    }

    /// Is there a host that neither the backup nor any reachable member knows of?
    fn has_forgotten_friends(&self, host: usize) -> bool {
        let others = (0..self.world.hosts.len()).filter(|other| *other != host);
        let (known, strangers): (Vec<usize>, Vec<usize>) =
            others.partition(|other| self.in_backup.contains(&self.id_of(*other)));
        let mut received: BTreeSet<NodeId> = BTreeSet::new();
        for peer in known {
            received.extend(self.others_known_to(peer));
        }
        let came_in = |other: &usize| match &self.world.hosts[*other].machine {
            Some(shell) => shell.node().roster().is_some(),
            None => !self.world.hosts[*other].disk().is_empty(),
        };
        let mut strangers = strangers.into_iter().filter(came_in);
        strangers.any(|other| !received.contains(&self.id_of(other)))
    }

    fn id_of(&self, host: usize) -> NodeId {
        identity_of(self.seed, self.world.hosts[host].key()).id()
    }

    fn taint(&mut self, host: usize) {
        if let Some(id) = self.world.hosts[host].machine.as_ref().map(Shell::id) {
            let parts = self.space_of(&id);
            self.ledger.taint(parts);
        }
    }

    /// Is a member removed in this plan? Otherwise a fork divides nothing.
    fn may_divide(&self) -> bool {
        let kinds = [Kind::Wipe, Kind::Evict, Kind::Remove, Kind::Force];
        kinds.into_iter().any(|kind| self.plan.has(kind))
    }

    fn runs_twice(&self, host: usize) -> bool {
        let key = self.world.hosts[self.hosts].key();
        self.world.hosts[host].key() == key
    }

    fn taint_own(&mut self, host: usize) {
        let shell = self.world.hosts[host].machine.as_ref();
        let parts = shell.and_then(|shell| Some(shell.node().ring()?.parts(&shell.id())));
        self.ledger.taint(parts.unwrap_or_default());
    }

    /// Space that a node running twice took over or granted is unknown to its other copy.
    fn taint_gifts(&mut self, host: usize) {
        let shell = self.world.hosts[host].machine.as_ref();
        let catalog = shell.and_then(|shell| shell.node().catalog());
        let Some(catalog) = catalog.filter(|_| self.runs_twice(host)) else {
            return;
        };
        let cloned = &self.ledger.cloned;
        let mut grants = catalog.grants();
        grants.retain(|(writer, _)| cloned.contains(writer));
        let parts = grants.iter().map(|(_, grant)| (grant.start, grant.last));
        self.ledger.taint(parts.collect::<Vec<_>>());
    }

    /// Space granted since the backup that only the recipient remembers: the restored host can't
    /// know whom to ask, and will grant it again.
    fn taint_forgotten_gifts(&mut self, host: usize) {
        let id = self.id_of(host);
        let mut known: BTreeMap<(u32, u32, NodeId), bool> = BTreeMap::new();
        for (_, shell) in self.world.running() {
            let grants = shell.node().catalog().map(Catalog::grants);
            for (_, grant) in grants.into_iter().flatten().filter(|(by, _)| *by == id) {
                let by_another = known.entry((grant.start, grant.last, grant.to));
                *by_another.or_default() |= shell.id() != grant.to;
            }
        }
        let forgotten = known.into_iter().filter(|(_, by_another)| !by_another);
        let parts = forgotten.map(|((start, last, _), _)| (start, last));
        self.ledger.taint(parts.collect::<Vec<_>>());
    }

    /// All space that a node owns according to any host: some learn of its latest part only later.
    fn space_of(&self, id: &NodeId) -> BTreeSet<(u32, u32)> {
        let shells = self.world.running();
        let rings = shells.filter_map(|(_, shell)| shell.node().ring());
        rings.flat_map(|ring| ring.parts(id)).collect()
    }

    fn end_clone(&mut self, host: usize, copy: usize) {
        self.ledger.forget(copy, |_| false);
        // If one copy overwrote a record of the other, the other writes it again after a pause, if
        // it still runs.
        self.ledger.loosen_made_by(host);
        self.taint(host);
        let since = self.cloned.take();
        let long = since.is_some_and(|since| self.world.now.since(since) >= CLONE_NOTICED);
        if long && !self.clone_told && self.clone_was_seen(host) {
            self.violation(format!("{host} ran twice, and nobody raised an alarm"));
        }
    }

    /// Could both copies be detected, with no other fault on that host or its links?
    fn clone_was_seen(&self, host: usize) -> bool {
        self.plan.faults.iter().all(|fault| match fault.kind {
            Kind::Clone | Kind::Weather | Kind::Newer | Kind::Liar | Kind::Late => true,
            _ => fault.actions.iter().all(|(_, action)| match action {
                Action::Block(..) | Action::Unblock(..) => false,
                action => action.host() != host,
            }),
        })
    }

    fn note_warnings(&mut self) {
        let mut lines = Vec::new();
        for (index, host) in self.world.hosts.iter_mut().enumerate() {
            let warnings = host
                .machine
                .as_mut()
                .map(|shell| std::mem::take(&mut shell.warnings));
            lines.extend(warnings.into_iter().flatten().map(|line| (index, line)));
        }
        for (index, warning) in lines {
            // Effects of a command that no check has seen yet.
            if let Some((name, vip)) = parted(&warning) {
                self.ledger.parted(name, vip);
            }
            let forked = matches!(warning, ClusterWarning::RosterForked { .. });
            self.clone_told |= forked || says_twice(&warning);
            self.ledger.divided |= forked && self.may_divide();
            if !self.is_expected(index, &warning) {
                self.violation(format!("{index} raised an alarm: {warning}"));
            }
        }
    }

    /// Is an alarm of this host an expected effect of this run's faults?
    fn is_expected(&mut self, host: usize, warning: &ClusterWarning) -> bool {
        if says_let_in_in_vain(warning) {
            return self.is_told_to_begin_anew(host);
        }
        let has = |kind| self.plan.has(kind);
        match warning {
            // Both sides of a split may create the same name, which causes an expected alarm.
            ClusterWarning::CreatedTwice { .. } | ClusterWarning::ServicesParted { .. } => true,
            // Small ranges fill up, which is reported.
            ClusterWarning::NetworkNearlyFull { .. } => true,
            ClusterWarning::RosterForked { .. } => {
                has(Kind::Clone) || has(Kind::Fork) || has(Kind::Stranded) || self.restored_alone
            }
            ClusterWarning::Removed { .. } => self.ledger.evicted.contains(&host),
            // A lying member may claim that it took over other hosts' space. That has an effect
            // once the owner is removed.
            ClusterWarning::AddressTaken { .. } => {
                !(self.ledger.is_quiet() && self.ledger.liars.is_empty())
            }
            ClusterWarning::SecretReplaced => self.may_divide() || has(Kind::Fork),
            ClusterWarning::ImpossibleVip { .. } => has(Kind::Liar),
            warning if says_twice(warning) => {
                // Restored from a backup, and numbered its starts by a clock that was ahead.
                let restored = (has(Kind::Restore) || has(Kind::Stranded)) && has(Kind::Clock);
                has(Kind::Clone) || has(Kind::Liar) || restored
            }
            _ => false,
        }
    }
}

/// Alarms about a node that runs twice.
fn says_twice(warning: &ClusterWarning) -> bool {
    matches!(
        warning,
        ClusterWarning::CloneSuspected { .. }
            | ClusterWarning::CloneOfThisNode { .. }
            | ClusterWarning::CloneWrites { .. }
    )
}

/// Alarm that the host that admitted this node was not allowed to.
fn says_let_in_in_vain(warning: &ClusterWarning) -> bool {
    matches!(
        warning,
        ClusterWarning::LetInByRemoved { .. } | ClusterWarning::LeftOut
    )
}

/// The service that got another address, and its name.
fn parted(warning: &ClusterWarning) -> Option<(&Label, Ipv4Addr)> {
    match warning {
        ClusterWarning::ServicesParted { service, vip, .. } => Some((service, *vip)),
        _ => None,
    }
}

/// Result of starting from this disk.
fn stored(disk: &[Batch]) -> Stored {
    let mut stored = Stored::default();
    disk.iter().for_each(|batch| stored.apply(batch));
    stored
}
