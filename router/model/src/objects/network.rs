//! Networks: aligned parts of the range. Containers in different networks reach each other only
//! through services.

use std::net::Ipv4Addr;

use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use super::{Birth, PolicyMode, Spelling};
use crate::{AddressPlan, Label, NetworkName, wire};

/// Request to create a network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetworkSpec {
    pub name: NetworkName,
    /// Prefix length; by default that of a 256th of the range.
    #[serde(default)]
    pub prefix_len: Option<u8>,
    /// Addresses of the network. Excludes `prefix_len`.
    #[serde(default)]
    pub subnet: Option<Ipv4Net>,
    /// No traffic enters or leaves the network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
    /// Whether its containers get each other's multicast and broadcast packets; yes if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub multicast: Option<bool>,
    /// A second name in Docker: `name` with underscores or capitals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub docker_name: Option<String>,
}

/// Request to enable or disable multicast in a network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MulticastSpec {
    pub network: NetworkName,
    pub multicast: bool,
}

/// Requested addresses of a new network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestedBlock {
    /// Any block with this prefix length.
    Size(u8),
    /// Exactly this block.
    Exact(Ipv4Net),
}

/// Why a request for a network is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    /// The request has both a size and a subnet.
    #[error("a network has a size or a subnet, not both")]
    SizeAndSubnet,
    #[error("docker_name can differ from name only by underscores and capitals")]
    DockerName,
    /// The subnet has host bits.
    #[error("{0} has host bits set; did you mean {trunc}?", trunc = .0.trunc())]
    HostBits(Ipv4Net),
    /// The subnet is outside of the cluster's range.
    #[error("{net} is not in this cluster's range, {range}")]
    OutOfRange { net: Ipv4Net, range: Ipv4Net },
    /// The size is not between a sixteenth and a 256th of the range.
    #[error("a network in the range {range} is a /{largest} to a /{smallest}, not a /{size}")]
    Size {
        range: Ipv4Net,
        /// Prefix length of the largest permitted network.
        largest: u8,
        /// Prefix length of the smallest permitted network.
        smallest: u8,
        /// Requested prefix length.
        size: u8,
    },
}

impl NetworkSpec {
    pub fn spelling(&self) -> Spelling {
        Spelling::of(self.docker_name.as_deref().unwrap_or_default())
    }

    /// Checks the request, and returns the addresses that it needs.
    pub fn block(&self, plan: &AddressPlan) -> Result<RequestedBlock, NetworkError> {
        let range = plan.range;
        if self.docker_name.is_some() && self.spelling().apply(&self.name) != self.docker_name {
            return Err(NetworkError::DockerName);
        }
        if self.prefix_len.is_some() && self.subnet.is_some() {
            return Err(NetworkError::SizeAndSubnet);
        }
        if let Some(net) = self.subnet {
            if net.trunc() != net {
                return Err(NetworkError::HostBits(net));
            }
            if !range.contains(&net) {
                return Err(NetworkError::OutOfRange { net, range });
            }
        }

        let sizes = plan.network_sizes();
        let given = self.prefix_len.or(self.subnet.map(|net| net.prefix_len()));
        let size = given.unwrap_or(*sizes.end());
        if !sizes.contains(&size) {
            return Err(NetworkError::Size {
                range,
                largest: *sizes.start(),
                smallest: *sizes.end(),
                size,
            });
        }

        Ok(self
            .subnet
            .map_or(RequestedBlock::Size(size), RequestedBlock::Exact))
    }
}

/// Name of the network that always exists.
pub fn default_network() -> NetworkName {
    Label::parse("default").expect("letters alone are a label")
}

/// Number of endpoints that a network can have: all addresses but the first and the last.
pub fn size_of(net: &Ipv4Net) -> u64 {
    (1u64 << (32 - net.prefix_len())).saturating_sub(2)
}

/// Whether a network needs a warning because few addresses are free: at most a fifth. After a
/// warning it takes slightly more free ones to end it, so that it doesn't toggle.
pub fn is_low(size: u64, free: u64, warned: bool) -> bool {
    let fifth = (size / 5).max(1);
    let threshold = if warned {
        (fifth + fifth.div_ceil(4)).min(size - 1)
    } else {
        fifth
    };
    free <= threshold
}

/// A network besides `default`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Network {
    pub name: NetworkName,
    /// Aligned block of the range.
    pub net: Ipv4Net,
}

/// Settings of a network besides its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetworkSettings {
    pub internal: bool,
    pub policy: PolicyMode,
    pub multicast: bool,
    pub spelling: Spelling,
}

impl Default for NetworkSettings {
    fn default() -> Self {
        Self {
            internal: false,
            policy: PolicyMode::Off,
            multicast: true,
            spelling: Default::default(),
        }
    }
}

/// Fields that the record of a network has no room for (kind 13). Only networks whose settings were
/// ever changed have this companion record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkExtras {
    pub name: NetworkName,
    /// Creation of the network. A later one of the same name has its own companion record. `None`
    /// for `default`, which has no record of its own.
    pub of: Option<Birth>,
    pub settings: NetworkSettings,
}

/// Fields of the record.
type StoredExtras = (NetworkName, Option<Birth>, bool, PolicyMode, bool);

impl NetworkExtras {
    pub(super) fn stored(&self) -> impl Serialize {
        let NetworkSettings {
            internal,
            policy,
            multicast,
            ..
        } = self.settings;
        (&self.name, self.of, internal, policy, multicast)
    }

