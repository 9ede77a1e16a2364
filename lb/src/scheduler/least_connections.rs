//! Least connections, over all hosts. The kernel can't see other hosts' connections, so the daemon
//! asks the backends' hosts, and lists the backends for this host's next few connections. When that
//! list is used up, round robin continues. So stale counts can't misdirect more than the list.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// Longest list.
const MAX_TURNS: usize = 256;
/// A host fills a gap of this size alone, so that a single pool is spread well in a large cluster.
const SMALL_GAP: u64 = 4;
/// The same for a host that has sent this many connections since the last count. In many clusters,
/// only a few hosts have clients.
const BUSY_GAP: u64 = 16;

/// The state of a backend that gets new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    pub ip: Ipv4Addr,
    /// Never 0.
    pub share: u16,
    pub open: u32,
}

/// The backends for this host's next connections to a frontend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatchUp {
    pub turns: Vec<Ipv4Addr>,
    /// Connections that this host had sent to all backends. A list that was used begins again when
    /// this number changes.
    pub sent: u64,
}

/// The connections that each backend of a frontend lacked at the last count.
#[derive(Debug, Default)]
pub struct Gaps(BTreeMap<Ipv4Addr, u64>);

impl Gaps {
    /// Takes a new count, and returns [`CatchUp::turns`]. All `hosts` see the same gaps, so each
    /// fills only its part. This host has sent `recent` connections since the last count.
    pub fn plan(&mut self, loads: &[Load], hosts: usize, recent: u64) -> Vec<Ipv4Addr> {
        let Some(fullest) = loads.iter().max_by_key(|load| level(load)) else {
            return Vec::new();
        };

        let before = std::mem::take(&mut self.0);
        let alone = recent.clamp(SMALL_GAP, BUSY_GAP);
        let mut turns = Vec::new();
        for load in loads {
            let fair = u64::from(fullest.open) * u64::from(load.share) / u64::from(fullest.share);
            let gap = fair.saturating_sub(load.open.into());
            self.0.insert(load.ip, gap);

            // Hosts count at different moments. During a burst, a single count shows false gaps.
            let gap = before.get(&load.ip).map_or(gap, |before| gap.min(*before));
            // Even a single host adds connections between the count and the new list.
            let part = gap.div_ceil(hosts.max(2) as u64).max(alone).min(gap);
            let counts = (load.open..u32::MAX).take(part.min(MAX_TURNS as u64) as usize);
            turns.extend(counts.map(|open| (level(&Load { open, ..*load }), load.ip)));
        }

        turns.sort_unstable();
        turns
            .into_iter()
            .take(MAX_TURNS)
            .map(|(_, ip)| ip)
            .collect()
    }
}

/// Connections per share, as a fixed-point number.
fn level(load: &Load) -> u64 {
    (u64::from(load.open) << 32) / u64::from(load.share)
}
