//! Attaches and detaches containers of Docker's network driver.
//!
//! weft creates the interface on the host, and the engine moves it into the container. Older
//! engines create the container's namespace only after the driver's last answer, just before the
//! first process starts. So weft waits until the interface is in the container, and then configures
//! what the engine can't.
//!
//! The name server starts as soon as the namespace exists. A query before that reaches the engine's
//! server, which knows no other hosts, and may answer with another project's container.

use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

use tracing::{debug, info, warn};
use weft_kernel::{ResolverAccess, complete_engine_veth};
use weft_life::{Attachment, Origin, State};
use weft_model::objects::{Endpoint, Target, Which};
use weft_model::{Backoff, EndpointId};

use crate::attach::Attacher;
use crate::containers::namespaces;
use crate::error::ApiError;

/// Interval for checking whether the container's namespace exists. The kernel does not report new
/// namespaces.
const NAMESPACE_INTERVAL: Duration = Duration::from_millis(4);
/// Intervals for checking the interface in the container. Each check takes a thread, so checks
/// become rarer while many containers start at once.
const INTERFACE_CHECKS: Backoff = Backoff::new(NAMESPACE_INTERVAL, Duration::from_millis(100));
/// How long to wait for the interface. Engines take up to half a second, but minutes while a
/// hundred containers start on a busy host.
const MOVE_TIMEOUT: Duration = Duration::from_secs(600);
/// Number of failures before giving up, which takes ten seconds. The kernel refuses settings while
/// the engine still configures the container's interfaces.
const MAX_ERRORS: u32 = 100;

impl Attacher {
    /// Creates the interface for an endpoint on the host, from where the engine moves it into the
    /// container. Returns its name. `engine_id`: the engine's id of the endpoint.
    pub(crate) async fn attach_for_docker(
        &self,
        endpoint: &Endpoint,
        engine_id: &str,
        sandbox: String,
    ) -> Result<String, ApiError> {
        let weft_netns = self.weft_netns.clone();
        let host = self.host.clone();
        let Endpoint { id, ip, .. } = *endpoint;
        let limits = endpoint.limits();
        let created = tokio::task::spawn_blocking(move || {
            weft_netns.create_engine_veth(&host, &id, ip, limits)
        });
        let created = created.await.map_err(anyhow::Error::from)?;
        let interface = created.map_err(anyhow::Error::from)?;

        let attachment = Attachment {
            attached: self.describe("eth0", endpoint)?,
            target: Target::Netns(sandbox.clone()),
            origin: Origin::DockerEndpoint {
                id: engine_id.to_owned(),
                owner: None,
            },
            state: State::Starting,
            own_name_servers: true,
        };
        let batch = self.containers.lock().insert(attachment);
        self.store(batch);

        // The rules are in force before the container's first process runs, which takes an engine
        // much longer.
        self.kernel.trigger();
        info!(endpoint = %id, %ip, "attached for Docker");

        // From Docker 28 on, the namespace exists already, and the first process waits for this
        // answer.
        self.begin_names(id, &sandbox).await;
        tokio::spawn(self.clone().complete(id, ip, sandbox));
        Ok(interface)
    }

    /// Starts the name server in a container, if its namespace exists. Returns whether it runs.
    /// [`Self::finish`] tries again, and reports errors.
    async fn begin_names(&self, id: EndpointId, sandbox: &str) -> bool {
        let Ok(netns) = weft_kernel::open_netns(&Target::Netns(sandbox.to_owned())) else {
            return false;
        };
        let runs = self
            .names_inside
            .begin_for_docker(&id, &netns)
            .await
            .is_ok();

        let attachment = self.containers.lock().find(&Which::Id(id)).pop();
        if runs
            && let Some(attachment) = attachment
            && let Ok(view) = self.core.current_view()
            && view.closed_network(attachment.attached.ip).is_some()
        {
            // Its routes are not known yet. `confinement::watch` continues when they are, and
            // reports errors.
            let _ = tokio::task::spawn_blocking(move || ResolverAccess::Weft.apply(netns.as_fd()))
                .await;
        }
        runs
    }

    /// Continues with containers that the engine was starting when the previous daemon ended.
    pub(crate) fn resume_for_docker(&self) {
        let attachments = self.containers.lock();
        for attachment in attachments.all().filter(|a| a.state == State::Starting) {
            if let Target::Netns(sandbox) = &attachment.target {
                let attached = &attachment.attached;
                tokio::spawn(
                    self.clone()
                        .complete(attached.id, attached.ip, sandbox.clone()),
                );
            }
        }
    }

