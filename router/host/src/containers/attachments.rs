//! This host's attachments. They are stored on disk, so that interfaces and namespaces are found
//! again after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use weft_core::store::{Batch, Stored, Table};
use weft_kernel::RoutedBy;
use weft_model::EndpointId;
use weft_model::objects::{AttachRequest, Attached, Details, Engine, Target, Which};

use crate::warning::DaemonWarning;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// Answer to the request.
    pub attached: Attached,
    /// Namespace as given in the request.
    pub target: Target,
    /// The runtime's id for the container.
    pub container_id: Option<String>,
    /// Identifies the namespace, because a path or process id may be reused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Namespace>,
    /// The container has its own name servers, beside which weft's names must be resolved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own_name_servers: bool,
    /// Set if an engine may start the container again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) again: Option<Restartable>,
    /// Id of Docker's container that gets this address back when it starts again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kept_for: Option<String>,
}

/// Prefix of [`Attachment::container_id`] for containers of Docker's network driver. The engine's
/// id follows: of the endpoint, or of the container while it is stopped.
pub(crate) const OF_DOCKER: &str = "docker/";
/// Length of a container id of an engine, in characters.
const ENGINE_ID_LENGTH: usize = 64;

impl Attachment {
    /// Opens the namespace, if it still exists.
    pub(crate) fn reopen(&self) -> Option<OwnedFd> {
        let netns = weft_kernel::open_netns(&self.target).ok()?;
        let is_same = self.namespace.is_some() && self.namespace == Namespace::of(&netns);
        is_same.then_some(netns)
    }

    /// The container's process, if it was attached by process id.
    pub(crate) fn pid(&self) -> Option<u32> {
        match self.target {
            Target::Pid(pid) => Some(pid),
            Target::Netns(_) => None,
        }
    }

    /// The engine's id for the container. Runtimes may add a prefix to it.
    pub(crate) fn engine_id(&self) -> Option<String> {
        let id = self.container_id.as_deref()?;
        let mut parts = id.split(|c: char| !c.is_ascii_hexdigit());
        let id = parts.find(|part| part.len() == ENGINE_ID_LENGTH);
        id.map(str::to_owned)
    }

    /// Id that Docker's engine has for the endpoint, or for the container while it is stopped.
    /// `None` for other attachments.
    pub(crate) fn docker_id(&self) -> Option<&str> {
        self.container_id.as_ref()?.strip_prefix(OF_DOCKER)
    }

    /// Whether Docker's engine requested the attachment.
    pub(crate) fn is_of_docker(&self) -> bool {
        self.docker_id().is_some()
    }

    /// The engine that may start the container again.
    pub(crate) fn engine(&self) -> Option<Engine> {
        self.again.as_ref().map(|again| again.engine)
    }

    /// Whether this is a stopped container that Docker may start again.
    pub(crate) fn is_stopped_in_docker(&self) -> bool {
        self.is_of_docker() && self.again.is_some()
    }

    fn matches(&self, which: &Which) -> bool {
        match which {
            Which::Id(id) => self.attached.id == *id,
            Which::Target(target, ifname) => {
                self.target == *target && self.attached.ifname == *ifname
            }
            Which::Container(id, ifname) => {
                self.container_id.as_deref() == Some(id) && self.attached.ifname == *ifname
            }
            Which::AllContainersBut(scope, valid) => self.container_id.as_ref().is_some_and(|id| {
                id.starts_with(scope.as_str())
                    && !valid
                        .iter()
                        .any(|(known, ifname)| known == id && *ifname == self.attached.ifname)
            }),
        }
    }
}

/// All attachments by endpoint.
#[derive(Debug, Default)]
pub struct Attachments {
    known: BTreeMap<EndpointId, Attachment>,
    /// Attachments whose stored data can't be read. They keep their address and interface until
    /// they are detached or their namespace is gone.
    unreadable: BTreeSet<EndpointId>,
    /// Stored before the attachment, and removed with it.
    details: BTreeMap<EndpointId, Arc<Details>>,
}

