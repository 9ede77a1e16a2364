//! Administrators who notice that a member forked its roster chain: they remove the member, and all
//! hosts agree again.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_model::NodeId;

use super::{AGREE_WITHIN, Cluster};
use crate::faults::Action;
use crate::nodes::{Shell, identity_of};

/// Time after which removed hosts join again.
const BEGUN_ANEW: Duration = Duration::from_secs(5);

/// Time after which an isolated host is noticed.
const SEEN_ALONE: Duration = Duration::from_secs(20);

impl Cluster {
    /// Members that forked their chains, according to any host. While they are members the cluster
    /// may be divided.
    pub(super) fn forgers(&self) -> BTreeSet<NodeId> {
        let rosters = self
            .world
            .running()
            .filter(|(host, _)| !self.ledger.evicted.contains(host))
            .filter_map(|(_, shell)| shell.node().roster());
        rosters
            .flat_map(|roster| roster.forks().iter().map(move |fork| (roster, fork.issuer)))
            .filter(|(roster, issuer)| roster.is_member(issuer))
            .map(|(_, issuer)| issuer)
            .collect()
    }

    pub(super) fn is_fork_seen(&self) -> bool {
        self.world.running().any(|(_, shell)| sees(shell))
    }

    /// Hosts that have not heard of any fork.
    pub(super) fn blind_to_forks(&self) -> Vec<String> {
        let blind = self.world.running().filter(|(_, shell)| !sees(shell));
        let blind: Vec<usize> = blind.map(|(host, _)| host).collect();
        (!blind.is_empty())
            .then(|| format!("hosts {blind:?} have not seen that a chain was forked"))
            .into_iter()
            .collect()
    }

    /// A host that others no longer consider a member is told so, with three exceptions: its chain
    /// of admissions is too long to be believed; it rejects the removal of the forking host,
    /// because the remover was admitted by the other branch; or neither side knows the other, as
    /// with a host from a backup and the hosts it admitted. Administrators notice that it is
    /// isolated.
    fn see_who_is_alone(&mut self) {
        let now = self.world.now;
        for host in 0..self.hosts {
            if !self.is_alone(host) {
                self.alone.remove(&host);
            } else if now.since(*self.alone.entry(host).or_insert(now)) >= SEEN_ALONE {
                self.alone.remove(&host);
                self.world.schedule(now, Action::Wipe(host));
                self.world.schedule(now, Action::Boot(host));
            }
        }
    }

    /// A host that is no member and lacks the new secret gets no answer at all, so nobody tells it.
    /// Returns how long the others take to agree without it; `None` if there is no such host.
    pub(super) fn replace_untold_hosts(&mut self) -> Option<Duration> {
        if !(0..self.hosts).any(|host| self.is_alone(host)) {
            return None;
        }
        self.step_until(AGREE_WITHIN * 2, |cluster| {
            cluster.see_who_is_alone();
            cluster.is_settled() && cluster.broken().is_empty()
        })
    }

    fn is_alone(&mut self, host: usize) -> bool {
        let shell = self.world.hosts[host].machine.as_ref();
        let known = shell.and_then(|shell| Some((shell.id(), shell.node().roster()?)));
        let hears_nothing = known.is_some_and(|(me, roster)| roster.is_member(&me));
        if hears_nothing {
            self.look_who_let_in(host);
        }
        // The last host of a cluster still counts as a member.
        let has_others = || self.able().iter().any(|other| *other != host);
        hears_nothing && self.ledger.evicted.contains(&host) && has_others()
    }

    /// A host admitted by one branch may have removed the forking member without the other side
    /// knowing.
    fn remove_on_each_side(&mut self) {
        if !self.removals.is_empty() {
            return;
        }
        let forgers = self.forgers();
        if !self.is_anybody_left(&forgers) {
            return;
        }
        self.send_away(&forgers);
        let gone: BTreeSet<NodeId> = forgers.into_iter().chain(self.lost_members()).collect();
        for id in gone {
            if (0..self.hosts).all(|host| self.id_of(host) != id) {
                self.remove_soon(id);
            }
        }
    }

    /// Earlier identities of hosts that lost their disks, if a member still lists them: a forking
    /// member may have received their removal and not passed it on.
    fn lost_members(&self) -> Vec<NodeId> {
        let able = self.able();
        let rosters = able.iter().filter_map(|host| {
            let shell = self.world.hosts[*host].machine.as_ref();
            shell.and_then(|shell| shell.node().roster())
        });
        let rosters: Vec<_> = rosters.collect();
        let former = (0..self.hosts).flat_map(|host| {
            let (of, lost) = self.world.hosts[host].key();
            (0..lost).map(move |earlier| identity_of(self.seed, (of, earlier)).id())
        });
        former
            .filter(|id| rosters.iter().any(|roster| roster.is_member(id)))
            .collect()
    }

    /// At least one host must remain to remove the others.
    fn is_anybody_left(&self, forgers: &BTreeSet<NodeId>) -> bool {
        let mut others = self.able().into_iter();
        others.any(|host| !forgers.contains(&self.id_of(host)))
    }

    /// Removes those that are still running, which then join again.
    fn send_away(&mut self, forgers: &BTreeSet<NodeId>) {
        let anew = self.world.now.plus(BEGUN_ANEW);
        for host in 0..self.hosts {
            if forgers.contains(&self.id_of(host)) {
                self.on_removal(host, 1, false);
                self.world.schedule(anew, Action::Wipe(host));
                self.world.schedule(anew, Action::Boot(host));
            }
        }
    }

    /// Administrators remove all members that forked their chains. Their hosts return with new
    /// identities.
    pub(super) fn remove_forgers(&mut self) {
        let forgers = self.forgers();
        if forgers.is_empty() || !self.is_anybody_left(&forgers) {
            return;
        }
        self.ledger.divided = true;
        self.send_away(&forgers);
        // Some hosts first return to the wrong side, and then start again.
        let whole = self.step_until(AGREE_WITHIN * 2, |cluster| {
            cluster.see_who_is_alone();
            cluster.remove_on_each_side();
            cluster.is_settled() && cluster.forgers().is_empty() && cluster.broken().is_empty()
        });
        if whole.is_none() {
            for line in self.broken() {
                self.violation(format!("after the forgers went: {line}"));
            }
        }
    }
}

fn sees(shell: &Shell) -> bool {
    let roster = shell.node().roster();
    roster.is_some_and(|roster| !roster.forks().is_empty())
}
