//! Path MTU discovery: datagram packetization layer PMTUD (RFC 8899) with encrypted echo requests
//! as probes. ICMP messages are only hints, because they may be filtered or forged.
//!
//! ```text
//!          ceiling known             found              10 s of traffic
//! Unknown --------------> Probing -----------> Settled ---------------> Confirming
//!                          ^   ^                | ^                       |   |
//!                          |   +- every 10 min -+ +------- answered ------+   |
//!                          +------------ no answer: a black hole -------------+
//! ```
//!
//! All sizes are of IP packets, header included. Each side measures its own direction.

use std::collections::VecDeque;
use std::time::Duration;

use weft_model::Now;
use weft_model::layout::IPV6_MIN_MTU;

/// Packet size that every path without a relay is assumed to carry.
pub(crate) const BASE: u16 = IPV6_MIN_MTU;
/// Smallest size that weft works with. Its own messages are nearly as long and can't be split. IPv4
/// paths may be narrower than [`BASE`]; IPv6 paths may not.
pub(crate) const FLOOR: u16 = 1200;
/// Ethernet's MTU. If the kernel permits it, it is used before any probe was answered, because
/// nearly every path carries it.
const USUAL: u16 = 1500;
/// Sizes of common links and tunnels. Only these are probed, so a search takes a few round trips.
const COMMON: [u16; 22] = [
    1220, 1240, 1260, BASE, 1300, 1320, 1340, 1360, 1380, 1400, 1420, 1440, 1450, 1460, 1472, 1480,
    1492, USUAL, 2000, 4352, 8000, 9000,
];
/// Unanswered probes of one size after which it counts as too large.
const TRIES: u32 = 4;
/// How long to wait for an answer, besides the round-trip time.
const WAIT: Duration = Duration::from_millis(250);
/// Number of probes whose late answers still count.
const REMEMBERED: usize = 16;
/// Interval of confirmations under traffic.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(10);
/// Interval of searches for a larger size (RFC 8899 §5.1.1, PMTU_RAISE_TIMER).
const RAISE_INTERVAL: Duration = Duration::from_secs(600);

/// State of the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The kernel has not reported its own limit yet.
    Unknown,
    /// The size is fixed, as for TCP.
    Fixed,
    /// Searches the largest size that fits.
    Probing,
    /// The size was found or confirmed at this time.
    Settled(Now),
    /// A probe checks whether the size still fits.
    Confirming,
}

/// An unanswered probe.
#[derive(Clone, Copy, Debug)]
struct Probe {
    size: u16,
    at: Now,
    tries: u32,
}

/// The MTU of one path.
#[derive(Clone, Debug)]
pub(crate) struct Mtu {
    state: State,
    /// Size assumed before any measurement.
    base: u16,
    /// Smallest size to search for.
    floor: u16,
    /// Largest packet that the kernel sends unfragmented; `base` while [`State::Unknown`].
    ceiling: u16,
    /// Largest size that was answered.
    confirmed: Option<u16>,
    /// Smallest size that was not answered.
    bad: Option<u16>,
    probe: Option<Probe>,
    /// Sizes and nonces of recent probes.
    sent: VecDeque<(u16, u64)>,
    /// When a larger size was last searched for.
    raised: Option<Now>,
}

impl Mtu {
    /// Starts the search on a path that probably carries `base` bytes and must carry `floor`.
    pub(crate) fn new(base: u16, floor: u16) -> Self {
        Self {
            state: State::Unknown,
            base,
            floor,
            ceiling: base,
            confirmed: None,
            bad: None,
            probe: None,
            sent: VecDeque::new(),
            raised: None,
        }
    }

    /// A path with an MTU of `size` bytes that is never measured.
    pub(crate) fn fixed(size: u16) -> Self {
        Self {
            state: State::Fixed,
            ..Self::new(size, size)
        }
    }

    /// Sets the largest packet that the kernel sends unfragmented.
    pub(crate) fn set_ceiling(&mut self, ceiling: u16) {
        match self.state {
            State::Fixed => return,
            State::Unknown => {}
            _ if self.ceiling == ceiling => return,
            _ => {}
        }

        self.state = State::Probing;
        self.ceiling = ceiling;
        // An answered size below the new ceiling still fits.
        self.confirmed = self.confirmed.filter(|confirmed| *confirmed <= ceiling);
        self.bad = None;
        self.probe = None;
        self.sent.clear();
    }

    /// Largest packet to send; `None` before the kernel has reported its limit.
    pub(crate) fn size(&self) -> Option<u16> {
        match self.state {
            State::Unknown => return None,
            State::Fixed => return Some(self.base),
            _ => {}
        }

        let optimistic = self.ceiling.min(USUAL);
        // A search for a larger size must not send traffic into the black hole that the last one
        // found.
        let is_measured = self.raised.is_some() && self.confirmed.is_some();
        let is_ruled_out = is_measured || self.bad.is_some_and(|bad| optimistic >= bad);

        let is_narrow = self.bad.is_some_and(|bad| bad <= self.base);
        let assumed = if is_narrow { self.floor } else { self.base };
        let safe = self.confirmed.unwrap_or(assumed.min(self.ceiling));
        Some(if is_ruled_out {
            safe
        } else {
            safe.max(optimistic)
        })
    }

