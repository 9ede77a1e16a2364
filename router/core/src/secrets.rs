//! The secrets of the cluster that a member accepts: one, or several while the members replace it.

use weft_model::Secret;
use weft_model::digest::sha256_parts;

/// Limit of the accepted secrets. There are more than two only if they are replaced again before
/// all members know the last one, as on both sides of a split.
const MAX_SECRETS: usize = 16;

/// Secrets, the latest one last. There is always one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secrets {
    first: Secret<32>,
    later: Vec<Secret<32>>,
}

impl Secrets {
    pub fn all(&self) -> impl Iterator<Item = &Secret<32>> {
        std::iter::once(&self.first).chain(&self.later)
    }

    /// The secret that most members are certain to know.
    pub fn first(&self) -> &Secret<32> {
        &self.first
    }

    /// The secret that will be valid the longest.
    pub fn latest(&self) -> &Secret<32> {
        self.later.last().unwrap_or(&self.first)
    }

    /// Whether the members are replacing the secret.
    pub(crate) fn are_several(&self) -> bool {
        !self.later.is_empty()
    }

    /// Accepts another secret.
    pub(crate) fn add(&mut self, latest: Secret<32>) {
        if *self.latest() == latest {
            return;
        }

        self.later.retain(|known| *known != latest);
        self.later.push(latest);
        if self.later.len() >= MAX_SECRETS {
            self.later.remove(0);
        }
    }
}

impl From<Secret<32>> for Secrets {
    fn from(first: Secret<32>) -> Self {
        Self {
            first,
            later: Vec::new(),
        }
    }
}

/// Identifies a secret without revealing it.
pub(crate) fn fingerprint(secret: &Secret<32>) -> [u8; 8] {
    let hash = sha256_parts(&[b"weft secret", secret.expose()]);
    let mut short = [0; 8];
    short.copy_from_slice(&hash[..8]);
    short
}
