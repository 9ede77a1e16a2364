//! Reconciles the WireGuard gateway with this host's devices.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use weft_carrier::wireguard::{Device, DeviceState, Gateway};
use weft_kernel::{KernelError, WeftNetns, veth_name};
use weft_model::underlay::UdpEnds;
use weft_model::view::View;
use weft_model::{EndpointId, Proto, Secret, ports};

use crate::config::UpConfig;
use crate::system::spool::Spool;
use crate::system::whole_file;

/// For each device, its address and the one of this host that it has used.
type Paths = BTreeMap<EndpointId, (SocketAddr, Option<IpAddr>)>;

/// Name of the file with the addresses of devices.
pub const DEVICES_FILE: &str = "wireguard.json";

/// Reason why the gateway does not serve a device.
#[derive(Clone, Debug, thiserror::Error)]
pub enum GatewayError {
    #[error("its gateway is starting")]
    Starting,
    #[error(
        "can't open UDP port {port}: {cause}; to use another one: weft up --wireguard-port PORT"
    )]
    Port { port: u16, cause: Arc<io::Error> },
    #[error(
        "UDP port {port} is published for {holder}, so devices can't use it; publish another port, \
         or run: weft up --wireguard-port PORT"
    )]
    Published { port: u16, holder: String },
    #[error(transparent)]
    Namespace(Arc<KernelError>),
    #[error("can't create the interface {name}: {cause}")]
    Interface { name: String, cause: Arc<io::Error> },
}

pub(super) struct Devices {
    secret: Secret<32>,
    port: u16,
    gateway: Option<Gateway>,
    /// Passes `paths` to the next daemon, also after a reboot.
    file: PathBuf,
    paths: Paths,
    /// Writes `file`. Started with the first device.
    spool: Option<Spool<Paths>>,
    /// The next daemon may have the port.
    is_closed: bool,
    pub(super) failure: Option<GatewayError>,
}

impl Devices {
    pub(super) fn new(secret: Secret<32>, port: u16, config: &UpConfig) -> Self {
        let file = config.state_dir.join(DEVICES_FILE);
        // Version 0.4.0 has its file there. Without any, a device returns when it next sends.
        let paths = std::fs::read(&file)
            .or_else(|_| std::fs::read(config.run_dir.join(DEVICES_FILE)))
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default();
        Self {
            secret,
            port,
            gateway: None,
            file,
            paths,
            spool: None,
            is_closed: false,
            failure: None,
        }
    }

    pub(super) fn states(&self) -> BTreeMap<EndpointId, DeviceState> {
        self.gateway
            .as_ref()
            .map(Gateway::states)
            .unwrap_or_default()
    }

    pub(super) fn open_port(&self) -> Option<u16> {
        self.gateway.as_ref().map(|_| self.port)
    }

    /// Returns whether an interface was created.
    pub(super) fn reconcile(&mut self, view: &View, netns: &WeftNetns) -> bool {
        if self.is_closed {
            return false;
        }

        let wanted = view
            .own_externals()
            .filter(|e| !view.is_revoked(e))
            .filter_map(|e| {
                let device = Device {
                    id: e.id,
                    key: e.device_key()?,
                    ip: e.ip,
                    ip6: view.plan.v6(e.ip),
                };
                Some((veth_name(&e.id), device))
            })
            .collect();

        let result = self.apply(&wanted, netns).map_err(|error| match error {
            GatewayError::Port { port, .. } => published(view, port).unwrap_or(error),
            error => error,
        });
        self.failure = result.clone().err();
        if result.is_ok() {
            self.save();
        }
        result.unwrap_or(false)
    }

    fn apply(
        &mut self,
        wanted: &BTreeMap<String, Device>,
        netns: &WeftNetns,
    ) -> Result<bool, GatewayError> {
        let gateway = match self.gateway.take() {
            _ if wanted.is_empty() => return Ok(false),
            Some(gateway) => gateway,
            None => {
                Gateway::start(&self.secret, self.port).map_err(|error| GatewayError::Port {
                    port: self.port,
                    cause: Arc::new(error),
                })?
            }
        };
        let gateway = self.gateway.insert(gateway);
        gateway.retain(wanted);

        let present = gateway.states();
        for (name, device) in wanted
            .iter()
            .filter(|(_, device)| !present.contains_key(&device.id))
        {
            let path = self
                .paths
                .get(&device.id)
                .map(|&(to, from)| UdpEnds { to, from });
            let added = netns
                .run(|| gateway.add(*device, name, path))
                .map_err(|error| GatewayError::Namespace(Arc::new(error)))?;
            added.map_err(|error| GatewayError::Interface {
                name: name.clone(),
                cause: Arc::new(error),
            })?;
        }
        Ok(present.len() < wanted.len())
    }

    fn save(&mut self) {
        let paths: Paths = self
            .states()
            .into_iter()
            .filter_map(|(id, state)| state.path.map(|path| (id, (path.to, path.from))))
            .collect();
        if paths == self.paths {
            return;
        }

        if self.spool.is_none() {
            let file = self.file.clone();
            self.spool = Spool::start(file.clone(), 1, move |paths, _| write(&file, &paths)).ok();
        }
        if let Some(spool) = &self.spool {
            spool.push(paths.clone());
            self.paths = paths;
        }
    }

    pub(super) fn close(&mut self) {
        if let Some(gateway) = &self.gateway {
            gateway.keep_interfaces();
            self.save();
        }
        if let Some(spool) = self.spool.take() {
            // An earlier write may have failed, or the file may have been deleted.
            spool.push(self.paths.clone());
            spool.flush();
        }

        self.gateway = None;
        self.is_closed = true;
    }
}

/// Returns the error for a port that weft itself occupies, because it is published.
fn published(view: &View, port: u16) -> Option<GatewayError> {
    let table = ports::predicted(view, view.me);
    let (_, claim) = table
        .served()
        .find(|(at, _)| at.span().has(Proto::Udp, port))?;

    let service = claim.by.service;
    let holder = match view.selected(service).first() {
        Some(backend) if service.is_of_containers() => {
            format!("{} {}", backend.noun(), backend.called())
        }
        _ => format!("service {}", service.spec.name),
    };
    Some(GatewayError::Published { port, holder })
}

fn write(file: &Path, paths: &Paths) {
    let written = match serde_json::to_vec(paths) {
        Ok(bytes) if !paths.is_empty() => whole_file::replace(file, &bytes, 0o600),
        _ => std::fs::remove_file(file),
    };
    if let Err(error) = written {
        tracing::debug!(%error, "can't store the addresses of WireGuard devices");
    }
}
