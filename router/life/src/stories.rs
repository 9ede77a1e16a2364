//! Generated stories: runtimes and Docker start and end containers, while actions are late or fail,
//! events get lost, and the daemon dies. To print one: `WEFT_LIFE_SEED=7 cargo test one_story`.

mod actions;
mod users;
mod world;

use std::ops::Range;

use crate::Action;
use crate::life::entry::Phase;
use crate::life::plans::{OnFailure, Step};
use world::World;

pub(crate) type Mistake = fn(Vec<Step>) -> Vec<Step>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    AddressTwice,
    InterfaceBeforeRules,
    TwoChangesInOneNamespace,
    NotOneAnswer,
    Overtaken,
    NeverQuiet,
    StatesDisagree,
    StoppedHasNames,
    RunningLacksNames,
    RunningLostInterface,
    KeptForRemoved,
}

fn check(seeds: Range<u64>) {
    for seed in seeds {
        let violations = World::new(seed, |steps| steps).run();
        assert_eq!(violations, [], "WEFT_LIFE_SEED={seed}");
    }
}

#[test]
fn first_stories_keep_all_promises() {
    check(0..1000);
}

#[test]
fn hundred_thousand_stories_keep_all_promises() {
    check(0..100_000);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the variable selects the story")]
fn one_story() {
    let seed = std::env::var("WEFT_LIFE_SEED").map_or(0, |seed| seed.parse().unwrap());
    let mut world = World::new(seed, |steps| steps);
    world.prints = true;
    assert_eq!(world.run(), []);
}

fn without(mut steps: Vec<Step>, is_forgotten: fn(&Step) -> bool) -> Vec<Step> {
    steps.retain(|step| !is_forgotten(step));
    steps
}

fn ignoring_failed_removals(mut steps: Vec<Step>) -> Vec<Step> {
    for step in &mut steps {
        if let Step::Act(Action::RemoveInterface(_), on_failure) = step {
            *on_failure = OnFailure::Ignore;
        }
    }
    steps
}

#[test]
fn stories_find_planted_mistakes() {
    let mistakes: [(Violation, Mistake); 7] = [
        (Violation::AddressTwice, ignoring_failed_removals),
        (Violation::InterfaceBeforeRules, |steps| {
            without(steps, |step| {
                matches!(step, Step::Act(Action::AwaitRules, OnFailure::End))
            })
        }),
        (Violation::StoppedHasNames, |steps| {
            without(
                steps,
                |step| matches!(step, Step::Describe(record) if record.is_blank()),
            )
        }),
        (Violation::RunningLacksNames, |steps| {
            without(
                steps,
                |step| matches!(step, Step::Describe(record) if !record.is_blank()),
            )
        }),
        (Violation::StatesDisagree, |steps| {
            without(steps, |step| {
                matches!(step, Step::Act(Action::RemoveOtherInterfaces(_), _))
            })
        }),
        (Violation::RunningLostInterface, |steps| {
            without(steps, |step| matches!(step, Step::Enter(Phase::Connecting)))
        }),
        (Violation::KeptForRemoved, |steps| {
            without(steps, |step| matches!(step, Step::ForgetLentRow))
        }),
    ];
    for (violation, mistake) in mistakes {
        let is_found = (0..5000).any(|seed| World::new(seed, mistake).run().contains(&violation));
        assert!(is_found, "{violation:?}");
    }
}
