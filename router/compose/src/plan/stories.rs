//! Generated stories, against both halves of the promise: clients never change to another copy of a
//! service's data unless a user asked for that copy, and such a copy gets clients whenever it runs,
//! until a user replaces it.

mod examples;
mod file;
mod judge;
mod schedulers;
mod world;

use std::cell::Cell;

use proptest::prelude::*;
use proptest::sample::select;

use super::tests::up;
use crate::arguments::StartKind;
use file::{File, Mount, PROJECT, SUBJECTS};
use judge::Judge;
use world::{HOSTS, World};

/// The arguments of `up`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Names {
    None,
    Subject,
    Web,
    WebWithoutDependencies,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Started,
    /// `--force-recreate`.
    Recreated,
    /// `create`, `--no-start`, or a start that fails.
    Created,
    /// The image can't be pulled.
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Act {
    Up(Names, Outcome),
    /// `up` without names, together with the next host.
    Race,
    /// `scale db=1`, which is no request for a copy.
    Scale,
    PlainUp,
    Stop,
    Start,
    /// `stop`, and `start` minutes later.
    Pause,
    Reboot,
    Down,
    DownWithVolumes,
    PlainDownWithVolumes,
    /// `weft compose rm --stop db`.
    Retire,
    Release,
    /// A new file or image gives the subject its first mount, and this host is updated.
    AddMount(Mount),
    /// The subject gets its other name, and all hosts run `up --remove-orphans`.
    Rename,
    RestartDaemon,
    RestartEngine,
    Wait,
    SwitchOff,
    SwitchOn,
    Remove,
    Split,
    Heal,
}

const ROUTINE: &[Act] = &[
    Act::Up(Names::None, Outcome::Started),
    Act::Up(Names::None, Outcome::Started),
    Act::Up(Names::None, Outcome::Recreated),
    Act::Up(Names::None, Outcome::Created),
    Act::Up(Names::None, Outcome::Nothing),
    Act::Up(Names::Web, Outcome::Started),
    Act::Up(Names::WebWithoutDependencies, Outcome::Started),
    Act::Up(Names::Subject, Outcome::Started),
    Act::Up(Names::Subject, Outcome::Recreated),
    Act::Up(Names::Subject, Outcome::Created),
    Act::Up(Names::Subject, Outcome::Nothing),
    Act::Race,
    Act::Scale,
    Act::PlainUp,
    Act::PlainUp,
    Act::Stop,
    Act::Stop,
    Act::Start,
    Act::Pause,
    Act::Reboot,
    Act::Down,
    Act::DownWithVolumes,
    Act::PlainDownWithVolumes,
    Act::Retire,
    Act::Release,
    Act::AddMount(Mount::OfImage),
    Act::AddMount(Mount::LogDirectory),
    Act::Rename,
    Act::RestartDaemon,
    Act::RestartEngine,
    Act::Wait,
];
const OUTAGES: &[Act] = &[
    Act::SwitchOff,
    Act::SwitchOn,
    Act::SwitchOn,
    Act::Remove,
    Act::Split,
    Act::Heal,
];

struct Story {
    world: World,
    judge: Judge,
    file: File,
}

impl Story {
    fn new(file: File) -> Self {
        let mut world = World::new();
        world.mount = file.mount;
        Self {
            world,
            judge: Judge::default(),
            file,
        }
    }

    fn play(file: File, acts: &[(usize, Act)]) -> Self {
        let mut story = Self::new(file);
        for &(host, act) in acts {
            story.act(host, act);
        }
        story
    }

    fn settle(&mut self) {
        self.world
            .settle_with(|world, host| self.judge.check_data(world, host));
        (0..HOSTS).for_each(|host| self.judge.check_service(&self.world, host));
    }

    fn wait(&mut self) {
        // The end of a claim can start another timer.
        for _ in 0..2 {
            self.world.pass_time();
            self.settle();
        }
        self.judge.on_wait(&self.world);
    }

