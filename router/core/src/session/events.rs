//! Configuration, events and state of [`super::Sessions`].

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

use super::handshake::{Capabilities, Refusal};
use super::transport::Transport;
use crate::crypto::Cipher;
use crate::secrets::Secrets;
use crate::vm::VmGeneration;
use weft_model::objects::Level;
use weft_model::path::Path;
use weft_model::repair::{Protection, RepairState};
use weft_model::underlay::UnderlayAddr;
use weft_model::wire::{ECHO_REPLY, ECHO_REQUEST, Message};
use weft_model::{ClusterId, Generation, NodeId, Now};

#[derive(Clone, Debug)]
pub struct SessionConfig {
    /// Datagrams of other clusters are dropped.
    pub cluster: ClusterId,
    /// Key of mac1. It only keeps outsiders from getting answers; the roster decides who is a
    /// member.
    pub secrets: Secrets,
    /// AEAD that this host computes fast.
    pub cipher: Cipher,
    /// Generation of this start.
    pub generation: Generation,
    /// Level that this node announces.
    pub level: Level,
    /// Relay datagrams of others.
    pub relay: bool,
    /// Leave a path that works for a clearly better one.
    pub detours: bool,
    /// Send and ask for parity on lossy links.
    pub repair: bool,
    /// Trusted underlay networks. Paths in them are preferred, and unencrypted VXLAN is permitted
    /// there.
    pub trusted_subnets: Vec<IpNet>,
    /// Offer ESP.
    pub esp: bool,
    /// Generation of the virtual machine.
    pub vm: VmGeneration,
}

/// Information from the roster that sessions need.
pub trait Trust {
    /// X25519 key that was admitted with a node.
    fn noise_key(&self, id: &NodeId) -> Option<[u8; 32]>;
    /// Whether the node is admitted and not revoked.
    fn is_member(&self, id: &NodeId) -> bool;
    /// Whether the node is a member with the right to relay.
    fn may_relay(&self, id: &NodeId) -> bool;
    /// Whether the cluster is too large for sessions between all members.
    fn is_large(&self) -> bool {
        false
    }
    /// Records that prove to a node without them how `me` was admitted.
    fn admit_chain(&self, me: &NodeId) -> Vec<u8>;
    /// Reads such records. Returns the node that they admit, if they are valid and it is a member
    /// now.
    fn learn_chain(&mut self, chain: &[u8]) -> Option<NodeId>;
    /// Notes a caller that has the cluster's secret, but has shown no valid admission.
    fn note_stranger(&mut self, _caller: &NodeId) {}
    /// Record that explains to a caller with this Noise key and chain why it is no member: its own
    /// removal, or that of the node that admitted it. `None` for unknown nodes.
    fn why_no_member(&self, caller: &NodeId, noise_key: &[u8; 32], chain: &[u8])
    -> Option<Vec<u8>>;
}

/// The decrypted content of a data datagram.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    /// A [`FrameKind`](weft_model::wire::FrameKind), or a kind that this version does not know.
    pub kind: u8,
    pub body: &'a [u8],
}

/// An effect for the caller to carry out, or a change of state.
#[derive(Debug)]
pub enum SessionEvent {
    /// Send this datagram.
    Send {
        to: UnderlayAddr,
        /// At most [`MAX_DATAGRAM`](weft_model::wire::MAX_DATAGRAM) bytes.
        datagram: Vec<u8>,
    },
    /// Send this datagram through a relay: pass it to [`super::Sessions::relay`].
    Relay {
        /// The relay.
        by: NodeId,
        /// Final recipient.
        to: NodeId,
        /// At most [`MAX_RELAYED`](weft_model::wire::MAX_RELAYED) bytes. Only probes that measure
        /// the path MTU may be longer.
        datagram: Vec<u8>,
    },
    /// A peer has proven its level in a handshake, whether or not that leads to a session.
    Announced {
        peer: NodeId,
        generation: Generation,
        level: Level,
    },
    /// A handshake was responded to, so datagrams for this transport may arrive. Decrypt them, but
    /// don't encrypt with it yet.
    Accepting {
        peer: NodeId,
        transport: Arc<Transport>,
    },
    /// Encrypt packets to this peer with this transport from now on. Also sent after each rekeying.
    Established {
        peer: NodeId,
        transport: Arc<Transport>,
        /// Generation of the peer, proven in the handshake.
        generation: Generation,
    },
    /// The session with this index has ended: drop its transport.
    Retired { local_index: u32 },
    /// Send packets for this peer along another path from now on.
    Path { peer: NodeId, path: Path },
    /// The path MTU to a peer changed: see [`SessionInfo::mtu`].
    Mtu { peer: NodeId },
    /// [`SessionInfo::transit`], [`SessionInfo::lasting_loss`] or the distance has changed.
    Quality { peer: NodeId },
    /// [`SessionInfo::protection`] or [`SessionInfo::needs_udp`] has changed.
    Repair { peer: NodeId },
    /// A peer reports the address at which it sees this host.
    SeenAt {
        peer: NodeId,
        /// Differs from the host's own address behind a NAT.
        addr: SocketAddr,
        path: Path,
        /// That is the path in use.
        is_current: bool,
    },
    /// A control message arrived.
    Frame { peer: NodeId, message: Message },
    /// A frame with inner packets was decrypted here, because it arrived before the carrier knew
    /// the session.
    Packet {
        peer: NodeId,
        /// See [`FrameKind`](weft_model::wire::FrameKind).
        kind: u8,
        body: Vec<u8>,
    },
    /// An authenticated datagram arrived, so the peer is alive.
    Heard { peer: NodeId },
    /// The round-trip time changed.
    Rtt {
        peer: NodeId,
        /// Smoothed.
        rtt: Duration,
    },
    /// A peer with traffic has not replied for more than half a second.
    Silent { peer: NodeId },
    /// [`SessionInfo::is_deaf`] has changed.
    Deaf { peer: NodeId },
    /// A silent peer replies again.
    Answering { peer: NodeId },
    /// The session ended, or could not be established. The next message or packet starts a new
    /// handshake.
    Lost { peer: NodeId },
    /// A handshake got no answer on the direct paths. `Sessions::introduce` then chooses relays.
    Unreached { peer: NodeId },
    /// A peer refused the handshake.
    Refused { peer: NodeId, refusal: Refusal },
    /// Two processes run with the same key and generation: a disk or a virtual machine was copied.
    CloneSuspected { peer: NodeId },
}

