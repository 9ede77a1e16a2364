//! Networks. A network is made of a block of addresses that this node owns or gets from its owners.
//! It can be removed once it has no endpoints. An alarm is raised before a network is full.

use std::collections::BTreeSet;

use ipnet::Ipv4Net;

use crate::ipam::{Block, BlockError};
use crate::node::cluster::Cluster;
use crate::node::durable::Then;
use crate::node::io::{Answer, Output, Reply, Request};
use crate::node::requests::{Purpose, fail};
use weft_model::in_use::{InUse, User, losers, named, overlap, users};
use weft_model::objects::{
    Abilities, Endpoint, Kind, Liveness, Network, NetworkError, NetworkSettings, NetworkSpec,
    NetworkView, Object, PolicyMode, RequestedBlock, default_network, is_low, label_key, size_of,
};
use weft_model::warning::ClusterWarning;
use weft_model::{ErrorKind, NetworkName, NodeId, Now};

/// Most blocks that are tried for one network.
const MAX_TRIED: usize = 4;
/// Most endpoints that an error message lists.
const MAX_NAMED: usize = 5;

/// A command to create a network, which waits for a block.
pub(in crate::node) struct NetworkRequest {
    pub(in crate::node) name: NetworkName,
    settings: NetworkSettings,
    block: RequestedBlock,
    /// Addresses in use on this host, and addresses of other members.
    in_use: Vec<InUse>,
    tried: BTreeSet<Ipv4Net>,
    /// Why the last block was not available.
    why: Option<String>,
}

/// State of the checks in [`Cluster::check_space`].
#[derive(Debug, Default)]
pub(in crate::node) struct Networks {
    /// Networks that are nearly full.
    low: BTreeSet<NetworkName>,
    /// Blocks of all networks when endpoints were last checked.
    checked_blocks: Option<Vec<(NetworkName, Ipv4Net)>>,
    /// Keys of own endpoints that changed since then.
    changed_endpoints: BTreeSet<Vec<u8>>,
}

impl Networks {
    /// Notes changes of own endpoints.
    pub(in crate::node) fn on_endpoints(&mut self, keys: impl Iterator<Item = Vec<u8>>) {
        self.changed_endpoints.extend(keys);
    }
}

impl Cluster {
    pub(super) fn create_network(
        &mut self,
        now: Now,
        command: u64,
        spec: NetworkSpec,
        mut in_use: Vec<InUse>,
        out: &mut Vec<Output>,
    ) {
        in_use.extend(self.members_addresses());
        if spec.name.as_str() == "node" {
            let why = "the name \"node\" is reserved for host names such as alpha.node; choose another name";
            return fail(command, ErrorKind::Invalid, why.to_owned(), out);
        }
        if let Err(why) = self.check_free_name(&spec.name) {
            return fail(command, ErrorKind::Conflict, why, out);
        }
        if let Some(why) = self
            .unsupported(Abilities::POLICY)
            .filter(|_| spec.internal)
        {
            return fail(command, ErrorKind::Conflict, why, out);
        }
        let block = match self.requested_block(&spec, &in_use) {
            Ok(block) => block,
            Err((kind, why)) => return fail(command, kind, why, out),
        };
        let request = NetworkRequest {
            name: spec.name,
            settings: NetworkSettings {
                internal: spec.internal,
                multicast: spec.multicast.unwrap_or(true),
                policy: PolicyMode::Off,
            },
            block,
            in_use,
            tried: BTreeSet::new(),
            why: None,
        };
        self.try_next_block(now, command, request, out);
    }

    pub(super) fn remove_network(
        &mut self,
        now: Now,
        command: u64,
        name: &NetworkName,
        out: &mut Vec<Output>,
    ) {
        if *name == default_network() {
            let text = "the network \"default\" can't be removed: it contains the hosts, and containers without a network \
                        of their own";
            return fail(command, ErrorKind::Conflict, text.to_owned(), out);
        }
        let endpoints = self.catalog.endpoints(&self.removed());
        let inside: Vec<&Endpoint> = endpoints.iter().filter(|e| e.network == *name).collect();
        if !inside.is_empty() && self.network(name).is_some() {
            let text = format!(
                "network \"{name}\" is in use by {}; detach them first",
                self.endpoints_text(&inside)
            );
            return fail(command, ErrorKind::Conflict, text, out);
        }
        self.remove_shared(now, command, Kind::NETWORK, "network", name, out);
    }

