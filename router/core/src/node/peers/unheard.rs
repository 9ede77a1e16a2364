//! Members that the current start has not heard yet. For the first seconds they don't count as
//! down. Otherwise a host that restarts would drop all other members' names and services until each
//! had answered.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_model::{NodeId, Now};

/// Live members have answered by then, even if a handshake was lost.
const GREETED_WITHIN: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(in crate::node) struct Unheard {
    members: BTreeSet<NodeId>,
    until: Now,
}

impl Unheard {
    pub(super) fn new(members: BTreeSet<NodeId>, now: Now) -> Self {
        Self {
            members,
            until: now.plus(GREETED_WITHIN),
        }
    }

    pub(in crate::node) fn contains(&self, id: &NodeId) -> bool {
        self.members.contains(id)
    }

    pub(in crate::node) fn remove(&mut self, id: &NodeId) -> bool {
        self.members.remove(id)
    }

    /// Returns true once silent members may count as down.
    pub(in crate::node) fn expire(&mut self, now: Now) -> bool {
        let is_over = self.until <= now && !self.members.is_empty();
        if is_over {
            self.members.clear();
        }
        is_over
    }

    pub(in crate::node) fn deadline(&self) -> Option<Now> {
        (!self.members.is_empty()).then_some(self.until)
    }
}
