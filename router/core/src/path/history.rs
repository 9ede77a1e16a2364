//! The recent echo requests along one path. A reply counts however late it is, so that a slow
//! path or host is not mistaken for one that loses packets.

use std::collections::VecDeque;
use std::time::Duration;

use weft_model::Now;

/// Number of requests from which the loss is computed.
pub const LOSS_WINDOW: usize = 32;
/// Time after which a request counts as lost, unless round trips take longer.
const LOST_AFTER: Duration = Duration::from_secs(3);
/// Age of the last request at which the loss is unknown.
const STALE_AFTER: Duration = Duration::from_secs(120);
/// Unanswered requests in a row that show an outage, if they span [`LOST_AFTER`].
const OUTAGE: usize = 4;
/// Time by which a network can reorder datagrams.
const REORDERING: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
struct Request {
    nonce: u64,
    sent: Now,
    is_answered: bool,
    is_taken: bool,
}

/// Requests, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct History(VecDeque<Request>);

impl History {
    pub(super) fn on_request(&mut self, now: Now, nonce: u64) {
        if self.0.len() >= LOSS_WINDOW {
            self.0.pop_front();
        }
        self.0.push_back(Request {
            nonce,
            sent: now,
            is_answered: false,
            is_taken: false,
        });
    }

    /// Returns the round-trip time, unless the reply is unknown or a duplicate.
    pub(super) fn on_reply(&mut self, now: Now, nonce: u64) -> Option<Duration> {
        let mut all = self.0.iter();
        let index = all.position(|request| request.nonce == nonce && !request.is_answered)?;
        let first_unanswered = self.overtaken();
        self.0[index].is_answered = true;
        let sent = self.0[index].sent;

        // An outage that is over says nothing about the present loss.
        if index >= first_unanswered + OUTAGE
            && sent.since(self.0[first_unanswered].sent) >= LOST_AFTER
        {
            self.0.drain(..index);
        }
        Some(now.since(sent))
    }

    /// Returns, once for each request that a later one has overtaken, whether it was answered.
    pub(super) fn take_settled(&mut self) -> Option<bool> {
        let latest = self.0.get(self.overtaken().checked_sub(1)?)?.sent;
        let request = self.0.iter_mut().find(|request| !request.is_taken)?;
        request.is_taken = request.is_answered || latest.since(request.sent) >= REORDERING;
        request.is_taken.then_some(request.is_answered)
    }

    /// Excludes all requests so far from [`Self::take_settled`].
    pub(super) fn dismiss(&mut self) {
        for request in &mut self.0 {
            request.is_taken = true;
        }
    }

    /// Time between the first and the last of the requests that follow the last answered one.
    pub(super) fn unanswered_for(&self) -> Duration {
        match (self.0.get(self.overtaken()), self.0.back()) {
            (Some(first), Some(last)) => last.sent.since(first.sent),
            _ => Duration::ZERO,
        }
    }

    /// Lost requests in percent, without those that may be in flight. `slack` is the time that a
    /// reply may take.
    pub(super) fn loss_percent(&self, now: Now, slack: Duration) -> Option<u8> {
        let latest = self.0.back()?.sent;
        if now.since(latest) >= STALE_AFTER {
            return None;
        }

        let timeout = LOST_AFTER.max(slack * 2);
        let expired = self
            .0
            .partition_point(|request| latest.since(request.sent) >= timeout);
        let decided = expired.max(self.overtaken());

        let requests = self.0.iter().take(decided);
        let lost = requests.filter(|request| !request.is_answered).count();
        u8::try_from((lost * 100).checked_div(decided)?).ok()
    }

    /// Number of requests up to the last answered one.
    fn overtaken(&self) -> usize {
        let last = self.0.iter().rposition(|request| request.is_answered);
        last.map_or(0, |index| index + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tick(number: u64) -> Now {
        Now(Duration::from_millis(500 * number))
    }

    #[test]
    fn late_replies_are_measured_and_not_lost() {
        let mut history = History::default();
        for number in 0..100 {
            history.on_request(tick(number), number);
            if let Some(earlier) = number.checked_sub(4) {
                let rtt = history.on_reply(tick(number), earlier);
                assert_eq!(rtt, Some(Duration::from_secs(2)));
                assert_eq!(history.on_reply(tick(number), earlier), None);
                assert_eq!(history.loss_percent(tick(100), Duration::ZERO), Some(0));
            }
        }
    }

    #[test]
    fn loss_is_current_or_unknown() {
        let mut history = History::default();
        for number in 0..=40 {
            history.on_request(tick(number), number);
        }
        assert_eq!(history.loss_percent(tick(40), Duration::ZERO), Some(100));

        history.on_reply(tick(40), 40);
        assert_eq!(history.loss_percent(tick(41), Duration::ZERO), Some(0));
        assert_eq!(history.loss_percent(tick(400), Duration::ZERO), None);
    }

    #[test]
    fn loss_excludes_requests_in_flight() {
        let mut history = History::default();
        for number in 0..4 {
            history.on_request(tick(number), number);
            assert_eq!(history.loss_percent(tick(100), Duration::ZERO), None);
        }

        history.on_reply(tick(4), 0);
        history.on_reply(tick(4), 2);
        assert_eq!(history.loss_percent(tick(100), Duration::ZERO), Some(33));

        for number in 4..100 {
            history.on_request(tick(number), number);
        }
        assert_eq!(history.loss_percent(tick(100), Duration::ZERO), Some(100));
    }
}
