//! Generated schedules of misbehaving replicas. The plans, retries and verdicts on queues are the
//! real ones. The kernel, the clients and the hosts' reports are modelled.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use weft_model::host::LocalFacts;
use weft_model::objects::{
    Check, Choice, Endpoint, HEALTH_LABEL, HealthCheck, Member, Scheduler, Scheduling, ServicePort,
    ServiceSpec, WhenUnready,
};
use weft_model::view::View;
use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId, WallMicros};

use super::*;
use crate::{AcceptQueue, Moment, Pick, PreviousPlan, QueueReading, next_plan};

const VIP: Ipv4Addr = Ipv4Addr::new(10, 47, 0, 2);
/// All times are milliseconds. A request begins at each step.
const STEP: u64 = 10;
const LENGTH: u64 = 12_000;
/// A client sends its SYN so many times, a second apart.
const SYNS: u64 = 5;
const READING_INTERVAL: u64 = 250;
const CLIENTS: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mood {
    Closed,
    Frozen,
    Paused,
    Full,
    Slow,
    FailsCheck,
    Lossy,
    RefusesOneClient,
    Drained,
}

const MOODS: [Mood; 11] = {
    use Mood::*;
    [
        Closed,
        Closed,
        Closed,
        Frozen,
        Paused,
        Full,
        Slow,
        FailsCheck,
        Lossy,
        RefusesOneClient,
        Drained,
    ]
};

#[derive(Clone, Debug)]
struct Schedule {
    seed: u64,
    scheduler: Scheduler,
    has_check: bool,
    refuses_unready: bool,
    has_affinity: bool,
    /// The misbehaviour of each replica.
    replicas: Vec<Vec<(Mood, Range<u64>)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    Served,
    /// The kernel has accepted it for a program that does not answer.
    Hangs,
    Refused,
    Silent,
}

fn ip(replica: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 32, 0, replica as u8)
}

impl Schedule {
    fn generated(seed: u64) -> Self {
        let mut state = mix(seed);
        let mut below = |limit: usize| {
            state = mix(state.wrapping_add(1));
            state as usize % limit
        };
        let mut replicas = vec![Vec::new(); 2 + below(3)];
        for _ in 0..=below(5) {
            let start = 100 * below(40) as u64;
            let length = [10, 50, 200, 1000, 3000, 10_000][below(6)];
            let replica = below(replicas.len());
            replicas[replica].push((MOODS[below(MOODS.len())], start..start + length));
        }
        let has_check = below(2) == 0;
        Self {
            seed,
            scheduler: [
                Scheduler::Hash,
                Scheduler::RoundRobin,
                Scheduler::LeastConnections,
                Scheduler::Source,
            ][below(4)],
            has_check,
            refuses_unready: has_check && below(4) == 0,
            has_affinity: below(3) == 0,
            replicas,
        }
    }

    fn is(&self, replica: usize, mood: Mood, time: u64) -> bool {
        let mut all = self.replicas[replica].iter();
        all.any(|(one, span)| *one == mood && span.contains(&time))
    }

    fn has_been(&self, replica: usize, mood: Mood, time: u64, lasting: u64) -> bool {
        time >= lasting && self.is(replica, mood, time) && self.is(replica, mood, time - lasting)
    }

    /// `request` is the time at which the connection began.
    fn answer(&self, replica: usize, request: u64, time: u64) -> Answer {
        let is = |mood| self.is(replica, mood, time);
        let is_lost = mix(self.seed ^ request << 16 ^ time << 32 ^ replica as u64) % 100 < 40;
        if is(Mood::Lossy) && is_lost {
            Answer::Silent
        } else if is(Mood::Closed) || (is(Mood::RefusesOneClient) && client(request) == client(0)) {
            Answer::Refused
        } else if is(Mood::Full) {
            Answer::Silent
        } else if is(Mood::Frozen) || is(Mood::Paused) {
            Answer::Hangs
        } else {
            Answer::Served
        }
    }