impl SessionEvent {
    /// The event that sends `datagram` to `peer` along `path`.
    pub(super) fn send(path: Path, peer: NodeId, datagram: Vec<u8>) -> Self {
        match path {
            Path::Direct(to) => SessionEvent::Send { to, datagram },
            Path::Relayed(by) => SessionEvent::Relay {
                by,
                to: peer,
                datagram,
            },
        }
    }
}

/// State of a link with a session.
#[derive(Clone, Debug)]
pub struct SessionInfo {
    pub peer: NodeId,
    pub path: Option<Path>,
    /// Path for the datagrams of other pairs. It differs from `path` during a detour.
    pub transit: Option<Path>,
    /// Loss in percent that neither another path nor repair avoids.
    pub lasting_loss: Option<u8>,
    pub protection: Option<Protection>,
    pub repair: RepairState,
    /// The repair is worth more than a carrier in the kernel.
    pub needs_udp: bool,
    /// Smoothed round-trip time.
    pub rtt: Option<Duration>,
    /// Largest inner packet that fits the path, in bytes; `None` until the kernel has reported its
    /// path MTU.
    pub mtu: Option<u16>,
    /// Largest IP packet that fits the path, in bytes.
    pub path_mtu: Option<u16>,
    /// When the current keys were agreed.
    pub established: Now,
    pub generation: Generation,
    pub capabilities: Capabilities,
    pub transport: Arc<Transport>,
    /// The peer owes a reply.
    pub silent: bool,
    /// The peer is heard, but has not replied for several seconds.
    pub is_deaf: bool,
}

impl SessionInfo {
    /// Age of the current keys.
    pub fn handshake_age(&self, now: Now) -> Duration {
        now.since(self.established)
    }
}

/// An echo request or reply inside the encryption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Request(u64),
    /// Contains the UDP source address of the request, unless it was relayed.
    Reply(u64, Option<SocketAddr>),
}

impl Probe {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let (flag, nonce, seen) = match self {
            Probe::Request(nonce) => (ECHO_REQUEST, nonce, None),
            Probe::Reply(nonce, seen) => (ECHO_REPLY, nonce, seen),
        };

        let mut bytes = vec![flag];
        bytes.extend_from_slice(&nonce.to_le_bytes());
        if let Some(addr) = seen {
            bytes.extend_from_slice(&addr.port().to_le_bytes());
            match addr.ip() {
                IpAddr::V4(ip) => bytes.extend_from_slice(&ip.octets()),
                IpAddr::V6(ip) => bytes.extend_from_slice(&ip.octets()),
            }
        }
        bytes
    }

    pub(super) fn parse(body: &[u8]) -> Option<Self> {
        let (flag, rest) = body.split_first()?;
        let (nonce, rest) = rest.split_first_chunk()?;
        let nonce = u64::from_le_bytes(*nonce);
        match *flag {
            ECHO_REQUEST => Some(Probe::Request(nonce)),
            ECHO_REPLY => Some(Probe::Reply(nonce, parse_address(rest))),
            _ => None,
        }
    }
}

/// Port and address, 6 bytes for IPv4 and 18 for IPv6. Other lengths carry no address.
fn parse_address(bytes: &[u8]) -> Option<SocketAddr> {
    let (port, ip) = bytes.split_first_chunk()?;
    let ip = match ip.len() {
        4 => IpAddr::from(<[u8; 4]>::try_from(ip).ok()?),
        16 => IpAddr::from(<[u8; 16]>::try_from(ip).ok()?),
        _ => return None,
    };
    Some(SocketAddr::new(ip, u16::from_le_bytes(*port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echoes_survive_encoding_and_ignore_padding() {
        let addr = |text: &str| Some(text.parse().unwrap());
        for probe in [
            Probe::Request(7),
            Probe::Reply(u64::MAX, None),
            Probe::Reply(1, addr("192.0.2.1:6783")),
            Probe::Reply(1, addr("[2001:db8::1]:1")),
        ] {
            assert_eq!(Probe::parse(&probe.to_bytes()), Some(probe));
        }
        let mut padded = Probe::Request(7).to_bytes();
        padded.resize(1400, 0);
        assert_eq!(Probe::parse(&padded), Some(Probe::Request(7)));
        assert_eq!(Probe::parse(&[]), None);
        assert_eq!(Probe::parse(&[2; 9]), None);
    }
}