    /// Enables or disables multicast in a network.
    pub(super) fn set_multicast(
        &mut self,
        now: Now,
        command: u64,
        (network, multicast): (&NetworkName, bool),
        out: &mut Vec<Output>,
    ) {
        if self.network(network).is_none() {
            return fail(command, ErrorKind::NotFound, no_network(network), out);
        }
        let settings = NetworkSettings {
            multicast,
            ..self.catalog.network_settings(network)
        };
        let wall = self.time(now);
        let written = self.catalog.put_settings(network, settings, &self.me, wall);
        self.finish(now, command, written, out);
    }

    /// Address block of a network.
    pub(in crate::node) fn network(&self, name: &NetworkName) -> Option<Ipv4Net> {
        if *name == default_network() {
            return Some(self.space.plan.default_network());
        }
        match self
            .catalog
            .shared_object(Kind::NETWORK, &label_key(name))?
        {
            // Ignore invalid blocks: only a misbehaving member writes them.
            Object::Network(network) => {
                Some(network.net).filter(|net| self.space.plan.is_network(net))
            }
            _ => None,
        }
    }

    /// All networks, `default` first.
    pub(in crate::node) fn networks(&self) -> Vec<NetworkView> {
        let lost = self.catalog.lost_networks();
        let others = self.catalog.networks().into_iter();
        let default = Network {
            name: default_network(),
            net: self.space.plan.default_network(),
        };
        std::iter::once(default)
            .chain(others.filter(|n| self.space.plan.is_network(&n.net)))
            .map(|network| {
                let namesakes = lost.iter().filter(|lost| lost.name == network.name);
                let other_blocks = namesakes.map(|lost| lost.net);
                let is_valid =
                    |net: &Ipv4Net| self.space.plan.is_network(net) && *net != network.net;
                let also = other_blocks.filter(is_valid).collect();
                self.network_view(network.name, network.net, also)
            })
            .collect()
    }

    fn network_view(&self, name: NetworkName, net: Ipv4Net, also: Vec<Ipv4Net>) -> NetworkView {
        let NetworkSettings {
            internal,
            policy,
            multicast,
        } = self.catalog.network_settings(&name);
        NetworkView {
            low: self.upkeep.networks.low.contains(&name),
            internal,
            policy,
            multicast,
            size: size_of(&net),
            used: self.space.allocator.used(&net),
            free_here: self.space.allocator.free(&net),
            name,
            net,
            also,
        }
    }

    /// Block that this node itself has requested from others and that overlaps `net`.
    pub(in crate::node) fn requested_overlap(&self, net: &Ipv4Net) -> Option<Ipv4Net> {
        self.requests.blocks().find(|own| overlap(own, net))
    }

    pub(in crate::node) fn store_network(
        &mut self,
        now: Now,
        command: u64,
        request: NetworkRequest,
        net: Ipv4Net,
        out: &mut Vec<Output>,
    ) {
        let NetworkRequest { name, settings, .. } = request;
        if let Err(why) = self.check_free_name(&name) {
            return fail(command, ErrorKind::Conflict, why, out);
        }
        self.space.allocator.hold_block(net);
        let (wall, network) = (self.time(now), Network { name, net });
        match self.catalog.put_network(&network, settings, &self.me, wall) {
            Ok(written) => {
                let view = self.network_view(network.name, net, Vec::new());
                let then = vec![Then::Reply(command, Reply::Network(view))];
                self.publish(now, written, then, out);
            }
            Err(error) => {
                self.space.allocator.drop_block(&net);
                fail(command, ErrorKind::Conflict, error.to_string(), out);
            }
        }
    }

