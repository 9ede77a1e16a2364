//! The daemon around the machine, with its core, its disk and its deaths.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use weft_core::store::{Batch, Stored};
use weft_model::objects::{Endpoint, EndpointKind};
use weft_model::view::View;
use weft_model::{AddressPlan, ClusterId, EndpointId, NodeId, Now};

use super::actions::Pending;
use super::users::{CONTAINERS, Container};
use super::{Mistake, Violation};
use crate::{Attachments, JobId, Life, Output, Request};

pub(super) const ME: NodeId = NodeId([1; 32]);
const STEPS: usize = 200;

pub(super) struct Interface {
    pub(super) ip: Ipv4Addr,
    /// Number of the container. `None` while it is on the host.
    pub(super) inside: Option<usize>,
}

enum Write {
    Rows(Batch),
    Records(Arc<View>),
}

pub(super) struct World {
    pub(super) random: SmallRng,
    pub(super) fault_rate: f64,
    pub(super) prints: bool,
    violations: Vec<Violation>,
    now: Now,

    pub(super) life: Life,
    pub(super) rows: Arc<Attachments>,
    pub(super) excluded: BTreeSet<EndpointId>,
    pub(super) pending: Vec<Pending>,
    /// Unanswered requests, with the numbers of their containers.
    pub(super) requests: BTreeMap<JobId, (usize, Request)>,
    answered: BTreeSet<JobId>,

    pub(super) view: Arc<View>,
    pub(super) last_number: u8,
    writes: VecDeque<Write>,
    stored_rows: Stored,
    stored_view: Arc<View>,

    pub(super) interfaces: BTreeMap<EndpointId, Interface>,
    pub(super) policed: BTreeSet<EndpointId>,
    pub(super) containers: [Container; CONTAINERS],
    /// Endpoints that must keep working, with the numbers of their containers.
    pub(super) promised: BTreeMap<EndpointId, usize>,
    /// Endpoints whose interface may go.
    pub(super) given_up: BTreeSet<EndpointId>,
}

/// Records that the machine must leave alone: the host's own, and another host's container.
fn bystanders() -> Vec<Endpoint> {
    let mut host = Endpoint::new(EndpointId([254; 8]), ME, [10, 32, 9, 1].into());
    host.kind = EndpointKind::Host;
    vec![
        host,
        Endpoint::new(EndpointId([255; 8]), NodeId([2; 32]), [10, 32, 9, 2].into()),
    ]
}

impl World {
    pub(super) fn new(seed: u64, mistake: Mistake) -> Self {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let view = Arc::new(View {
            endpoints: bystanders(),
            ..View::empty(ME, cluster, plan)
        });
        let mut life = Life::new(Now::default(), view.clone(), Arc::default());
        life.mistake = mistake;
        let mut random = SmallRng::seed_from_u64(seed);

        Self {
            containers: std::array::from_fn(|_| Container::new(&mut random)),
            fault_rate: [0.0, 0.03, 0.15][random.random_range(0..3)],
            random,
            prints: false,
            violations: Vec::new(),
            now: Now::default(),
            life,
            rows: Arc::default(),
            excluded: BTreeSet::new(),
            pending: Vec::new(),
            requests: BTreeMap::new(),
            answered: BTreeSet::new(),
            stored_view: view.clone(),
            view,
            last_number: 0,
            writes: VecDeque::new(),
            stored_rows: Stored::default(),
            interfaces: BTreeMap::new(),
            policed: BTreeSet::new(),
            promised: BTreeMap::new(),
            given_up: BTreeSet::new(),
        }
    }

    pub(super) fn run(mut self) -> Vec<Violation> {
        self.restart_daemon();
        for _ in 0..STEPS {
            match self.random.random_range(0..200) {
                0 => self.restart_daemon(),
                1 => self.move_address(),
                2..12 => self.store(3),
                12..18 => self.pass_time(4),
                18..22 => self.apply_rules(),
                22..60 => self.user_acts(),
                _ => self.advance_action(),
            }
        }

        self.fault_rate = 0.0;
        // Retries come first, and then the timeouts for Docker.
        for seconds in [6, 6, 700, 700, 700] {
            self.finish_actions();
            self.pass_time(seconds);
        }
        self.finish_actions();
        self.check_end();
        self.check_close();
        self.violations
    }

