//! Answers to the engine's requests while it starts and ends containers.
//!
//! ```text
//! RequestAddress              -> an endpoint without an interface
//! Join                        -> the interface, which the engine moves into the container
//! ProgramExternalConnectivity -> published ports
//! ReleaseAddress, DeleteEndpoint -> removes the endpoint
//! ```
//! Requests contain no names. Those follow later with the engine's events (`containers.rs`).
//!
//! Must not ask the engine about the container or network of a request: the engine holds its lock
//! while it waits for weft.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ipnet::Ipv4Net;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};
use tracing::warn;
use weft_host::error::{ApiError, unexpected};
use weft_host::publish::admission::{AdmissionError, Starter};
use weft_life::{Reply, Request};
use weft_model::layout::{container_mac, gateway4, gateway6, halves, mac_text};
use weft_model::objects::{
    ContainerPorts, Endpoint, LIMIT_LABELS, Limits, NetworkView, PROJECT_LABEL, PUBLISH_LABEL,
    Published, SERVICE_TAG_LABEL, write_container_ports,
};
use weft_model::view::View;
use weft_model::{EndpointId, ErrorKind, NetworkName};

use super::candidate::{Candidate, DefaultRoute};
use super::messages::{
    AddressRequest, EndpointRequest, GENERIC, Interface, InterfaceName, Joined, NetworkRequest,
    PoolRequest, PortBinding, StaticRoute,
};
use super::replicas::{has_neighbour_with, joins_replicas};
use super::scopes::RequestedPorts;
use super::state::EngineNetwork;
use super::{ADDRESS_SPACE, Driver, ENGINE_GATEWAY, NOT_YET, WEFT_NETWORK, ports};

/// How long a container waits for the name of another one that starts with the same port. Docker
/// gives up on a driver after 30 s.
const NAMING_TIMEOUT: Duration = Duration::from_secs(10);

/// Length of the text that all of weft's MAC addresses of containers begin with.
const MAC_PREFIX: usize = 6;

fn invalid(text: impl Into<String>) -> ApiError {
    ApiError::new(ErrorKind::Invalid, text)
}

/// Error for a network that was created with `docker network create`.
fn use_weft_command() -> ApiError {
    invalid("to create a network in Docker on all hosts, run: weft network create NAME")
}

impl Driver {
    /// Adds a network that the engine has created, usually at weft's request.
    pub async fn create_network(&self, request: NetworkRequest) -> Result<Value, ApiError> {
        let generic = request.options.get(GENERIC);
        let option = |key: &str| generic?.get(key)?.as_str();
        let network = option(WEFT_NETWORK).ok_or_else(use_weft_command)?;
        let network = self.find_network(network)?.name;

        let has_own_addresses = request
            .ipv4
            .iter()
            .all(|data| data.address_space == ADDRESS_SPACE);
        if !has_own_addresses {
            return Err(invalid(
                "the network must have weft's addresses: add --ipam-driver weft, and --subnet \
                 with the range that weft network ls \
                 shows",
            ));
        }

        let engine_gateway = option(ENGINE_GATEWAY) == Some("docker");
        let network = EngineNetwork {
            network,
            engine_gateway,
        };
        self.store(|state| state.networks.add(&request.network, network));
        Ok(json!({}))
    }

    pub(super) async fn delete_network(&self, request: NetworkRequest) -> Result<Value, ApiError> {
        let is_held = self.state.read(|state| state.is_held_id(&request.network));
        self.store(|state| state.networks.remove(&request.network));

        // The engine no longer lists the network. It must exist again when `docker compose down`
        // returns, or the next `up` creates a bridge.
        if is_held && let Err(error) = self.sync_networks().await {
            warn!(%error, "can't create the network of a Compose project again");
        }
        Ok(json!({}))
    }

