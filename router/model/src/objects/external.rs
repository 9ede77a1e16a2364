//! External endpoints: machines that run no weft, and join through one host, their gateway.
//!
//! Each is stored as a container with one of three labels, which every version keeps. The record is
//! its only state.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use data_encoding::BASE64;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Domain, Endpoint, Labels};
use crate::{EndpointId, Label, NetworkName};

const OUTSIDE_LABEL: &str = "weft.outside";
const LAN_LABEL: &str = "weft.lan";
const WIREGUARD_LABEL: &str = "weft.wireguard";
const ADDRESSES_LABEL: &str = "weft.outside.addresses";
const PROBE_LABEL: &str = "weft.outside.probe";
const FAILURE_LABEL: &str = "weft.outside.failure";
/// Labels that only `weft attach` and the gateway may set.
pub const EXTERNAL_LABELS: [&str; 6] = [
    OUTSIDE_LABEL,
    LAN_LABEL,
    WIREGUARD_LABEL,
    ADDRESSES_LABEL,
    PROBE_LABEL,
    FAILURE_LABEL,
];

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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
}

/// Request to attach an external endpoint. Repeating it changes nothing.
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
}

/// Answer to [`ExternalRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalAttached {
    pub id: EndpointId,
    pub names: Vec<Label>,
    pub network: NetworkName,
    pub ip: Ipv4Addr,
    /// Absent if the gateway has no IPv6.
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
    pub warnings: Vec<String>,
}

fn join(items: &[impl ToString]) -> String {
    Vec::from_iter(items.iter().map(ToString::to_string)).join(",")
}

fn split<T: FromStr>(label: Option<&String>) -> Vec<T> {
    label
        .into_iter()
        .flat_map(|text| text.split(','))
        .filter_map(|item| item.parse().ok())
        .collect()
}

impl External {
    pub fn label(&self) -> (String, String) {
        let (key, value) = match self {
            Self::Outside(target) => (OUTSIDE_LABEL, target.to_string()),
            Self::Lan(subnets) => (LAN_LABEL, join(subnets)),
            Self::Wireguard(key) => (WIREGUARD_LABEL, key.to_string()),
        };
        (key.to_owned(), value)
    }
}

impl Endpoint {
    pub fn is_external(&self) -> bool {
        self.is_outside() || self.is_lan() || self.is_device()
    }

    pub fn is_outside(&self) -> bool {
        self.labels.contains_key(OUTSIDE_LABEL)
    }

    pub fn is_lan(&self) -> bool {
        self.labels.contains_key(LAN_LABEL)
    }

    pub fn is_device(&self) -> bool {
        self.labels.contains_key(WIREGUARD_LABEL)
    }

    /// Its kind in messages, unless it is a host.
    pub fn noun(&self) -> &'static str {
        match self {
            _ if self.is_outside() => "outside target",
            _ if self.is_lan() => "LAN",
            _ if self.is_device() => "WireGuard device",
            _ => "container",
        }
    }

    pub fn outside_target(&self) -> Option<OutsideTarget> {
        self.labels.get(OUTSIDE_LABEL)?.parse().ok()
    }

    /// The DNS name of an outside target.
    pub fn outside_name(&self) -> Option<Domain> {
        match self.outside_target()? {
            OutsideTarget::Name(name) => Some(name),
            OutsideTarget::Address(_) => None,
        }
    }

    /// Subnets of a LAN, without overlaps. Empty for other endpoints.
    pub fn subnets(&self) -> Vec<IpNet> {
        self.labels
            .get(LAN_LABEL)
            .map_or_else(Vec::new, |label| IpNet::aggregate(&split(Some(label))))
    }

    pub fn device_key(&self) -> Option<PublicKey> {
        self.labels.get(WIREGUARD_LABEL)?.parse().ok()
    }

    /// Whether both are the same outside target. An address does not show that, because two sites
    /// may use the same subnet.
    pub fn is_same_target(&self, other: &Self) -> bool {
        let shares_name = || match (self.outside_name(), other.outside_name()) {
            (None, None) => self.names.first() == other.names.first(),
            (own, other) => own == other,
        };
        self.is_outside() && other.is_outside() && self.network == other.network && shares_name()
    }
}

impl TargetState {
    /// Most bytes that the report needs in a record.
    pub const MAX_SIZE: usize = 220;

