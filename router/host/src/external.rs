//! Attaches machines that run no weft: outside targets, LANs and WireGuard devices. The kernel's
//! rules follow from their records.

mod addresses;
mod blocked_ports;
mod describe;
mod devices;
mod marker;
mod probing;
mod request;
mod revocation;
mod srv;
mod target;
mod versions;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::{JoinSet, spawn_blocking};
use tracing::info;
use weft_carrier::wireguard::DeviceState;
use weft_core::crypto::x25519_public;
use weft_core::node::Command;
use weft_kernel::WeftNetns;
use weft_model::layout::WIREGUARD_PORT;
use weft_model::objects::{
    Detached, Endpoint, ExternalAttached, ExternalRequest, PublicKey, TargetState, Which,
};
use weft_model::outside::Outside;
use weft_model::view::View;
use weft_model::waits::{Limit, Usage};
use weft_model::{EndpointId, ErrorKind, Secret};

use self::devices::Devices;
pub use self::devices::{DEVICES_FILE, GatewayError};
use self::marker::LanMarker;
use self::request::Decision;
pub use self::versions::missing_version;
pub use self::warnings::ended_with;
use crate::attach::Attacher;
use crate::config::UpConfig;
use crate::core_thread::Core;
use crate::error::ApiError;
use crate::reconcile::thread::Kernel;

/// Interval at which the addresses of devices are saved, and failures are retried.
const DEVICE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which changes that have failed are tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub struct Externals {
    core: Core,
    kernel: Kernel,
    weft_netns: Arc<WeftNetns>,
    key: PublicKey,
    port: u16,
    /// From `--advertise`, with the WireGuard port.
    advertised: Option<String>,
    devices: Mutex<Devices>,
    lan_marker: LanMarker,
    /// Errors of the last lookups of targets.
    unresolved: Mutex<BTreeMap<EndpointId, String>>,
    /// Warnings about the ports of targets that answer only through other gateways.
    blocked_ports: Mutex<BTreeMap<EndpointId, String>>,
    /// Keeps two requests from attaching the same machine.
    attaching: tokio::sync::Mutex<()>,
    /// Keeps a request and a report on a target from undoing each other's labels.
    labelling: tokio::sync::Mutex<()>,
}

impl Externals {
    /// `lan_marker` is the interface for LANs of the previous daemon, so that no route is withdrawn.
    pub fn new(
        core: Core,
        kernel: Kernel,
        weft_netns: Arc<WeftNetns>,
        secret: Secret<32>,
        lan_marker: Option<OwnedFd>,
        config: &UpConfig,
    ) -> Self {
        let port = config.options.wireguard_port.unwrap_or(WIREGUARD_PORT);
        let name = config
            .names
            .first()
            .and_then(|name| Some(format!("{}:{port}", name.as_str().rsplit_once(':')?.0)));

        Self {
            core,
            kernel,
            weft_netns,
            key: PublicKey(x25519_public(secret.expose())),
            port,
            advertised: name.or_else(|| {
                Some(SocketAddr::new(config.advertise.first()?.ip(), port).to_string())
            }),
            devices: Mutex::new(Devices::new(secret, port, config)),
            lan_marker: LanMarker::new(lan_marker),
            unresolved: Mutex::default(),
            blocked_ports: Mutex::default(),
            attaching: tokio::sync::Mutex::default(),
            labelling: tokio::sync::Mutex::default(),
        }
    }

    pub async fn attach(
        self: &Arc<Self>,
        attacher: &Attacher,
        request: ExternalRequest,
    ) -> Result<ExternalAttached, ApiError> {
        self.core.may_write().await;
        let guard = self.attaching.lock().await;
        let view = self.core.current_view()?;
        let decision = request::decide(&view, &request).map_err(ApiError::invalid)?;
        let endpoint = match decision {
            Decision::Attach(wanted) => self.add(attacher, &view, wanted, request.ip).await?,
            Decision::Relabel(wanted) => self.relabel(attacher, wanted).await?,
        };

        if endpoint.is_device() && request.ipv4_only != endpoint.health().ipv4_only {
            let id = endpoint.id;
            let only = request.ipv4_only;
            let command = Command::ListenOnIpv4 { id, only };
            self.core.command(command).await?;
        }
        drop(guard);

        Ok(self.describe(&view, &endpoint, request.ipv4_only).await)
    }

