//! Raises the share of a newly ready backend in steps. Each host begins when it learns that the
//! backend is ready. A new daemon gives all ready backends their full share.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use weft_model::WallMicros;
use weft_model::objects::Endpoint;

/// Steps before the full share. The first has a tenth of it.
const STEPS: u16 = 9;

/// One moment on both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub instant: Instant,
    pub wall: WallMicros,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlowStart {
    /// The ready backends, each with the beginning of its slow start while that lasts.
    ready: BTreeMap<Ipv4Addr, Option<Instant>>,
    pub(crate) next_step: Option<Instant>,
}

impl SlowStart {
    /// Changes the proportions of `shares`. `now` is `None` in a daemon's first plan.
    pub(crate) fn apply<'a>(
        shares: &mut [(Ipv4Addr, u16)],
        ready: impl Iterator<Item = &'a Endpoint>,
        length: Duration,
        before: Option<&Self>,
        now: Option<Moment>,
    ) -> Self {
        let beginning = |backend: &Endpoint| {
            let Moment { instant, wall } = now?;
            let since = match before {
                Some(before) => before
                    .ready
                    .get(&backend.ip)
                    .copied()
                    .unwrap_or(Some(instant))?,
                // The frontend or the setting is new. The first of several new replicas must not
                // get the load of the others, so the container's age decides.
                None => {
                    let age = wall.0.saturating_sub(backend.details_revision()?);
                    instant.checked_sub(Duration::from_micros(age))?
                }
            };
            (instant < since + length).then_some(since)
        };
        let ready: BTreeMap<_, _> = ready.map(|e| (e.ip, beginning(e))).collect();

        let mut next_step = None;
        for (ip, share) in shares {
            let current = ready
                .get(ip)
                .and_then(|since| step_at((*since)?, length, now?.instant));
            *share *= current.map_or(STEPS + 1, |(step, _)| step);
            next_step = next_step
                .into_iter()
                .chain(current.map(|(_, end)| end))
                .min();
        }
        Self { ready, next_step }
    }
}

/// Returns the number of the current step, and its end.
fn step_at(since: Instant, length: Duration, now: Instant) -> Option<(u16, Instant)> {
    let mut ends = (1..=STEPS).map(|step| (step, since + length * step.into() / STEPS.into()));
    ends.find(|(_, end)| now < *end)
}
