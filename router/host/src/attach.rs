//! Attaches and detaches containers. [`weft_life`] decides; `owner.rs` gives it its inputs, and
//! `actions.rs` does its work in the core, the kernel and the name server.

mod actions;
mod ended_connections;
pub mod engines;
pub mod labels;
mod moved_interfaces;
mod owner;
mod pods;
mod records;
mod removed_offline;
mod several_networks;
mod unstored;

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::JoinError;
use tracing::warn;
use weft_kernel::{Host, KernelError, VethSpec, WeftNetns};
use weft_life::{Attachment, Place, Reply, Request};
use weft_model::objects::{
    ALLOW_FROM_LABEL, AttachRequest, Attached, Detached, EXTERNAL_LABELS, Endpoint, Limits,
    MAX_NAMES, Target, Which, is_interpreted, read_allow_from,
};
use weft_model::view::View;
use weft_model::{EndpointId, ErrorKind};

use crate::containers::Containers;
use crate::containers::names_inside::NamesInside;
use crate::containers::namespaces;
use crate::core_thread::Core;
use crate::error::{ApiError, unexpected};
use crate::publish::Publisher;
use crate::reconcile::thread::Kernel;
use crate::store::disk::Disk;
use crate::system::connections;
pub use owner::Owner;

/// How long to wait for the previous attachment of a container that is attached again.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest interface name on Linux: IFNAMSIZ without the final zero.
const MAX_IFNAME: usize = 15;
/// Most bytes of the labels that weft interprets, which must be in a record of 1,000 bytes.
const MAX_OWN_LABELS: usize = 750;

/// Handles that are needed to attach and detach containers.
#[derive(Clone)]
pub struct Attacher {
    pub owner: Arc<Owner>,
    pub core: Core,
    pub kernel: Kernel,
    pub weft_netns: Arc<WeftNetns>,
    pub host: Arc<Host>,
    pub disk: Arc<Disk>,
    pub containers: Arc<Containers>,
    pub names_inside: Arc<NamesInside>,
    pub publisher: Publisher,
}

impl Attacher {
    pub async fn attach(&self, mut request: AttachRequest) -> Result<Attached, ApiError> {
        check_request(&request)?;

        // Before a job claims the namespace, so that containers can be detached during the wait.
        self.core.may_write().await;
        self.wait_for_previous(&request).await;
        let netns = weft_kernel::open_netns(&request.target).map_err(ApiError::invalid)?;
        let namespace = namespaces::identify(&netns);

        let view = self.core.current_view()?;
        let details = labels::take_details(&view, &mut request, namespace.as_ref())?;
        let request = Request::Attach {
            request: Arc::new(request),
            namespace,
            details: Arc::new(details),
        };
        // While `netns` is open, no other namespace can get its number.
        match self.request(request).await? {
            Reply::Attached(attached) => Ok(attached),
            other => Err(unexpected(&other)),
        }
    }

    /// Waits for the end of a previous attachment: when a container restarts, a runtime may attach
    /// it while another of its processes still detaches the old one.
    async fn wait_for_previous(&self, request: &AttachRequest) {
        // Containers that were attached with `weft attach` remain attached while they are stopped.
        if request.engine.is_some() {
            return;
        }
        let Some(container) = &request.container_id else {
            return;
        };

        let which = Which::Container(container.clone(), request.ifname.clone());
        let mut changes = self.containers.changes();
        let gone =
            async { while !self.find(&which).is_empty() && changes.changed().await.is_ok() {} };
        // After the timeout, the request gets another address or is refused.
        let _ = tokio::time::timeout(DETACH_TIMEOUT, gone).await;
    }

    pub async fn detach(&self, which: Which) -> Result<Detached, ApiError> {
        self.let_finish(&which).await;
        let ids = match self.request(Request::Find(which)).await? {
            Reply::Found(ids) => ids,
            other => return Err(unexpected(&other)),
        };

        self.request_all(ids.iter().copied().map(Request::Detach).collect())
            .await?;
        Ok(Detached {
            ids,
            ..Detached::default()
        })
    }

    /// Waits for data that the container's programs sent before they ended.
    async fn let_finish(&self, which: &Which) {
        // These containers ended long ago.
        if matches!(which, Which::AllContainersBut(..)) {
            return;
        }

        let namespaces: Vec<OwnedFd> = self
            .find(which)
            .into_iter()
            .filter_map(|a| weft_kernel::open_netns(&a.target).ok())
            .collect();
        let _ = tokio::task::spawn_blocking(move || {
            for netns in namespaces {
                connections::let_finish(netns.as_fd());
            }
        })
        .await;
    }

    pub async fn check(&self, which: Which) -> Result<Attached, ApiError> {
        let Some(attachment) = self.find(&which).into_iter().next() else {
            return Err(ApiError::new(
                ErrorKind::NotFound,
                "no such attachment on this host; see: weft ps",
            ));
        };

        let netns = weft_kernel::open_netns(&attachment.target).map_err(|error| {
            ApiError::new(
                ErrorKind::Conflict,
                format!("its network namespace is gone: {error}"),
            )
        })?;

        let view = self.core.current_view()?;
        if !view
            .endpoints
            .iter()
            .any(|e| e.id == attachment.attached.id)
        {
            return Err(ApiError::new(
                ErrorKind::Conflict,
                "the cluster no longer has its endpoint",
            ));
        }

        let attached = attachment.attached.clone();
        blocking(self.weft_netns.clone(), move |weft_netns| {
            weft_netns.check(&veth_spec(&attached, &view, &netns))
        })
        .await
        .map_err(ApiError::conflict)?;
        Ok(attachment.attached)
    }

