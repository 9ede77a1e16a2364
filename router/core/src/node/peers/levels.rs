//! The members' protocol levels, and the level that the cluster has started.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Peers;
use crate::node::replica::Replica;
use weft_model::objects::Level;
use weft_model::{Generation, NodeId, Now};

/// How long a refused handshake shows that a member runs. Both sides try again within minutes.
const RUNNING_FOR: Duration = Duration::from_secs(600);

pub(in crate::node) struct Levels {
    own: Level,
    started: Level,
    /// The level of each member's latest start, by its record or its handshake.
    known: BTreeMap<NodeId, (Generation, Level)>,
    /// The last refused handshake of each member.
    refused: BTreeMap<NodeId, Now>,
}

impl Levels {
    pub(in crate::node) fn new(own: Level, started: Level) -> Self {
        Self {
            own,
            started,
            known: BTreeMap::new(),
            refused: BTreeMap::new(),
        }
    }

    pub(in crate::node) fn started(&self) -> Level {
        self.started
    }

    pub(in crate::node) fn is_too_old(&self, id: &NodeId) -> bool {
        self.of(id).is_some_and(|level| level < self.started)
    }

    /// Whether a member runs, although it is too old.
    pub(super) fn is_refused(&self, id: &NodeId) -> bool {
        self.refused.contains_key(id) && self.is_too_old(id)
    }

    /// Returns the other members with a lower level than this node, or an unknown one.
    pub(in crate::node) fn behind(&self, replica: &Replica) -> BTreeMap<NodeId, Option<Level>> {
        let others = replica.member_ids().filter(|id| *id != replica.id());
        let levels = others.map(|id| (id, self.of(&id)));
        levels
            .filter(|(_, level)| *level < Some(self.own))
            .collect()
    }

    fn of(&self, id: &NodeId) -> Option<Level> {
        self.known.get(id).map(|(_, level)| *level)
    }

    pub(super) fn forget(&mut self, id: &NodeId) {
        self.known.remove(id);
        self.refused.remove(id);
    }

    pub(super) fn expire(&mut self, now: Now) {
        self.refused.retain(|_, at| now.since(*at) < RUNNING_FOR);
    }
}

impl Peers {
    pub(in crate::node) fn levels(&self) -> &Levels {
        &self.levels
    }

    /// Handles the level in a member's record. A handshake of the same start takes precedence.
    pub(in crate::node) fn on_level(&mut self, id: NodeId, start: Generation, level: Level) {
        if self
            .levels
            .known
            .get(&id)
            .is_none_or(|known| known.0 < start)
        {
            self.levels.known.insert(id, (start, level));
        }
    }

    /// Handles the level in a handshake. Returns whether the member's level has changed.
    pub(in crate::node) fn on_announced(
        &mut self,
        now: Now,
        id: NodeId,
        start: Generation,
        level: Level,
    ) -> bool {
        // A replay of an earlier start's handshake proves nothing.
        if self
            .levels
            .known
            .get(&id)
            .is_some_and(|known| known.0 > start)
        {
            return false;
        }

        if level < self.levels.started {
            self.levels.refused.insert(id, now);
        }
        let before = self.levels.known.insert(id, (start, level));
        before.is_none_or(|known| known.1 != level)
    }

    /// Ends the sessions with members below this level, and permits no others.
    pub(in crate::node) fn start_level(&mut self, level: Level) {
        self.levels.started = level;
        self.sessions.set_lowest_level(level);

        let linked = self.sessions.linked();
        let too_old: Vec<NodeId> = linked.filter(|id| self.levels.is_too_old(id)).collect();
        for id in too_old {
            self.close_session(&id);
        }
    }
}
