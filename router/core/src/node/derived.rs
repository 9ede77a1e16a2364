//! Updates everything that depends on roster and catalog after they changed: peers, owners of the
//! address range, addresses in use, and alarms.

use std::time::Duration;

use super::cluster::Cluster;
use super::io::Output;
use weft_model::objects::{Abilities, Kind};
use weft_model::warning::ClusterWarning;
use weft_model::{NodeId, Now};

/// Pause between two updates for other members' records, per member of a large cluster. An update
/// takes time in proportion to the cluster, and a node that catches up gets thousands of records.
const PAUSE_PER_MEMBER: Duration = Duration::from_micros(250);

/// Limits how often other members' records cause an update.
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
}

impl Cluster {
    /// Handles records from other members: at once, unless a large cluster has just changed.
    pub(super) fn on_records(&mut self, now: Now, out: &mut Vec<Output>) {
        self.upkeep.pause.is_pending = true;
        if now >= self.upkeep.pause.until {
            self.end_pause(now, out);
        }
    }

    /// Handles the records that have arrived during a pause. Must precede decisions about
    /// addresses.
    pub(super) fn end_pause(&mut self, now: Now, out: &mut Vec<Output>) {
        if !std::mem::take(&mut self.upkeep.pause.is_pending) {
            return;
        }
        // A node that catches up also gets the records of all former members.
        let roster = self.roster();
        let is_behind = roster.is_old() && self.sync.agreed().is_none();
        if roster.is_large() || is_behind {
            let former = if is_behind { roster.revoked().len() } else { 0 };
            let nodes = (roster.members().len() + former) as u32;
            self.upkeep.pause.until = now.plus(PAUSE_PER_MEMBER * nodes);
        }
        self.on_catalog(now, out);
    }

    /// Handles a change of the roster: adds new members as peers, and disconnects removed ones.
    pub(super) fn on_roster(&mut self, now: Now, out: &mut Vec<Output>) {
        let members: Vec<NodeId> = self.meta.roster.members().map(|member| member.id).collect();
        self.add_peers(now, members, out);
        self.limit_roster();
        self.classify_removals(now, out);
        self.disconnect_removed(now, out);
        self.update_secret(now, out);
    }

    /// A member without a record yet is new. If it were old, it could not have joined with a long
    /// roster.
    fn limit_roster(&mut self) {
        let has_older = self
            .roster()
            .members()
            .filter_map(|member| self.catalog.node(&member.id))
            .any(|info| !Abilities(info.caps).has(Abilities::CLEANUP));
        self.meta.roster.set_older_members(has_older);
    }

    /// Makes these members peers, unless they are already.
    pub(super) fn add_peers(&mut self, now: Now, members: Vec<NodeId>, out: &mut Vec<Output>) {
        let me = self.me.id();
        for id in members.into_iter().filter(|id| *id != me) {
            self.peers.membership.add_seed(id);
            let is_in_use =
                |id: &NodeId| self.meta.roster.is_member(id) || !self.sessions.is_at_rest(id);
            match self.peers.numbers.assign(id, is_in_use) {
                Some((_, Some(batch))) => {
                    self.persist(now, batch, Vec::new(), out);
                    self.changes.mark_tunnels();
                    self.changes.mark_view();
                }
                Some((_, None)) => {}
                None => out.push(Output::ClusterWarning(ClusterWarning::TooManyPeers)),
            }
        }
        self.choose_sparse(now);
    }

    /// Handles a change of the roster by records of other members.
    pub(super) fn on_members_changed(&mut self, now: Now, out: &mut Vec<Output>) {
        self.restore_removals(now, out);
        self.update_members(now, out);
    }

    /// Updates everything that depends on who is a member.
    pub(super) fn update_members(&mut self, now: Now, out: &mut Vec<Output>) {
        self.on_roster(now, out);
        self.changes.mark_view();
        self.changes.mark_tunnels();
    }

    /// Handles a change of the catalog: updates addresses, ring and view.
    pub(super) fn on_catalog(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.catalog.has_changed() {
            return;
        }
        if self.life.is_ready() {
            let closed = self.catalog.close_own_log();
            self.persist(now, closed, Vec::new(), out);
        }
        let changes = self.catalog.take_changes();
        if !changes.nodes.is_empty() {
            self.limit_roster();
        }
        for peer in &changes.nodes {
            // The record of a removed node still counts, but nobody connects to it.
            let is_peer = *peer != self.me.id() && self.roster().is_member(peer);
            if is_peer && self.catalog.node(peer).is_some() {
                self.update_addresses(now, *peer);
                self.prove_start(now, *peer);
            }
        }
        let mine = changes
            .endpoints
            .iter()
            .filter(|(of, _)| *of == self.me.id());
        self.upkeep
            .networks
            .on_endpoints(mine.map(|(_, key)| key.clone()));
        let services_changed = changes.has_shared(Kind::SERVICE);
        let (meta, catalog) = (&self.meta, &self.catalog);
        let (space_changed, resting) = self.space.update(now, meta, catalog, &changes);
        self.persist(now, resting, Vec::new(), out);
        self.changes.mark_tunnels_if(space_changed);
        let duplicates = self.catalog.duplicates_under(&changes.shared);
        self.report_duplicates(duplicates, out);
        self.changes.mark_view();
        self.schedule_check(now);
        self.retry_waiting(now, out);
        self.retry_early_requests(out);
        if space_changed {
            self.maintain_space(now, out);
            self.finish_removals(now, out);
        }
        if changes.has_shared(Kind::NETWORK) {
            self.request_shares(now);
        }
        if services_changed || changes.has_shared(Kind::NETWORK) {
            self.remove_orphaned_extras(now, out);
        }
        if services_changed || space_changed && !self.upkeep.vips_are_unique {
            self.separate_services(now, out);
        }
        self.update_secret(now, out);
    }
}