    /// Handles a refusal, or no answer, for a requested block.
    pub(in crate::node) fn block_failed(
        &mut self,
        now: Now,
        command: u64,
        mut request: NetworkRequest,
        net: Ipv4Net,
        answer: Option<(NodeId, Answer)>,
        out: &mut Vec<Output>,
    ) {
        request.tried.insert(net);
        request.why = Some(match answer {
            Some((node, Answer::No(why))) => self.quote(&node, &why),
            _ => format!("the owner of {net} did not answer in time"),
        });
        self.try_next_block(now, command, request, out);
    }

    /// Creates the network from the next available block, or requests that block.
    fn try_next_block(
        &mut self,
        now: Now,
        command: u64,
        request: NetworkRequest,
        out: &mut Vec<Output>,
    ) {
        let Some(block) = self.next_block(&request) else {
            let text = self.block_error(&request);
            return fail(command, ErrorKind::Unavailable, text, out);
        };
        let net = block.net;
        if self.space.allocator.is_own_block(&net) {
            return self.store_network(now, command, request, net, out);
        }
        let owners = self.others(&block);
        let purpose = Purpose::Network {
            command,
            request,
            net,
        };
        if self
            .send_request(now, owners, &Request::Block(net), purpose)
            .is_err()
        {
            let text = "too many requests wait already; try again".to_owned();
            fail(command, ErrorKind::Unavailable, text, out);
        }
    }

    fn next_block(&self, request: &NetworkRequest) -> Option<Block> {
        if request.tried.len() >= MAX_TRIED {
            return None;
        }
        let blocks = match request.block {
            RequestedBlock::Size(prefix_len) => self.unused_blocks(prefix_len, &request.in_use),
            RequestedBlock::Exact(net) => vec![self.space.allocator.block(&net)],
        };
        let alive = self.peers.alive();
        let available = blocks.into_iter().filter(|block| {
            !request.tried.contains(&block.net)
                && self.requested_overlap(&block.net).is_none()
                && self.others(block).is_subset(&alive)
        });
        // Prefer blocks outside of routed networks. This is only a preference, because a wide route
        // also covers unused addresses. Then prefer blocks with few owners, and those without
        // locked parts: unlocking needs a majority of the voters.
        available.min_by_key(|block| {
            let is_routed = !users(&block.net, &request.in_use).is_empty();
            let others = self.others(block).len();
            (is_routed, others, self.is_locked(block), block.net)
        })
    }

    /// Free blocks that don't overlap addresses in use on this host.
    fn unused_blocks(&self, prefix_len: u8, in_use: &[InUse]) -> Vec<Block> {
        let mut blocks = self.space.allocator.blocks(prefix_len);
        blocks.retain(|block| losers(&[block.net], in_use).is_empty());
        blocks
    }

    /// Underlay addresses of the other members.
    fn members_addresses(&self) -> Vec<InUse> {
        let nodes = self.catalog.nodes().into_iter();
        let others = nodes.filter(|(id, _)| *id != self.me.id());
        let named = others.flat_map(|(_, info)| {
            let name = info.name.to_string();
            let addresses = info.host_addrs.into_iter();
            addresses.map(move |ip| InUse::one(ip, User::Member(name.clone())))
        });
        named.flatten().collect()
    }

    fn is_locked(&self, block: &Block) -> bool {
        let (first, end) = (
            u32::from(block.net.network()),
            u32::from(block.net.broadcast()),
        );
        let succession = self.succession();
        self.others(block).iter().any(|owner| {
            let locked = succession.locked(owner);
            locked
                .iter()
                .any(|(start, last)| *start <= end && *last >= first)
        })
    }

    fn others(&self, block: &Block) -> BTreeSet<NodeId> {
        let mut owners = block.owners.clone();
        owners.remove(&self.me.id());
        owners
    }

