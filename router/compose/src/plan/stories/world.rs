//! Hosts with engines, which exchange the real records and run the real planner.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use weft_model::compose::{HostFacts, ProjectState};
use weft_model::objects::{
    Liveness, Member, Placement, ProjectHomes, ProjectPart, ProjectService, ServiceState,
};
use weft_model::view::View;
use weft_model::{AddressPlan, ClusterId, NodeId};

use crate::leaving::{Departure, leave};
use crate::model::Model;
use crate::plan::tests::up;
use crate::plan::{Request, Risk};
use crate::state::{following, project_state};
use crate::storage::storage_ids;
use crate::warning::{ProjectWarning, of_view};

pub(super) const PROJECT: &str = "shop";

/// db has data, web two replicas, cron one, and agent runs everywhere.
pub(super) fn shop() -> Model {
    let volume = json!([{"type": "volume", "source": "data"}]);
    file(&json!({
        "db": {"volumes": volume},
        "web": {"depends_on": {"db": {}}, "deploy": {"replicas": 2}},
        "cron": {},
        "agent": {"deploy": {"mode": "global"}, "volumes": [{"type": "bind", "source": "/srv/all"}]},
    }))
}

pub(super) fn file(services: &serde_json::Value) -> Model {
    let volumes = json!({"data": {"name": "shop_data"}, "other": {"name": "shop_other"}});
    let file = json!({"name": PROJECT, "services": services, "volumes": volumes});
    Model::parse(file.to_string().as_bytes()).unwrap()
}

#[derive(Clone, Debug, Default)]
pub(super) struct Records {
    pub(super) placements: Vec<Placement>,
    pub(super) homes: Vec<ProjectHomes>,
    part: ProjectPart,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    /// Hosts reach each other if they are on one side.
    pub(super) side: usize,
    pub(super) is_removed: bool,
    /// The number of containers of each service, and whether they run.
    pub(super) containers: BTreeMap<String, (usize, bool)>,
    /// Services whose volumes have files.
    pub(super) data: BTreeSet<String>,
    /// Services that run on bridges.
    pub(super) on_bridges: BTreeSet<String>,
    /// Stands for its `.env` file.
    pub(super) environment: u8,
    has_project: bool,
    /// The records of each host, as far as they have arrived.
    pub(super) known: Vec<Records>,
}

pub(super) struct World {
    pub(super) model: Model,
    pub(super) hosts: Vec<Host>,
    /// The cluster has started level 8.
    pub(super) is_converted: bool,
    last_id: u32,
}

fn id(host: usize) -> NodeId {
    NodeId([host as u8 + 1; 32])
}

impl World {
    pub(super) fn new(model: Model, count: usize) -> Self {
        let known = vec![Records::default(); count];
        Self {
            model,
            hosts: vec![
                Host {
                    known,
                    ..Host::default()
                };
                count
            ],
            is_converted: true,
            last_id: 0,
        }
    }

    pub(super) fn reaches(&self, one: usize, other: usize) -> bool {
        self.hosts[one].side == self.hosts[other].side && !self.hosts[other].is_removed
    }

    fn view(&self, me: usize) -> View {
        let cluster = ClusterId(Default::default());
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(id(me), cluster, plan);
        view.level = weft_model::objects::Level(if self.is_converted { 8 } else { 7 });
        for (host, records) in self.hosts[me].known.iter().enumerate() {
            if self.hosts[host].is_removed {
                continue;
            }

            let mut member = Member::new(id(host), format!("h{host}").parse().unwrap());
            if !self.reaches(me, host) {
                member.liveness = Liveness::Down;
            }
            view.members.push(member);
            view.placements
                .extend(records.placements.iter().map(|one| (id(host), one.clone())));
            view.homes
                .extend(records.homes.iter().map(|one| (id(host), one.clone())));
            view.projects.push((id(host), records.part.clone()));
        }
        view
    }

    fn state(&self, host: usize) -> ProjectState {
        project_state(&self.view(host), PROJECT, true)
    }

    pub(super) fn warnings(&self, host: usize) -> Vec<ProjectWarning> {
        of_view(&self.view(host))
    }

    /// Returns the hosts whose containers of a service get this host's clients, if they run.
    pub(super) fn listed(&self, host: usize, service: &str) -> BTreeSet<usize> {
        let layout = self
            .view(host)
            .layouts_of(PROJECT)
            .remove(service)
            .unwrap_or_default();
        let all = (0..self.hosts.len()).filter(|one| !self.hosts[*one].is_removed);
        all.filter(|one| layout.exists() && !layout.is_spare((&id(*one)).into()))
            .collect()
    }

    fn part(&self, host: usize) -> ProjectPart {
        let Host {
            containers,
            data,
            has_project,
            ..
        } = &self.hosts[host];
        let names: BTreeSet<&String> = containers
            .keys()
            .chain(data.iter().filter(|_| *has_project))
            .collect();
        let services = names.into_iter().map(|name| ProjectService {
            name: name.clone(),
            aliases: Vec::new(),
            state: match containers.get(name) {
                Some((_, true)) => ServiceState::Running,
                Some((_, false)) => ServiceState::Exited(0),
                None => ServiceState::Removed,
            },
            has_volume: containers.contains_key(name) && data.contains(name),
        });
        ProjectPart {
            project: PROJECT.to_owned(),
            services: services.collect(),
            ..ProjectPart::default()
        }
    }

