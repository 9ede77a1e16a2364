//! Generated lies of workers and of removed administrators.

use std::ops::Range;
use std::panic::catch_unwind;

use weft_core::mutation::{self, Mutation};
use weft_sim::liars::{Outcome, as_removed_administrator, as_workers};

/// Runs these seeds, or those in `WEFT_SIM_LIARS`, such as `7..8`.
fn assert_harmless(run: fn(u64) -> Outcome, mut seeds: Range<u64>) {
    if let Ok(text) = std::env::var("WEFT_SIM_LIARS") {
        let (start, end) = text.split_once("..").unwrap();
        seeds = start.parse().unwrap()..end.parse().unwrap();
    }

    let failures = Vec::from_iter(seeds.filter_map(|seed| {
        let outcome = catch_unwind(|| run(seed)).unwrap_or(Err("a node panics".to_owned()));
        Some(format!(
            "WEFT_SIM_LIARS={seed}..{}: {}",
            seed + 1,
            outcome.err()?
        ))
    }));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn assert_found(mutation: Mutation, run: fn(u64) -> Outcome, symptom: &str) {
    mutation::select(Some(mutation));
    let found = (0..200).find(|seed| run(*seed).is_err_and(|broken| broken.contains(symptom)));
    println!("{mutation:?}: seed {}", found.expect("no seed finds it"));
}

#[test]
fn workers_admit_and_remove_nobody_and_take_no_rights_addresses_keys_or_records() {
    assert_harmless(as_workers, 0..24);
}

/// The first liar's log has a gap, and one of its grants takes effect when the second is removed.
#[test]
fn addresses_that_fall_to_a_destroyed_liar_are_taken_over() {
    assert_harmless(as_workers, 732..733);
    assert_harmless(as_workers, 861..862);
}

#[test]
fn nothing_that_a_removed_administrator_signs_undoes_its_removal() {
    assert_harmless(as_removed_administrator, 0..24);
}

#[test]
#[ignore = "for the long search"]
fn many_more_workers_are_harmless() {
    assert_harmless(as_workers, 24..1000);
}

#[test]
#[ignore = "for the long search"]
fn many_more_removed_administrators_are_harmless() {
    assert_harmless(as_removed_administrator, 24..1000);
}

#[test]
fn by_the_rules_of_0_5_0_a_worker_takes_addresses() {
    assert_found(Mutation::TrustWorkers, as_workers, "has lost the address");
}

#[test]
fn by_the_rules_of_0_5_0_a_removed_founder_returns() {
    assert_found(
        Mutation::NeverSeal,
        as_removed_administrator,
        "takes host-0 for a member",
    );
}

#[test]
fn by_the_rules_of_0_5_0_a_removed_key_changes_objects() {
    assert_found(
        Mutation::NoInventory,
        as_removed_administrator,
        "has other objects",
    );
}