impl Attachments {
    /// Loads the stored attachments.
    pub fn restore(stored: &Stored) -> Self {
        let mut attachments = Self::default();
        for (key, value) in stored.rows(Table::Attachments) {
            match (serde_json::from_slice::<Attachment>(value), key.try_into()) {
                (Ok(attachment), _) => {
                    let id = attachment.attached.id;
                    attachments.known.insert(id, attachment);
                }
                (Err(_), Ok(id)) => drop(attachments.unreadable.insert(EndpointId(id))),
                // The key is no endpoint id, so there is nothing to keep.
                (Err(_), Err(_)) => {}
            }
        }

        // Unreadable details stay on disk, and the record keeps its labels.
        let details = stored.rows(Table::Details).filter_map(|(key, value)| {
            Some((
                EndpointId(key.try_into().ok()?),
                Arc::new(serde_json::from_slice(value).ok()?),
            ))
        });
        attachments.details = details.collect();
        attachments
    }

    pub fn get(&self, id: &EndpointId) -> Option<&Attachment> {
        self.known.get(id)
    }

    /// Returns `None` until the container is attached.
    pub fn details(&self, id: &EndpointId) -> Option<Arc<Details>> {
        self.get(id).and(self.details.get(id).cloned())
    }

    /// Replaces a container's details. The returned batch stores them.
    pub(crate) fn set_details(&mut self, id: EndpointId, details: Arc<Details>) -> Batch {
        let row = serde_json::to_vec(&*details).expect("plain data always encodes");
        self.details.insert(id, details);
        Batch(vec![(Table::Details.key(&[&id.0]), Some(row))])
    }

    /// Removes details without an attachment, which a crash or an older weft has left. Nothing may
    /// be attaching.
    pub fn remove_unused_details(&mut self) -> Batch {
        let attached: BTreeSet<EndpointId> = self.ids().collect();
        let unused: Vec<EndpointId> = self
            .details
            .keys()
            .copied()
            .filter(|id| !attached.contains(id))
            .collect();

        let mut batch = Batch::new();
        for id in &unused {
            batch.0.extend(self.remove(id).0);
        }
        batch
    }

    /// Warnings for attachments that can't be read.
    pub fn warnings(&self) -> Vec<DaemonWarning> {
        self.unreadable
            .iter()
            .map(|&endpoint| DaemonWarning::AttachmentUnreadable { endpoint })
            .collect()
    }

    /// Ids of all attachments, including unreadable ones.
    pub fn ids(&self) -> impl Iterator<Item = EndpointId> {
        self.known.keys().chain(&self.unreadable).copied()
    }

    /// Ids of the matching attachments.
    pub fn which(&self, which: &Which) -> Vec<EndpointId> {
        match which {
            Which::Id(id) => self.ids().filter(|known| known == id).collect(),
            _ => self.find(which).iter().map(|a| a.attached.id).collect(),
        }
    }

    /// Adds an attachment. The returned batch stores it.
    pub fn insert(&mut self, attachment: Attachment) -> Batch {
        let id = attachment.attached.id;
        let row = serde_json::to_vec(&attachment).expect("plain data always encodes");
        self.known.insert(id, attachment);
        Batch(vec![(Table::Attachments.key(&[&id.0]), Some(row))])
    }

    /// Removes an attachment. The returned batch deletes it from disk.
    pub fn remove(&mut self, id: &EndpointId) -> Batch {
        self.known.remove(id);
        self.unreadable.remove(id);
        let details = self.details.remove(id).map(|_| Table::Details);
        let tables = [Table::Attachments].into_iter().chain(details);
        Batch(tables.map(|table| (table.key(&[&id.0]), None)).collect())
    }

    /// Returns the matching attachments.
    pub fn find(&self, which: &Which) -> Vec<Attachment> {
        self.known
            .values()
            .filter(|attachment| attachment.matches(which))
            .cloned()
            .collect()
    }

    /// Returns what configures the routes in a namespace.
    pub fn routed_by(&self, netns: &OwnedFd) -> RoutedBy {
        let namespace = Namespace::of(netns);
        let mut inside = self
            .all()
            .filter(|a| a.namespace.is_some() && a.namespace == namespace);
        if inside.any(Attachment::is_of_docker) {
            RoutedBy::Engine
        } else {
            RoutedBy::Weft
        }
    }

    /// Other attachments in the same namespace.
    pub(crate) fn others_in_netns(&self, id: &EndpointId) -> Vec<Attachment> {
        let namespace = self.known.get(id).and_then(|a| a.namespace.as_ref());
        let others = self.known.iter().filter(|(other, _)| *other != id);
        let others_in_netns =
            others.filter(|(_, a)| namespace.is_some() && a.namespace.as_ref() == namespace);
        others_in_netns
            .map(|(_, attachment)| attachment.clone())
            .collect()
    }

