//! Hosts with a fake engine, and with the real plan, ledger and view.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde_json::{Value, json};
use weft_host::docker::projects::ledger::{Facts, Found, Ledger, STALE_AFTER, Storage};
use weft_host::docker::projects::project_state;
use weft_model::compose::{ClaimRequest, HeldProject, VacateRequest};
use weft_model::objects::{
    Endpoint, Liveness, Member, ProjectFile, ProjectHomes, ProjectPart, ProjectService,
    SERVICE_TAG_LABEL, ServiceState, service_tag,
};
use weft_model::view::View;
use weft_model::{AddressPlan, ClusterId, EndpointId, Generation, NodeId, PeerNumber};

use crate::compose::model::Model;
use crate::compose::plan::tests::up;
use crate::compose::plan::{Plan, Refusal, Request};

pub(super) const HOSTS: usize = 4;
const PROJECT: &str = "shop";

pub(super) fn model(services: Value) -> Model {
    Model::parse(
        json!({"name": PROJECT, "services": services})
            .to_string()
            .as_bytes(),
    )
    .unwrap()
}

#[derive(Clone, Default, PartialEq)]
struct Records {
    version: u32,
    homes: Vec<ProjectHomes>,
    files: Vec<ProjectFile>,
    parts: Vec<ProjectPart>,
}

/// Only the service `db` has data.
#[derive(Default)]
pub(super) struct Host {
    ledger: Ledger,
    /// The last records that it has of each host.
    known: [Records; HOSTS],
    pub(super) is_held: bool,
    /// Whether each service's container runs.
    pub(super) containers: BTreeMap<String, bool>,
    /// Identifies the content of the volume of `db`.
    pub(super) data: Option<u32>,
    /// Hosts reach only those on their side.
    pub(super) side: usize,
    pub(super) is_off: bool,
    pub(super) is_removed: bool,
    /// Its engine does not answer, although the containers run.
    pub(super) is_engine_away: bool,
}

pub(super) struct World {
    pub(super) hosts: [Host; HOSTS],
    /// New containers of `db` get a volume.
    pub(super) has_volume: bool,
    /// The order in which the hosts' records arrive.
    pub(super) order: Vec<usize>,
    now: Instant,
    counter: u32,
}

fn node(host: usize) -> NodeId {
    NodeId([host as u8 + 1; 32])
}

impl Host {
    pub(super) fn runs_db(&self) -> bool {
        self.containers.get("db") == Some(&true)
    }

    pub(super) fn restart_daemon(&mut self) {
        self.ledger = Ledger::restore(serde_json::from_value(json!(self.ledger.rows())).unwrap());
    }

    fn parts(&self) -> Vec<ProjectPart> {
        let states = [ServiceState::Exited(0), ServiceState::Running];
        let mut all = BTreeMap::from_iter(self.data.map(|_| ("db", ServiceState::Removed)));
        all.extend(
            self.containers
                .iter()
                .map(|(name, runs)| (&**name, states[usize::from(*runs)])),
        );
        let services = all.into_iter().map(|(name, state)| ProjectService {
            name: name.to_owned(),
            aliases: Vec::new(),
            state,
            has_volume: name == "db" && self.data.is_some() && state != ServiceState::Removed,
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
            has_volume: true,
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

    /// Returns the data that the clients of a host get. A host writes the records of its endpoints
    /// before its next pass.
    pub(super) fn used_by(&self, me: usize) -> BTreeSet<u32> {
        self.used_among(me, |other| self.is_up_to_date(me, other))
    }

    /// `is_known` selects the hosts whose endpoints have arrived.
    pub(super) fn used_among(&self, me: usize, is_known: impl Fn(usize) -> bool) -> BTreeSet<u32> {
        let mut view = self.view(me);
        for (at, host) in self.hosts.iter().enumerate() {
            if host.runs_db() && self.reaches(me, at) && is_known(at) {
                let mut endpoint =
                    Endpoint::new(EndpointId([0; 8]), node(at), host.data.unwrap().into());
                endpoint
                    .labels
                    .insert(SERVICE_TAG_LABEL.to_owned(), service_tag(PROJECT, "db"));
                view.endpoints.push(endpoint);
            }
        }
        view.mark_spares();
        view.endpoints
            .iter()
            .filter(|e| !e.is_spare)
            .map(|e| e.ip.into())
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

        let volume = |exists: bool| BTreeSet::from_iter(exists.then(|| "data".to_owned()));
        let services = host.containers.iter().map(|(name, &is_running)| {
            let storage = Storage {
                volumes: volume(name == "db" && host.data.is_some()),
                has_directory: false,
            };
            (
                name.clone(),
                Found {
                    is_on_weft: true,
                    is_running,
                    is_waiting: false,
                    parent: None,
                    is_replicated: false,
                    storage,
                },
            )
        });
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
            volumes: Some(&volume(host.data.is_some())),
            is_running: &|_| false,
            now: self.now,
            new_group,
        });

        let mut records = Records {
            version: host.known[me].version,
            homes: host.ledger.homes(&view, &held, None),
            files: host.ledger.files(),
            parts: host.parts(),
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
        for _ in 0..10 {
            let mut has_changed = false;
            for host in 0..HOSTS {
                for other in self.order.clone() {
                    if let Some(records) = self.newer_records(host, other) {
                        self.hosts[host].known[other] = records;
                        check(self, host);
                        has_changed |= self.pass(host);
                    }
                }
                check(self, host);
                has_changed |= self.pass(host);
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
        self.now += STALE_AFTER;
    }

    /// Gives a host containers and records as 0.5.0 has left them.
    pub(super) fn inherit(&mut self, me: usize, services: &[&str]) {
        self.hosts[me].is_held = true;
        services.iter().for_each(|name| self.start(me, name));
        self.hosts[me].known[me].parts = self.hosts[me].parts();
        (0..HOSTS).for_each(|host| self.receive(host));
    }

    pub(super) fn start(&mut self, me: usize, service: &str) {
        let empty = self.number();
        self.hosts[me].containers.insert(service.to_owned(), true);
        if service == "db" && self.has_volume {
            self.hosts[me].data.get_or_insert(empty);
        }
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

    pub(super) fn vacate(&mut self, me: usize) {
        let request = VacateRequest {
            project: PROJECT.to_owned(),
            services: BTreeSet::new(),
            with_data: true,
        };
        let view = self.view(me);
        self.hosts[me]
            .ledger
            .vacate(&request, &view, &BTreeSet::new());
    }
}
