//! The interfaces of Docker's network driver.
//!
//! weft creates the interface on the host, and the engine moves it into the container. Older
//! engines create the container's namespace only after the driver's last answer, just before the
//! first process starts. So weft waits until the interface is in the container, and then configures
//! the parts that the engine can't.
//!
//! The name server starts as soon as the namespace exists. A query before that reaches the engine's
//! server, which knows no other hosts, and may answer with another project's container.

use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tracing::{debug, warn};
use weft_kernel::{ResolverAccess, complete_engine_veth};
use weft_life::{Attachment, Outcome};
use weft_model::objects::{Endpoint, Target};
use weft_model::{Backoff, EndpointId};

use super::{Attacher, blocking};
use crate::containers::namespaces;
use crate::error::ApiError;

/// Interval for checking whether the container's namespace exists. The kernel does not report new
/// namespaces.
const NAMESPACE_INTERVAL: Duration = Duration::from_millis(4);
/// Intervals for checking the interface in the container. Each check takes a thread, so checks
/// become rarer while many containers start at once.
const INTERFACE_CHECKS: Backoff = Backoff::new(NAMESPACE_INTERVAL, Duration::from_millis(100));
/// Number of failures before giving up, which takes ten seconds. The kernel refuses settings while
/// the engine still configures the container's interfaces.
const MAX_ERRORS: u32 = 100;

impl Attacher {
    pub(super) async fn create_on_host(self, endpoint: Endpoint) -> Result<Outcome, ApiError> {
        let attached = self.interface_of("eth0", &endpoint)?;
        let host = self.host.clone();
        let created = blocking(self.weft_netns.clone(), move |weft_netns| {
            weft_netns.create_engine_veth(&host, &endpoint.id, endpoint.ip, endpoint.limits())
        });
        let name = created.await.map_err(anyhow::Error::from)?;

        self.kernel.trigger();
        Ok(Outcome::CreatedOnHost { attached, name })
    }

    /// Starts the name server in a container, if its namespace exists. Returns whether it runs.
    /// [`Self::finish`] tries again, and reports errors.
    pub(super) async fn begin_names_early(&self, attachment: &Attachment) -> bool {
        let Ok(netns) = weft_kernel::open_netns(&attachment.target) else {
            return false;
        };
        let attached = &attachment.attached;
        let runs = self
            .names_inside
            .begin_for_docker(&attached.id, &netns)
            .await
            .is_ok();

        if runs
            && let Ok(view) = self.core.current_view()
            && view.closed_network(attached.ip).is_some()
        {
            // Its routes are not known yet. `confinement::watch` continues when they are, and
            // reports errors.
            let _ = tokio::task::spawn_blocking(move || ResolverAccess::Weft.apply(netns.as_fd()))
                .await;
        }
        runs
    }

    /// Waits until the interface is in the container, and completes its configuration.
    pub(super) async fn await_move(
        self,
        id: EndpointId,
        interrupt: Arc<Notify>,
    ) -> Result<Outcome, ApiError> {
        let attachment = self.attachment(id)?;
        let ip = attachment.attached.ip;
        self.set_up_host_end(id, ip).await;

        let interrupt_within = |time| tokio::time::timeout(time, interrupt.notified());
        while matches!(&attachment.target, Target::Netns(path) if !Path::new(path).exists()) {
            if interrupt_within(NAMESPACE_INTERVAL).await.is_ok() {
                return Ok(Outcome::Interrupted);
            }
        }

        let mut wait = INTERFACE_CHECKS.first;
        let mut errors = 0;
        let mut has_names = false;
        loop {
            if !has_names {
                has_names = self.begin_names_early(&attachment).await;
            }
            match self.configure_inside(attachment.target.clone(), ip).await {
                Ok(Some((netns, ifname))) => return Ok(self.finish(id, netns, ifname).await),
                Ok(None) => {}
                Err(error) if errors == MAX_ERRORS => return Err(error.into()),
                Err(error) => {
                    debug!(endpoint = %id, %error, "can't configure the container's interface yet");
                    errors += 1;
                }
            }

            if interrupt_within(wait).await.is_ok() {
                return Ok(Outcome::Interrupted);
            }
            wait = INTERFACE_CHECKS.after(wait);
        }
    }

    /// Sets up the end of the veth pair in weft's namespace.
    async fn set_up_host_end(&self, id: EndpointId, ip: Ipv4Addr) {
        let Ok(view) = self.core.current_view() else {
            return;
        };

        let weft_netns = self.weft_netns.clone();
        let plan = view.plan;
        let set_up =
            tokio::task::spawn_blocking(move || weft_netns.set_up_engine_veth(&plan, &id, ip));
        if let Ok(Err(error)) = set_up.await {
            warn!(
                endpoint = %id,
                %error,
                "can't set up the interface in weft's network namespace yet"
            );
        }
    }

    /// Returns the container's namespace and the interface's name there, or `None` while the
    /// interface is not there.
    async fn configure_inside(
        &self,
        target: Target,
        ip: Ipv4Addr,
    ) -> anyhow::Result<Option<(OwnedFd, String)>> {
        let Ok(view) = self.core.current_view() else {
            return Ok(None);
        };

        let configure = tokio::task::spawn_blocking(move || {
            let Ok(netns) = weft_kernel::open_netns(&target) else {
                return Ok(None);
            };
            let found = complete_engine_veth(&netns, &view.plan, &view.networks, ip)?;
            Ok::<_, weft_kernel::KernelError>(found.map(|ifname| (netns, ifname)))
        });
        Ok(configure.await??)
    }

    async fn finish(&self, id: EndpointId, netns: OwnedFd, ifname: String) -> Outcome {
        // Again, because a busy engine may take longer to get here than queries wait for an
        // inspection.
        if let Ok(number) = weft_kernel::netns_number(netns.as_fd()) {
            self.names_inside.private.expect(number);
        }

        self.names_inside.begin_or_warn(&id, &netns).await;
        Outcome::Moved {
            namespace: namespaces::identify(&netns),
            ifname,
        }
    }
}
