//! Revokes the keys of WireGuard devices from any host, and collects the state of all devices.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;
use weft_core::node::Command;
use weft_model::diagnostics::Question;
use weft_model::objects::{
    DeviceReport, DeviceRow, Endpoint, EndpointRow, Presence, PublicKey, Revoked, Which,
};
use weft_model::view::{View, node_name};
use weft_model::{EndpointId, ErrorKind, Label, NodeId};

use super::Externals;
use crate::error::ApiError;
use crate::members::portion;

/// How long a revocation waits for gateways that are up.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a list waits for the report of a gateway, and the additional time for each device. One
/// round trip fetches about 16 of them.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const TIME_PER_DEVICE: Duration = Duration::from_millis(20);

impl Externals {
    pub async fn revoke(&self, device: &Label) -> Result<Revoked, ApiError> {
        let view = self.core.current_view()?;
        let key = key_of(&view, device)?;
        self.core.command(Command::RevokeKey(key)).await?;

        let mut views = self.core.watch();
        let is_done = |view: &Option<Arc<View>>| {
            let mut remaining = view.iter().flat_map(|view| &view.endpoints);
            !remaining.any(|e| e.device_key() == Some(key))
        };
        let _ = timeout(DETACH_TIMEOUT, views.wait_for(is_done)).await;

        let now = self.core.current_view()?;
        let pending = devices_with(&now, key).map(|e| node_name(&now, &e.node));
        Ok(Revoked {
            key,
            ids: devices_with(&view, key).map(|e| e.id).collect(),
            pending: pending.collect(),
        })
    }

    /// Detaches this host's devices whose keys are revoked. They are not served even if that fails.
    pub(super) async fn detach_revoked(self: &Arc<Self>, view: &View) {
        for device in view.own_externals().filter(|e| view.is_revoked(e)) {
            if let Err(error) = self.detach(&Which::Id(device.id)).await {
                warn!(endpoint = %device.id, error = error.0.text, "can't detach a revoked device");
            }
        }
    }

    /// Adds the state of each device to its row.
    pub async fn add_device_states(&self, view: &Arc<View>, rows: &mut [EndpointRow]) {
        let devices: Vec<&Endpoint> = view.externals().filter(|e| e.is_device()).collect();
        if devices.is_empty() {
            return;
        }

        let mut gateways = BTreeMap::new();
        for device in devices.iter().filter(|e| e.node != view.me) {
            if view.is_within_reach(device) {
                *gateways.entry(device.node).or_insert(REPORT_TIMEOUT) += TIME_PER_DEVICE;
            }
        }
        let mut reports = self.ask_gateways(view, gateways).await;
        reports.insert(view.me, self.reports().collect());

        let mut states = BTreeMap::new();
        for device in devices {
            let mut of_gateway = reports.get(&device.node).into_iter().flatten();
            let state = match of_gateway.find(|(id, _)| *id == device.id) {
                _ if view.is_revoked(device) => DeviceRow::just(Presence::Revoked),
                Some((_, state)) => *state,
                None => DeviceRow::just(Presence::Unknown),
            };
            states.insert((device.id, device.ip), state);
        }
        for row in rows {
            row.device = states.get(&(row.id, row.ip)).copied();
        }
    }

    async fn ask_gateways(
        &self,
        view: &Arc<View>,
        gateways: BTreeMap<NodeId, Duration>,
    ) -> BTreeMap<NodeId, Vec<DeviceReport>> {
        let question = |_, last: Option<&DeviceReport>| Question::Devices {
            after: last.map(|(id, _)| *id),
        };

        // One query each, so that a silent gateway hides no other one's devices.
        let mut queries = JoinSet::new();
        for (gateway, limit) in gateways {
            let core = self.core.clone();
            let view = view.clone();
            queries.spawn(async move {
                let gateway = [gateway];
                timeout(limit, core.ask_members(&view, &gateway, question)).await
            });
        }

        let answers = queries.join_all().await.into_iter().flatten();
        answers.flat_map(|answers| answers.by).collect()
    }

    /// Answers [`Question::Devices`].
    pub fn devices_for_member(&self, after: Option<EndpointId>) -> Vec<u8> {
        portion(self.reports().filter(|(id, _)| Some(*id) > after))
    }

    fn reports(&self) -> impl Iterator<Item = DeviceReport> + use<> {
        let states = self.devices.lock().states();
        states.into_iter().map(|(id, device)| {
            let state = if device.is_connected {
                Presence::Connected
            } else {
                Presence::Disconnected
            };
            let row = DeviceRow {
                state,
                handshake_age_secs: device.last_handshake.map(|age| age.as_secs()),
            };
            (id, row)
        })
    }
}

fn devices_with(view: &View, key: PublicKey) -> impl Iterator<Item = &Endpoint> {
    view.externals()
        .filter(move |e| e.device_key() == Some(key))
}

/// Returns the key of the device with this name or id.
fn key_of(view: &View, name: &Label) -> Result<PublicKey, ApiError> {
    let is_meant = |e: &&Endpoint| e.names.contains(name) || e.id.to_string() == name.as_str();
    let keys = view.externals().filter(is_meant);
    let mut keys: BTreeSet<PublicKey> = keys.filter_map(Endpoint::device_key).collect();

    match keys.pop_first() {
        Some(key) if keys.is_empty() => Ok(key),
        Some(_) => Err(ApiError::conflict(format!(
            "several devices are called {name}; use an id from: weft ps"
        ))),
        None => Err(ApiError::new(
            ErrorKind::NotFound,
            format!(
                "no WireGuard device has the name or id {name}; a revoked one is gone already; see: weft ps"
            ),
        )),
    }
}
