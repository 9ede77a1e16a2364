//! Rare orders of events around locked and inherited addresses. The simulator's checks must find the
//! wrong ones, and accept the right ones.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use weft_core::mutation::{self, Mutation};
use weft_core::node::{Command, Deviation};
use weft_model::objects::{EndpointKind, Kind, Object, Vote, Voters};
use weft_model::{AddressPlan, Label};
use weft_sim::faults::Action;
use weft_sim::liars::stage::{Stage, administrator};
use weft_sim::promises::Ledger;
use weft_sim::watch::Watch;

const A_WHILE: Duration = Duration::from_secs(30);

/// A cluster of administrators whose steps are checked.
struct Watched {
    stage: Stage,
    watch: Watch,
    ledger: Ledger,
}

impl Watched {
    fn new(seed: u64, hosts: usize) -> Self {
        let mut watched = Self {
            stage: Stage::with(seed, &vec![administrator(); hosts - 1]).unwrap(),
            watch: Watch::default(),
            ledger: Ledger::new(AddressPlan::DEFAULT_RANGE),
        };
        watched.run(A_WHILE);
        watched
    }

    /// Returns whether `is_done` became true within `limit`.
    fn run_until(&mut self, limit: Duration, is_done: impl Fn(&Stage) -> bool) -> bool {
        let end = self.stage.cluster.world.now.plus(limit);
        loop {
            let world = &mut self.stage.cluster.world;
            for host in world.take_touched() {
                let violations = self.watch.check(world, host, &mut self.ledger);
                assert!(violations.is_empty(), "{violations:?}");
            }
            if is_done(&self.stage) {
                return true;
            }
            if !self.stage.cluster.world.step(end) {
                return false;
            }
        }
    }

    fn run(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    fn act(&mut self, action: Action) {
        self.stage.cluster.world.act(action);
    }

    fn remove(&mut self, by: usize, host: usize, force: bool) {
        let node = format!("host-{host}");
        self.stage
            .cluster
            .tell(by, Command::RemoveNode { node, force });
    }

    /// Tells a host to start a container at this address.
    fn claim(&mut self, host: usize, ip: u32) {
        let attach = Command::Attach {
            kind: EndpointKind::Container,
            names: vec![Label::parse("app").unwrap()],
            network: Label::parse("default").unwrap(),
            ip: Some(Ipv4Addr::from(ip)),
            labels: BTreeMap::new(),
        };
        self.stage.cluster.tell(host, attach);
    }

    /// Makes a host write a record that it would write only in a race.
    fn write(&mut self, host: usize, object: Object) {
        let deviation = Deviation::Object(Box::new(object), Duration::ZERO);
        self.stage.misbehave(host, deviation);
    }

    fn owns(&self, host: usize, ip: u32) -> bool {
        let ring = self.stage.node(host).unwrap().ring().unwrap();
        ring.owner(ip.into()) == Some(self.stage.id(host))
    }

    /// Returns a host's latest set of voters.
    fn voters(&self, host: usize) -> Voters {
        let catalog = self.stage.node(host).unwrap().catalog().unwrap();
        let sets = [0, 1].map(|key| catalog.own_object(&self.stage.id(host), Kind::VOTERS, &[key]));
        let sets = sets.into_iter().filter_map(|object| match object {
            Some(Object::Voters(set)) => Some(set),
            _ => None,
        });
        sets.max_by_key(|set| set.version).unwrap()
    }

    /// Returns an address of the default network that a host's voters have locked.
    fn locked_address(&self, host: usize) -> u32 {
        let end = u32::from(AddressPlan::DEFAULT_RANGE.network()) + 0xffff;
        let locked = self.voters(host).locked.into_iter();
        let locked = locked.map(|(first, last)| (first, last.min(end)));
        let largest = locked.max_by_key(|(first, last)| last.saturating_sub(*first));
        let (first, last) = largest.unwrap();
        first.midpoint(last) - 5
    }
}

/// The request waits in the socket, which the host reads before it looks at its timers.
#[test]
fn host_that_has_just_started_gives_no_locked_address_away() {
    for (seed, requester) in (0..8).zip([1, 2].into_iter().cycle()) {
        let mut hosts = Watched::new(seed, 3);
        let locked = hosts.locked_address(0);
        hosts.stage.stop(0);
        hosts.stage.start(0);
        assert!(hosts.run_until(A_WHILE, |stage| stage.shell(0).unwrap().ready));

        hosts.act(Action::Pause(0));
        hosts.claim(requester, locked);
        hosts.run(Duration::from_millis(100));
        hosts.act(Action::Resume(0));
        hosts.run(A_WHILE);
        assert!(hosts.owns(requester, locked), "seed {seed}");
    }
}

#[test]
#[should_panic(expected = "which its voters have locked")]
fn host_that_reads_its_locks_too_late_is_caught() {
    mutation::select(Some(Mutation::LateLocks));
    host_that_has_just_started_gives_no_locked_address_away();
}

/// A set lists addresses of another host if it was chosen just after their grant. In an old cluster,
/// the addresses of a destroyed host return to the member that gave them to it.
#[test]
fn remover_may_pass_on_addresses_that_its_own_voters_still_list() {
    mutation::select(Some(Mutation::OldAtOnce));
    let mut hosts = Watched::new(1, 4);
    let ip = hosts.locked_address(1);
    hosts.claim(3, ip);
    hosts.run(A_WHILE);
    assert!(hosts.owns(3, ip));

    let mut set = hosts.voters(0);
    (set.base, set.version) = (set.version, set.version + 1);
    set.locked.push((ip, ip));
    set.locked.sort_unstable();
    hosts.write(0, Object::Voters(set));
    hosts.run(A_WHILE);
    assert!(hosts.voters(0).locked.contains(&(ip, ip)));

    hosts.stage.stop(3);
    hosts.run(A_WHILE);
    hosts.remove(0, 3, true);
    hosts.run(A_WHILE);
    assert!(hosts.owns(1, ip));
}

/// A restored host writes the records of its start again when its lost ones return. By then, the
/// voters can have withdrawn the promises that had put the set of its vote in force.
#[test]
fn restored_host_may_repeat_its_vote_after_the_takeover() {
    let mut hosts = Watched::new(1, 4);
    let subject = hosts.stage.id(1);
    let vote = Vote {
        subject,
        seen: 0,
        gone: Some(hosts.voters(1).version),
        upto: 0,
    };
    hosts.stage.stop(1);
    hosts.run(A_WHILE);
    hosts.remove(0, 1, false);
    // Votes stay until no set names the removed host.
    for newcomer in [4, 5] {
        hosts.run(A_WHILE);
        hosts.stage.join(newcomer, 0, administrator()).unwrap();
    }
    hosts.run(A_WHILE);
    let catalog = hosts.stage.node(3).unwrap().catalog().unwrap();
    assert!((0..4).all(|voter| catalog.vote(&hosts.stage.id(voter), &subject).is_none()));

    hosts.write(3, Object::Vote(vote));
    hosts.run(A_WHILE);
}
