//! The addresses of Compose's containers, also after their removal.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Instant;

use weft_model::NetworkName;
use weft_model::objects::Endpoint;

/// Most addresses of Compose's containers that are remembered.
const MAX_REPLICAS: usize = 4096;

/// The last container with a name, and its address.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub(crate) container: String,
    pub(crate) ip: Ipv4Addr,
    seen: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Replicas {
    /// By network and name.
    replicas: BTreeMap<(NetworkName, String), Replica>,
}

impl Replicas {
    pub(crate) fn note_replica(&mut self, name: &str, container: &str, endpoint: &Endpoint) {
        let replica = Replica {
            container: container.to_owned(),
            ip: endpoint.ip,
            seen: Instant::now(),
        };
        self.replicas
            .insert((endpoint.network.clone(), name.to_owned()), replica);
        if self.replicas.len() > MAX_REPLICAS {
            let oldest = self.replicas.values().map(|replica| replica.seen).min();
            self.replicas
                .retain(|_, replica| Some(replica.seen) != oldest);
        }
    }

    /// Returns Compose's containers in a network by name.
    pub(crate) fn replicas_in(&self, network: &NetworkName) -> BTreeMap<String, Replica> {
        let all = self.replicas.range((network.clone(), String::new())..);
        let inside = all.take_while(|((own, _), _)| own == network);
        inside
            .map(|((_, name), replica)| (name.clone(), replica.clone()))
            .collect()
    }
}