    /// Returns the fields after those of 0.5.0. All versions that know this kind ignore them.
    pub(super) fn tail(&self) -> Vec<u8> {
        if self.settings.spelling == Spelling::default() {
            return Vec::new();
        }
        wire::encode(&self.settings.spelling)
    }

    pub(super) fn read(stored: StoredExtras, tail: &[u8]) -> Self {
        let (name, of, internal, policy, multicast) = stored;
        let settings = NetworkSettings {
            internal,
            policy,
            multicast,
            spelling: wire::decode_start(tail)
                .map(|(spelling, _)| spelling)
                .unwrap_or_default(),
        };
        Self { name, of, settings }
    }
}

/// Fields of the record as in [the first release](super).
type Stored = (NetworkName, Ipv4Net);

impl Network {
    pub(super) fn stored(&self) -> impl Serialize {
        (&self.name, &self.net)
    }

    pub(super) fn read(stored: Stored) -> Self {
        let (name, net) = stored;
        Self { name, net }
    }
}

/// A network as a node sees it. Containers in one network reach each other directly, and those in
/// other networks only through services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkView {
    pub name: NetworkName,
    pub net: Ipv4Net,
    /// Blocks of networks with the same name that were created during a split and lost the name.
    /// Their endpoints belong to this network, but new ones get no address there.
    pub also: Vec<Ipv4Net>,
    /// Number of endpoints that it can have.
    pub size: u64,
    /// Number of known addresses in use, including those of nodes that are down.
    pub used: u64,
    /// Number of addresses that this node can assign without requesting some from others.
    pub free_here: u64,
    /// Few addresses are free, by [`is_low`].
    pub low: bool,
    /// No traffic enters or leaves the network, except to the name server, between a container and
    /// its host, and what rules allow.
    #[serde(default)]
    pub internal: bool,
    #[serde(default)]
    pub policy: PolicyMode,
    /// Its containers get each other's multicast and broadcast packets. Earlier versions don't have
    /// this setting.
    #[serde(default = "enabled")]
    pub multicast: bool,
    /// A second name in Docker: `name` with underscores or capitals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub docker_name: Option<String>,
}

fn enabled() -> bool {
    true
}

impl NetworkView {
    /// A network without containers.
    pub fn new(name: NetworkName, net: Ipv4Net) -> Self {
        Self {
            name,
            net,
            also: Vec::new(),
            size: size_of(&net),
            used: 0,
            free_here: 0,
            low: false,
            internal: false,
            policy: PolicyMode::Off,
            multicast: true,
            docker_name: None,
        }
    }

    /// Whether traffic that enters or leaves the network needs a rule.
    pub fn is_closed(&self) -> bool {
        self.internal || self.enforces()
    }

    /// Whether all traffic of its containers needs a rule.
    pub fn enforces(&self) -> bool {
        self.policy == PolicyMode::Enforce
    }

    /// Whether some traffic of its containers needs a rule, or is recorded without one.
    pub fn has_policy(&self) -> bool {
        self.internal || self.policy != PolicyMode::Off
    }

    /// All blocks of the network.
    pub fn blocks(&self) -> impl Iterator<Item = Ipv4Net> {
        std::iter::once(self.net).chain(self.also.iter().copied())
    }

    pub fn contains(&self, ip: Ipv4Addr) -> bool {
        self.blocks().any(|block| block.contains(&ip))
    }
}

/// A row of `weft network ls`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkRow {
    #[serde(flatten)]
    pub network: NetworkView,
    pub net6: Ipv6Net,
    /// Number of live endpoints on all nodes.
    pub endpoints: usize,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterId;

    fn block(prefix_len: Option<u8>, subnet: Option<&str>) -> Result<RequestedBlock, NetworkError> {
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([7; 16])).unwrap();
        let spec = NetworkSpec {
            name: default_network(),
            prefix_len,
            subnet: subnet.map(|net| net.parse().unwrap()),
            internal: false,
            multicast: None,
            docker_name: None,
        };
        spec.block(&plan)
    }

    #[test]
    fn a_network_is_requested_by_size_or_by_subnet() {
        assert_eq!(block(None, None), Ok(RequestedBlock::Size(20)));
        assert_eq!(block(Some(16), None), Ok(RequestedBlock::Size(16)));
        let net = "10.40.0.0/18";
        let exact = RequestedBlock::Exact(net.parse().unwrap());
        assert_eq!(block(None, Some(net)), Ok(exact));
        for (size, subnet, text) in [
            (Some(18), Some(net), "not both"),
            (None, Some("10.40.0.1/18"), "did you mean 10.40.0.0/18?"),
            (None, Some("10.64.0.0/18"), "not in this cluster's range"),
            (Some(21), None, "is a /16 to a /20, not a /21"),
            (None, Some("10.40.0.0/14"), "is a /16 to a /20, not a /14"),
        ] {
            let error = block(size, subnet).unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
        }
    }

    #[test]
    fn a_warning_of_few_free_addresses_does_not_toggle() {
        let size = size_of(&"10.40.0.0/20".parse().unwrap());
        assert_eq!(size, 4094);
        assert!(is_low(size, 818, false) && !is_low(size, 819, false));
        assert!(is_low(size, 1023, true) && !is_low(size, 1024, true));
    }
}
