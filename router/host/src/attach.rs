//! Attaches and detaches namespaces: the core assigns address and names, the kernel gets interface
//! and rules, and the attachment is stored on disk before the caller gets an answer.
//!
//! * The rules that police an address are in force before an interface has the address.
//! * One caller at a time attaches or detaches a namespace. Docker's driver takes no such lock.
//! * An endpoint exists before its attachment, and is released after it. A crash in between leaves
//!   an orphan for [`Attacher::drop_orphans`].

pub mod engines;
pub mod labels;
pub(crate) mod mismatches;
pub(crate) mod pods;
mod reattach;
pub(crate) mod removed_offline;
pub(crate) mod several_networks;
pub(crate) mod stopped;
mod unstored;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinError;
use tracing::{info, warn};
use weft_core::node::{Command, CommandError, Reply};
use weft_core::store::Batch;
use weft_kernel::{Host, KernelError, VethSpec, WeftNetns};
use weft_life::{Attachment, Origin, State};
use weft_model::control::PODMAN_ID_PREFIX;
use weft_model::objects::{
    ALLOW_FROM_LABEL, AttachRequest, Attached, Detached, EXTERNAL_LABELS, Endpoint, EndpointKind,
    Labels, Limits, MAX_NAMES, PUBLISH_LABEL, Which, default_network, is_interpreted,
    read_allow_from,
};
use weft_model::view::View;
use weft_model::{EndpointId, ErrorKind, Label, NetworkName, layout};

use crate::containers::Containers;
use crate::containers::names_inside::NamesInside;
use crate::containers::namespaces;
use crate::core_thread::Core;
use crate::error::{ApiError, unexpected};
use crate::publish::Publisher;
use crate::publish::admission::Starter;
use crate::reconcile::thread::Kernel;
use crate::store::disk::Disk;
use crate::system::connections;

/// How long to wait for the previous attachment of a container that is attached again.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest interface name on Linux: IFNAMSIZ without the final zero.
const MAX_IFNAME: usize = 15;
/// Most bytes of the labels that weft interprets, which must be in a record of 1,000 bytes.
const MAX_OWN_LABELS: usize = 750;

/// Handles that are needed to attach and detach containers.
#[derive(Clone)]
pub struct Attacher {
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

        // Before the namespace is locked, so that containers can be detached during the wait.
        self.core.may_write().await;
        self.wait_for_previous(&request).await;
        let netns = weft_kernel::open_netns(&request.target).map_err(ApiError::invalid)?;
        let _lock = self
            .containers
            .lock_netns(&netns)
            .await
            .map_err(ApiError::internal)?;

        let view = self.core.current_view()?;
        let details =
            labels::take_details(&view, &mut request, namespaces::identify(&netns).as_ref())?;
        let endpoint = self.allocate(&request).await?;
        self.store(
            self.containers
                .lock()
                .set_details(endpoint.id, Arc::new(details)),
        );

