//! Hosts with a fake engine, and with the real plan, ledger and view.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::json;
use weft_model::compose::{ClaimRequest, HeldProject, VacateRequest};
use weft_model::objects::{
    Endpoint, Liveness, Member, ProjectFile, ProjectHomes, ProjectPart, ProjectService,
    SERVICE_TAG_LABEL, ServiceState, StorageId, service_tag,
};
use weft_model::view::View;
use weft_model::{AddressPlan, ClusterId, EndpointId, Generation, NodeId, PeerNumber};

use super::file::{Mount, PROJECT, SUBJECTS};
use crate::ledger::{Facts, Found, Ledger, Storage};
use crate::model::Model;
use crate::plan::tests::up;
use crate::plan::{Plan, Refusal, Request};
use crate::state::project_state;

pub(super) const HOSTS: usize = 4;
/// The data that all hosts see on the file server.
const ON_FILE_SERVER: u32 = 1;

#[derive(Clone, Default, PartialEq)]
struct Records {
    version: u32,
    homes: Vec<ProjectHomes>,
    files: Vec<ProjectFile>,
    parts: Vec<ProjectPart>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Container {
    is_running: bool,
    /// Time of the last start.
    started: Option<u32>,
    mount: Mount,
}

#[derive(Default)]
pub(super) struct Host {
    ledger: Ledger,
    /// The last records that it has of each host.
    known: [Records; HOSTS],
    pub(super) is_held: bool,
    pub(super) containers: BTreeMap<String, Container>,
    pub(super) had_containers: bool,
    /// Identifies the content of the subject's volume or directory.
    pub(super) data: Option<u32>,
    /// The place of `data`.
    pub(super) mount: Mount,
    /// Hosts reach only those on their side.
    pub(super) side: usize,
    pub(super) is_off: bool,
    pub(super) is_removed: bool,
    /// Its engine does not answer, although the containers run.
    pub(super) is_engine_away: bool,
}

pub(super) struct World {
    pub(super) hosts: [Host; HOSTS],
    pub(super) subject: &'static str,
    /// The mount of the subject's new containers.
    pub(super) mount: Mount,
    /// The order in which the hosts' records arrive.
    pub(super) order: Vec<usize>,
    now: Instant,
    counter: u32,
}

fn node(host: usize) -> NodeId {
    NodeId([host as u8 + 1; 32])
}

fn storage(mount: Mount) -> Storage {
    let mut storage = Storage::default();
    match mount {
        Mount::None => {}
        Mount::Volume => storage.volumes = ["shop_data".to_owned()].into(),
        Mount::FileServer => storage.volumes = ["shop_nfs".to_owned()].into(),
        Mount::OfImage => storage.volumes = ["a".repeat(64)].into(),
        Mount::LogDirectory => {
            storage.has_directory = true;
            storage.directories = [StorageId::of_directory("logs")].into();
        }
    }
    storage
}

impl Container {
    fn found(&self) -> Found {
        Found {
            is_on_weft: true,
            is_running: self.is_running,
            is_created: self.started.is_none(),
            last_start: self
                .started
                .map(|at| format!("{at:010}"))
                .unwrap_or_default(),
            storage: storage(self.mount),
            ..Found::default()
        }
    }

    fn state(&self) -> ServiceState {
        match self.started {
            _ if self.is_running => ServiceState::Running,
            Some(_) => ServiceState::Exited(0),
            None => ServiceState::Created,
        }
    }
}

impl Host {
    pub(super) fn runs(&self, service: &str) -> bool {
        self.containers
            .get(service)
            .is_some_and(|one| one.is_running)
    }

    pub(super) fn stop(&mut self) {
        self.containers
            .values_mut()
            .for_each(|one| one.is_running = false);
    }

    pub(super) fn restart_daemon(&mut self) {
        self.ledger = Ledger::restore(serde_json::from_value(json!(self.ledger.rows())).unwrap());
    }

    fn parts(&self, subject: &str) -> Vec<ProjectPart> {
        let mut all = BTreeMap::from_iter(self.data.map(|_| (subject, ServiceState::Removed)));
        all.extend(
            self.containers
                .iter()
                .map(|(name, one)| (&**name, one.state())),
        );
        let services = all.into_iter().map(|(name, state)| ProjectService {
            name: name.to_owned(),
            aliases: Vec::new(),
            state,
            has_volume: self
                .containers
                .get(name)
                .is_some_and(|one| one.mount != Mount::None),
        });
        if self.is_held {
            ProjectPart::split(PROJECT, [], services)
        } else {
            Vec::new()
        }
    }
}

impl World {
    pub(super) fn new() -> Self {
        Self {
            hosts: Default::default(),
            subject: SUBJECTS[0],
            mount: Mount::Volume,
            order: (0..HOSTS).collect(),
            now: Instant::now(),
            counter: 0,
        }
    }

    /// Returns a new number. Their order says nothing about their age.
    fn number(&mut self) -> u32 {
        self.counter += 1;
        self.counter.wrapping_mul(0x9e37_79b9)
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        let [from, to] = [from, to].map(|host| &self.hosts[host]);
        !from.is_off && !to.is_off && from.side == to.side
    }

