//! The features that the members' versions of weft support.

use std::collections::{BTreeMap, BTreeSet};

use super::Peers;
use crate::node::io::CommandError;
use crate::node::replica::Replica;
use weft_model::NodeId;
use weft_model::objects::Abilities;

/// Some members lack an ability that a command needs.
#[derive(Debug, thiserror::Error)]
#[error("{members} runs a version of weft that can't do this; upgrade it first, or remove it")]
pub(in crate::node) struct Unsupported {
    members: String,
}

impl From<Unsupported> for CommandError {
    fn from(error: Unsupported) -> Self {
        Self::conflict(error)
    }
}

impl Peers {
    /// Abilities of each member, by its record and its current session. A member that went back to
    /// an older version announces that in its session first.
    pub(in crate::node) fn abilities(&self, replica: &Replica) -> BTreeMap<NodeId, Abilities> {
        let recorded = replica.member_ids().map(|id| {
            let record = replica.catalog.node(&id).map(|info| Abilities(info.caps));
            (id, record.unwrap_or_default())
        });
        let mut known: BTreeMap<NodeId, Abilities> = recorded.collect();

        for session in self.sessions.peers() {
            if let Some(abilities) = known.get_mut(&session.peer) {
                *abilities = *abilities & session.abilities;
            }
        }
        known.insert(self.own_id, Abilities::announced());
        known
    }

    pub(in crate::node) fn understands(
        &self,
        peer: &NodeId,
        wanted: Abilities,
        replica: &Replica,
    ) -> bool {
        self.abilities(replica)
            .get(peer)
            .is_some_and(|known| known.has(wanted))
    }

    pub(in crate::node) fn all_understand(&self, wanted: Abilities, replica: &Replica) -> bool {
        self.lacking(wanted, replica).is_empty()
    }

    /// Members without these abilities.
    pub(in crate::node) fn lacking(
        &self,
        wanted: Abilities,
        replica: &Replica,
    ) -> BTreeSet<NodeId> {
        self.abilities(replica)
            .into_iter()
            .filter(|(_, known)| !known.has(wanted))
            .map(|(id, _)| id)
            .collect()
    }

    /// Fails unless all members have these abilities.
    pub(in crate::node) fn require(
        &self,
        wanted: Abilities,
        replica: &Replica,
    ) -> Result<(), Unsupported> {
        let older = self.lacking(wanted, replica);
        if older.is_empty() {
            return Ok(());
        }
        Err(Unsupported {
            members: replica.names_of(&older),
        })
    }

    /// Live members that can confirm that records are in force.
    pub(in crate::node) fn confirming(&self, replica: &Replica) -> BTreeSet<NodeId> {
        let abilities = self.abilities(replica);
        let mut peers = self.alive();
        peers.retain(|id| abilities.get(id).is_some_and(|a| a.has(Abilities::HEALTH)));
        peers
    }
}
