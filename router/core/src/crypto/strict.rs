//! Checks Ed25519 signatures with the same result as `VerifyingKey::verify_strict`, in two thirds
//! of its time. A joining host checks one per record of the cluster.
//!
//! The strict check refuses a signature whose point R has a small order, and decodes R for that.
//! But a valid signature contains exactly the R that is computed from it. So R either has one of
//! eight known encodings, or no small order. Decoded keys are cached for their next signatures.

use std::cell::RefCell;

use ed25519_dalek::{Signature, Verifier, VerifyingKey};

/// Number of cached keys per thread. A key's first byte selects its slot.
const CACHE_SLOTS: usize = 32;
/// Points whose order divides eight, without the sign bit of x. All but the first two stand for two
/// points each.
const SMALL_ORDER: [[u8; 32]; 5] = [
    with_ends(1, 0x00, 0x00),
    with_ends(0xec, 0xff, 0x7f),
    [0; 32],
    [
        0xc7, 0x17, 0x6a, 0x70, 0x3d, 0x4d, 0xd8, 0x4f, 0xba, 0x3c, 0x0b, 0x76, 0x0d, 0x10, 0x67,
        0x0f, 0x2a, 0x20, 0x53, 0xfa, 0x2c, 0x39, 0xcc, 0xc6, 0x4e, 0xc7, 0xfd, 0x77, 0x92, 0xac,
        0x03, 0x7a,
    ],
    [
        0x26, 0xe8, 0x95, 0x8f, 0xc2, 0xb2, 0x27, 0xb0, 0x45, 0xc3, 0xf4, 0x89, 0xf2, 0xef, 0x98,
        0xf0, 0xd5, 0xdf, 0xac, 0x05, 0xd3, 0xc6, 0x33, 0x39, 0xb1, 0x38, 0x02, 0x88, 0x6d, 0x53,
        0xfc, 0x05,
    ],
];

const fn with_ends(first: u8, between: u8, last: u8) -> [u8; 32] {
    let mut bytes = [between; 32];
    bytes[0] = first;
    bytes[31] = last;
    bytes
}

#[derive(Clone, Copy)]
struct CachedKey {
    bytes: [u8; 32],
    /// `None` if the bytes are no valid key.
    key: Option<VerifyingKey>,
}

thread_local! {
    static KEYS: RefCell<[Option<CachedKey>; CACHE_SLOTS]> =
        const { RefCell::new([None; CACHE_SLOTS]) };
}

pub(super) fn is_valid(key: &[u8; 32], message: &[u8], signature: &Signature) -> bool {
    !is_small(signature.r_bytes())
        && decode_key(key).is_some_and(|key| key.verify(message, signature).is_ok())
}

fn is_small(point: &[u8; 32]) -> bool {
    let mut unsigned = *point;
    unsigned[31] &= 0x7f;
    SMALL_ORDER.contains(&unsigned)
}

/// Returns `None` for an invalid or weak key.
fn decode_key(bytes: &[u8; 32]) -> Option<VerifyingKey> {
    KEYS.with_borrow_mut(|keys| {
        let slot = &mut keys[usize::from(bytes[0]) % CACHE_SLOTS];
        if let Some(cached) = slot
            && cached.bytes == *bytes
        {
            return cached.key;
        }

        let key = VerifyingKey::from_bytes(bytes)
            .ok()
            .filter(|key| !key.is_weak());
        *slot = Some(CachedKey { bytes: *bytes, key });
        key
    })
}

#[cfg(test)]
mod tests {
    use ed25519_dalek::{Signer, SigningKey};
    use proptest::prelude::*;

    use super::*;

    fn asked_of_the_library(key: &[u8; 32], message: &[u8], signature: &Signature) -> bool {
        VerifyingKey::from_bytes(key)
            .is_ok_and(|key| !key.is_weak() && key.verify_strict(message, signature).is_ok())
    }

    #[test]
    fn the_list_of_small_order_points_is_complete() {
        let mut found = Vec::new();
        for point in SMALL_ORDER {
            for sign in [0, 0x80] {
                let mut bytes = point;
                bytes[31] |= sign;
                // If x is 0 it has no sign, so a check never computes these bytes as R.
                if let Ok(key) = VerifyingKey::from_bytes(&bytes) {
                    assert!(key.is_weak(), "{bytes:x?}");
                    found.push(key.to_edwards().compress());
                }
            }
        }
        found.sort_by_key(|point| point.0);
        found.dedup();
        assert_eq!(found.len(), 8);
    }

    proptest! {
        #[test]
        fn the_result_equals_the_library_s(
            seed: [u8; 32],
            message in proptest::collection::vec(any::<u8>(), 0..40),
            bent in proptest::option::of((0_usize..64, 1_u8..)),
            small in proptest::option::of((0_usize..5, any::<bool>())),
            weak in proptest::option::of((0_usize..5, any::<bool>())),
        ) {
            let signing = SigningKey::from_bytes(&seed);
            let mut signature = signing.sign(&message).to_bytes();
            if let Some((at, by)) = bent {
                signature[at] ^= by;
            }
            let of_small_order = |(which, sign): (usize, bool)| {
                let mut point = SMALL_ORDER[which];
                point[31] |= u8::from(sign) << 7;
                point
            };
            if let Some(point) = small {
                signature[..32].copy_from_slice(&of_small_order(point));
            }
            let own = signing.verifying_key().to_bytes();
            let key = weak.map_or(own, of_small_order);
            let signature = Signature::from_bytes(&signature);
            let expected = asked_of_the_library(&key, &message, &signature);
            prop_assert_eq!(is_valid(&key, &message, &signature), expected);
            prop_assert!(expected == (bent.is_none() && small.is_none() && weak.is_none()));
        }
    }
}
