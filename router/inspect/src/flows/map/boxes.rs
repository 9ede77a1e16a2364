//! Decides which box each container, service and host is in. No I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use weft_compose::health;
use weft_host::address_owner::called;
use weft_model::health::{ContainerHealth, ContainerState, ServiceKind, Standing};
use weft_model::objects::{
    COMPOSE_SERVICE_LABEL, Endpoint, POD_NAMESPACE_LABEL, Role, SERVICE_TAG_LABEL, Service,
    service_tag,
};
use weft_model::text::plain;
use weft_model::view::View;
use weft_model::{EndpointId, Label};

use super::data::{BoxKind, Group, GroupKind, MapBox, Replica};

/// Characters of the suffixes that Kubernetes generates for the names of pods.
const GENERATED: &str = "bcdfghjklmnpqrstvwxz2456789";

/// Position in the list of boxes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BoxId(usize);

pub(super) struct Boxes<'a> {
    view: &'a View,
    all: Vec<MapBox>,
    by_id: BTreeMap<String, BoxId>,
    /// Also those of hosts that are down.
    endpoints: BTreeMap<Ipv4Addr, &'a Endpoint>,
    workloads: BTreeMap<EndpointId, BoxId>,
    /// The last addresses of containers that are meant to run, but don't.
    ended: BTreeMap<Ipv4Addr, BoxId>,
    names: Names<'a>,
}

impl<'a> Boxes<'a> {
    /// Creates the boxes of all containers and services. The others are added with their arrows.
    pub(super) fn new(view: &'a View) -> Self {
        let mut endpoints = BTreeMap::new();
        for endpoint in view.known_endpoints() {
            endpoints.entry(endpoint.ip).or_insert(endpoint);
        }
        let mut boxes = Self {
            view,
            all: Vec::new(),
            by_id: BTreeMap::new(),
            workloads: BTreeMap::new(),
            ended: BTreeMap::new(),
            names: Names::new(view, endpoints.values().copied()),
            endpoints,
        };

        let reported = boxes.add_ended();
        let ailments = view.ailments();
        let workloads = boxes.endpoints.values().filter(|e| e.is_workload());
        let workloads: Vec<&Endpoint> = workloads.copied().collect();
        // A container with several networks has an endpoint in each.
        let mut first_networks = BTreeMap::new();
        for endpoint in workloads {
            let id = boxes.of(endpoint);
            boxes.workloads.insert(endpoint.id, id);
            let container = (id, endpoint.node, endpoint.called());
            if *first_networks.entry(container).or_insert(&endpoint.network) == &endpoint.network {
                let own = view.endpoint_health(endpoint, ailments.get(&endpoint.id));
                let health = reported
                    .get(&endpoint.ip)
                    .filter(|one| one.node == own.node);
                let health = ContainerHealth {
                    name: own.name.clone(),
                    ..health.cloned().unwrap_or(own)
                };
                boxes.all[id.0]
                    .containers
                    .push(replica(health, endpoint.ip));
            }
        }

        for service in &view.services {
            let id = boxes.of_service(service);
            if service.spec.project_vip().is_none() {
                boxes.all[id.0]
                    .services
                    .insert(service.spec.name.to_string());
            }
        }
        boxes
    }

    /// Adds the containers that are meant to run, but have no endpoint. Returns the running ones.
    fn add_ended(&mut self) -> BTreeMap<Ipv4Addr, ContainerHealth> {
        let mut running = BTreeMap::new();
        for service in health::of_view(self.view) {
            let (group, name) = match (service.kind, service.in_project()) {
                (ServiceKind::Service, _) => continue,
                (_, Some((project, name))) => {
                    let kind = GroupKind::Project;
                    (
                        Some(Group {
                            kind,
                            name: project.to_owned(),
                        }),
                        name,
                    )
                }
                (_, None) => (None, service.name.as_str()),
            };
            for container in &service.containers {
                let is_free =
                    |ip: &Ipv4Addr| self.endpoints.get(ip).is_none_or(|e| e.names.is_empty());
                let is_missed = service.state < Standing::Off && !container.state.serves();
                match container.ips.first() {
                    Some(_)
                        if !container.state.has_ended() && !container.ips.iter().all(is_free) =>
                    {
                        let own = container.ips.iter().filter(|_| container.state.is_fault());
                        running.extend(own.map(|ip| (*ip, container.clone())));
                    }
                    Some(ip) if is_missed => {
                        let free: Vec<Ipv4Addr> =
                            container.ips.iter().copied().filter(is_free).collect();
                        let id = self.add(BoxKind::Containers, group.clone(), name.to_owned());
                        self.all[id.0]
                            .containers
                            .push(replica(container.clone(), *ip));
                        self.ended.extend(free.into_iter().map(|ip| (ip, id)));
                    }
                    _ => {}
                }
            }
        }
        self.endpoints.retain(|ip, _| !self.ended.contains_key(ip));
        running
    }

