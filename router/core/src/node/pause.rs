//! Limits how often the records of other members cause an update of the state derived from them.

use std::time::Duration;

use crate::membership::batch_window;
use crate::roster::Roster;
use weft_model::Now;

/// Pause between two updates for other members' records, per member of a large cluster. An update
/// takes time in proportion to the cluster, and a node that catches up gets thousands of records.
const PAUSE_PER_MEMBER: Duration = Duration::from_micros(250);

/// Returns the shortest time between two updates, or zero if they are cheap. `stretch` is this
/// node's own slowness.
pub(super) fn between_updates(roster: &Roster, has_caught_up: bool, stretch: u32) -> Duration {
    // A node that catches up also gets the records of all former members.
    let is_behind = roster.is_old() && !has_caught_up;
    if !roster.is_large() && !is_behind {
        return Duration::ZERO;
    }

    let former = if is_behind { roster.revoked().len() } else { 0 };
    let nodes = (roster.members().len() + former) as u32;
    batch_window(PAUSE_PER_MEMBER * nodes, stretch)
}

#[derive(Debug, Default)]
pub(super) struct Pause {
    until: Now,
    /// Records have arrived during the pause.
    is_pending: bool,
}

impl Pause {
    pub(super) fn deadline(&self) -> Option<Now> {
        self.is_pending.then_some(self.until)
    }

    /// Notes that records have arrived. Returns whether the update is due at once.
    pub(super) fn on_records(&mut self, now: Now) -> bool {
        self.is_pending = true;
        now >= self.until
    }

    /// Ends this pause, and begins the next one.
    pub(super) fn restart(&mut self, now: Now, length: Duration) {
        self.is_pending = false;
        self.until = now.plus(length);
    }
}
