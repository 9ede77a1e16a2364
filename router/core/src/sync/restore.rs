//! Decides when a node that was restored from a backup has its own chain back.

use std::collections::BTreeMap;

use super::{Sync, UNKNOWN_PEERS_WAIT};
use crate::roster::{Head, Roster};
use weft_model::{NodeId, Now};

/// The first summary of its roster that a peer has sent.
#[derive(Debug)]
pub(super) struct ShownRoster {
    at: Now,
    /// Empty if both rosters were equal.
    heads: BTreeMap<NodeId, Head>,
}

impl ShownRoster {
    /// Whether the peer's records have arrived, or never will. The last one can complete the peer's
    /// own removal.
    fn is_fetched(&self, now: Now, roster: &Roster) -> bool {
        let mut heads = self.heads.iter();
        heads.all(|(issuer, head)| head.length <= roster.chain_len(issuer))
            || now.since(self.at) >= UNKNOWN_PEERS_WAIT
    }
}

impl Sync {
    /// Whether a node that is [ready](Self::ready) has all of its roster records that its peers have.
    pub(crate) fn knows_own_chain(&self, now: Now, roster: &Roster) -> bool {
        // Former members don't count: a removed host answers too, but has only the earlier records.
        let answers = || {
            let others = roster.members().filter(|member| member.id != self.me);
            others.map(|member| {
                let shown = self.shown_rosters.get(&member.id)?;
                shown.is_fetched(now, roster).then_some(shown.at)
            })
        };
        // After a split, the first peer to answer may be outdated itself.
        let has_waited = |first| first < self.ready_by() || now.since(first) >= UNKNOWN_PEERS_WAIT;
        let Some(first) = answers().flatten().min() else {
            return false;
        };

        self.own_chain <= roster.chain_len(&self.me)
            && (has_waited(first) || answers().all(|at| at.is_some()))
    }

    pub(super) fn on_roster_shown(
        &mut self,
        now: Now,
        peer: NodeId,
        heads: &[(NodeId, Head)],
        roster: &Roster,
    ) {
        if roster.is_restored() {
            let heads = heads.iter().copied().collect();
            self.shown_rosters
                .entry(peer)
                .or_insert(ShownRoster { at: now, heads });
        }
    }
}
