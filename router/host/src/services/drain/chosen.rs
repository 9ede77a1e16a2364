//! Selects the containers that a drain is for. No I/O.

use std::collections::BTreeSet;

use weft_model::objects::{Endpoint, ToDrain};
use weft_model::view::{View, node_name};
use weft_model::{EndpointId, ErrorKind, NodeId, refers_to_node};

use super::open::{Forwarded, Served};
use crate::error::ApiError;
use crate::services::proxies;

/// Containers selected by a request.
#[derive(Clone, Debug, Default)]
pub(super) struct Chosen {
    /// Containers to show to the user.
    pub(super) containers: Vec<Endpoint>,
    /// Endpoints whose labels must be changed.
    pub(super) marked: Vec<Endpoint>,
    /// Containers of this host.
    pub(super) served: Vec<Served>,
    pub(super) forwarded: Vec<Forwarded>,
    /// Containers of other hosts: one, or all of a host.
    pub(super) elsewhere: Vec<(NodeId, Option<EndpointId>)>,
    /// The clients of a container on another host must look its name up again.
    pub(super) leaves_name_elsewhere: bool,
    /// This host is drained as a whole.
    pub(super) is_own_host: bool,
}

impl Chosen {
    /// Selects containers, and marks each one that has a service, a proxy or a replica.
    pub(super) fn of(view: &View, containers: Vec<Endpoint>) -> Self {
        let has_proxies = proxies::hosts(view).next().is_some();
        let is_used = |e: &&Endpoint| {
            has_proxies
                || view.balanced().any(|service| service.selects(e))
                || namesakes(view, e).next().is_some()
        };
        let leaves_name = |endpoint: &Endpoint| {
            let mut remaining = namesakes(view, endpoint);
            remaining.any(|other| {
                containers.iter().all(|e| e.id != other.id) && !view.is_draining(other)
            })
        };

        let (here, elsewhere): (Vec<&Endpoint>, Vec<&Endpoint>) =
            containers.iter().partition(|e| e.node == view.me);
        let (external, here): (Vec<&Endpoint>, Vec<&Endpoint>) =
            here.into_iter().partition(|e| e.is_external());
        Self {
            marked: containers.iter().filter(is_used).cloned().collect(),
            forwarded: external.iter().map(|e| Forwarded::of(view, e)).collect(),
            served: here
                .into_iter()
                .map(|e| Served::of(view, e, leaves_name(e)))
                .collect(),
            leaves_name_elsewhere: elsewhere.iter().any(|e| leaves_name(e)),
            elsewhere: elsewhere.iter().map(|e| (e.node, Some(e.id))).collect(),
            is_own_host: false,
            containers,
        }
    }
}

/// Returns the other containers that a name of this one resolves to. Services have virtual IPs.
fn namesakes<'a>(view: &'a View, endpoint: &'a Endpoint) -> impl Iterator<Item = &'a Endpoint> {
    let others = view.endpoints.iter().filter(move |other| {
        let is_container = !other.is_external() && !other.is_pod() && !other.is_spare;
        is_container && other.id != endpoint.id && other.network == endpoint.network
    });
    others.filter(move |other| {
        let mut shared = other.names.iter().filter(|n| endpoint.names.contains(n));
        other.is_replica_of(endpoint) && shared.any(|name| view.service(name.as_str()).is_none())
    })
}

pub(super) fn chosen(
    view: &View,
    target: &ToDrain,
    interfaces_of: impl Fn(EndpointId) -> BTreeSet<EndpointId>,
) -> Result<Chosen, ApiError> {
    let containers = || view.endpoints.iter().filter(|e| e.is_workload());
    let here = || containers().filter(|e| e.node == view.me);
    match target {
        ToDrain::Endpoint(id) => {
            let found = here().filter(|e| e.id == *id).cloned();
            Ok(Chosen::of(view, found.collect()))
        }
        ToDrain::Container(requested) => {
            // A container in several networks matches only once.
            let mut seen = BTreeSet::new();
            let mut distinct = Vec::new();
            for endpoint in here().filter(|e| is_called(e, requested)) {
                let is_new = seen.insert(interfaces_of(endpoint.id));
                if is_new {
                    distinct.push(endpoint);
                }
            }
            let found = find_one(distinct.into_iter(), requested, "container on this host")?;

            let id = found.id;
            let all = interfaces_of(id);
            let others = here()
                .filter(|e| e.id != id && all.contains(&e.id))
                .cloned();
            Ok(Chosen::of(
                view,
                [found].into_iter().chain(others).collect(),
            ))
        }
        ToDrain::Service(name, backend) => {
            let service = view.service(name.as_str());
            let service =
                service.ok_or_else(|| not_found(format!("there is no service \"{name}\"")))?;
            let backends = containers().filter(|e| service.selects(e));
            let backends = match backend {
                Some(requested) => vec![find_one(
                    backends,
                    requested,
                    &format!("backend of {name}"),
                )?],
                None => backends.filter(|e| e.node == view.me).cloned().collect(),
            };
            if backends.is_empty() {
                Err(not_found(format!(
                    "{name} has no backend on this host; select one on another host with \
                     --backend, or run this there"
                )))
            } else {
                Ok(Chosen::of(view, backends))
            }
        }
        ToDrain::Node(requested) => node(view, requested.as_deref()),
    }
}

fn is_called(endpoint: &Endpoint, requested: &str) -> bool {
    endpoint.is_called(requested)
        || endpoint.ip.to_string() == requested
        || endpoint.id.to_string() == requested
}

/// Finds one endpoint by name, address or id.
fn find_one<'a>(
    among: impl Iterator<Item = &'a Endpoint>,
    requested: &str,
    kind: &str,
) -> Result<Endpoint, ApiError> {
    let found: Vec<&Endpoint> = among.filter(|e| is_called(e, requested)).collect();
    match found[..] {
        [endpoint] => Ok(endpoint.clone()),
        [] => Err(not_found(format!(
            "there is no {kind} named {requested}; see: weft ps"
        ))),
        [..] => {
            let addresses: Vec<String> = found.iter().map(|e| e.ip.to_string()).collect();
            let text = format!(
                "{requested} matches {}; use an address instead",
                addresses.join(", ")
            );
            Err(ApiError::new(ErrorKind::Conflict, text))
        }
    }
}

/// Selects a host's own endpoint, which stands for all of its containers.
fn node(view: &View, requested: Option<&str>) -> Result<Chosen, ApiError> {
    let is_requested = |id: &NodeId| match requested {
        None => *id == view.me,
        Some(requested) => refers_to_node(requested, &node_name(view, id), &id.short()),
    };
    let mut hosts = view.endpoints.iter().filter(|e| e.is_host());
    let host = hosts.find(|e| is_requested(&e.node)).ok_or_else(|| {
        let requested = requested.unwrap_or("this node");
        not_found(format!(
            "{requested} is not a node that is up; see: weft node ls"
        ))
    })?;

    let containers = view.endpoints.iter().filter(|e| e.node == host.node);
    let containers = containers.filter(|e| e.is_workload());
    let elsewhere = if host.node == view.me {
        Vec::new()
    } else {
        vec![(host.node, None)]
    };
    Ok(Chosen {
        marked: vec![host.clone()],
        is_own_host: host.node == view.me,
        elsewhere,
        ..Chosen::of(view, containers.cloned().collect())
    })
}

fn not_found(text: String) -> ApiError {
    ApiError::new(ErrorKind::NotFound, text)
}
