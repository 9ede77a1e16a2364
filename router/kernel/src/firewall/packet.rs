//! The known properties of a packet, as rules read them.

use std::net::IpAddr;

use weft_model::Proto;
use weft_model::layout::{HOST_VETH, LOOP_VETH};

use super::needs::Device;
use super::ranges::bytes_of;
use super::{Field, padded_name};

/// Bits of `NF_CT_STATE_BIT`, and `XT_CONNTRACK_STATE_DNAT`.
pub(super) const STATE_ESTABLISHED: u32 = 2;
pub(super) const STATE_NEW: u32 = 8;
pub(super) const STATE_UNTRACKED: u32 = 64;
pub(super) const STATE_DNAT: u32 = 128;
/// `XT_CONNTRACK_STATE_UNTRACKED`.
pub(super) const IPTABLES_UNTRACKED: u32 = 256;
/// `IPS_DST_NAT` of linux/netfilter/nf_conntrack_common.h.
pub(crate) const STATUS_DNAT: u32 = 0x20;
pub(crate) const SYN: u8 = 2;
/// `RTN_LOCAL` of linux/rtnetlink.h.
pub(crate) const TYPE_LOCAL: u32 = 2;
/// Stands for the devices that no rule names. The kernel refuses it as a name.
pub(super) const OTHER_DEVICE: &str = "/";

/// The first packet of a connection, or a reply to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Packet {
    pub(crate) from: Option<String>,
    pub(crate) from_index: Option<u32>,
    pub(crate) to: Option<String>,
    pub(crate) is_v6: bool,
    pub(crate) destination: Option<IpAddr>,
    /// Transport protocol and destination port.
    pub(crate) port: Option<(u8, u16)>,
    /// A second destination port. Rules that name it match, too.
    pub(crate) alias: Option<u16>,
    /// Destination port before the translation.
    pub(crate) original_port: Option<u16>,
    /// Whether the packet was translated (DNAT), as for published ports.
    pub(crate) is_translated: bool,
    pub(crate) is_reply: bool,
    /// Whether the destination is known to be an address of the host.
    pub(crate) is_local: bool,
    /// Whether the packet bypasses connection tracking.
    pub(crate) is_untracked: bool,
}

impl Packet {
    /// Returns a packet that the host forwards to the cluster.
    pub(super) fn to_cluster(from: Option<&str>, is_v6: bool) -> Self {
        Self {
            from: from.map(str::to_owned),
            to: Some(HOST_VETH.to_owned()),
            is_v6,
            ..Self::default()
        }
    }

    /// Returns a packet to a port of the host. `from`: `None` for an unknown device.
    pub(super) fn to_host(from: Option<&Device>, proto: Proto, port: u16) -> Self {
        Self {
            from: from.map(|device| device.name.clone()),
            from_index: from.map(|device| device.index),
            port: Some((proto.number(), port)),
            original_port: Some(port),
            is_local: true,
            ..Self::default()
        }
    }

    /// Returns the copy of a client's first packet, which the host sends to itself.
    pub(super) fn copy(is_v6: bool) -> Self {
        Self {
            to: Some(LOOP_VETH.to_owned()),
            is_v6,
            is_untracked: true,
            ..Self::default()
        }
    }

    /// Replaces a part of the IP header by its meaning in this packet's IP version.
    pub(super) fn resolve(&self, field: Field) -> Field {
        let Field::Header { offset, length } = field else {
            return field;
        };
        match (self.is_v6, offset, length) {
            (false, 9, 1) | (true, 6, 1) => Field::Protocol,
            (false, 12, ..=4) | (true, 8, ..=16) => Field::Source,
            (false, 16, ..=4) | (true, 24, ..=16) => Field::Destination,
            _ => Field::Unknown,
        }
    }

    pub(super) fn value(&self, field: Field) -> Option<Vec<u8>> {
        let word = |value: u32| value.to_ne_bytes().to_vec();
        let if_translated = |bit| if self.is_translated { bit } else { 0 };
        let state = if self.is_reply {
            STATE_ESTABLISHED
        } else if self.is_untracked {
            STATE_UNTRACKED
        } else {
            STATE_NEW
        };

        match field {
            Field::In => self.from.as_deref().map(padded_name),
            Field::InIndex => self.from_index.map(word),
            Field::Out => self.to.as_deref().map(padded_name),
            Field::Version => Some(vec![if self.is_v6 { 10 } else { 2 }]),
            Field::Destination => self.destination.map(bytes_of),
            Field::DestinationType => self.is_local.then(|| word(TYPE_LOCAL)),
            Field::Protocol => self.port.map(|(protocol, _)| vec![protocol]),
            Field::Port => self.port.map(|(_, port)| port.to_be_bytes().to_vec()),
            Field::OriginalPort => self.original_port.map(|port| port.to_be_bytes().to_vec()),
            Field::TcpFlags => (!self.is_reply).then(|| vec![SYN]),
            Field::State => Some(word(state)),
            Field::IptablesState if self.is_untracked => Some(word(IPTABLES_UNTRACKED)),
            Field::IptablesState => Some(word(state | if_translated(STATE_DNAT))),
            Field::Status => Some(word(if_translated(STATUS_DNAT))),
            Field::Direction => Some(vec![self.is_reply.into()]),
            Field::Source | Field::Header { .. } | Field::Unknown => None,
        }
    }
}
