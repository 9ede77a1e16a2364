//! Attaches machines that run no weft: outside targets, LANs and WireGuard devices. The kernel's
//! rules follow from their records.

mod devices;
mod request;
mod target;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::{JoinSet, spawn_blocking};
use tracing::info;
use weft_carrier::wireguard::DeviceState;
use weft_core::crypto::x25519_public;
use weft_core::node::Command;
use weft_kernel::{KernelWarning, WeftNetns};
use weft_model::layout::WIREGUARD_PORT;
use weft_model::objects::{
    Detached, Endpoint, ExternalAttached, ExternalRequest, PublicKey, TargetState, Which,
};
use weft_model::outside::Outside;
use weft_model::view::View;
use weft_model::waits::{Limit, Usage};
use weft_model::{EndpointId, ErrorKind, Secret};

use self::devices::Devices;
pub use self::devices::GatewayError;
use self::request::Decision;
use crate::attach::Attacher;
use crate::config::UpConfig;
use crate::core_thread::Core;
use crate::error::ApiError;
use crate::reconcile::thread::Kernel;
use crate::system::probe;
use crate::warning::DaemonWarning;
use crate::warning::stack::StackWarning;

/// Interval at which the addresses of devices are saved, and failures are retried.
const DEVICE_INTERVAL: Duration = Duration::from_secs(1);

pub struct Externals {
    core: Core,
    kernel: Kernel,
    weft_netns: Arc<WeftNetns>,
    key: PublicKey,
    port: u16,
    /// From `--advertise`, with the WireGuard port.
    advertised: Option<String>,
    devices: Mutex<Devices>,
    /// Errors of the last lookups of targets.
    unresolved: Mutex<BTreeMap<EndpointId, String>>,
    /// Keeps two requests from attaching the same machine.
    attaching: tokio::sync::Mutex<()>,
}