    fn up(&mut self, hosts: &[usize], names: Names, outcome: Outcome) {
        let subject = self.file.subject;
        let model = self.file.model();
        let mut request = match names {
            Names::None => up(&model, ""),
            Names::Subject => up(&model, subject),
            Names::Web | Names::WebWithoutDependencies => up(&model, "web"),
        };
        request.with_dependencies = names != Names::WebWithoutDependencies;
        if names == Names::Subject {
            self.before_creation(hosts[0]);
            self.judge.on_request(&self.world, hosts[0]);
            // A spare that runs has started already, whatever becomes of its update.
            if self.world.hosts[hosts[0]].runs(subject) {
                self.judge.on_start(&self.world, hosts[0], true);
            }
        }

        let plans = hosts
            .iter()
            .map(|&host| (host, self.world.plan_of(host, &model, &request)));
        let mut starts = Vec::new();
        for (host, plan) in Vec::from_iter(plans) {
            let Ok(mut plan) = plan else { continue };
            while !self.world.claim(host, &plan) {
                plan = self.world.plan_of(host, &model, &request).unwrap();
            }
            if names == Names::None && self.judge.wanted.contains(&host) {
                assert!(
                    plan.here.iter().any(|name| *name == subject),
                    "h{host} is not updated"
                );
            }
            starts.extend(plan.here.iter().map(|name| (host, name.as_str())));
        }

        self.check_starts(hosts, &starts);
        for (host, name) in starts {
            let is_new = !self.world.hosts[host].containers.contains_key(name);
            self.carry_out(host, name, outcome, names == Names::Subject);

            let has_own_data = !matches!(self.file.mount, Mount::None | Mount::FileServer);
            let is_global = name == subject && self.file.is_global && !has_own_data;
            if is_global && is_new && self.world.hosts[host].runs(name) {
                self.judge.on_wanted(host);
            }
        }
        if matches!(outcome, Outcome::Created | Outcome::Nothing) {
            self.wait();
        }
    }

    /// Checks that commands at the same moment don't both start a service that must be single.
    fn check_starts(&self, hosts: &[usize], starts: &[(usize, &str)]) {
        if !hosts
            .iter()
            .all(|other| self.world.reaches(hosts[0], *other))
        {
            return;
        }
        let new = starts
            .iter()
            .filter(|(host, _)| !self.world.hosts[*host].had_containers);
        let count = |service| new.clone().filter(|(_, name)| *name == service).count();
        assert!(count("scheduler") <= 1, "two new schedulers");
        if !self.file.is_global && self.file.model().has_data(self.file.subject) {
            assert!(count(self.file.subject) <= 1, "two new databases");
        }
    }

    fn before_creation(&mut self, host: usize) {
        if !self.judge.wanted.contains(&host) {
            self.judge.on_change(&self.world, host);
        }
    }

    /// Does Compose's part for one service.
    fn carry_out(&mut self, host: usize, service: &str, outcome: Outcome, is_named: bool) {
        if service == self.file.subject {
            self.before_creation(host);
        }
        if outcome == Outcome::Recreated {
            self.world.hosts[host].containers.remove(service);
        }
        if outcome != Outcome::Nothing {
            self.world.create(host, service);
            self.world.pass(host);
            if service == self.file.subject {
                self.judge
                    .on_creation(&self.world, host, self.file.is_global);
            }
        }

        let runs = self.world.hosts[host].runs(service);
        if runs || matches!(outcome, Outcome::Started | Outcome::Recreated) {
            self.resume(host, service, is_named);
        }
    }

    fn resume(&mut self, host: usize, service: &str, is_named: bool) {
        self.world.resume(host, service);
        self.world.pass(host);
        if service != self.file.subject || !self.world.hosts[host].runs(service) {
            return;
        }

        self.judge.on_start(&self.world, host, is_named);
        let serves = self.world.servers_of(host).contains(&host);
        assert!(serves || !is_named, "the named copy is not used");
        if serves
            && self.judge.permitted.contains(&host)
            && (self.file.is_global || self.world.hosts[host].data.is_some())
        {
            self.judge.on_wanted(host);
        }
    }

