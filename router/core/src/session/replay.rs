//! Replay protection: a sliding window of received counters (RFC 6479).

/// How far a datagram's counter may be behind the highest one.
pub const WINDOW: u64 = 8192;
const WORDS: u64 = WINDOW / 64 + 1;

/// A set of recent counters of one direction of a session. For received ones, use it only after
/// successful decryption.
pub struct ReplayWindow {
    last: u64,
    words: [u64; WORDS as usize],
}

impl ReplayWindow {
    pub fn new() -> Self {
        Self {
            last: 0,
            words: [0; WORDS as usize],
        }
    }

    /// Notes `counter`. Returns false if it was noted before, or is too old to tell.
    pub fn accept(&mut self, counter: u64) -> bool {
        if counter > self.last {
            self.advance(counter);
        } else if self.last - counter >= WINDOW {
            return false;
        }

        let (word, bit) = position(counter);
        let fresh = self.words[word] & bit == 0;
        self.words[word] |= bit;
        fresh
    }

    /// The lowest counter that the window still knows about.
    pub fn oldest(&self) -> u64 {
        self.last.saturating_sub(WINDOW - 1)
    }

    pub fn contains(&self, counter: u64) -> bool {
        let (word, bit) = position(counter);
        (self.oldest()..=self.last).contains(&counter) && self.words[word] & bit != 0
    }

    /// Returns whether the set had this counter. Never use it for replay protection.
    pub fn remove(&mut self, counter: u64) -> bool {
        let had = self.contains(counter);
        if had {
            let (word, bit) = position(counter);
            self.words[word] &= !bit;
        }
        had
    }

    fn advance(&mut self, counter: u64) {
        let from = self.last / 64;
        let to = counter / 64;
        // Clear one word more than the window has, because the oldest word is only partly outside.
        for step in 1..=(to - from).min(WORDS) {
            self.words[((from + step) % WORDS) as usize] = 0;
        }
        self.last = counter;
    }
}

/// The word and the bit of a counter.
fn position(counter: u64) -> (usize, u64) {
    (((counter / 64) % WORDS) as usize, 1 << (counter % 64))
}

impl Default for ReplayWindow {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    /// Reference model: the set of all counters.
    #[derive(Default)]
    struct Model {
        seen: BTreeSet<u64>,
        last: u64,
    }

    impl Model {
        fn accept(&mut self, counter: u64) -> bool {
            self.last = self.last.max(counter);
            self.last - counter < WINDOW && self.seen.insert(counter)
        }
    }

    #[test]
    fn first_counters_are_accepted_once() {
        let mut window = ReplayWindow::new();
        assert!(window.accept(0));
        assert!(!window.accept(0));
        assert!(window.accept(8192));
        assert!(window.accept(1));
        assert!(!window.accept(1));
        assert!(window.accept(u64::MAX));
        assert!(!window.accept(8193));
    }

    proptest! {
        #[test]
        fn it_agrees_with_the_slow_model(steps in proptest::collection::vec((0u8..4, 0u64..20_000), 1..400)) {
            let (mut window, mut model) = (ReplayWindow::new(), Model::default());
            for (how, by) in steps {
                let counter = match how {
                    0 => model.last + by % 3,
                    1 => model.last.saturating_sub(by % 64),
                    2 => model.last.saturating_sub(by),
                    _ => model.last + by,
                };
                let is_recent = model.last.saturating_sub(counter) < WINDOW;
                prop_assert_eq!(window.contains(counter), is_recent && model.seen.contains(&counter));
                prop_assert_eq!(window.accept(counter), model.accept(counter));
            }
        }
    }
}