    /// Returns the address range of one of the cluster's networks.
    pub(super) async fn request_pool(&self, request: PoolRequest) -> Result<Value, ApiError> {
        if request.v6 {
            return Err(invalid(
                "containers in weft's networks always have an IPv6 address; leave out --ipv6, and \
                 --subnet with an IPv6 range",
            ));
        }

        let view = self.core.current_view()?;
        let wanted: Option<Ipv4Net> = request.pool.parse().ok();
        let mut networks = view.networks.iter();
        let found = networks.find(|network| Some(network.net) == wanted);
        let network = found.ok_or_else(use_weft_command)?;

        let gateway = gateway4(view.plan.network_number(network.net.network()));
        Ok(json!({
            "PoolID": network.name,
            "Pool": network.net,
            "Data": {"com.docker.network.gateway": format!("{gateway}/32")},
        }))
    }

    pub(super) async fn request_address(&self, request: AddressRequest) -> Result<Value, ApiError> {
        let kind = request.options.get("RequestAddressType");
        if kind.and_then(Value::as_str) == Some("com.docker.network.gateway") {
            return Ok(json!({"Address": format!("{}/32", request.address)}));
        }

        let network = self.find_network(&request.pool)?.name;
        let ip = match request.address.as_str() {
            "" => None,
            text => Some(parse_address(text)?),
        };

        let former = self.former_address(&network, ip, &request.options);
        let endpoint = match former.await? {
            Some(endpoint) => endpoint,
            None if ip.is_none() => {
                match self.inherited_address(&network, &request.options).await? {
                    Some(endpoint) => endpoint,
                    None => self.reserve_any(network).await?,
                }
            }
            None => self.reserve(network, ip).await?,
        };
        Ok(json!({"Address": self.with_prefix(&endpoint)?}))
    }

    /// Returns the endpoint's address with the prefix of its network.
    fn with_prefix(&self, endpoint: &Endpoint) -> Result<String, ApiError> {
        let network = self.find_network(endpoint.network.as_str())?;
        let block = network.blocks().find(|block| block.contains(&endpoint.ip));
        let prefix_len = block.map_or(32, |block| block.prefix_len());
        Ok(format!("{}/{prefix_len}", endpoint.ip))
    }

    /// Releases the address of a container that was not created. Otherwise, it is released with its
    /// endpoint.
    pub(super) async fn release_address(&self, request: AddressRequest) -> Result<Value, ApiError> {
        if let Ok(ip) = parse_address(&request.address)
            && let Some(endpoint) = self.attacher.read(|life| life.reserved(ip))
        {
            self.attacher
                .request(Request::Unreserve(endpoint.id))
                .await?;
        }
        Ok(json!({}))
    }

    pub(super) async fn create_endpoint(
        &self,
        request: EndpointRequest,
    ) -> Result<Value, ApiError> {
        let network = self.network_of(&request)?.network;
        let limits = limits(&request)?;
        let requested = &request.interface;
        let endpoint = match requested.address.as_str() {
            "" => self.reserve(network, None).await?,
            text => {
                let ip = parse_address(text)?;
                match self.attacher.read(|life| life.reserved(ip)) {
                    Some(endpoint) => endpoint,
                    // The daemon has been restarted since the address was reserved.
                    None => self.reserve(network, Some(ip)).await?,
                }
            }
        };

        let plan = self.core.current_view()?.plan;
        let mac = mac_text(container_mac(endpoint.ip));
        // Tools such as Portainer copy an old container's settings, with the address that weft gave
        // it. Nobody has chosen that one, so weft replaces it inside the container.
        let is_derived = requested.mac_address.get(..MAC_PREFIX) == mac.get(..MAC_PREFIX);
        if !requested.mac_address.is_empty() && !is_derived {
            return Err(invalid(
                "weft derives the MAC address from the IP address; leave out --mac-address",
            ));
        }

        self.attacher
            .change(|life| life.assign(&endpoint.id, request.endpoint.clone()))?;
        if !limits.is_none() {
            self.describe(&endpoint.id, |endpoint| {
                endpoint.labels.extend(limits.labels())
            })
            .await?;
        }

        // The answer may contain only the addresses that the engine left empty.
        let if_missing = |requested: &str, assigned: String| match requested {
            "" => assigned,
            _ => String::new(),
        };
        let address6 = if self.gets_ipv6_address(&request) {
            if_missing(&requested.address6, format!("{}/128", plan.v6(endpoint.ip)))
        } else {
            String::new()
        };
        let assigned = Interface {
            address: if_missing(&requested.address, self.with_prefix(&endpoint)?),
            address6,
            mac_address: if_missing(&requested.mac_address, mac),
        };
        Ok(json!({ "Interface": assigned }))
    }