    /// Whether an engine may start the container again.
    pub(crate) fn is_started_again(&self, id: &EndpointId) -> bool {
        self.known.get(id).is_some_and(|a| a.again.is_some())
    }

    /// Whether a plugin of a container runtime requested the attachment.
    pub(crate) fn is_of_plugin(&self, id: &EndpointId) -> bool {
        let key = self.known.get(id).and_then(|a| a.container_id.as_ref());
        // Plugins prefix the container's id with the name of their network. Docker uses weft's
        // driver instead.
        key.is_some_and(|key| key.contains('/') && !key.starts_with(OF_DOCKER))
    }

    /// Attachments of a container that this engine may start again.
    pub(crate) fn started_by(&self, engine: Engine, container: &str) -> Vec<Attachment> {
        self.of_engine(engine)
            .filter(|a| a.container_id.as_deref() == Some(container))
            .cloned()
            .collect()
    }

    /// Ids of the containers that this engine may start again.
    pub(crate) fn containers_of(&self, engine: Engine) -> BTreeSet<String> {
        self.of_engine(engine)
            .filter(|a| !a.is_of_docker())
            .filter_map(|a| a.container_id.clone())
            .collect()
    }

    /// Whether the engine's events are needed. Docker's network driver is notified by the engine
    /// itself.
    pub fn needs_events(&self, engine: Engine) -> bool {
        self.of_engine(engine).any(|a| !a.is_of_docker())
    }

    fn of_engine(&self, engine: Engine) -> impl Iterator<Item = &Attachment> {
        self.all().filter(move |a| a.engine() == Some(engine))
    }

    pub fn all(&self) -> impl Iterator<Item = &Attachment> {
        self.known.values()
    }
}

/// Identifies a network namespace during one boot of the kernel. Paths and process ids may be
/// reused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    boot: String,
    inode: u64,
}

impl Namespace {
    /// Inode number of the namespace.
    pub fn number(&self) -> u64 {
        self.inode
    }

    /// Returns `None` if the namespace can't be identified.
    pub fn of(netns: &OwnedFd) -> Option<Self> {
        let file = File::from(netns.try_clone().ok()?);
        Some(Self {
            boot: weft_kernel::boot_id()?,
            inode: file.metadata().ok()?.ino(),
        })
    }
}

/// Engine that may start the container again, and its labels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restartable {
    pub(crate) engine: Engine,
    pub(crate) labels: BTreeMap<String, String>,
}

impl Restartable {
    pub(crate) fn new(engine: Engine, labels: BTreeMap<String, String>) -> Self {
        Self { engine, labels }
    }

    pub(crate) fn of(request: &AttachRequest) -> Option<Self> {
        match (request.engine, &request.container_id) {
            (Some(engine), Some(_)) => Some(Self::new(engine, request.labels.clone())),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_of_an_older_weft_is_read_and_written_unchanged() {
        for row in crate::vectors::lines("attachment.json") {
            let attachment: Attachment = serde_json::from_str(&row).unwrap();
            let id = attachment.attached.id;
            let mut stored = Stored::default();
            stored.apply(&Attachments::default().insert(attachment.clone()));
            assert_eq!(
                stored.get(Table::Attachments, &[&id.0]),
                Some(row.as_bytes())
            );
            let retained = Attachments::restore(&stored);
            assert_eq!(retained.all().collect::<Vec<_>>(), [&attachment]);
        }
    }

    const ID: EndpointId = EndpointId([7; 8]);

    #[test]
    fn unreadable_attachment_remains_until_it_is_detached() {
        let mut stored = Stored::default();
        let key = Table::Attachments.key(&[&ID.0]);
        stored.0.insert(key.clone(), b"{\"attached\":{}}".to_vec());
        let mut attachments = Attachments::restore(&stored);
        assert_eq!(attachments.ids().collect::<Vec<_>>(), [ID]);
        assert_eq!(attachments.which(&Which::Id(ID)), [ID]);
        let warnings = attachments.warnings();
        assert!(
            warnings[0]
                .to_string()
                .contains(&format!("weft detach {ID}"))
        );
        assert_eq!(attachments.remove(&ID), Batch(vec![(key, None)]));
        assert_eq!(attachments.ids().count(), 0);
    }
}