    /// Size to probe now, if any. Call it only under traffic, while the peer answers.
    pub(crate) fn due(&mut self, now: Now, slack: Duration) -> Option<u16> {
        let is_searched = !matches!(self.state, State::Unknown | State::Fixed);
        if !is_searched || self.ceiling <= self.floor {
            return None;
        }

        if let Some(probe) = self.probe {
            if now.since(probe.at) < WAIT + slack {
                return None;
            }
            if probe.tries < TRIES {
                return Some(probe.size);
            }
            self.on_too_large(probe.size);
        }

        if let State::Settled(at) = self.state {
            if now.since(at) < CONFIRM_INTERVAL {
                return None;
            }
            self.state = self.after_settled(now);
        }

        match self.state {
            State::Confirming => self.confirmed,
            _ => self.next(now),
        }
    }

    /// Starts the next search for a larger size, or else a confirmation.
    fn after_settled(&mut self, now: Now) -> State {
        let is_time = self.raised.is_none_or(|at| now.since(at) >= RAISE_INTERVAL);
        if is_time
            && self
                .confirmed
                .is_some_and(|confirmed| confirmed < self.ceiling)
        {
            self.bad = None;
            self.raised = Some(now);
            State::Probing
        } else {
            State::Confirming
        }
    }

    /// Next size of the search. If none is left, the search ends.
    fn next(&mut self, now: Now) -> Option<u16> {
        let next = self.candidate();
        if next.is_none() {
            self.confirmed.get_or_insert(self.floor);
            self.state = State::Settled(now);
            self.raised.get_or_insert(now);
        }
        next
    }

    /// Tries the ceiling first, then Ethernet's MTU, then the middle of the remaining sizes.
    fn candidate(&self) -> Option<u16> {
        let confirmed = self.confirmed.unwrap_or(self.floor);
        let Some(bad) = self.bad else {
            return (confirmed < self.ceiling).then_some(self.ceiling);
        };

        let is_open = |size: &u16| *size > confirmed && *size < bad;
        if is_open(&USUAL) {
            return Some(USUAL);
        }

        let open: Vec<u16> = COMMON.into_iter().filter(is_open).collect();
        let is_floor_left = self.confirmed.is_none() && self.floor < bad;
        let last = is_floor_left.then_some(self.floor);
        open.get(open.len() / 2).copied().or(last)
    }

    pub(crate) fn on_request(&mut self, now: Now, size: u16, nonce: u64) {
        let before = self.probe.filter(|probe| probe.size == size);
        if self.sent.len() >= REMEMBERED {
            self.sent.pop_front();
        }
        self.sent.push_back((size, nonce));
        self.probe = Some(Probe {
            size,
            at: now,
            tries: before.map_or(1, |probe| probe.tries + 1),
        });
    }

    fn on_too_large(&mut self, size: u16) {
        self.state = State::Probing;
        self.probe = None;
        self.bad = Some(self.bad.map_or(size, |bad| bad.min(size)));
        // That a size no longer fits says nothing about smaller ones.
        self.confirmed = self.confirmed.filter(|confirmed| *confirmed < size);
    }

