//! Addresses at which peers see this node. They differ from its own addresses behind a NAT.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use weft_model::NodeId;

/// Most addresses seen by peers that this node publishes.
const MAX_REFLEXIVE: usize = 2;

#[derive(Clone, Debug, Default)]
pub(in crate::node) struct Reflexive {
    seen: BTreeMap<NodeId, SocketAddr>,
    published: Vec<SocketAddr>,
}

impl Reflexive {
    pub(in crate::node) fn note(&mut self, peer: NodeId, addr: SocketAddr) {
        self.seen.insert(peer, addr);
    }

    pub(in crate::node) fn forget(&mut self, peer: &NodeId) {
        self.seen.remove(peer);
    }

    pub(in crate::node) fn published(&self) -> &[SocketAddr] {
        &self.published
    }

    /// Whether a peer sees this node at an address that is not its own.
    pub(super) fn is_behind_nat(&self) -> bool {
        !self.seen.is_empty()
    }

    /// Addresses to publish: those that at least two peers see, or the only one that is known. A
    /// NAT that maps each destination to another port lets no other peer in at the address that one
    /// peer sees.
    pub(in crate::node) fn agreed(&self) -> Vec<SocketAddr> {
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
    pub(super) fn settle(&mut self) -> bool {
        let agreed = self.agreed();
        let changed = agreed != self.published;
        self.published = agreed;
        changed
    }
}

/// Whether other hosts could reach this address.
pub(super) fn is_usable(addr: SocketAddr) -> bool {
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