    /// Waits until the interface is in the container, and completes its configuration. Detaches it
    /// after a timeout, because an engine that was killed does not report that the container will
    /// never start.
    async fn complete(self, id: EndpointId, ip: Ipv4Addr, sandbox: String) {
        self.set_up_host_end(id, ip).await;

        let start = Instant::now();
        let mut wait = INTERFACE_CHECKS.first;
        let mut errors = 0;
        let mut has_names = false;
        while start.elapsed() < MOVE_TIMEOUT {
            if self.containers.lock().find(&Which::Id(id)).is_empty() {
                debug!(endpoint = %id, "detached before its container started");
                return self.names_inside.end(&id).await;
            }
            if !Path::new(&sandbox).exists() {
                tokio::time::sleep(NAMESPACE_INTERVAL).await;
                continue;
            }

            if !has_names {
                has_names = self.begin_names(id, &sandbox).await;
            }
            match self.configure_inside(&sandbox, ip).await {
                Ok(Some((netns, ifname))) => return self.finish(id, netns, ifname).await,
                Ok(None) => {}
                Err(error) if errors == MAX_ERRORS => {
                    warn!(endpoint = %id, %error, "can't configure the container's interface");
                    return;
                }
                Err(error) => {
                    debug!(endpoint = %id, %error, "can't configure the container's interface yet");
                    errors += 1;
                }
            }

            tokio::time::sleep(wait).await;
            wait = INTERFACE_CHECKS.after(wait);
        }

        warn!(endpoint = %id, %ip, "Docker did not start the container in time; detached");
        if let Err(error) = self.detach(Which::Id(id)).await {
            warn!(endpoint = %id, error = %error.0, "can't detach");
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
        sandbox: &str,
        ip: Ipv4Addr,
    ) -> anyhow::Result<Option<(OwnedFd, String)>> {
        let Ok(view) = self.core.current_view() else {
            return Ok(None);
        };

        let target = Target::Netns(sandbox.to_owned());
        let configure = tokio::task::spawn_blocking(move || {
            let Ok(netns) = weft_kernel::open_netns(&target) else {
                return Ok(None);
            };
            let found = complete_engine_veth(&netns, &view.plan, &view.networks, ip)?;
            Ok::<_, weft_kernel::KernelError>(found.map(|ifname| (netns, ifname)))
        });
        Ok(configure.await??)
    }

    async fn finish(&self, id: EndpointId, netns: OwnedFd, ifname: String) {
        // Again, because a busy engine may take longer to get here than queries wait for an
        // inspection.
        if let Ok(number) = weft_kernel::netns_number(netns.as_fd()) {
            self.names_inside.private.expect(number);
        }

        self.names_inside.begin_or_warn(&id, &netns).await;
        if !self.save_namespace(id, &netns, ifname) {
            self.names_inside.end(&id).await;
        }
    }

    /// Returns false if the endpoint has been detached.
    fn save_namespace(&self, id: EndpointId, netns: &OwnedFd, ifname: String) -> bool {
        let mut attachments = self.containers.lock();
        let Some(mut attachment) = attachments.find(&Which::Id(id)).pop() else {
            return false;
        };

        attachment.attached.ifname = ifname;
        attachment.state = State::inside(namespaces::identify(netns));
        let batch = attachments.insert(attachment);
        drop(attachments);
        self.store(batch);
        self.containers.changed();
        true
    }

    /// Saves for which container an address is to be kept, because engines don't report it after a
    /// power failure.
    pub(crate) fn save_container(&self, id: EndpointId, container: &str) {
        let mut attachments = self.containers.lock();
        let Some(mut attachment) = attachments.find(&Which::Id(id)).pop() else {
            return;
        };

        let private = &self.names_inside.private;
        let keeps = private.keeps_address(container, attachment.attached.ip);
        let kept_for = keeps.then(|| container.to_owned());
        if let Origin::DockerEndpoint { owner, .. } = &mut attachment.origin
            && *owner != kept_for
        {
            *owner = kept_for;
            let batch = attachments.insert(attachment);
            self.store(batch);
        }
    }

    /// Handles the end of a container, whose endpoint the engine has deleted.
    pub(crate) async fn ended_in_docker(&self, id: EndpointId) -> Result<(), ApiError> {
        if !self.keep_address(id).await {
            self.containers.driver.forget_endpoint(&id);
            return self.detach_at_once(id).await;
        }

        if self.mark_stopped(id).await {
            self.remove_names(id).await;
        }
        self.remove_veth(id).await
    }

    /// Removes the attachment of a stopped container, whose endpoint a new attachment takes over.
    pub(crate) async fn reuse_stopped(&self, id: EndpointId) {
        self.end_drain(id);
        let batch = self.containers.lock().remove(&id);
        self.store(batch);

        if let Err(error) = self.remove_veth(id).await {
            warn!(
                endpoint = %id,
                error = %error.0,
                "can't remove the container's previous interface"
            );
        }
        self.kernel.change(|inputs| {
            inputs.leaving.remove(&id);
        });
    }

    /// Removes the interface and releases the address without waiting for the rules, because a
    /// container that starts again may request the same address. The rules are updated before
    /// another container can get it.
    async fn detach_at_once(&self, id: EndpointId) -> Result<(), ApiError> {
        let is_attached = self.containers.lock().get(&id).is_some();
        if !is_attached {
            // The container was never started.
            self.release(id).await;
            return Ok(());
        }

        let names = self.names_inside.clone();
        // In the background, because the kernel takes a while, and the engine need not wait for it.
        tokio::spawn(async move { names.end(&id).await });
        self.kernel.change(|inputs| {
            inputs.leaving.insert(id);
        });

        let removed = self.remove_veth(id).await;
        let ended = self.end_connections(&[id]).await;

        let batch = self.containers.lock().remove(&id);
        self.store(batch);
        self.release(id).await;
        self.kernel.change(|inputs| {
            inputs.leaving.remove(&id);
        });
        self.kernel.trigger();

        removed.and(ended.map_err(ApiError::internal))
    }

    /// Removes the interface immediately, because a container that starts again may get the same
    /// one.
    async fn remove_veth(&self, id: EndpointId) -> Result<(), ApiError> {
        let weft_netns = self.weft_netns.clone();
        let removed = tokio::task::spawn_blocking(move || weft_netns.detach(&id));
        let removed = removed.await.map_err(anyhow::Error::from)?;
        Ok(removed.map_err(anyhow::Error::from)?)
    }

    /// Detaches stopped containers, which frees their addresses.
    pub(crate) async fn detach_stopped(&self, ids: &[EndpointId]) {
        if ids.is_empty() {
            return;
        }
        let _one_at_a_time = self.containers.pause().await;
        if let Err(error) = self.disconnect(ids).await {
            warn!(error = %error.0, "can't free the addresses of removed containers");
        }
        self.containers.driver.forget_descriptions(ids);
    }
}