    pub fn of(endpoint: &Endpoint) -> Self {
        let probe = endpoint.labels.get(PROBE_LABEL);
        Self {
            addresses: split(endpoint.labels.get(ADDRESSES_LABEL)),
            probe: probe.map(|text| text.parse().map_or(Probe::Ping, Probe::Port)),
            failure: endpoint
                .labels
                .get(FAILURE_LABEL)
                .map(|why| super::health::plain(why)),
        }
    }

    pub fn write(&self, labels: &mut Labels) {
        let probe = self.probe.map(|probe| match probe {
            Probe::Port(port) => port.to_string(),
            Probe::Ping => "ping".to_owned(),
        });
        for (key, value) in [
            (
                ADDRESSES_LABEL,
                (!self.addresses.is_empty()).then(|| join(&self.addresses)),
            ),
            (PROBE_LABEL, probe),
            (
                FAILURE_LABEL,
                self.failure.as_deref().map(super::health::plain),
            ),
        ] {
            labels.remove(key);
            labels.extend(value.map(|value| (key.to_owned(), value)));
        }
    }
}

impl FromStr for OutsideTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(Self::Address(ip.to_canonical()));
        }
        if text.parse::<IpNet>().is_ok() {
            return Err("a target is one machine; attach each server of the subnet, or let its clients in with --lan".to_owned());
        }
        // A top-level domain is never a number, so that is a mistyped address.
        let is_name = |name: &Domain| {
            name.as_str()
                .rsplit('.')
                .next()
                .is_some_and(|last| last.parse::<u64>().is_err())
        };
        match Domain::of_query(text).filter(is_name) {
            Some(name) if [".weft.internal", ".localhost", ".arpa"].iter().any(|zone| name.as_str().ends_with(zone)) => {
                Err(format!("{name} is no name of an outside machine"))
            }
            Some(name) => Ok(Self::Name(name)),
            None => Err("use an address or a full DNS name without a port, such as 192.168.1.5 or db.example.com".to_owned()),
        }
    }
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
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<OutsideTarget> for String {
    fn from(target: OutsideTarget) -> Self {
        target.to_string()
    }
}

impl FromStr for PublicKey {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bytes = BASE64
            .decode(text.trim().as_bytes())
            .ok()
            .and_then(|bytes| bytes.try_into().ok());
        bytes
            .map(Self)
            .ok_or_else(|| "a WireGuard key has 44 characters and ends with =".to_owned())
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64.encode(&self.0))
    }
}

impl TryFrom<String> for PublicKey {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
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
    use crate::NodeId;

    #[test]
    fn targets_are_read_as_people_type_them() {
        for (typed, read) in [
            (" DB.Example.com.\r\n", "db.example.com"),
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
        ] {
            assert!(typed.parse::<OutsideTarget>().is_err(), "{typed}");
        }
    }

    #[test]
    fn stored_labels_keep_their_meaning() {
        let mut endpoint =
            Endpoint::new(EndpointId([0; 8]), NodeId([0; 32]), Ipv4Addr::UNSPECIFIED);
        let key = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
        endpoint.labels.extend(
            [
                ("weft.outside", "db.example.com"),
                ("weft.outside.addresses", "192.0.2.1,2001:db8::1"),
                ("weft.outside.probe", "5432"),
                ("weft.outside.failure", "no reply"),
                ("weft.lan", "192.168.1.0/24,fd00::/64"),
                ("weft.wireguard", key),
            ]
            .map(|(key, value)| (key.to_owned(), value.to_owned())),
        );
        let mut again = Labels::from([
            External::Outside(endpoint.outside_target().unwrap()).label(),
            External::Lan(endpoint.subnets()).label(),
            External::Wireguard(endpoint.device_key().unwrap()).label(),
        ]);
        TargetState::of(&endpoint).write(&mut again);
        assert_eq!(again, endpoint.labels);
    }

    proptest! {
        #[test]
        fn an_accepted_target_is_read_back_from_its_label(text in r"[a-cA1-3.:_*/\[\] é-]{0,12}") {
            if let Ok(target) = text.parse::<OutsideTarget>() {
                prop_assert_eq!(target.to_string().parse(), Ok(target));
            }
        }

        #[test]
        fn a_report_fits_its_room(v4: Ipv4Addr, v6: Ipv6Addr, why in ".{0,200}") {
            let mut labels = Labels::new();
            TargetState { addresses: vec![v4.into(), v6.into()], probe: Some(Probe::Port(u16::MAX)), failure: Some(why) }.write(&mut labels);
            prop_assert!(crate::objects::label_bytes(&labels) + 2 * labels.len() <= TargetState::MAX_SIZE);
        }
    }
}
