//! Generated stories, against the promise that clients never change to another copy of a service's
//! data unless a user asked for that copy. The judge sees only the commands, and the data that
//! clients get.

mod examples;
mod world;

use std::collections::BTreeSet;

use proptest::prelude::*;
use serde_json::json;

use super::tests::up;
use crate::compose::arguments::StartKind;
use crate::compose::model::Model;
use world::{HOSTS, World, model};

#[derive(Clone, Copy, Debug)]
enum Act {
    Up(&'static str),
    /// The image can't be pulled.
    FailedUp(&'static str),
    /// `up` without names, together with the next host.
    Race,
    /// `scale db=1`, which is no request for a copy.
    Scale,
    PlainUp,
    Stop,
    Down,
    DownWithVolumes,
    PlainDownWithVolumes,
    Release,
    RestartDaemon,
    RestartEngine,
    SwitchOff,
    SwitchOn,
    Remove,
    Split,
    Heal,
    Wait,
}

const ACTS: [Act; 24] = [
    Act::Up(""),
    Act::Up(""),
    Act::Up("web"),
    Act::Up("db"),
    Act::FailedUp(""),
    Act::FailedUp("db"),
    Act::Race,
    Act::Scale,
    Act::PlainUp,
    Act::PlainUp,
    Act::Stop,
    Act::Down,
    Act::DownWithVolumes,
    Act::PlainDownWithVolumes,
    Act::Release,
    Act::RestartDaemon,
    Act::RestartEngine,
    Act::SwitchOff,
    Act::SwitchOn,
    Act::SwitchOn,
    Act::Remove,
    Act::Split,
    Act::Heal,
    Act::Wait,
];

#[derive(Default)]
struct Judge {
    /// The data that a user has named, or has added a copy to, and that has not become stale.
    asked: BTreeSet<u32>,
    /// All data that a user has ever named.
    named: BTreeSet<u32>,
    /// The data that the clients of each host have last got.
    last: [BTreeSet<u32>; HOSTS],
}

impl Judge {
    fn check(&mut self, world: &World, host: usize) {
        let used = world.used_by(host);
        if used.is_empty() {
            return;
        }

        let last = std::mem::replace(&mut self.last[host], used.clone());
        let unasked = used
            .difference(&last)
            .filter(|data| !self.asked.contains(data));
        let permitted = usize::from(last.is_empty());
        assert!(
            unasked.count() <= permitted,
            "clients of h{host} changed from {last:?} to {used:?}"
        );
    }

    /// Checks that clients still get their running copy, unless a user has named another one.
    fn check_service(&self, world: &World, host: usize) {
        let used = world.used_by(host);
        for (at, other) in world.hosts.iter().enumerate() {
            if let Some(data) = other.data
                && other.runs_db()
                && world.reaches(host, at)
                && self.last[host].contains(&data)
                && self.named.iter().all(|named| *named == data)
            {
                assert!(used.contains(&data), "clients of h{host} lost h{at}");
            }
        }
    }

    /// Clients begin again if a user deletes their data, or the copy that was to replace it.
    fn delete(&mut self, data: u32) {
        for last in &mut self.last {
            if last.contains(&data) || self.asked.contains(&data) {
                last.clear();
            }
        }
    }
}

struct Story {
    world: World,
    judge: Judge,
    model: Model,
}

impl Story {
    fn settle(&mut self) {
        self.world
            .settle_with(|world, host| self.judge.check(world, host));
        (0..HOSTS).for_each(|host| self.judge.check_service(&self.world, host));
    }

    fn up(&mut self, hosts: &[usize], named: &str, succeeds: bool) {
        let Self {
            world,
            judge,
            model,
        } = self;
        let beside = world.used_by(hosts[0]);
        let plans = Vec::from_iter(
            hosts
                .iter()
                .map(|&host| (host, world.plan(host, model, named))),
        );

        let mut starts = Vec::new();
        for (host, plan) in plans {
            let Ok(mut plan) = plan else { continue };
            while !world.claim(host, &plan) {
                plan = world.plan(host, model, named).unwrap();
            }
            starts.extend(plan.here.iter().map(|name| (host, *name)));
        }

        if hosts.iter().all(|other| world.reaches(hosts[0], *other)) {
            let empty = starts
                .iter()
                .filter(|(host, name)| *name == "db" && world.hosts[*host].data.is_none());
            assert!(empty.count() <= 1, "two new databases");
        }
        if succeeds {
            starts
                .iter()
                .for_each(|(host, name)| world.start(*host, name));
        }
        if named == "db" {
            let own = world.hosts[hosts[0]].data;
            judge.asked.extend(beside.into_iter().chain(own));
            judge.named.extend(own);
            assert!(
                !succeeds || world.used_by(hosts[0]).contains(&own.unwrap()),
                "the named copy is not used"
            );
        }
    }

    fn scale(&mut self, host: usize) {
        let mut request = up(&self.model, "db");
        request.kind = StartKind::Scale;
        let plan = self.world.plan_of(host, &self.model, &request).unwrap();
        assert!(self.world.claim(host, &plan));
        self.world.start(host, "db");
    }

    fn wait(&mut self) {
        // Claims end first, and only then can their copies become stale.
        for _ in 0..2 {
            self.world.pass_time();
            self.settle();
        }
        for (at, host) in self.world.hosts.iter().enumerate() {
            if let Some(data) = host.data
                && !host.runs_db()
                && !self.world.used_by(at).is_empty()
            {
                self.judge.asked.remove(&data);
            }
        }
    }

    fn act(&mut self, at: usize, act: Act) {
        let next = (at + 1) % HOSTS;
        let is_next_on = !self.world.hosts[next].is_off;
        let host = &mut self.world.hosts[at];
        match act {
            Act::Wait => self.wait(),
            Act::Heal => self.world.hosts.iter_mut().for_each(|host| host.side = 0),
            Act::Remove => {
                host.is_off = true;
                host.is_removed = true;
            }
            Act::SwitchOn => {
                host.is_off = host.is_removed;
                host.restart_daemon();
                self.world.pass(at);
            }
            _ if host.is_off => {}
            Act::SwitchOff => host.is_off = true,
            Act::RestartDaemon => host.restart_daemon(),
            Act::RestartEngine => {
                host.is_engine_away = true;
                self.settle();
                // Unlike in `wait`, no copy becomes stale beside one whose state is unknown.
                self.world.pass_time();
                self.settle();
                self.world.hosts[at].is_engine_away = false;
            }
            Act::Release => {
                if let Some(data) = host.data {
                    self.judge.delete(data);
                }
                self.judge.last[at].clear();
                self.world.release(at);
            }
            Act::Scale => self.scale(at),
            Act::Split => host.side = 1,
            Act::Race if is_next_on => self.up(&[at, next], "", true),
            Act::Race => {}
            Act::Up(named) => self.up(&[at], named, true),
            Act::FailedUp(named) => {
                self.up(&[at], named, false);
                self.wait();
            }
            // Otherwise the containers are on a bridge.
            Act::PlainUp if host.is_held => ["db", "web"]
                .into_iter()
                .for_each(|name| self.world.start(at, name)),
            Act::PlainUp => {}
            Act::Stop => host.containers.values_mut().for_each(|runs| *runs = false),
            Act::Down => self.world.down(at),
            Act::DownWithVolumes | Act::PlainDownWithVolumes => {
                if let Some(data) = host.data.take() {
                    self.judge.delete(data);
                }
                self.world.down(at);
                if matches!(act, Act::DownWithVolumes) {
                    self.world.vacate(at);
                }
            }
        }
        self.settle();
    }
}

fn run_stories(count: u32) {
    let order = Just(Vec::from_iter(0..HOSTS)).prop_shuffle();
    let acts = prop::collection::vec((0..HOSTS, prop::sample::select(&ACTS[..]), order), 1..36);
    let config = ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(count)
    };
    proptest!(config, |(acts in acts, has_dependency in any::<bool>())| {
        let web = if has_dependency { json!({"depends_on": {"db": {}}}) } else { json!({}) };
        let mut story = Story {
            world: World::new(),
            judge: Judge::default(),
            model: model(json!({"db": {"volumes": [{"type": "volume", "source": "data"}]}, "web": web})),
        };
        for (host, act, order) in acts {
            story.world.order = order;
            story.act(host, act);
        }
    });
}

#[test]
fn clients_keep_their_data_in_300_stories() {
    run_stories(300);
}

#[test]
fn clients_keep_their_data_in_10_000_stories() {
    run_stories(10_000);
}
