//! This host's attachments. They are stored on disk, so that interfaces and namespaces are found
//! again after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_core::store::{Batch, Stored, Table};
use weft_model::EndpointId;
use weft_model::objects::{Details, Engine, Which};

use crate::attachment::{Attachment, Origin};

/// All attachments by endpoint. Clones share the rows.
#[derive(Clone, Debug, Default)]
pub struct Attachments {
    known: BTreeMap<EndpointId, Arc<Attachment>>,
    /// Attachments whose stored data can't be read. They keep their address and interface until
    /// they are detached or their namespace is gone.
    unreadable: BTreeSet<EndpointId>,
    /// Stored before the attachment, and removed with it.
    details: BTreeMap<EndpointId, Arc<Details>>,
    /// The containers of Docker's endpoints, once they are inspected. Not stored.
    containers: BTreeMap<EndpointId, Arc<str>>,
}

impl Attachments {
    /// Loads the stored attachments.
    pub fn restore(stored: &Stored) -> Self {
        let mut attachments = Self::default();
        for (key, value) in stored.rows(Table::Attachments) {
            match (serde_json::from_slice::<Attachment>(value), key.try_into()) {
                (Ok(attachment), _) => {
                    let id = attachment.attached.id;
                    attachments.known.insert(id, Arc::new(attachment));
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
        self.known.get(id).map(Arc::as_ref)
    }

    /// Whether the endpoint has a row, even an unreadable one.
    pub(crate) fn contains(&self, id: &EndpointId) -> bool {
        self.known.contains_key(id) || self.unreadable.contains(id)
    }

    /// Returns Docker's id of the endpoint's container, if Docker's driver attached it.
    pub fn container(&self, id: &EndpointId) -> Option<&str> {
        self.containers.get(id).map(Arc::as_ref)
    }

    pub(crate) fn set_container(&mut self, id: EndpointId, container: Option<&str>) {
        match container {
            Some(container) => self.containers.insert(id, container.into()),
            None => self.containers.remove(&id),
        };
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
    pub(crate) fn remove_unused_details(&mut self) -> Batch {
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

    pub fn unreadable(&self) -> &BTreeSet<EndpointId> {
        &self.unreadable
    }

    /// Ids of all attachments, including unreadable ones.
    pub fn ids(&self) -> impl Iterator<Item = EndpointId> {
        self.known.keys().chain(&self.unreadable).copied()
    }

    /// Ids of the matching attachments.
    pub(crate) fn which(&self, which: &Which) -> Vec<EndpointId> {
        match which {
            Which::Id(id) => self.ids().filter(|known| known == id).collect(),
            _ => self.find(which).iter().map(|a| a.attached.id).collect(),
        }
    }

    /// Adds an attachment. The returned batch stores it.
    pub(crate) fn insert(&mut self, attachment: Attachment) -> Batch {
        let id = attachment.attached.id;
        let row = serde_json::to_vec(&attachment).expect("plain data always encodes");
        self.known.insert(id, Arc::new(attachment));
        Batch(vec![(Table::Attachments.key(&[&id.0]), Some(row))])
    }

    /// Removes an attachment. The returned batch deletes it from disk.
    pub(crate) fn remove(&mut self, id: &EndpointId) -> Batch {
        self.known.remove(id);
        self.unreadable.remove(id);
        self.containers.remove(id);
        let details = self.details.remove(id).map(|_| Table::Details);
        let tables = [Table::Attachments].into_iter().chain(details);
        Batch(tables.map(|table| (table.key(&[&id.0]), None)).collect())
    }

    /// Returns the matching attachments.
    pub fn find(&self, which: &Which) -> Vec<Attachment> {
        if let Which::Id(id) = which {
            return self.get(id).cloned().into_iter().collect();
        }
        self.all()
            .filter(|attachment| attachment.matches(which))
            .cloned()
            .collect()
    }

    /// Other attachments in the same namespace.
    pub fn others_in_netns(&self, id: &EndpointId) -> Vec<Attachment> {
        let namespace = self.get(id).and_then(Attachment::namespace);
        let others = self.known.iter().filter(|(other, _)| *other != id);
        let others_in_netns =
            others.filter(|(_, a)| namespace.is_some() && a.namespace() == namespace);
        others_in_netns
            .map(|(_, attachment)| Attachment::clone(attachment))
            .collect()
    }

    /// Whether an engine may start the container again.
    pub fn is_started_again(&self, id: &EndpointId) -> bool {
        self.known.get(id).is_some_and(|a| a.engine().is_some())
    }

    /// Whether a plugin of a container runtime requested the attachment.
    pub fn is_of_plugin(&self, id: &EndpointId) -> bool {
        // Plugins prefix the container's id with the name of their network.
        let origin = self.known.get(id).map(|a| &a.origin);
        matches!(origin, Some(Origin::Runtime { key }) if key.contains('/'))
    }

    /// Attachments that `weft attach` has made for a container of this engine.
    pub fn started_by(&self, engine: Engine, container: &str) -> Vec<Attachment> {
        self.of_engine(engine)
            .filter(|a| a.attached_container() == Some(container))
            .cloned()
            .collect()
    }

    /// Addresses that Docker's network driver keeps for a container.
    pub fn kept_for(&self, container: &str) -> Vec<Attachment> {
        self.all()
            .filter(|a| a.kept_for() == Some(container))
            .cloned()
            .collect()
    }

    /// Ids of the containers that this engine may start again.
    pub fn containers_of(&self, engine: Engine) -> BTreeSet<String> {
        self.of_engine(engine)
            .filter_map(|a| a.attached_container().map(str::to_owned))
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
        self.known.values().map(Arc::as_ref)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_of_an_older_weft_is_stored_and_restored() {
        for row in crate::vectors::lines("attachment.json") {
            let attachment: Attachment = serde_json::from_str(&row).unwrap();
            let mut stored = Stored::default();
            stored.apply(&Attachments::default().insert(attachment.clone()));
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
        assert_eq!(*attachments.unreadable(), [ID].into());
        assert_eq!(attachments.remove(&ID), Batch(vec![(key, None)]));
        assert_eq!(attachments.ids().count(), 0);
    }
}
