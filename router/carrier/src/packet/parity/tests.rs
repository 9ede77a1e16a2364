use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proptest::prelude::*;
use weft_model::Now;
use weft_model::repair::Protection;
use weft_model::wire::{DataHeader, OVERHEAD};

use super::decoder::Decoder;
use super::encoder::{Encoder, shards_for};
use super::*;

const SESSION: u32 = 300;
const MTU: usize = 1439;
const NOW: Now = Now(Duration::ZERO);

fn protection(loss_percent: u32, allowance_percent: u8) -> Protection {
    Protection {
        loss_ppm: loss_percent * 10_000,
        block_time: Duration::ZERO,
        allowance_percent,
    }
}

fn datagram(counter: u64, packet_len: usize) -> Vec<u8> {
    let receiver = SESSION;
    let mut bytes = DataHeader { receiver, counter }.to_bytes().to_vec();
    bytes.extend((DATA_HEADER..OVERHEAD + packet_len).map(|at| (at as u64 * (counter + 3)) as u8));
    bytes
}

fn parity(
    encoder: &mut Encoder,
    now: Instant,
    datagrams: &[Vec<u8>],
    protection: Protection,
) -> Vec<Vec<u8>> {
    // Threads may add them in any order.
    for datagram in datagrams.iter().rev() {
        let header = DataHeader::parse(datagram).unwrap();
        assert!(encoder.has_room_for(header));
        encoder.add(header, datagram, now);
    }
    let mut bodies = Vec::new();
    encoder.finish(now, protection, MTU, |body| bodies.push(body.to_vec()));
    bodies
}

#[test]
fn larger_blocks_and_less_loss_need_a_smaller_share_of_parity() {
    let shards = [(1, 1), (22, 2), (128, 2)]
        .map(|(count, frames)| [0.001, 0.01, 0.03].map(|loss| shards_for(count, frames, loss)));
    assert_eq!(shards, [[1, 2, 3], [2, 4, 7], [3, 7, 13]]);
}

#[test]
fn parity_stays_within_its_allowance() {
    let block: Vec<_> = (0..20).map(|n| datagram(n, MTU)).collect();
    let now = Instant::now();
    for (allowance, expected) in [(0, 0..1), (9, 8..10), (250, 30..50)] {
        let mut encoder = Encoder::new(now);
        let bodies =
            (0..200).flat_map(|_| parity(&mut encoder, now, &block, protection(3, allowance)));
        let bytes: usize = bodies.map(|body| body.len() + OVERHEAD + 48).sum();
        let percent = bytes * 100 / (200 * 20 * (MTU + OVERHEAD + 48));
        assert!(expected.contains(&percent), "{allowance}: {percent}");
    }
}

#[test]
fn the_parity_of_the_protocols_example_does_not_change() {
    let mut coder = reed_solomon_simd::ReedSolomonEncoder::new(3, 2, 4).unwrap();
    for shard in [[2, 0, 1, 2], [1, 0, 3, 0], [2, 0, 4, 5]] {
        coder.add_original_shard(shard).unwrap();
    }
    let result = coder.encode().unwrap();
    let shards: Vec<_> = result.recovery_iter().collect();
    assert_eq!(shards, [[0x3b, 0x9a, 0, 6], [0x3a, 0x9a, 6, 1]]);
}

#[test]
fn a_flood_of_parity_causes_limited_work() {
    let block = [datagram(0, 100), datagram(1, 100)];
    let now = Instant::now();
    let body = &parity(&mut Encoder::new(now), now, &block, protection(1, 250))[0];
    let mut decoder = Decoder::new(NOW);
    decoder.store(&mut block[0].clone());

    let results = (0..2000).map(|_| decoder.add(NOW, SESSION, body, |_| false).unwrap());
    let decoded = results.filter(|rebuilt| !rebuilt.is_empty()).count();
    assert!((100..200).contains(&decoded), "{decoded}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn as_many_datagrams_are_rebuilt_as_whole_shards_arrive(
        lengths in prop::collection::vec(prop_oneof![1..=MTU, Just(MTU), Just(60)], 1..=MAX_MEMBERS),
        short in 1..=MAX_MEMBERS,
        step in 1..3u64,
        losses in prop::collection::vec(any::<prop::sample::Index>(), 0..12),
    ) {
        let counters = (0..).map(|n| 1000 + n * step);
        let block: Vec<_> = counters.zip(lengths).take(short).map(|(counter, len)| datagram(counter, len)).collect();
        let now = Instant::now();
        let bodies = parity(&mut Encoder::new(now), now, &block, protection(2, 250));
        prop_assert!(bodies.iter().all(|body| body.len() <= MTU && body.len() == bodies[0].len()));

        let lost: BTreeSet<_> = losses.iter().map(|index| index.index(block.len() + bodies.len())).collect();
        let mut decoder = Decoder::new(NOW);
        let mut missing = BTreeSet::new();
        for (index, datagram) in block.iter().enumerate() {
            if lost.contains(&index) {
                missing.insert(datagram.clone());
            } else {
                decoder.store(&mut datagram.clone());
            }
        }

        let mut whole: BTreeSet<_> = bodies.iter().map(|body| body[9]).collect();
        let mut rebuilt = BTreeSet::new();
        for (index, body) in (block.len()..).zip(&bodies) {
            if lost.contains(&index) {
                whole.remove(&body[9]);
                continue;
            }
            for datagram in decoder.add(NOW, SESSION, body, |_| false).unwrap() {
                decoder.store(&mut datagram.clone());
                prop_assert!(rebuilt.insert(datagram));
            }
        }
        if whole.len() < missing.len() {
            missing.clear();
        }
        prop_assert_eq!(rebuilt, missing);
    }

    #[test]
    fn arbitrary_parity_causes_no_panic(
        frames in prop::collection::vec((0..3u64, 0..4u8, 0..3u8, 0..5u8, prop::collection::vec(0..9u8, 0..8), 0..3u8), 0..40),
    ) {
        let mut decoder = Decoder::new(NOW);
        decoder.store(&mut datagram(1, 1));
        for (first, shards, index, part, bytes, bitmap) in frames {
            let body = [&first.to_le_bytes()[..], &[shards, index, part, bitmap], &bytes].concat();
            for datagram in decoder.add(NOW, SESSION, &body, |_| false).unwrap_or_default() {
                prop_assert!(datagram.len() <= DATA_HEADER + 2 * bytes.len());
            }
        }
    }
}
