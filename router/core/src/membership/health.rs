//! Estimates whether this node itself is the reason for the silence of others, after the idea of
//! local health in Lifeguard (Dadgar, Phillips and Currey, 2018). Such a node must not accuse
//! others: each false suspicion causes work on all hosts, and so more false suspicions.

use std::time::Duration;

use weft_model::Now;

/// Number of timers whose median lateness counts. A single pause is no overload.
const SAMPLES: usize = 9;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// Lateness of timers, and round-trip time of most peers, from which times are doubled. Each
/// further doubling takes twice as much.
const LATE: Duration = Duration::from_millis(40);
const SLOW_REPLIES: Duration = Duration::from_millis(400);
pub(super) const MAX_STRETCH: u32 = 8;
/// Time without a reason after which the stretch is halved.
const RECOVERY: Duration = Duration::from_secs(3);
/// How long a node saves work after it was slow. It has no reserves, so the full cost of the next
/// suspicion would make it slow again.
const CONVALESCENCE: Duration = Duration::from_secs(60);
/// How long timers must be late before the user is warned, and punctual before the warning ends.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// Silence of all members from which a node assumes that its own network is out.
const ISOLATED_AFTER: Duration = Duration::from_millis(900);
/// Silence after which it suspects them nevertheless.
const ISOLATED_UNTIL: Duration = Duration::from_secs(8);
/// Isolation after which links are silent, and the time in which they are all probed again.
const OUTAGE: Duration = Duration::from_secs(2);
const RETURN: Duration = Duration::from_secs(5);
/// Time after an isolation in which silence is no excuse. The few survivors of a large failure
/// hear each other rarely, and must still find the dead members.
const REPEATED: Duration = Duration::from_secs(40);
/// Fewer members may well fail together.
const MIN_MEMBERS: usize = 5;
/// Maximum time that a node's stretch adds to a batch window.
const MAX_WINDOW_GROWTH: Duration = Duration::from_secs(2);

/// Returns how long a node with this stretch collects work that a healthy one collects for `usual`.
/// Events reach slow nodes further apart, so a fixed window would make them handle each one alone.
pub(crate) fn batch_window(usual: Duration, stretch: u32) -> Duration {
    (usual * stretch.pow(2)).min(usual + MAX_WINDOW_GROWTH)
}

#[derive(Debug)]
pub(super) struct Health {
    /// Lateness of the last timers, newest first.
    lateness: [Duration; SAMPLES],
    /// Median round-trip time of the peers.
    rtt: Duration,
    stretch: u32,
    /// When the stretch last changed or was needed.
    stretch_at: Now,
    /// When the timers were last late.
    late_at: Option<Now>,
    is_overloaded: bool,
    /// When the timers last agreed with `is_overloaded`.
    confirmed_at: Now,
    /// When any peer was last heard.
    last_seen: Option<Now>,
    /// When the last isolation ended.
    returned_at: Option<Now>,
    sampled_at: Now,
}

fn stretch_for(delay: Duration, unit: Duration) -> u32 {
    let mut stretch = 1;
    while stretch < MAX_STRETCH && delay >= unit * stretch {
        stretch *= 2;
    }
    stretch
}

impl Health {
    pub(super) fn new(now: Now) -> Self {
        Self {
            lateness: [Duration::ZERO; SAMPLES],
            rtt: Duration::ZERO,
            stretch: 1,
            stretch_at: now,
            late_at: None,
            is_overloaded: false,
            confirmed_at: now,
            last_seen: None,
            returned_at: None,
            sampled_at: now,
        }
    }

    pub(super) fn on_timer(&mut self, now: Now, due: Now) {
        self.sample(now, due);
        let mut sorted = self.lateness;
        sorted.sort_unstable();
        let median = sorted[SAMPLES / 2];

        let needed = stretch_for(median, LATE).max(stretch_for(self.rtt, SLOW_REPLIES));
        if needed >= self.stretch || now.since(self.stretch_at) >= RECOVERY {
            self.stretch = needed.max(self.stretch / 2);
            self.stretch_at = now;
        }

        let is_late = median >= LATE;
        if is_late {
            self.late_at = Some(now);
        }
        if is_late == self.is_overloaded || now.since(self.confirmed_at) >= WARN_AFTER {
            self.is_overloaded = is_late;
            self.confirmed_at = now;
        }
    }

