//! Keeps the addresses of stopped containers until the containers are removed, because clients that
//! have resolved a name continue to use the address.
//!
//! ```text
//! running --DeleteEndpoint--> stopped --RequestAddress----------> running with the same address
//!                              |  \--started with another one--> running with both; its names
//!                              |                                 resolve to the old one
//!                              \--destroy, disconnect--> address is free
//! ```
//! Before Docker 29, requests don't say which container is starting. So a container gets its old
//! address back if no other one can be starting, and otherwise on an additional interface. Docker's
//! own address then becomes the container's *second* one: it has no names, but all rules of the
//! first apply to it (`View::first_of`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use tracing::warn;
use weft_host::error::ApiError;
use weft_life::{Attachment, Reply, Request};
use weft_model::objects::Endpoint;
use weft_model::{EndpointId, Label, NetworkName};

use super::Driver;
use super::messages::Options;

/// Option with the name of the container for which an address is requested, from Docker 29 on.
pub(super) const ENDPOINT_NAME: &str = "com.docker.network.endpoint.name";

impl Driver {
    /// Returns the endpoint that the container had before it was stopped, and reserves it. `ip`:
    /// the requested address.
    pub(super) async fn former_address(
        &self,
        network: &NetworkName,
        ip: Option<Ipv4Addr>,
        options: &Options,
    ) -> Result<Option<Endpoint>, ApiError> {
        let stored: Vec<Attachment> = self
            .containers
            .attachments()
            .all()
            .filter(|a| a.kept_for().is_some() && a.attached.network == *network)
            .cloned()
            .collect();
        if stored.is_empty() {
            return Ok(None);
        }

        let container = match options.get(ENDPOINT_NAME).and_then(|name| name.as_str()) {
            _ if ip.is_some() => None,
            Some(name) => self.stopped_called(name, &stored),
            None => self.only_starting(network, &stored).await?,
        };
        let attachment = stored.into_iter().find(|a| match ip {
            Some(ip) => a.attached.ip == ip,
            None => a.kept_for() == container.as_deref(),
        });
        let Some(attachment) = attachment else {
            return Ok(None);
        };

        match self
            .attacher
            .request(Request::Reuse(attachment.attached.id))
            .await
        {
            Ok(Reply::Reserved(endpoint)) => Ok(Some(endpoint)),
            _ => Ok(None),
        }
    }

    /// Returns the id of the stopped container with this name. While the engine is starting, it has
    /// not listed its containers yet, so this also compares the names of the attachments.
    fn stopped_called(&self, name: &str, stored: &[Attachment]) -> Option<String> {
        let known = self.private.called(name);
        known.or_else(|| {
            let name = Label::near(name).ok()?;
            let found = stored
                .iter()
                .find(|a| a.attached.names.first() == Some(&name));
            found?.kept_for().map(str::to_owned)
        })
    }

    /// Returns the id of the container that is starting, if there is only one in this network.
    /// While the engine itself is starting, it starts all stopped containers.
    async fn only_starting(
        &self,
        network: &NetworkName,
        stored: &[Attachment],
    ) -> Result<Option<String>, ApiError> {
        let containers: Vec<String> = match self.starting_in(network).await? {
            Some(starting) => starting.into_keys().collect(),
            None => {
                let attachments = self.containers.attachments();
                let is_running = |a: &Attachment| a.docker_endpoint().is_some();
                if attachments
                    .all()
                    .any(|a| is_running(a) && a.attached.network == *network)
                {
                    return Ok(None);
                }
                let ids = stored.iter().filter_map(Attachment::kept_for);
                ids.map(str::to_owned).collect()
            }
        };
        Ok(<[String; 1]>::try_from(containers).ok().map(|[only]| only))
    }

    /// Attaches the kept addresses of a container that runs again with other ones, and frees those
    /// of networks that it has left. Returns its additional endpoints by network. `pid`: `None`
    /// while the container is stopped.
    pub(super) async fn restore_kept(
        &self,
        container: &str,
        pid: Option<u32>,
        networks: &BTreeSet<NetworkName>,
    ) -> BTreeMap<NetworkName, EndpointId> {
        let stored = self.stored(container);
        let (mut stored, left): (Vec<_>, Vec<_>) = stored
            .into_iter()
            .partition(|a| networks.contains(&a.attached.network));
        self.free_addresses(left.iter().map(|a| (a.attached.id, container)).collect())
            .await;

        let Some(pid) = pid else {
            return BTreeMap::new();
        };
        // The stored process id says nothing: after a boot, a container often gets the same one.
        self.attacher.restart(&stored, pid).await;

        stored.retain(|a| !self.attacher.read(|life| life.has_ended(&a.attached.id)));
        let additional = stored
            .into_iter()
            .map(|a| (a.attached.network, a.attached.id));
        additional.collect()
    }

    /// Frees the addresses of containers that the engine has removed. `is_removed` gets the
    /// container's id.
    pub(super) async fn free_kept(&self, is_removed: impl Fn(&str) -> bool) {
        let kept = self.attacher.read(|life| life.kept());
        let removed = kept
            .iter()
            .map(|(id, container)| (*id, container.as_str()))
            .filter(|(_, container)| is_removed(container))
            .collect();
        self.free_addresses(removed).await;
    }

    /// Frees one address of a stopped container.
    pub(super) async fn free_kept_at(&self, container: &str, ip: Ipv4Addr) {
        // Another job can have removed the attachment, and still be releasing its address.
        if let Some(id) = self
            .core
            .view()
            .and_then(|view| Some(view.endpoint_at(ip)?.id))
        {
            self.free_addresses(vec![(id, container)]).await;
        }
    }

    /// Frees the addresses of these endpoints, if they are still kept for these containers.
    async fn free_addresses(&self, kept: Vec<(EndpointId, &str)>) {
        let requests = kept
            .into_iter()
            .map(|(id, container)| Request::Free {
                id,
                container: container.to_owned(),
            })
            .collect();
        if let Err(error) = self.attacher.request_all(requests).await {
            warn!(error = %error.0, "can't free the addresses of removed containers");
        }
    }

    fn stored(&self, container: &str) -> Vec<Attachment> {
        self.containers.attachments().kept_for(container)
    }
}