    /// Error message if no block is available.
    fn block_error(&self, request: &NetworkRequest) -> String {
        match (request.block, &request.why) {
            (RequestedBlock::Exact(net), Some(why)) => format!("can't get {net}: {why}"),
            (RequestedBlock::Exact(net), None) => {
                let owners = self.others(&self.space.allocator.block(&net));
                let mut down = owners.clone();
                down.retain(|id| self.peers.liveness(id) == Liveness::Down);
                let owners = if down.is_empty() { owners } else { down };
                format!(
                    "{net} belongs to {}, which does not answer; start that node, or choose another subnet",
                    self.names_of(&owners)
                )
            }
            (RequestedBlock::Size(size), why) => {
                let why = why
                    .as_ref()
                    .map_or(String::new(), |why| format!(" ({why})"));
                let blocks = self.unused_blocks(size, &request.in_use);
                let cause = blocks
                    .first()
                    .and_then(|_| self.owners_down(&self.space.plan.range));
                let advice =
                    "choose a smaller one with --size, or remove a network: weft network ls";
                format!(
                    "the live nodes have no free /{size} block{why}; {}",
                    cause.as_deref().unwrap_or(advice)
                )
            }
        }
    }

    fn requested_block(
        &self,
        spec: &NetworkSpec,
        in_use: &[InUse],
    ) -> Result<RequestedBlock, (ErrorKind, String)> {
        let invalid = |error: NetworkError| (ErrorKind::Invalid, error.to_string());
        let block = spec.block(&self.space.plan).map_err(invalid)?;
        let RequestedBlock::Exact(net) = block else {
            return Ok(block);
        };
        if let Err(error) = self.space.allocator.check_block(&net) {
            return Err((ErrorKind::Conflict, self.block_text(error)));
        }
        let losers = losers(&[net], in_use);
        if losers.is_empty() {
            return Ok(block);
        }
        let free = self.unused_blocks(net.prefix_len(), in_use);
        let hint = free.first().map_or(String::new(), |block| {
            format!("; this subnet is free: --subnet {}", block.net)
        });
        let text = format!("{net} is in use on this host: {}{hint}", named(&losers));
        Err((ErrorKind::Conflict, text))
    }

    fn block_text(&self, error: BlockError) -> String {
        let hint = "choose another subnet, or leave --subnet out and weft finds one";
        match error {
            BlockError::Overlaps(net, other) if other == self.space.plan.vips() => {
                format!("{net} overlaps the services' virtual addresses, {other}; {hint}")
            }
            BlockError::Overlaps(net, other) => {
                let networks = self.networks();
                let named = networks
                    .iter()
                    .find(|n| n.blocks().any(|block| block == other));
                let name = named.map_or(String::new(), |n| format!(" \"{}\"", n.name));
                format!("{net} overlaps network{name}, {other}; {hint}")
            }
            BlockError::InUse(net) => {
                let endpoints = self.catalog.endpoints(&self.removed());
                let inside: Vec<&Endpoint> =
                    endpoints.iter().filter(|e| net.contains(&e.ip)).collect();
                if inside.is_empty() {
                    format!("{error}; try again in a minute, or {hint}")
                } else {
                    format!(
                        "{net} is in use by {}; {hint}",
                        self.endpoints_text(&inside)
                    )
                }
            }
            other => format!("{other}; {hint}"),
        }
    }

    fn check_free_name(&self, name: &NetworkName) -> Result<(), String> {
        match self.network(name) {
            Some(net) => Err(format!(
                "the network \"{name}\" already exists ({net}); choose another name"
            )),
            None => Ok(()),
        }
    }

    fn endpoints_text(&self, endpoints: &[&Endpoint]) -> String {
        let mut texts: Vec<String> = endpoints
            .iter()
            .take(MAX_NAMED)
            .map(|e| {
                let name = e
                    .names
                    .first()
                    .map_or(e.id.to_string(), ToString::to_string);
                format!("{name} ({}, on {})", e.ip, self.name_of(&e.node))
            })
            .collect();
        if endpoints.len() > MAX_NAMED {
            texts.push(format!("{} more", endpoints.len() - MAX_NAMED));
        }
        texts.join(", ")
    }

