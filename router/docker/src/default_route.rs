//! Finds out which network provides a container's default route and publishes its ports: the one
//! with the highest `gw-priority`, and among equals the first in `docker run` or in the Compose
//! file. By themselves, engines prefer the network with more gateways, or else the first by name.
//!
//! A driver can only offer gateways, and only when a container joins. The engine then selects among
//! the offers whenever the container's networks change (`Endpoint.Less` in libnetwork).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep};
use weft_host::containers::private_names::netns_at;
use weft_host::engine::summary::RequestedPort;
use weft_host::error::{ApiError, one_line};
use weft_host::warning::stack::StackWarning;
use weft_model::objects::{COMPOSE_SERVICE_LABEL, Target};
use weft_model::text::plain;
use weft_model::view::View;
use weft_model::{EndpointId, ErrorKind, Label, NetworkName};

use super::candidate::{Candidate, DefaultRoute};
use super::engine::{Engine, Stopped, encoded};
use super::inspected::{Inspected, Joined, UNLISTED};
use super::messages::EndpointRequest;
use super::state::{NetworkRole, Networks, Role, State};
use super::{Driver, ports};

/// How long a failed list is requested again. After a failed start, the engine ignores a container's
/// restart policy.
const RETRY_FOR: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Whether the engine prefers a network to weft's, if that offers only an IPv4 gateway. Each comes
/// with its `gw-priority`.
fn is_preferred(network: (&NetworkRole, i64), weft: (&NetworkRole, i64)) -> bool {
    let is_first = (Reverse(network.1), &network.0.name) < (Reverse(weft.1), &weft.0.name);
    is_first && !network.0.bridge_subnets.is_empty()
}

/// Decides for a container in the network with the id `own` by its routes through other networks.
fn route_beside(others: &BTreeSet<IpNet>, networks: &Networks, own: &str) -> DefaultRoute {
    if !others.contains(&Ipv4Net::default().into()) {
        return DefaultRoute::Weft;
    }

    // The priorities are unknown. If they differ, the engine follows them, as the user wants.
    let mut bridges = others.iter().filter_map(|to| networks.bridge_with(to));
    match networks.role(own) {
        Some(own) if bridges.any(|bridge| is_preferred((bridge, 0), (own, 0))) => {
            DefaultRoute::Bridge
        }
        _ => DefaultRoute::Other,
    }
}

/// Returns a warning if the engine's choice for a running container is not the one that weft
/// promises. No answer of a driver can prevent these cases.
pub(super) fn warning(
    inspected: &Inspected,
    networks: &Networks,
    view: &View,
) -> Option<StackWarning> {
    inspected.state.process()?;
    let container = Label::near(inspected.name.trim_start_matches('/')).ok()?;
    let settings = &inspected.network_settings;
    let ours = |joined: &Joined| networks.get(&joined.network);
    if settings
        .joined()
        .filter_map(ours)
        .any(|network| network.engine_gateway)
    {
        return None;
    }

    let role = |joined: &Joined| networks.role(&joined.network).map(|network| network.role);
    let could_route = |joined: &Joined| {
        let network = ours(joined).and_then(|ours| view.network(ours.network.as_str()));
        !joined.endpoint.is_empty() && network.is_some_and(|network| !network.internal)
    };
    let routes = |joined: &Joined| match role(joined) {
        Some(Role::Weft) => !joined.gateway.is_empty(),
        Some(Role::Internal) => false,
        Some(Role::External) | None => true,
    };
    if settings.joined().any(could_route) && !settings.joined().any(routes) {
        return Some(StackWarning::GatewayLost { container });
    }

    let network = &networks.role(&inspected.host_config.network_mode)?.name;
    let first = settings.networks.as_ref()?.get(network)?;
    let is_outranked = |other: &Joined| other.gw_priority > first.gw_priority;
    // The engine lists only the ports that it publishes itself.
    let mut bindings = settings
        .ports
        .iter()
        .flat_map(BTreeMap::values)
        .flatten()
        .flatten();
    let is_replaced =
        could_route(first) && !settings.joined().any(is_outranked) && bindings.next().is_some();
    is_replaced.then(|| StackWarning::BridgePreferred {
        container,
        network: plain(format!("{network:.100}")),
    })
}

