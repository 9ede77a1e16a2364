//! This node's copy of the state that all members share, and the key with which it adds to that
//! state. The other parts of a member read it to make their decisions.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::Ipv4Net;

use super::entry::meta::Meta;
use super::io::CommandError;
use crate::catalog::{Catalog, Written};
use crate::identity::Identity;
use crate::mutation;
use crate::mutation::Mutation;
use crate::roster::{Rights, Roster};
use crate::store::Batch;
use weft_model::objects::{
    Endpoint, Kind, Object, Service, Vote, WriteError, default_network, endpoint_key, label_key,
};
use weft_model::warning::Node;
use weft_model::{AddressPlan, EndpointId, ErrorKind, NetworkName, NodeId, WallMicros, warning};

pub(super) struct Replica {
    pub(super) me: Identity,
    pub(super) meta: Meta,
    pub(super) catalog: Catalog,
    pub(super) plan: AddressPlan,
}

impl Replica {
    /// Id of this node.
    pub(super) fn id(&self) -> NodeId {
        self.me.id()
    }

    pub(super) fn digest(&self) -> u64 {
        self.catalog.digest() ^ self.meta.roster.digest().rotate_left(17)
    }

    pub(super) fn roster(&self) -> &Roster {
        &self.meta.roster
    }

    pub(super) fn member_ids(&self) -> impl Iterator<Item = NodeId> {
        self.roster().members().map(|member| member.id)
    }

    /// Whether this node is still a member.
    pub(super) fn is_member(&self) -> bool {
        self.roster().is_member(&self.me.id())
    }

    /// Removed nodes. No node may use their addresses until they are taken over.
    pub(super) fn removed(&self) -> BTreeSet<NodeId> {
        self.roster().revoked().keys().copied().collect()
    }

    pub(super) fn own_vote(&self, subject: &NodeId) -> Vote {
        let key = subject.0;
        match self.catalog.own_object(&self.me.id(), Kind::VOTE, &key) {
            Some(Object::Vote(vote)) => vote,
            _ => Vote {
                subject: *subject,
                seen: 0,
                gone: None,
                upto: 0,
            },
        }
    }

    /// This node's own rights.
    pub(super) fn rights(&self) -> Rights {
        self.roster().rights_of(&self.me.id())
    }

    pub(super) fn own_endpoint(&self, which: &EndpointId) -> Result<Endpoint, CommandError> {
        let key = endpoint_key(which);
        match self.catalog.own_object(&self.me.id(), Kind::ENDPOINT, &key) {
            Some(Object::Endpoint(endpoint)) => Ok(endpoint),
            _ => {
                let text = format!("this host has no endpoint with the id {which}");
                Err(CommandError::new(ErrorKind::NotFound, text))
            }
        }
    }

    /// The endpoint by which a node's own host is attached.
    pub(super) fn host_endpoint(&self, node: &NodeId) -> Option<&Endpoint> {
        self.catalog
            .endpoints_of(node)
            .find(|endpoint| endpoint.is_host())
    }

    /// Address block of a network.
    pub(super) fn network(&self, name: &NetworkName) -> Option<Ipv4Net> {
        if *name == default_network() {
            return Some(self.plan.default_network());
        }

        match self
            .catalog
            .shared_object(Kind::NETWORK, &label_key(name))?
        {
            // Ignore invalid blocks: only a misbehaving member writes them.
            Object::Network(network) => Some(network.net).filter(|net| self.plan.is_network(net)),
            _ => None,
        }
    }

    /// All services with a valid virtual IP.
    pub(super) fn services(&mut self) -> Vec<Arc<Service>> {
        let mut services = self.catalog.services();
        services.retain(|service| self.plan.is_vip(service.vip));
        services
    }

    /// Writes an object to the catalog. The caller must publish the result.
    pub(super) fn write(
        &mut self,
        object: &Object,
        time: WallMicros,
    ) -> Result<Written, CommandError> {
        let mut written = self.catalog.put(object, &self.me, time)?;
        if mutation::is_on(Mutation::ForgetGrants) && matches!(object, Object::Grant(_)) {
            written.batch = Batch::new();
        }
        Ok(written)
    }

    /// Removes an object from the catalog. The caller must publish the result.
    pub(super) fn remove(
        &mut self,
        kind: Kind,
        key: &[u8],
        time: WallMicros,
    ) -> Result<Written, WriteError> {
        self.catalog.remove(kind, key, &self.me, time)
    }

    /// Drops the records that the roster has made void.
    pub(super) fn prune(&mut self) -> Batch {
        self.catalog.prune(&self.meta.roster)
    }

    /// Members without a record of their own. A thief may have admitted them for later use.
    pub(super) fn never_started(&self) -> Vec<String> {
        let mut ids: Vec<NodeId> = self.member_ids().collect();
        ids.retain(|id| *id != self.id() && self.catalog.node(id).is_none());
        self.sorted_names(&ids)
    }

    /// Quotes an error of another node, without control characters, which could change the
    /// terminal.
    pub(super) fn quote(&self, node: &NodeId, words: &str) -> String {
        let words: String = words
            .chars()
            .filter(|c| !c.is_control())
            .take(200)
            .collect();
        format!("node {} says: {words}", self.name_of(node))
    }

    pub(super) fn names_of(&self, nodes: &BTreeSet<NodeId>) -> String {
        let names: Vec<String> = nodes.iter().map(|id| self.name_of(id)).collect();
        names.join(", ")
    }

    pub(super) fn name_of(&self, id: &NodeId) -> String {
        self.describe_node(id).to_string()
    }

    /// The node's id and, if its record has arrived, its name.
    pub(super) fn describe_node(&self, id: &NodeId) -> warning::Node {
        let name = self.catalog.node(id).map(|info| info.name.clone());
        warning::Node { id: *id, name }
    }

    /// Describes a node as commands accept it: by its id, if another one has the same name.
    pub(super) fn unique_name(&self, id: &NodeId) -> Node {
        self.unique_names([id]).remove(0)
    }

    /// Names as commands accept them, in order.
    pub(super) fn sorted_names<'a>(
        &self,
        ids: impl IntoIterator<Item = &'a NodeId>,
    ) -> Vec<String> {
        let mut names: Vec<String> = self.unique_names(ids).iter().map(Node::to_string).collect();
        names.sort();
        names
    }

    pub(super) fn unique_names<'a>(&self, ids: impl IntoIterator<Item = &'a NodeId>) -> Vec<Node> {
        #[derive(Clone, Copy, Default)]
        struct Namesakes {
            members: usize,
            nodes: usize,
        }

        let by_name = LazyCell::new(|| {
            let mut by_name: BTreeMap<_, Namesakes> = BTreeMap::new();
            for id in self.catalog.writers() {
                if let Some(info) = self.catalog.node(id) {
                    let namesakes = by_name.entry(&info.name).or_default();
                    namesakes.members += usize::from(self.roster().is_member(id));
                    namesakes.nodes += 1;
                }
            }
            by_name
        });

        ids.into_iter()
            .map(|id| {
                let mut node = self.describe_node(id);
                node.name.take_if(|name| {
                    let Namesakes { members, nodes } =
                        by_name.get(&*name).copied().unwrap_or_default();
                    if self.roster().is_member(id) {
                        members > 1
                    } else {
                        nodes > 1
                    }
                });
                node
            })
            .collect()
    }
}
