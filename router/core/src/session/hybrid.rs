//! The post-quantum part of the handshake between members: an ML-KEM-768 key exchange beside the
//! one with X25519. The session's keys depend on both, so they are secret as long as one of the two
//! is unbroken.
//!
//! A public key or ciphertext does not fit a datagram with a Noise message. So each side sends a
//! second datagram right after the first, its *key share*:
//!
//! ```text
//! A                                                  B
//! | init {..., id of the share, rest of the public key} |
//! | key share: most of an ML-KEM public key             |
//! |---------------------------------------------------->| needs both
//! |                       response {..., id of the share} |
//! |                         key share: the ciphertext   |
//! |<----------------------------------------------------| needs both
//! ```
//!
//! INVARIANT: a share counts only if an encrypted Noise message names it by its hash, and without
//! the share there is no session. So an attacker who drops or replaces shares prevents a session,
//! but does not get a weaker one.
//!
//! A key share looks like a response to handshake 0, which does not exist.

use std::collections::VecDeque;

use super::cookie::MacKeys;
use super::drops::DropReason;
use super::handshake::Received;
use super::link::{Answer, Attempt, Incomplete};
use super::{SessionEvent, Sessions, extra};
use crate::crypto::Random;
use crate::crypto::kem::{self, CIPHERTEXT, PUBLIC_KEY, PrivateKey};
use weft_model::digest::sha256;
use weft_model::path::Path;
use weft_model::wire::DatagramType;
use weft_model::{NodeId, Now, Secret};

/// Length of a key share in bytes.
const SHARE: usize = CIPHERTEXT;
/// Bytes of a public key in the initiation itself.
const REST: usize = PUBLIC_KEY - SHARE;
/// Length of the header of a key share: type and two indices, which are 0.
const HEADER: usize = 12;
/// Most shares that wait for the message that names them. That happens only if the network changed
/// their order.
const MAX_EARLY: usize = 64;

/// First bytes of a share's SHA-256.
pub(super) type ShareId = [u8; 16];

/// The initiator's side: a new key pair. Repeated initiations use it again, so that each share has
/// to arrive only once.
pub(super) struct Offer {
    key: PrivateKey,
    pub(super) share: Share,
    /// Announces the share in the `extra` bytes of the initiation.
    pub(super) field: Vec<u8>,
}

/// The responder's side, also used again for repeated initiations.
pub(super) struct Accepted {
    /// The initiator's share.
    to: ShareId,
    pub(super) share: Share,
    pub(super) secret: Secret<32>,
}

/// Part of a public key, or a ciphertext. It is not secret.
pub(super) struct Share(Box<[u8; SHARE]>);

/// Shares that arrived before the message that names them.
#[derive(Default)]
pub(super) struct EarlyShares(VecDeque<(ShareId, Share)>);

impl Offer {
    pub(super) fn new(random: &mut Random) -> Option<Self> {
        let key = PrivateKey::generate(random);
        let public = key.public();
        let (head, rest) = public.split_first_chunk()?;
        let share = Share(Box::new(*head));
        let field = extra::of_share(&share.id(), rest);
        Some(Self { key, share, field })
    }

    /// The secret in the responder's share.
    pub(super) fn open(&self, share: &Share) -> Secret<32> {
        self.key.decapsulate(&share.0)
    }
}

impl Accepted {
    /// Creates the secret for the initiator with this share. `None` if its key is invalid.
    pub(super) fn new(extra: &[u8], share: &Share, random: &mut Random) -> Option<Self> {
        let (id, rest) = extra::share(extra)?;
        let mut public = [0; PUBLIC_KEY];
        public[..SHARE].copy_from_slice(&share.0[..]);
        public[SHARE..].copy_from_slice(rest.first_chunk::<REST>()?);

        let (ciphertext, secret) = kem::encapsulate(&public, random)?;
        Some(Self {
            to: *id,
            share: Share(Box::new(ciphertext)),
            secret,
        })
    }
}

/// Id of the share that a Noise message announces.
pub(super) fn announced(extra: &[u8]) -> Option<ShareId> {
    let (id, _) = extra::share(extra)?;
    Some(*id)
}

impl Share {
    pub(super) fn id(&self) -> ShareId {
        let mut id = ShareId::default();
        id.copy_from_slice(&sha256(&self.0[..])[..16]);
        id
    }

    pub(super) fn to_datagram(&self, macs: &MacKeys) -> Vec<u8> {
        let mut datagram = DatagramType::Response.head().to_vec();
        datagram.resize(HEADER, 0);
        datagram.extend_from_slice(&self.0[..]);
        macs.finish(&mut datagram, None);
        datagram
    }