/// Container in the engine's list. Unlike the details of a container, an engine returns the list
/// without taking a lock.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Listed {
    id: String,
    names: Vec<String>,
    labels: Option<BTreeMap<String, String>>,
    host_config: HostConfig,
    network_settings: NetworkSettings,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct HostConfig {
    network_mode: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct NetworkSettings {
    networks: Option<BTreeMap<String, Option<Joined>>>,
}

impl Listed {
    fn network_names(&self) -> impl Iterator<Item = &String> {
        let joined = self.network_settings.networks.iter();
        joined.flat_map(BTreeMap::keys)
    }

    /// `own` is the id of the network that the container joins.
    fn default_route(&self, all: &Networks, own: &str) -> DefaultRoute {
        let known = |name: &str| all.role(name);
        let first = match self.host_config.network_mode.as_str() {
            "default" => "bridge",
            name => name,
        };

        let networks = self.network_settings.networks.iter().flatten();
        let networks: Vec<_> = networks
            .filter_map(|(name, joined)| {
                let priority = joined.as_ref().map_or(0, |joined| joined.gw_priority);
                Some((known(name)?, priority))
            })
            .collect();
        let with_gateway = networks
            .iter()
            .filter(|(network, _)| matches!(network.role, Role::Weft | Role::External));
        let highest = with_gateway.map(|(_, priority)| *priority).max();
        let joined = networks
            .iter()
            .filter(|(_, priority)| Some(*priority) == highest);
        let joined: Vec<_> = joined.map(|(network, _)| *network).collect();

        let own = networks.iter().find(|(network, _)| network.id == own);
        let other = match own {
            Some(own) if networks.iter().any(|one| is_preferred(*one, *own)) => {
                DefaultRoute::Bridge
            }
            _ => DefaultRoute::Other,
        };

        let first = known(first);
        // The container may have left its first network.
        let is_in_first = first.is_some_and(|first| joined.contains(&first));
        match first {
            Some(first) if first.role == Role::Weft && is_in_first => DefaultRoute::Weft,
            _ if joined.iter().any(|network| network.role == Role::External) => other,
            Some(_) => DefaultRoute::Weft,
            None => DefaultRoute::Unknown,
        }
    }
}

impl Driver {
    /// The request doesn't contain the container. A running one is recognised by its namespace, and
    /// one that is starting must be among those that are not running yet.
    pub(super) async fn default_route(
        &self,
        request: &EndpointRequest,
    ) -> Result<DefaultRoute, ApiError> {
        let netns = netns_at(&request.sandbox_key);
        let is_running = netns.is_some_and(|netns| self.private.knows(netns));
        if !is_running {
            let starting = self.starting_for(request).await?;
            let routes = starting.iter().map(|listed| self.route_of(listed, request));
            if let Some(route) = routes.reduce(DefaultRoute::or) {
                return Ok(route);
            }
        }

        Ok(match self.other_routes(request).await {
            Some(others) => self
                .state
                .read(|state| route_beside(&others, &state.networks, &request.network)),
            None => DefaultRoute::Unknown,
        })
    }

    fn route_of(&self, container: &Listed, request: &EndpointRequest) -> DefaultRoute {
        self.state
            .read(|state| container.default_route(&state.networks, &request.network))
    }

    /// Returns the container of an endpoint if it runs, as when it leaves another network.
    fn running_container(&self, endpoint: EndpointId) -> Option<Candidate> {
        let netns = self.containers.namespace_of(endpoint)?;
        let number = weft_kernel::netns_number(netns.as_fd()).ok()?;
        if !self.private.knows(number) {
            return None;
        }

        let id = self
            .containers
            .attachments()
            .container(&endpoint)?
            .to_owned();
        Some(Candidate {
            names: self.private.names_of(&id).into_iter().collect(),
            labels: self.private.summary_of(&id)?.details.labels.clone(),
            route: DefaultRoute::Weft,
            id,
        })
    }

    /// Returns the containers that a request may be for. Empty while the engine is starting.
    async fn starting_for(&self, request: &EndpointRequest) -> Result<Vec<Listed>, ApiError> {
        let starting = self.starting(|_, id| id == request.network).await?;
        let starting = starting.unwrap_or_default();
        let Some(requested) = ports::as_requested(&request.options) else {
            return Ok(starting);
        };

        let mut possible = Vec::new();
        for listed in starting {
            let own = self.requested_ports(&listed.id).await;
            if own.is_none_or(|own| own == requested) {
                possible.push(listed);
            }
        }
        Ok(possible)
    }

    /// Returns the ports that a container is to publish, if they are known.
    async fn requested_ports(&self, id: &str) -> Option<BTreeSet<RequestedPort>> {
        if let Some(summary) = self.private.summary_of(id) {
            return summary.requested_ports.clone();
        }

        // The start has begun before the inspection, which now waits for its end.
        let (files, id) = (self.container_files(), id.to_owned());
        let read = tokio::task::spawn_blocking(move || files.requested_ports(&id));
        read.await.ok()?
    }

    /// Returns the names by id of the containers in this network that may be starting, or `None`
    /// while the engine is starting.
    pub(super) async fn starting_in(
        &self,
        network: &NetworkName,
    ) -> Result<Option<BTreeMap<String, String>>, ApiError> {
        let starting = self
            .starting(|networks, id| {
                networks
                    .get(id)
                    .is_some_and(|known| known.network == *network)
            })
            .await?;
        let named = |listed: Listed| {
            // Links add names such as `/web/db`.
            let mut names = listed.names.iter().map(|name| name.trim_start_matches('/'));
            let name = names.find(|name| !name.contains('/')).unwrap_or_default();
            (listed.id, name.to_owned())
        };
        Ok(starting.map(|all| all.into_iter().map(named).collect()))
    }

    /// Returns the containers that a request may be for. Empty while the engine is starting.
    pub(super) async fn candidates(
        &self,
        endpoint: EndpointId,
        request: &EndpointRequest,
    ) -> Result<Vec<Candidate>, ApiError> {
        if let Some(running) = self.running_container(endpoint) {
            return Ok(vec![running]);
        }

        let starting = self.starting_for(request).await?.into_iter();
        let names = starting.map(|listed| {
            let route = self.route_of(&listed, request);
            let labels = listed.labels.unwrap_or_default();
            let service = labels.get(COMPOSE_SERVICE_LABEL).map(String::as_str);
            let own = listed.names.iter().map(|name| name.trim_start_matches('/'));
            let mut names = self.private.names_of(&listed.id);
            names.extend(own.chain(service).flat_map(Label::near));
            Candidate {
                id: listed.id,
                names: names.into_iter().collect(),
                labels,
                route,
            }
        });
        Ok(names.collect())
    }

    /// Returns the containers that may be starting in the networks selected by id. Returns `None`
    /// while the engine is starting: it starts containers before it answers requests.
    ///
    /// The list decides about a container's route, ports and address, so the start fails without it.
    async fn starting(
        &self,
        is_selected: impl Fn(&Networks, &str) -> bool,
    ) -> Result<Option<Vec<Listed>>, ApiError> {
        let Some(engine) = self.state.engine() else {
            return Ok(None);
        };
        let deadline = Instant::now() + RETRY_FOR;
        let mut listed = loop {
            match self.not_running(&engine).await {
                Ok(listed) => break listed,
                Err(error) if error.is::<Stopped>() => return Ok(None),
                Err(_) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
                Err(error) => {
                    let text = format!(
                        "{UNLISTED}: {}; try again when docker ps -a and docker network ls work",
                        one_line(&error)
                    );
                    return Err(ApiError::new(ErrorKind::Unavailable, text));
                }
            }
        };

        self.state.read(|State { networks, .. }| {
            let is_selected = |name: &String| {
                let network = networks.role(name);
                network.is_some_and(|network| is_selected(networks, &network.id))
            };
            listed.retain(|listed| listed.network_names().any(is_selected));
        });
        Ok(Some(listed))
    }

    /// Lists the containers that don't run, and learns the roles of their networks. This waits
    /// longer than the driver's call, which then fails.
    async fn not_running(&self, engine: &Engine) -> anyhow::Result<Vec<Listed>> {
        // With hundreds of running containers, a complete list would slow down each start.
        let filters = encoded(&json!({"status": ["created", "restarting", "exited"]}));
        let path = format!("/containers/json?all=true&filters={filters}");
        let listed: Vec<Listed> = engine.get(&path).await?;

        // A container can start before the event of its new network has been handled.
        let has_new_network = self.state.read(|State { networks, .. }| {
            let mut names = listed.iter().flat_map(Listed::network_names);
            names.any(|name| networks.role(name).is_none())
        });
        if has_new_network {
            self.learn_roles(engine).await?;
        }
        Ok(listed)
    }

    /// Returns `None` if the container has no namespace yet.
    async fn other_routes(&self, request: &EndpointRequest) -> Option<BTreeSet<IpNet>> {
        let target = Target::Netns(request.sandbox_key.clone());
        let plan = self.core.current_view().ok()?.plan;
        let check = tokio::task::spawn_blocking(move || {
            let netns = weft_kernel::open_netns(&target).ok()?;
            weft_kernel::other_routes(netns.as_fd(), &plan).ok()
        });
        check.await.ok()?
    }
}
