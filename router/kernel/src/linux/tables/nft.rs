//! Replaces the table `inet weft`, and reads the counters of weft's rules.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use nix::sched::{CloneFlags, unshare};
use tracing::warn;
use weft_model::layout::NFT_TABLE;
use weft_model::nftables::{SetKind, Table};

use crate::error::{Doing, NftError, Result};
use crate::filter::CROWDED;
use crate::filter::vxlan::{self, CarrierTraffic};
use crate::linux::machine::host::Host;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::nfnetlink::{self, Counted, TableFamily};
use crate::linux::netlink::raw::ip_address;
use crate::linux::netlink::transactions::{ForeignChanges, OwnTransactions};
pub use crate::linux::nftables::command::{binary, feed};
use crate::linux::nftables::command::{removing, replacing};
use crate::linux::nftables::split_table;
use crate::linux::system::netns::alone;
use crate::linux::tables::snapshot::CountingTable;
use crate::table;

/// Bytes of an Ethernet header.
const ETHERNET: u64 = 14;

/// The namespace of a table.
#[derive(Clone, Copy)]
pub enum Where<'a> {
    Host(&'a Host),
    Netns(&'a WeftNetns),
}

impl<'a> Where<'a> {
    /// Returns a value that stays the same until another program changes any of the rules.
    pub fn foreign_changes(self) -> Result<ForeignChanges> {
        self.run(|| self.transactions().foreign())?
            .doing(|| "read the generation of the nftables rules".into())
    }

    pub(crate) fn transactions(self) -> &'a OwnTransactions {
        match self {
            Where::Host(host) => &host.transactions,
            Where::Netns(netns) => &netns.transactions,
        }
    }

    pub(crate) fn run<T: Send>(self, work: impl FnOnce() -> T + Send) -> Result<T> {
        match self {
            Where::Host(host) => host.run(work),
            Where::Netns(netns) => netns.run(work),
        }
    }
}

/// Replaces the table `inet weft` in one transaction.
pub fn apply(place: Where<'_>, wanted: &Table) -> Result<()> {
    let closed = match place {
        Where::Host(_) => split_table::closed_host,
        Where::Netns(_) => split_table::closed_netns,
    };
    place.run(|| -> std::result::Result<(), NftError> {
        let filled = with_remembered(wanted.clone());
        if filled != *wanted && replace(&filled).is_ok() {
            return Ok(());
        }

        // Remembered elements must neither fail the table nor prolong the blocking of a split one.
        match replace(wanted) {
            Err(error) if error.is_too_long() => split_table::put(&closed(), wanted)?,
            other => other?,
        }
        let elements = table::commands(wanted, &filled).unwrap_or_default();
        if let Err(error) = split_table::parts(&elements).try_for_each(feed) {
            warn!(%error, "can't restore all remembered clients");
        }
        Ok(())
    })??;
    Ok(())
}

fn replace(wanted: &Table) -> std::result::Result<(), NftError> {
    let mut commands = split_table::reopening();
    commands += &replacing(&format!("inet {NFT_TABLE}"), wanted);
    table::shrink_new(&Table::default(), wanted, &mut commands);
    feed(&commands)
}

/// Adds the elements that its [`SetKind::Remembered`] sets have in the calling thread's namespace.
fn with_remembered(mut table: Table) -> Table {
    for (name, set) in &mut table.sets {
        let SetKind::Remembered(max) = set.kind else {
            continue;
        };
        // The filter matters more than these elements.
        let found = nfnetlink::expiring(TableFamily::Inet, NFT_TABLE, name)
            .inspect_err(|error| warn!(%error, name, "can't read a set; it loses its elements"));

        let elements = found.into_iter().flatten().filter_map(|(key, millis)| {
            Some(format!(
                "{} timeout {}s",
                ip_address(&key)?,
                millis / 1000 + 1
            ))
        });
        set.elements = elements.take(max as usize).collect();
    }
    table
}

/// Checks in a temporary namespace whether this host's nft supports the filter of the `vxlan`
/// carrier.
///
/// # Errors
/// nftables is older than 1.0.1.
pub fn vxlan_available() -> io::Result<()> {
    alone(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        feed(vxlan::PROBE).map_err(|error| match error {
            NftError::Refused(_) => io::Error::new(
                io::ErrorKind::Unsupported,
                "the filter for VXLAN needs nftables 1.0.1 or later",
            ),
            other => io::Error::other(other),
        })
    })
}

