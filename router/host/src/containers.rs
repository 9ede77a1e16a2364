//! State of the containers and other namespaces that are attached on this host.

pub mod names_inside;
pub(crate) mod namespaces;
pub mod private_names;
pub mod project_names;
mod requested_labels;
pub mod stops;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use tokio::sync::watch;
use weft_kernel::RoutedBy;
use weft_life::{Attachment, Attachments, State};
use weft_model::EndpointId;
use weft_model::objects::Which;

use requested_labels::RequestedLabels;
use stops::Stops;

use crate::reconcile::namespaces::Namespaces;
use crate::warning::DaemonWarning;

/// TCP ports whose server listens on IPv4 only, in containers that have IPv6.
pub(crate) type Ipv4OnlyPorts = BTreeMap<EndpointId, BTreeSet<u16>>;

/// Attachments of this host.
pub struct Containers {
    /// Snapshots of [`weft_life::Life`].
    attachments: watch::Sender<Arc<Attachments>>,
    /// Locked from the selection or check of a published port until the view has its new owner, and
    /// while a port moves to another endpoint.
    pub ports: tokio::sync::Mutex<()>,
    /// `None` until all containers were checked once.
    pub(crate) ipv4_only: watch::Sender<Option<Ipv4OnlyPorts>>,
    /// The engines' ids of the running containers that have listened on a port.
    pub servers: watch::Sender<BTreeSet<String>>,
    pub stops: Stops,
    pub(crate) requested_labels: RequestedLabels,
}

impl Namespaces for Containers {
    fn open_each(&self) -> Box<dyn Iterator<Item = OwnedFd>> {
        let attachments: Vec<_> = self.attachments().all().cloned().collect();
        Box::new(
            attachments
                .into_iter()
                .filter_map(|a| namespaces::open_target(&a)),
        )
    }
}

impl Containers {
    pub fn new(attachments: Attachments) -> Self {
        Self {
            attachments: watch::Sender::new(Arc::new(attachments)),
            ports: tokio::sync::Mutex::default(),
            ipv4_only: watch::Sender::default(),
            servers: watch::Sender::default(),
            stops: Stops::default(),
            requested_labels: RequestedLabels::default(),
        }
    }

    pub fn attachments(&self) -> Arc<Attachments> {
        self.attachments.borrow().clone()
    }

    /// Returns a receiver that is notified when an attachment changes.
    pub fn changes(&self) -> watch::Receiver<Arc<Attachments>> {
        self.attachments.subscribe()
    }

    pub(crate) fn publish(&self, attachments: Arc<Attachments>) {
        self.attachments.send_replace(attachments);
    }

    /// Opens the namespace of an endpoint's container. Returns `None` if the container has ended.
    pub fn namespace_of(&self, id: EndpointId) -> Option<OwnedFd> {
        let attachment = self.attachments().find(&Which::Id(id)).pop()?;
        namespaces::open_target(&attachment)
    }

    /// Returns what configures the routes in a namespace.
    pub fn routed_by(&self, netns: &OwnedFd) -> RoutedBy {
        let namespace = namespaces::identify(netns);
        let attachments = self.attachments();
        // Docker can report a container before weft has seen its interface arrive.
        let namespace_of = |a: &Attachment| match a.state {
            State::Starting => namespaces::identify(&namespaces::open_target(a)?),
            _ => a.namespace().cloned(),
        };
        let mut of_docker = attachments.all().filter(|a| a.is_of_docker());
        if namespace.is_some() && of_docker.any(|a| namespace_of(a) == namespace) {
            RoutedBy::Engine
        } else {
            RoutedBy::Weft
        }
    }

    /// Returns the id that the container's engine has for it.
    pub fn engine_id(&self, id: EndpointId) -> Option<String> {
        let attachments = self.attachments();
        let known = attachments.container(&id).map(str::to_owned);
        known.or_else(|| attachments.get(&id)?.engine_id())
    }

    /// Returns the endpoints of the container with this id in its engine.
    pub fn endpoints_of(&self, container: &str) -> Vec<EndpointId> {
        let attachments = self.attachments();
        let all = attachments.all();
        let own = all.filter(|a| a.engine_id().as_deref() == Some(container));
        own.map(|attachment| attachment.attached.id).collect()
    }
}

/// Warnings for attachments that can't be read.
pub fn warnings(attachments: &Attachments) -> Vec<DaemonWarning> {
    let unreadable = attachments.unreadable().iter();
    unreadable
        .map(|&endpoint| DaemonWarning::AttachmentUnreadable { endpoint })
        .collect()
}

#[cfg(test)]
mod tests {
    use weft_core::store::{Stored, Table};

    use super::*;

    #[test]
    fn warning_says_how_to_remove_an_unreadable_attachment() {
        let id = EndpointId([7; 8]);
        let mut stored = Stored::default();
        stored
            .0
            .insert(Table::Attachments.key(&[&id.0]), b"{}".to_vec());
        let warnings = warnings(&Attachments::restore(&stored));
        assert!(
            warnings[0]
                .to_string()
                .contains(&format!("weft detach {id}"))
        );
    }
}