    /// Counts the failures of a service that has only this replica.
    fn failures_alone(&self, replica: usize) -> usize {
        let fails = |request: &u64| {
            let answers = (0..SYNS).map(|nth| self.answer(replica, *request, request + nth * 1000));
            let mut answers = answers.filter(|answer| *answer != Answer::Silent);
            self.is_withheld(replica, *request)
                || !matches!(answers.next(), Some(Answer::Served | Answer::Hangs))
        };
        (0..LENGTH).step_by(STEP as usize).filter(fails).count()
    }

    /// Whether the user has asked that the replica get no retries, by the last reading.
    fn is_withheld(&self, replica: usize, time: u64) -> bool {
        let time = time - time % READING_INTERVAL;
        self.is(replica, Mood::Drained, time)
            || (self.refuses_unready && self.fails_check(replica, time))
    }

    fn fails_check(&self, replica: usize, time: u64) -> bool {
        let moods = [
            Mood::FailsCheck,
            Mood::Closed,
            Mood::Full,
            Mood::Frozen,
            Mood::Paused,
        ];
        moods
            .iter()
            .any(|mood| self.has_been(replica, *mood, time, 2000))
    }

    fn view(&self) -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(NodeId([0; 32]), cluster, plan);
        let web = Label::parse("web").unwrap();
        for replica in 0..self.replicas.len() {
            let node = NodeId([replica as u8; 32]);
            view.members.push(Member::new(node, web.clone()));
            let mut endpoint = Endpoint::new(EndpointId([replica as u8; 8]), node, ip(replica));
            endpoint.names = vec![web.clone()];
            view.endpoints.push(endpoint);
        }

        let spec = ServiceSpec {
            health: self.has_check.then(|| HealthCheck::new(Check::Tcp)),
            when_unready: self.refuses_unready.then_some(WhenUnready::Refuse),
            scheduling: Some(Scheduling {
                scheduler: Some(self.scheduler),
                ..Scheduling::default()
            }),
            choice: self.has_affinity.then(|| Choice {
                affinity_secs: 600,
                ..Choice::default()
            }),
            ..ServiceSpec::new(web, vec![ServicePort::new(Proto::Tcp, 80)])
        };
        view.services.push(Arc::new(spec.at(VIP)));
        view
    }
}

fn client(request: u64) -> IpAddr {
    [10, 32, 1, (request / STEP % CLIENTS) as u8].into()
}

#[derive(Debug, Default)]
struct Tally {
    /// Requests that no replica has accepted.
    failed: usize,
    /// Requests that have failed after waiting for a silent replica, while each replica had a fault at
    /// some time. They may have missed the moment at which one alone would have served them.
    delayed: usize,
    hanging: Vec<u64>,
    /// The first replica of each client, and how many of its requests that one has served.
    at_first_replica: BTreeMap<IpAddr, (usize, usize)>,
}

struct World<'a> {
    schedule: &'a Schedule,
    start: Instant,
    view: View,
    local: LocalFacts,
    plan: LbPlan,
    retrier: Retrier<()>,
    queues: Vec<(AcceptQueue, QueueReading)>,
    reports: Vec<String>,
    turn: usize,
    affinity: BTreeMap<IpAddr, Ipv4Addr>,
    /// Unanswered requests, with their backend and the time of their next SYN.
    waiting: VecDeque<(u64, Ipv4Addr, u64)>,
    tally: Tally,
}

