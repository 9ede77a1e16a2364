//! State of the containers and other namespaces that are attached on this host.

mod locks;
pub mod names_inside;
pub(crate) mod namespaces;
pub(crate) mod private_names;
pub(crate) mod project_names;
pub(crate) mod stops;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use weft_kernel::RoutedBy;
use weft_life::{Attachment, Attachments};
use weft_model::EndpointId;
use weft_model::objects::{Attached, Endpoint, Which};

use locks::{NamespaceLock, NamespaceLocks};
use stops::Stops;

use crate::core_thread::Core;
use crate::error::ApiError;
use crate::reconcile::namespaces::Namespaces;
use crate::warning::DaemonWarning;

/// Endpoints that Docker's network driver has created.
pub trait DriverEndpoints: Send + Sync {
    /// Returns the engine's id of the endpoint's container, if Docker's driver attached it.
    fn container(&self, id: &EndpointId) -> Option<String>;
    /// Whether this may be the endpoint of a container that is starting.
    fn awaits(&self, id: &EndpointId) -> bool;
    /// Returns an endpoint as it was last sent to the core, or else from the view.
    fn endpoint(&self, core: &Core, id: &EndpointId) -> Result<Endpoint, ApiError>;
    /// Forgets an endpoint that the engine has removed, or whose container has ended.
    fn forget_endpoint(&self, id: &EndpointId);
    /// Forgets the names and labels of endpoints.
    fn forget_descriptions(&self, ids: &[EndpointId]);
}

/// TCP ports whose server listens on IPv4 only, in containers that have IPv6.
pub(crate) type Ipv4OnlyPorts = BTreeMap<EndpointId, BTreeSet<u16>>;

/// Attachments of this host.
pub struct Containers {
    pub driver: Arc<dyn DriverEndpoints>,
    attachments: Mutex<Attachments>,
    locks: NamespaceLocks,
    /// Locked from the selection or check of a published port until the view has its new owner, and
    /// while a port moves to another endpoint.
    pub(crate) ports: tokio::sync::Mutex<()>,
    /// Ended attachments whose connection tracking entries have to be removed.
    pub(crate) gone: Mutex<Vec<Attached>>,
    /// Locked while the entries of `gone` are being removed.
    pub(crate) forgetting: tokio::sync::Mutex<()>,
    /// `None` until all containers were checked once.
    pub(crate) ipv4_only: watch::Sender<Option<Ipv4OnlyPorts>>,
    pub(crate) stops: Stops,
    /// Notified when a container is attached or detached.
    changes: watch::Sender<()>,
}

impl Namespaces for Containers {
    fn open_each(&self) -> Box<dyn Iterator<Item = OwnedFd>> {
        let attachments: Vec<_> = self.lock().all().cloned().collect();
        Box::new(
            attachments
                .into_iter()
                .filter_map(|a| namespaces::open_target(&a)),
        )
    }
}

impl Containers {
    pub fn new(attachments: Attachments, driver: Arc<dyn DriverEndpoints>) -> Self {
        Self {
            driver,
            attachments: Mutex::new(attachments),
            locks: NamespaceLocks::default(),
            ports: tokio::sync::Mutex::default(),
            gone: Mutex::default(),
            forgetting: tokio::sync::Mutex::default(),
            ipv4_only: watch::Sender::default(),
            stops: Stops::default(),
            changes: watch::Sender::default(),
        }
    }

    /// Waits until nothing is being attached or detached, and prevents it while the guard lives.
    pub async fn pause(&self) -> NamespaceLock<'_> {
        self.locks.pause().await
    }

    /// Like [`Self::pause`], but with the lowest priority: all others go first.
    pub(crate) async fn pause_when_idle(&self) -> NamespaceLock<'_> {
        self.locks.pause_when_idle().await
    }

    /// Waits until nobody else attaches or detaches this namespace.
    pub(crate) async fn lock_netns(&self, netns: &OwnedFd) -> io::Result<NamespaceLock<'_>> {
        let number = weft_kernel::netns_number(netns.as_fd())?;
        Ok(self.locks.lock_netns(number).await)
    }

    /// Like [`Self::lock_netns`] for the namespace of these attachments. If they are in several,
    /// waits for all containers.
    pub(crate) async fn lock_netns_of(&self, which: &Which) -> NamespaceLock<'_> {
        let selected = self.lock().find(which);
        let mut spaces = selected.iter().map(|a| Some(a.namespace()?.number()));
        match spaces.next().flatten() {
            Some(number) if spaces.all(|other| other == Some(number)) => {
                self.locks.lock_netns(number).await
            }
            _ => self.locks.pause().await,
        }
    }

    /// Returns a receiver that is notified when a container is attached or detached.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(crate) fn changed(&self) {
        self.changes.send_replace(());
    }

    /// Opens the namespace of an endpoint's container. Returns `None` if the container has ended.
    pub(crate) fn namespace_of(&self, id: EndpointId) -> Option<OwnedFd> {
        let attachment = self.lock().find(&Which::Id(id)).pop()?;
        namespaces::open_target(&attachment)
    }

    /// Returns what configures the routes in a namespace.
    pub fn routed_by(&self, netns: &OwnedFd) -> RoutedBy {
        let namespace = namespaces::identify(netns);
        let attachments = self.lock();
        let mut inside = attachments
            .all()
            .filter(|a| namespace.is_some() && a.namespace() == namespace.as_ref());
        if inside.any(Attachment::is_of_docker) {
            RoutedBy::Engine
        } else {
            RoutedBy::Weft
        }
    }

    /// Returns the id that the container's engine has for it.
    pub(crate) fn engine_id(&self, id: EndpointId) -> Option<String> {
        let attachment = self.lock().find(&Which::Id(id)).pop();
        let known = self.driver.container(&id);
        known.or_else(|| attachment?.engine_id())
    }

    /// Returns the endpoints of the container with this id in its engine.
    pub(crate) fn endpoints_of(&self, container: &str) -> Vec<EndpointId> {
        let attachments = self.lock();
        let all = attachments.all();
        let own = all.filter(|a| a.engine_id().as_deref() == Some(container));
        own.map(|attachment| attachment.attached.id).collect()
    }

    /// Locks the attachments. Must not be held while waiting.
    pub fn lock(&self) -> MutexGuard<'_, Attachments> {
        self.attachments.lock()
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
