//! State of the carriers for one peer.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use super::esp::Keyring;
use super::nat::Nat;
use super::probing::Probing;
use super::{
    Devices, Ends, Esp, Facts, Holders, Message, Opening, Why, choose, ends, is_same_path,
};
use weft_model::carrier::{Carrier, EspState, Seal};
use weft_model::layout::{
    DEVICE_MTU, ESP_HEADERS, ESP_TAG, ESP_TRAILER, IPV6_MIN_MTU, UDP_HEADER, VXLAN_OVERHEAD,
    ip_header, vxlan_mac,
};
use weft_model::{Backoff, Now};

/// When to repeat an offer that the peer has not confirmed. The peer may not be ready yet, or not
/// list the subnet.
const REPEAT: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));
/// Shortest time between answers to a peer's probes. Any host on a trusted network can forge
/// probes.
const ANSWER_GAP: Duration = Duration::from_millis(20);
/// Number of a peer's probes that are remembered until it asks for them.
const MAX_ARRIVED_PROBES: usize = 4;

/// The last offer to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Offer {
    ends: Ends,
    spi: Option<u32>,
    confirmed: bool,
    knows: Option<u32>,
}

/// The next repetition of an unconfirmed offer.
#[derive(Clone, Copy, Debug)]
struct Repeat {
    at: Now,
    /// Time from the previous offer to `at`.
    wait: Duration,
}

/// A peer with a session.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) facts: Facts,
    pub(super) mac: [u8; 6],
    pub(super) ends: Result<Ends, Why>,
    /// Addresses from the peer's own offer.
    pub(super) offered: Option<Ends>,
    /// The peer knows this host's current offer.
    pub(super) confirmed: bool,
    /// The last offer to the peer.
    pub(super) offer: Option<Offer>,
    repeat: Option<Repeat>,
    pub(super) probing: Probing,
    pub(super) keys: Keyring,
    pub(super) nat: Nat,
    /// SPI with which the peer accepts packets.
    peer_spi: Option<u32>,
    /// Nonces of the peer's last probes, newest last.
    pub(super) arrived: Vec<u64>,
    /// When a probe was last answered.
    answered: Option<Now>,
}

impl Peer {
    pub(super) fn new(facts: Facts) -> Self {
        Self {
            mac: vxlan_mac(&facts.peer),
            ends: Err(Why::NoPath),
            offered: None,
            confirmed: false,
            offer: None,
            repeat: None,
            probing: Probing::default(),
            keys: Keyring::default(),
            nat: Nat::default(),
            peer_spi: None,
            arrived: Vec::new(),
            answered: None,
            facts,
        }
    }

    /// When the first of the peer's timers expires.
    pub(super) fn deadline(&self) -> Option<Now> {
        let timers = [
            self.repeat.map(|repeat| repeat.at),
            self.probing.due(),
            self.keys.deadline(),
            self.nat.due(),
        ];
        timers.into_iter().flatten().min()
    }

    fn is_sealed(&self) -> bool {
        self.ends.as_ref().is_ok_and(|ends| ends.seal == Seal::Esp)
    }

    pub(super) fn mtu(&self) -> u16 {
        let Ok(ends) = &self.ends else { return 0 };

        let path = self.facts.path_mtu.unwrap_or(0);
        let behind_ip = path.saturating_sub(ip_header(ends.theirs));
        let outer = match ends.seal {
            Seal::Esp if self.nat.is_between() => within_esp(behind_ip.saturating_sub(UDP_HEADER)),
            Seal::Esp => within_esp(behind_ip),
            Seal::Plain => behind_ip,
        };
        outer
            .saturating_sub(VXLAN_OVERHEAD)
            .min(u16::try_from(DEVICE_MTU).unwrap_or(u16::MAX))
    }

    /// The addresses for VXLAN, if both sides offer the same ones, and the kernel has all necessary
    /// keys.
    pub(super) fn agreed(&self, devices: &Devices) -> Option<Ends> {
        let ends = self.open(devices)?;
        let offered = self.offered?;

        let is_same = is_same_path(ends, offered, self.nat.is_between());
        let is_open = is_same && (ends.seal == Seal::Plain || self.is_keyed());
        is_open.then_some(ends)
    }

    /// The addresses between which this host accepts packets now.
    fn open(&self, devices: &Devices) -> Option<Ends> {
        let ends = *self.ends.as_ref().ok()?;
        devices.to(ends.theirs).is_ok().then_some(ends)
    }

    /// Whether the peer's path has this address.
    pub(super) fn is_at(&self, address: IpAddr) -> bool {
        let path = self.facts.path.map(|path| path.ip().to_canonical());
        path == Some(address)
    }

    fn is_keyed(&self) -> bool {
        self.keys.accepted_spi().is_some() && self.keys.can_encrypt()
    }

    pub(super) fn choice(&self, devices: &Devices, esp: &EspState) -> (Carrier, Why) {
        // The kernel can't split a packet of IPv6's minimum MTU, as the `udp` carrier does.
        if self.ends.is_ok() && self.mtu() < IPV6_MIN_MTU {
            return (Carrier::Udp, Why::SmallPath(self.mtu()));
        }

        let sealing = match esp.problem_with(self.facts.number) {
            Some(problem) => Err(Why::EspRefused(problem.to_owned())),
            None if self.is_keyed() => Ok(()),
            None => Err(Why::EspKeys),
        };
        let reaches = self.probing.reaches();
        let nat = self.nat.is_between();
        choose(devices, &self.ends, self.offered, nat, sealing, reaches)
    }

