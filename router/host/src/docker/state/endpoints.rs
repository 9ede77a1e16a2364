//! The endpoints of the engine's containers, from the request for an address on.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use weft_model::objects::Endpoint;
use weft_model::{EndpointId, NetworkName};

/// How long an address stays reserved for a container that was not started. An engine that was
/// killed never releases it.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(120);

/// Most addresses of Compose's containers that are remembered.
const MAX_REPLICAS: usize = 4096;

/// The last container with a name, and its address.
#[derive(Clone, Debug)]
pub(in crate::docker) struct Replica {
    pub(in crate::docker) container: String,
    pub(in crate::docker) ip: Ipv4Addr,
    seen: Instant,
}

#[derive(Debug)]
struct Unassigned {
    endpoint: Endpoint,
    since: Instant,
}

#[derive(Debug, Default)]
pub(in crate::docker) struct Endpoints {
    /// Addresses that the engine has requested, but not yet assigned to a container.
    reserved: BTreeMap<Ipv4Addr, Unassigned>,
    by_engine_id: BTreeMap<String, EndpointId>,
    /// Endpoints as they were last sent to the core. The view may be older.
    described: BTreeMap<EndpointId, Endpoint>,
    /// The engine's ids of the endpoints' containers.
    containers: BTreeMap<EndpointId, String>,
    /// Compose's containers by network and name, also after their removal.
    replicas: BTreeMap<(NetworkName, String), Replica>,
}

impl Endpoints {
    pub(in crate::docker) fn reserve(&mut self, endpoint: Endpoint) {
        let since = Instant::now();
        // A stopped container's endpoint can be reserved again.
        self.described.remove(&endpoint.id);
        self.reserved
            .insert(endpoint.ip, Unassigned { endpoint, since });
    }

    pub(in crate::docker) fn reserved(&self, ip: Ipv4Addr) -> Option<Endpoint> {
        Some(self.reserved.get(&ip)?.endpoint.clone())
    }

    pub(in crate::docker) fn take_reserved(&mut self, ip: Ipv4Addr) -> Option<EndpointId> {
        Some(self.reserved.remove(&ip)?.endpoint.id)
    }

    /// Removes the reservations that have expired, and returns their endpoints.
    pub(in crate::docker) fn take_expired(&mut self) -> Vec<EndpointId> {
        let (expired, valid): (BTreeMap<_, _>, _) = std::mem::take(&mut self.reserved)
            .into_iter()
            .partition(|(_, reservation)| reservation.since.elapsed() > RESERVATION_TIMEOUT);
        self.reserved = valid;
        expired.values().map(|old| old.endpoint.id).collect()
    }

    /// Ends the reservation of an endpoint that the engine has created with this id.
    pub(in crate::docker) fn assign(&mut self, engine_id: String, endpoint: Endpoint) {
        self.reserved.remove(&endpoint.ip);
        self.by_engine_id.insert(engine_id, endpoint.id);
        self.described.insert(endpoint.id, endpoint);
    }

    pub(in crate::docker) fn find(&self, engine_id: &str) -> Option<EndpointId> {
        self.by_engine_id.get(engine_id).copied()
    }

    /// Whether the endpoint is reserved or assigned.
    pub(in crate::docker) fn contains(&self, id: &EndpointId) -> bool {
        self.reserved.values().any(|one| one.endpoint.id == *id)
            || self.by_engine_id.values().any(|known| known == id)
    }

    pub(in crate::docker) fn container(&self, id: &EndpointId) -> Option<String> {
        self.containers.get(id).cloned()
    }

    pub(in crate::docker) fn set_container(&mut self, id: EndpointId, container: String) {
        self.containers.insert(id, container);
    }

    pub(in crate::docker) fn note_replica(
        &mut self,
        name: &str,
        container: &str,
        endpoint: &Endpoint,
    ) {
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
    pub(in crate::docker) fn replicas_in(
        &self,
        network: &NetworkName,
    ) -> BTreeMap<String, Replica> {
        let all = self.replicas.range((network.clone(), String::new())..);
        let inside = all.take_while(|((own, _), _)| own == network);
        inside
            .map(|((_, name), replica)| (name.clone(), replica.clone()))
            .collect()
    }

    pub(in crate::docker) fn description(&self, id: &EndpointId) -> Option<Endpoint> {
        self.described.get(id).cloned()
    }

    /// Returns the last description of this endpoint, for the caller to change and send.
    pub(in crate::docker) fn describe(&mut self, endpoint: Endpoint) -> &mut Endpoint {
        self.described.entry(endpoint.id).or_insert(endpoint)
    }

    pub(in crate::docker) fn forget_descriptions(&mut self, ids: &[EndpointId]) {
        self.described.retain(|id, _| !ids.contains(id));
    }

    pub(in crate::docker) fn forget(&mut self, id: &EndpointId) {
        self.by_engine_id.retain(|_, known| known != id);
        self.described.remove(id);
        self.containers.remove(id);
    }
}