    /// Stops a host's containers for minutes, and with `is_reboot` the host too.
    fn pause(&mut self, at: usize, is_reboot: bool) {
        let host = &mut self.world.hosts[at];
        let running = Vec::from_iter(
            host.containers
                .keys()
                .filter(|name| host.runs(name))
                .cloned(),
        );
        host.stop();
        self.settle();

        self.world.hosts[at].is_off = is_reboot;
        self.wait();
        if is_reboot {
            self.act(at, Act::SwitchOn);
            self.wait();
        }
        running.iter().for_each(|name| self.resume(at, name, false));
    }

    fn rename(&mut self, first: usize) {
        let is_in_file = matches!(self.file.mount, Mount::Volume | Mount::LogDirectory);
        let has_home = self
            .judge
            .wanted
            .iter()
            .all(|at| self.world.hosts[*at].data.is_some());
        let is_whole = (0..HOSTS).all(|other| self.world.reaches(first, other));
        if !is_in_file
            || !has_home
            || self.judge.wanted.is_empty()
            || self.judge.is_divided
            || !is_whole
        {
            return;
        }

        let former = self.file.subject;
        self.file.subject = SUBJECTS[usize::from(former == SUBJECTS[0])];
        self.world.subject = self.file.subject;
        for host in (0..HOSTS).map(|nth| (first + nth) % HOSTS) {
            self.up(&[host], Names::None, Outcome::Started);
            self.world.hosts[host].containers.remove(former);
            self.settle();
        }
    }

    /// Carries out an act that ends a host's copy.
    fn remove_copy(&mut self, at: usize, act: Act) {
        self.judge.on_change(&self.world, at);
        if matches!(act, Act::Retire) {
            self.judge.on_retirement(&self.world, at);
        }
        let host = &mut self.world.hosts[at];
        let keeps_data = match act {
            Act::Release => false,
            Act::Retire => true,
            _ => host.mount == Mount::LogDirectory,
        };
        if matches!(act, Act::Retire) || host.data.is_none() {
            self.judge.wanted.remove(&at);
        }
        if let Some(data) = host.data.take_if(|_| !keeps_data) {
            self.judge.on_deletion(&self.world, at, data);
        }

        self.world.down(at);
        match act {
            Act::DownWithVolumes => self.world.vacate(at, None),
            Act::Retire => self.world.vacate(at, Some(self.file.subject)),
            Act::Release => {
                self.judge.forget_clients(at);
                self.world.release(at);
            }
            _ => {}
        }
    }

    fn act(&mut self, at: usize, act: Act) {
        let subject = self.file.subject;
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
            Act::Split => host.side = 1,
            Act::RestartDaemon => host.restart_daemon(),
            Act::RestartEngine => {
                host.is_engine_away = true;
                self.settle();
                self.world.pass_time();
                self.settle();
                self.world.hosts[at].is_engine_away = false;
            }
            Act::Scale => {
                let model = self.file.model();
                let mut request = up(&model, subject);
                request.kind = StartKind::Scale;
                let plan = self.world.plan_of(at, &model, &request).unwrap();
                assert!(self.world.claim(at, &plan));
                self.carry_out(at, subject, Outcome::Started, false);
            }
            Act::Race if is_next_on => {
                self.judge.on_race(&self.world, [at, next]);
                self.up(&[at, next], Names::None, Outcome::Started);
            }
            Act::Up(names, outcome) => self.up(&[at], names, outcome),
            // Otherwise the containers are on a bridge.
            Act::PlainUp if host.is_held => {
                for name in [subject, "web"] {
                    self.carry_out(at, name, Outcome::Started, false);
                }
            }
            Act::AddMount(mount) if self.file.mount == Mount::None => {
                self.file.mount = mount;
                self.world.mount = mount;
                self.up(&[at], Names::None, Outcome::Started);
            }
            Act::Race | Act::PlainUp | Act::AddMount(_) => {}
            Act::Rename => self.rename(at),
            Act::Stop => host.stop(),
            Act::Start => self.resume(at, subject, false),
            Act::Pause | Act::Reboot => self.pause(at, matches!(act, Act::Reboot)),
            Act::Down => self.world.down(at),
            Act::DownWithVolumes | Act::PlainDownWithVolumes | Act::Retire | Act::Release => {
                self.remove_copy(at, act);
            }
        }
        self.settle();
    }
}

