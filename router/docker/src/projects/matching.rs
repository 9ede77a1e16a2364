//! Compares the digests of two hosts without showing them, because a file can have passwords
//! (Meadows, "A More Efficient Cryptographic Matchmaking Protocol", 1986). Each host multiplies a
//! point for its digest by a secret number, and the products with both numbers are equal only for
//! equal digests.

use std::time::Duration;

use curve25519_dalek::ristretto::CompressedRistretto;
use curve25519_dalek::{RistrettoPoint, Scalar};
use weft_model::digest::sha256;

/// Each question tests one guess of a file, so a host answers few of them.
const COMPARISON_INTERVAL: Duration = Duration::from_millis(100);
static COMPARING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

pub(super) type Point = [u8; 32];
/// The question's point, and that of the own digest, each multiplied by one secret number.
pub(super) type Products = [Point; 2];

pub(super) async fn answer(blinded: Point, digest: &[u8; 32]) -> Option<Products> {
    let _one_at_a_time = COMPARING.lock().await;
    tokio::time::sleep(COMPARISON_INTERVAL).await;
    Secret::new().answer(blinded, digest)
}

pub(super) struct Secret(Scalar);

impl Secret {
    pub(super) fn new() -> Self {
        Self(Scalar::from_bytes_mod_order(rand::random()))
    }

    pub(super) fn blind(&self, digest: &[u8; 32]) -> Point {
        let halves = [*digest, sha256(digest)];
        let point =
            RistrettoPoint::from_uniform_bytes(&std::array::from_fn(|at| halves[at / 32][at % 32]));
        (point * self.0).compress().0
    }

    fn times(&self, point: Point) -> Option<Point> {
        Some(
            (CompressedRistretto(point).decompress()? * self.0)
                .compress()
                .0,
        )
    }

    fn answer(&self, blinded: Point, digest: &[u8; 32]) -> Option<Products> {
        Some([self.times(blinded)?, self.blind(digest)])
    }

    pub(super) fn is_same(&self, [product, other]: Products) -> bool {
        self.times(other) == Some(product)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_digests_match_and_no_message_repeats() {
        for (other, expected) in [([1; 32], true), ([2; 32], false)] {
            let asking = Secret::new();
            let blinded = asking.blind(&[1; 32]);
            let [first, second] = [(); 2].map(|()| Secret::new().answer(blinded, &other).unwrap());
            assert_eq!(asking.is_same(first), expected);
            assert_ne!(first, second);
            assert_ne!(blinded, Secret::new().blind(&[1; 32]));
        }
    }
}