    /// Handles an echo reply. Returns whether it answers one of these probes.
    pub(crate) fn on_echo(&mut self, now: Now, nonce: u64) -> bool {
        let Some(position) = self.sent.iter().position(|(_, sent)| *sent == nonce) else {
            return false;
        };
        let (size, _) = self.sent[position];
        self.sent.remove(position);

        self.probe = self.probe.filter(|probe| probe.size > size);
        self.confirmed = Some(self.confirmed.map_or(size, |confirmed| confirmed.max(size)));
        if self.bad.is_some_and(|bad| bad <= size) {
            // The answer was only late.
            self.bad = None;
        }

        let is_settled = matches!(self.state, State::Settled(_) | State::Confirming);
        if is_settled || self.confirmed == Some(self.ceiling) {
            self.state = State::Settled(now);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a path with the MTU `takes` for so long. Returns the probed sizes.
    fn walk(mtu: &mut Mtu, now: &mut Now, takes: u16, time: Duration) -> Vec<u16> {
        let end = now.plus(time);
        let mut requested = Vec::new();
        while *now < end {
            if let Some(size) = mtu.due(*now, Duration::ZERO) {
                let nonce = now.0.as_millis() as u64;
                mtu.on_request(*now, size, nonce);
                requested.push(size);
                if size <= takes {
                    assert!(mtu.on_echo(*now, nonce));
                }
            }
            *now = now.plus(Duration::from_millis(50));
        }
        requested
    }

    fn secs(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    #[test]
    fn the_kernels_limit_is_used_at_once_and_confirmed_by_one_echo() {
        let (mut mtu, mut now) = (Mtu::new(BASE, FLOOR), Now::default());
        assert_eq!(mtu.size(), None);
        mtu.set_ceiling(1500);
        assert_eq!(mtu.size(), Some(1500));
        assert_eq!(walk(&mut mtu, &mut now, 1500, secs(9)), [1500]);
        assert_eq!(walk(&mut mtu, &mut now, 1500, secs(20)), [1500, 1500]);
    }

    #[test]
    fn jumbo_frames_are_used_only_after_an_answer() {
        let (mut mtu, mut now) = (Mtu::new(BASE, FLOOR), Now::default());
        mtu.set_ceiling(9000);
        assert_eq!(mtu.size(), Some(1500));
        walk(&mut mtu, &mut now, 9000, secs(1));
        assert_eq!(mtu.size(), Some(9000));
        let (mut mtu, mut now) = (Mtu::new(BASE, FLOOR), Now::default());
        mtu.set_ceiling(9000);
        walk(&mut mtu, &mut now, 1500, secs(8));
        assert_eq!(mtu.size(), Some(1500));
    }

    #[test]
    fn every_black_hole_is_found_within_seconds_and_never_overestimated() {
        for takes in FLOOR..=1500 {
            let (mut mtu, mut now) = (Mtu::new(BASE, FLOOR), Now::default());
            mtu.set_ceiling(1500);
            let requested = walk(&mut mtu, &mut now, takes, secs(8));
            let size = mtu.size().unwrap();
            assert!(size <= takes, "{size} where {takes} fit");
            assert!(takes - size < 20, "{size} where {takes} fit");
            assert!(requested.len() <= 7 * TRIES as usize, "{requested:?}");
        }
    }

    #[test]
    fn a_smaller_mtu_is_noticed_and_a_larger_one_is_tried_again() {
        let (mut mtu, mut now) = (Mtu::new(BASE, FLOOR), Now::default());
        mtu.set_ceiling(1500);
        walk(&mut mtu, &mut now, 1500, secs(5));
        walk(&mut mtu, &mut now, 1400, secs(15));
        assert_eq!(mtu.size(), Some(1400));
        walk(&mut mtu, &mut now, 1500, secs(500));
        assert_eq!(mtu.size(), Some(1400));
        walk(&mut mtu, &mut now, 1500, secs(200));
        assert_eq!(mtu.size(), Some(1500));
    }

    #[test]
    fn a_search_for_a_larger_size_loses_no_traffic() {
        let (mut mtu, mut now) = (Mtu::new(BASE, FLOOR), Now::default());
        mtu.set_ceiling(1500);
        walk(&mut mtu, &mut now, 1400, secs(15));
        for _ in 0..1400 {
            walk(&mut mtu, &mut now, 1400, Duration::from_millis(500));
            assert_eq!(mtu.size(), Some(1400), "at {now:?}");
        }
    }

    #[test]
    fn a_lower_limit_of_the_kernel_applies_at_once() {
        let (mut mtu, mut now) = (Mtu::new(BASE, FLOOR), Now::default());
        mtu.set_ceiling(1500);
        walk(&mut mtu, &mut now, 1500, secs(1));
        mtu.set_ceiling(1350);
        assert_eq!(mtu.size(), Some(1350));
        mtu.set_ceiling(1000);
        assert_eq!(mtu.size(), Some(1000));
        assert_eq!(mtu.due(now, Duration::ZERO), None);
    }

    #[test]
    fn a_late_answer_still_counts() {
        let (mut mtu, mut now) = (Mtu::new(BASE, FLOOR), Now::default());
        mtu.set_ceiling(1500);
        let mut late = Vec::new();
        for nonce in 0..=u64::from(TRIES) {
            let size = mtu.due(now, Duration::ZERO).unwrap();
            mtu.on_request(now, size, nonce);
            late.push(nonce);
            now = now.plus(Duration::from_secs(1));
        }
        assert_eq!(mtu.size(), Some(1280));
        assert!(mtu.on_echo(now, late[0]));
        assert_eq!(mtu.size(), Some(1500));
    }

    #[test]
    fn a_fixed_mtu_is_never_probed() {
        let (mut mtu, mut now) = (Mtu::fixed(9033), Now::default());
        assert_eq!(mtu.size(), Some(9033));
        assert!(walk(&mut mtu, &mut now, 1500, secs(30)).is_empty());
        assert_eq!(mtu.size(), Some(9033));
    }

    #[test]
    fn an_unknown_echo_changes_nothing() {
        let mut mtu = Mtu::new(BASE, FLOOR);
        mtu.set_ceiling(1500);
        mtu.on_request(Now::default(), 1500, 7);
        assert!(!mtu.on_echo(Now::default(), 8));
        assert!(mtu.on_echo(Now::default(), 7));
    }
}