impl Externals {
    pub fn new(
        core: Core,
        kernel: Kernel,
        weft_netns: Arc<WeftNetns>,
        secret: Secret<32>,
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
            devices: Mutex::new(Devices::new(
                secret,
                port,
                config.run_dir.join("wireguard.json"),
            )),
            unresolved: Mutex::default(),
            attaching: tokio::sync::Mutex::default(),
        }
    }

    pub async fn attach(
        self: &Arc<Self>,
        attacher: &Attacher,
        request: ExternalRequest,
    ) -> Result<ExternalAttached, ApiError> {
        self.core.may_write().await;
        let _guard = self.attaching.lock().await;
        let view = self.core.current_view()?;
        let mut wanted = match request::decide(&view, &request).map_err(ApiError::invalid)? {
            Decision::Attach(wanted) => wanted,
            Decision::Unchanged(known) => return Ok(self.describe(&view, &known)),
        };

        if let Some(target) = wanted.outside_target() {
            let usable = target::look_up(&view, target)
                .await
                .and_then(|found| target::usable(&view, &found.addresses));
            let usable =
                usable.map_err(|why| ApiError::invalid(format!("can't attach {target}: {why}")))?;
            let mut state = TargetState::default();
            state.addresses = target::select(&usable, &state);
            wanted.set_target_state(&state);
        }

        let endpoint = attacher.allocate_external(wanted, request.ip).await?;
        if let Err(error) = self.activate(attacher, &endpoint).await {
            attacher.release(endpoint.id).await;
            return Err(error);
        }

        info!(endpoint = %endpoint.id, ip = %endpoint.ip, "attached {}", endpoint.noun());
        Ok(self.describe(&view, &endpoint))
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

        let gone = [endpoint.ip.into(), view.plan.v6(endpoint.ip).into()];
        let forgotten = crate::attach::blocking(self.weft_netns.clone(), move |netns| {
            netns.forget_connections(&gone)
        })
        .await;
        forgotten.map_err(ApiError::internal)?;

        info!(endpoint = %endpoint.id, "detached {}", endpoint.noun());
        Ok(Some(Detached {
            ids: vec![endpoint.id],
        }))
    }

    fn describe(&self, view: &View, endpoint: &Endpoint) -> ExternalAttached {
        let ipv6 = weft_kernel::ipv6_available();
        let mut warnings = Vec::new();
        let mut addresses = endpoint.target_state().addresses.clone();
        for subnet in endpoint.subnets() {
            let machine = subnet.hosts().take(2).last().unwrap_or(subnet.addr());
            match probe::source_for(machine) {
                Ok(own) if subnet.contains(&own) => addresses.push(own),
                Ok(own) => {
                    addresses.push(own);
                    warnings.push(format!(
                        "this host has no address in {subnet}; the routers in between must drop \
                         forged sources"
                    ));
                }
                Err(_) => warnings.push(format!(
                    "this host has no route to {subnet}, so its machines get no replies"
                )),
            }
        }

        let mut gateway = None;
        if endpoint.is_device() {
            gateway = self.address(view);
            for warning in &self.kernel.status().warnings {
                if let KernelWarning::PortDropped { port, .. } = warning
                    && *port == self.port
                {
                    warnings.push(warning.to_string());
                }
            }
        }

        ExternalAttached {
            id: endpoint.id,
            names: endpoint.names.clone(),
            network: endpoint.network.clone(),
            ip: endpoint.ip,
            ip6: ipv6.then(|| view.plan.v6(endpoint.ip)),
            dns: view.plan.dns4(),
            ranges: [view.plan.range.into()]
                .into_iter()
                .chain(ipv6.then(|| view.plan.range6().into()))
                .collect(),
            addresses,
            gateway_key: endpoint.is_device().then_some(self.key),
            gateway,
            warnings,
        }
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

    /// Closes the WireGuard port permanently.
    pub fn close(&self) {
        self.devices.lock().close();
    }

    /// Runs for as long as the daemon lives.
    pub async fn watch(self: Arc<Self>) {
        let mut views = self.core.watch();
        let mut targets = TargetTasks::default();
        let mut had_devices = false;

        while let Some(view) = self.core.view() {
            targets.start_missing(&self, &view);

            // One more pass after the last device is gone closes the port.
            let has_devices = view.own_externals().any(Endpoint::is_device);
            if has_devices || had_devices {
                self.reconcile_devices().await;
            }
            had_devices = has_devices;

            tokio::select! {
                changed = views.changed() => if changed.is_err() { return },
                Some(Ok(id)) = targets.tasks.join_next() => drop(targets.watched.remove(&id)),
                () = tokio::time::sleep(DEVICE_INTERVAL), if has_devices => {}
            }
        }
    }

    pub fn warnings(&self, view: &View) -> Vec<DaemonWarning> {
        let gateway_failure = self.devices.lock().failure.clone();
        let unresolved = self.unresolved.lock();

        let mut warnings = Vec::new();
        for endpoint in view.own_externals() {
            let mut causes = Vec::new();
            if let Some(why) = &endpoint.target_state().failure {
                causes.push(why.clone());
            } else if let Some(why) = unresolved.get(&endpoint.id) {
                causes.push(format!(
                    "it keeps its last address, because the lookup fails: {why}"
                ));
            }
            if endpoint.is_device() {
                causes.extend(gateway_failure.as_ref().map(ToString::to_string));
            }
            if let Some(hosts) = request::older_hosts(view, endpoint) {
                causes.push(format!(
                    "it needs weft 0.4.0 on all hosts; upgrade: {hosts}"
                ));
            }

            let proxied = view
                .services
                .iter()
                .find(|service| service.has_proxy_protocol() && service.selects(endpoint));
            if let Some(service) = proxied {
                causes.push(format!(
                    "only containers get the PROXY protocol header of service {}",
                    service.spec.name
                ));
            }

            for why in causes {
                warnings.push(DaemonWarning::Stack(StackWarning::ExternalImpaired {
                    kind: endpoint.noun(),
                    name: endpoint.called(),
                    why,
                }));
            }
        }
        warnings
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
