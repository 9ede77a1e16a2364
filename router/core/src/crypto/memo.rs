//! Caches results of the expensive functions of [`super`]: signature checks and key agreement. A
//! simulator runs all nodes in one thread, so every node checks the same signatures, and both sides
//! of a handshake compute the same secret. With the cache a search runs several times as many
//! seeds.
//!
//! A cached result is exactly the one that the function returned for the same inputs, so it weakens
//! nothing. The cache is off until [`enable_for_this_thread`] is called in a thread. The daemon
//! never does that: it would gain nothing, and secrets would stay in memory.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use weft_model::digest::sha256_parts;

/// Limit of the results per function. Beyond it the cache is cleared.
const MAX_RESULTS: usize = 1 << 16;

#[derive(Default)]
struct Memo {
    verdicts: BTreeMap<[u8; 32], bool>,
    publics: BTreeMap<[u8; 32], [u8; 32]>,
    shared: BTreeMap<[u8; 32], Option<[u8; 32]>>,
    values: BTreeMap<[u8; 32], Weak<dyn Any + Send + Sync>>,
}

thread_local! {
    static MEMO: RefCell<Option<Memo>> = const { RefCell::new(None) };
}

/// Turns the cache on for this thread, and clears it.
pub fn enable_for_this_thread() {
    MEMO.with_borrow_mut(|memo| *memo = Some(Memo::default()));
}

/// Turns the cache off for this thread, and clears it.
pub fn disable_for_this_thread() {
    MEMO.with_borrow_mut(|memo| *memo = None);
}

pub(super) fn verdict(parts: &[&[u8]], compute: impl FnOnce() -> bool) -> bool {
    remember(|memo| &mut memo.verdicts, || sha256_parts(parts), compute)
}

/// Caches a signature of an own key as valid.
pub(super) fn cache_valid(public: impl FnOnce() -> [u8; 32], signature: &[u8], message: &[u8]) {
    if MEMO.with_borrow(Option::is_some) {
        verdict(&[&public(), signature, message], || true);
    }
}

pub(super) fn public(secret: &[u8; 32], compute: impl FnOnce() -> [u8; 32]) -> [u8; 32] {
    remember(|memo| &mut memo.publics, || *secret, compute)
}

/// Caches a shared secret by both public keys, because it is the same on both sides.
pub(super) fn shared(
    one: &[u8; 32],
    other: &[u8; 32],
    compute: impl FnOnce() -> Option<[u8; 32]>,
) -> Option<[u8; 32]> {
    remember(
        |memo| &mut memo.shared,
        || sha256_parts(&[one.min(other), one.max(other)]),
        compute,
    )
}

/// Returns the immutable value with this hash, so that all simulated nodes share its memory and the
/// work of making it.
pub(crate) fn share<T: Any + Send + Sync>(
    hash: impl FnOnce() -> [u8; 32],
    make: impl FnOnce() -> T,
) -> Arc<T> {
    if MEMO.with_borrow(Option::is_none) {
        return Arc::new(make());
    }

    let hash = hash();
    let known = MEMO.with_borrow(|memo| memo.as_ref()?.values.get(&hash)?.upgrade());
    if let Some(Ok(known)) = known.map(Arc::downcast) {
        return known;
    }

    let value = Arc::new(make());
    MEMO.with_borrow_mut(|memo| {
        let Some(Memo { values, .. }) = memo else {
            return;
        };
        if values.len() >= MAX_RESULTS {
            values.clear();
        }
        values.insert(hash, Arc::downgrade(&value) as _);
    });
    value
}

fn remember<T: Copy>(
    map: impl Fn(&mut Memo) -> &mut BTreeMap<[u8; 32], T>,
    key: impl FnOnce() -> [u8; 32],
    compute: impl FnOnce() -> T,
) -> T {
    MEMO.with_borrow_mut(|memo| {
        let Some(memo) = memo else {
            return compute();
        };

        let map = map(memo);
        let key = key();
        if let Some(known) = map.get(&key) {
            return *known;
        }

        let answer = compute();
        if map.len() >= MAX_RESULTS {
            map.clear();
        }
        map.insert(key, answer);
        answer
    })
}

#[cfg(test)]
mod tests {
    use super::super::{
        Signing, is_sound_noise_key, verify, x25519, x25519_between, x25519_public,
    };
    use weft_model::NodeId;

    #[test]
    fn cached_results_equal_computed_ones() {
        let (a, b) = ([7; 32], [9; 32]);
        let key = Signing::from_bytes(&[3; 32]);
        let (id, signature) = (NodeId(key.public()), key.sign(b"hello"));
        let all = || {
            let (pa, pb) = (x25519_public(&a), x25519_public(&b));
            (
                (pa, pb),
                [x25519_between(&a, &pa, &pb), x25519_between(&b, &pb, &pa)]
                    .map(|s| s.map(|s| *s.expose())),
                [[0; 32], pa].map(|key| is_sound_noise_key(&key)),
                [&b"hello"[..], b"hellp"].map(|text| verify(&id, text, &signature)),
                x25519_between(&a, &pa, &[0; 32]).is_none(),
            )
        };
        let computed = all();
        super::enable_for_this_thread();
        let (first, second) = (all(), all());
        super::disable_for_this_thread();
        assert!(computed == first && first == second);
        assert_eq!(
            computed.1[0],
            x25519(&a, &x25519_public(&b)).map(|s| *s.expose())
        );
    }
}
