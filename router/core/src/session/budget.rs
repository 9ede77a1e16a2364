//! Limits for the probes and handshakes with which a host reacts to silent or lossy peers. Peers
//! also seem so when hosts are overloaded, and an unlimited reaction would keep them overloaded.

use std::time::Duration;

use crate::path::paths::Permit;
use weft_model::path::Path;
use weft_model::{Now, Quota, TokenBucket};

/// Time in which a host earns one echo request, unless it is slow.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Echo requests that may be sent at once.
const IDLE_BURST: u64 = 30;
const TRAFFIC_BURST: u64 = 120;
const QUOTA: Quota = Quota::one_per(PROBE_INTERVAL, TRAFFIC_BURST);

/// Cost in echo requests.
#[derive(Clone, Copy)]
pub(super) enum Cost {
    Probe = 1,
    RelayedProbe = 4,
    Handshake = 6,
}

impl Cost {
    pub(super) fn of_probe(path: Path) -> Self {
        match path {
            Path::Direct(_) => Self::Probe,
            Path::Relayed(_) => Self::RelayedProbe,
        }
    }
}

/// Links with traffic have a reserve that idle links can't use.
#[derive(Clone, Copy)]
pub(super) enum Urgency {
    Idle,
    Traffic,
}

#[derive(Default)]
pub(super) struct Budget {
    bucket: TokenBucket,
}

impl Budget {
    pub(super) fn has_room(&self, now: Now, urgency: Urgency) -> bool {
        let reserve = match urgency {
            Urgency::Idle => TRAFFIC_BURST - IDLE_BURST,
            Urgency::Traffic => 0,
        };
        self.bucket.exceeds(QUOTA, now, reserve)
    }

    /// Returns whether the datagram may be sent. A slow host pays `stretch` times the cost.
    pub(super) fn spend(&mut self, now: Now, cost: Cost, urgency: Urgency, stretch: u32) -> bool {
        if !self.has_room(now, urgency) {
            return false;
        }

        let tokens = cost as u64 * u64::from(stretch);
        self.bucket.spend(QUOTA, now, tokens);
        true
    }
}

/// Requests that watch for loss, on all links together.
const WATCH_QUOTA: Quota = Quota::one_per(Duration::from_millis(25), 200);
/// Requests of trials and probations. A trial that has begun can overdraw it.
const TRIAL_QUOTA: Quota = Quota::one_per(Duration::from_millis(20), TRIAL_BURST);
const TRIAL_BURST: u64 = 60_000;
const MAX_TRIALS: usize = 3;

/// The limits for measuring paths that work. They are separate, so that failover never waits.
#[derive(Default)]
pub(super) struct Measuring {
    watch: TokenBucket,
    trial: TokenBucket,
    /// Number of links with a trial.
    pub(super) trials: usize,
    /// See [`Permit::uplink_delay`].
    pub(super) uplink_delay: Duration,
}

impl Measuring {
    pub(super) fn take_watch(&mut self, now: Now) -> bool {
        self.watch.take(WATCH_QUOTA, now, 1)
    }

    /// Loss hurts most, so one trial and half of the requests are reserved for it.
    pub(super) fn permit(&self, now: Now, detours: bool) -> Permit {
        let has_plenty = self.trial.exceeds(TRIAL_QUOTA, now, TRIAL_BURST / 2);
        Permit {
            detours,
            loss_trial: self.trials < MAX_TRIALS && self.trial.exceeds(TRIAL_QUOTA, now, 0),
            delay_trial: self.trials + 1 < MAX_TRIALS && has_plenty,
            probation: has_plenty,
            uplink_delay: self.uplink_delay,
        }
    }

    pub(super) fn spend_on_burst(&mut self, now: Now, requests: u8) {
        self.trial.spend(TRIAL_QUOTA, now, requests.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probes(budget: &mut Budget, second: u64, urgency: Urgency, stretch: u32) -> usize {
        let now = Now(Duration::from_secs(second));
        let mut count = 0;
        while budget.spend(now, Cost::Probe, urgency, stretch) {
            count += 1;
        }
        count
    }

    #[test]
    fn idle_links_leave_a_reserve_and_slow_hosts_send_less() {
        let mut budget = Budget::default();
        assert_eq!(probes(&mut budget, 0, Urgency::Idle, 1), 30);
        assert_eq!(probes(&mut budget, 1, Urgency::Idle, 1), 10);
        assert_eq!(probes(&mut budget, 2, Urgency::Idle, 2), 5);
        assert_eq!(probes(&mut budget, 2, Urgency::Traffic, 1), 90);
    }
}