    pub(super) fn expect(&mut self, holds: bool, violation: Violation) {
        if !holds {
            self.print(&violation);
            self.violations.push(violation);
        }
    }

    pub(super) fn print(&self, event: &dyn Debug) {
        if self.prints {
            println!("{:.200}", format!("{event:?}"));
        }
    }

    /// Gives the machine an input, and carries out its outputs.
    pub(super) fn input(&mut self, input: impl FnOnce(&mut Self)) {
        self.life.observe(self.now, Some(self.view.clone()));
        input(self);

        let mut answers = Vec::new();
        for output in self.life.poll() {
            self.print(&output);
            match output {
                Output::Publish(rows) => self.rows = rows,
                Output::Store(batch) => self.writes.push_back(Write::Rows(batch)),
                Output::Exclude(ids) => self.excluded = ids,
                Output::Act(job, action) => self.begin_action(job, action),
                Output::Interrupt(job) => self.interrupt(job),
                Output::SharePass(_) => {}
                Output::ListMissing(ids) => self.pending.push(Pending::Listing(ids)),
                Output::Answer(job, answer) => answers.push((job, answer)),
            }
        }

        for (job, answer) in answers {
            let is_first = self.answered.insert(job);
            self.expect(is_first, Violation::NotOneAnswer);
            if let Some((nth, request)) = self.requests.remove(&job) {
                self.check_order(job, nth, &request);
                self.on_answer(nth, request, answer.ok());
            }
        }
    }

    /// Checks that no earlier request of the other kind is still open for the same interface.
    fn check_order(&mut self, job: JobId, nth: usize, answered: &Request) {
        let mut earlier = self.requests.range(..job).map(|(_, open)| open);
        let has_overtaken = earlier.any(|(other, open)| match (open, answered) {
            (Request::Attach { request, .. }, Request::Find(_))
            | (Request::Find(_), Request::Attach { request, .. }) => {
                *other == nth && request.ifname == "eth0"
            }
            _ => false,
        });
        self.expect(!has_overtaken, Violation::Overtaken);
    }

    pub(super) fn submit(&mut self, nth: usize, request: Request) {
        self.print(&request);
        self.input(|world| {
            let job = world.life.submit(request.clone());
            world.requests.insert(job, (nth, request));
        });
    }

    /// Returns the records of this host's containers.
    pub(super) fn records(&self) -> impl Iterator<Item = &Endpoint> {
        self.view.own_endpoints().filter(|record| !record.is_host())
    }

    pub(super) fn change_records(&mut self, change: impl FnOnce(&mut Vec<Endpoint>)) {
        change(&mut Arc::make_mut(&mut self.view).endpoints);
        self.writes.push_back(Write::Records(self.view.clone()));
    }

    pub(super) fn apply_rules(&mut self) {
        let ids = self.records().map(|record| record.id);
        self.policed = ids.filter(|id| !self.excluded.contains(id)).collect();
    }

    pub(super) fn give_up(&mut self, id: EndpointId) {
        self.promised.remove(&id);
        self.given_up.insert(id);
    }

    /// A container that `weft down` has cut off gets one attempt.
    pub(super) fn give_up_cut_off(&mut self) {
        self.promised
            .retain(|id, _| self.interfaces.contains_key(id));
    }

    fn store(&mut self, max_writes: usize) {
        for write in self.writes.drain(..max_writes.min(self.writes.len())) {
            match write {
                Write::Rows(batch) => self.stored_rows.apply(&batch),
                Write::Records(view) => self.stored_view = view,
            }
        }
    }

    fn pass_time(&mut self, seconds: u64) {
        self.now = self.now.plus(Duration::from_secs(seconds));
        if self.view.starting.is_some() {
            Arc::make_mut(&mut self.view).starting = None;
            self.input(|_| {});
        } else if self
            .life
            .deadline()
            .is_some_and(|deadline| deadline <= self.now)
        {
            self.input(|_| {});
        }
    }