    pub(super) fn set_rtt(&mut self, median: Duration) {
        self.rtt = median;
    }

    /// Handles a datagram. `due` is the time of the next timer.
    pub(super) fn on_seen(&mut self, now: Now, due: Now) {
        let is_repeated = self.returned_at.is_some_and(|at| now.since(at) < REPEATED);
        if !is_repeated && self.silence(now) >= OUTAGE {
            self.returned_at = Some(now);
        }
        self.last_seen = Some(now);

        // A long queue of datagrams keeps the timers from running at all.
        if now.since(due.max(self.sampled_at)) >= SAMPLE_INTERVAL {
            self.sample(now, due);
        }
    }

    fn silence(&self, now: Now) -> Duration {
        now.since(self.last_seen.unwrap_or(now))
    }

    fn sample(&mut self, now: Now, due: Now) {
        self.lateness.rotate_right(1);
        self.lateness[0] = now.since(due);
        self.sampled_at = now;
    }

    /// Factor for all intervals and timeouts; 1 on a healthy node.
    pub(super) fn stretch(&self) -> u32 {
        self.stretch
    }

    pub(super) fn was_late_recently(&self, now: Now) -> bool {
        self.late_at.is_some_and(|at| now.since(at) < CONVALESCENCE)
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.is_overloaded
    }

    /// Whether all of this many other members fell silent a few seconds ago, or the first of them
    /// has only just been heard again.
    pub(super) fn is_isolated(&self, now: Now, members: usize) -> bool {
        if members < MIN_MEMBERS {
            return false;
        }
        match self.returned_at.map(|at| now.since(at)) {
            Some(back_for) if back_for < REPEATED => back_for < RETURN,
            _ => (ISOLATED_AFTER..ISOLATED_UNTIL).contains(&self.silence(now)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(health: &mut Health, now: &mut Now, timers: usize, late_millis: u64) {
        for _ in 0..timers {
            let due = now.plus(Duration::from_millis(200));
            *now = due.plus(Duration::from_millis(late_millis));
            health.on_timer(*now, due);
        }
    }

    #[test]
    fn rare_datagrams_excuse_the_silence_of_others_only_for_a_while() {
        let at = |seconds| Now(Duration::from_secs(seconds));
        let mut health = Health::new(at(0));
        for second in (0..36).step_by(3) {
            health.on_seen(at(second), at(second));
            assert_eq!(health.is_isolated(at(second + 2), 15), second < 6);
            assert!(!health.is_isolated(at(second + 2), 4));
        }
    }

    #[test]
    fn slow_nodes_collect_work_for_longer_but_not_without_limit() {
        let millis =
            |usual, stretch| batch_window(Duration::from_millis(usual), stretch).as_millis();
        assert_eq!(
            [1, 2, 8].map(|stretch| millis(25, stretch)),
            [25, 100, 1600]
        );
        assert_eq!(millis(250, MAX_STRETCH), 2250);
    }

    #[test]
    fn only_lasting_lateness_is_overload_and_it_ends() {
        let mut now = Now::default();
        let mut health = Health::new(now);

        run(&mut health, &mut now, 1, 20_000);
        assert_eq!((health.stretch(), health.is_overloaded()), (1, false));

        run(&mut health, &mut now, 15, 300);
        assert_eq!((health.stretch(), health.is_overloaded()), (8, true));

        run(&mut health, &mut now, 55, 0);
        assert_eq!((health.stretch(), health.is_overloaded()), (1, false));
    }

    #[test]
    fn slow_replies_stretch_times_without_blaming_this_host() {
        let mut now = Now::default();
        let mut health = Health::new(now);
        health.set_rtt(Duration::from_secs(1));
        run(&mut health, &mut now, 50, 0);
        assert_eq!((health.stretch(), health.is_overloaded()), (4, false));
    }
}
