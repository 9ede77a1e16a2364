//! Moves a host from a cluster that it had to itself to another one. Its containers and its tokens
//! stay valid. Other objects of the old cluster would be lost, so a host that has any is refused.

use super::meta::{Meta, MetaError, cluster_of};
use crate::catalog::Catalog;
use crate::former::Former;
use crate::roster::Roster;
use crate::store::{Batch, Stored, Table, format_key};
use weft_model::objects::{BoundName, Endpoint, PolicyMode, default_network, is_declared};
use weft_model::{AddressPlan, Generation, NetworkName, NodeId, ServiceName, WallMicros};

/// Why a host can't leave its cluster for another one. The text continues a sentence that begins
/// with "the cluster".
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum MoveError {
    #[error("can't be read: {0}")]
    State(#[from] MetaError),
    #[error("can't be read: {0}")]
    Range(#[from] weft_model::RangeError),
    #[error("has other members")]
    Members,
    #[error("has had other members")]
    FormerMembers,
    #[error("has the service {0}")]
    Service(ServiceName),
    #[error("has the network {0}")]
    Network(NetworkName),
    #[error("has the name {0}")]
    Name(BoundName),
    #[error("has policy rules")]
    Rules,
    #[error("enforces its policy")]
    Enforced,
}

/// State that a host takes along to another cluster.
#[derive(Default)]
pub(in crate::node) struct Moving {
    pub(in crate::node) endpoints: Vec<Endpoint>,
    /// Rows that stay on disk.
    pub(in crate::node) stored: Stored,
    /// Deletes rows that only the old cluster needs.
    pub(in crate::node) left_behind: Batch,
}

impl Moving {
    /// Reads the state of a member. The error names the objects that would be lost.
    pub(in crate::node) fn of(stored: &Stored, me: &NodeId) -> Result<Self, MoveError> {
        let meta = Meta::restore(stored)?;
        let plan = AddressPlan::new(meta.range, &meta.cluster)?;
        let mut catalog = Catalog::new(*me, meta.cluster, plan, Generation::default());
        catalog.restore(stored, WallMicros(u64::MAX / 2));
        check_movable(&meta.roster, &mut catalog)?;

        let mine = catalog.endpoints_of(me);
        let endpoints = mine.filter(|endpoint| endpoint.is_workload()).cloned();
        let mut moving = Self {
            endpoints: endpoints.collect(),
            stored: Stored::default(),
            left_behind: Batch::new(),
        };

        for table in [
            Table::OwnRecords,
            Table::Records,
            Table::Roster,
            Table::PeerNumbers,
            Table::Resting,
        ] {
            for (key, _) in stored.rows(table) {
                moving.left_behind.delete(table.key(&[key]));
            }
        }
        for table in [Table::Cluster, Table::SpentTokens] {
            for (key, value) in stored.rows(table) {
                moving.stored.0.insert(table.key(&[key]), value.to_vec());
            }
        }

        // The other cluster may have members that lack the level which this one has started.
        moving.left_behind.delete(format_key());
        moving.stored.0.remove(&format_key());

        let (key, row) = Former::row_with(stored, meta.cluster, meta.secrets.first());
        moving.left_behind.put(key.clone(), row.clone());
        moving.stored.0.insert(key, row);
        Ok(moving)
    }

    /// State that a joining host takes along; `None` if it is in no cluster.
    pub(in crate::node) fn restore(
        stored: &Stored,
        me: &NodeId,
    ) -> Result<Option<Self>, MoveError> {
        match cluster_of(stored) {
            Ok(Some(_)) => Self::of(stored, me).map(Some),
            _ => Ok(None),
        }
    }
}

/// Why a host can't leave its cluster to join another one; `None` if it can. The text continues a
/// sentence that begins with "the cluster".
pub fn holds(stored: &Stored, me: &NodeId) -> Option<String> {
    Moving::of(stored, me).err().map(|error| error.to_string())
}

/// Whether a node knows that it is no member of its cluster any more.
pub fn is_removed(stored: &Stored, me: &NodeId) -> bool {
    matches!(cluster_of(stored), Ok(Some(_)))
        && Meta::restore(stored).is_ok_and(|meta| !meta.roster.is_member(me))
}

/// Whether the cluster has other members, and none of them may invite as this node does.
pub fn is_last_administrator(stored: &Stored, me: &NodeId) -> bool {
    Meta::restore(stored).is_ok_and(|Meta { roster, .. }| {
        let members = roster.members().map(|member| member.id);
        members.len() > 1 && members.filter(|id| roster.is_administrator(id)).eq([*me])
    })
}

/// Fails with the first object or member that makes the cluster more than a container host.
pub(in crate::node) fn check_movable(
    roster: &Roster,
    catalog: &mut Catalog,
) -> Result<(), MoveError> {
    if roster.members().count() > 1 {
        return Err(MoveError::Members);
    }
    if !roster.revoked().is_empty() {
        return Err(MoveError::FormerMembers);
    }

    let has_rules = !catalog.rules().is_empty();
    let settings = catalog.network_settings(&default_network());
    let services = catalog.services();
    let service = services.iter().find(|s| !is_declared(&s.spec));
    match (service, catalog.networks().first(), catalog.names().first()) {
        (Some(service), _, _) => Err(MoveError::Service(service.spec.name.clone())),
        (_, Some(network), _) => Err(MoveError::Network(network.name.clone())),
        (_, _, Some(bound)) => Err(MoveError::Name(bound.name.clone())),
        (None, None, None) if has_rules => Err(MoveError::Rules),
        (None, None, None) if settings.policy == PolicyMode::Enforce => Err(MoveError::Enforced),
        (None, None, None) => Ok(()),
    }
}