    /// Creates the interface. Older engines create the container's namespace only after the answer.
    pub async fn join(&self, request: EndpointRequest) -> Result<Value, ApiError> {
        let network = self.network_of(&request)?;
        let known = self.endpoint_of(&request.endpoint);
        let id = known.ok_or_else(|| invalid(NOT_YET))?;
        let endpoint = self.endpoint(&id)?;

        let view = self.core.current_view()?;
        let known = view.network(network.network.as_str());
        let route = if network.engine_gateway {
            None
        } else if known.is_some_and(|known| known.internal) {
            Some(DefaultRoute::Other)
        } else {
            Some(self.default_route(&request).await?)
        };

        let ipv6 = self.gets_ipv6_routes(&request).await;
        let sandbox = request.sandbox_key;
        let joined = match self.attacher.request(Request::Join { id, sandbox }).await? {
            Reply::Joined(interface) => joined(&view, &endpoint, interface, route, ipv6),
            other => return Err(unexpected(&other)),
        };
        Ok(serde_json::to_value(joined).expect("plain data always encodes"))
    }

    /// Publishes the container's ports. The engine requests this whenever the container's default
    /// route uses this network, even if it publishes no ports.
    pub async fn publish(&self, request: EndpointRequest) -> Result<Value, ApiError> {
        let Some(id) = self.endpoint_of(&request.endpoint) else {
            return Err(invalid(NOT_YET));
        };

        let bindings = ports::bindings(&request.options).map_err(ApiError::invalid)?;
        if bindings.is_empty() {
            return Ok(json!({}));
        }

        // Docker names a container only once it runs. If another one is starting with the same
        // port, only its name tells whether this one is its replica.
        let deadline = Instant::now() + NAMING_TIMEOUT;
        let mut views = self.core.watch();
        loop {
            views.mark_unchanged();
            let may_wait = Instant::now() < deadline;
            if self.claim_ports(id, &request, &bindings, may_wait).await? {
                break;
            }
            // The next round reports a core that has ended, and does not wait after the timeout.
            let _ = timeout_at(deadline, views.changed()).await;
        }

        self.publisher.serve().await?;
        Ok(json!({}))
    }

    /// Writes the ports to the endpoint's record. Returns false if that has to wait for the name
    /// of another container.
    async fn claim_ports(
        &self,
        id: EndpointId,
        request: &EndpointRequest,
        bindings: &[PortBinding],
        may_wait: bool,
    ) -> Result<bool, ApiError> {
        let mut candidates = self.candidates(id, request).await?;
        // From Docker 28 on, a container joins its networks in any order, and the best one so far
        // is asked to publish. These ports are about to move to a bridge.
        let routes = candidates.iter().map(|candidate| candidate.route);
        if routes.reduce(DefaultRoute::or) == Some(DefaultRoute::Bridge) {
            return Ok(true);
        }

        let _publishing = self.containers.ports.lock().await;
        let view = self.core.current_view()?;
        let ports = {
            let server = self.publisher.server.lock().await;
            let is_free =
                |proto, port| server.obstacle(Published::one(proto, None, port)).is_none();
            ports::requested(&view, bindings, is_free).map_err(ApiError::invalid)?
        };

        // Corrected once the container is known. Until then, no port may open by mistake.
        let scope = self
            .state
            .read(|state| state.scope_of_starting(&request.network, &candidates));
        let requested = RequestedPorts::new(bindings, ports);
        let ports = requested.within(&scope);

        // Docker's list may be older than the start of a container that has its ports by now.
        let running = view
            .own_endpoints()
            .filter(|e| e.id != id && e.requests_ports());
        let attachments = self.containers.attachments();
        for container in running.filter_map(|endpoint| attachments.container(&endpoint.id)) {
            candidates.retain(|candidate| candidate.id != container);
        }
        let network = self.endpoint(&id)?.network;
        match self.check_ports(&view, &network, &candidates, &ports).await {
            Err(error) if !error.is_undecided() => return Err(error.into_api()),
            Err(_) if may_wait && !candidates.is_empty() => return Ok(false),
            _ => {}
        }

        // A replica must not take the ports from the others before it listens.
        let is_replica = |candidate: &Candidate| {
            let project = candidate.labels.get(PROJECT_LABEL).map(String::as_str);
            joins_replicas(&view, &candidate.names, project)
        };
        // Docker lists no containers while it is starting itself.
        let joins = || match candidates.is_empty() {
            true => has_neighbour_with(&view, id, &ports),
            false => candidates.iter().all(is_replica),
        };
        self.announce_start(&view, id, joins).await;

        // A spare copy must not get the ports while its endpoint has no names yet.
        let tag = candidates
            .iter()
            .find_map(|candidate| candidate.spare_tag(&view));
        self.describe(&id, |endpoint| {
            if !endpoint.is_described() {
                endpoint
                    .labels
                    .extend(tag.map(|tag| (SERVICE_TAG_LABEL.to_owned(), tag)));
            }
            scope.publish(&ports, endpoint);
        })
        .await?;
        Ok(true)
    }

