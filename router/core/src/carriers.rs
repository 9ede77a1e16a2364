//! Selects the carrier for packets to each peer: `vxlan` if both hosts trust the network between
//! them, `esp` (VXLAN encrypted by the kernel) if both hosts support it and are configured for it,
//! and `udp` otherwise.
//!
//! ```text
//!           both addresses lie in this host's trusted subnets, or both do ESP
//!   closed -------------------------------------> open: accepts VXLAN from the peer, and offers it
//!     ^                                             |  the peer's offer has the same two addresses
//!     | session lost, other path, device down       v
//!     +----------------------------------------- probing <-------------+
//!                                                   | answered         | three lost in a row
//!                                                   v                  |
//!                                                in use ---------------+
//! ```
//!
//! All messages are sent inside the session. Only the probes use VXLAN. An unencrypted probe proves
//! only that the path works; its answer is encrypted. A probe counts as lost only if the peer
//! reports so inside the session. A daemon that restarts reports nothing, and its kernel still
//! forwards packets.
//!
//! INVARIANT: nothing is sent unencrypted to a peer unless it offered that in its current session,
//! for exactly the addresses that this host's configuration trusts. If only one side would, both
//! use ESP or `udp`.

mod devices;
mod esp;
mod messages;
mod nat;
mod peer;
mod probing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use crate::crypto::Random;
pub use devices::{DeviceDown, Devices};
pub use esp::{Esp, SessionKeys};
#[cfg(feature = "fuzz")]
pub(crate) use messages::reencode;
use messages::{Message, Opening};
use peer::Peer;
use probing::{Probing, Step};
use weft_model::carrier::{Carrier, EspPeer, EspState, Seal, VxlanPeer, VxlanView, Why};
use weft_model::layout::vxlan_mac;
use weft_model::wire;
use weft_model::{Generation, NodeId, Now, PeerNumber};

/// Length of an Ethernet header, in bytes.
const ETHERNET_HEADER: u16 = 14;
/// MTU above which an ESP key must be replaced earlier.
const LARGE_MTU: u16 = 2048;

/// State of a peer with a session, from the rest of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    pub peer: NodeId,
    /// Number that this host gave to the peer.
    pub number: PeerNumber,
    pub generation: Generation,
    /// The peer's handshake says that it lists trusted subnets, too.
    pub lists_subnets: bool,
    /// The peer's handshake says that it supports ESP.
    pub esp: bool,
    /// ESP keys of the current session.
    pub keys: Option<SessionKeys>,
    /// Underlay address of the peer.
    pub path: Option<SocketAddr>,
    /// Source address that the host uses towards the peer.
    pub source: Option<IpAddr>,
    /// Path MTU in bytes, outer headers included.
    pub path_mtu: Option<u16>,
    /// An earlier known peer has the same MAC address.
    pub mac_taken: bool,
    /// The link needs a repair, which only `udp` has.
    pub needs_udp: bool,
}

/// Addresses for VXLAN between two hosts, and its encryption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ends {
    /// Address of this host.
    pub mine: IpAddr,
    /// Address of the peer, of the same IP version.
    pub theirs: IpAddr,
    /// Unencrypted, or encrypted with ESP.
    pub seal: Seal,
}

/// Selects the addresses for VXLAN with a peer, and its encryption, or returns the reason against
/// it. Between trusted addresses packets are unencrypted, unless the peer offers only ESP.
/// `offered` is the peer's offer.
pub fn ends(
    trusted: &[IpNet],
    esp: &Esp,
    facts: &Facts,
    offered: Option<Ends>,
) -> Result<Ends, Why> {
    let plain = plain_ends(trusted, facts);
    let wants_esp = offered.is_some_and(|offered| offered.seal == Seal::Esp);
    match (plain, esp) {
        (Ok(_), Esp::Ready) if facts.esp && wants_esp => esp_ends(facts),
        (Err(_), Esp::Ready) if facts.esp => esp_ends(facts),
        (Err(_), Esp::Ready) => Err(Why::PeerLacksEsp),
        (Err(_), Esp::Lacking(problem)) => Err(Why::NoEsp(problem.clone())),
        (plain, _) => plain,
    }
}

fn esp_ends(facts: &Facts) -> Result<Ends, Why> {
    Ok(Ends {
        seal: Seal::Esp,
        ..pair(facts)?
    })
}

