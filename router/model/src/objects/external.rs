//! External endpoints: machines that run no weft, and join through one host, their gateway.
//!
//! The endpoint's record is their only state. Older versions see them as containers; this one
//! decodes their [`Role`](super::Role).

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use data_encoding::BASE64;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::Domain;
use crate::{EndpointId, Label, NetworkName};

/// Zones whose names never belong to an outside machine.
const RESERVED_ZONES: [&str; 3] = [".weft.internal", ".localhost", ".arpa"];
/// The zone of home networks (RFC 8375).
const HOME_ZONE: &str = ".home.arpa";

/// The machines that a user attaches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum External {
    /// A server behind the gateway, which translates the endpoint's address to the server's.
    Outside(OutsideTarget),
    /// Clients that enter through the gateway with their own addresses. No packet has the
    /// endpoint's address.
    Lan(Vec<IpNet>),
    /// A device with the endpoint's address.
    Wireguard(PublicKey),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum OutsideTarget {
    Address(IpAddr),
    Name(Domain),
}

/// An X25519 public key. Its text is Base64, as in wg(8).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PublicKey(pub [u8; 32]);

/// A test packet for an outside target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Probe {
    Port(u16),
    Ping,
}

/// A gateway's report on its outside target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetState {
    /// Addresses for new connections, at most one of each IP version.
    pub addresses: Vec<IpAddr>,
    /// The probe that was answered last. The target's other gateways use it, too.
    pub probe: Option<Probe>,
    /// Why the gateway can't reach the target.
    pub failure: Option<String>,
    /// The target has been silent for some seconds, while it answered another gateway. So open
    /// connections through this one are lost.
    pub is_cut_off: bool,
    /// Another target had its DNS name first.
    pub is_later: bool,
}

/// Request to attach an external endpoint. Repeating it changes only the labels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExternalRequest {
    pub target: External,
    #[serde(default)]
    pub names: Vec<Label>,
    #[serde(default)]
    pub network: Option<NetworkName>,
    #[serde(default)]
    pub ip: Option<Ipv4Addr>,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The device has no IPv6.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ipv4_only: bool,
}

/// Answer to [`ExternalRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalAttached {
    pub id: EndpointId,
    pub names: Vec<Label>,
    pub network: NetworkName,
    pub ip: Ipv4Addr,
    /// Absent if the gateway or the device has no IPv6.
    pub ip6: Option<Ipv6Addr>,
    pub dns: Ipv4Addr,
    /// The cluster's address ranges.
    pub ranges: Vec<IpNet>,
    /// For an outside target, its addresses. For a LAN, the gateway's addresses in it.
    pub addresses: Vec<IpAddr>,
    /// For a device, the gateway's key.
    pub gateway_key: Option<PublicKey>,
    /// For a device, the gateway's name or address, with the port.
    pub gateway: Option<String>,
    /// For an outside target, its other gateways.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_gateways: Vec<Label>,
    pub warnings: Vec<String>,
}

/// Reason why a text is no [`OutsideTarget`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    #[error(
        "a target is one machine; attach each server of the subnet, or let its clients in with \
         --lan"
    )]
    Subnet,
    #[error("{0} is no name of an outside machine")]
    ReservedName(Domain),
    #[error(
        "use an address or a full DNS name without a port, such as 192.168.1.5 or db.example.com"
    )]
    Malformed,
}

/// Error for a text that is no [`PublicKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a WireGuard key has 44 characters and ends with =")]
pub struct KeyError;

impl TargetState {
    /// Most bytes that the report needs in a record.
    pub const MAX_SIZE: usize = 220;
}

impl FromStr for OutsideTarget {
    type Err = TargetError;

    fn from_str(text: &str) -> Result<Self, TargetError> {
        let text = text.trim();
        if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(Self::Address(ip.to_canonical()));
        }
        if text.parse::<IpNet>().is_ok() {
            return Err(TargetError::Subnet);
        }

        let name = Domain::of_query(text).ok_or(TargetError::Malformed)?;
        // A top-level domain is never a number, so that is a mistyped address.
        let top_level = name.as_str().rsplit('.').next().unwrap_or_default();
        if top_level.parse::<u64>().is_ok() {
            return Err(TargetError::Malformed);
        }

        let mut reserved = RESERVED_ZONES.iter();
        if reserved.any(|zone| name.as_str().ends_with(zone)) && !is_in_home_zone(&name) {
            return Err(TargetError::ReservedName(name));
        }
        Ok(Self::Name(name))
    }
}

/// Whether the name is in `home.arpa`.
fn is_in_home_zone(name: &Domain) -> bool {
    name.as_str().ends_with(HOME_ZONE)
}

impl fmt::Display for OutsideTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(ip) => ip.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

impl TryFrom<String> for OutsideTarget {
    type Error = TargetError;

    fn try_from(text: String) -> Result<Self, TargetError> {
        text.parse()
    }
}

impl From<OutsideTarget> for String {
    fn from(target: OutsideTarget) -> Self {
        target.to_string()
    }
}

impl FromStr for PublicKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let bytes = BASE64
            .decode(text.trim().as_bytes())
            .map_err(|_| KeyError)?;
        bytes.try_into().map(Self).map_err(|_| KeyError)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64.encode(&self.0))
    }
}

impl TryFrom<String> for PublicKey {
    type Error = KeyError;

    fn try_from(text: String) -> Result<Self, KeyError> {
        text.parse()
    }
}

impl From<PublicKey> for String {
    fn from(key: PublicKey) -> Self {
        key.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn targets_are_read_as_people_type_them() {
        for (typed, read) in [
            (" DB.Example.com.\r\n", "db.example.com"),
            ("nas.home.arpa", "nas.home.arpa"),
            ("[2001:db8::1]", "2001:db8::1"),
            ("::ffff:127.0.0.1", "127.0.0.1"),
        ] {
            assert_eq!(typed.parse::<OutsideTarget>().unwrap().to_string(), read);
        }
        for typed in [
            "",
            "nas",
            "*.example.com",
            "db.example.com:5432",
            "https://example.com",
            "10.0.0.256",
            "10.0.0.0/8",
            "a.weft.internal",
            "5.1.168.192.in-addr.arpa",
        ] {
            assert!(typed.parse::<OutsideTarget>().is_err(), "{typed}");
        }
    }

    proptest! {
        #[test]
        fn an_accepted_target_is_read_back_from_its_label(
            text in r"[a-cA1-3.:_*/\[\] é-]{0,12}",
        ) {
            if let Ok(target) = text.parse::<OutsideTarget>() {
                prop_assert_eq!(target.to_string().parse(), Ok(target));
            }
        }
    }
}
