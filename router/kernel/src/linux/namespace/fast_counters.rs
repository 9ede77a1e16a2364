//! Counters of the fast path. They belong to the namespace, because they outlive each set of
//! programs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, MutexGuard};

use crate::filter::fastpath::program::counter;
use crate::filter::vxlan::CarrierTraffic;
use crate::linux::system::bpf::{ElementSize, Map, MapKind};

/// Maximum number of peers whose traffic is counted.
const MAX_PEERS: usize = 8192;

/// Traffic on the fast path since this process started.
#[derive(Debug, Default)]
pub(crate) struct FastCounters {
    map: OnceLock<Map>,
    /// Index of each peer in the map. Indices are never reused.
    indices: Mutex<BTreeMap<[u8; 6], u32>>,
    /// Peers that the fast path currently reaches.
    reached_peers: Mutex<BTreeSet<[u8; 6]>>,
    /// IPFIX is on. Only the slow path counts packets per connection, so the fast path is off.
    pub(crate) is_off: AtomicBool,
}

impl FastCounters {
    pub(crate) fn map(&self) -> io::Result<&Map> {
        if let Some(map) = self.map.get() {
            return Ok(map);
        }

        let sizes = ElementSize {
            key: size_of::<u32>(),
            value: counter::LEN,
        };
        let map = Map::new(MapKind::Array, "weft_traffic", sizes, MAX_PEERS)?;
        Ok(self.map.get_or_init(|| map))
    }

    pub(crate) fn reached_peers(&self) -> MutexGuard<'_, BTreeSet<[u8; 6]>> {
        self.reached_peers.lock()
    }

    /// Returns the index of a peer's counter. Peers beyond the last index share one that is not
    /// read.
    pub(crate) fn index_of(&self, peer: [u8; 6]) -> u32 {
        let mut indices = self.indices.lock();
        let next = indices.len() as u32;
        *indices.entry(peer).or_insert(next)
    }

    pub(crate) fn read(&self) -> BTreeMap<[u8; 6], CarrierTraffic> {
        let indices = self.indices.lock();
        let traffic = indices.iter().filter_map(|(peer, index)| {
            let value = self.map.get()?.get(&index.to_ne_bytes()).ok()?;
            Some((*peer, counter::read(&value)))
        });
        traffic.collect()
    }
}
