//! Reads and changes that need no job, because they touch neither phase nor interface.

use std::net::Ipv4Addr;
use std::sync::Arc;

use weft_core::node::CommandError;
use weft_core::store::Batch;
use weft_model::objects::{Details, Endpoint};
use weft_model::{EndpointId, ErrorKind, WallMicros};

use super::Life;
use super::entry::{Phase, START_TIMEOUT};
use super::requests::conflict;
use crate::{Attachment, Origin};

impl Life {
    /// Returns a record with the names and labels that were last sent to the core.
    pub fn endpoint(&self, id: &EndpointId) -> Result<Endpoint, CommandError> {
        let record = self.record(id)?;
        let entry = self.entries.get(id);
        let described = entry.and_then(|entry| entry.description.as_ref());
        let mut endpoint = described.unwrap_or(record).clone();

        // Docker configures the address that it was given. A repair changes it afterwards.
        if entry.is_none_or(|entry| entry.phase != Phase::Reserved) {
            endpoint.ip = record.ip;
        }
        Ok(endpoint)
    }

    pub(super) fn record(&self, id: &EndpointId) -> Result<&Endpoint, CommandError> {
        self.records.get(id).ok_or_else(|| CommandError {
            kind: ErrorKind::NotFound,
            text: format!("the cluster does not have endpoint {id} any more"),
        })
    }

    /// Changes names and labels. The caller must queue the result for the core before any later
    /// output. Returns `None` if the container has ended, because then it must get no names.
    pub fn describe(
        &mut self,
        id: &EndpointId,
        change: impl FnOnce(&mut Endpoint),
    ) -> Result<Option<Endpoint>, CommandError> {
        let mut endpoint = self.endpoint(id)?;
        let Some(entry) = self
            .entries
            .get_mut(id)
            .filter(|entry| !entry.phase.has_ended())
        else {
            return Ok(None);
        };

        change(&mut endpoint);
        entry.description = Some(endpoint.clone());
        Ok(Some(endpoint))
    }

    /// Whether the endpoint has no running container any more, and so accepts no names.
    pub fn has_ended(&self, id: &EndpointId) -> bool {
        let entry = self.entries.get(id);
        entry.is_none_or(|entry| entry.phase.has_ended())
    }

    /// Returns the endpoint with this address, if Docker has reserved but not assigned it.
    pub fn reserved(&self, ip: Ipv4Addr) -> Option<Endpoint> {
        let unassigned = self
            .entries
            .values()
            .filter(|entry| entry.phase == Phase::Reserved && entry.docker_id.is_none());
        let mut endpoints = unassigned.filter_map(|entry| entry.description.as_ref());
        endpoints.find(|endpoint| endpoint.ip == ip).cloned()
    }

    /// Returns the endpoints whose addresses are kept for containers, with the containers' ids.
    pub fn kept(&self) -> Vec<(EndpointId, String)> {
        let lent = self.entries.values().flat_map(|entry| &entry.lent_row);
        let rows = self.attachments.all().chain(lent);
        rows.filter_map(|row| Some((row.attached.id, row.kept_for()?.to_owned())))
            .collect()
    }

    /// Notes Docker's id for a reserved endpoint.
    pub fn assign(&mut self, id: &EndpointId, docker_id: String) -> Result<(), CommandError> {
        let entry = self
            .entries
            .get_mut(id)
            .filter(|entry| entry.phase == Phase::Reserved);
        let entry = entry
            .ok_or_else(|| conflict("the reservation has expired; start the container again"))?;
        entry.docker_id = Some(docker_id);
        entry.expires = Some(self.now.plus(START_TIMEOUT));
        Ok(())
    }

    /// Returns the endpoint for which Docker has this id.
    pub fn assigned(&self, docker_id: &str) -> Option<EndpointId> {
        let mut entries = self.entries.iter();
        let found = entries.find(|(_, entry)| entry.docker_id.as_deref() == Some(docker_id));
        found.map(|(id, _)| *id)
    }

    /// Notes the container of Docker's endpoint. It is stored if it keeps its address, because
    /// Docker does not report it after a power failure.
    pub fn set_container(&mut self, id: EndpointId, container: &str, keeps_address: bool) {
        if self
            .attachments
            .get(&id)
            .and_then(Attachment::docker_endpoint)
            .is_none()
        {
            return;
        }

        if let Some(entry) = self.entries.get_mut(&id) {
            entry.lent_row = None;
        }
        self.edit_row(id, |row| {
            if let Origin::DockerEndpoint { owner, .. } = &mut row.origin {
                *owner = keeps_address.then(|| container.to_owned());
            }
        });
        if self.attachments.container(&id) != Some(container) {
            self.change_rows(|rows| {
                rows.set_container(id, Some(container));
                Batch::new()
            });
        }
    }

    /// Notes that the container needs a name server inside.
    pub fn resolve_inside(&mut self, id: EndpointId) {
        self.edit_row(id, |row| row.own_name_servers = true);
    }

    /// Stores an attached container's details, with a new revision if they have changed. Its
    /// networks stay.
    pub fn update_details(
        &mut self,
        id: EndpointId,
        mut details: Details,
        now: WallMicros,
    ) -> Arc<Details> {
        if let Some(stored) = self.attachments.details(&id) {
            details.networks.clone_from(&stored.networks);
        }
        self.store_details(id, details, now)
    }

    /// Sets [`Details::networks`].
    pub fn set_networks(
        &mut self,
        id: EndpointId,
        networks: Vec<weft_model::NetworkName>,
        now: WallMicros,
    ) {
        if let Some(stored) = self.attachments.details(&id) {
            let details = Details {
                networks,
                ..Details::clone(&stored)
            };
            self.store_details(id, details, now);
        }
    }

    fn store_details(
        &mut self,
        id: EndpointId,
        mut details: Details,
        now: WallMicros,
    ) -> Arc<Details> {
        details.limit_labels();
        if let Some(stored) = self.attachments.details(&id) {
            details.revision = stored.revision;
            if details == *stored {
                return stored;
            }
        }

        details.revision = now.0.max(details.revision + 1);
        let details = Arc::new(details);
        if self.attachments.get(&id).is_some() {
            self.change_rows(|rows| rows.set_details(id, details.clone()));
        }
        details
    }

    pub(super) fn edit_row(&mut self, id: EndpointId, edit: impl FnOnce(&mut Attachment)) {
        let Some(before) = self.attachments.get(&id) else {
            return;
        };

        let mut row = before.clone();
        edit(&mut row);
        if row != *before {
            self.change_rows(|rows| rows.insert(row));
        }
    }
}