    /// Returns the box for an address of the cluster that no container has.
    pub(super) fn of_ended(&mut self, ip: IpAddr) -> BoxId {
        let known = self.view.overlay_ip(ip).and_then(|ip| self.ended.get(&ip));
        known
            .copied()
            .unwrap_or_else(|| self.named(BoxKind::Unknown, "ended containers"))
    }

    pub(super) fn get(&self, id: BoxId) -> &MapBox {
        &self.all[id.0]
    }

    pub(super) fn endpoint_at(&self, ip: Ipv4Addr) -> Option<&'a Endpoint> {
        self.endpoints.get(&ip).copied()
    }

    /// Number of endpoints with this name.
    pub(super) fn namesakes(&self, name: &Label) -> usize {
        self.names.counts.get(name).copied().unwrap_or(0)
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn of(&mut self, endpoint: &Endpoint) -> BoxId {
        if let Some(id) = self.workloads.get(&endpoint.id) {
            return *id;
        }

        let kind = match endpoint.role() {
            Role::Container => {
                let name = self.names.of_application(endpoint);
                return self.add(BoxKind::Containers, group(endpoint), name);
            }
            Role::Host => BoxKind::Host,
            Role::Outside(_) => BoxKind::Target,
            Role::Lan(_) => BoxKind::Lan,
            Role::Device(_) => BoxKind::Device,
        };
        self.named(kind, called(self.view, endpoint))
    }

    /// Returns the box of the backends if they have only one, and else a box for the service.
    pub(super) fn of_service(&mut self, service: &Service) -> BoxId {
        let backends = backends(self.view, service).into_iter();
        let boxes: BTreeSet<BoxId> = backends.map(|backend| self.of(backend)).collect();
        match boxes.first() {
            Some(only) if boxes.len() == 1 => *only,
            _ => match service.spec.project_vip() {
                Some(vip) => {
                    let (kind, name) = (GroupKind::Project, plain(vip.project.to_owned()));
                    self.add(
                        BoxKind::Containers,
                        Some(Group { kind, name }),
                        plain(vip.name.to_owned()),
                    )
                }
                None => self.named(BoxKind::Service, service.spec.name.to_string()),
            },
        }
    }

    /// Returns a box that is in no group.
    pub(super) fn named(&mut self, kind: BoxKind, name: impl Into<String>) -> BoxId {
        self.add(kind, None, name.into())
    }

    fn add(&mut self, kind: BoxKind, group: Option<Group>, name: String) -> BoxId {
        let id = match &group {
            Some(group) => format!("{:?}:{}/{name}", group.kind, group.name),
            None => format!("{kind:?}:{name}"),
        };
        let id = id[..1].to_lowercase() + &id[1..];

        *self.by_id.entry(id).or_insert_with_key(|id| {
            self.all.push(MapBox {
                id: id.clone(),
                kind,
                name,
                group,
                services: BTreeSet::new(),
                containers: Vec::new(),
            });
            BoxId(self.all.len() - 1)
        })
    }

    pub(super) fn into_sorted(mut self) -> Vec<MapBox> {
        self.all.sort_by(|a, b| a.id.cmp(&b.id));
        self.all
    }
}

/// Returns the backends of a service, also those on hosts that are down.
pub(super) fn backends<'a>(view: &'a View, service: &Service) -> Vec<&'a Endpoint> {
    let lost = view.away.iter().filter(|away| !away.is_removed);
    let lost = lost.map(|away| &away.endpoint);
    let mut backends = view.selected(service);
    backends.extend(lost.filter(|endpoint| service.selects(endpoint)));
    backends
}

