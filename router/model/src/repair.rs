//! Repair of a lossy link by parity: the core's plan for the carrier, and the state that users see.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Denominator of the loss rates in this module.
pub const MILLION: f64 = 1e6;
/// Blocks that may be beyond repair, per datagram. TCP then reaches a window of about 1,000 packets.
pub const REMAINING_LOSS: f64 = 2e-6;

/// Parity for the datagrams to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protection {
    /// Lost datagrams per million that the parity must repair.
    pub loss_ppm: u32,
    /// Longest time between a block's first datagram and its parity.
    pub block_time: Duration,
    /// Most bytes of parity per 100 bytes of data.
    pub allowance_percent: u8,
}

/// Loss of the recent datagrams to one peer, per million.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkLoss {
    pub lost_ppm: u32,
    /// Datagrams with packets that were lost and not rebuilt. `None` if there were no such
    /// datagrams to lose.
    pub remaining_ppm: Option<u32>,
}

/// Whether the packets to a peer get parity, and the reason if they don't.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RepairState {
    On,
    #[default]
    NotNeeded,
    SwitchedOff,
    PeerDeclines,
    NotDirect,
    InKernel,
    Bursts,
    Congested,
    NoGain,
    Ineffective,
}

impl fmt::Display for RepairState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::On => "weft repairs the loss",
            Self::NotNeeded => "weft does not repair it, because it has found no lasting loss",
            Self::SwitchedOff => "repair is off; to switch it on: weft config set repair true",
            Self::PeerDeclines => {
                "weft does not repair it, because the other host has `repair = false` or an \
                 earlier weft"
            }
            Self::NotDirect => "weft repairs only direct UDP paths",
            Self::InKernel => {
                "weft does not repair it, because so short a link is faster with VXLAN or ESP"
            }
            Self::Bursts => "weft can't repair it, because many packets in a row are lost",
            Self::Congested => "weft does not repair it, because the round trip or the loss has grown, as on a full link",
            Self::NoGain => "weft does not repair it, because this traffic would not get faster",
            Self::Ineffective => "weft has paused the repair, because it did not help; it tries again within 15 minutes",
        })
    }
}