fn plain_ends(trusted: &[IpNet], facts: &Facts) -> Result<Ends, Why> {
    if trusted.is_empty() {
        return Err(Why::NoTrustedSubnet);
    }
    if !facts.lists_subnets {
        return Err(Why::PeerListsNone);
    }

    let ends = pair(facts)?;
    for ip in [ends.mine, ends.theirs] {
        let is_inside = trusted.iter().any(|net| net.contains(&ip));
        if !is_inside {
            return Err(Why::OutsideTrusted(ip));
        }
    }
    Ok(ends)
}

/// The addresses of both hosts, if VXLAN can be used between them.
fn pair(facts: &Facts) -> Result<Ends, Why> {
    if facts.mac_taken {
        return Err(Why::MacTaken);
    }
    if facts.needs_udp {
        return Err(Why::Repaired);
    }
    let (Some(path), Some(source), Some(_)) = (facts.path, facts.source, facts.path_mtu) else {
        return Err(Why::NoPath);
    };

    let theirs = path.ip().to_canonical();
    let mine = source.to_canonical();
    if theirs.is_ipv4() != mine.is_ipv4() {
        return Err(Why::NoPath);
    }
    if let Some(ip) = [theirs, mine].into_iter().find(is_link_local) {
        return Err(Why::LinkLocal(ip));
    }

    Ok(Ends {
        mine,
        theirs,
        seal: Seal::Plain,
    })
}

/// A link-local address is ambiguous without its interface (RFC 4007 §6).
fn is_link_local(ip: &IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

/// Whether both offers match: they have the same addresses, or a NAT between the hosts changes them
/// and both use ESP.
fn is_same_path(ends: Ends, offered: Ends, nat: bool) -> bool {
    offered == ends || (nat && ends.seal == Seal::Esp && offered.seal == Seal::Esp)
}

/// Selects the carrier for a peer, with the reason.
///
/// - `ends`: the result of [`ends`]
/// - `offered`: the peer's offer
/// - `nat`: whether there is a NAT between the hosts
/// - `sealing`: whether the kernel has the ESP keys, if they are needed
/// - `reaches`: whether probes arrive; `None` before the first one did
pub fn choose(
    devices: &Devices,
    ends: &Result<Ends, Why>,
    offered: Option<Ends>,
    nat: bool,
    sealing: Result<(), Why>,
    reaches: Option<bool>,
) -> (Carrier, Why) {
    let ends = match ends {
        Ok(ends) => *ends,
        Err(why) => return (Carrier::Udp, why.clone()),
    };

    if let Err(problem) = devices.to(ends.theirs) {
        return (Carrier::Udp, Why::Device(problem.to_string()));
    }
    match offered {
        None => return (Carrier::Udp, Why::PeerNotOpen),
        Some(offered) if !is_same_path(ends, offered, nat) => {
            return (Carrier::Udp, Why::OtherEnds);
        }
        Some(_) => {}
    }
    if let (Seal::Esp, Err(why)) = (ends.seal, sealing) {
        return (Carrier::Udp, why);
    }

    match reaches {
        Some(true) if ends.seal == Seal::Esp && nat => (Carrier::Esp, Why::BothSealThroughNat),
        Some(true) if ends.seal == Seal::Esp => (Carrier::Esp, Why::BothSeal),
        Some(true) => (Carrier::Vxlan, Why::BothTrust),
        Some(false) => (Carrier::Udp, Why::NoAnswer),
        None => (Carrier::Udp, Why::Trying),
    }
}

/// An effect of the carriers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// Send this to the peer inside the session.
    Send { to: NodeId, message: Message },
    /// Send a probe over VXLAN.
    Probe {
        host: IpAddr,
        to: [u8; 6],
        nonce: u64,
        length: u16,
    },
    /// The session with this peer needs new keys.
    Renew { peer: NodeId },
    /// The carrier or the offer of some peer changed.
    Changed,
}

/// The carrier that a peer's packets take.
pub(crate) struct Selected {
    pub(crate) carrier: Carrier,
    pub(crate) why: Why,
    /// Largest inner packet, in bytes; `None` for `udp`, whose MTU depends on the session.
    pub(crate) mtu: Option<u16>,
}

/// Assigns each address to one peer, because the kernel's ESP policies identify peers by address,
/// and several peers may be behind one NAT. A peer keeps its address as long as its path has it.
#[derive(Debug, Default)]
struct Holders(BTreeMap<IpAddr, NodeId>);

impl Holders {
    /// Returns false if the address belongs to another peer.
    fn claim(&mut self, address: IpAddr, peer: NodeId) -> bool {
        *self.0.entry(address).or_insert(peer) == peer
    }

    /// Releases addresses that their peers' paths don't have any more.
    fn retain(&mut self, is_on_path: impl Fn(IpAddr, &NodeId) -> bool) {
        self.0.retain(|address, peer| is_on_path(*address, peer));
    }
}

