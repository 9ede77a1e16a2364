//! Starts this release's protocol level.
//!
//! The level is available once all members have it. It starts only with the first data that needs
//! it, so that hosts can go back until then.

use std::collections::BTreeSet;

use super::Cluster;
use crate::node::durable::Then;
use crate::node::io::{CommandError, Output};
use crate::node::removal::Cause;
use crate::node::removal::lookup::find_node;
use crate::store::{self, Batch};
use weft_model::{ErrorKind, NodeId, Now, command};

impl Cluster {
    /// Reads the levels in the records of these nodes.
    pub(super) fn read_levels(
        &mut self,
        now: Now,
        nodes: &BTreeSet<NodeId>,
        out: &mut Vec<Output>,
    ) {
        let me = self.replica.id();
        for id in nodes.iter().filter(|id| **id != me) {
            if self.replica.roster().is_member(id)
                && let Some(info) = self.replica.catalog.node(id)
                && let Some(start) = self.replica.catalog.start_of(id)
            {
                self.peers.on_level(*id, start, info.level());
            }
        }
        self.update_level(now, out);
    }

    /// Follows the members that have started the level, and tells the catalog whether it may be used.
    pub(super) fn update_level(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.peers.levels().started() >= self.config.level {
            return;
        }

        let behind = self.peers.levels().behind(&self.replica);
        let replica = &self.replica;
        let has_started = |id: &NodeId| {
            let info = replica.catalog.node(id);
            info.is_some_and(|info| info.started >= self.config.level)
        };
        // A worker must not be able to shut members out.
        let is_believed = |id: &NodeId| {
            behind.is_empty() || *id == replica.id() || replica.roster().is_administrator(id)
        };
        if replica
            .member_ids()
            .any(|id| has_started(&id) && is_believed(&id))
        {
            return self.start_level(now, out);
        }

        let held_back = (!behind.is_empty()).then(|| self.held_back(behind.keys()));
        self.replica.catalog.set_held_back(held_back);
        self.start_level_if_used(now, out);
    }

    /// Must precede the storing of own records, so that no older program opens them.
    pub(super) fn start_level_if_used(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.peers.levels().started() < self.config.level && self.replica.catalog.needs_level() {
            self.start_level(now, out);
        }
    }

    /// Starts the level for data that needs it. `refused` begins the error if a member lacks it.
    pub(super) fn require_level(
        &mut self,
        refused: &str,
        now: Now,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        if self.peers.levels().started() >= self.config.level {
            return Ok(());
        }

        let behind = self.peers.levels().behind(&self.replica);
        if !behind.is_empty() {
            let until = self.held_back(behind.keys());
            return Err(CommandError::conflict(format!("{refused} {until}")));
        }
        self.start_level(now, out);
        Ok(())
    }

    fn start_level(&mut self, now: Now, out: &mut Vec<Output>) {
        let level = self.config.level;
        self.writing.store(store::format_batch(level), out);
        self.peers.start_level(level);
        self.replica.catalog.set_held_back(None);
        self.changes.mark_view();
        // The check writes this node's record.
        self.upkeep.schedule_check(now);
    }

    /// Handles `weft node leave-behind`.
    pub(super) fn start_level_without(
        &mut self,
        now: Now,
        hosts: &[String],
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let mut behind = self.peers.levels().behind(&self.replica);
        let level = self.config.level;
        let mut named = BTreeSet::new();
        for host in hosts {
            let text = format!("nothing waits for {host}; see: weft status");
            let (id, name) = match find_node(host, Cause::Unwanted, &self.replica, &self.space) {
                Ok((id, name)) if behind.contains_key(&id) => (id, name),
                // That kind is the error for this node.
                Err(error) if error.kind != ErrorKind::Invalid => return Err(error),
                _ => return Err(CommandError::conflict(text)),
            };
            if !self.peers.is_down(&id) {
                let text = format!("{name} is running, and would be cut off; upgrade it instead");
                return Err(CommandError::conflict(text));
            }
            named.insert(id);
        }

        if self.peers.levels().started() < level {
            behind.retain(|id, _| !named.contains(id));
            if !behind.is_empty() {
                return Err(CommandError::conflict(format!(
                    "nothing was changed, because other hosts lack weft {level} too: {}",
                    self.replica.sorted_names(behind.keys()).join(", ")
                )));
            }
            self.start_level(now, out);
        }
        self.write_node_info(now, out);
        self.persist(now, Batch::new(), then, out);
        Ok(())
    }

    /// Returns the end of an error about something that needs the level.
    fn held_back<'a>(&self, behind: impl Iterator<Item = &'a NodeId>) -> String {
        let names = self.replica.sorted_names(behind);
        format!(
            "until all hosts run weft {}; upgrade {}. Only for hosts that stay off for long: {}",
            self.config.level,
            names.join(", "),
            command!("weft node leave-behind").args(&names)
        )
    }
}
