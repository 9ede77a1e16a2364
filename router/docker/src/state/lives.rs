//! The history of each container, from the engine's events. An inspection shows neither who has ended
//! a container, nor how long its earlier runs have lasted. Times are in seconds since 1970.

use std::collections::BTreeMap;

/// Docker itself takes a shorter run for a failure.
const SHORTEST_RUN: u64 = 10;
/// A crash after a longer run is the first of a new series.
const LONGEST_RUN: u64 = 3600;
/// Least and most time for which a container must run to end a series.
const PROOF: [u64; 2] = [3, 300];

/// By the container's id.
#[derive(Debug, Default)]
pub(crate) struct Lives(BTreeMap<String, Life>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Life {
    started: Option<u64>,
    /// When it got a signal that is to end its present run.
    pub(crate) signalled: Option<u64>,
    pub(crate) has_died: bool,
    /// A user has asked for its last end.
    pub(crate) is_stopped: bool,
    crashes: Option<Crashes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Crashes {
    count: u32,
    status: i32,
    /// Length of the last run.
    run: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum LifeEvent {
    Start,
    /// Its stop signal, or SIGKILL.
    Signal,
    /// Contains the exit status.
    Death(i32),
    Stop,
    Removal,
}

impl Lives {
    pub(crate) fn of(&self, id: &str) -> Life {
        self.0.get(id).copied().unwrap_or_default()
    }

    pub(crate) fn note(&mut self, id: &str, event: LifeEvent, now: u64) {
        let life = self.0.entry(id.to_owned()).or_default();
        match event {
            LifeEvent::Start => {
                *life = Life {
                    started: Some(now),
                    crashes: life.crashes,
                    ..Life::default()
                };
            }
            LifeEvent::Signal => life.signalled = Some(now),
            LifeEvent::Death(status) => life.die(status, now),
            LifeEvent::Stop => {
                life.is_stopped = true;
                life.crashes = None;
            }
            LifeEvent::Removal => drop(self.0.remove(id)),
        }
    }
}

impl Life {
    fn die(&mut self, status: i32, now: u64) {
        let run = now.saturating_sub(self.started.unwrap_or(now));
        // Some workers end after a while, so that their policy renews them.
        let is_crash = self.signalled.take().is_none() && (status != 0 || run < SHORTEST_RUN);
        let earlier = self.crashes.filter(|_| run < LONGEST_RUN);
        let count = earlier.map_or(1, |earlier| earlier.count.saturating_add(1));
        self.crashes = is_crash.then_some(Crashes { count, status, run });
        self.has_died = true;
    }

    /// Returns the last exit status while it crashes repeatedly. That ends once it has run twice as
    /// long as the last time.
    pub(crate) fn crash_loop(&self, now: u64) -> Option<i32> {
        let crashes = self.crashes.filter(|crashes| crashes.count > 1)?;
        let proof = (2 * crashes.run).clamp(PROOF[0], PROOF[1]);
        let has_proved = self.started.is_some_and(|start| now >= start + proof);
        (self.has_died || !has_proved).then_some(crashes.status)
    }
}
