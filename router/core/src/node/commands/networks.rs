//! Networks. A network is made of a block of addresses that this node owns or gets from its owners.
//! It can be removed once it has no endpoints.

use std::collections::BTreeSet;

use ipnet::Ipv4Net;

use crate::catalog::Written;
use crate::ipam::{Block, BlockError};
use crate::node::io::CommandError;
use crate::node::peers::Peers;
use crate::node::purpose::NetworkRequest;
use crate::node::replica::Replica;
use crate::node::requests::Requests;
use crate::node::space::Space;
use crate::roster::Rights;
use weft_model::in_use::{InUse, User, losers, named, users};
use weft_model::objects::{
    Endpoint, Liveness, Network, NetworkSettings, NetworkSpec, NetworkView, PolicyMode,
    RequestedBlock, default_network,
};
use weft_model::{ErrorKind, NetworkName, NodeId, WallMicros};

/// Most blocks that are tried for one network.
const MAX_TRIED: usize = 4;
/// Most endpoints that an error message lists.
const MAX_NAMED: usize = 5;

/// Checks a command to create a network. `in_use` lists the addresses in use on this host.
pub(in crate::node) fn network_request(
    spec: NetworkSpec,
    mut in_use: Vec<InUse>,
    existing: &[NetworkView],
    replica: &Replica,
    space: &Space,
) -> Result<NetworkRequest, CommandError> {
    if spec.name.as_str() == "node" {
        let why = "the name \"node\" is reserved for host names such as alpha.node; choose \
            another name";
        return Err(CommandError::new(ErrorKind::Invalid, why));
    }
    check_free_name(&spec.name, replica)?;

    in_use.extend(members_addresses(replica));
    let block = spec
        .block(&replica.plan)
        .map_err(|error| CommandError::new(ErrorKind::Invalid, error.to_string()))?;
    if let RequestedBlock::Exact(net) = block {
        if let Err(error) = space.allocator().check_block(&net) {
            return Err(CommandError::conflict(block_text(error, existing, replica)));
        }
        check_unused(net, &in_use, space)?;
    }

    let spelling = spec.spelling();
    Ok(NetworkRequest {
        name: spec.name,
        settings: NetworkSettings {
            internal: spec.internal,
            multicast: spec.multicast.unwrap_or(true),
            policy: PolicyMode::Off,
            spelling,
        },
        block,
        in_use,
        tried: BTreeSet::new(),
        why: None,
    })
}

/// Creates a network from a block that this node owns.
pub(in crate::node) fn write_network(
    network: &Network,
    settings: NetworkSettings,
    time: WallMicros,
    replica: &mut Replica,
    space: &mut Space,
) -> Result<Written, CommandError> {
    check_free_name(&network.name, replica)?;

    space.hold_block(network.net);
    let written = replica
        .catalog
        .put_network(network, settings, &replica.me, time);
    if written.is_err() {
        space.drop_block(&network.net);
    }
    Ok(written?)
}

pub(in crate::node) fn check_removable(
    name: &NetworkName,
    replica: &Replica,
) -> Result<(), CommandError> {
    if *name == default_network() {
        let text = "the network \"default\" can't be removed: it contains the hosts, and \
            containers without a network of their own";
        return Err(CommandError::conflict(text));
    }

    // A host that can't create a network can't reserve one either.
    let mut hosts: BTreeSet<NodeId> = replica.member_ids().collect();
    hosts.retain(|id| replica.roster().rights_of(id).has(Rights::PUBLISH));
    let parts = replica.catalog.projects(&hosts);
    let user = parts.iter().find(|(_, part)| part.networks.contains(name));
    if let Some((node, part)) = user {
        return Err(CommandError::conflict(format!(
            "network \"{name}\" is in use by Compose project {} on {}; run there: weft compose \
             release",
            part.project.escape_debug(),
            replica.name_of(node)
        )));
    }

    let endpoints = replica.catalog.endpoints(&replica.removed());
    let inside: Vec<&Endpoint> = endpoints.iter().filter(|e| e.network == *name).collect();
    if !inside.is_empty() && replica.network(name).is_some() {
        let text = format!(
            "network \"{name}\" is in use by {}; detach them first",
            endpoints_text(&inside, replica)
        );
        return Err(CommandError::conflict(text));
    }
    Ok(())
}

/// Enables or disables multicast in a network.
pub(in crate::node) fn set_multicast(
    network: &NetworkName,
    multicast: bool,
    time: WallMicros,
    replica: &mut Replica,
) -> Result<Written, CommandError> {
    if replica.network(network).is_none() {
        return Err(CommandError::no_network(network));
    }

    let settings = NetworkSettings {
        multicast,
        ..replica.catalog.network_settings(network)
    };
    Ok(replica
        .catalog
        .put_settings(network, settings, &replica.me, time)?)
}

/// Returns the best block that has not been tried for this request.
pub(in crate::node) fn next_block(
    request: &NetworkRequest,
    replica: &Replica,
    peers: &Peers,
    space: &Space,
    own_requests: &Requests,
) -> Option<Block> {
    if request.tried.len() >= MAX_TRIED {
        return None;
    }

    let blocks = match request.block {
        RequestedBlock::Size(prefix_len) => unused_blocks(prefix_len, &request.in_use, space),
        RequestedBlock::Exact(net) => vec![space.allocator().block(&net)],
    };
    let alive = peers.alive();
    let available = blocks.into_iter().filter(|block| {
        !request.tried.contains(&block.net)
            && own_requests.requested_overlap(&block.net).is_none()
            && other_owners(block, &replica.id()).is_subset(&alive)
    });

    // Prefer blocks outside of routed networks. This is only a preference, because a wide route
    // also covers unused addresses. Then prefer blocks with few owners, and those without
    // locked parts: unlocking needs a majority of the voters.
    available.min_by_key(|block| {
        let is_routed = !users(&block.net, &request.in_use).is_empty();
        let others = other_owners(block, &replica.id()).len();
        let is_locked = is_locked(block, replica, space);
        (is_routed, others, is_locked, block.net)
    })
}

