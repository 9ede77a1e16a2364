//! Detects copies of a peer by its handshakes. Each handshake has the generation of the peer's
//! start, a counter, and a random instance number. A copied disk or virtual machine shows in two
//! starts that both go on.

use std::time::Duration;

use weft_model::{Generation, Now};

/// How long handshakes of an earlier start or instance may arrive after the next one was first
/// seen. Later ones come from a copy that still runs.
const OVERLAP: Duration = Duration::from_secs(30);
/// Most instance numbers remembered per generation.
const INSTANCES: usize = 8;

/// Order of handshakes: by generation, then by counter.
pub(super) type Serial = (Generation, u64);

pub(super) struct Starts {
    /// The latest handshake.
    seen: Serial,
    /// When the current generation was first seen.
    began: Now,
    /// The latest handshake of the previous generation.
    before: Serial,
    /// Instance numbers of the current generation, the latest last, and when that one was first
    /// seen.
    instances: Vec<u64>,
    since: Now,
}

impl Starts {
    pub(super) fn new(now: Now) -> Self {
        Self {
            seen: (Generation(0), 0),
            began: now,
            before: (Generation(0), 0),
            instances: Vec::new(),
            since: now,
        }
    }

    pub(super) fn latest(&self) -> Generation {
        self.seen.0
    }

    /// Whether this handshake is a replay, or older than one seen before.
    pub(super) fn is_old(&self, handshake: Serial) -> bool {
        handshake <= self.seen
    }

    /// Returns whether an old handshake comes from a copy. If it arrives long after the later start
    /// was first seen, it can't have been delayed that long, so the earlier start still runs. A
    /// replay of a known handshake proves nothing.
    pub(super) fn note_old(&mut self, now: Now, old: Serial) -> bool {
        let lives_on = old.0 < self.seen.0 && old > self.before;
        let is_copy = lives_on && now.since(self.began) >= OVERLAP;
        if is_copy {
            self.before = old;
        }
        is_copy
    }

    /// Notes a new handshake or response, and returns whether it comes from a copy. A response
    /// counts as the first handshake of its start. Each start draws an instance number, and so does
    /// a resumed snapshot. If an earlier number returns long after a later one was first seen, two
    /// copies run.
    pub(super) fn note(&mut self, now: Now, fresh: Serial, instance: u64) -> bool {
        if fresh.0 > self.seen.0 {
            self.before = self.seen;
            self.began = now;
            self.instances.clear();
        }
        self.seen = self.seen.max(fresh);

        if self.instances.last() == Some(&instance) {
            return false;
        }
        let known = self.instances.iter().position(|i| *i == instance);
        match known {
            Some(_) if now.since(self.since) < OVERLAP => return false,
            Some(position) => drop(self.instances.remove(position)),
            None if self.instances.len() >= INSTANCES => drop(self.instances.remove(0)),
            None => {}
        }

        self.instances.push(instance);
        self.since = now;
        known.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: u64 = 7;
    const B: u64 = 8;

    fn at(seconds: u64) -> Now {
        Now(Duration::from_secs(seconds))
    }

    fn handshake(generation: u64, counter: u64) -> Serial {
        (Generation(generation), counter)
    }

    #[test]
    fn an_earlier_start_that_is_active_long_after_is_a_copy() {
        let mut starts = Starts::new(at(0));
        assert!(!starts.note(at(1), handshake(1, 5), A));
        assert!(!starts.note(at(2), handshake(2, 1), B));
        assert!(starts.is_old(handshake(1, 6)) && starts.is_old(handshake(2, 1)));
        assert!(
            !starts.note_old(at(31), handshake(1, 6)),
            "it may be delayed"
        );
        assert!(!starts.note_old(at(40), handshake(1, 5)), "it is a replay");
        assert!(starts.note_old(at(40), handshake(1, 6)));
        assert!(
            !starts.note_old(at(50), handshake(1, 6)),
            "it was counted before"
        );
        assert!(!starts.note_old(at(50), handshake(2, 0)), "the same start");
        assert_eq!(starts.latest(), Generation(2));
    }

    #[test]
    fn an_instance_that_returns_long_after_is_a_copy() {
        let mut starts = Starts::new(at(0));
        let is_copy = [(1, A), (2, B), (3, A), (40, A), (50, A), (80, B), (120, B)]
            .map(|(second, instance)| starts.note(at(second), handshake(1, second), instance));
        assert_eq!(is_copy, [false, false, false, true, false, true, false]);
        // A later start forgets the instances.
        assert!(!starts.note(at(200), handshake(2, 1), A));
    }

    #[test]
    fn the_number_of_instances_is_limited() {
        let mut starts = Starts::new(at(0));
        for instance in 0..1000 {
            assert!(!starts.note(at(60 * instance), handshake(1, instance), instance));
        }
        assert_eq!(starts.instances.len(), INSTANCES);
    }
}