    /// Attaches these attachments of a container again, after its engine has started it.
    pub async fn restart(&self, attachments: &[Attachment], pid: u32) {
        for id in attachments.iter().map(|attachment| attachment.attached.id) {
            if let Err(error) = self.restart_in(id, Target::Pid(pid)).await {
                warn!(endpoint = %id, error = %error.0, "can't attach a container that was started again");
            }
        }
    }

    async fn restart_in(&self, id: EndpointId, target: Target) -> Result<Reply, ApiError> {
        let netns = weft_kernel::open_netns(&target).map_err(ApiError::conflict)?;
        let namespace = namespaces::identify(&netns);
        self.request(Request::Restart(id, Place { target, namespace }))
            .await
    }

    /// Runs requests concurrently, so that they share the passes for rules, connection tracking and
    /// disk. Returns the first error once all have ended.
    pub async fn request_all(&self, requests: Vec<Request>) -> Result<(), ApiError> {
        let answers = join_all(requests.into_iter().map(|request| self.request(request)));
        answers
            .await
            .into_iter()
            .try_for_each(|answer| answer.map(drop))
    }

    fn find(&self, which: &Which) -> Vec<Attachment> {
        self.containers.attachments().find(which)
    }

    fn attachment(&self, id: EndpointId) -> Result<Attachment, ApiError> {
        self.find(&Which::Id(id))
            .pop()
            .ok_or_else(|| ApiError::conflict("it was detached"))
    }
}

pub(crate) fn veth_spec<'a>(
    attached: &'a Attached,
    view: &'a View,
    target: &'a OwnedFd,
) -> VethSpec<'a> {
    let mut endpoints = view.endpoints.iter();
    let endpoint = endpoints.find(|endpoint| endpoint.id == attached.id);
    VethSpec {
        id: attached.id,
        ip: attached.ip,
        target: target.as_fd(),
        ifname: &attached.ifname,
        addresses: &view.plan,
        networks: &view.networks,
        limits: endpoint.map(Endpoint::limits).unwrap_or_default(),
    }
}

/// Failure of a kernel operation that ran on another thread.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OperationError {
    #[error(transparent)]
    Kernel(#[from] KernelError),
    #[error("the operation was interrupted: {0}")]
    Interrupted(JoinError),
}

/// Runs kernel operations on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    weft_netns: Arc<WeftNetns>,
    work: impl FnOnce(&WeftNetns) -> Result<T, KernelError> + Send + 'static,
) -> Result<T, OperationError> {
    match tokio::task::spawn_blocking(move || work(&weft_netns)).await {
        Ok(outcome) => Ok(outcome?),
        Err(error) => Err(OperationError::Interrupted(error)),
    }
}

fn check_request(request: &AttachRequest) -> Result<(), ApiError> {
    check_ifname(&request.ifname)?;

    let labels = &request.labels;
    if let Some(key) = EXTERNAL_LABELS
        .iter()
        .find(|key| labels.contains_key(**key))
    {
        return Err(ApiError::invalid(format!(
            "a container can't have the label {key}; see: weft attach --help"
        )));
    }
    if let Some(clients) = labels.get(ALLOW_FROM_LABEL)
        && let Err(error) = read_allow_from(clients)
    {
        return Err(ApiError::invalid(format!(
            "label {ALLOW_FROM_LABEL}: {error}"
        )));
    }
    Limits::of(labels).map_err(ApiError::invalid)?;

    if request.names.len() > MAX_NAMES {
        return Err(ApiError::invalid("an endpoint can have at most 16 names"));
    }

    let own_bytes: usize = labels
        .iter()
        .filter(|(key, _)| is_interpreted(key))
        .map(|(key, value)| key.len() + value.len())
        .sum();
    if own_bytes > MAX_OWN_LABELS {
        return Err(ApiError::invalid(format!(
            "published ports, allowed clients and other labels of weft can have at most \
             {MAX_OWN_LABELS} bytes together; use services and rules for the rest"
        )));
    }
    Ok(())
}

fn check_ifname(ifname: &str) -> Result<(), ApiError> {
    let is_valid = (1..=MAX_IFNAME).contains(&ifname.len())
        && !matches!(ifname, "." | "..")
        && ifname
            .bytes()
            .all(|b| b.is_ascii_graphic() && !b"/:%".contains(&b));
    if !is_valid {
        return Err(ApiError::invalid(
            "an interface name must have 1 to 15 printable characters without / : %",
        ));
    }

    if matches!(ifname, "lo" | "all" | "default") {
        return Err(ApiError::invalid(
            "this interface name has a special meaning in the kernel; use a name such as eth0",
        ));
    }
    Ok(())
}