    /// Lets a daemon bring its records up to date. Returns whether they have changed.
    pub(super) fn follow(&mut self, host: usize) -> bool {
        let part = self.part(host);
        let placements = following(&self.view(host), std::slice::from_ref(&part));
        let own = &mut self.hosts[host].known[host];
        let before = (own.placements.clone(), own.homes.len(), own.part.clone());
        own.part = part;
        if let Some(placements) = placements {
            own.placements = placements;
            own.homes.clear();
        }
        before != (own.placements.clone(), own.homes.len(), own.part.clone())
    }

    pub(super) fn deliver(&mut self, from: usize, to: usize) {
        if self.reaches(to, from) {
            self.hosts[to].known[from] = self.hosts[from].known[from].clone();
        }
    }

    fn broadcast(&mut self, from: usize) {
        (0..self.hosts.len()).for_each(|to| self.deliver(from, to));
    }

    /// Exchanges records until nothing changes.
    pub(super) fn settle(&mut self) {
        for _ in 0..20 {
            (0..self.hosts.len()).for_each(|host| self.broadcast(host));
            let changes = (0..self.hosts.len()).filter(|host| self.follow(*host));
            if changes.count() == 0 {
                return;
            }
        }
        panic!("the records keep changing");
    }

    fn store(&mut self, host: usize, placements: Vec<Placement>) {
        self.is_converted |= !placements.is_empty();
        let own = &mut self.hosts[host].known[host].placements;
        for new in placements {
            own.retain(|old| old.service != new.service);
            own.push(new);
        }
    }

    fn facts(&self, asking: usize, host: usize) -> HostFacts {
        let Host {
            data,
            on_bridges,
            environment,
            has_project,
            ..
        } = &self.hosts[host];
        let known = data
            .iter()
            .filter(|name| self.model.services.contains_key(*name));
        HostFacts {
            on_bridges: on_bridges & data,
            filled: known
                .flat_map(|name| storage_ids(&self.model, name))
                .collect(),
            has_same_file: has_project.then_some(*environment == self.hosts[asking].environment),
        }
    }

    /// Runs `weft compose up -d`. Returns the refusals, which are empty for an impossible command.
    pub(super) fn up(
        &mut self,
        host: usize,
        named: &str,
        accepted: &[Risk],
    ) -> Result<(), BTreeSet<Risk>> {
        self.up_with(host, named, |request| request.accepted.extend(accepted))
    }

    pub(super) fn up_with(
        &mut self,
        host: usize,
        named: &str,
        change: impl FnOnce(&mut Request<'_>),
    ) -> Result<(), BTreeSet<Risk>> {
        // The turn makes all hosts that answer exchange their records.
        for other in 0..self.hosts.len() {
            self.follow(other);
            self.broadcast(other);
        }

        self.last_id += 1;
        let model = self.model.clone();
        let Host {
            data, on_bridges, ..
        } = &self.hosts[host];
        let filled = data
            .iter()
            .filter(|name| model.services.contains_key(*name));
        let others =
            (0..self.hosts.len()).filter(|other| *other != host && self.reaches(host, *other));
        let mut request = Request {
            on_bridges: model
                .services
                .keys()
                .filter(|name| on_bridges.contains(*name))
                .collect(),
            filled: filled
                .flat_map(|name| model.data_mounts(name))
                .map(|mount| mount.source.clone())
                .collect(),
            facts: Some(
                others
                    .map(|other| {
                        (
                            format!("h{other}").parse().unwrap(),
                            self.facts(host, other),
                        )
                    })
                    .collect(),
            ),
            new_id: self.last_id.wrapping_mul(0x9e37_79b9),
            ..up(&model, named)
        };
        change(&mut request);

        let plan = request
            .plan(&model, &self.state(host))
            .map_err(|_| BTreeSet::new())?;
        if !plan.refusals.is_empty() {
            return Err(plan.refusals.iter().map(|one| one.risk).collect());
        }

        self.store(host, plan.placements.clone());
        self.hosts[host].has_project = true;
        self.hosts[host].on_bridges.clear();
        for name in plan.lasting() {
            self.start(host, name, plan.steps[name].count);
        }
        self.follow(host);
        self.broadcast(host);
        Ok(())
    }

    /// Starts containers, as plain Compose does.
    pub(super) fn start(&mut self, host: usize, name: &str, count: usize) {
        let host = &mut self.hosts[host];
        host.containers.remove(name);
        if count > 0 {
            host.containers.insert(name.to_owned(), (count, true));
            host.data
                .extend(self.model.has_data(name).then(|| name.to_owned()));
        }
    }

    pub(super) fn set_running(&mut self, host: usize, name: &str, runs: bool) {
        if let Some(containers) = self.hosts[host].containers.get_mut(name) {
            containers.1 = runs;
        }
    }

    /// Runs `weft compose rm --stop NAME`, or `down -v NAME`.
    pub(super) fn remove(&mut self, host: usize, name: &str, departure: Departure) {
        self.hosts[host].containers.remove(name);
        if departure == Departure::WithVolumes {
            self.hosts[host].data.remove(name);
        }
        self.settle();

        self.last_id += 1;
        let new_id = self.last_id.wrapping_mul(0x9e37_79b9);
        let left = leave(
            PROJECT,
            &self.state(host),
            departure,
            |one| one == name,
            new_id,
        );
        self.store(host, left.placements);
        self.follow(host);
        self.broadcast(host);
    }

    /// Returns the number of running containers on each host.
    pub(super) fn running(&self, name: &str) -> Vec<usize> {
        let all = self.hosts.iter().map(|host| host.containers.get(name));
        all.map(|one| one.filter(|(_, runs)| *runs).map_or(0, |(count, _)| *count))
            .collect()
    }
}
