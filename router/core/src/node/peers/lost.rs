//! Searches for members that don't answer at their known addresses: at addresses from DNS or an
//! invitation, and by broadcast or multicast on this host's links. An address counts only once a
//! handshake succeeded there.

use std::net::SocketAddr;

use super::Peers;
use crate::catalog::Catalog;
use crate::crypto::Random;
use crate::node::io::CommandError;
use crate::node::replica::Replica;
use crate::roster::Roster;
use crate::store::Batch;
use crate::token::{Token, secret_of};
use weft_model::objects::Liveness;
use weft_model::underlay::UnderlayAddr;
use weft_model::{ErrorKind, NodeId, Now};

/// Most addresses from DNS that are tried per member, besides those known before.
const MAX_FOUND: usize = 4;
/// Number of members that an isolated host searches for at a time.
const SOUGHT_AT_ONCE: usize = 4;

impl Peers {
    fn is_lost(&self, peer: &NodeId, roster: &Roster) -> bool {
        *peer != self.own_id && roster.is_member(peer) && self.liveness(peer) != Liveness::Alive
    }

    /// Prefers the members that were up lately: this node's voters, or for a new node the member
    /// that admitted it.
    pub(in crate::node) fn set_likely(&mut self, voters: Option<Vec<NodeId>>, roster: &Roster) {
        let inviter = roster.member(&self.own_id).map(|me| me.admitted_by.0);
        let mut likely = voters.unwrap_or_else(|| inviter.into_iter().collect());
        likely.retain(|id| self.is_lost(id, roster));
        self.membership.set_likely(likely);
    }

    /// Sends handshakes to an unreachable member at these addresses now.
    pub(super) fn initiate_at(
        &mut self,
        now: Now,
        peer: &NodeId,
        at: &[UnderlayAddr],
        roster: &Roster,
    ) {
        if !at.is_empty() && self.is_lost(peer, roster) {
            self.sessions
                .initiate_at(now, peer, at, roster, &mut self.events.sessions);
        }
    }

    /// Handles addresses from DNS.
    pub(in crate::node) fn on_found(
        &mut self,
        now: Now,
        peer: NodeId,
        at: &[SocketAddr],
        replica: &Replica,
    ) {
        if at.is_empty() || !self.is_lost(&peer, replica.roster()) {
            return;
        }

        let at: Vec<UnderlayAddr> = at.iter().take(MAX_FOUND).map(|at| (*at).into()).collect();
        if self.found.get(&peer) == Some(&at) {
            // The usual search includes these addresses.
            return;
        }

        self.found.insert(peer, at.clone());
        self.update_addresses(now, peer, replica);
        self.initiate_at(now, &peer, &at, replica.roster());
    }

    /// Searches for unreachable members at these broadcast or multicast addresses. The more members
    /// see each other, the less often each of them searches.
    pub(in crate::node) fn search(
        &mut self,
        now: Now,
        links: &[SocketAddr],
        replica: &Replica,
        random: &mut Random,
    ) {
        let roster = replica.roster();
        let mut lost: Vec<NodeId> = replica
            .member_ids()
            .filter(|id| self.is_lost(id, roster))
            .collect();
        let sought = match self.membership.alive().count() {
            0 => SOUGHT_AT_ONCE,
            live => usize::from(random.range(live as u64 + 1) == 0),
        };

        for _ in 0..sought.min(lost.len()) {
            let drawn = random.range(lost.len() as u64) as usize;
            let peer = lost.swap_remove(drawn);

            let mut links = links.to_vec();
            if let Some(port) = port_of(&peer, &replica.catalog) {
                for link in &mut links {
                    link.set_port(port);
                }
            }
            self.sessions.broadcast_initiation(
                now,
                &peer,
                &links,
                roster,
                &mut self.events.sessions,
            );
        }
    }

    /// Searches for members at the addresses in an invitation. The batch stores them for the next
    /// start.
    pub(in crate::node) fn search_at(
        &mut self,
        now: Now,
        token: &Token,
        replica: &mut Replica,
    ) -> Result<Batch, CommandError> {
        let is_genuine = replica
            .meta
            .secrets
            .all()
            .any(|secret| secret_of(secret, token.signed()) == *token.secret());
        if !is_genuine {
            // A host that talks to others has their secret.
            let text = if self.alive().is_empty() {
                "this invitation has another secret than this host. If it is new, the cluster's \
                 secret was replaced after this host's backup or removal: restore a later backup, \
                 or join as a new node after: weft reset"
            } else {
                "no member of this cluster made this invitation, or its secret was replaced since; \
                 make one on a member with: weft token"
            };
            return Err(CommandError::new(ErrorKind::Invalid, text));
        }

        let mut batch = Batch::new();
        for member in &token.body().members {
            if member.addresses.is_empty() || !self.is_lost(&member.id, replica.roster()) {
                continue;
            }

            let mut addresses = [member.udp(), member.tcp()].concat();
            addresses.truncate(2 * MAX_FOUND);
            batch.append(replica.meta.remember(member.id, addresses));
            self.found.remove(&member.id);
            self.on_found(now, member.id, &member.addresses, replica);
        }
        Ok(batch)
    }
}

/// Port at a member's own addresses. Published addresses may have another port.
fn port_of(peer: &NodeId, catalog: &Catalog) -> Option<u16> {
    let info = catalog.node(peer)?;
    info.underlay
        .iter()
        .rfind(|addr| info.host_addrs.contains(&addr.ip()))
        .map(SocketAddr::port)
}