    /// Returns an error if the ports are in use. Containers with the same name may share ports, but
    /// the request doesn't say which container is starting. So it is enough if one of those that
    /// may be starting can have the ports.
    async fn check_ports(
        &self,
        view: &View,
        network: &NetworkName,
        candidates: &[Candidate],
        ports: &[ContainerPorts],
    ) -> Result<(), AdmissionError> {
        let labels = BTreeMap::from([(PUBLISH_LABEL.to_owned(), write_container_ports(ports))]);
        if candidates.is_empty() {
            return self
                .publisher
                .try_ports(view, None, &labels, Starter::Plain)
                .await;
        }

        let mut checked = Ok(());
        for candidate in candidates {
            let labels = ports::with_identity(labels.clone(), &candidate.labels);
            checked = self
                .publisher
                .try_ports(
                    view,
                    Some((&candidate.names, network)),
                    &labels,
                    Starter::Plain,
                )
                .await;
            if checked
                .as_ref()
                .err()
                .is_none_or(AdmissionError::is_undecided)
            {
                break;
            }
        }
        checked
    }

    /// Withdraws the container's ports, because it has ended or another network publishes them now.
    pub(super) async fn withdraw(&self, request: EndpointRequest) -> Result<Value, ApiError> {
        if let Some(id) = self.endpoint_of(&request.endpoint) {
            self.withdraw_ports(&id).await;
        }
        Ok(json!({}))
    }

    async fn withdraw_ports(&self, id: &EndpointId) {
        let endpoint = self.endpoint(id);
        if !endpoint.is_ok_and(|endpoint| endpoint.requests_ports()) {
            return;
        }

        let described = self.describe(id, |endpoint| endpoint.set_published_ports(&[]));
        let withdrawn = match described.await {
            Ok(()) => self.publisher.serve().await,
            Err(error) => Err(error),
        };
        if let Err(error) = withdrawn {
            warn!(
                endpoint = %id,
                error = %error.0,
                "can't withdraw the published ports of a container"
            );
        }
    }

    pub(super) async fn delete_endpoint(
        &self,
        request: EndpointRequest,
    ) -> Result<Value, ApiError> {
        self.state
            .change(|state| state.without_ipv6.remove(&request.endpoint));
        if let Some(id) = self.endpoint_of(&request.endpoint) {
            let docker_id = request.endpoint;
            self.attacher
                .request(Request::Ended { id, docker_id })
                .await?;
        }
        Ok(json!({}))
    }

