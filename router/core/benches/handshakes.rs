//! Measures the CPU time of a handshake between members, with and without ML-KEM:
//! `cargo bench -p weft-core --bench handshakes`.

#![expect(
    clippy::disallowed_methods,
    reason = "a benchmark reads the clock; the core itself never does"
)]

use std::time::{Duration, Instant};

use weft_core::crypto::{Cipher, Random};
use weft_core::fuzz::{HandshakeSide, KeyOffer, Parties, accept_key};
use weft_core::identity::Identity;
use weft_core::session::handshake::{Capabilities, Refusal};
use weft_model::{ClusterId, Generation, NodeId, Secret, wire};

const ROUNDS: usize = 2000;
const CIPHER: Cipher = Cipher::Aes256Gcm;

/// CPU time of both sides.
#[derive(Clone, Copy, Default)]
struct Cost {
    initiator: Duration,
    responder: Duration,
}

fn main() {
    let mut random = Random::from_seed([1; 32]);
    let hosts = [(); 2].map(|()| Identity::generate(&mut random));
    // Alternately, so that other load affects both alike.
    let mut costs = [const { Vec::new() }; 2];
    for round in 0..2 * ROUNDS {
        let is_hybrid = round % 2 == 1;
        costs[usize::from(is_hybrid)].push(handshake(&hosts, is_hybrid, &mut random));
    }
    for (what, costs) in ["X25519", "X25519 and ML-KEM-768"].into_iter().zip(costs) {
        println!(
            "{what:<22} initiator {:>4} µs, responder {:>4} µs",
            median(&costs, |cost| cost.initiator),
            median(&costs, |cost| cost.responder),
        );
    }
}

fn median(costs: &[Cost], side: fn(&Cost) -> Duration) -> u128 {
    let mut times: Vec<Duration> = costs.iter().map(side).collect();
    times.sort();
    times[times.len() / 2].as_micros()
}

fn payloads(caller: NodeId) -> (Vec<u8>, Vec<u8>) {
    let (generation, capabilities, bytes) = (Generation(1), Capabilities::new(CIPHER), [0; 0]);
    let first = (
        caller,
        generation,
        1u64,
        1u64,
        capabilities,
        &bytes[..],
        &bytes[..],
    );
    let second = (generation, 1u64, capabilities, None::<Refusal>, &bytes[..]);
    (wire::encode(&first), wire::encode(&second))
}

fn handshake([caller, called]: &[Identity; 2], is_hybrid: bool, random: &mut Random) -> Cost {
    let secret = Secret::new([7; 32]);
    let between = Parties::Members(ClusterId([1; 16]), &secret);
    let (mut first, mut second) = payloads(caller.id());
    let to = called.noise_public();
    let mut cost = Cost::default();

    let start = Instant::now();
    let offer = is_hybrid.then(|| KeyOffer::new(random));
    if let Some(offer) = &offer {
        first = offer.announce(&first).expect("a valid payload");
    }
    let key_share = offer.as_ref().map(|offer| offer.key_share(&between));
    let call = HandshakeSide::initiate(&between, caller, &to, 1, &first, random);
    let (mut calling, call) = call.expect("it fits");
    cost.initiator += start.elapsed();

    let start = Instant::now();
    let received = HandshakeSide::accept(&between, called, &call, random);
    let (mut hearing, first) = received.expect("it is for this host");
    let mut answered = None;
    if let Some(key_share) = &key_share {
        let accepted = accept_key(&between, &first, key_share, &second, random);
        let (payload, share, secret) = accepted.expect("a valid key");
        (second, answered) = (payload, Some(share));
        hearing = hearing.with_secret(secret);
    }
    let answer = hearing.respond(caller.id(), 2, &second, CIPHER);
    let (answer, _) = answer.expect("it fits");
    cost.responder += start.elapsed();

    let start = Instant::now();
    if let Some((offer, share)) = offer.zip(answered) {
        calling = calling.with_secret(offer.open(&share).expect("a key share"));
    }
    calling
        .finish(called.id(), &answer, CIPHER)
        .expect("it is for this host");
    cost.initiator += start.elapsed();
    cost
}