    /// Gives the newest record another address. The machine can't know that an interface still has
    /// the old one, so the model never assigns that again.
    fn move_address(&mut self) {
        let Some(record) = self.records().last().cloned() else {
            return;
        };
        self.print(&("new address", record.id));
        self.give_up(record.id);
        self.last_number += 1;

        let foreign = Endpoint::new(
            EndpointId([self.last_number; 8]),
            NodeId([2; 32]),
            record.ip,
        );
        let ip = [10, 32, 1, self.last_number].into();
        self.change_records(|records| {
            records
                .iter_mut()
                .find(|other| other.id == record.id)
                .unwrap()
                .ip = ip;
            records.push(foreign);
        });
        self.store(usize::MAX);
        self.input(|_| {});
    }

    fn restart_daemon(&mut self) {
        let is_fresh = self.random.random_bool(0.3);
        self.print(&("new daemon; fresh:", is_fresh));
        self.give_up_cut_off();
        if is_fresh {
            self.store(usize::MAX);
            self.interfaces.clear();
            self.promised.retain(|id, _| {
                self.rows
                    .get(id)
                    .is_some_and(|row| row.namespace().is_some())
            });
        }
        if self.writes.drain(..).count() > 0 {
            self.promised.clear();
        }

        self.view = self.stored_view.clone();
        Arc::make_mut(&mut self.view).starting = self.random.random_bool(0.3).then_some(self.now);
        self.rows = Arc::new(Attachments::restore(&self.stored_rows));
        self.excluded.clear();
        self.pending.clear();
        self.requests.clear();
        self.answered.clear();
        self.apply_rules();

        let mistake = self.life.mistake;
        self.life = Life::new(self.now, self.view.clone(), self.rows.clone());
        self.life.mistake = mistake;
        self.input(|world| world.life.resume(is_fresh));
        self.submit(0, Request::Settle);
    }

    fn finish_actions(&mut self) {
        for _ in 0..5000 {
            if !self.pending.iter().any(|pending| self.can_advance(pending)) {
                return;
            }
            self.advance_action();
        }
        self.expect(false, Violation::NeverQuiet);
    }

    fn check_end(&mut self) {
        self.expect(self.requests.is_empty(), Violation::NotOneAnswer);
        self.expect(self.pending.is_empty(), Violation::NeverQuiet);
        let all_work = self
            .promised
            .keys()
            .all(|id| self.interfaces.contains_key(id));
        self.expect(all_work, Violation::RunningLostInterface);

        self.store(usize::MAX);
        let rows = Attachments::restore(&self.stored_rows);
        let records = Vec::from_iter(self.records().cloned());
        let agree = rows.all().eq(self.rows.all())
            && rows.clone().remove_unused_details().is_empty()
            && rows.ids().eq(records.iter().map(|record| record.id))
            && self.interfaces.keys().all(|id| rows.contains(id))
            && self.view.endpoints.starts_with(&bystanders());
        self.expect(agree, Violation::StatesDisagree);

        for (row, record) in rows.all().zip(&records) {
            let is_excluded = self.excluded.contains(&record.id);
            if let Some(interface) = self.interfaces.get(&record.id) {
                let has_one_address = interface.ip == record.ip && row.attached.ip == record.ip;
                self.expect(has_one_address && !is_excluded, Violation::StatesDisagree);
            } else {
                self.expect(
                    row.engine().is_some() && is_excluded,
                    Violation::StatesDisagree,
                );
                self.expect(record.is_blank(), Violation::StoppedHasNames);
            }
        }
        self.check_names_after_inspection();
    }

    /// `weft down` removes all interfaces, which must not detach the containers.
    fn check_close(&mut self) {
        self.input(|world| world.life.close());
        self.interfaces.clear();
        self.input(|world| world.life.doubt_interfaces());
        self.submit(0, Request::Settle);
        for id in self.rows.clone().ids() {
            self.submit(0, Request::Detach(id));
        }
        self.expect(self.pending.is_empty(), Violation::NeverQuiet);
        self.expect(self.requests.is_empty(), Violation::NotOneAnswer);
    }

    /// The daemon inspects the containers of `weft attach` again at its start, and every few minutes.
    fn check_names_after_inspection(&mut self) {
        for (id, nth) in self.promised.clone() {
            if self
                .rows
                .get(&id)
                .is_some_and(|row| row.attached_container().is_some())
            {
                self.submit(nth, Request::Restart(id, self.place(nth)));
                self.finish_actions();
                let has_names = self
                    .records()
                    .any(|record| record.id == id && !record.is_blank());
                self.expect(has_names, Violation::RunningLacksNames);
            }
        }
    }
}