    pub(super) fn view(&self, me: usize) -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(node(me), cluster, plan);
        for host in (0..HOSTS).filter(|host| !self.hosts[*host].is_removed) {
            let id = node(host);
            view.members.push(Member {
                id,
                name: format!("h{host}").parse().unwrap(),
                generation: Generation(1),
                liveness: if self.reaches(me, host) {
                    Liveness::Alive
                } else {
                    Liveness::Down
                },
                number: PeerNumber(0),
                prefixes: Vec::new(),
                host_addrs: Vec::new(),
                mtu: None,
            });
            let records = self.hosts[me].known[host].clone();
            view.homes
                .extend(records.homes.into_iter().map(|part| (id, part)));
            view.files
                .extend(records.files.into_iter().map(|part| (id, part)));
            view.projects
                .extend(records.parts.into_iter().map(|part| (id, part)));
        }
        view
    }

    /// Whether a host has the last records of another one.
    fn is_up_to_date(&self, me: usize, other: usize) -> bool {
        self.hosts[me].known[other] == self.hosts[other].known[other]
    }

    /// Returns the data that the clients of a host get.
    pub(super) fn used_by(&self, me: usize) -> BTreeSet<u32> {
        let servers = self.servers_of(me).into_iter();
        servers.filter_map(|at| self.hosts[at].data).collect()
    }

    /// Returns the hosts whose subject the clients of a host get. A host writes the records of its
    /// endpoints before its next pass.
    pub(super) fn servers_of(&self, me: usize) -> BTreeSet<usize> {
        self.servers_among(me, |other| self.is_up_to_date(me, other))
    }

    /// `is_known` selects the hosts whose endpoints have arrived.
    pub(super) fn servers_among(
        &self,
        me: usize,
        is_known: impl Fn(usize) -> bool,
    ) -> BTreeSet<usize> {
        if !self.hosts.iter().any(|host| host.runs(self.subject)) {
            return BTreeSet::new();
        }

        let mut view = self.view(me);
        for (at, host) in self.hosts.iter().enumerate() {
            if host.runs(self.subject) && self.reaches(me, at) && is_known(at) {
                let mut endpoint = Endpoint::new(EndpointId([0; 8]), node(at), (at as u32).into());
                endpoint.labels.insert(
                    SERVICE_TAG_LABEL.to_owned(),
                    service_tag(PROJECT, self.subject),
                );
                view.endpoints.push(endpoint);
            }
        }
        view.mark_spares();
        view.endpoints
            .iter()
            .filter(|e| !e.is_spare)
            .map(|e| e.ip.to_bits() as usize)
            .collect()
    }

    /// Lets a host fetch the records of those that it reaches.
    pub(super) fn receive(&mut self, me: usize) {
        for other in 0..HOSTS {
            if self.reaches(me, other) {
                self.hosts[me].known[other] = self.hosts[other].known[other].clone();
            }
        }
    }

    /// Runs one pass of a daemon. Returns whether its records have changed.
    pub(super) fn pass(&mut self, me: usize) -> bool {
        let view = self.view(me);
        let new_group = self.number();
        let host = &mut self.hosts[me];
        if host.is_off {
            return false;
        }

        let volumes = storage(host.data.map_or(Mount::None, |_| host.mount)).volumes;
        let services = host
            .containers
            .iter()
            .map(|(name, one)| (name.clone(), one.found()));
        let mut found = BTreeMap::from([(PROJECT.to_owned(), BTreeMap::from_iter(services))]);
        found.retain(|_, services| !services.is_empty());
        let held = BTreeMap::from_iter(
            host.is_held
                .then(|| (PROJECT.to_owned(), HeldProject::default())),
        );
        host.ledger.update(&Facts {
            view: &view,
            held: &held,
            found: (!host.is_engine_away).then_some(&found),
            is_moving: false,
            volumes: Some(&volumes),
            is_running: &|_| false,
            now: self.now,
            new_group,
        });

        let mut records = Records {
            version: host.known[me].version,
            homes: host.ledger.homes(&view, &held, None),
            files: host.ledger.files(),
            parts: host.parts(self.subject),
        };
        let has_changed = records != host.known[me];
        records.version += u32::from(has_changed);
        host.known[me] = records;
        has_changed
    }

    /// Returns newer records of `writer` from any host in reach, because gossip passes them on.
    fn newer_records(&self, me: usize, writer: usize) -> Option<Records> {
        let peers = (0..HOSTS).filter(|peer| self.reaches(me, *peer));
        let all = peers.map(|peer| &self.hosts[peer].known[writer]);
        let newest = all.max_by_key(|records| records.version)?;
        (newest.version > self.hosts[me].known[writer].version).then(|| newest.clone())
    }