    /// Updates addresses and keys after a change of the peer's state.
    pub(super) fn update(&mut self, now: Now, trusted: &[IpNet], esp: &Esp, holders: &mut Holders) {
        let mut ends = ends(trusted, esp, &self.facts, self.offered);
        if let Ok(Ends { theirs, .. }) = ends {
            let is_claimed = holders.claim(theirs, self.facts.peer);
            if !is_claimed {
                ends = Err(Why::AddressTaken(theirs));
            }
        }

        if self.ends != ends {
            self.confirmed = false;
            self.nat.forget_port();
            self.reset_path();
        }
        self.ends = ends;

        self.compare_ends(now);
        self.offer_keys();
        if self.is_sealed()
            && let Some(spi) = self.peer_spi
        {
            self.keys.encrypt_with(spi);
        }
    }

    /// Stops using VXLAN between the current addresses.
    fn reset_path(&mut self) {
        self.probing = Probing::default();
        if self.is_sealed() {
            self.keys.retire();
        }
    }

    fn offer_keys(&mut self) {
        if self.is_sealed()
            && let Some(session) = &self.facts.keys
        {
            self.keys.offer(session);
        }
    }

    /// Compares the addresses that the peer sees with those that this host sees.
    fn compare_ends(&mut self, now: Now) {
        let (Ok(ends), Some(offered)) = (&self.ends, self.offered) else {
            return;
        };
        if ends.seal != Seal::Esp || offered.seal != Seal::Esp {
            return;
        }

        let is_nat_gone = self.nat.compare(now, offered == *ends);
        if is_nat_gone {
            self.reset_path();
        }
    }

    /// Detects a NAT if both sides have disagreed for long enough.
    pub(super) fn detect_nat(&mut self, now: Now) {
        let is_detected = self.nat.settle(now);
        if is_detected {
            self.reset_path();
            self.offer_keys();
        }
    }

    /// Handles the peer's offer, which may confirm this host's one.
    pub(super) fn on_open(&mut self, now: Now, opening: Opening<IpAddr>) {
        self.offered = Some(opening.ends());
        self.peer_spi = opening.spi;

        self.confirmed =
            opening.confirmed && self.offer.is_some_and(|offer| offer.spi == opening.knows);
        if self.confirmed
            && let Some(spi) = opening.knows
        {
            self.keys.on_confirmed(now, spi);
        }
    }

    /// Remembers a probe of the peer. Returns whether to answer it.
    pub(super) fn on_probe(&mut self, now: Now, nonce: u64) -> bool {
        if self.arrived.len() >= MAX_ARRIVED_PROBES {
            self.arrived.remove(0);
        }
        self.arrived.push(nonce);

        let is_flood = self.answered.is_some_and(|at| now.since(at) < ANSWER_GAP);
        if !is_flood {
            self.answered = Some(now);
        }
        !is_flood
    }

    /// Returns the offer to send to the peer, if it changed, or was not confirmed for a while.
    pub(super) fn next_offer(&mut self, now: Now, devices: &Devices) -> Option<Message> {
        let spi = if self.is_sealed() {
            self.keys.accepted_spi()
        } else {
            None
        };
        let open = self
            .open(devices)
            .filter(|open| open.seal == Seal::Plain || spi.is_some());
        let Some(ends) = open else {
            self.repeat = None;
            return self.offer.take().map(|_| Message::Shut);
        };

        if self.offer.is_some_and(|offer| offer.spi != spi) {
            // The peer has confirmed another SPI.
            self.confirmed = false;
        }
        if self.confirmed {
            self.repeat = None;
        }

        let offer = Offer {
            ends,
            spi,
            confirmed: self.offered.is_some(),
            knows: self.peer_spi,
        };
        let wait = if self.offer != Some(offer) {
            REPEAT.first
        } else if let Some(repeat) = self.repeat
            && repeat.at <= now
        {
            REPEAT.after(repeat.wait)
        } else {
            return None;
        };

        self.offer = Some(offer);
        self.repeat = (!self.confirmed).then(|| Repeat {
            at: now.plus(wait),
            wait,
        });
        Some(Message::open(Opening {
            yours: ends.theirs,
            mine: ends.mine,
            spi,
            confirmed: offer.confirmed,
            knows: offer.knows,
        }))
    }
}

/// Largest packet that becomes no longer than `room` bytes with ESP, both without the IP header.
/// ESP pads the encrypted part, trailer included, to a multiple of four (RFC 4303 §2.4).
fn within_esp(room: u16) -> u16 {
    let sealed = room.saturating_sub(ESP_HEADERS + ESP_TAG) & !3;
    sealed.saturating_sub(ESP_TRAILER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encrypted_packet_never_exceeds_the_path_mtu() {
        for room in 100..9100 {
            let padded = (within_esp(room) + ESP_TRAILER).next_multiple_of(4);
            let whole = ESP_HEADERS + padded + ESP_TAG;
            assert!(whole <= room && room - whole < 4, "{room} {whole}");
        }
    }
}
