//! A node's keys: an Ed25519 key for signatures, whose public half is the node's id, and an X25519
//! key for sessions. The roster binds the second to the first.

use std::fmt;

use crate::crypto::{Random, Signing, hkdf_sha256, x25519_public};
use weft_model::{NodeId, Secret};

/// A node's private keys. They are created once and kept on disk.
#[derive(Clone)]
pub struct Identity {
    signing: Signing,
    noise: Secret<32>,
    id: NodeId,
    noise_public: [u8; 32],
}

impl Identity {
    /// Creates new keys.
    pub fn generate(random: &mut Random) -> Self {
        Self::from_bytes(&random.secret())
    }

    /// Reads keys that [`Self::to_bytes`] has written.
    pub fn from_bytes(bytes: &Secret<64>) -> Self {
        let mut seed = [0; 32];
        seed.copy_from_slice(&bytes.expose()[..32]);
        let seed = Secret::new(seed);

        let mut noise = [0; 32];
        noise.copy_from_slice(&bytes.expose()[32..]);
        let noise = Secret::new(noise);

        let signing = Signing::from_bytes(seed.expose());
        Self {
            id: NodeId(signing.public()),
            noise_public: x25519_public(noise.expose()),
            signing,
            noise,
        }
    }

    /// Encodes the keys for the disk: the Ed25519 seed, then the X25519 key.
    pub fn to_bytes(&self) -> Secret<64> {
        let mut bytes = [0; 64];
        bytes[..32].copy_from_slice(self.signing.seed().expose());
        bytes[32..].copy_from_slice(self.noise.expose());
        Secret::new(bytes)
    }

    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The public X25519 key.
    pub fn noise_public(&self) -> [u8; 32] {
        self.noise_public
    }

    /// Signs `message`. It must begin with a tag for its purpose, so that the signature is valid
    /// for that purpose only.
    pub fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.signing.sign(message)
    }

    /// The private key for WireGuard devices. It is derived, so that it lasts as long as the node,
    /// and is in every backup.
    pub fn wireguard_secret(&self) -> Secret<32> {
        hkdf_sha256(self.noise_secret().expose(), b"weft wireguard 1", &[])
    }

    pub(crate) fn noise_secret(&self) -> &Secret<32> {
        &self.noise
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::verify;

    #[test]
    fn an_identity_survives_the_disk_and_signs_as_its_id() {
        let identity = Identity::generate(&mut Random::from_seed([5; 32]));
        let again = Identity::from_bytes(&identity.to_bytes());
        assert_eq!(again.id(), identity.id());
        assert_eq!(again.noise_public(), identity.noise_public());
        assert!(verify(&identity.id(), b"x", &again.sign(b"x")));
        let shown = format!("{identity:?}");
        assert_eq!(shown, format!("Identity({})", identity.id().short()));
    }
}