    /// Fails an attachment for which a network has no free address. `cause` says why other hosts
    /// granted none.
    pub(in crate::node) fn fail_exhausted(
        &self,
        command: u64,
        name: &NetworkName,
        net: Ipv4Net,
        cause: &str,
        out: &mut Vec<Output>,
    ) {
        let (size, used) = (size_of(&net), self.space.allocator.used(&net));
        let advice = "detach unused containers, or create another network: weft network create NAME --size N";
        let text = if used >= size {
            format!(
                "network \"{name}\" ({net}) is full: all its {size} addresses are in use; {advice}"
            )
        } else {
            let advice = self
                .owners_down(&net)
                .unwrap_or_else(|| format!("{used} of {size} addresses are in use: {advice}"));
            format!(
                "this host has no free address left in network \"{name}\" ({net}), and {cause}; {advice}"
            )
        };
        fail(command, ErrorKind::Unavailable, text, out);
    }

    /// Explains that free addresses of `net` depend on hosts that are down, if that is so.
    pub(in crate::node) fn owners_down(&self, net: &Ipv4Net) -> Option<String> {
        let free = self.space.allocator.free_by_owner(net).into_iter();
        // The first and the last address of a network are never in use.
        let mut owners = Vec::from_iter(free.filter(|(id, free)| *free > 1 && *id != self.me.id()));
        owners.sort_by_key(|(_, free)| std::cmp::Reverse(*free));
        owners.iter().find_map(|(id, free)| {
            let owner = self.unique_name(id);
            match (self.roster().is_member(id), self.is_down(id)) {
                (true, false) => Some(self.lost_majority(id)?.0.to_string()),
                (true, true) => Some(format!(
                    "{free} free addresses belong to {owner}, which is down. Start it, or if it will never return: weft node rm {owner}"
                )),
                (false, _) => Some(format!(
                    "{free} free addresses belong to {owner}, which was removed without a majority. If it is destroyed: weft node rm \
                     {owner} --force"
                )),
            }
        })
    }

    /// Raises an alarm for each network that is nearly full, and for each own endpoint whose
    /// network is gone.
    pub(in crate::node) fn check_space(&mut self, out: &mut Vec<Output>) {
        let networks = self.networks();
        let mut low = BTreeSet::new();
        for network in &networks {
            let free = network.size.saturating_sub(network.used);
            if is_low(network.size, free, network.low) {
                low.insert(network.name.clone());
                if !network.low {
                    out.push(Output::ClusterWarning(ClusterWarning::nearly_full(network)));
                }
            }
        }
        if low != self.upkeep.networks.low {
            self.upkeep.networks.low = low;
            self.changes.mark_view();
        }
        self.report_endpoints_without_network(&networks, out);
    }

    /// Raises alarms for own endpoints that lie in no network any more. Checks all endpoints if
    /// networks changed, otherwise only changed endpoints.
    fn report_endpoints_without_network(
        &mut self,
        networks: &[NetworkView],
        out: &mut Vec<Output>,
    ) {
        let blocks = networks.iter().flat_map(|network| {
            let blocks = network.blocks();
            blocks.map(|block| (network.name.clone(), block))
        });
        let blocks = Some(blocks.collect());
        let changed = std::mem::take(&mut self.upkeep.networks.changed_endpoints);
        let mine: Vec<&Endpoint> = if self.upkeep.networks.checked_blocks == blocks {
            let of_key = |key: &Vec<u8>| self.catalog.endpoint(&self.me.id(), key);
            changed.iter().filter_map(of_key).collect()
        } else {
            self.catalog.endpoints_of(&self.me.id()).collect()
        };
        self.upkeep.networks.checked_blocks = blocks;
        // A new network of the same name may have other addresses.
        let inside = |e: &Endpoint| {
            let mut networks = networks.iter().filter(|n| n.name == e.network);
            networks.any(|n| n.contains(e.ip))
        };
        let warnings: Vec<ClusterWarning> = mine
            .into_iter()
            .filter(|endpoint| !inside(endpoint))
            .map(|endpoint| ClusterWarning::NetworkGone {
                endpoint: endpoint.id,
                names: endpoint.names.clone(),
                ip: endpoint.ip,
                node: self.describe_node(&endpoint.node),
                network: endpoint.network.clone(),
            })
            .collect();
        for warning in warnings {
            self.warn_once(warning, out);
        }
    }
}

pub(in crate::node) fn no_network(name: &NetworkName) -> String {
    format!("there is no network \"{name}\"; create it with: weft network create {name}")
}