fn files() -> impl Strategy<Value = File> {
    let mounts = &[
        Mount::None,
        Mount::None,
        Mount::Volume,
        Mount::Volume,
        Mount::LogDirectory,
        Mount::OfImage,
        Mount::FileServer,
    ];
    let choices = (select(mounts), prop::bool::weighted(0.3), any::<bool>());
    choices.prop_map(|(mount, is_global, is_dependency)| File {
        subject: SUBJECTS[0],
        mount,
        is_global,
        is_dependency,
    })
}

fn run_stories(count: u32) {
    let steps = |acts: Vec<Act>| {
        let order = Just(Vec::from_iter(0..HOSTS)).prop_shuffle();
        prop::collection::vec((0..HOSTS, select(acts), order), 1..40)
    };
    let steps = prop_oneof![steps(ROUTINE.to_vec()), steps([ROUTINE, OUTAGES].concat())];
    let config = ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(count)
    };

    let with_replicas = Cell::new(0);
    proptest!(config, |(steps in steps, file in files())| {
        let mut story = Story::new(file);
        let has_outage = steps.iter().any(|(_, act, _)| OUTAGES.contains(act));
        for (host, act, order) in steps {
            story.world.order = order;
            story.act(host, act);

            let schedulers = story.world.hosts.iter().filter(|host| host.runs("scheduler"));
            assert!(has_outage || schedulers.count() <= 1, "two schedulers");
        }
        with_replicas.set(with_replicas.get() + u32::from(story.judge.demands > 0));
    });
    assert!(
        with_replicas.get() > count / 10,
        "few stories had replicas with data: {with_replicas:?}"
    );
}

/// Plays these acts, after which the clients of all hosts must reach the copy on `home`.
fn assert_all_use(home: usize, file: File, acts: &[(usize, Act)]) {
    let story = Story::play(file, acts);
    for host in 0..HOSTS {
        assert_eq!(story.world.servers_of(host), [home].into(), "host {host}");
    }
}

#[test]
fn copy_that_was_retired_long_ago_delays_no_new_home() {
    let file = File::with(Mount::Volume);
    let acts = [
        (2, Act::Up(Names::None, Outcome::Started)),
        (3, Act::Up(Names::Subject, Outcome::Started)),
        (3, Act::Retire),
        (0, Act::Up(Names::None, Outcome::Started)),
        (2, Act::DownWithVolumes),
        (1, Act::Up(Names::None, Outcome::Started)),
    ];
    assert_all_use(1, file, &acts);
}

#[test]
fn global_copy_that_never_ran_replaces_nothing() {
    let file = File {
        is_global: true,
        ..File::with(Mount::None)
    };
    let acts = [
        (1, Act::Up(Names::Subject, Outcome::Started)),
        (1, Act::Stop),
        (2, Act::Up(Names::Subject, Outcome::Created)),
        (0, Act::AddMount(Mount::OfImage)),
        (0, Act::Race),
    ];
    assert_all_use(1, file, &acts);
}

#[test]
fn stopped_replica_keeps_no_client_from_the_one_that_gets_data() {
    let file = File::with(Mount::None);
    let acts = [
        (1, Act::Up(Names::None, Outcome::Started)),
        (2, Act::Race),
        (0, Act::Up(Names::None, Outcome::Created)),
        (2, Act::Stop),
        (1, Act::AddMount(Mount::OfImage)),
        (0, Act::Up(Names::None, Outcome::Started)),
        (1, Act::DownWithVolumes),
        (3, Act::Up(Names::None, Outcome::Started)),
    ];
    assert_all_use(3, file, &acts);
}

#[test]
fn home_that_is_down_yields_to_the_first_data_of_a_former_one() {
    let acts = [
        (2, Act::Up(Names::None, Outcome::Started)),
        (2, Act::Stop),
        (0, Act::Up(Names::Subject, Outcome::Started)),
        (0, Act::Down),
        (2, Act::AddMount(Mount::OfImage)),
        (0, Act::Race),
    ];
    assert_all_use(2, File::with(Mount::None), &acts);
}

