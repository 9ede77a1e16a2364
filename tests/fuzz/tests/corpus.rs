//! Runs every target over its seeds, the kept corpus, and mutated inputs from a fixed seed, with
//! any toolchain.

// Test helpers may panic like tests; clippy's own exception covers only `#[test]` functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::panic::catch_unwind;

use weft_core::crypto::Random;
use weft_fuzz::{Seen, TARGETS, Target, bend, kept};

/// Runs an input, and saves it to a file if it fails.
fn run(target: &Target, what: &str, data: &[u8]) -> Seen {
    let result = catch_unwind(|| target.run(data));
    result.unwrap_or_else(|_| {
        let file = std::env::temp_dir().join(format!("weft-fuzz-{}", target.name));
        fs::write(&file, data).unwrap();
        let (name, file) = (target.name, file.display());
        panic!("{name}: {what} fails; once more: tests/fuzz/run {name} {file}")
    })
}

/// Also runs this many mutated inputs.
fn holds(name: &str, bent: usize) {
    let target = Target::named(name).unwrap();
    let mut corpus = (target.seeds)();
    for (number, seed) in corpus.iter().enumerate() {
        let seen = run(target, &format!("seed {number}"), seed);
        assert_eq!(seen, Seen::Taken, "seed {number} does not get deep");
    }
    for (number, input) in kept::read(name).unwrap().into_iter().enumerate() {
        let line = format!("line {} of the kept corpus", number + 1);
        run(target, &line, &input.data);
        corpus.push(input.data);
    }
    let mut random = Random::from_seed([1; 32]);
    for number in 0..bent {
        let data = bend::bent(&corpus, &mut random);
        run(target, &format!("bent input {number}"), &data);
    }
}

/// Targets with their number of mutated inputs: fewer for those that start a node.
macro_rules! targets {
    ($($name:ident: $bent:expr,)*) => {
        $(#[test]
        fn $name() {
            holds(stringify!($name), $bent);
        })*

        #[test]
        fn every_target_has_its_test() {
            let tested = [$(stringify!($name)),*];
            assert_eq!(TARGETS.iter().map(|target| target.name).collect::<Vec<_>>(), tested);
        }
    };
}

targets! {
    plain: 5000,
    sync: 5000,
    membership: 5000,
    frames: 200,
    record: 2000,
    roster: 2000,
    handshake: 200,
    join: 200,
    joiner: 200,
    token: 2000,
    api: 2000,
    cni: 2000,
    text: 5000,
    disk: 200,
    dns: 5000,
    packets: 2000,
    wireguard: 200,
}

#[test]
fn every_part_of_the_corpus_has_its_target() {
    for entry in fs::read_dir(kept::directory()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(Target::named(&name).is_some(), "{name}");
    }
}
