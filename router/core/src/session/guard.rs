//! Checks handshakes before they are copied, queued or counted for their sender. A datagram from
//! outside the cluster costs the receiving thread one MAC, and the rest of the node nothing.

use super::cookie::{Keyring, MacKeys};
use super::join;
use crate::former::Former;
use crate::secrets::Secrets;
use crate::token::secret_of;
use weft_model::Secret;
use weft_model::wire::{DatagramType, MAX_DATAGRAM};

/// Recognises handshakes of senders that have the cluster's secret or a token, by mac1. Who the
/// sender is, and whether the handshake is new, is checked later.
#[derive(Debug)]
pub struct Guard {
    secrets: Secrets,
    /// Secrets of former clusters that had only this node. Their tokens are still valid here.
    former: Vec<Secret<32>>,
    macs: Keyring,
}

impl Guard {
    pub fn new(secrets: Secrets) -> Self {
        Self {
            former: Vec::new(),
            macs: Keyring::new(&secrets),
            secrets,
        }
    }

    /// Adds the secrets of former clusters.
    pub(crate) fn with_former(mut self, former: &[Former]) -> Self {
        self.former = former.iter().map(Former::secret).collect();
        self
    }

    /// The same with other secrets of the current cluster.
    pub(crate) fn with_secrets(&self, secrets: Secrets) -> Self {
        Self {
            former: self.former.clone(),
            ..Self::new(secrets)
        }
    }

    /// Whether the sender of a handshake or cookie has a valid secret. Computes one MAC per secret;
    /// for a join-init also three hashes, because its key is derived from the token in it.
    pub fn knows(&self, datagram: &[u8]) -> bool {
        if datagram.len() > MAX_DATAGRAM {
            return false;
        }

        match DatagramType::of(datagram) {
            Some(DatagramType::Init | DatagramType::Response) => self.macs.check(datagram).is_ok(),
            Some(DatagramType::Cookie) => {
                let mut keys = self.macs.all();
                keys.any(|keys| keys.check_cookie(datagram).is_some())
            }
            Some(DatagramType::JoinInit) => {
                join::split_init(datagram).is_some_and(|(signed, _)| {
                    let mut secrets = self.secrets.all().chain(&self.former);
                    secrets.any(|secret| {
                        let macs = MacKeys::new(&secret_of(secret, signed));
                        macs.check(datagram).is_ok()
                    })
                })
            }
            // A member never uses a token itself, and encrypted frames are recognised by their
            // session.
            Some(DatagramType::JoinResponse | DatagramType::Data) | None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn datagram(kind: DatagramType, secret: &Secret<32>) -> Vec<u8> {
        let signed = [7; 100];
        let mut datagram = kind.head().to_vec();
        datagram.extend([1, 2, 3, 4]);
        let secret = match kind {
            DatagramType::JoinInit => {
                datagram.extend([100, 0]);
                datagram.extend(signed);
                secret_of(secret, &signed)
            }
            _ => secret.clone(),
        };
        datagram.extend([9; 120]);
        MacKeys::new(&secret).finish(&mut datagram, None);
        datagram
    }

    #[test]
    fn only_senders_with_the_secret_pass() {
        let (ours, theirs) = (Secret::new([1; 32]), Secret::new([2; 32]));
        let guard = Guard::new(ours.clone().into());
        for kind in [
            DatagramType::Init,
            DatagramType::Response,
            DatagramType::JoinInit,
        ] {
            assert!(guard.knows(&datagram(kind, &ours)), "{kind:?}");
            assert!(!guard.knows(&datagram(kind, &theirs)), "{kind:?}");
            let valid = datagram(kind, &ours);
            for len in 0..valid.len() {
                assert!(!guard.knows(&valid[..len]), "{kind:?} {len}");
            }
            // mac2 belongs to the cookie, and is not checked here.
            for at in 0..valid.len() - 16 {
                let mut bent = valid.clone();
                bent[at] ^= 1;
                assert!(!guard.knows(&bent), "{kind:?} {at}");
            }
        }
        for kind in [DatagramType::JoinResponse, DatagramType::Data] {
            assert!(!guard.knows(&datagram(kind, &ours)), "{kind:?}");
        }
    }
}
