//! Carriers, which take packets to peers: the kernel's state for them, and the reason for the
//! choice of one.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::layout::IPV6_MIN_MTU;
use crate::{NodeId, PeerNumber, Secret};

/// How packets reach a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Carrier {
    /// Encrypted datagrams over UDP.
    Udp,
    /// VXLAN in the kernel without encryption, between hosts that both trust the network between
    /// them.
    Vxlan,
    /// VXLAN with ESP in the kernel, between hosts that are both configured for it.
    Esp,
}

/// Encryption of VXLAN between two hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seal {
    Plain,
    Esp,
}

/// An ESP key in the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EspSa {
    /// Security parameters index. It is the session's index at the receiver.
    pub spi: u32,
    /// AES-256-GCM key followed by the salt.
    pub key: Secret<36>,
}

/// ESP state for one peer, to be installed in the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EspPeer {
    /// Number that this host gave to the peer.
    pub number: PeerNumber,
    /// Address of this host.
    pub mine: IpAddr,
    /// Address of the peer, of the same IP version.
    pub theirs: IpAddr,
    /// With a NAT between the hosts, ESP is sent inside UDP: the peer's port for that, as this host
    /// sees it.
    pub udp: Option<u16>,
    /// Keys for received packets.
    pub inbound: Vec<EspSa>,
    /// Keys for sent packets. The first one is used as soon as it is installed, and the following
    /// ones until then.
    pub outbound: Vec<EspSa>,
    /// Packets are longer than 2 KiB, so keys must be replaced earlier.
    pub large: bool,
}

/// Identifies a security association.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SaId {
    pub peer: PeerNumber,
    /// For sent packets.
    pub outbound: bool,
    pub spi: u32,
}

/// State of the ESP keys in the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EspState {
    /// Keys that are installed, together with their policies.
    pub installed: BTreeSet<SaId>,
    /// Keys that another program has removed, or that have reached their limit.
    pub lost: BTreeSet<SaId>,
    /// Keys that must be replaced soon.
    pub near_limit: BTreeSet<SaId>,
    /// Peers for which the kernel returned an error, with its text.
    pub problem: Vec<(PeerNumber, String)>,
}

impl EspState {
    pub fn problem_with(&self, peer: PeerNumber) -> Option<&str> {
        let found = self.problem.iter().find(|(number, _)| *number == peer);
        found.map(|(_, text)| text.as_str())
    }
}

/// A peer from which this host accepts VXLAN packets, because both agreed on that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VxlanPeer {
    pub id: NodeId,
    /// Number that this host gave to the peer.
    pub number: PeerNumber,
    /// MAC address of the peer on the carrier.
    pub mac: [u8; 6],
    /// Underlay address. The carrier has one device per IP version.
    pub addr: IpAddr,
    pub seal: Seal,
    /// Packets to the peer use VXLAN as well. Otherwise they use `udp`.
    pub carries: bool,
    /// Largest inner packet in bytes.
    pub mtu: u16,
}

/// State of the `vxlan` carrier, on a host that has trusted subnets or supports ESP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VxlanView {
    /// MAC address of this host on the carrier.
    pub mac: [u8; 6],
    /// Peers in the order of their ids. Their MAC addresses differ.
    pub peers: Vec<VxlanPeer>,
    /// ESP state of the peers that use it, in the same order.
    pub esp: Vec<EspPeer>,
}

/// Reason for the choice of a carrier. All but the first three select `udp`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Why {
    /// `vxlan`: both hosts trust the network between them.
    BothTrust,
    /// `esp`: both hosts are configured for it.
    BothSeal,
    /// `esp` inside UDP, because there is a NAT.
    BothSealThroughNat,
    /// There is no session or no address yet.
    NoPath,
    /// This host lists no trusted subnets.
    NoTrustedSubnet,
    /// The peer lists no trusted subnets.
    PeerListsNone,
    /// One of the addresses is link-local (fe80::/10).
    LinkLocal(IpAddr),
    /// One of the addresses is in no trusted subnet of this host.
    OutsideTrusted(IpAddr),
    /// An earlier known node has the same MAC address.
    MacTaken,
    /// Another peer uses the same address, and has the kernel's policies for it: both are behind
    /// one NAT.
    AddressTaken(IpAddr),
    /// Inner packets would be smaller than the 1,280 bytes that IPv6 requires (RFC 8200 §5). The
    /// value is their size.
    SmallPath(u16),
    /// The peer has not offered to accept VXLAN from this host.
    PeerNotOpen,
    /// The peer offers other addresses than this host sees.
    OtherEnds,
    /// This host's kernel doesn't support ESP, for this reason.
    NoEsp(String),
    /// The peer doesn't support ESP.
    PeerLacksEsp,
    /// The kernel refused keys or a policy, with this error.
    EspRefused(String),
    /// The kernel has no usable ESP keys, so new ones are being agreed.
    EspKeys,
    /// The device is not up, for this reason.
    Device(String),
    /// No probe was answered yet.
    Trying,
    /// Probes don't reach the peer.
    NoAnswer,
    /// The link loses packets, and only `udp` can repair that.
    Repaired,
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Why::BothTrust => write!(
                f,
                "not encrypted, because both hosts list the network between them as trusted"
            ),
            Why::BothSeal => write!(
                f,
                "encrypted by the kernel (ESP), because both hosts are configured for it"
            ),
            Why::BothSealThroughNat => write!(
                f,
                "encrypted by the kernel (ESP inside UDP, because of a NAT), because both hosts \
                 are configured for it"
            ),
            Why::Repaired => write!(f, "the link loses packets, and only udp can repair that"),
            Why::NoPath => write!(f, "no session yet"),
            Why::NoTrustedSubnet => write!(f, "this host lists no trusted subnet"),
            Why::PeerListsNone => write!(f, "the peer lists no trusted subnet"),
            Why::LinkLocal(ip) => write!(f, "{ip} is a link-local address, which VXLAN can't use"),
            Why::OutsideTrusted(ip) => write!(f, "{ip} is in no trusted subnet of this host"),
            Why::MacTaken => write!(f, "another node has the same MAC on VXLAN"),
            Why::AddressTaken(ip) => write!(
                f,
                "another peer has the same address {ip} (are both behind one NAT?)"
            ),
            Why::SmallPath(bytes) => write!(
                f,
                "the path MTU is too small for VXLAN: it leaves {bytes} bytes, and IPv6 needs \
                 {IPV6_MIN_MTU}"
            ),
            Why::PeerNotOpen => {
                write!(f, "the peer does not accept VXLAN from this host")
            }
            Why::OtherEnds => {
                write!(
                    f,
                    "each host sees other addresses than its peer (is there a NAT?)"
                )
            }
            Why::NoEsp(problem) => write!(f, "this host's kernel does not support ESP: {problem}"),
            Why::PeerLacksEsp => write!(f, "the peer does not use ESP"),
            Why::EspRefused(problem) => write!(f, "the kernel refuses ESP: {problem}"),
            Why::EspKeys => write!(f, "the hosts are agreeing on new ESP keys"),
            Why::Device(problem) => write!(f, "VXLAN is not up on this host: {problem}"),
            Why::Trying => write!(f, "checking whether VXLAN works"),
            Why::NoAnswer => write!(
                f,
                "VXLAN packets do not arrive; is UDP port 6784 blocked? (for ESP: protocol 50, or \
                 UDP port 6785 behind a NAT)"
            ),
        }
    }
}