    /// Runs all daemons until nothing changes. `check` gets each host whose view has changed.
    pub(super) fn settle_with(&mut self, mut check: impl FnMut(&Self, usize)) {
        let mut is_due = [true; HOSTS];
        for _ in 0..10 {
            let mut has_changed = false;
            for (host, is_due) in is_due.iter_mut().enumerate() {
                for other in self.order.clone() {
                    if let Some(records) = self.newer_records(host, other) {
                        self.hosts[host].known[other] = records;
                        check(self, host);
                        *is_due = self.pass(host);
                        has_changed = true;
                    }
                }
                if *is_due {
                    check(self, host);
                    *is_due = self.pass(host);
                    has_changed |= *is_due;
                }
            }
            if !has_changed {
                return;
            }
        }
        panic!("the records keep changing");
    }

    pub(super) fn settle(&mut self) {
        self.settle_with(|_, _| {});
    }

    pub(super) fn pass_time(&mut self) {
        self.now += Duration::from_secs(60);
    }

    /// Gives a host containers and records as 0.5.0 has left them.
    pub(super) fn inherit(&mut self, me: usize, services: &[&str]) {
        self.hosts[me].is_held = true;
        services.iter().for_each(|name| self.start(me, name));
        self.hosts[me].known[me].parts = self.hosts[me].parts(self.subject);
        (0..HOSTS).for_each(|host| self.receive(host));
    }

    /// Creates a service's container, unless it has an up-to-date one.
    pub(super) fn create(&mut self, me: usize, service: &str) {
        let empty = self.number();
        let mount = if service == self.subject {
            self.mount
        } else {
            Mount::None
        };
        let host = &mut self.hosts[me];
        host.had_containers = true;
        if host
            .containers
            .get(service)
            .is_none_or(|one| one.mount != mount)
        {
            let container = Container {
                mount,
                ..Container::default()
            };
            host.containers.insert(service.to_owned(), container);
        }

        if mount != Mount::None {
            host.mount = mount;
            host.data.get_or_insert(if mount == Mount::FileServer {
                ON_FILE_SERVER
            } else {
                empty
            });
        }
    }

    /// Starts a service's container, if it has one.
    pub(super) fn resume(&mut self, me: usize, service: &str) {
        self.counter += 1;
        if let Some(container) = self.hosts[me].containers.get_mut(service) {
            container.is_running = true;
            container.started = Some(self.counter);
        }
    }

    pub(super) fn start(&mut self, me: usize, service: &str) {
        self.create(me, service);
        self.resume(me, service);
    }

    pub(super) fn plan<'a>(
        &self,
        me: usize,
        model: &'a Model,
        named: &str,
    ) -> Result<Plan<'a>, Refusal> {
        self.plan_of(me, model, &up(model, named))
    }

    pub(super) fn plan_of<'a>(
        &self,
        me: usize,
        model: &'a Model,
        request: &Request<'a>,
    ) -> Result<Plan<'a>, Refusal> {
        request.plan(model, &project_state(&self.view(me), PROJECT, true))
    }

    /// Returns false if the plan is outdated.
    pub(super) fn claim(&mut self, me: usize, plan: &Plan<'_>) -> bool {
        let request = ClaimRequest {
            project: PROJECT.to_owned(),
            claims: plan.claims.clone(),
            file: plan.file.clone(),
            global: plan.global.clone(),
            renamed: plan.renamed(),
            pid: 1,
        };
        let view = self.view(me);
        let group = self.number();
        self.hosts[me].is_held = true;
        let claimed = self.hosts[me].ledger.claim(&request, &view, group);
        self.pass(me);
        (0..HOSTS).for_each(|host| self.receive(host));
        claimed.is_ok()
    }

    /// Runs `weft compose up`. Returns the started services, and the warnings.
    pub(super) fn up(&mut self, me: usize, model: &Model, named: &str) -> (String, String) {
        let plan = self.plan(me, model, named).unwrap();
        assert!(self.claim(me, &plan));
        plan.here.iter().for_each(|name| self.start(me, name));
        self.settle();

        let started = BTreeSet::from_iter(plan.here.iter().map(|name| name.as_str()));
        let warnings = Vec::from_iter(plan.concerns.iter().map(ToString::to_string));
        (Vec::from_iter(started).join(" "), warnings.join("\n"))
    }

    pub(super) fn down(&mut self, me: usize) {
        self.hosts[me].containers.clear();
        self.pass(me);
    }

    /// Takes a host's containers and data to a bridge, where the story does not follow them.
    pub(super) fn release(&mut self, me: usize) {
        let view = self.view(me);
        let host = &mut self.hosts[me];
        host.is_held = false;
        host.data = None;
        host.containers.clear();
        self.pass(me);
        self.hosts[me].ledger.release(PROJECT, &view);
    }

    /// The daemon's part of `weft compose down -v`, or of `weft compose rm` with a service.
    pub(super) fn vacate(&mut self, me: usize, service: Option<&str>) {
        let request = VacateRequest {
            project: PROJECT.to_owned(),
            services: service.map(str::to_owned).into_iter().collect(),
            with_data: service.is_none(),
        };
        let view = self.view(me);
        let host = &mut self.hosts[me];
        let has_directory = host.data.is_some() && host.mount == Mount::LogDirectory;
        let with_rest = has_directory.then(|| self.subject.to_owned());
        host.ledger
            .vacate(&request, &view, &with_rest.into_iter().collect());
    }
}
