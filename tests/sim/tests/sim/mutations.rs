//! Checks the simulator: each deliberate bug must be found by some seed.
//! `cargo test --workspace --test sim mutations:: -- --nocapture` prints these seeds.

use std::sync::atomic::{AtomicUsize, Ordering};

use weft_core::mutation;
use weft_core::mutation::Mutation;
use weft_sim::clusters::{self, Options};
use weft_sim::faults::Kind;

/// Maximum number of seeds to find a mutation. Most are found within ten; the seed may change with
/// every change of the core.
const SEEDS: u64 = 400;

/// Faults under which the mutation shows soonest (important ones several times), and the number of
/// hosts.
fn world(mutation: Mutation) -> (Vec<Kind>, usize) {
    use Kind::{
        Clock, Crash, Evict, Force, Fork, Late, Liar, OneWay, Partition, Pause, Restore, Weather,
        Wipe,
    };
    match mutation {
        Mutation::ActBeforePersisted | Mutation::ReuseGeneration => (vec![Crash], 3),
        Mutation::TellBeforeSynced => (vec![Crash, Partition], 4),
        Mutation::ForgetGrants => (vec![Crash, Partition, Late], 3),
        Mutation::IgnoreOwnLog => (vec![Restore], 4),
        Mutation::SweepUnseen => (vec![Kind::Stranded], 3),
        Mutation::ForgetRunning => (vec![Weather], 5),
        Mutation::EraseDown => (vec![Crash, Pause, Partition], 3),
        Mutation::GrantsOfNonOwners => (vec![Liar], 3),
        Mutation::TrustOwnClock => (vec![Clock], 4),
        Mutation::BelieveTheFuture | Mutation::KeepFalseStamps | Mutation::StampsAlone => {
            (vec![Clock, Clock, Partition], 3)
        }
        Mutation::AcceptRevoked => (vec![Evict, Partition], 5),
        Mutation::KeepSessions => (vec![Evict], 3),
        Mutation::NoAntiEntropy => (vec![Weather, OneWay, Partition], 3),
        Mutation::ForgetTokenUses => (vec![Late, Late, Crash], 6),
        Mutation::SkipMajority => (vec![Evict, Wipe], 3),
        Mutation::NewcomersVote => (vec![Evict, Partition, Late, Late], 5),
        Mutation::LastComerWins => (vec![Partition, Weather, Force], 4),
        Mutation::AcceptStaleSequence => (vec![Weather], 4),
        Mutation::ForgetWitnesses => (vec![Wipe, Wipe, Evict, Evict, Partition, Partition], 6),
        Mutation::KeepBranch => (vec![Fork, Late], 4),
        Mutation::CountThePresent => (vec![Evict, Evict, Wipe, Wipe, Partition, Late, Late], 6),
        Mutation::SkipRest | Mutation::ForgetUsed => (vec![Weather], 3),
        Mutation::NeverSweep
        | Mutation::CountTheDead
        | Mutation::NoSpare
        | Mutation::HideWaits
        | Mutation::KeepFormer
        | Mutation::OldAtOnce => {
            unreachable!("ageing.rs and turnover.rs use these")
        }
        Mutation::NeverSeal
        | Mutation::TrustWorkers
        | Mutation::NoInventory
        | Mutation::AlwaysWait
        | Mutation::TrustBackup => {
            unreachable!("liars.rs and lockout.rs use these")
        }
        Mutation::LateLocks => unreachable!("heirs.rs uses it"),
    }
}

/// Seed that found it when this was written, which is tried first. The output has the current one.
fn last_caught(mutation: Mutation) -> u64 {
    match mutation {
        Mutation::ForgetTokenUses
        | Mutation::SkipMajority
        | Mutation::ForgetGrants
        | Mutation::TrustOwnClock
        | Mutation::SweepUnseen => 1,
        Mutation::LastComerWins | Mutation::ForgetRunning => 2,
        Mutation::NoAntiEntropy => 3,
        Mutation::AcceptRevoked
        | Mutation::BelieveTheFuture
        | Mutation::IgnoreOwnLog
        | Mutation::CountThePresent => 5,
        Mutation::KeepFalseStamps => 16,
        Mutation::KeepBranch => 18,
        Mutation::StampsAlone => 22,
        Mutation::TellBeforeSynced => 32,
        Mutation::AcceptStaleSequence => 39,
        Mutation::ReuseGeneration => 69,
        Mutation::GrantsOfNonOwners => 80,
        Mutation::NewcomersVote => 239,
        Mutation::ForgetWitnesses => 285,
        _ => 0,
    }
}

/// First seed that finds it, and the violation.
fn caught(mutation: Mutation) -> Option<(u64, String)> {
    let mut seeds = std::iter::once(last_caught(mutation)).chain(0..SEEDS);
    seeds.find_map(|seed| {
        let (kinds, hosts) = world(mutation);
        let options = Options {
            kinds,
            ..Options::new(hosts)
        };
        let run = || {
            mutation::select(Some(mutation));
            clusters::run_with(seed, &options).0.violations
        };
        mutation::select(None);
        let violations = match std::panic::catch_unwind(run) {
            Ok(violations) => violations,
            Err(_) => vec!["a node panicked".to_owned()],
        };
        mutation::select(None);
        let line = violations.into_iter().next()?;
        // A violation without the mutation proves nothing.
        let right = clusters::run_with(seed, &options).0.violations;
        right.is_empty().then_some((seed, line))
    })
}

#[test]
fn every_way_to_be_wrong_is_caught() {
    // Two threads take the mutations one after the other, since some need one seed and some many.
    let next = AtomicUsize::new(0);
    let search = || {
        let one = || {
            Mutation::ALL
                .get(next.fetch_add(1, Ordering::Relaxed))
                .copied()
        };
        let found = |mutation| (mutation, caught(mutation));
        std::iter::from_fn(one).map(found).collect::<Vec<_>>()
    };
    let results: Vec<(Mutation, Option<(u64, String)>)> = std::thread::scope(|scope| {
        let threads = [scope.spawn(search), scope.spawn(search)];
        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("panics of nodes are caught"))
            .collect()
    });
    for (mutation, found) in &results {
        match found {
            Some((seed, line)) => println!("{mutation:?}: seed {seed}: {line}"),
            None => println!("{mutation:?}: NOT CAUGHT in {SEEDS} seeds"),
        }
    }
    let blind: Vec<Mutation> = results
        .iter()
        .filter(|(_, found)| found.is_none())
        .map(|(mutation, _)| *mutation)
        .collect();
    assert!(blind.is_empty(), "nobody sees {blind:?}");
}

/// These mistakes were once released, because only directed faults could have shown them.
#[test]
#[ignore = "takes minutes"]
fn ordinary_seeds_find_lost_objects_and_second_removals() {
    let mistakes = [
        (Mutation::SweepUnseen, "which no user deleted"),
        (Mutation::ForgetRunning, "removed two running hosts"),
    ];
    for (mistake, text) in mistakes {
        mutation::select(Some(mistake));
        let seeds = (0..SEEDS).filter(|seed| {
            let verdict = clusters::run(*seed, 3 + *seed as usize % 8, &Kind::ALL, false);
            verdict.violations.concat().contains(text)
        });
        let seeds: Vec<u64> = seeds.take(3).collect();
        println!("{mistake:?}: seeds {seeds:?}");
        assert_eq!(seeds.len(), 3, "{mistake:?}");
    }
}
