//! Computes the elements of the [`View`](weft_model::view::View) and the table of tunnels from a
//! member's parts. The shell plans routes, rules and names from them.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::io::Tunnel;
use super::lifecycle::Lifecycle;
use super::peers::Peers;
use super::replica::Replica;
use crate::carriers::Selected;
use crate::ipam::Ring;
use crate::roster::Rights;
use crate::session::SessionInfo;
use weft_model::layout::IPV6_MIN_MTU;
use weft_model::objects::{ClosedPorts, Endpoint, Liveness, Member};
use weft_model::path::Path;
use weft_model::public::is_public;
use weft_model::view::{Admitted, Away, Blocked, PeerView};
use weft_model::{EndpointId, Generation, NodeId, Now, PeerNumber, wire};

/// Underlay addresses that members advertise, but that are not their hosts' own.
pub(super) fn advertised(replica: &Replica) -> BTreeMap<IpAddr, BTreeSet<NodeId>> {
    let members = replica.roster().members();
    let infos = members.filter_map(|member| Some((member.id, replica.catalog.node(&member.id)?)));

    let mut advertised: BTreeMap<IpAddr, BTreeSet<NodeId>> = BTreeMap::new();
    for (id, info) in infos {
        let addresses = info.underlay.iter().map(SocketAddr::ip);
        for ip in addresses.filter(|ip| !info.host_addrs.contains(ip)) {
            advertised.entry(ip).or_default().insert(id);
        }
    }
    advertised
}

pub(super) fn admissions(replica: &Replica) -> BTreeMap<NodeId, Admitted> {
    let admitted = replica.roster().members().map(|member| {
        let (by, _) = member.admitted_by;
        let admitted = Admitted {
            by: (by != member.id).then_some(by),
            may_publish: member.rights.has(Rights::PUBLISH),
            may_invite: member.rights.has(Rights::INVITE),
        };
        (member.id, admitted)
    });
    admitted.collect()
}

/// The ports that running members close.
pub(super) fn closed_ports(
    replica: &Replica,
    hidden: &BTreeSet<NodeId>,
) -> Vec<(NodeId, ClosedPorts)> {
    let all = replica.catalog.closed_ports();
    all.filter(|(id, _)| replica.roster().is_member(id) && !hidden.contains(id))
        .collect()
}

/// Addresses that still belong to removed nodes.
pub(super) fn blocked(replica: &Replica, ring: &Ring) -> Vec<Blocked> {
    let mut owners = ring.prefixes_by_owner(&replica.plan);
    owners
        .retain(|id, prefixes| !prefixes.is_empty() && replica.roster().revoked().contains_key(id));

    let names = replica.unique_names(owners.keys());
    let blocked = owners
        .into_iter()
        .zip(names)
        .map(|((id, prefixes), name)| Blocked {
            id,
            name: name.to_string(),
            prefixes,
        });
    blocked.collect()
}

fn sessions_by_peer(peers: &Peers) -> BTreeMap<NodeId, SessionInfo> {
    let sessions = peers.sessions().peers();
    sessions.map(|session| (session.peer, session)).collect()
}

pub(super) fn lossy(peers: &Peers) -> BTreeSet<NodeId> {
    let sessions = peers.sessions().peers();
    let lossy = sessions.filter(|session| session.lasting_loss.is_some());
    lossy.map(|session| session.peer).collect()
}

pub(super) fn tunnels(replica: &Replica, peers: &Peers, ring: &Ring) -> Vec<Tunnel> {
    let mut prefixes = ring.prefixes_by_owner(&replica.plan);
    let mut receivers = peers.receivers_by_peer();
    let sessions = sessions_by_peer(peers);

    replica
        .roster()
        .members()
        .filter(|member| member.id != replica.id())
        .filter_map(|member| {
            let session = sessions.get(&member.id);
            Some(Tunnel {
                peer: member.id,
                number: peers.numbers().of(&member.id)?,
                path: session.and_then(|s| s.path),
                transit: session.and_then(|s| s.transit),
                transport: session.map(|s| s.transport.clone()),
                receivers: receivers.remove(&member.id).unwrap_or_default(),
                prefixes: prefixes.remove(&member.id).unwrap_or_default(),
                mtu: session.and_then(inner_mtu),
                protection: session.and_then(|s| s.protection),
            })
        })
        .collect()
}

pub(super) fn peer_views(now: Now, peers: &Peers) -> Vec<PeerView> {
    let sessions = sessions_by_peer(peers);

    peers
        .sessions()
        .linked()
        .map(|id| {
            let session = sessions.get(&id);
            let Selected { carrier, why, mtu } = peers.carriers().of(&id);
            PeerView {
                id,
                carrier: session.map(|_| carrier),
                why,
                path: session.and_then(|session| session.path),
                rtt_micros: session
                    .and_then(|session| session.rtt)
                    .map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
                handshake_age_millis: session
                    .and_then(|session| u64::try_from(session.handshake_age(now).as_millis()).ok()),
                post_quantum: session.map(|_| true),
                is_idle: peers.membership().is_sparse()
                    && peers.liveness(&id) == Liveness::Alive
                    && peers.sessions().is_at_rest(&id),
                mtu: session.and_then(|session| mtu.or_else(|| inner_mtu(session))),
                paths: peers.sessions().paths(now, &id),
                lasting_loss: session.and_then(|session| session.lasting_loss),
                link_loss: peers.sessions().link_loss(now, &id),
                repair: session.map(|session| session.repair).unwrap_or_default(),
            }
        })
        .collect()
}