impl World<'_> {
    fn run(schedule: &Schedule) -> Tally {
        let view = schedule.view();
        let local = LocalFacts::from_view(&view);
        let mut world = World {
            schedule,
            start: Instant::now(),
            plan: crate::plan(&view, &local),
            view,
            local,
            retrier: Retrier::default(),
            queues: schedule
                .replicas
                .iter()
                .map(|_| Default::default())
                .collect(),
            reports: Vec::new(),
            turn: 0,
            affinity: BTreeMap::new(),
            waiting: VecDeque::new(),
            tally: Tally::default(),
        };
        for time in (0..LENGTH + SYNS * 1000).step_by(STEP as usize) {
            if time % READING_INTERVAL == 0 {
                world.replan(time);
            }
            while let Some(&(request, backend, due)) = world.waiting.front()
                && due <= time
            {
                world.waiting.pop_front();
                world.fail(request, backend, Outcome::Unanswered, time);
            }
            if time < LENGTH {
                world.connect(time);
            }
        }
        world.tally
    }

    fn at(&self, time: u64) -> Instant {
        self.start + Duration::from_millis(time)
    }

    fn report(&mut self, replica: usize, time: u64) -> String {
        let schedule = self.schedule;
        let is = |mood| schedule.is(replica, mood, time);
        let now = self.at(time);
        let (queue, reading) = &mut self.queues[replica];
        if !is(Mood::Frozen) && !is(Mood::Paused) {
            *reading = QueueReading {
                length: if is(Mood::Full) {
                    128
                } else {
                    is(Mood::Slow).into()
                },
                is_full: is(Mood::Full),
                waiting: [time].into(),
                accepted: BTreeSet::new(),
            };
        }

        let entries = [
            (
                queue.update(reading.clone(), now) || is(Mood::Paused),
                "stalled=80",
            ),
            (
                schedule.has_been(replica, Mood::Closed, time, 600),
                "closed=80",
            ),
            (is(Mood::Drained), "*=draining@1"),
            (true, "web=ready@1"),
            (schedule.fails_check(replica, time), "web=failing@1"),
        ];
        let entries = entries.iter().filter(|entry| entry.0).map(|entry| entry.1);
        entries.collect::<Vec<_>>().join(";")
    }

    fn replan(&mut self, time: u64) {
        let replicas = 0..self.schedule.replicas.len();
        let reports: Vec<_> = replicas.map(|replica| self.report(replica, time)).collect();
        let mut local = self.local.clone();
        local.retries.suspected = self.retrier.suspected(self.at(time)).0;
        if reports == self.reports && local == self.local {
            return;
        }

        let mut view = self.schedule.view();
        for (endpoint, report) in view.endpoints.iter_mut().zip(&reports) {
            endpoint.labels = [(HEALTH_LABEL.to_owned(), report.clone())].into();
        }
        let last = PreviousPlan {
            plan: &self.plan,
            view: &self.view,
            local: &self.local,
            now: Moment {
                instant: self.at(time),
                wall: WallMicros(0),
            },
        };
        self.plan = next_plan(&view, &local, Some(last));
        (self.view, self.local, self.reports) = (view, local, reports);
    }

    /// Chooses a backend as the rules do.
    fn pick(&mut self, request: u64) -> Option<Ipv4Addr> {
        let (balance, _) = self.plan.balance(VIP, Proto::Tcp, 80)?;
        let known = self.affinity.get(&client(request)).copied();
        let known = known.filter(|ip| balance.is_chosen(*ip));
        self.turn += usize::from(known.is_none());
        let slot = match balance.schedule.pick {
            Pick::InTurn => self.turn,
            Pick::Hash(_) if balance.keeps_clients() => mix(bits(client(request))) as usize,
            Pick::Hash(_) => mix(request) as usize,
        };
        let slots = &balance.schedule.slots;
        let backend = known.unwrap_or(slots[slot % slots.len()]);
        if self.schedule.has_affinity {
            self.affinity.insert(client(request), backend);
        }
        Some(backend)
    }

    fn connect(&mut self, request: u64) {
        match self.pick(request) {
            Some(backend) => self.send(request, backend, request),
            None => self.tally.failed += 1,
        }
    }

    fn send(&mut self, request: u64, backend: Ipv4Addr, time: u64) {
        let replica = usize::from(backend.octets()[3]);
        match self.schedule.answer(replica, request, time) {
            Answer::Served => {
                let first = self.tally.at_first_replica.entry(client(request));
                let (first, count) = first.or_insert((replica, 0));
                *count += usize::from(*first == replica);
            }
            Answer::Hangs => {
                self.tally.hanging.push(time);
                let reading = &mut self.queues[replica].1;
                reading.length += 1;
                reading.waiting.insert(request);
            }
            Answer::Silent if time + 1000 < request + SYNS * 1000 => {
                self.waiting.push_back((request, backend, time + 1000));
            }
            Answer::Silent => self.give_up(request, time),
            Answer::Refused => self.fail(request, backend, Outcome::Refused, time),
        }
    }

    fn give_up(&mut self, request: u64, time: u64) {
        let has_fault = |replica| {
            (request..=time).step_by(STEP as usize).any(|time| {
                self.schedule.answer(replica, request, time) != Answer::Served
                    || self.schedule.is_withheld(replica, time)
            })
        };
        let is_delayed = time > request && (0..self.schedule.replicas.len()).all(has_fault);
        self.tally.failed += 1;
        self.tally.delayed += usize::from(is_delayed);
    }

    fn fail(&mut self, request: u64, backend: Ipv4Addr, outcome: Outcome, time: u64) {
        let handshake = Handshake {
            client: SocketAddr::new(client(request), request as u16),
            sequence: 0,
        };
        let failure = Failure {
            handshake,
            to: (VIP, 80).into(),
            backend,
            outcome,
        };
        let syn = (outcome == Outcome::Unanswered).then_some(());
        match self
            .retrier
            .on_failure(&self.plan, failure, syn, self.at(time))
        {
            Next::Repeat { backend, .. } => {
                let (balance, _) = self.plan.balance(VIP, Proto::Tcp, 80).unwrap();
                let replica = usize::from(backend.ip().octets()[3]);
                let is_allowed =
                    balance.is_chosen(*backend.ip()) || !self.schedule.is_withheld(replica, time);
                assert!(is_allowed, "{replica} at {time} in {:?}", self.schedule);
                self.send(request, *backend.ip(), time);
            }
            Next::Prompt => {
                self.retrier.on_syn(handshake, ());
                let backend = self.pick(request).unwrap();
                self.send(request, backend, time);
            }
            Next::GiveUp if outcome == Outcome::Unanswered => self.send(request, backend, time),
            Next::GiveUp => self.give_up(request, time),
        }
    }
}