        let attached = self.connect(&request, &endpoint, netns).await;
        match &attached {
            Ok(_) => info!(endpoint = %endpoint.id, ip = %endpoint.ip, "attached"),
            Err(_) => self.roll_back(endpoint.id).await,
        }
        attached
    }

    /// Undoes an attachment that failed, however far it got.
    async fn roll_back(&self, id: EndpointId) {
        if self.find(&Which::Id(id)).is_empty() {
            self.store(self.containers.lock().remove(&id));
            return self.release(id).await;
        }

        if let Err(error) = self.disconnect(&[id]).await {
            warn!(endpoint = %id, error = %error.0, "can't detach");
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
        let _lock = self.containers.lock_netns_of(&which).await;
        let ids = self.containers.lock().which(&which);
        self.disconnect(&ids).await?;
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

    /// Detaches containers whose interfaces have disappeared, because their namespace is gone.
    /// Containers that may be started again keep their address.
    pub async fn drop_vanished(&self) {
        if self.vanished().await.is_empty() {
            return;
        }

        let _one_at_a_time = self.containers.pause().await;
        let mut gone = Vec::new();
        for id in self.vanished().await {
            let is_started_again = self.containers.lock().is_started_again(&id);
            if !is_started_again && !self.keep_address(id).await {
                gone.push(id);
            } else if self.mark_stopped(id).await {
                let attacher = self.clone();
                tokio::spawn(async move { attacher.remove_names(id).await });
            }
        }

        for id in &gone {
            info!(endpoint = %id, "network namespace is gone; detached");
        }
        if let Err(error) = self.disconnect(&gone).await {
            warn!(error = %error.0, "can't detach containers whose namespace is gone");
        }
    }

    /// Attachments without an interface that are not being detached.
    async fn vanished(&self) -> Vec<EndpointId> {
        // Docker's attachments take no lock, so those that are created while the interfaces are
        // listed must be left out.
        let known: BTreeSet<EndpointId> = self.containers.lock().ids().collect();
        let Ok(veths) = blocking(self.weft_netns.clone(), WeftNetns::veths).await else {
            return Vec::new();
        };

        let mut gone = mismatches::vanished(&self.containers.lock(), &veths);
        self.kernel
            .read(|inputs| gone.retain(|id| known.contains(id) && !inputs.leaving.contains(id)));
        gone
    }

    /// Moves attachments to new addresses if other nodes own the old ones now.
    pub async fn update_addresses(&self, view: &View) {
        let mut moved = mismatches::moved(view, &self.containers.lock());
        // Kubernetes would not notice a pod's new address.
        moved.retain(|(_, endpoint)| !endpoint.is_pod());
        // A stopped container has no interface to change. It gets the new address when it starts
        // again.
        moved.retain(|(attachment, _)| {
            attachment.engine().is_none() || namespaces::reopen(attachment).is_some()
        });
        if moved.is_empty() {
            return;
        }

        let _one_at_a_time = self.containers.pause().await;
        for (attachment, endpoint) in moved {
            let id = attachment.attached.id;
            let old = attachment.attached.ip;
            match self.move_to(&attachment, &endpoint).await {
                Ok(()) => warn!(endpoint = %id, %old, ip = %endpoint.ip, "address changed"),
                Err(error) => {
                    warn!(endpoint = %id, error = %error.0, "can't change the address; detached");
                    if let Err(error) = self.disconnect(&[id]).await {
                        warn!(endpoint = %id, error = %error.0, "can't detach");
                    }
                }
            }
        }
    }

    async fn move_to(&self, attachment: &Attachment, endpoint: &Endpoint) -> Result<(), ApiError> {
        let netns = weft_kernel::open_netns(&attachment.target).map_err(ApiError::conflict)?;

        let id = endpoint.id;
        blocking(self.weft_netns.clone(), move |weft_netns| {
            weft_netns.detach(&id)
        })
        .await
        .map_err(ApiError::internal)?;
        self.end_connections(&[id])
            .await
            .map_err(ApiError::internal)?;

        let request = AttachRequest {
            target: attachment.target.clone(),
            names: endpoint.names.clone(),
            network: Some(endpoint.network.clone()),
            ip: Some(endpoint.ip),
            ifname: attachment.attached.ifname.clone(),
            labels: endpoint.labels.to_map(),
            container_id: attachment.origin.key(),
            own_name_servers: attachment.own_name_servers,
            engine: attachment.engine(),
        };
        self.connect(&request, endpoint, netns).await.map(drop)
    }

    /// Releases endpoints of this host without an attachment. They are left if the daemon died
    /// while creating them, or if its disk was restored from a backup and other nodes returned
    /// newer records.
    pub async fn drop_orphans(&self) {
        // Every attachment starts as an orphan, so many exist while containers are starting.
        let _one_at_a_time = self.containers.pause_when_idle().await;
        let Ok(view) = self.core.current_view() else {
            return;
        };

        for orphan in self.orphans(&view) {
            info!(endpoint = %orphan, "released an endpoint without attachment");
            self.release(orphan).await;
        }
    }

    /// Endpoints of this host without an attachment, including those that are being attached.
    pub fn orphans(&self, view: &View) -> Vec<EndpointId> {
        let mut orphans = mismatches::orphans(view, &self.containers.lock());
        orphans.retain(|id| !self.containers.driver.awaits(id));
        orphans
    }

    /// Locks the ports if the labels publish any. An address may have to come from another host,
    /// and nobody else should wait for that without need.
    async fn lock_ports(&self, labels: &Labels) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        if labels.contains_key(PUBLISH_LABEL) {
            Some(self.containers.ports.lock().await)
        } else {
            None
        }
    }

    async fn allocate(&self, request: &AttachRequest) -> Result<Endpoint, ApiError> {
        let _ports = self.lock_ports(&request.labels).await;

        let starter = match &request.container_id {
            Some(id) if id.starts_with(PODMAN_ID_PREFIX) => Starter::Holder,
            Some(_) => Starter::Cni,
            None => Starter::Plain,
        };
        self.publisher
            .admit(&request.names, &request.labels, starter)
            .await?;

        let network = match &request.network {
            Some(network) => network.clone(),
            None => default_network(),
        };
        self.register(&request.names, network, request.ip, &request.labels)
            .await
    }

    /// Gives an external endpoint its id and address.
    pub(crate) async fn allocate_external(
        &self,
        wanted: Endpoint,
        ip: Option<Ipv4Addr>,
    ) -> Result<Endpoint, ApiError> {
        let _ports = self.lock_ports(&wanted.labels).await;
        self.publisher
            .admit(&wanted.names, &wanted.labels, Starter::Plain)
            .await?;
        self.register(&wanted.names, wanted.network, ip, &wanted.labels)
            .await
    }

    /// Replaces the labels of an external endpoint of this host.
    pub(crate) async fn relabel_external(
        &self,
        view: &View,
        wanted: &Endpoint,
    ) -> Result<(), ApiError> {
        let _ports = self.containers.ports.lock().await;
        check_may_publish(view, &wanted.network, &wanted.labels)?;

        let known = view.endpoint_at(wanted.ip).map(Endpoint::published_ports);
        let mut added = wanted.clone();
        let mut ports = wanted.published_ports().to_vec();
        ports.retain(|port| !known.is_some_and(|known| known.contains(port)));
        added.set_published_ports(&ports);
        self.publisher
            .admit(&wanted.names, &added.labels, Starter::Plain)
            .await?;

        let command = Command::Describe {
            id: wanted.id,
            names: wanted.names.clone(),
            labels: wanted.labels.to_map(),
        };
        self.core.command(command).await?;
        Ok(())
    }

    async fn register(
        &self,
        requested: &[Label],
        network: NetworkName,
        ip: Option<Ipv4Addr>,
        labels: &Labels,
    ) -> Result<Endpoint, ApiError> {
        check_may_publish(&*self.core.current_view()?, &network, labels)?;

        let mut names: Vec<Label> = Vec::new();
        for name in requested {
            if !names.contains(name) {
                names.push(name.clone());
            }
        }

        let command = Command::Attach {
            kind: EndpointKind::Container,
            names,
            network,
            ip,
            labels: labels.clone(),
        };
        match self.core.command(command).await? {
            Reply::Attached(endpoint) => Ok(endpoint),
            other => Err(unexpected(&other)),
        }
    }

    pub async fn connect(
        &self,
        request: &AttachRequest,
        endpoint: &Endpoint,
        netns: OwnedFd,
    ) -> Result<Attached, ApiError> {
        // The rules that police an address must exist before the interface that has it.
        self.kernel.catch_up().await.map_err(ApiError::internal)?;

        let attached = self.describe(&request.ifname, endpoint)?;
        let wanted = attached.clone();
        let view = self.core.current_view()?;
        let namespace = namespaces::identify(&netns);
        let inside = netns.try_clone();
        let change = self.kernel.begin_interface_change();
        blocking(self.weft_netns.clone(), move |weft_netns| {
            weft_netns
                .attach(&veth_spec(&wanted, &view, &netns))
                .map(drop)
        })
        .await
        .map_err(ApiError::internal)?;

        let attachment = Attachment {
            attached: attached.clone(),
            target: request.target.clone(),
            origin: Origin::of(
                request.container_id.as_deref(),
                request.engine,
                request.labels.clone(),
            ),
            state: State::inside(namespace),
            own_name_servers: request.own_name_servers,
        };
        let is_new = self.containers.lock().get(&endpoint.id).is_none();
        let batch = self.containers.lock().insert(attachment);
        self.store(batch);
        self.containers.changed();
        // The ports of a new container share the pass with its interface.
        if is_new && request.labels.contains_key(PUBLISH_LABEL) {
            self.publisher.settle().await?;
        }
        drop(change);
        self.kernel.catch_up().await.map_err(ApiError::internal)?;

        if let Ok(inside) = inside {
            if request.own_name_servers {
                self.names_inside.begin_or_warn(&endpoint.id, &inside).await;
            }
            self.join_names(endpoint.id, &inside).await;
        }
        Ok(attached)
    }

    /// Detaches all of these at once, because rules, connection tracking and disk need one pass
    /// regardless of their number.
    pub(crate) async fn disconnect(&self, ids: &[EndpointId]) -> Result<(), ApiError> {
        if ids.is_empty() {
            return Ok(());
        }

        let others_in_netns: Vec<OwnedFd> = ids
            .iter()
            .filter_map(|id| self.others_in_netns(id))
            .collect();
        self.kernel.change(|inputs| inputs.leaving.extend(ids));
        for id in ids {
            self.names_inside.end(id).await;
        }

        let change = self.kernel.begin_interface_change();
        let veths = ids.to_vec();
        let removed = blocking(self.weft_netns.clone(), move |weft_netns| {
            // Tries all interfaces before it returns the first error.
            let detached: Vec<_> = veths.iter().map(|id| weft_netns.detach(id)).collect();
            detached.into_iter().collect::<Result<(), _>>()
        })
        .await;
        let removed = removed.and(self.end_connections(ids).await);
        for netns in others_in_netns {
            self.apply_container_routes(netns).await;
        }

        for id in ids {
            let batch = self.containers.lock().remove(id);
            self.store(batch);
        }
        self.containers.changed();

        // All requests are sent before the first answer, so that they share a write to the disk.
        let released: Vec<_> = ids
            .iter()
            .map(|id| (id, self.core.ask(Command::Release(*id))))
            .collect();
        for (id, released) in released {
            tokio::select! {
                released = released => note_release(id, released),
                () = self.released_in_memory(*id) => {}
            }
        }

        self.kernel
            .change(|inputs| inputs.leaving.retain(|id| !ids.contains(id)));
        drop(change);
        let applied = self.kernel.catch_up().await;
        removed.map_err(ApiError::internal)?;
        applied.map_err(ApiError::internal)
    }

    /// Deletes the connection tracking entries of attachments that have lost their interface, and
    /// has the other ends notified. This reads all entries, so concurrent callers share the next
    /// pass.
    pub(crate) async fn end_connections(&self, ids: &[EndpointId]) -> Result<(), OperationError> {
        let found = ids.iter().flat_map(|id| self.find(&Which::Id(*id)));
        let gone: Vec<Attached> = found.map(|attachment| attachment.attached).collect();
        self.containers.gone.lock().extend(gone);

        let _one_at_a_time = self.containers.forgetting.lock().await;
        let mut all = std::mem::take(&mut *self.containers.gone.lock());
        if all.is_empty() {
            return Ok(());
        }

        let addresses: Vec<IpAddr> = all
            .iter()
            .flat_map(|attached| [attached.ip.into(), attached.ip6.into()])
            .collect();
        let outcome = blocking(self.weft_netns.clone(), move |weft_netns| {
            weft_netns.forget_connections(&addresses)
        });
        match outcome.await {
            Ok(forgotten) => {
                let ended = all.iter().map(|attached| attached.ip);
                self.kernel.on_ended(ended, forgotten.unfinished);
                Ok(())
            }
            Err(error) => {
                // Other callers wait for the lock, and must not take this pass for a success.
                all.retain(|attached| !ids.contains(&attached.id));
                self.containers.gone.lock().extend(all);
                Err(error)
            }
        }
    }

    pub(crate) async fn release(&self, id: EndpointId) {
        note_release(&id, self.core.command(Command::Release(id)).await);
    }

    fn find(&self, which: &Which) -> Vec<Attachment> {
        self.containers.lock().find(which)
    }

    pub fn store(&self, batch: Batch) {
        self.disk.write(None, batch);
    }

    pub(crate) fn describe(&self, ifname: &str, endpoint: &Endpoint) -> Result<Attached, ApiError> {
        let plan = self.core.current_view()?.plan;
        let network = plan.network_number(endpoint.ip);
        Ok(Attached {
            id: endpoint.id,
            ip: endpoint.ip,
            ip6: plan.v6(endpoint.ip),
            gateway: layout::gateway4(network),
            gateway6: layout::gateway6(network),
            ifname: ifname.to_owned(),
            mac: layout::mac_text(layout::container_mac(endpoint.ip)),
            veth: weft_kernel::veth_name(&endpoint.id),
            mtu: layout::DEVICE_MTU,
            dns: plan.dns4(),
            domain: "weft.internal".to_owned(),
            names: endpoint.names.clone(),
            network: endpoint.network.clone(),
        })
    }
}

fn note_release(id: &EndpointId, released: Result<Reply, CommandError>) {
    if let Err(error) = released {
        warn!(endpoint = %id, %error, "can't release the address");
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

fn check_may_publish(view: &View, network: &NetworkName, labels: &Labels) -> Result<(), ApiError> {
    let is_internal = view
        .network(network.as_str())
        .is_some_and(|known| known.internal);
    if labels.contains_key(PUBLISH_LABEL) && is_internal {
        let text = format!(
            "network \"{network}\" is internal, so its containers can't publish ports; publish \
             none, or choose another network"
        );
        return Err(ApiError::new(ErrorKind::Invalid, text));
    }
    Ok(())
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
