//! Moves a host from a cluster that it had to itself to another one. Its containers and its tokens
//! stay valid. Other objects of the old cluster would be lost, so a host that has any is refused.

use super::meta::Meta;
use crate::catalog::Catalog;
use crate::former::Former;
use crate::node::cluster::Cluster;
use crate::node::io::Output;
use crate::roster::Roster;
use crate::store::{Batch, Stored, Table};
use weft_model::objects::{Endpoint, Object, is_declared};
use weft_model::{AddressPlan, Generation, NodeId, Now, WallMicros};

/// State that a host takes along to another cluster.
pub(in crate::node) struct Moving {
    pub(in crate::node) endpoints: Vec<Endpoint>,
    /// Rows that stay on disk.
    pub(in crate::node) stored: Stored,
    /// Deletes rows that only the old cluster needs.
    pub(in crate::node) left_behind: Batch,
}

impl Moving {
    /// Reads the state of a member. The error names the objects that would be lost.
    fn of(stored: &Stored, me: &NodeId) -> Result<Self, String> {
        let meta = Meta::restore(stored).map_err(|error| format!("can't be read: {error}"))?;
        let plan = AddressPlan::new(meta.range, &meta.cluster);
        let plan = plan.map_err(|error| format!("can't be read: {error}"))?;
        let mut catalog = Catalog::new(*me, meta.cluster, plan, Generation::default());
        catalog.restore(stored, WallMicros(u64::MAX / 2));
        if let Some(why) = what_would_be_lost(&meta.roster, &mut catalog) {
            return Err(why);
        }
        let mine = catalog.endpoints_of(me);
        let endpoints = mine.filter(|e| e.is_workload()).cloned();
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
        let (key, row) = Former::row_with(stored, meta.cluster, meta.secrets.first());
        moving.left_behind.put(key.clone(), row.clone());
        moving.stored.0.insert(key, row);
        Ok(moving)
    }

    /// State that a joining host takes along; `None` if it is in no cluster.
    pub(in crate::node) fn from(stored: &Stored, me: &NodeId) -> Result<Option<Self>, String> {
        match super::meta::cluster_of(stored) {
            Ok(Some(_)) => Self::of(stored, me).map(Some),
            _ => Ok(None),
        }
    }
}

/// Why a host can't leave its cluster to join another one; `None` if it can. The text continues a
/// sentence that begins with "the cluster".
pub fn holds(stored: &Stored, me: &NodeId) -> Option<String> {
    Moving::of(stored, me).err()
}

/// Names the first object or member that makes the cluster more than a container host.
fn what_would_be_lost(roster: &Roster, catalog: &mut Catalog) -> Option<String> {
    if roster.members().count() > 1 {
        return Some("has other members".to_owned());
    }
    if !roster.revoked().is_empty() {
        return Some("has had other members".to_owned());
    }
    let services = catalog.services();
    let service = services.iter().find(|s| !is_declared(&s.spec));
    let what = match (service, catalog.networks().first(), catalog.names().first()) {
        (Some(service), _, _) => format!("service {}", service.spec.name),
        (_, Some(network), _) => format!("network {}", network.name),
        (_, _, Some(name)) => format!("name {}", name.name),
        (None, None, None) => return None,
    };
    Some(format!("has the {what}"))
}

impl Cluster {
    /// See [`holds`].
    pub(in crate::node) fn holds(&mut self) -> Option<String> {
        what_would_be_lost(&self.meta.roster, &mut self.catalog)
    }

    /// Gives containers from a former cluster an address in this one.
    pub(in crate::node) fn attach_brought_along(&mut self, now: Now, out: &mut Vec<Output>) {
        for endpoint in self.life.take_brought_along() {
            // Without an address the container is skipped here. The shell knows of it, and reports
            // it.
            if let Some(ip) = self.another_address(&endpoint.network) {
                let endpoint = Endpoint { ip, ..endpoint };
                let _ = self.put(now, &Object::Endpoint(endpoint), Vec::new(), out);
            }
        }
    }
}