    async fn add(
        self: &Arc<Self>,
        attacher: &Attacher,
        view: &View,
        mut wanted: Endpoint,
        ip: Option<Ipv4Addr>,
    ) -> Result<Endpoint, ApiError> {
        if let Some(target) = wanted.outside_target() {
            let state = TargetState {
                addresses: self.first_addresses(view, &wanted, target).await?,
                is_later: request::is_later(view, &wanted),
                ..TargetState::default()
            };
            wanted.set_target_state(&state);
        }

        let endpoint = attacher.allocate_external(wanted, ip).await?;
        if let Err(error) = self.activate(attacher, &endpoint).await {
            attacher.release_external(endpoint.id).await;
            return Err(error);
        }

        info!(endpoint = %endpoint.id, ip = %endpoint.ip, "attached {}", endpoint.noun());
        Ok(endpoint)
    }

    /// Gives an attached endpoint the labels of `wanted`.
    async fn relabel(
        &self,
        attacher: &Attacher,
        mut wanted: Endpoint,
    ) -> Result<Endpoint, ApiError> {
        let guard = self.labelling.lock().await;
        let view = self.core.current_view()?;
        if let Some(known) = view.own_externals().find(|known| known.id == wanted.id) {
            wanted.set_target_state(known.target_state());
            wanted.keep_reports(Some(known));
            if wanted == *known {
                return Ok(wanted);
            }
        }
        attacher.relabel_external(&view, &wanted).await?;
        drop(guard);

        attacher.publisher.serve().await?;
        self.apply().await?;
        Ok(wanted)
    }

    async fn activate(
        self: &Arc<Self>,
        attacher: &Attacher,
        endpoint: &Endpoint,
    ) -> Result<(), ApiError> {
        if endpoint.is_outside() {
            target::report(&self.core, endpoint, endpoint.target_state()).await?;
        }

        let failure = self.reconcile_devices().await;
        if endpoint.is_device()
            && let Some(why) = failure
        {
            return Err(ApiError::new(ErrorKind::Conflict, why));
        }

        if endpoint.requests_ports() {
            attacher.publisher.serve().await?;
        }
        self.apply().await
    }

    async fn apply(&self) -> Result<(), ApiError> {
        self.kernel.apply().await.map_err(ApiError::internal)
    }

    /// Returns `None` if no external endpoint of this host is meant.
    pub async fn detach(self: &Arc<Self>, which: &Which) -> Result<Option<Detached>, ApiError> {
        let view = self.core.current_view()?;
        let Some(endpoint) = view.own_externals().find(|e| *which == Which::Id(e.id)) else {
            return Ok(None);
        };

        self.core.may_write().await;
        self.core.command(Command::Release(endpoint.id)).await?;
        self.reconcile_devices().await;
        self.apply().await?;

        let id = endpoint.id;
        let gone = [endpoint.ip.into(), view.plan.v6(endpoint.ip).into()];
        let forgotten = crate::attach::blocking(self.weft_netns.clone(), move |netns| {
            // The previous daemon may have left the interface of a device.
            netns.detach(&id)?;
            netns.forget_connections(&gone)
        })
        .await;
        let forgotten = forgotten.map_err(ApiError::internal)?;
        self.kernel.on_ended([endpoint.ip], forgotten.unfinished);

        info!(endpoint = %endpoint.id, "detached {}", endpoint.noun());
        Ok(Some(Detached {
            ids: vec![endpoint.id],
            warnings: warnings::fate_of_name(&view, endpoint)
                .into_iter()
                .collect(),
        }))
    }

