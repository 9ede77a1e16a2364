//! Creates invitations.

use std::cmp::Reverse;
use std::net::SocketAddr;

use crate::crypto::Random;
use crate::node::io::{CommandError, NodeConfig};
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use crate::roster::Rights;
use crate::session::Trust;
use crate::token::{MAX_ADDRESSES, MAX_MEMBERS, Proof, Token, TokenBody, TokenMember};
use weft_model::control::TokenRequest;
use weft_model::objects::NodeInfo;
use weft_model::public::is_public;
use weft_model::underlay::{HostName, of_each_scope};
use weft_model::{ErrorKind, NodeId};

/// Longest lifetime of a token: thirty days.
const MAX_TTL_SECS: u64 = 30 * 24 * 3600;

/// `issued_at` is the cluster's time, in seconds since 1970.
pub(in crate::node) fn mint_token(
    request: &TokenRequest,
    issued_at: u64,
    config: &NodeConfig,
    replica: &Replica,
    peers: &Peers,
    random: &mut Random,
) -> Result<Token, CommandError> {
    if request.ttl_secs == 0 || request.ttl_secs > MAX_TTL_SECS {
        let text = "--ttl must be between 1 second and 30 days";
        return Err(CommandError::new(ErrorKind::Invalid, text));
    }
    if !request.reusable && request.uses == 0 {
        let text = "--uses must be at least 1";
        return Err(CommandError::new(ErrorKind::Invalid, text));
    }

    if !request.force {
        let current = replica.roster().check_current();
        current.map_err(CommandError::conflict)?;
    }

    let rights = rights_of(request, replica.rights());
    let is_limited = rights != Rights::ALL || request.ephemeral;
    let limit = is_limited.then(|| TokenMember::limiting(rights, request.ephemeral));

    let proof = Proof::generate(random);
    let body = TokenBody {
        cluster: replica.meta.cluster,
        id: proof.token_id(),
        issuer: replica.id(),
        issued_at,
        expires_at: issued_at + request.ttl_secs,
        uses: if request.reusable { 0 } else { request.uses },
        members: token_members(limit, rights, config, replica, peers),
    };
    let has_address = body
        .members
        .iter()
        .any(|member| !member.addresses.is_empty());
    if !has_address && body.names().is_empty() {
        let text = "this host has no address that others can reach; set one with: weft up \
            --advertise ADDR";
        return Err(CommandError::conflict(text));
    }

    Token::issue(&replica.me, replica.meta.secrets.latest(), body)
        .map(|token| token.with_proof(proof))
        .map_err(|error| CommandError::new(ErrorKind::Internal, error.to_string()))
}

/// Returns the rights of the invited host.
fn rights_of(request: &TokenRequest, own: Rights) -> Rights {
    let mut rights = Rights::ALL;
    if request.no_publish || !own.has(Rights::PUBLISH) {
        rights = rights.without(Rights::PUBLISH);
    }
    if request.no_invite {
        rights = rights.without(Rights::INVITE).without(Rights::REVOKE);
    }
    rights
}

/// Members in the order in which a joining node tries them: this node first, then the live ones
/// that are easiest to reach. A member with a DNS name is followed by an entry with that name.
fn token_members(
    limit: Option<TokenMember>,
    rights: Rights,
    config: &NodeConfig,
    replica: &Replica,
    peers: &Peers,
) -> Vec<TokenMember> {
    let mut members = vec![TokenMember {
        id: replica.id(),
        noise_key: replica.me.noise_public(),
        addresses: best_addresses(&peers.own_addresses(&config.underlay, rights)),
        tcp_port: config.tcp_port,
    }];
    members.extend(config.names.iter().find_map(TokenMember::named));

    let alive = peers.alive();
    let roster = replica.roster();
    let mut others: Vec<(NodeId, &NodeInfo)> = roster
        .members()
        .filter(|keys| alive.contains(&keys.id) && keys.rights.has(Rights::INVITE))
        .filter_map(|keys| Some((keys.id, replica.catalog.node(&keys.id)?)))
        .collect();
    others.sort_by_cached_key(|(_, info)| Reverse(Reach::of(info)));

    for (id, info) in others {
        if let Some(noise_key) = roster.noise_key(&id) {
            members.push(TokenMember {
                id,
                noise_key,
                addresses: best_addresses(&info.underlay),
                tcp_port: info.tcp_port,
            });
            let names = host_names(&id, replica);
            members.extend(names.iter().find_map(TokenMember::named));
        }
    }

    members.truncate(MAX_MEMBERS - limit.iter().len());
    members.extend(limit);
    members
}

/// Evidence that a host in any network can reach a member. Later variants are stronger.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Private,
    /// A public address of a NAT, or of IPv6, which many hosts lack and home routers guard.
    Uncertain,
    OwnPublicIpv4,
}

impl Reach {
    fn of(info: &NodeInfo) -> Self {
        let public = info
            .underlay
            .iter()
            .map(SocketAddr::ip)
            .filter(|ip| is_public(*ip));
        let each = public.map(|ip| match ip.is_ipv4() && info.host_addrs.contains(&ip) {
            true => Self::OwnPublicIpv4,
            false => Self::Uncertain,
        });
        each.max().unwrap_or(Self::Private)
    }
}

fn best_addresses(underlay: &[SocketAddr]) -> Vec<SocketAddr> {
    of_each_scope(underlay, MAX_ADDRESSES)
}

fn host_names(node: &NodeId, replica: &Replica) -> Vec<HostName> {
    let host = replica.host_endpoint(node);
    host.map_or_else(Vec::new, |host| host.host_settings().names.clone())
}
