//! Addresses at which peers reach this node, but which are not its own, as behind a NAT.
//!
//! The node keeps such an address, also on disk, until reports about the same [`Scope`] replace it.
//! So the silence of all peers changes nothing, and neither does a peer in the same private network.
//!
//! A peer can lie. A joining host sends its token's body to the token's addresses, and a member
//! that receives it can derive the token. So an address keeps the rights of its witness, and is
//! only for tokens that grant no more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::rights::Rights;
use crate::store::{Batch, Stored, Table};
use weft_model::path::Path;
use weft_model::underlay::{Scope, of_each_scope};
use weft_model::{NodeId, Now, wire};

/// Key of the row with the kept addresses.
const ROW: &[u8] = b"reached-at";
/// Most addresses that this node keeps and publishes.
const MAX_KEPT: usize = 4;
/// Most IP addresses of one scope, as with two uplinks.
const MAX_PER_SCOPE: usize = 2;
/// How long a report counts. A link with traffic probes its unused paths every two minutes.
const REPORT_LIFETIME: Duration = Duration::from_secs(150);

/// An address of this node, with the peer that has seen it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct Sighting {
    pub(in crate::node) addr: SocketAddr,
    pub(in crate::node) witness: NodeId,
    pub(in crate::node) rights: Rights,
}

#[derive(Clone, Debug, Default)]
pub(in crate::node) struct Reflexive {
    /// The last report along each path of each peer, also of this node's own addresses.
    reports: BTreeMap<(NodeId, Path), (Sighting, Now)>,
    /// Peers that see another address on the path in use.
    across_nat: BTreeSet<NodeId>,
    kept: Vec<Sighting>,
}

impl Reflexive {
    /// An unreadable row costs only the addresses, which peers report again.
    pub(super) fn restore(stored: &Stored) -> Self {
        let row = stored.get(Table::Cluster, &[ROW]);
        let kept: Option<Vec<Sighting>> = row.and_then(|row| wire::decode(row).ok());
        Self {
            kept: kept.into_iter().flatten().take(MAX_KEPT).collect(),
            ..Self::default()
        }
    }

    /// Returns the addresses whose witnesses have these rights.
    pub(super) fn kept(&self, rights: Rights) -> impl Iterator<Item = SocketAddr> + '_ {
        let trusted = self.kept.iter().filter(move |kept| kept.rights.has(rights));
        trusted.map(|kept| kept.addr)
    }

    pub(super) fn is_behind_nat(&self) -> bool {
        !self.across_nat.is_empty()
    }

    pub(super) fn set_across_nat(&mut self, peer: NodeId, is_across: bool) {
        if is_across {
            self.across_nat.insert(peer);
        } else {
            self.across_nat.remove(&peer);
        }
    }

    /// Handles a peer's report along a path. Returns the row to store if the kept addresses have
    /// changed.
    pub(super) fn note(
        &mut self,
        now: Now,
        path: Path,
        seen: Sighting,
        own: &[SocketAddr],
    ) -> Option<Batch> {
        if !is_usable(seen.addr) {
            return None;
        }
        self.reports
            .retain(|_, (_, at)| now.since(*at) < REPORT_LIFETIME);
        self.reports.insert((seen.witness, path), (seen, now));
        if self.kept.is_empty() && own.contains(&seen.addr) {
            return None;
        }

        let scope = Scope::of(seen.addr.ip());
        let is_in_scope = |one: &Sighting| Scope::of(one.addr.ip()) == scope;
        let (before, mut all): (Vec<_>, Vec<_>) = self.kept.iter().copied().partition(is_in_scope);
        let reported: Vec<Sighting> = self.reported().filter(is_in_scope).collect();
        all.extend(agreed(&reported, &before, own));
        self.keep(all)
    }

    /// Ends the reports of a peer, but keeps the addresses.
    pub(super) fn forget(&mut self, peer: &NodeId) {
        self.reports.retain(|(by, _), _| by != peer);
        self.across_nat.remove(peer);
    }

    /// Drops the addresses of doubtful witnesses. True ones return with the next report.
    pub(super) fn drop_if(&mut self, is_doubtful: impl Fn(&Sighting) -> bool) -> Option<Batch> {
        self.reports.retain(|_, (seen, _)| !is_doubtful(seen));
        let others = self.kept.iter().copied().filter(|kept| !is_doubtful(kept));
        self.keep(others.collect())
    }

    fn reported(&self) -> impl Iterator<Item = Sighting> + '_ {
        self.reports.values().map(|(seen, _)| *seen)
    }

    fn keep(&mut self, mut all: Vec<Sighting>) -> Option<Batch> {
        all.sort_by_key(|one| Scope::of(one.addr.ip()));
        let addresses: Vec<SocketAddr> = all.iter().map(|one| one.addr).collect();
        let fitting = of_each_scope(&addresses, MAX_KEPT);
        all.retain(|one| fitting.contains(&one.addr));
        if all == self.kept {
            return None;
        }

        self.kept = all;
        let mut batch = Batch::new();
        batch.put(Table::Cluster.key(&[ROW]), wire::encode(&self.kept));
        Some(batch)
    }
}

/// Chooses the addresses of one scope, each with the witness that has the most rights.
fn agreed(reported: &[Sighting], kept: &[Sighting], own: &[SocketAddr]) -> Vec<Sighting> {
    let mut votes: BTreeMap<SocketAddr, BTreeSet<NodeId>> = BTreeMap::new();
    for seen in reported {
        votes.entry(seen.addr).or_default().insert(seen.witness);
    }
    let enough = votes
        .values()
        .map(BTreeSet::len)
        .max()
        .unwrap_or_default()
        .min(2);
    let mut ranked: Vec<_> = votes.iter().map(|(addr, by)| (*addr, by.len())).collect();
    ranked.retain(|(addr, count)| *count >= enough && !own.contains(addr));
    ranked.sort_by_key(|(addr, count)| (Reverse(*count), kept.iter().all(|old| old.addr != *addr)));

    // A NAT may map each destination to another port. One of these shows its address.
    let mut chosen: Vec<SocketAddr> = Vec::new();
    for (addr, _) in ranked {
        if chosen.len() < MAX_PER_SCOPE && chosen.iter().all(|other| other.ip() != addr.ip()) {
            chosen.push(addr);
        }
    }

    // Such a NAT may also forward this node's port, which only a peer that dials in reports.
    let is_forwarded = |addr: &SocketAddr| {
        !own.contains(addr)
            && own.iter().any(|own| own.port() == addr.port())
            && chosen.iter().any(|other| other.ip() == addr.ip())
    };
    let mut all: Vec<Sighting> = kept.iter().chain(reported).copied().collect();
    all.retain(|one| chosen.contains(&one.addr) || is_forwarded(&one.addr));
    all.sort_by_key(|one| (one.addr, Reverse(one.rights.0.count_ones())));
    all.dedup_by_key(|one| one.addr);
    all
}

/// Whether other hosts could reach this address.
pub(super) fn is_usable(addr: SocketAddr) -> bool {
    let ip = addr.ip();
    let is_on_one_link = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let is_special = ip.is_loopback() || ip.is_unspecified() || ip.is_multicast();
    addr.port() != 0 && !is_on_one_link && !is_special
}

#[cfg(test)]
mod tests;