    /// Returns the address that a device is most likely to reach from anywhere.
    pub fn address(&self, view: &View) -> Option<String> {
        if let Some(advertised) = &self.advertised {
            return Some(advertised.clone());
        }

        let private = Outside::default().not_public();
        let best = view.me()?.host_addrs.iter().min_by_key(|ip| {
            let is_private = private.iter().any(|net| net.contains(*ip));
            (is_private, ip.is_ipv6())
        })?;
        Some(SocketAddr::new(*best, self.port).to_string())
    }

    /// Fails if the gateway can't serve the device.
    pub fn device(&self, id: &EndpointId) -> Result<DeviceState, GatewayError> {
        let devices = self.devices.lock();
        devices
            .states()
            .remove(id)
            .ok_or_else(|| devices.failure.clone().unwrap_or(GatewayError::Starting))
    }

    /// Returns the failure, if there is one.
    async fn reconcile_devices(self: &Arc<Self>) -> Option<String> {
        let this = self.clone();
        spawn_blocking(move || {
            let mut devices = this.devices.lock();
            let has_new = devices.reconcile(&*this.core.view()?, &this.weft_netns);
            this.kernel
                .change(|inputs| inputs.wireguard_port = devices.open_port());
            if has_new {
                this.kernel.trigger();
            }
            devices.failure.as_ref().map(ToString::to_string)
        })
        .await
        .unwrap_or_else(|error| Some(error.to_string()))
    }

    async fn reconcile_marker(self: &Arc<Self>, view: &View) {
        let has_lan = view.own_externals().any(Endpoint::is_lan);
        // A route must not be announced before the rules are in force.
        if self.lan_marker.is_absent() && (!has_lan || self.apply().await.is_err()) {
            return;
        }

        let this = self.clone();
        let _ = spawn_blocking(move || this.lan_marker.reconcile(has_lan)).await;
    }

    /// Closes the WireGuard port permanently. Returns the interface for LANs.
    pub fn close(&self) -> Option<OwnedFd> {
        self.devices.lock().close();
        self.lan_marker.close()
    }

    /// Runs for as long as the daemon lives.
    pub async fn watch(self: Arc<Self>) {
        tokio::join!(self.watch_endpoints(), self.watch_slow_changes());
    }

    /// Never waits for the disk, so that a revoked device is cut off at once.
    async fn watch_endpoints(self: &Arc<Self>) {
        let mut passes = self.core.passes();
        let mut targets = TargetTasks::default();
        let mut had_devices = false;

        loop {
            let ended = async {
                let id = targets.tasks.join_next().await?.ok()?;
                targets.watched.remove(&id);
                Some(())
            };
            let Some(view) = passes.next_or(ended).await else {
                return;
            };

            targets.start_missing(self, &view);

            // One more pass after the last device is gone closes the port.
            let has_devices = view.own_externals().any(Endpoint::is_device);
            if has_devices || had_devices {
                self.reconcile_devices().await;
            }
            had_devices = has_devices;

            if has_devices {
                passes.repeat_in(DEVICE_INTERVAL);
            }
        }
    }

    async fn watch_slow_changes(self: &Arc<Self>) {
        let mut passes = self.core.passes();
        while let Some(view) = passes.next().await {
            self.reconcile_marker(&view).await;
            self.detach_revoked(&view).await;

            if view.own_externals().next().is_some() {
                passes.repeat_in(RETRY_INTERVAL);
            }
        }
    }
}

/// One task for each outside target of this host. A task returns the id of its target.
#[derive(Default)]
struct TargetTasks {
    tasks: JoinSet<EndpointId>,
    watched: BTreeSet<EndpointId>,
}

impl TargetTasks {
    fn start_missing(&mut self, externals: &Arc<Externals>, view: &View) {
        for endpoint in view.own_externals() {
            let id = endpoint.id;
            if let Some(target) = endpoint.outside_target()
                && !self.watched.contains(&id)
            {
                self.watched.insert(id);
                let watching = externals.clone().watch_target(id, target.clone());
                self.tasks.spawn(async move {
                    watching.await;
                    id
                });
            }
        }
    }
}

pub fn usage(view: &View) -> Usage {
    Usage::new(
        Limit::ExternalEndpoints,
        view.own_externals().count(),
        request::MAX_EXTERNAL,
    )
}
