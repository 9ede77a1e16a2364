//! State of the offloads, for this host and each peer. An offload that turns out to be broken is
//! switched off at run time.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use weft_model::Backoff;
use weft_model::underlay::{Offload, OffloadState};

const STATES: [OffloadState; 5] = [
    OffloadState::On,
    OffloadState::SwitchedOff,
    OffloadState::Absent,
    OffloadState::Refused,
    OffloadState::Failing,
];

/// State of one offload, shared by all threads. Initially on.
#[derive(Debug, Default)]
pub(crate) struct Switch(AtomicU8);

impl Switch {
    pub(crate) fn is_on(&self) -> bool {
        self.state() == OffloadState::On
    }

    pub(crate) fn state(&self) -> OffloadState {
        STATES[usize::from(self.0.load(Ordering::Relaxed)) % STATES.len()]
    }

    pub(crate) fn set(&self, state: OffloadState) {
        self.0.store(state as u8, Ordering::Relaxed);
    }
}

/// Offloads that the TAP supports, so that the kernel does the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TapOffloads {
    pub(crate) tcp: bool,
    pub(crate) udp: bool,
    /// Incomplete checksums.
    pub(crate) checksums: bool,
}

impl TapOffloads {
    /// Everything that a current kernel supports.
    #[cfg(any(test, feature = "measure"))]
    pub(crate) const ALL: TapOffloads = TapOffloads {
        tcp: true,
        udp: true,
        checksums: true,
    };
}

/// Offloads of the whole host.
#[derive(Debug, Default)]
pub(crate) struct Offloads([Switch; Offload::ALL.len()]);

impl Offloads {
    /// Enables all offloads except those in `without`.
    pub(crate) fn new(without: &[Offload]) -> Self {
        let offloads = Self::default();
        for offload in without {
            offloads.step_down(*offload, OffloadState::SwitchedOff);
        }
        offloads
    }

    pub(crate) fn is_on(&self, offload: Offload) -> bool {
        self.0[offload as usize].is_on()
    }

    pub(crate) fn state(&self, offload: Offload) -> OffloadState {
        self.0[offload as usize].state()
    }

    /// Switches `offload` off for the reason `why`. If it is already off, the old reason is kept.
    pub(crate) fn step_down(&self, offload: Offload, why: OffloadState) {
        if self.is_on(offload) {
            self.0[offload as usize].set(why);
        }

        // Super-packets need incomplete checksums.
        if offload == Offload::Csum {
            self.step_down(Offload::Tso, why);
            self.step_down(Offload::Uso, why);
        }
    }

    /// Switches `offload` on again if it was off because it had failed.
    pub(crate) fn step_up(&self, offload: Offload) {
        if self.state(offload) == OffloadState::Failing {
            self.0[offload as usize].set(OffloadState::On);
        }
    }

    pub(crate) fn read(&self) -> Vec<(Offload, OffloadState)> {
        let all = Offload::ALL.into_iter();
        all.map(|offload| (offload, self.state(offload))).collect()
    }

    pub(crate) fn for_tap(&self) -> TapOffloads {
        TapOffloads {
            tcp: self.is_on(Offload::Tso),
            udp: self.is_on(Offload::Uso),
            checksums: self.is_on(Offload::Csum),
        }
    }
}

/// Number of merged datagrams needed for a decision.
const MIN_SAMPLES: u32 = 256;

/// Time until GRO is tried again after its first failure.
const PAUSE: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff::new(PAUSE, Duration::from_secs(3600));

/// Watches whether datagrams merged by the kernel (GRO) are still authentic. If most are not, GRO
/// is switched off, which only costs speed. It is tried again later, because another network card
/// or forged datagrams may have been the cause.
#[derive(Debug)]
pub(crate) struct GroWatch {
    authentic: u32,
    forged: u32,
    /// How long GRO will be off next time.
    pause: Duration,
    /// When to try again, while GRO is off.
    retry_at: Option<Instant>,
}

impl Default for GroWatch {
    fn default() -> Self {
        Self {
            authentic: 0,
            forged: 0,
            pause: PAUSE,
            retry_at: None,
        }
    }
}

impl GroWatch {
    /// Counts merged datagrams. Returns true when GRO should be switched off.
    pub(crate) fn record(&mut self, authentic: u32, forged: u32) -> bool {
        self.authentic += authentic;
        self.forged += forged;
        if self.authentic + self.forged < MIN_SAMPLES {
            return false;
        }

        let broken = self.forged > self.authentic;
        if !broken {
            self.pause = PAUSE;
        }
        self.authentic = 0;
        self.forged = 0;
        broken
    }

    /// Must be called when GRO was switched off.
    pub(crate) fn schedule_retry(&mut self, now: Instant) {
        self.retry_at = Some(now + self.pause);
        self.pause = BACKOFF.after(self.pause);
    }

    /// Whether it is time to try again. Returns true once. The clock is only read while GRO is off.
    pub(crate) fn take_retry(&mut self, now: impl FnOnce() -> Instant) -> bool {
        let is_due = self.retry_at.is_some_and(|at| at <= now());
        if is_due {
            self.retry_at = None;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_switch_returns_the_state_that_was_set() {
        let switch = Switch::default();
        for state in STATES {
            switch.set(state);
            assert_eq!(switch.state(), state);
        }
    }

    #[test]
    fn without_checksum_offload_there_are_no_super_packets() {
        let offloads = Offloads::new(&[Offload::Uso]);
        let joins = offloads.for_tap();
        assert_eq!((joins.tcp, joins.udp, joins.checksums), (true, false, true));
        offloads.step_down(Offload::Csum, OffloadState::Absent);
        assert_eq!(offloads.state(Offload::Tso), OffloadState::Absent);
        assert_eq!(offloads.state(Offload::Uso), OffloadState::SwitchedOff);
        assert!(offloads.is_on(Offload::Gso) && offloads.is_on(Offload::Gro));
    }

    #[test]
    fn failed_gro_is_retried_ever_more_rarely_until_it_works() {
        let (mut watch, start) = (GroWatch::default(), Instant::now());
        assert!(!watch.take_retry(|| panic!("GRO has not failed")));
        let mut pauses = Vec::new();
        for _ in 0..8 {
            assert!(watch.record(0, MIN_SAMPLES));
            watch.schedule_retry(start);
            let pause = (1..).find(|s| watch.take_retry(|| start + Duration::from_secs(*s)));
            assert!(!watch.take_retry(|| panic!("a retry is in progress")));
            pauses.push(pause.unwrap());
        }
        assert_eq!(pauses, [60, 120, 240, 480, 960, 1920, 3600, 3600]);
        assert!(!watch.record(MIN_SAMPLES, 0));
        watch.schedule_retry(start);
        assert!(watch.take_retry(|| start + PAUSE));
    }

    #[test]
    fn only_failed_offloads_are_switched_on_again() {
        let offloads = Offloads::new(&[Offload::Uso]);
        offloads.step_down(Offload::Gro, OffloadState::Failing);
        offloads.step_up(Offload::Gro);
        offloads.step_up(Offload::Uso);
        assert!(offloads.is_on(Offload::Gro) && !offloads.is_on(Offload::Uso));
    }

    #[test]
    fn a_few_forged_datagrams_do_not_switch_gro_off() {
        let mut watch = GroWatch::default();
        assert!(!(0..1000).any(|_| watch.record(10, 3)));
        assert!((0..100).any(|_| watch.record(1, 7)));
    }
}