/// Whether the host's part of the `vxlan` carrier's filter is complete. While it is not, the
/// carrier must be down.
pub fn guards_vxlan(host: &Host) -> Result<bool> {
    // While the table is being replaced, the list may lack rules that exist before and after. So a
    // second attempt decides.
    host.run(|| io::Result::Ok(has_vxlan_chains()? || has_vxlan_chains()?))?
        .doing(|| "read the filter for VXLAN".into())
}

fn has_vxlan_chains() -> io::Result<bool> {
    if nfnetlink::is_dormant(TableFamily::Inet, NFT_TABLE)? {
        return Ok(false);
    }

    for (chain, count) in vxlan::HOST_CHAINS {
        let rules = nfnetlink::list_rules(TableFamily::Inet, NFT_TABLE, Some(chain))?;
        if rules.len() != count {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Starts to count the traffic of the `vxlan` carrier by these MACs. Existing counters are kept.
/// The devices must exist. This needs hooks for outgoing packets (Linux 5.16).
pub fn count_vxlan(
    netns: &WeftNetns,
    devices: &BTreeSet<&'static str>,
    macs: &[[u8; 6]],
) -> Result<CountingTable> {
    netns.run(|| {
        // The kernel refuses to change the chains of a table in the transaction that wakes it.
        let is_dormant = nfnetlink::is_dormant(TableFamily::Netdev, NFT_TABLE);
        if is_dormant.doing(|| "read the traffic counters for VXLAN".into())? {
            feed(&removing(&format!("netdev {NFT_TABLE}")))?;
        }
        feed(&vxlan::counting(devices, macs))?;
        CountingTable::read(TableFamily::Netdev, NFT_TABLE)
    })?
}

/// Returns the traffic counted since [`count_vxlan`]. Without that call, it counts only received
/// packets and the fast path, and restarts when the table of weft's namespace is replaced.
pub fn vxlan_traffic(netns: &WeftNetns) -> Result<BTreeMap<[u8; 6], CarrierTraffic>> {
    let counted = netns.run(|| -> io::Result<_> {
        let sent = nfnetlink::counted(TableFamily::Netdev, NFT_TABLE, vxlan::SENT)?;
        let mut received = nfnetlink::counted(TableFamily::Netdev, NFT_TABLE, vxlan::RECEIVED)?;
        if received.is_empty() {
            received = nfnetlink::counted(TableFamily::Inet, NFT_TABLE, vxlan::PEERS)?;
        }
        Ok((sent, received))
    })?;
    let (sent, received) = counted.doing(|| "read the traffic counters for VXLAN".into())?;

    let mut traffic: BTreeMap<[u8; 6], CarrierTraffic> = BTreeMap::new();
    for (key, Counted { packets, bytes }) in sent {
        if let Some(mac) = key.first_chunk() {
            let peer = traffic.entry(*mac).or_default();
            peer.tx_packets = packets;
            peer.tx_bytes = bytes.saturating_sub(packets * ETHERNET);
        }
    }
    for (key, Counted { packets, bytes }) in received {
        if let Some(mac) = key.first_chunk() {
            let peer = traffic.entry(*mac).or_default();
            peer.rx_packets = packets;
            peer.rx_bytes = bytes;
        }
    }

    // Packets on the fast path use the same device but bypass the nftables hooks.
    for (mac, fast) in netns.fast_traffic() {
        let peer = traffic.entry(mac).or_default();
        peer.rx_packets += fast.rx_packets;
        peer.rx_bytes += fast.rx_bytes;
        peer.tx_packets += fast.tx_packets;
        peer.tx_bytes += fast.tx_bytes;
    }
    Ok(traffic)
}

/// Returns the containers that recently exceeded the limit of connections, with the number of
/// packets dropped since.
pub fn over_connection_limit(netns: &WeftNetns) -> Result<Vec<(IpAddr, u64)>> {
    let counted = netns.run(|| read_sets(&CROWDED, nfnetlink::counted))?;
    let counted = counted.doing(|| "read which containers have too many connections".into())?;
    Ok(counted
        .into_iter()
        .filter_map(|(key, counted)| Some((ip_address(&key)?, counted.packets)))
        .collect())
}

/// Returns the elements of several sets of `inet weft` in the calling thread's namespace.
pub(super) fn read_sets<T>(
    sets: &[impl AsRef<str>],
    read: fn(TableFamily, &str, &str) -> io::Result<Vec<T>>,
) -> io::Result<Vec<T>> {
    let mut elements = Vec::new();
    for set in sets {
        elements.extend(read(TableFamily::Inet, NFT_TABLE, set.as_ref())?);
    }
    Ok(elements)
}

/// Deletes the table. Succeeds if it no longer exists.
pub fn remove(place: Where<'_>) -> Result<()> {
    Ok(place.run(split_table::remove)??)
}
