//! Creates invitations.

use std::net::SocketAddr;

use crate::crypto::Random;
use crate::node::io::{CommandError, NodeConfig};
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use crate::roster::Rights;
use crate::session::Trust;
use crate::token::{Token, TokenBody, TokenMember};
use weft_model::control::TokenRequest;
use weft_model::objects::Abilities;
use weft_model::underlay::HostName;
use weft_model::{ErrorKind, NodeId};

/// Longest lifetime of a token: thirty days.
const MAX_TTL_SECS: u64 = 30 * 24 * 3600;
/// Most members, and addresses per member, in a token. More would not fit into a handshake.
const TOKEN_MEMBERS: usize = 5;
const TOKEN_ADDRESSES: usize = 4;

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

    let limit = limit_of(request, replica.rights());
    if limit.is_some() {
        peers.require(Abilities::POLICY, replica)?;
    }

    let body = TokenBody {
        cluster: replica.meta.cluster,
        id: random.bytes(),
        issuer: replica.id(),
        issued_at,
        expires_at: issued_at + request.ttl_secs,
        uses: if request.reusable { 0 } else { request.uses },
        members: token_members(limit, config, replica, peers),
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
        .map_err(|error| CommandError::new(ErrorKind::Internal, error.to_string()))
}

/// Returns the entry that restricts the invited host, if it has restrictions.
fn limit_of(request: &TokenRequest, own: Rights) -> Option<TokenMember> {
    let mut rights = Rights::ALL;
    // Members before 0.6.0 don't check the issuer's rights.
    if request.no_publish || !own.has(Rights::PUBLISH) {
        rights = rights.without(Rights::PUBLISH);
    }
    if request.no_invite {
        rights = rights.without(Rights::INVITE).without(Rights::REVOKE);
    }

    let is_limited = rights != Rights::ALL || request.ephemeral;
    is_limited.then(|| TokenMember::limiting(rights, request.ephemeral))
}

/// Members in the order in which a joining node tries them: this node first, then other live
/// ones. A member with a DNS name is followed by an entry with that name.
fn token_members(
    limit: Option<TokenMember>,
    config: &NodeConfig,
    replica: &Replica,
    peers: &Peers,
) -> Vec<TokenMember> {
    let mut members = vec![TokenMember {
        id: replica.id(),
        noise_key: replica.me.noise_public(),
        addresses: best_addresses(&config.underlay),
        tcp_port: config.tcp_port,
    }];
    members.extend(config.names.iter().find_map(TokenMember::named));

    let nodes = replica.catalog.nodes();
    let alive = peers.alive();
    for keys in replica
        .roster()
        .members()
        .filter(|keys| alive.contains(&keys.id) && keys.rights.has(Rights::INVITE))
    {
        if let Some(info) = nodes.get(&keys.id)
            && let Some(noise_key) = replica.roster().noise_key(&keys.id)
        {
            members.push(TokenMember {
                id: keys.id,
                noise_key,
                addresses: best_addresses(&info.underlay),
                tcp_port: info.tcp_port,
            });
            let names = host_names(&keys.id, replica);
            members.extend(names.iter().find_map(TokenMember::named));
        }
    }

    members.truncate(TOKEN_MEMBERS - limit.iter().len());
    members.extend(limit);
    members
}

fn best_addresses(underlay: &[SocketAddr]) -> Vec<SocketAddr> {
    underlay.iter().copied().take(TOKEN_ADDRESSES).collect()
}

fn host_names(node: &NodeId, replica: &Replica) -> Vec<HostName> {
    let host = replica.host_endpoint(node);
    host.map_or_else(Vec::new, |host| host.host_settings().names.clone())
}