/// The carriers of all peers.
#[derive(Debug)]
pub(crate) struct Carriers {
    me: NodeId,
    trusted: Vec<IpNet>,
    esp: Esp,
    esp_state: EspState,
    devices: Devices,
    peers: BTreeMap<NodeId, Peer>,
    holders: Holders,
    random: Random,
    /// The last view that others were notified of.
    last_view: Option<VxlanView>,
    due: Option<Now>,
}

impl Carriers {
    pub(crate) fn new(me: NodeId, trusted: Vec<IpNet>, esp: Esp, random: Random) -> Self {
        Self {
            me,
            trusted,
            esp,
            esp_state: EspState::default(),
            devices: Devices::default(),
            peers: BTreeMap::new(),
            holders: Holders::default(),
            random,
            last_view: None,
            due: None,
        }
    }

    /// Whether this host uses VXLAN at all: it lists trusted subnets or supports ESP.
    pub(crate) fn is_on(&self) -> bool {
        !self.trusted.is_empty() || self.esp == Esp::Ready
    }

    /// State for the kernel.
    pub(crate) fn view(&self) -> Option<VxlanView> {
        self.is_on().then(|| VxlanView {
            mac: vxlan_mac(&self.me),
            peers: self.open_peers(),
            esp: self.esp_peers(),
        })
    }

    pub(crate) fn of(&self, peer: &NodeId) -> Selected {
        let Some(peer) = self.peers.get(peer) else {
            let why = match &self.esp {
                _ if self.is_on() => Why::NoPath,
                Esp::Lacking(problem) => Why::NoEsp(problem.clone()),
                _ => Why::NoTrustedSubnet,
            };
            return Selected {
                carrier: Carrier::Udp,
                why,
                mtu: None,
            };
        };

        let (carrier, why) = peer.choice(&self.devices, &self.esp_state);
        let mtu = (carrier != Carrier::Udp).then(|| peer.mtu());
        Selected { carrier, why, mtu }
    }

    fn open_peers(&self) -> Vec<VxlanPeer> {
        let open = self.peers.iter().filter_map(|(id, peer)| {
            let ends = peer.ends.as_ref().ok()?;
            Some(VxlanPeer {
                id: *id,
                number: peer.facts.number,
                mac: peer.mac,
                addr: ends.theirs,
                seal: ends.seal,
                carries: peer.choice(&self.devices, &self.esp_state).0 != Carrier::Udp,
                mtu: peer.mtu(),
            })
        });
        open.collect()
    }

    fn esp_peers(&self) -> Vec<EspPeer> {
        let sealed = self.peers.values().filter_map(|peer| {
            let ends = peer.ends.as_ref().ok()?;
            (ends.seal == Seal::Esp).then(|| EspPeer {
                number: peer.facts.number,
                mine: ends.mine,
                theirs: ends.theirs,
                udp: peer.nat.is_between().then(|| peer.nat.port()),
                inbound: peer.keys.inbound(),
                outbound: peer.keys.outbound(),
                large: peer.mtu() > LARGE_MTU,
            })
        });
        sealed.collect()
    }

    /// Sets the peers with a session.
    pub(crate) fn set_peers(&mut self, now: Now, peers: Vec<Facts>, out: &mut Vec<Event>) {
        let present: Vec<NodeId> = peers.iter().map(|facts| facts.peer).collect();
        self.peers.retain(|id, _| present.contains(id));

        for facts in peers {
            let peer = self
                .peers
                .entry(facts.peer)
                .or_insert_with(|| Peer::new(facts.clone()));
            if peer.facts.generation != facts.generation {
                *peer = Peer::new(facts.clone());
            }
            peer.facts = facts;
        }

        let known = &self.peers;
        self.holders
            .retain(|address, id| known.get(id).is_some_and(|peer| peer.is_at(address)));
        for peer in self.peers.values_mut() {
            peer.update(now, &self.trusted, &self.esp, &mut self.holders);
        }

        self.settle(now, out);
    }

    /// Sets the state of the carrier's devices.
    pub(crate) fn set_devices(&mut self, now: Now, devices: Devices, out: &mut Vec<Event>) {
        if self.devices != devices {
            self.devices = devices;
            self.settle(now, out);
        }
    }

    /// Sets the state of the ESP keys in the kernel.
    pub(crate) fn set_esp(&mut self, now: Now, state: EspState, out: &mut Vec<Event>) {
        if self.esp_state != state {
            for peer in self.peers.values_mut() {
                peer.keys.observe(peer.facts.number, &state);
            }
            self.esp_state = state;
            self.settle(now, out);
        }
    }

