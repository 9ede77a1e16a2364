//! The source addresses that the kernel chooses by its routes. If a peer sends to another address
//! of this host, replies must leave from that one. This module tells the two cases apart.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{PoisonError, RwLock};

use weft_model::underlay::UnderlayAddr;

use crate::socket::underlay::Underlay;

/// Maximum number of entries, more than a cluster has peers. Unauthenticated senders cause no
/// entries.
const MAX: usize = 4096;

/// Source address that the kernel chose for each remote address since routes last changed.
#[derive(Debug, Default)]
pub(crate) struct RouteSources(RwLock<BTreeMap<IpAddr, Option<IpAddr>>>);

impl RouteSources {
    /// Must be called when routes may have changed.
    pub(crate) fn forget(&self) {
        self.0
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }

    fn towards(&self, to: SocketAddr, ask: impl FnOnce() -> Option<IpAddr>) -> Option<IpAddr> {
        let known = self.0.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(source) = known.get(&to.ip()) {
            return *source;
        }
        drop(known);

        let source = ask();
        let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= MAX {
            known.clear();
        }
        known.insert(to.ip(), source);
        source
    }
}

impl Underlay {
    /// Returns the path for replies to a datagram. It only names this host's address if the kernel
    /// would choose another one.
    pub(crate) fn path_back(&self, arrival: UnderlayAddr) -> UnderlayAddr {
        let UnderlayAddr::UdpFrom(local, remote) = arrival else {
            return arrival;
        };

        let is_group = local.is_multicast() || local.is_unspecified();
        if self.cached_source(remote) == Some(local) || is_group {
            return UnderlayAddr::Udp(remote);
        }

        // Replies can't leave from a broadcast address. The kernel refuses to connect to it
        // (EACCES), so it has no source.
        match self.cached_source(SocketAddr::new(local, remote.port())) {
            Some(_) => arrival,
            None => UnderlayAddr::Udp(remote),
        }
    }

    fn cached_source(&self, to: SocketAddr) -> Option<IpAddr> {
        self.route_sources.towards(to, || self.path_source(to))
    }
}