fn replica(health: ContainerHealth, ip: Ipv4Addr) -> Replica {
    let state = match health.state {
        ContainerState::Lost | ContainerState::Unknown => "lost",
        ContainerState::Stopping => "draining",
        state if state.is_fault() => "failing",
        state if state.is_off() => "stopped",
        state => state.word(),
    };
    Replica {
        name: health.name,
        host: health.node.to_string(),
        ip,
        state: state.to_owned(),
        cause: health.cause,
    }
}

fn group(container: &Endpoint) -> Option<Group> {
    let (kind, name) = match container.labels.get(POD_NAMESPACE_LABEL) {
        Some(namespace) => (GroupKind::Namespace, namespace.as_str()),
        None => (GroupKind::Project, container.project()?),
    };
    let name = plain(name.to_owned());
    Some(Group { kind, name })
}

/// The names that replicas have in common.
struct Names<'a> {
    counts: BTreeMap<&'a Label, usize>,
    /// Services of Compose projects by their tags.
    compose: BTreeMap<String, &'a str>,
    /// The smallest service of each backend, with its size.
    services: BTreeMap<EndpointId, (usize, &'a Label)>,
}

impl<'a> Names<'a> {
    fn new(view: &'a View, endpoints: impl Iterator<Item = &'a Endpoint>) -> Self {
        let mut counts = BTreeMap::new();
        for name in endpoints.flat_map(|endpoint| &endpoint.names) {
            *counts.entry(name).or_default() += 1;
        }

        let compose = view.projects.iter().flat_map(|(_, part)| {
            let names = part.services.iter().map(|service| service.name.as_str());
            names.map(|name| (service_tag(&part.project, name), name))
        });

        let mut services = BTreeMap::new();
        for service in &view.services {
            let backends = backends(view, service);
            let this = (backends.len(), &service.spec.name);
            for backend in backends {
                let smallest = services.entry(backend.id).or_insert(this);
                *smallest = this.min(*smallest);
            }
        }
        Self {
            counts,
            compose: compose.collect(),
            services,
        }
    }

    fn of_application(&self, container: &Endpoint) -> String {
        let labels = &container.labels;
        let tag = labels.get(SERVICE_TAG_LABEL);
        let tagged = tag.and_then(|tag| self.compose.get(tag)).copied();
        if let Some(name) = tagged.or(labels.get(COMPOSE_SERVICE_LABEL).map(String::as_str)) {
            return plain(name.to_owned());
        }
        if labels.contains_key(POD_NAMESPACE_LABEL) {
            return workload(container.called().as_str()).to_owned();
        }
        if let Some((_, service)) = self.services.get(&container.id) {
            return service.to_string();
        }

        // Of names that are equally common, the first one wins. In a project it repeats the
        // project's name, so the shortest one wins there.
        let length = |name: &Label| container.project().map(|_| name.as_str().len());
        let names = container.names.iter().rev();
        let shared = names.max_by_key(|name| (self.counts.get(name), Reverse(length(name))));
        shared.map_or_else(|| "unnamed".to_owned(), ToString::to_string)
    }
}

/// Removes the suffixes that a StatefulSet, a DaemonSet, a Job or a Deployment adds.
pub(super) fn workload(pod: &str) -> &str {
    let is_generated = |suffix: &str| suffix.chars().all(|c| GENERATED.contains(c));
    let is_number = |suffix: &str| suffix.bytes().all(|byte| byte.is_ascii_digit());

    match pod.rsplit_once('-') {
        Some((owner, suffix)) if suffix.len() == 5 && is_generated(suffix) => {
            // A ReplicaSet has the hash of its template, and a CronJob's Job has the time.
            match owner.rsplit_once('-') {
                Some((name, hash))
                    if hash.len() >= 6 && (is_generated(hash) || is_number(hash)) =>
                {
                    name
                }
                _ => owner,
            }
        }
        Some((name, ordinal)) if is_number(ordinal) => name,
        _ => pod,
    }
}