/// Endpoints whose addresses belong to their nodes, so that no node can take another's address
/// by writing a record. Own endpoints are always included: this node must see them to give them
/// new addresses.
pub(super) fn validated(
    mut endpoints: Vec<Endpoint>,
    replica: &Replica,
    ring: &Ring,
    lifecycle: &Lifecycle,
) -> Vec<Endpoint> {
    let own = LazyCell::new(|| own_endpoint_ids(replica));
    endpoints.retain(|endpoint| {
        let is_valid = endpoint.node == replica.id()
            || (ring.owner(endpoint.ip) == Some(endpoint.node) && !own.contains(&endpoint.id));
        is_valid && !lifecycle.is_released(&endpoint.id)
    });

    for endpoint in &mut endpoints {
        if !replica
            .roster()
            .rights_of(&endpoint.node)
            .has(Rights::PUBLISH)
        {
            endpoint.deny_publishing();
        }
    }
    endpoints
}

/// The shell finds its containers' records by these ids, so no other node may use them.
fn own_endpoint_ids(replica: &Replica) -> BTreeSet<EndpointId> {
    let own = replica.catalog.endpoints_of(&replica.id());
    own.map(|endpoint| endpoint.id).collect()
}

/// Endpoints of members that have only just gone down. They are not validated yet.
pub(super) fn awaited(
    hidden: &BTreeSet<NodeId>,
    replica: &Replica,
    peers: &Peers,
) -> Vec<Endpoint> {
    hidden
        .iter()
        .filter(|id| peers.outages().is_awaited(id) && replica.roster().is_member(id))
        .flat_map(|id| replica.catalog.endpoints_of(id))
        .cloned()
        .collect()
}

/// Endpoints of hidden nodes. Those of members still have effects, so they are validated.
pub(super) fn away(
    hidden: &BTreeSet<NodeId>,
    replica: &Replica,
    ring: &Ring,
    lifecycle: &Lifecycle,
) -> Vec<Away> {
    let is_member = |endpoint: &Endpoint| replica.roster().is_member(&endpoint.node);
    let endpoints = hidden
        .iter()
        .flat_map(|node| replica.catalog.endpoints_of(node));
    let (down, removed): (Vec<_>, Vec<_>) = endpoints.cloned().partition(is_member);

    validated(down, replica, ring, lifecycle)
        .into_iter()
        .chain(removed)
        .map(|endpoint| Away {
            host: replica.name_of(&endpoint.node),
            is_removed: !is_member(&endpoint),
            endpoint,
        })
        .collect()
}

/// Nodes whose records are hidden: members that are down, and removed nodes.
pub(super) fn hidden(replica: &Replica, peers: &Peers) -> BTreeSet<NodeId> {
    let writers = replica.catalog.writers().copied();
    writers
        .filter(|id| {
            replica.catalog.node(id).is_some() || replica.catalog.endpoints_of(id).next().is_some()
        })
        .chain(replica.member_ids())
        .filter(|id| *id != replica.id() && (!replica.roster().is_member(id) || peers.is_down(id)))
        .collect()
}

pub(super) fn members(
    own_generation: Generation,
    replica: &Replica,
    peers: &Peers,
    ring: &Ring,
) -> Vec<Member> {
    let mut prefixes = ring.prefixes_by_owner(&replica.plan);
    let sessions = sessions_by_peer(peers);

    // The packet that starts a session needs a route with an MTU. Most paths of a host have the
    // same one.
    let smallest = sessions.values().filter_map(|session| session.mtu).min();
    let is_sparse = peers.membership().is_sparse();
    let without_session = is_sparse.then_some(smallest.unwrap_or(IPV6_MIN_MTU));

    let mut members: Vec<Member> = replica
        .roster()
        .members()
        .map(|member| {
            let info = replica.catalog.node(&member.id);
            let session = sessions.get(&member.id);
            let generation = if member.id == replica.id() {
                own_generation
            } else if let Some(session) = session {
                session.generation
            } else {
                let known = peers.membership().generation_of(&member.id);
                known.unwrap_or_default()
            };
            let sets = replica.catalog.sets_of(&member.id);
            let newest = sets.max_by_key(|set| set.version);

            Member {
                id: member.id,
                name: info.map_or_else(|| member.name.clone(), |info| info.name.clone()),
                generation,
                liveness: peers.shown_liveness(&member.id),
                number: peers.numbers().of(&member.id).unwrap_or(PeerNumber(0)),
                prefixes: prefixes.remove(&member.id).unwrap_or_default(),
                host_addrs: info.map(|info| info.host_addrs.clone()).unwrap_or_default(),
                mtu: session.and_then(inner_mtu).or(without_session),
                voters: newest.map_or(1, |set| set.voters.len()),
            }
        })
        .collect();
    members.sort_by_key(|member| member.id);
    members
}

/// Returns the members for [`View::nearby`](weft_model::view::View::nearby).
pub(super) fn nearby(replica: &Replica, peers: &Peers) -> BTreeSet<NodeId> {
    let mut sessions = sessions_by_peer(peers);
    sessions.retain(
        |id, session| match (session.path, replica.catalog.node(id)) {
            (Some(Path::Direct(at)), Some(info)) => {
                !is_public(at.ip()) && info.host_addrs.contains(&at.ip())
            }
            _ => false,
        },
    );
    sessions.into_keys().collect()
}

/// Largest inner packet that fits into one datagram, in bytes.
fn inner_mtu(session: &SessionInfo) -> Option<u16> {
    let path = session.path?;
    Some(session.mtu.unwrap_or(match path {
        Path::Direct(_) => IPV6_MIN_MTU,
        Path::Relayed(_) => IPV6_MIN_MTU - wire::RELAY_OVERHEAD as u16,
    }))
}
