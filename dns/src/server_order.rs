//! Order in which the host's resolvers are asked, and whose answer is used.
//!
//! The C library asks the first server, waits five seconds, and asks the next. The first server's
//! answer takes precedence, since it may know names that others deny. weft keeps this order, with
//! two differences: the next server is asked shortly before the first one's time is over, so that
//! its answer arrives while the client still waits; and a server that did not answer last time gets
//! little time until it answers again, so that a dead first server delays nobody.
//!
//! ```text
//! asked --- its turn: only its answer counts --- over: any answer counts --- timeout: no answer
//!                               \- the next server is asked
//! ```

use std::time::Duration;

/// A turn is this much shorter than the client's timeout, so that the answer arrives in time.
const MARGIN: Duration = Duration::from_millis(500);
/// How long before the end of a turn the next server is asked.
const HEADSTART: Duration = Duration::from_secs(1);
/// Length of the turn of a server that did not answer last time.
const SHORT_TURN: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    Idle,
    /// Asked; only its answer counts until then.
    Asked(Duration),
    /// It refused, was unreachable, or failed.
    Failed,
    Answered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Ask this server.
    Ask(usize),
    /// Wait for answers until then.
    Wait(Duration),
    /// Use this server's answer.
    Take(usize),
    /// No server can answer.
    GiveUp,
}

/// One query. Times count from its start.
#[derive(Debug)]
pub(crate) struct Round {
    attempts: Vec<Attempt>,
    turn_lengths: Vec<Duration>,
    end: Duration,
}

impl Round {
    /// `silent` says for each server whether it failed to answer last time.
    pub(crate) fn new(silent: &[bool], timeout: Duration, attempts: u32) -> Self {
        let usual = timeout.saturating_sub(MARGIN).max(SHORT_TURN);
        Self {
            attempts: vec![Attempt::Idle; silent.len()],
            turn_lengths: silent
                .iter()
                .map(|&is_silent| if is_silent { SHORT_TURN } else { usual })
                .collect(),
            end: timeout * attempts,
        }
    }

    pub(crate) fn on_answer(&mut self, server: usize) {
        self.attempts[server] = Attempt::Answered;
    }

    pub(crate) fn on_failure(&mut self, server: usize) {
        self.attempts[server] = Attempt::Failed;
    }

    /// Whether the server's turn has ended without an answer.
    pub(crate) fn was_silent(&self, server: usize, now: Duration) -> bool {
        matches!(self.attempts[server], Attempt::Asked(until) if until <= now)
    }

    /// Returns the next step at this time.
    pub(crate) fn next(&mut self, now: Duration) -> Step {
        if now >= self.end {
            return Step::GiveUp;
        }

        let mut ask_next_at = Duration::ZERO;
        // Until this time, only answers of earlier servers count.
        let mut turns_end = Duration::ZERO;
        let mut awaits_answer = false;
        for (server, attempt) in self.attempts.iter_mut().enumerate() {
            match *attempt {
                Attempt::Answered if turns_end <= now => return Step::Take(server),
                Attempt::Answered => return Step::Wait(turns_end),
                Attempt::Idle if ask_next_at <= now => {
                    *attempt = Attempt::Asked(now.max(turns_end) + self.turn_lengths[server]);
                    return Step::Ask(server);
                }
                Attempt::Idle => return Step::Wait(ask_next_at),
                Attempt::Asked(until) => {
                    awaits_answer = true;
                    turns_end = turns_end.max(until);
                    ask_next_at = turns_end.saturating_sub(HEADSTART);
                }
                Attempt::Failed => {}
            }
        }

        // Late answers are better than none.
        if awaits_answer {
            Step::Wait(self.end)
        } else {
            Step::GiveUp
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn the_first_resolver_takes_precedence_during_its_turn() {
        let mut round = Round::new(&[false; 2], TIMEOUT, 2);
        assert_eq!(round.next(ms(0)), Step::Ask(0));
        assert_eq!(round.next(ms(0)), Step::Wait(ms(3500)));
        assert_eq!(round.next(ms(3500)), Step::Ask(1));
        round.on_answer(1);
        assert_eq!(round.next(ms(3600)), Step::Wait(ms(4500)));
        round.on_answer(0);
        assert_eq!(round.next(ms(4400)), Step::Take(0));
    }

    #[test]
    fn a_silent_resolver_is_skipped_before_the_client_times_out() {
        let mut round = Round::new(&[false; 2], TIMEOUT, 2);
        round.next(ms(0));
        round.next(ms(3500));
        round.on_answer(1);
        assert_eq!(round.next(ms(4500)), Step::Take(1));
        assert!(round.was_silent(0, ms(4500)) && !round.was_silent(1, ms(4500)));
    }

    #[test]
    fn a_silent_resolver_is_retried_with_little_delay() {
        let mut round = Round::new(&[true, false], TIMEOUT, 2);
        assert_eq!(
            [round.next(ms(0)), round.next(ms(0))],
            [Step::Ask(0), Step::Ask(1)]
        );
        round.on_answer(1);
        assert_eq!(round.next(ms(20)), Step::Wait(ms(300)));
        round.on_answer(0);
        assert_eq!(
            round.next(ms(40)),
            Step::Take(0),
            "back to the first at once"
        );
    }

    #[test]
    fn a_failing_resolver_passes_its_turn_on() {
        let mut round = Round::new(&[false; 3], TIMEOUT, 2);
        round.next(ms(0));
        round.on_failure(0);
        assert_eq!(round.next(ms(1)), Step::Ask(1));
        round.on_failure(1);
        assert_eq!(round.next(ms(2)), Step::Ask(2));
        round.on_failure(2);
        assert_eq!(round.next(ms(3)), Step::GiveUp);
    }

    #[test]
    fn a_late_answer_is_better_than_none() {
        let mut round = Round::new(&[false], TIMEOUT, 2);
        round.next(ms(0));
        assert_eq!(round.next(ms(6000)), Step::Wait(ms(10_000)));
        round.on_answer(0);
        assert_eq!(round.next(ms(7000)), Step::Take(0));
        assert_eq!(round.next(ms(10_000)), Step::GiveUp);
    }
}
