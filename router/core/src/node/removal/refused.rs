//! Handles refusals: a peer that makes no session with this node says why.

use crate::membership::Membership;
use crate::node::cluster::Cluster;
use crate::node::durable::Then;
use crate::node::entry::meta::generation_batch;
use crate::node::io::Output;
use crate::roster::Removal;
use crate::session::handshake::Refusal;
use weft_model::warning;
use weft_model::warning::ClusterWarning;
use weft_model::{Generation, NodeId, Now};

impl Cluster {
    pub(in crate::node) fn on_refused(
        &mut self,
        now: Now,
        peer: NodeId,
        refusal: &Refusal,
        out: &mut Vec<Output>,
    ) {
        match refusal {
            Refusal::Outdated(seen) => self.on_outdated(now, *seen, out),
            Refusal::NoMember(shown) => {
                let Some(record) = self.meta.roster.read_refusal(shown) else {
                    return;
                };
                match self.roster().removal_in(&record) {
                    Some(removal) => self.on_removed(now, removal, &record, out),
                    // The issuer forked its chain: it wrote two records under the number that
                    // admitted this node. Adding the record to the roster reports the fork.
                    None => self.apply_roster_record(now, peer, &record),
                }
            }
        }
    }

    /// A peer has had a session with a later start of this node. If no peer knows the current
    /// start, or it has not written anything, the disk is an old copy and the clock is behind: the
    /// node continues as a later start. Otherwise another process has this node's key.
    fn on_outdated(&mut self, now: Now, seen: Generation, out: &mut Vec<Output>) {
        if seen < self.life.generation() || !self.life.is_believed(seen) {
            return;
        }
        let is_clone = self.life.is_in_use();
        if is_clone {
            let node = warning::Node {
                id: self.me.id(),
                name: Some(self.config.name.clone()),
            };
            self.warn_once(ClusterWarning::CloneOfThisNode { node }, out);
        }
        self.reserve_later(now, seen, !is_clone, out);
    }

    /// Checks before the first write whether this node's own log, which the peers kept, has records
    /// of later starts. A peer that has just started itself may have accepted this start as the
    /// latest. Returns true if the node must become a later start first.
    pub(in crate::node) fn overtakes_own_log(&mut self, now: Now, out: &mut Vec<Output>) -> bool {
        let last = self.catalog.outdated_by();
        let Some(last) = last.filter(|last| self.life.is_believed(*last)) else {
            return false;
        };
        if self.life.overtake(last) {
            self.reserve_later(now, last, true, out);
        }
        true
    }

    /// Writes down a generation later than `seen`, so that the next start exceeds it. With
    /// `becomes` the current start takes it on as soon as it is durable.
    fn reserve_later(&mut self, now: Now, seen: Generation, becomes: bool, out: &mut Vec<Output>) {
        let later = Generation(seen.0.saturating_add(1));
        let then = if becomes {
            vec![Then::BecomeLater(later)]
        } else {
            Vec::new()
        };
        self.persist(now, generation_batch(later), then, out);
    }

    /// Continues as a later start, whose generation is on disk, and notifies all peers.
    pub(in crate::node) fn become_later(
        &mut self,
        now: Now,
        later: Generation,
        out: &mut Vec<Output>,
    ) {
        if !self.life.become_later(later) {
            return;
        }
        let wall = self.time(now);
        match self.catalog.become_later(later, &self.me, wall) {
            Ok(written) => self.publish(now, written, Vec::new(), out),
            Err(why) => out.push(Output::ClusterWarning(
                ClusterWarning::RecordsNotRewritten { why },
            )),
        }
        self.peers.membership = Membership::new(self.me.id(), later, self.random.fork(), now);
        self.sessions
            .set_generation(now, later, &self.meta.roster, &mut self.events.sessions);
        self.on_roster(now, out);
        self.changes.mark_view();
    }

    /// This node was removed while it was off, or the member that admitted it had been removed
    /// before.
    fn on_removed(&mut self, now: Now, removal: Removal, record: &[u8], out: &mut Vec<Output>) {
        self.apply_roster_record(now, removal.by, record);
        // The removal may be that of another node: its issuer wrote it in place of the record that
        // admitted this node. Earlier records may be missing here, and nobody sends them to a
        // removed node.
        if self.is_member() && self.roster().would_exclude(&removal, &self.me.id()) {
            self.warn_once(self.removal_warning(removal.subject, removal.by), out);
        }
    }

    /// Alarm for a host that is no member any more, because `by` removed `subject`.
    pub(super) fn removal_warning(&self, subject: NodeId, by: NodeId) -> ClusterWarning {
        if subject == self.me.id() {
            ClusterWarning::Removed {
                by: self.describe_node(&by),
            }
        } else {
            ClusterWarning::LetInByRemoved {
                by: self.describe_node(&subject),
            }
        }
    }
}
