//! Searches for members that don't answer at their known addresses: at addresses from DNS or an
//! invitation, and by broadcast or multicast on this host's links. An address counts only once a
//! handshake succeeded there.

use std::net::SocketAddr;

use crate::node::cluster::Cluster;
use crate::node::durable::Then;
use crate::node::io::{CommandError, Output, Reply};
use crate::store::Batch;
use crate::token::{Token, secret_of};
use weft_model::objects::Liveness;
use weft_model::underlay::UnderlayAddr;
use weft_model::{ErrorKind, NodeId, Now};

/// Most addresses from DNS that are tried per member, besides those known before.
const MAX_FOUND: usize = 4;
/// Number of members that an isolated host searches for at a time.
const SOUGHT_AT_ONCE: usize = 4;

impl Cluster {
    fn is_lost(&self, peer: &NodeId) -> bool {
        *peer != self.me.id()
            && self.roster().is_member(peer)
            && self.peers.liveness(peer) != Liveness::Alive
    }

    /// Members that were up lately: this node's voters, or for a new node the one that admitted it.
    pub(in crate::node) fn likely_peers(&self) -> Vec<NodeId> {
        let me = self.me.id();
        let voters = self
            .succession()
            .electorate(&me)
            .map(|all| all.newest().voters.clone());
        let inviter = self.roster().member(&me).map(|me| me.admitted_by.0);
        let mut likely = voters.unwrap_or_else(|| Vec::from_iter(inviter));
        likely.retain(|id| self.is_lost(id));
        likely
    }

    /// Sends handshakes to an unreachable member at these addresses now.
    pub(in crate::node) fn initiate_at(&mut self, now: Now, peer: &NodeId, at: &[UnderlayAddr]) {
        if !at.is_empty() && self.is_lost(peer) {
            let (trust, out) = (&self.meta.roster, &mut self.events.sessions);
            self.sessions.initiate_at(now, peer, at, trust, out);
        }
    }

    /// Handles addresses from DNS.
    pub(in crate::node) fn on_found(&mut self, now: Now, peer: NodeId, at: &[SocketAddr]) {
        if at.is_empty() || !self.is_lost(&peer) {
            return;
        }
        let at: Vec<UnderlayAddr> = at.iter().take(MAX_FOUND).map(|at| (*at).into()).collect();
        if self.peers.found.get(&peer) == Some(&at) {
            // The usual search includes these addresses.
            return;
        }

        self.peers.found.insert(peer, at.clone());
        self.update_addresses(now, peer);
        self.initiate_at(now, &peer, &at);
    }

    /// Searches for unreachable members at these broadcast or multicast addresses. The more members
    /// see each other, the less often each of them searches.
    pub(in crate::node) fn search(&mut self, now: Now, links: &[SocketAddr]) {
        let members = self.roster().members().map(|member| member.id);
        let mut lost: Vec<NodeId> = members.filter(|id| self.is_lost(id)).collect();
        let company = self.peers.membership.alive().count();
        let sought = match company {
            0 => SOUGHT_AT_ONCE,
            _ => usize::from(self.random.range(company as u64 + 1) == 0),
        };
        for _ in 0..sought.min(lost.len()) {
            let drawn = self.random.range(lost.len() as u64) as usize;
            let peer = lost.swap_remove(drawn);
            let port = self.port_of(&peer);
            let links: Vec<SocketAddr> = links
                .iter()
                .map(|link| {
                    let mut link = *link;
                    link.set_port(port.unwrap_or(link.port()));
                    link
                })
                .collect();
            let (trust, out) = (&self.meta.roster, &mut self.events.sessions);
            self.sessions
                .broadcast_initiation(now, &peer, &links, trust, out);
        }
    }

    /// Port at a member's own addresses. Published addresses may have another port.
    fn port_of(&self, peer: &NodeId) -> Option<u16> {
        let info = self.catalog.node(peer)?;
        let own = |addr: &&SocketAddr| info.host_addrs.contains(&addr.ip());
        info.underlay.iter().rfind(own).map(SocketAddr::port)
    }

    /// Searches for members at the addresses in an invitation, and remembers them for the next
    /// start. For an invitation to another cluster, answers whether this host may leave its own
    /// cluster. The reason against it continues a sentence that begins with "the cluster".
    pub(in crate::node) fn find_by(
        &mut self,
        now: Now,
        id: u64,
        token: &Token,
        out: &mut Vec<Output>,
    ) {
        if token.body().cluster != self.meta.cluster {
            let answer = match self.holds() {
                None => Ok(Reply::Done),
                Some(why) => Err(CommandError::new(ErrorKind::Conflict, why)),
            };
            return out.push(Output::Reply(id, answer));
        }
        let is_made_with = |secret| secret_of(secret, token.signed()) == *token.secret();
        if !self.meta.secrets.all().any(is_made_with) {
            let text = "no member of this cluster made this invitation; make one on a member with: weft token";
            let error = CommandError::new(ErrorKind::Invalid, text);
            return out.push(Output::Reply(id, Err(error)));
        }
        let mut batch = Batch::new();
        for member in &token.body().members {
            if member.addresses.is_empty() || !self.is_lost(&member.id) {
                continue;
            }
            let mut addresses = [member.udp(), member.tcp()].concat();
            addresses.truncate(2 * MAX_FOUND);
            batch.append(self.meta.remember(member.id, addresses));
            self.peers.found.remove(&member.id);
            self.on_found(now, member.id, &member.addresses);
        }
        self.persist(now, batch, vec![Then::Reply(id, Reply::Done)], out);
    }
}
