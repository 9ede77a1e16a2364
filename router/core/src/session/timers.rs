//! Timeouts and intervals of sessions.

use std::time::Duration;

use crate::crypto::Random;
use weft_model::{Backoff, Now};

/// How often a link is checked: counters, keepalives and silence.
pub(super) const POLL: Duration = Duration::from_millis(250);
/// Keepalive interval with traffic, or while a keepalive is unanswered.
pub(super) const KEEPALIVE_BUSY: Duration = Duration::from_millis(500);
/// Keepalive interval of an idle link. Common NATs keep a UDP mapping for 30 s.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(25);
/// Extra keepalive interval per session, from some seventy sessions on. Otherwise keepalives would
/// be most of a large cluster's traffic. Gossip uses all sessions anyway, and nodes behind a NAT
/// keep the 25 s.
const KEEPALIVE_SHARE: Duration = Duration::from_millis(350);
/// How long a session counts as busy after a packet.
pub(super) const BUSY_FOR: Duration = Duration::from_secs(15);
/// Interval of checks and keepalives while packets are sent and none comes back: a client may be
/// waiting for a connection.
pub(super) const KEEPALIVE_UNANSWERED: Duration = Duration::from_millis(125);
/// Silence after which new connections avoid a peer, so that a host that dies is avoided within a
/// second. Noticing it takes up to [`POLL`] longer.
pub(super) const REPORT_SILENT_AFTER: Duration = Duration::from_millis(600);
/// Number of lost keepalives that this needs: a network may lose one or two, or this host may have
/// been suspended.
pub(super) const REPORT_SILENT_PROBES: u32 = 3;
/// Time and number of lost keepalives after which new connections avoid a peer that is heard but
/// does not reply. They are higher than for silence, because a congested path also loses replies.
pub(super) const DEAF_AFTER: Duration = Duration::from_millis(1000);
pub(super) const DEAF_PROBES: u32 = 6;
/// Time without a reply after which the user is warned of such a peer.
pub(super) const WARN_DEAF_AFTER: Duration = Duration::from_secs(8);
/// Silence that restarts [`WARN_DEAF_AFTER`]. A peer that receives nothing probes more often.
pub(super) const OUTAGE: Duration = Duration::from_secs(6);
/// Interval at which an idle link measures a round-trip time again that was unusually long.
pub(super) const REMEASURE_INTERVAL: Duration = Duration::from_secs(5);
/// Silence after which other paths are tried. Shorter silence may only mean a restart of the peer's
/// daemon. Then its kernel still forwards packets, but only along the current path.
pub(super) const SILENT_AFTER: Duration = Duration::from_secs(1);
/// Silence after which the peer has probably lost its keys. A new handshake starts while the old
/// session stays.
pub(super) const REINITIATE_AFTER: Duration = Duration::from_secs(3);
/// When an unsuccessful handshake is given up, together with the session.
pub(super) const GIVE_UP_AFTER: Duration = Duration::from_secs(30);
/// When the initiator renews a session with traffic.
pub(super) const REKEY_AFTER: Duration = Duration::from_secs(120);
/// When it renews one without traffic. With hundreds of peers, new keys every two minutes would
/// cost more than all gossip. The first packet makes them due at once.
pub(super) const REKEY_QUIET: Duration = Duration::from_secs(1800);
/// How much later the responder renews a session, if the initiator does not.
pub(super) const REKEY_GRACE: Duration = Duration::from_secs(10);
/// How long a replaced session decrypts datagrams in flight.
pub(super) const KEEP_REPLACED: Duration = Duration::from_secs(10);
/// Lifetime of an incomplete handshake.
pub(super) const HALF_OPEN: Duration = Duration::from_secs(10);
/// When a session with nothing but probes is closed.
pub(super) const IDLE_AFTER: Duration = Duration::from_secs(600);
/// The same in a large cluster, for a session without packets. Longer than the keepalive interval
/// of sessions that it relays.
pub(super) const SPARE_AFTER: Duration = Duration::from_secs(40);
/// The same if the peer doesn't answer.
pub(super) const SPARE_IF_SILENT: Duration = Duration::from_secs(5);
/// How long an own handshake waits for the peer's.
pub(super) const YIELD_TIME: Duration = Duration::from_secs(1);
/// How long the node with the lower id insists on its own handshake.
pub(super) const INSIST_TIME: Duration = Duration::from_secs(3);
/// Two sessions established within this time were initiated by both sides at once.
pub(super) const SIMULTANEOUS: Duration = Duration::from_secs(5);
/// How long a cookie is used. The peer accepts it for at least this long.
pub(super) const COOKIE_USE: Duration = Duration::from_secs(50);

/// Intervals at which an idle link measures the distance to its peer.
pub(super) const DISTANCE_PROBES: Backoff = Backoff::new(POLL, Duration::from_secs(60));
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// Keepalive interval of an idle link, for a node with so many sessions.
pub(super) fn keepalive_idle(sessions: usize) -> Duration {
    let share = KEEPALIVE_SHARE * u32::try_from(sessions).unwrap_or(u32::MAX);
    share.clamp(KEEPALIVE_IDLE, KEEPALIVE_IDLE * 12)
}

/// The same for a path that depends on a NAT mapping.
pub(super) fn keepalive_nat() -> Duration {
    KEEPALIVE_IDLE
}

/// Delay before the next try: 250 ms, doubling to 5 s, with 25% jitter.
pub(super) fn retry_after(tries: u32, random: &mut Random) -> Duration {
    let micros = RETRY.delay(tries).as_micros() as u64;
    Duration::from_micros(micros * 3 / 4 + random.range(micros / 2))
}

/// Own tries to establish a session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dial {
    pub(super) since: Now,
    pub(super) next: Now,
    pub(super) tries: u32,
    /// Only another member needs the session, and the cluster is large or the peer was unreachable.
    /// It then uses no relays, or all nodes would ask each other to reach a dead one, for ever.
    pub(super) is_for_other: bool,
    /// The only reason is that the peer is silent, so its next datagram ends the tries.
    pub(super) is_for_silence: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_slow_down_to_five_seconds() {
        let mut random = Random::from_seed([1; 32]);
        for (tries, millis) in [(0, 250), (1, 500), (4, 4000), (5, 5000), (60, 5000)] {
            let after = retry_after(tries, &mut random).as_millis();
            assert!(
                (millis * 3 / 4..=millis * 5 / 4).contains(&after),
                "{after}"
            );
        }
    }
}
