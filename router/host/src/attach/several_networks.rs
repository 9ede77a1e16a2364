//! Names and routes of containers that are attached to several networks.

use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use tracing::warn;
use weft_life::{Attachment, Request};
use weft_model::objects::Which;
use weft_model::{Backoff, EndpointId};

use super::Attacher;
use crate::containers::namespaces;

/// Delays between checks of a new container. The checks end when the delay reaches the maximum.
const CHECKS: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(10));

impl Attacher {
    /// Adapts routes and names to what is set up in a new container after weft's interface.
    /// Runtimes such as podman set up a container's networks in any order, and tell weft only of
    /// its own. CNI plugins such as `tuning` set interfaces down and up, which removes neighbours
    /// and routes.
    pub async fn settle_container(self, id: EndpointId) {
        let mut pause = CHECKS.first;
        while pause < CHECKS.max && self.attachment(id).is_ok() {
            // It logs its own failures.
            let _ = self.request(Request::Adapt(id)).await;
            tokio::time::sleep(pause).await;
            pause = CHECKS.after(pause);
        }
    }

    /// Returns `None` if the container has ended.
    pub(super) async fn adapt_container(self, id: EndpointId) -> Option<()> {
        let attachment = self.attachment(id).ok()?;
        let netns = namespaces::reopen(&attachment)?;

        let inside = netns.try_clone().ok()?;
        let plan = self.core.current_view().ok()?.plan;
        let others =
            tokio::task::spawn_blocking(move || weft_kernel::other_routes(inside.as_fd(), &plan))
                .await
                .ok()?;

        if !others.unwrap_or_default().is_empty() {
            self.resolve_inside(attachment, &netns).await;
        }

        self.apply_container_routes(netns).await;
        Some(())
    }

    /// Sets up a name server inside a container with several networks, because weft's own answers
    /// by the network of the client's address only.
    pub(super) async fn join_names(&self, id: EndpointId, netns: &OwnedFd) {
        let others = self.containers.attachments().others_in_netns(&id);
        if others.is_empty() {
            return;
        }

        let itself = self.containers.attachments().find(&Which::Id(id));
        let all = others.into_iter().chain(itself);
        for attachment in all {
            self.resolve_inside(attachment, netns).await;
        }
    }

    /// Sets up the name server inside the container, unless it has one.
    async fn resolve_inside(&self, attachment: Attachment, netns: &OwnedFd) {
        if attachment.own_name_servers {
            return;
        }

        let id = attachment.attached.id;
        self.change(|life| life.resolve_inside(id));
        self.names_inside.begin_or_warn(&id, netns).await;
    }

    pub(super) async fn route_others(self, id: EndpointId) {
        let others = self.containers.attachments().others_in_netns(&id);
        if let Some(netns) = others.iter().find_map(namespaces::reopen) {
            self.apply_container_routes(netns).await;
        }
    }

    /// Updates the container's routes to the networks to which it is still attached.
    pub async fn apply_container_routes(&self, netns: OwnedFd) {
        let Ok(view) = self.core.current_view() else {
            return;
        };

        let by = self.containers.routed_by(&netns);
        let applied = tokio::task::spawn_blocking(move || {
            let udp_ports = |ip| view.udp_ports_at(ip);
            weft_kernel::apply_container_routes(
                netns.as_fd(),
                &view.plan,
                &view.networks,
                by,
                udp_ports,
            )
        });
        if let Ok(Err(error)) = applied.await {
            warn!(
                %error,
                "can't update a container's routes; it may not reach all of its networks"
            );
        }
    }

    /// Updates the routes of all containers, because earlier releases configured some differently.
    pub async fn apply_all_container_routes(self) {
        let attachments: Vec<Attachment> = self.containers.attachments().all().cloned().collect();
        for netns in attachments.iter().filter_map(namespaces::reopen) {
            self.apply_container_routes(netns).await;
        }
    }
}
