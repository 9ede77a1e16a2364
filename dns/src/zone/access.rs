//! Decides which names outside the cluster a client may look up. Data can leave the cluster inside
//! names, so containers of internal and enforced networks get only those that their rules need.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use hickory_proto::rr::Name;
use weft_model::EndpointId;
use weft_model::objects::{Domain, Endpoint};
use weft_model::outside::{has_rule_for_name, may_look_up_all};

use super::{ClientKind, Project, Zone};

/// Most labels before a search domain.
const MAX_LABELS: usize = 8;

/// The sender of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Client {
    pub(crate) client_kind: ClientKind,
    /// Addresses of a container. Empty for a host, and for a container whose endpoints are not
    /// known.
    pub(crate) addresses: Vec<Ipv4Addr>,
}

/// The policy's verdict on a query for a name outside the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Access {
    /// All networks of the client are internal or enforced.
    pub(crate) is_closed: bool,
    /// One of the client's rules has the name. It must get the addresses that the packet filter
    /// opens.
    pub(crate) is_by_rule: bool,
    /// The client may look the name up although its networks are closed.
    pub(crate) is_allowed: bool,
}

impl Zone {
    /// Identifies a client by its source address.
    pub(crate) fn client_at(&self, address: IpAddr) -> Client {
        let client_kind = self.client_kind(address);
        let addresses = if client_kind == ClientKind::Host {
            Vec::new()
        } else {
            self.overlay_ip(address).into_iter().collect()
        };
        Client {
            client_kind,
            addresses,
        }
    }

    /// Identifies a container of this host by its endpoints. `project` is what its engine reports,
    /// which the endpoints may lack yet.
    pub(crate) fn client_with(
        &self,
        endpoints: &BTreeSet<EndpointId>,
        project: Option<Arc<Project>>,
    ) -> Client {
        let client_kind = match (self.container(endpoints), project) {
            (ClientKind::Container(own) | ClientKind::Project(own, _), Some(project)) => {
                ClientKind::Project(own, project)
            }
            (client_kind, _) => client_kind,
        };
        Client {
            client_kind,
            addresses: self.own(endpoints).map(|endpoint| endpoint.ip).collect(),
        }
    }

    /// `name` is `None` if no rule can have it.
    pub(crate) fn access(&self, client: &Client, name: Option<&Domain>) -> Access {
        let view = &self.view;
        if client.client_kind == ClientKind::Host || !view.has_policy() {
            return Access::default();
        }

        let is_closed = client.addresses.iter().all(|ip| view.closed_network(*ip).is_some())
            // An unknown container may be in any network.
            && view.networks.iter().any(|network| network.is_closed());
        let has_policy = client.addresses.iter().any(|ip| {
            view.networks
                .iter()
                .any(|n| n.has_policy() && n.contains(*ip))
        });
        if !has_policy {
            return Access {
                is_closed,
                ..Access::default()
            };
        }

        let own = view
            .endpoints
            .iter()
            .filter(|e| client.addresses.contains(&e.ip));
        let own: Vec<&Endpoint> = own.collect();
        let name = name.filter(|name| !self.rules_for(name).is_empty());
        let is_by_rule =
            name.is_some_and(|name| own.iter().any(|e| has_rule_for_name(view, e, name)));
        Access {
            is_closed,
            is_by_rule,
            is_allowed: is_by_rule || own.iter().any(|e| may_look_up_all(view, e)),
        }
    }

    /// Whether this is a name that the client may look up, followed by another domain, as a
    /// resolver appends it.
    pub(crate) fn has_search_domain(&self, client: &Client, name: &Name) -> bool {
        let labels = name
            .iter()
            .map(|label| String::from_utf8_lossy(label).to_ascii_lowercase());
        let labels: Vec<String> = labels.collect();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();

        (1..labels.len().min(MAX_LABELS + 1)).any(|count| {
            let front = &labels[..count];
            let below = front.strip_suffix(&["weft", "internal"]).unwrap_or(front);
            let name = Domain::of_query(&front.join("."));
            self.find(&client.client_kind, below).is_some()
                || self.access(client, name.as_ref()).is_by_rule
        })
    }
}
