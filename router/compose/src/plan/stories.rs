//! Generated stories of a project on three hosts. A judge knows from the commands alone which copies
//! of the database each host's clients must have, and which commands must be refused.

mod examples;
mod world;

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::Risk;
use crate::leaving::Departure;
use world::{World, shop};

const HOSTS: usize = 3;
const RISKS: [Risk; 5] = [
    Risk::SecondCopy,
    Risk::EmptyData,
    Risk::OldData,
    Risk::Failover,
    Risk::FreshStart,
];

struct Story {
    world: World,
    rng: StdRng,
    /// The hosts of db that the user has last asked for, as each host can know them.
    expected: [BTreeSet<usize>; HOSTS],
    /// The side that has changed them in the present split. The other one then changes nothing.
    changing_side: Option<usize>,
    log: Vec<String>,
}

impl Story {
    fn is_split(&self) -> bool {
        (0..HOSTS).any(|host| !self.world.reaches(0, host))
    }

    fn may_change(&self, host: usize) -> bool {
        self.changing_side
            .is_none_or(|side| side == self.world.hosts[host].side)
    }

    fn expect(&mut self, by: usize, hosts: &BTreeSet<usize>) {
        if self.is_split() {
            self.changing_side = Some(self.world.hosts[by].side);
        }
        for host in (0..HOSTS).filter(|host| self.world.reaches(by, *host)) {
            self.expected[host].clone_from(hosts);
        }
    }

    /// Returns the risks of giving the database this host, and its hosts afterwards.
    fn judge(&self, host: usize) -> (BTreeSet<Risk>, BTreeSet<usize>) {
        let World { hosts, .. } = &self.world;
        let present = &self.expected[host];
        let reaches = |other: &usize| self.world.reaches(host, *other);
        let has_data = |one: usize| hosts[one].data.contains("db");
        if present.contains(&host) {
            return (BTreeSet::new(), present.clone());
        }
        if present
            .iter()
            .any(|one| reaches(one) && self.world.running("db")[*one] > 0)
        {
            return ([Risk::SecondCopy].into(), present | &[host].into());
        }

        let risks = [
            (Risk::Failover, !present.iter().all(reaches)),
            (Risk::EmptyData, !has_data(host) && !present.is_empty()),
            (Risk::OldData, has_data(host) && !present.is_empty()),
        ];
        let found = risks
            .into_iter()
            .filter_map(|(risk, applies)| applies.then_some(risk));
        (found.collect(), [host].into())
    }

    fn name_database(&mut self, host: usize) {
        let (risks, hosts) = self.judge(host);
        let is_first = self.expected[host].is_empty();
        let refused = self
            .world
            .up(host, "db", &[Risk::OtherFile])
            .err()
            .unwrap_or_default();
        // Leftovers of earlier copies decide about a first one.
        assert!(
            is_first || refused == risks,
            "{refused:?}, not {risks:?}: {:#?}",
            self.log
        );

        if !refused.is_empty() {
            if self.rng.random_ratio(1, 3) {
                return;
            }
            self.log.push(format!("accepts {refused:?}"));
            self.world
                .up(host, "db", &[&RISKS[..], &[Risk::OtherFile]].concat())
                .unwrap();
        }
        if hosts != self.expected[host] {
            self.expect(host, &hosts);
        }
    }

    fn remove_database(&mut self, host: usize, departure: Departure) {
        let mut hosts = self.expected[host].clone();
        let running = self.world.running("db");
        let is_served = hosts
            .iter()
            .any(|one| *one != host && self.world.reaches(host, *one) && running[*one] > 0);
        self.world.remove(host, "db", departure);
        if (departure == Departure::WithVolumes || is_served) && hosts.remove(&host) {
            self.expect(host, &hosts);
        }
    }

    fn heal(&mut self) {
        if let Some(side) = self.changing_side.take() {
            let host = (0..HOSTS)
                .find(|host| self.world.hosts[*host].side == side)
                .unwrap();
            let hosts = self.expected[host].clone();
            self.expected.fill(hosts);
        }
        for host in &mut self.world.hosts {
            host.side = 0;
        }
    }

    fn act(&mut self) {
        let host = self.rng.random_range(0..HOSTS);
        let has_database = !self.expected[host].is_empty();
        let action = self.rng.random_range(0..12);
        self.log
            .push(format!("h{host}: {action}, expecting {:?}", self.expected));
        match action {
            0..=2 if self.may_change(host) => self.name_database(host),
            3 | 4 if has_database => {
                let before = self.world.running("db");
                let named = if action == 3 { "" } else { "web" };
                let result = self.world.up(host, named, &[Risk::OtherFile]);
                assert_eq!(result, Ok(()), "a needless refusal: {:#?}", self.log);
                let is_listed = self.expected[host].contains(&host);
                assert!(
                    is_listed || self.world.running("db") == before,
                    "{:#?}",
                    self.log
                );
            }
            5 => self.world.set_running(host, "db", false),
            // A restart policy, or plain Compose at boot.
            6 => self.world.set_running(host, "db", true),
            7 if has_database && self.world.hosts[host].containers.contains_key("web") => {
                self.world.start(host, "db", 1)
            }
            8 if self.may_change(host) => {
                let departure =
                    [Departure::Containers, Departure::WithVolumes][self.rng.random_range(0..2)];
                self.remove_database(host, departure);
            }
            9 if !self.is_split() => {
                self.world.settle();
                self.world.hosts[host].side = 1;
            }
            10 | 11 => self.heal(),
            _ => {}
        }
    }

    fn check(&mut self) {
        // Records arrive in any order, and daemons react in between.
        for _ in 0..self.rng.random_range(0..6) {
            let [from, to] = [(); 2].map(|()| self.rng.random_range(0..HOSTS));
            self.world.deliver(from, to);
            self.world.follow(to);
        }
        self.world.settle();
        for host in 0..HOSTS {
            let listed = self.world.listed(host, "db");
            assert_eq!(listed, self.expected[host], "for h{host}: {:#?}", self.log);
        }
    }
}

fn run(count: u64) {
    let first: u64 = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    for seed in (0..count).map(|nth| first << 16 | nth) {
        let mut story = Story {
            world: World::new(shop(), HOSTS),
            rng: StdRng::seed_from_u64(seed),
            expected: Default::default(),
            changing_side: None,
            log: vec![format!("seed {seed}")],
        };
        for _ in 0..25 {
            story.act();
            story.check();
        }
    }
}

#[test]
fn clients_have_exactly_the_copies_that_the_user_has_asked_for() {
    run(200);
}

#[test]
fn ten_thousand_stories_keep_the_promise() {
    run(10_000);
}
