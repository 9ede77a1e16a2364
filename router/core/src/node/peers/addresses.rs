//! Addresses of this node and its peers: from their records, as seen by peers, and those that
//! worked before.

use std::net::{IpAddr, SocketAddr};

use super::Peers;
use super::reflexive::{Sighting, is_usable};
use crate::node::replica::Replica;
use crate::roster::{Rights, Roster};
use crate::store::Batch;
use weft_model::objects::NodeInfo;
use weft_model::path::Path;
use weft_model::underlay::{UnderlayAddr, of_each_scope};
use weft_model::{NodeId, Now};

/// Most addresses remembered per peer that its record does not contain.
const MAX_REMEMBERED: usize = 2;
/// Most own addresses at which peers try to reach this node.
const MAX_OWN: usize = 8;

impl Peers {
    /// Addresses at which peers may reach this node: its own ones, then those that peers with these
    /// rights have seen.
    pub(in crate::node) fn own_addresses(
        &self,
        underlay: &[SocketAddr],
        rights: Rights,
    ) -> Vec<SocketAddr> {
        let mut addresses = of_each_scope(underlay, MAX_OWN);
        for addr in self.reflexive.kept(rights) {
            if !addresses.contains(&addr) {
                addresses.push(addr);
            }
        }
        addresses
    }

    pub(in crate::node) fn set_host_addrs(&mut self, host: &[IpAddr]) {
        self.sessions.set_own_addresses(host);
    }

    /// Handles a change of this host's underlay addresses.
    pub(in crate::node) fn on_moved(&mut self, now: Now) {
        self.sessions.on_moved(now, &mut self.events.sessions);
    }

    /// Handles a peer's report of the address at which it sees this node. Returns a batch if
    /// [`Self::own_addresses`] has changed.
    pub(in crate::node) fn on_seen_at(
        &mut self,
        now: Now,
        path: Path,
        seen: Sighting,
        underlay: &[SocketAddr],
    ) -> Option<Batch> {
        self.reflexive.note(now, path, seen, underlay)
    }

    /// Handles such a report about the path in use.
    pub(in crate::node) fn detect_nat(
        &mut self,
        peer: NodeId,
        addr: SocketAddr,
        underlay: &[SocketAddr],
    ) {
        let is_across_nat = !underlay.contains(&addr) && is_usable(addr);
        self.sessions.set_behind_nat(&peer, is_across_nat);
        self.reflexive.set_across_nat(peer, is_across_nat);
    }

    /// Forgets the addresses of this node that only former workers have seen. With
    /// `may_be_thieves`, former administrators count too. Returns a batch if there were any.
    pub(in crate::node) fn drop_addresses_of_former(
        &mut self,
        roster: &Roster,
        may_be_thieves: bool,
    ) -> Option<Batch> {
        self.reflexive.drop_if(|seen| {
            !roster.is_member(&seen.witness) && (may_be_thieves || !seen.rights.has(Rights::INVITE))
        })
    }

    /// Handles a path along which the peer answers. An address that is missing in the peer's record
    /// is remembered for the next start: if the record is wrong, it may be the only address that
    /// works.
    pub(in crate::node) fn on_path(
        &mut self,
        now: Now,
        peer: NodeId,
        path: Path,
        replica: &mut Replica,
    ) -> Option<Batch> {
        // The peer may have opened the connection. Its address works only as long as that is open.
        let addr = path.udp()?;
        self.found.remove(&peer);

        let named = replica.catalog.node(&peer).map(|info| &info.underlay);
        let is_named = named.is_some_and(|underlay| underlay.contains(&addr));
        let addr = UnderlayAddr::Udp(addr);
        let remembered = replica.meta.remembered(&peer);
        if is_named || remembered.first() == Some(&addr) {
            return None;
        }

        let others = remembered.iter().copied().filter(|other| *other != addr);
        let addresses = std::iter::once(addr)
            .chain(others)
            .take(MAX_REMEMBERED)
            .collect();
        let batch = replica.meta.remember(peer, addresses);
        self.update_addresses(now, peer, replica);
        Some(batch)
    }

    /// Passes all known addresses of `peer` to the sessions.
    pub(in crate::node) fn update_addresses(&mut self, now: Now, peer: NodeId, replica: &Replica) {
        let found = self.found.get(&peer);
        let mut addresses = found.cloned().unwrap_or_default();
        let named = replica.catalog.node(&peer).map(NodeInfo::reached_at);
        addresses.extend(named.unwrap_or_default());
        addresses.extend_from_slice(replica.meta.remembered(&peer));

        // The order in which they are tried.
        addresses.sort_by_key(|addr| addr.tcp().is_some());
        let fresh = self.sessions.set_addresses(now, peer, &addresses);
        self.initiate_at(now, &peer, &fresh, replica.roster());
    }
}