#[test]
fn replica_does_not_succeed_a_home_that_has_yielded_to_data() {
    let mut story = Story::new(File::with(Mount::None));
    story.act(1, Act::Race);
    story.act(1, Act::Down);
    story.act(0, Act::Up(Names::None, Outcome::Started));

    // h2 hears that h1 is no home before it hears that h0 is one.
    story.world.order = vec![1, 0, 2, 3];
    story.act(0, Act::AddMount(Mount::OfImage));
    assert_eq!(story.world.servers_of(2), [0].into());
}

#[test]
fn no_copy_succeeds_a_home_that_has_yielded_to_a_former_spare() {
    for is_spare in [false, true] {
        let mut story = Story::new(File::with(Mount::None));
        let hold = Act::Up(Names::WebWithoutDependencies, Outcome::Started);
        story.act(1, Act::Up(Names::None, Outcome::Started));
        if is_spare {
            story.act(2, hold);
            story.act(2, Act::PlainUp);
        } else {
            story.act(2, Act::Up(Names::None, Outcome::Started));
        }
        story.act(0, hold);
        story.act(0, Act::PlainUp);
        story.act(1, Act::Down);

        story.world.order = vec![1, 0, 2, 3];
        story.act(0, Act::AddMount(Mount::OfImage));
        assert_eq!(story.world.servers_of(2), [0].into(), "spare: {is_spare}");
    }
}

#[test]
fn copy_that_never_ran_does_not_succeed_a_home_that_has_moved() {
    let acts = [
        (2, Act::Up(Names::None, Outcome::Started)),
        (2, Act::Stop),
        (0, Act::Up(Names::Subject, Outcome::Created)),
        (3, Act::Up(Names::Subject, Outcome::Created)),
    ];
    let mut story = Story::play(File::with(Mount::Volume), &acts);

    // h3 hears that h2 is no home before it hears that h0 is one.
    story.world.order = vec![1, 2, 0, 3];
    story.act(0, Act::Up(Names::None, Outcome::Started));
    assert_eq!(story.world.servers_of(3), [0].into());
}

#[test]
fn stopped_replica_becomes_no_home_beside_a_running_one() {
    let acts = [
        (0, Act::Up(Names::None, Outcome::Started)),
        (1, Act::Up(Names::None, Outcome::Started)),
        (2, Act::Up(Names::None, Outcome::Created)),
        (0, Act::DownWithVolumes),
        (2, Act::AddMount(Mount::OfImage)),
        (1, Act::Up(Names::None, Outcome::Started)),
    ];
    assert_all_use(1, File::with(Mount::None), &acts);
}

#[test]
fn client_on_a_dead_host_keeps_no_replica_from_becoming_the_home() {
    let acts = [
        (1, Act::Up(Names::None, Outcome::Started)),
        (2, Act::Up(Names::None, Outcome::Started)),
        (3, Act::Up(Names::None, Outcome::Started)),
        (1, Act::AddMount(Mount::Volume)),
        (3, Act::SwitchOff),
        (1, Act::DownWithVolumes),
    ];
    let story = Story::play(File::with(Mount::None), &acts);

    let copies = &story.world.view(2).copies_of(PROJECT)[story.file.subject];
    assert!(!copies.uses.is_empty());
    assert!(copies.own().unwrap().copy.is_primary(), "{copies:?}");
}

#[test]
fn only_copy_keeps_its_clients_when_a_named_home_returns() {
    let acts = [
        (2, Act::Up(Names::None, Outcome::Started)),
        (0, Act::Up(Names::Subject, Outcome::Started)),
        (2, Act::Down),
        (3, Act::Up(Names::None, Outcome::Started)),
        (1, Act::Up(Names::None, Outcome::Started)),
        (0, Act::Down),
        (1, Act::AddMount(Mount::OfImage)),
    ];
    let mut story = Story::play(File::with(Mount::None), &acts);

    let (_, warnings) = story.world.up(0, &story.file.model(), "");
    assert!(warnings.contains("clients use both"), "{warnings}");
    story.act(1, Act::Pause);
    assert_eq!(story.world.servers_of(3), [0, 1].into());
}

#[test]
fn clients_keep_their_data_in_300_stories() {
    run_stories(300);
}

#[test]
fn clients_keep_their_data_in_10_000_stories() {
    run_stories(10_000);
}