    /// Reads a share from a datagram whose MACs are removed.
    pub(super) fn parse(body: &[u8]) -> Option<Self> {
        let share = body.get(HEADER..)?.try_into().ok()?;
        Some(Self(Box::new(share)))
    }
}

impl EarlyShares {
    pub(super) fn take(&mut self, wanted: &ShareId) -> Option<Share> {
        let position = self.0.iter().position(|(id, _)| id == wanted)?;
        self.0.remove(position).map(|(_, share)| share)
    }

    fn store(&mut self, id: ShareId, share: Share) {
        if self.0.iter().any(|(known, _)| *known == id) {
            return;
        }
        if self.0.len() >= MAX_EARLY {
            self.0.pop_front();
        }
        self.0.push_back((id, share));
    }
}

impl Sessions {
    /// Continues a handshake after the peer's initiation. Without its key share, waits for that.
    pub(super) fn respond(
        &mut self,
        now: Now,
        from: Path,
        arrived: Received,
        out: &mut Vec<SessionEvent>,
    ) -> Result<(), DropReason> {
        let peer = arrived.payload.node;
        let link = self.links.get_mut(&peer).ok_or(DropReason::Full)?;
        let extra = &arrived.payload.extra;
        let id = announced(extra).ok_or(DropReason::BadHandshake)?;
        link.accepted.take_if(|accepted| accepted.to != id);

        if link.accepted.is_none() {
            let Some(share) = self.early.take(&id) else {
                link.incomplete = Some(Incomplete {
                    arrived,
                    from,
                    since: now,
                    is_called_back: false,
                });
                return Ok(());
            };
            let accepted = Accepted::new(extra, &share, &mut self.registry.random);
            link.accepted = Some(accepted.ok_or(DropReason::BadHandshake)?);
        }

        self.answer(now, from, arrived, out)
    }

    /// Continues an own handshake after the response. Without the peer's key share, waits for that.
    pub(super) fn conclude(
        &mut self,
        now: Now,
        peer: NodeId,
        mut attempt: Attempt,
        answer: Answer,
        out: &mut Vec<SessionEvent>,
    ) -> Result<(), DropReason> {
        let link = self.links.get_mut(&peer).ok_or(DropReason::Full)?;
        let (Some(id), Some(offer)) = (announced(&answer.payload.extra), &link.offer) else {
            self.registry.release(attempt.index);
            return Err(DropReason::BadHandshake);
        };
        let Some(share) = self.early.take(&id) else {
            attempt.answer = Some(answer);
            link.attempts.push(attempt);
            return Ok(());
        };

        let secret = offer.open(&share);
        self.establish(now, peer, attempt, answer, &secret, out);
        Ok(())
    }

    /// Handles a key share: continues the handshake that needs it.
    pub(super) fn on_share(
        &mut self,
        now: Now,
        body: &[u8],
        out: &mut Vec<SessionEvent>,
    ) -> Result<(), DropReason> {
        let share = Share::parse(body).ok_or(DropReason::Malformed)?;
        let id = share.id();
        self.early.store(id, share);

        let incomplete = self.links.active_mut().find_map(|l| l.take_incomplete(&id));
        if let Some(incomplete) = incomplete {
            return self.respond(now, incomplete.from, incomplete.arrived, out);
        }

        let answered = self
            .links
            .active_mut()
            .find_map(|link| Some((link.peer, link.take_answered(&id)?)));
        match answered {
            Some((peer, (attempt, answer))) => self.conclude(now, peer, attempt, answer, out),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_get_the_secret_from_the_shares() {
        let mut random = Random::from_seed([3; 32]);
        let offer = Offer::new(&mut random).unwrap();
        assert_eq!(announced(&offer.field), Some(offer.share.id()));
        let accepted = Accepted::new(&offer.field, &offer.share, &mut random).unwrap();
        assert!(offer.open(&accepted.share) == accepted.secret);
        let other = Accepted::new(&offer.field, &offer.share, &mut random).unwrap();
        assert!(offer.open(&other.share) != accepted.secret);
        assert!(Accepted::new(&[], &offer.share, &mut random).is_none());
    }

    #[test]
    fn few_early_shares_are_kept() {
        let share = |n: usize| Share(Box::new([n as u8; SHARE]));
        let mut early = EarlyShares::default();
        for n in [5, 5].into_iter().chain(0..200) {
            early.store(share(n).id(), share(n));
        }
        assert_eq!(early.0.len(), MAX_EARLY);
        assert!(early.take(&share(7).id()).is_none());
        assert!(early.take(&share(199).id()).is_some());
        assert!(early.take(&share(199).id()).is_none());
    }
}
