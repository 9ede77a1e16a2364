//! Caches the nodes that members have declared destroyed. An old cluster has thousands, and each
//! vote needs them.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::catalog::Catalog;
use crate::roster::Roster;
use weft_model::NodeId;

#[derive(Debug, Default)]
pub(super) struct Destroyed {
    /// Subjects of all votes by force.
    declared: BTreeSet<NodeId>,
    /// The catalog's revision of those votes.
    revision: Option<u64>,
    /// The removed ones among them, and the roster's revision.
    removed: Option<(BTreeSet<NodeId>, u64)>,
}

impl Destroyed {
    pub(in crate::node) fn revision(&self) -> Option<u64> {
        self.revision
    }

    pub(in crate::node) fn update(&mut self, catalog: &Catalog, roster: &Roster) {
        let revision = Some(catalog.forced_votes_revision());
        if self.revision != revision {
            *self = Self {
                declared: catalog.destroyed(),
                revision,
                removed: None,
            };
        }
        debug_assert!(
            crate::mutation::is_any_on() || self.declared == catalog.destroyed(),
            "the set of destroyed nodes depends on votes by force alone"
        );

        if let Cow::Owned(removed) = self.among_removed(roster) {
            self.removed = Some((removed, roster.revision()));
        }
    }

    /// A declaration counts only for a removed node.
    pub(super) fn among_removed(&self, roster: &Roster) -> Cow<'_, BTreeSet<NodeId>> {
        match &self.removed {
            Some((removed, revision)) if *revision == roster.revision() => Cow::Borrowed(removed),
            _ => {
                let removed: BTreeSet<NodeId> = roster.revoked().keys().copied().collect();
                Cow::Owned(&self.declared & &removed)
            }
        }
    }
}