    /// Creates an endpoint without an interface.
    pub(super) async fn reserve(
        &self,
        network: NetworkName,
        ip: Option<Ipv4Addr>,
    ) -> Result<Endpoint, ApiError> {
        match self
            .attacher
            .request(Request::Reserve { network, ip })
            .await?
        {
            Reply::Reserved(endpoint) => Ok(endpoint),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the endpoint with this id in the engine, even if it was created before the daemon
    /// started.
    pub(super) fn endpoint_of(&self, engine_id: &str) -> Option<EndpointId> {
        self.attacher.read(|life| life.assigned(engine_id))
    }

    /// Returns an endpoint as it was last sent to the core. The view may be older.
    pub(super) fn endpoint(&self, id: &EndpointId) -> Result<Endpoint, ApiError> {
        Ok(self.attacher.read(|life| life.endpoint(id))?)
    }

    /// Returns the endpoints of running containers, with their ids in the engine.
    pub fn endpoints(&self) -> Vec<(String, EndpointId)> {
        let attachments = self.containers.attachments();
        attachments
            .all()
            .filter(|a| a.namespace().is_some())
            .filter_map(|a| Some((a.docker_endpoint()?.to_owned(), a.attached.id)))
            .collect()
    }

    fn network_of(&self, request: &EndpointRequest) -> Result<EngineNetwork, ApiError> {
        let known = self
            .state
            .read(|state| state.networks.get(&request.network).cloned());
        known.ok_or_else(|| {
            invalid(
                "weft does not know this network; remove it with docker network rm, and weft \
                 creates it again",
            )
        })
    }

    fn find_network(&self, name: &str) -> Result<NetworkView, ApiError> {
        let view = self.core.current_view()?;
        let found = view.network(name);
        found.cloned().ok_or_else(|| {
            let text =
                format!("the cluster has no network \"{name:.63}\"; to list them: weft network ls");
            ApiError::new(ErrorKind::NotFound, text)
        })
    }
}

/// Returns the bandwidth limits in the container's driver options
/// (`docker run --network name=..,driver-opt=..`).
fn limits(request: &EndpointRequest) -> Result<Limits, ApiError> {
    let options = LIMIT_LABELS.into_iter().filter_map(|label| {
        let value = request.options.get(label)?;
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        Some((label.to_owned(), text))
    });
    Limits::of(&options.collect()).map_err(|error| invalid(error.to_string()))
}

/// Parses `10.32.0.7` or `10.32.0.7/32`.
fn parse_address(text: &str) -> Result<Ipv4Addr, ApiError> {
    let bare = text.split_once('/').map_or(text, |(ip, _)| ip);
    match bare.parse() {
        Ok(IpAddr::V4(ip)) => Ok(ip),
        _ => Err(invalid(format!("\"{text:.50}\" is not an IPv4 address"))),
    }
}

/// Returns the interface's configuration for the engine. It always contains routes to weft's
/// network, and a default route according to `default_route`. `None`: the engine provides the
/// default route.
fn joined(
    view: &View,
    endpoint: &Endpoint,
    interface: String,
    default_route: Option<DefaultRoute>,
    ipv6: bool,
) -> Joined {
    let number = view.plan.network_number(endpoint.ip);
    let gateway = IpAddr::from(gateway4(number));
    let gateway6 = IpAddr::from(gateway6(number));

    let mut static_routes = vec![StaticRoute::on_link(gateway)];
    if ipv6 {
        static_routes.push(StaticRoute::on_link(gateway6));
    }
    let network = view.network(endpoint.network.as_str());
    for block in network.into_iter().flat_map(NetworkView::blocks) {
        static_routes.extend(halves(&block).map(|half| StaticRoute::via(half.into(), gateway)));
        if ipv6 {
            static_routes.push(StaticRoute::via(view.plan.v6_cover(block).into(), gateway6));
        }
    }

    let has_gateway4 = matches!(
        default_route,
        Some(DefaultRoute::Weft | DefaultRoute::Unknown | DefaultRoute::Bridge)
    );
    let has_gateway6 = ipv6 && default_route == Some(DefaultRoute::Weft);
    Joined {
        interface_name: InterfaceName {
            src_name: interface,
            dst_prefix: "eth".to_owned(),
        },
        gateway: has_gateway4.then_some(gateway),
        gateway6: has_gateway6.then_some(gateway6),
        static_routes,
        disable_gateway_service: default_route == Some(DefaultRoute::Other),
    }
}