/// Free blocks that don't overlap addresses in use on this host.
fn unused_blocks(prefix_len: u8, in_use: &[InUse], space: &Space) -> Vec<Block> {
    let mut blocks = space.allocator().blocks(prefix_len);
    blocks.retain(|block| losers(&[block.net], in_use).is_empty());
    blocks
}

/// Underlay addresses of the other members.
fn members_addresses(replica: &Replica) -> Vec<InUse> {
    let nodes = replica.catalog.nodes().into_iter();
    let others = nodes.filter(|(id, _)| *id != replica.id());
    let named = others.flat_map(|(_, info)| {
        let name = info.name.to_string();
        let addresses = info.host_addrs.into_iter();
        addresses.map(move |ip| InUse::one(ip, User::Member(name.clone())))
    });
    named.flatten().collect()
}

fn is_locked(block: &Block, replica: &Replica, space: &Space) -> bool {
    let first = u32::from(block.net.network());
    let end = u32::from(block.net.broadcast());

    let succession = space.succession(replica);
    other_owners(block, &replica.id()).iter().any(|owner| {
        let locked = succession.locked(owner);
        locked
            .iter()
            .any(|(start, last)| *start <= end && *last >= first)
    })
}

pub(in crate::node) fn other_owners(block: &Block, me: &NodeId) -> BTreeSet<NodeId> {
    let mut owners = block.owners.clone();
    owners.remove(me);
    owners
}

/// Explains why no block is available.
pub(in crate::node) fn no_block(
    request: &NetworkRequest,
    replica: &Replica,
    peers: &Peers,
    space: &Space,
) -> CommandError {
    let text = match (request.block, &request.why) {
        (RequestedBlock::Exact(net), Some(why)) => format!("can't get {net}: {why}"),
        (RequestedBlock::Exact(net), None) => {
            let owners = other_owners(&space.allocator().block(&net), &replica.id());
            let mut down = owners.clone();
            down.retain(|id| peers.liveness(id) == Liveness::Down);
            let owners = if down.is_empty() { owners } else { down };
            format!(
                "{net} belongs to {}, which does not answer; start that node, or choose another \
                 subnet",
                replica.names_of(&owners)
            )
        }
        (RequestedBlock::Size(size), why) => {
            let why = why
                .as_ref()
                .map_or(String::new(), |why| format!(" ({why})"));
            let cause = if unused_blocks(size, &request.in_use, space).is_empty() {
                None
            } else {
                space.owners_down(&replica.plan.range, replica, peers)
            };
            let advice = "choose a smaller one with --size, or remove a network: weft network ls";
            format!(
                "the live nodes have no free /{size} block{why}; {}",
                cause.as_deref().unwrap_or(advice)
            )
        }
    };
    CommandError::unavailable(text)
}

/// Fails if the block covers addresses that are in use on this host.
fn check_unused(net: Ipv4Net, in_use: &[InUse], space: &Space) -> Result<(), CommandError> {
    let losers = losers(&[net], in_use);
    if losers.is_empty() {
        return Ok(());
    }

    let free = unused_blocks(net.prefix_len(), in_use, space);
    let hint = free.first().map_or(String::new(), |block| {
        format!("; this subnet is free: --subnet {}", block.net)
    });
    let text = format!("{net} is in use on this host: {}{hint}", named(&losers));
    Err(CommandError::conflict(text))
}

fn block_text(error: BlockError, networks: &[NetworkView], replica: &Replica) -> String {
    let hint = "choose another subnet, or leave --subnet out and weft finds one";
    match error {
        BlockError::Overlaps(net, other) if other == replica.plan.vips() => {
            format!("{net} overlaps the services' virtual addresses, {other}; {hint}")
        }
        BlockError::Overlaps(net, other) => {
            let named = networks
                .iter()
                .find(|n| n.blocks().any(|block| block == other));
            let name = named.map_or(String::new(), |n| format!(" \"{}\"", n.name));
            format!("{net} overlaps network{name}, {other}; {hint}")
        }
        BlockError::InUse(net) => {
            let endpoints = replica.catalog.endpoints(&replica.removed());
            let inside: Vec<&Endpoint> = endpoints.iter().filter(|e| net.contains(&e.ip)).collect();
            if inside.is_empty() {
                format!("{error}; try again in a minute, or {hint}")
            } else {
                format!(
                    "{net} is in use by {}; {hint}",
                    endpoints_text(&inside, replica)
                )
            }
        }
        other => format!("{other}; {hint}"),
    }
}

fn check_free_name(name: &NetworkName, replica: &Replica) -> Result<(), CommandError> {
    match replica.network(name) {
        Some(net) => Err(CommandError::conflict(format!(
            "the network \"{name}\" already exists ({net}); choose another name"
        ))),
        None => Ok(()),
    }
}

fn endpoints_text(endpoints: &[&Endpoint], replica: &Replica) -> String {
    let mut texts: Vec<String> = endpoints
        .iter()
        .take(MAX_NAMED)
        .map(|e| {
            let name = e
                .names
                .first()
                .map_or(e.id.to_string(), ToString::to_string);
            format!("{name} ({}, on {})", e.ip, replica.name_of(&e.node))
        })
        .collect();

    if endpoints.len() > MAX_NAMED {
        texts.push(format!("{} more", endpoints.len() - MAX_NAMED));
    }
    texts.join(", ")
}