#[test]
fn no_schedule_fails_more_requests_than_its_best_replica_alone() {
    let mut unlucky = Vec::new();
    for schedule in (0..2000).map(Schedule::generated) {
        let alone = (0..schedule.replicas.len()).map(|one| schedule.failures_alone(one));
        let best = alone.min().unwrap();
        let Tally {
            failed, delayed, ..
        } = World::run(&schedule);
        assert!(
            failed - delayed <= best,
            "{failed} instead of {best}: {schedule:?}"
        );
        unlucky.extend((failed > best).then(|| (schedule.seed, failed - best)));
    }
    println!("seeds with more failures after a delay: {unlucky:?}");
    assert!(unlucky.len() <= 10);
}

fn first_of_three(mood: Mood, span: Range<u64>) -> Schedule {
    Schedule {
        seed: 0,
        scheduler: Scheduler::RoundRobin,
        has_check: false,
        refuses_unready: false,
        has_affinity: false,
        replicas: vec![vec![(mood, span)], Vec::new(), Vec::new()],
    }
}

#[test]
fn a_short_gap_moves_only_the_refused_connections() {
    for (scheduler, has_affinity) in [(Scheduler::RoundRobin, true), (Scheduler::Source, false)] {
        let schedule = Schedule {
            scheduler,
            has_affinity,
            ..first_of_three(Mood::Closed, 1000..1400)
        };
        let counts = World::run(&schedule).at_first_replica.into_values();
        let moved = counts.map(|(_, count)| (LENGTH / STEP / CLIENTS) as usize - count);
        assert_eq!(moved.max(), Some(5), "{scheduler:?}");
    }
}

#[test]
fn a_frozen_replica_gets_nothing_after_a_second_and_a_half() {
    let hanging = World::run(&first_of_three(Mood::Frozen, 1000..11_000)).hanging;
    assert!(
        (2000..2500).contains(hanging.last().unwrap()),
        "{hanging:?}"
    );
}