    /// Sets the port from which a peer's ESP packets in UDP come. A NAT chose it, and packets to
    /// the peer must go there.
    pub(crate) fn set_esp_port(
        &mut self,
        now: Now,
        number: PeerNumber,
        from: SocketAddr,
        out: &mut Vec<Event>,
    ) {
        let mut peers = self.peers.values_mut();
        let sender = peers.find(|peer| peer.facts.number == number && peer.is_at(from.ip()));
        if let Some(peer) = sender
            && peer.nat.port() != from.port()
        {
            peer.nat.set_port(from.port());
            self.settle(now, out);
        }
    }

    /// Handles a message from a peer's session.
    pub(crate) fn on_message(
        &mut self,
        now: Now,
        from: NodeId,
        message: &[u8],
        out: &mut Vec<Event>,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let Ok(message) = wire::decode(message) else {
            return;
        };

        match message {
            Message::Open(opening) => self.on_open(now, from, opening.any()),
            Message::Open6(opening) => self.on_open(now, from, opening.any()),
            Message::Shut => {
                peer.offered = None;
                peer.nat.on_offer_withdrawn();
            }
            Message::Sent(nonce) if peer.ends.is_ok() => {
                let message = if peer.arrived.contains(&nonce) {
                    Message::Came(nonce)
                } else {
                    Message::Missed(nonce)
                };
                out.push(Event::Send { to: from, message });
            }
            Message::Sent(_) => {}
            Message::Came(nonce) => peer.probing.on_came(now, nonce),
            Message::Missed(nonce) => peer.probing.on_missed(now, nonce),
        }

        self.settle(now, out);
    }

    /// The peer's own address in its offer.
    pub(crate) fn offered_address(&self, peer: &NodeId) -> Option<IpAddr> {
        Some(self.peers.get(peer)?.offered?.theirs)
    }

    fn on_open(&mut self, now: Now, from: NodeId, opening: Opening<IpAddr>) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };

        peer.on_open(now, opening);
        peer.update(now, &self.trusted, &self.esp, &mut self.holders);
        if !opening.confirmed {
            // Send this host's offer again, now with the confirmation.
            peer.offer = None;
        }
    }

    /// Handles a probe that arrived over VXLAN, allegedly from this MAC address.
    pub(crate) fn on_probe(&mut self, now: Now, from: [u8; 6], nonce: u64, out: &mut Vec<Event>) {
        let sender = self
            .peers
            .values_mut()
            .find(|peer| peer.mac == from && peer.ends.is_ok());
        let Some(peer) = sender else { return };

        let should_answer = peer.on_probe(now, nonce);
        if should_answer {
            out.push(Event::Send {
                to: peer.facts.peer,
                message: Message::Came(nonce),
            });
        }
    }

    pub(crate) fn expire(&mut self, now: Now, out: &mut Vec<Event>) {
        if self.due.is_some_and(|due| due <= now) {
            self.settle(now, out);
        }
    }

    /// When to call `expire` next.
    pub(crate) fn deadline(&self) -> Option<Now> {
        self.due
    }

    /// Sends everything that is due, and reports changes of the view.
    fn settle(&mut self, now: Now, out: &mut Vec<Event>) {
        let peer_count = self.peers.len();
        for (id, peer) in &mut self.peers {
            peer.detect_nat(now);
            if let Some(message) = peer.next_offer(now, &self.devices) {
                out.push(Event::Send { to: *id, message });
            }
            let needs_keys = peer.keys.step(now);
            if needs_keys {
                out.push(Event::Renew { peer: *id });
            }

            let Some(ends) = peer.agreed(&self.devices) else {
                peer.probing = Probing::default();
                continue;
            };
            match peer.probing.step(now, peer_count, &mut self.random) {
                Some(Step::Probe { nonce, full_size }) => {
                    // Probes are as long as the largest packet until the carrier is in use.
                    let length = ETHERNET_HEADER + if full_size { peer.mtu() } else { 0 };
                    out.push(Event::Probe {
                        host: ends.theirs,
                        to: peer.mac,
                        nonce,
                        length,
                    });
                }
                Some(Step::AskPeer(nonce)) => {
                    out.push(Event::Send {
                        to: *id,
                        message: Message::Sent(nonce),
                    });
                }
                None => {}
            }
        }

        let view = self.view();
        if view != self.last_view {
            self.last_view = view;
            out.push(Event::Changed);
        }

        self.due = self.peers.values().filter_map(Peer::deadline).min();
    }
}
