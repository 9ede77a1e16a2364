//! Predicts how requests and transfers fare on a path, with or without repair, and compares two
//! such predictions. All choices between the direct path, its repair and relays use this.

use std::time::Duration;

use weft_model::path::Drawback;
use weft_model::repair::REMAINING_LOSS;

/// Linux waits this long, besides the round trip, before it resends the last packet of a request.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// Differences between the times of requests that don't count.
const NEGLIGIBLE: Duration = Duration::from_millis(2);
/// Factor by which a path must differ to be better or worse.
const MARGIN: f64 = 1.2;
/// Bytes of a TCP segment.
const SEGMENT: f64 = 1400.0;
/// Bytes per round trip of a TCP stream that loses every packet, by Mathis et al. (1997).
const MATHIS: f64 = SEGMENT * 1.22;
/// Senders that exceed the rate of this many such streams don't slow down for loss.
const STREAMS: f64 = 16.0;
/// Rate of a transfer that nothing is known to limit, in bytes per second.
const UNLIMITED: f64 = 1.25e9;
/// Highest rate that is worth the processor's time for parity, in bytes per second.
pub(super) const MAX_REPAIRED: u64 = 125_000_000;
/// Shortest round trip at which parity arrives before a TCP stream has noticed the loss.
pub(super) const LONG_PATH: Duration = Duration::from_millis(5);
/// Bytes per second up to which traffic on a shorter path counts as requests.
const MAX_REQUESTS: u64 = 1_000_000;
/// Share of a transfer that is left beside parity that does not help it.
const BESIDE_PARITY: f64 = 0.75;

/// Measurements of one path. Rates are in bytes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Estimate {
    pub(super) rtt: Duration,
    pub(super) loss: f64,
    /// Rate that the path carries despite that loss.
    pub(super) carried: u64,
    /// Rate at which the path was full.
    pub(super) ceiling: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Outlook {
    /// Average time of a request on an open connection.
    request: Duration,
    /// Bytes per second.
    transfer: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Better,
    Similar,
    Worse(Drawback),
}

/// Longest time that a datagram waits for its parity. Linux's TCP tolerates reordering of a quarter
/// of the round trip (RFC 8985 §6.2).
pub(super) fn block_time(rtt: Duration) -> Duration {
    Duration::from_millis((rtt.as_millis() / 6).clamp(1, 20) as u64)
}

impl Estimate {
    fn limit(self) -> f64 {
        self.ceiling.map_or(UNLIMITED, |rate| rate as f64)
    }

    fn stream(self, loss: f64) -> f64 {
        MATHIS / (self.rtt.as_secs_f64() * loss.sqrt())
    }

    /// A stream waits for a timeout if a packet and its repetition are both lost. On a short path
    /// with heavy loss, that takes most of its time.
    fn stream_with_timeouts(self) -> f64 {
        let waiting = RETRANSMISSION.as_secs_f64() * self.loss.powi(2) / SEGMENT;
        (self.stream(self.loss).recip() + waiting).recip()
    }

    pub(super) fn plain(self) -> Outlook {
        let carried = self.carried as f64;
        let transfer = if carried > self.stream(self.loss) * STREAMS {
            UNLIMITED
        } else {
            self.stream_with_timeouts().max(carried)
        };
        Outlook {
            request: self.rtt + (RETRANSMISSION + self.rtt).mul_f64(self.loss),
            transfer: transfer.min(self.limit()),
        }
    }

    pub(super) fn repaired(self) -> Outlook {
        let transfer = if self.rtt >= LONG_PATH {
            let stream = self.stream(REMAINING_LOSS).min(MAX_REPAIRED as f64);
            stream.min(self.limit() * BESIDE_PARITY)
        } else if self.carried > MAX_REQUESTS {
            self.plain().transfer * BESIDE_PARITY
        } else {
            self.plain().transfer
        };
        Outlook {
            request: self.rtt + block_time(self.rtt).mul_f64(self.loss),
            transfer,
        }
    }

    /// The outlook with a repair, if that is possible and pays.
    pub(super) fn best(self, can_repair: bool) -> Outlook {
        if can_repair && compare(self.plain(), self.repaired()) == Verdict::Better {
            self.repaired()
        } else {
            self.plain()
        }
    }
}

/// Judges `other`. It is worse if either requests or transfers would suffer.
pub(super) fn compare(current: Outlook, other: Outlook) -> Verdict {
    let is_slower =
        |one: Outlook, than: Outlook| one.request > than.request.mul_f64(MARGIN) + NEGLIGIBLE;
    let is_narrower = |one: Outlook, than: Outlook| one.transfer * MARGIN < than.transfer;

    if is_slower(other, current) {
        Verdict::Worse(Drawback::Slower)
    } else if is_narrower(other, current) {
        Verdict::Worse(Drawback::Narrower)
    } else if is_slower(current, other) || is_narrower(current, other) {
        Verdict::Better
    } else {
        Verdict::Similar
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MBIT: u64 = 125_000;

    fn path(millis: f64, loss_percent: f64, mbit: u64) -> Estimate {
        Estimate {
            rtt: Duration::from_secs_f64(millis / 1000.0),
            loss: loss_percent / 100.0,
            carried: mbit * MBIT,
            ceiling: None,
        }
    }

    #[test]
    fn repair_pays_for_requests_and_for_streams_that_loss_slows_down() {
        let narrower = Verdict::Worse(Drawback::Narrower);
        for (estimate, verdict) in [
            (path(40.0, 1.0, 3), Verdict::Better),
            (path(40.0, 0.1, 10), Verdict::Better),
            (path(40.0, 1.0, 290), narrower),
            (path(0.3, 3.0, 1), Verdict::Better),
            (path(0.3, 1.0, 500), narrower),
            (path(0.3, 0.05, 1), Verdict::Similar),
        ] {
            let found = compare(estimate.plain(), estimate.repaired());
            assert_eq!(found, verdict, "{estimate:?}");
        }
    }

    #[test]
    fn a_short_path_with_heavy_loss_loses_against_a_longer_one_with_less() {
        let [direct, relay] = [path(0.6, 20.0, 0), path(1.2, 8.0, 0)].map(Estimate::plain);
        assert_eq!(compare(direct, relay), Verdict::Better);
    }

    #[test]
    fn a_clean_relay_loses_if_it_is_far_or_full() {
        let full = Estimate {
            ceiling: Some(10 * MBIT),
            ..path(1.0, 0.0, 10)
        };
        let slower = Verdict::Worse(Drawback::Slower);
        let narrower = Verdict::Worse(Drawback::Narrower);
        for (direct, can_repair, relay, verdict) in [
            (path(0.5, 4.0, 0), false, path(200.0, 0.0, 0), slower),
            (path(0.5, 8.0, 100), false, full, narrower),
            (path(0.5, 8.0, 0), true, path(1.0, 0.0, 0), Verdict::Better),
            (path(20.0, 20.0, 0), true, path(40.0, 0.0, 0), slower),
            (
                path(20.0, 20.0, 0),
                false,
                path(40.0, 0.0, 0),
                Verdict::Better,
            ),
        ] {
            let found = compare(direct.best(can_repair), relay.plain());
            assert_eq!(found, verdict, "{direct:?} {relay:?}");
        }
    }
}
