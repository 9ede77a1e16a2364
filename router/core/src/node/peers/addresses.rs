//! Addresses of this node and its peers: from their records, as seen by peers, and those that
//! worked before.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use crate::node::cluster::Cluster;
use crate::node::io::Output;
use weft_model::objects::NodeInfo;
use weft_model::path::Path;
use weft_model::underlay::UnderlayAddr;
use weft_model::{NodeId, Now};

/// Most addresses seen by peers that this node publishes.
const MAX_REFLEXIVE: usize = 2;
/// Most addresses remembered per peer that its record does not contain.
const MAX_REMEMBERED: usize = 2;

/// Addresses at which peers see this node.
#[derive(Clone, Debug, Default)]
pub(in crate::node) struct Reflexive {
    seen: BTreeMap<NodeId, SocketAddr>,
    published: Vec<SocketAddr>,
}

impl Reflexive {
    /// Whether a peer sees this node at an address that is not its own.
    pub(super) fn is_behind_nat(&self) -> bool {
        !self.seen.is_empty()
    }

    /// Addresses to publish: those that at least two peers see, or the only one that is known. A
    /// NAT that maps each destination to another port lets no other peer in at the address that one
    /// peer sees.
    fn agreed(&self) -> Vec<SocketAddr> {
        let mut counts: BTreeMap<SocketAddr, usize> = BTreeMap::new();
        for addr in self.seen.values() {
            *counts.entry(*addr).or_default() += 1;
        }
        let enough = self.seen.len().min(2);
        let mut agreed: Vec<(usize, SocketAddr)> = counts
            .into_iter()
            .filter(|(_, count)| *count >= enough)
            .map(|(addr, count)| (count, addr))
            .collect();
        agreed.sort_by_key(|(count, addr)| (std::cmp::Reverse(*count), *addr));
        agreed.truncate(MAX_REFLEXIVE);
        agreed.into_iter().map(|(_, addr)| addr).collect()
    }

    /// Updates the addresses to publish. Returns whether they changed.
    fn settle(&mut self) -> bool {
        let agreed = self.agreed();
        let changed = agreed != self.published;
        self.published = agreed;
        changed
    }
}

impl Cluster {
    /// Addresses at which peers may reach this node: its own ones, then those that peers see.
    pub(in crate::node) fn own_addresses(&self) -> Vec<SocketAddr> {
        let own = self.config.underlay.iter();
        let mut addresses: Vec<SocketAddr> = own.copied().take(8).collect();
        for addr in &self.peers.reflexive.published {
            if !addresses.contains(addr) {
                addresses.push(*addr);
            }
        }
        addresses
    }

    /// Handles a peer's report of the address at which it sees this node.
    pub(in crate::node) fn on_seen_at(
        &mut self,
        now: Now,
        peer: NodeId,
        addr: SocketAddr,
        out: &mut Vec<Output>,
    ) {
        let is_own = self.config.underlay.contains(&addr) || !is_usable(addr);
        self.sessions.set_behind_nat(&peer, !is_own);
        if is_own {
            self.peers.reflexive.seen.remove(&peer);
        } else {
            self.peers.reflexive.seen.insert(peer, addr);
        }
        self.choose_sparse(now);
        if self.peers.reflexive.settle() {
            self.write_node_info(now, out);
        }
    }

    /// Forgets what a peer saw. Its session ended.
    pub(in crate::node) fn forget_seen(&mut self, peer: &NodeId) {
        self.peers.reflexive.seen.remove(peer);
    }

    /// Handles a path along which the peer answers. An address that is missing in the peer's record
    /// is remembered for the next start: if the record is wrong, it may be the only address that
    /// works.
    pub(in crate::node) fn on_path(
        &mut self,
        now: Now,
        peer: NodeId,
        path: Path,
        out: &mut Vec<Output>,
    ) {
        // The peer may have opened the connection. Its address works only as long as that is open.
        let Some(addr) = path.udp() else {
            return;
        };
        self.peers.found.remove(&peer);
        let named = self.catalog.node(&peer).map(|info| &info.underlay);
        let is_named = named.is_some_and(|underlay| underlay.contains(&addr));
        let addr = UnderlayAddr::Udp(addr);
        let remembered = self.meta.remembered(&peer);
        if is_named || remembered.first() == Some(&addr) {
            return;
        }
        let others = remembered.iter().copied().filter(|other| *other != addr);
        let addresses = std::iter::once(addr)
            .chain(others)
            .take(MAX_REMEMBERED)
            .collect();
        let batch = self.meta.remember(peer, addresses);
        self.persist(now, batch, Vec::new(), out);
        self.update_addresses(now, peer);
    }

    /// Passes all known addresses of `peer` to the sessions.
    pub(in crate::node) fn update_addresses(&mut self, now: Now, peer: NodeId) {
        let found = self.peers.found.get(&peer);
        let mut addresses = found.cloned().unwrap_or_default();
        let named = self.catalog.node(&peer).map(NodeInfo::reached_at);
        addresses.extend(named.unwrap_or_default());
        addresses.extend_from_slice(self.meta.remembered(&peer));
        // The order in which they are tried.
        addresses.sort_by_key(|addr| addr.tcp().is_some());
        let fresh = self.sessions.set_addresses(now, peer, &addresses);
        self.initiate_at(now, &peer, &fresh);
    }
}

/// Whether other hosts could reach this address.
fn is_usable(addr: SocketAddr) -> bool {
    let ip = addr.ip();
    let is_on_one_link = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let is_special = ip.is_loopback() || ip.is_unspecified() || ip.is_multicast();
    addr.port() != 0 && !is_on_one_link && !is_special
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(port: u16) -> SocketAddr {
        ([192, 0, 2, 1], port).into()
    }

    #[test]
    fn only_an_address_that_peers_agree_on_is_announced() {
        let mut reflexive = Reflexive::default();
        assert!(!reflexive.settle());
        reflexive.seen.insert(NodeId([1; 32]), addr(7));
        assert!(reflexive.settle());
        assert_eq!(reflexive.published, [addr(7)]);
        reflexive.seen.insert(NodeId([2; 32]), addr(8));
        assert!(reflexive.settle(), "the peers disagree");
        assert_eq!(reflexive.published, []);
        reflexive.seen.insert(NodeId([3; 32]), addr(8));
        assert!(reflexive.settle());
        assert_eq!(reflexive.published, [addr(8)]);
        reflexive.seen.insert(NodeId([1; 32]), addr(8));
        assert!(!reflexive.settle());
    }

    #[test]
    fn unusable_addresses_are_ignored() {
        for text in [
            "127.0.0.1:1",
            "0.0.0.0:1",
            "224.0.0.1:1",
            "192.0.2.1:0",
            "[::1]:1",
            "[fe80::1]:1",
        ] {
            assert!(!is_usable(text.parse().unwrap()), "{text}");
        }
        assert!(is_usable(addr(1)));
    }
}
