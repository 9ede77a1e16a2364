//! Groups of echo requests that measure the loss of one path.

use std::time::Duration;

use weft_model::Now;

/// Most requests of one burst that chance explains. More show an outage.
const MAX_LASTING: u32 = 3;

/// Requests that were sent together. Their nonces are consecutive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Burst {
    pub(super) at: Now,
    pub(super) count: u8,
    first_nonce: u64,
    /// One bit per request.
    answered: u32,
    rtt: Option<Duration>,
}

/// The sum of several bursts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) sent: u32,
    pub(super) lost: u32,
    /// Lost requests, but only a few of each burst in the worst outage, so that a single one weighs
    /// little.
    pub(super) lasting: u32,
    pub(super) shortest: Option<Duration>,
}

impl Tally {
    pub(super) fn of<'a>(bursts: impl IntoIterator<Item = &'a Burst>) -> Self {
        let mut tally = Self::default();
        let mut outage = 0;
        let mut worst_outage = 0;
        for burst in bursts {
            let lost = u32::from(burst.count) - burst.answered.count_ones();
            tally.sent += u32::from(burst.count);
            tally.lost += lost;
            outage = match lost.saturating_sub(MAX_LASTING) {
                0 => 0,
                excess => outage + excess,
            };
            worst_outage = worst_outage.max(outage);
            tally.shortest = tally.shortest.into_iter().chain(burst.rtt).min();
        }
        tally.lasting = tally.lost - worst_outage;
        tally
    }

    /// The lowest loss that could have given this tally by chance, at two standard deviations.
    pub(super) fn lower_ratio(&self) -> f64 {
        let lost = f64::from(self.lost);
        (lost - 2.0 * lost.sqrt()).max(0.0) / f64::from(self.sent.max(1))
    }

    pub(super) fn percent(&self) -> u8 {
        let rounded = (self.lost * 100 + self.sent / 2) / self.sent.max(1);
        u8::try_from(rounded).unwrap_or(100)
    }
}

/// Bursts, oldest first. The owner limits their number.
#[derive(Clone, Debug, Default)]
pub(super) struct Bursts(Vec<Burst>);

impl Bursts {
    pub(super) fn on_sent(&mut self, now: Now, first_nonce: u64, count: u8) {
        self.0.push(Burst {
            at: now,
            count,
            first_nonce,
            answered: 0,
            rtt: None,
        });
    }

    /// Returns the round-trip time if this is the first reply to one of the bursts.
    pub(super) fn on_reply(&mut self, now: Now, nonce: u64) -> Option<Duration> {
        let position = |burst: &Burst| nonce.wrapping_sub(burst.first_nonce);
        let mut bursts = self.0.iter_mut();
        let burst = bursts.rfind(|burst| position(burst) < u64::from(burst.count))?;

        burst.answered |= 1 << position(burst);
        if burst.rtt.is_some() {
            return None;
        }
        burst.rtt = Some(now.since(burst.at));
        burst.rtt
    }

    pub(super) fn all(&self) -> &[Burst] {
        &self.0
    }

    /// The bursts that a later one has overtaken. Replies to the others may only be late.
    pub(super) fn settled(&self) -> &[Burst] {
        let last = self.0.iter().rposition(|burst| burst.rtt.is_some());
        &self.0[..last.unwrap_or(0)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_overtaken_requests_are_lost_and_late_replies_count_once() {
        let at = |seconds| Now(Duration::from_secs(seconds));
        let mut bursts = Bursts::default();
        bursts.on_sent(at(0), u64::MAX, 10);
        bursts.on_sent(at(1), 100, 10);
        assert_eq!(bursts.on_reply(at(2), 9), None);
        assert_eq!(Tally::of(bursts.settled()), Tally::default());

        for nonce in [109, 8, 8, u64::MAX] {
            bursts.on_reply(at(3), nonce);
        }
        let tally = Tally::of(bursts.settled());
        assert_eq!((tally.percent(), tally.lasting), (80, MAX_LASTING));
        assert_eq!(tally.shortest, Some(Duration::from_secs(3)));
    }
}
