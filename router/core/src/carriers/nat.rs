//! Detects a NAT between this host and a peer, and the port from which the peer's ESP packets come
//! through it.
//!
//! ESP has no ports, so a NAT can't assign its packets to a host. There ESP is sent inside UDP (RFC
//! 3948). Both sides detect the NAT from the same messages: each sees other addresses than the
//! other one.

use std::time::Duration;

use weft_model::Now;
use weft_model::layout::ESP_UDP_PORT;

/// How long both sides must disagree. While one of them moves, its messages may cross with the
/// other's.
const SETTLES: Duration = Duration::from_secs(2);

/// NAT between this host and one peer.
#[derive(Debug)]
pub(super) struct Nat {
    /// Since when both sides have seen different addresses.
    differs: Option<Now>,
    between: bool,
    port: u16,
}

impl Default for Nat {
    fn default() -> Self {
        Self {
            differs: None,
            between: false,
            port: ESP_UDP_PORT,
        }
    }
}

impl Nat {
    /// Handles the addresses that the peer sees. `same` says whether this host sees the same ones.
    /// Returns true if a NAT that was detected before is gone.
    pub(super) fn compare(&mut self, now: Now, same: bool) -> bool {
        if !same {
            self.differs.get_or_insert(now);
            return false;
        }
        self.differs = None;
        std::mem::take(&mut self.between)
    }

    /// Restarts the detection. A NAT that was already detected stays.
    pub(super) fn on_offer_withdrawn(&mut self) {
        self.differs = None;
    }

    /// Returns true if a NAT was detected just now.
    pub(super) fn settle(&mut self, now: Now) -> bool {
        let found = !self.between && self.due().is_some_and(|due| due <= now);
        self.between |= found;
        found
    }

    pub(super) fn is_between(&self) -> bool {
        self.between
    }

    /// When [`Self::settle`] detects a NAT.
    pub(super) fn due(&self) -> Option<Now> {
        if self.between {
            return None;
        }
        self.differs.map(|since| since.plus(SETTLES))
    }

    /// The peer's port for ESP, as this host sees it. It is the default until a packet came from
    /// another one.
    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn set_port(&mut self, port: u16) {
        self.port = port;
    }

    /// Resets the port, because the peer moved.
    pub(super) fn forget_port(&mut self) {
        self.port = ESP_UDP_PORT;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Now = Now(Duration::from_secs(100));

    #[test]
    fn messages_that_cross_while_a_host_moves_are_no_nat() {
        let mut nat = Nat::default();
        nat.compare(START, false);
        assert!(!nat.settle(START.plus(SETTLES / 2)));
        nat.compare(START.plus(SETTLES / 2), true);
        assert!(!nat.settle(START.plus(SETTLES * 2)) && nat.due().is_none());
    }

    #[test]
    fn lasting_disagreement_is_a_nat_until_both_agree() {
        let mut nat = Nat::default();
        nat.compare(START, false);
        nat.compare(START.plus(SETTLES / 2), false);
        assert_eq!(nat.due(), Some(START.plus(SETTLES)));
        assert!(nat.settle(START.plus(SETTLES)) && nat.is_between());
        assert!(!nat.settle(START.plus(SETTLES * 2)), "reported once");
        assert!(nat.compare(START.plus(SETTLES * 3), true));
        assert!(!nat.is_between());
    }
}
