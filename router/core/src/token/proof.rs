//! The part of a token that the cluster's secret does not reveal.
//!
//! Every member can derive a token's secret from the signed body, which a join sends in clear. The
//! proof is random, and travels only encrypted to the admitting member. The body has its hash as
//! the id, so each member can check it without the issuer.

use data_encoding::BASE64URL_NOPAD;

use crate::crypto::Random;
use weft_model::Secret;
use weft_model::digest::sha256;

/// Length of a proof in bytes.
pub(crate) const LEN: usize = 16;
/// Length of a proof in a token's text.
pub(super) const LETTERS: usize = 22;

/// End of the id of each token that has a proof. The ids of 0.7.0 are random, and that release
/// reads no more into an id.
const MARK: [u8; 4] = *b"weft";
const HASH_TAG: &[u8] = b"weft invitation proof 1";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof(Secret<LEN>);

impl Proof {
    pub fn generate(random: &mut Random) -> Self {
        Self(Secret::new(random.bytes()))
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(Secret::new(bytes.try_into().ok()?)))
    }

    pub(super) fn from_text(text: &str) -> Option<Self> {
        Self::from_bytes(&BASE64URL_NOPAD.decode(text.as_bytes()).ok()?)
    }

    pub(super) fn text(&self) -> String {
        BASE64URL_NOPAD.encode(self.expose())
    }

    pub fn expose(&self) -> &[u8; LEN] {
        self.0.expose()
    }

    /// Returns the id of the token that has this proof.
    pub fn token_id(&self) -> [u8; 16] {
        let hash = sha256(&[HASH_TAG, self.expose()].concat());
        let mut id = [0; 16];
        id[..12].copy_from_slice(&hash[..12]);
        id[12..].copy_from_slice(&MARK);
        id
    }
}

/// Whether the token with this id has a proof. The issuer signs the id, so nobody can change that.
pub(super) fn is_required(id: &[u8; 16]) -> bool {
    id.ends_with(&MARK)
}
