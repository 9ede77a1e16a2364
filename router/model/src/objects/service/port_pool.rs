//! Decides which containers with a name in common share a published port.

use std::fmt;

use crate::digest::sha256;
use crate::objects::{Endpoint, default_network};
use crate::{Label, NetworkName, NodeId};

/// Key in the selector of containers' ports with the text of their [`PortPool`].
pub(super) const POOL_KEY: &str = "weft.pool";
/// Prefix of a pool's tag among the names in a reservation.
const TAG_PREFIX: &str = "weft-pool-";

/// Containers share a port only within one pool.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortPool {
    /// The replicas of a Compose service, or the containers without data in the network `default`.
    Common,
    /// The containers with the label `weft.replicated`, in any network.
    Replicated,
    /// The containers without data in another network.
    Network(NetworkName),
    /// One container with data. Its host and first name identify it also after it is recreated.
    Alone(NodeId, Label),
}

impl PortPool {
    /// Returns the value of [`POOL_KEY`].
    pub(super) fn in_selector(&self) -> Option<String> {
        (*self != Self::Common).then(|| self.to_string())
    }

    /// Returns the name by which a reservation recognizes the pool.
    pub(crate) fn tag(&self) -> Label {
        let hash = sha256(self.to_string().as_bytes());
        let digits: String = hash[..4].iter().map(|byte| format!("{byte:02x}")).collect();
        Label::parse(&format!("{TAG_PREFIX}{digits}")).expect("the prefix and digits are a label")
    }

    pub(crate) fn is_tag(name: &Label) -> bool {
        name.as_str().starts_with(TAG_PREFIX)
    }

    /// Whether a reservation for these names admits the pool. One without a tag admits all.
    /// Replicated containers always pass, because that label is the way to share a port again.
    pub(crate) fn fits<'a>(&self, names: impl IntoIterator<Item = &'a Label>) -> bool {
        let tag = names.into_iter().find(|name| Self::is_tag(name));
        *self == Self::Replicated || tag.is_none_or(|tag| *tag == self.tag())
    }
}

impl fmt::Display for PortPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Common => f.write_str("common"),
            Self::Replicated => f.write_str("replicated"),
            Self::Network(network) => write!(f, "network/{network}"),
            Self::Alone(node, name) => write!(f, "alone/{}/{name}", node.short()),
        }
    }
}

impl Endpoint {
    pub fn port_pool(&self) -> PortPool {
        if self.project().is_some() {
            PortPool::Common
        } else if self.is_replicated() {
            PortPool::Replicated
        } else if self.has_data() {
            PortPool::Alone(self.node, self.called())
        } else {
            self.pool_without_data()
        }
    }

    /// Returns its pool until its engine has reported its mounts.
    pub(crate) fn pool_without_data(&self) -> PortPool {
        if self.network == default_network() {
            PortPool::Common
        } else {
            PortPool::Network(self.network.clone())
        }
    }

    /// Whether both get the clients of a port that both publish.
    pub fn shares_ports_with(&self, other: &Self) -> bool {
        self.is_replica_of(other) && self.port_pool() == other.port_pool()
    }
}
