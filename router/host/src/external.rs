//! Attaches machines that run no weft: outside targets, LANs and WireGuard devices. The kernel's
//! rules follow from their records.

mod devices;
mod request;
mod target;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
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
        let invalid = |text| ApiError::new(ErrorKind::Invalid, text);
        let mut wanted = match request::decide(&view, &request).map_err(invalid)? {
            Decision::Attach(wanted) => wanted,
            Decision::Unchanged(known) => return Ok(self.describe(&view, &known)),
        };
        if let Some(target) = wanted.outside_target() {
            let usable = target::look_up(&view, target)
                .await
                .and_then(|found| target::usable(&view, &found.addresses));
            let usable = usable.map_err(|why| invalid(format!("can't attach {target}: {why}")))?;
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
        if let Some(why) = self
            .reconcile_devices()
            .await
            .filter(|_| endpoint.is_device())
        {
            return Err(ApiError::new(ErrorKind::Conflict, why));
        }
        if endpoint.requests_ports() {
            attacher.publisher.serve().await?;
        }
        self.apply().await
    }

    async fn apply(&self) -> Result<(), ApiError> {
        self.kernel
            .apply()
            .await
            .map_err(|why| ApiError::new(ErrorKind::Internal, why))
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
        forgotten.map_err(|why| ApiError::new(ErrorKind::Internal, why))?;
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
                    warnings.push(format!("this host has no address in {subnet}; the routers in between must drop forged sources"));
                }
                Err(_) => warnings.push(format!(
                    "this host has no route to {subnet}, so its machines get no replies"
                )),
            }
        }
        let is_blocked = |warning: &KernelWarning| matches!(warning, KernelWarning::PortDropped { port, .. } if *port == self.port);
        warnings.extend(
            self.kernel
                .status()
                .warnings
                .iter()
                .filter(|one| endpoint.is_device() && is_blocked(one))
                .map(ToString::to_string),
        );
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
            gateway: self.address(view).filter(|_| endpoint.is_device()),
            warnings,
        }
    }

    /// Returns the address that a device is most likely to reach from anywhere.
    pub fn address(&self, view: &View) -> Option<String> {
        let private = Outside::default().not_public();
        let rank = |ip: &&IpAddr| (private.iter().any(|net| net.contains(*ip)), ip.is_ipv6());
        let own = || {
            Some(
                SocketAddr::new(*view.me()?.host_addrs.iter().min_by_key(rank)?, self.port)
                    .to_string(),
            )
        };
        self.advertised.clone().or_else(own)
    }

    /// Fails if the gateway can't serve the device.
    pub fn device(&self, id: &EndpointId) -> Result<DeviceState, String> {
        let devices = self.devices.lock();
        devices.states().remove(id).ok_or_else(|| {
            devices
                .failure
                .clone()
                .unwrap_or_else(|| "its gateway is starting".to_owned())
        })
    }

    /// Returns the failure, if there is one.
    async fn reconcile_devices(self: &Arc<Self>) -> Option<String> {
        let this = self.clone();
        let reconcile = move || {
            let mut devices = this.devices.lock();
            let has_new = devices.reconcile(&*this.core.view()?, &this.weft_netns);
            this.kernel
                .change(|inputs| inputs.wireguard_port = devices.open_port());
            if has_new {
                this.kernel.trigger();
            }
            devices.failure.clone()
        };
        spawn_blocking(reconcile)
            .await
            .unwrap_or_else(|error| Some(error.to_string()))
    }

    /// Closes the WireGuard port permanently.
    pub fn close(&self) {
        self.devices.lock().close();
    }

    /// Runs for as long as the daemon lives.
    pub async fn watch(self: Arc<Self>) {
        let (mut views, mut tasks, mut watched) =
            (self.core.watch(), JoinSet::new(), BTreeSet::new());
        let mut had_devices = false;
        while let Some(view) = self.core.view() {
            for endpoint in view.own_externals() {
                if let Some(target) = endpoint
                    .outside_target()
                    .filter(|_| watched.insert(endpoint.id))
                    .cloned()
                {
                    let (id, this) = (endpoint.id, self.clone());
                    tasks.spawn(async move {
                        this.watch_target(id, target).await;
                        id
                    });
                }
            }
            let has_devices = view.own_externals().any(Endpoint::is_device);
            if std::mem::replace(&mut had_devices, has_devices) || has_devices {
                self.reconcile_devices().await;
            }
            tokio::select! {
                changed = views.changed() => if changed.is_err() { return },
                Some(Ok(id)) = tasks.join_next() => drop(watched.remove(&id)),
                () = tokio::time::sleep(DEVICE_INTERVAL), if has_devices => {}
            }
        }
    }

    pub fn warnings(&self, view: &View) -> Vec<DaemonWarning> {
        let (port, unresolved) = (self.devices.lock().failure.clone(), self.unresolved.lock());
        let warnings = view.own_externals().flat_map(|endpoint| {
            let stale = || {
                unresolved.get(&endpoint.id).map(|why| {
                    format!("it keeps its last address, because the lookup fails: {why}")
                })
            };
            let proxied = view
                .services
                .iter()
                .find(|service| service.has_proxy_protocol() && service.selects(endpoint));
            let causes = [
                endpoint.target_state().failure.clone().or_else(stale),
                port.clone().filter(|_| endpoint.is_device()),
                request::older_hosts(view, endpoint)
                    .map(|hosts| format!("it needs weft 0.4.0 on all hosts; upgrade: {hosts}")),
                proxied.map(|service| {
                    format!(
                        "only containers get the PROXY protocol header of service {}",
                        service.spec.name
                    )
                }),
            ];
            causes
                .into_iter()
                .flatten()
                .map(|why| StackWarning::ExternalImpaired {
                    kind: endpoint.noun(),
                    name: endpoint.called(),
                    why,
                })
        });
        warnings.map(DaemonWarning::Stack).collect()
    }
}

pub fn usage(view: &View) -> Usage {
    Usage::new(
        Limit::ExternalEndpoints,
        view.own_externals().count(),
        request::MAX_EXTERNAL,
    )
}
