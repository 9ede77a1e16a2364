//! `weft bench`: measures the connection between this host and another one.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// Default duration per carrier.
pub const DEFAULT_SECONDS: u32 = 10;
/// Longest duration per carrier.
pub const MAX_SECONDS: u32 = 120;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BenchRequest {
    /// Name or short id of the other host.
    pub peer: String,
    /// Duration per carrier; [`DEFAULT_SECONDS`] by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds: Option<u32>,
    /// Limit of the rate in Mbit/s, to spare other traffic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "most_mbit")]
    pub max_mbit: Option<u32>,
}

/// Answer to [`BenchRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bench {
    /// Name of the measuring host.
    pub node: String,
    /// Name of the other host.
    pub peer: String,
    /// The carrier in use comes first.
    pub carriers: Vec<Measured>,
}

/// Results of one carrier.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Measured {
    /// `udp`, `vxlan` or `esp`.
    pub carrier: String,
    /// Containers' packets use this carrier.
    pub in_use: bool,
    /// Size of the largest inner packet in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Round trips without other traffic.
    pub idle: Latency,
    /// To the other host.
    pub sent: Direction,
    /// From the other host.
    pub received: Direction,
    /// Cause that limits the rate, if known.
    pub limits: Vec<Limit>,
}

/// Round-trip times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    /// Median in milliseconds.
    pub median_ms: Option<f64>,
    /// 99th percentile in milliseconds.
    pub slow_ms: Option<f64>,
}

/// Results in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Direction {
    /// Rate of one TCP connection in Mbit/s.
    pub mbit_per_second: f64,
    /// Retransmitted segments of that connection.
    pub resent: u32,
    /// Round trips during the transfer.
    pub loaded: Latency,
    /// Datagrams of 64 bytes that arrive per second when one program sends as fast as it can.
    pub packets_per_second: f64,
    /// Percentage of lost datagrams without other traffic.
    pub loss_percent: f64,
}

/// A reason why the rate is not higher.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// `processor`, `loss`, `mtu` or `asked`. Readers must accept unknown codes.
    pub code: String,
    /// Text for people.
    pub text: String,
}

/// Answer to `GET /v1/bench`: state of the running measurement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// The other host; `None` if no measurement is running.
    pub peer: Option<String>,
    /// Current step, as text.
    pub step: String,
    /// Elapsed part of the total time in percent.
    pub percent: u8,
}

/// Asks another member to serve a measurement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FarEnd {
    /// Overlay address of the asking host. Only that host is served.
    pub from: Ipv4Addr,
    /// First bytes of everything that the asking host sends, as 32 hexadecimal digits. A repeated
    /// request gets the same answer.
    pub key: String,
    /// Time after which it ends by itself.
    pub seconds: u32,
}

/// Answer to [`FarEnd`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    /// Port for TCP and UDP at the serving host's overlay address.
    pub port: u16,
}
