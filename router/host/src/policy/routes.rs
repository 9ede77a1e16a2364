//! Asks the kernel which interfaces containers with several networks use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use tokio::task::spawn_blocking;
use weft_life::Attachment;
use weft_model::diagnostics::Question;
use weft_model::objects::Endpoint;
use weft_model::routing::{Routes, Routing};
use weft_model::view::View;
use weft_model::{EndpointId, NodeId};

use crate::containers::Containers;
use crate::containers::namespaces;
use crate::core_thread::Core;
use crate::members::portion;
use crate::system::probe::source_for;

/// An address that only a default route covers (RFC 7526). No packet is sent to it.
const OUTSIDE_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 88, 99, 1);

/// A container that may have several interfaces.
pub struct Container {
    /// In the order of their ids. At least one.
    pub attachments: Vec<Attachment>,
}

/// Returns the containers of this host that may have several interfaces. Those get a name server
/// inside.
pub(super) fn candidates(containers: &Containers) -> BTreeMap<u64, Container> {
    let mut found = BTreeMap::new();
    for attachment in containers
        .attachments()
        .all()
        .filter(|a| a.own_name_servers)
    {
        if let Some(namespace) = attachment.namespace() {
            let container = found.entry(namespace.number()).or_insert(Container {
                attachments: Vec::new(),
            });
            container.attachments.push(attachment.clone());
        }
    }
    found
}

impl Container {
    /// Returns `None` if the container has ended.
    pub fn netns(&self) -> Option<OwnedFd> {
        self.attachments.iter().find_map(namespaces::reopen)
    }

    pub fn endpoints<'a>(&self, view: &'a View) -> Vec<&'a Endpoint> {
        let attachments = self.attachments.iter();
        attachments
            .filter_map(|a| view.endpoint_at(a.attached.ip))
            .collect()
    }

    /// Returns `None` if its only endpoint carries everything. Blocks.
    fn routes(&self, view: &View) -> Option<Routes> {
        let own = self.endpoints(view);
        let mut networks = view.networks.iter();
        let foreign = networks.find(|network| !own.iter().any(|e| network.contains(e.ip)));
        let foreign = foreign.and_then(|network| network.blocks().next()?.hosts().next());

        let read = || Routes {
            endpoints: own.iter().map(|e| e.id).collect(),
            to_cluster: foreign.and_then(|to| source_endpoint(&own, to)),
            to_services: source_endpoint(&own, view.plan.container_ports4()),
            to_outside: source_endpoint(&own, OUTSIDE_ADDRESS),
        };
        let routes = weft_kernel::inside(self.netns()?.as_fd(), read).ok()?;

        (own.len() > 1 || (!own.is_empty() && routes.to_outside.is_none())).then_some(routes)
    }
}

/// Returns the endpoint through which the calling thread's namespace sends packets to `to`.
fn source_endpoint(own: &[&Endpoint], to: Ipv4Addr) -> Option<EndpointId> {
    let endpoint = match source_for(to.into()) {
        Ok(source) => own.iter().find(|e| IpAddr::V4(e.ip) == source),
        // Without a route, nothing bypasses weft.
        Err(_) => own.first(),
    };
    endpoint.map(|e| e.id)
}

/// Returns the routes of this host's containers, in the order of their first endpoints.
async fn local(containers: &Containers, view: Arc<View>, after: Option<EndpointId>) -> Vec<Routes> {
    let mut all: Vec<Container> = candidates(containers).into_values().collect();
    all.retain(|container| Some(container.attachments[0].attached.id) > after);
    all.sort_by_key(|container| container.attachments[0].attached.id);

    let read = move || {
        all.iter()
            .filter_map(|container| container.routes(&view))
            .collect()
    };
    spawn_blocking(read).await.unwrap_or_default()
}

/// Answers [`Question::Routes`].
pub async fn for_member(
    containers: &Containers,
    view: Arc<View>,
    after: Option<EndpointId>,
) -> Vec<u8> {
    portion(local(containers, view, after).await)
}

/// Returns the routes of the containers on these hosts, and the names of the hosts that did not
/// report them.
pub async fn of_hosts(
    core: &Core,
    containers: &Containers,
    view: &Arc<View>,
    hosts: BTreeSet<NodeId>,
) -> (Routing, Vec<String>) {
    let own = if hosts.contains(&view.me) {
        local(containers, view.clone(), None).await
    } else {
        Vec::new()
    };

    let hosts: Vec<NodeId> = hosts.into_iter().collect();
    let next = |_, last: Option<&Routes>| Question::Routes {
        after: last.and_then(|last| last.endpoints.first().copied()),
    };
    let answers = core.ask_members(view, &hosts, next).await;

    // A host speaks only for its own containers.
    let reported = answers.by.into_iter().flat_map(|(node, routes)| {
        let own: BTreeSet<EndpointId> = view
            .endpoints
            .iter()
            .filter(|e| e.node == node)
            .map(|e| e.id)
            .collect();
        routes
            .into_iter()
            .filter(move |routes| routes.endpoints.iter().all(|id| own.contains(id)))
    });

    (
        reported.chain(own).collect(),
        answers.silent.into_keys().collect(),
    )
}
