//! The `vxlan` carrier on this host. Its devices are up only while their filter is in force.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};
use weft_carrier::{CarrierEvent, VxlanProbes};
use weft_core::carriers::{DeviceDown, Devices};
use weft_kernel::{
    CarrierTraffic, CountingTable, EspPlan, EspPort, Host, InstalledEspKeys, KernelError,
    KernelWarning, WeftNetns, nft, plan_esp,
};
use weft_model::carrier::{EspState, VxlanView};
use weft_model::layout::{VXLAN_CARRIER, VXLAN_CARRIER6, VXLAN_CARRIERS};
use weft_model::view::View;

use crate::core_thread::{Core, Message};
use crate::system::service_manager;

/// Interval for reading the traffic counters.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Takes the devices down if their filter is missing. Also called directly on changes of the host's
/// rules, because a pass of the kernel thread may take a while.
pub fn close_unguarded(weft_netns: &WeftNetns, host: &Host) {
    if let Err(error) = weft_netns.close_unguarded_vxlan(host) {
        warn!(%error, "can't take down the vxlan carrier, whose filter is missing");
    }
}

/// Reports peers whose VXLAN traffic arrives. The kernel handles it without weft, but the sessions
/// must stay in use, so that silence and loss are noticed as fast as on other carriers.
pub async fn watch_traffic(core: Core, weft_netns: Arc<WeftNetns>) {
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    let mut known: Option<BTreeMap<[u8; 6], CarrierTraffic>> = None;
    loop {
        ticks.tick().await;
        let Some(vxlan) = core.view().and_then(|view| view.vxlan.clone()) else {
            continue;
        };
        let weft_netns = weft_netns.clone();
        let read = tokio::task::spawn_blocking(move || nft::vxlan_traffic(&weft_netns));
        let Ok(Ok(counted)) = read.await else {
            continue;
        };

        // The first reading includes the traffic of earlier daemons.
        let earlier = known.as_ref().unwrap_or(&counted);
        for peer in vxlan.peers {
            let [before, now] =
                [earlier, &counted].map(|all| all.get(&peer.mac).copied().unwrap_or_default());
            // The table may have been replaced, which resets its counters.
            if now.rx_packets > 0 && now.rx_packets != before.rx_packets {
                core.tell(Message::Carrier(CarrierEvent::Wanted(peer.number)));
                let growth = |of: fn(CarrierTraffic) -> u64| of(now).saturating_sub(of(before));
                core.tell(Message::KernelTraffic {
                    peer: peer.id,
                    packets: growth(|all| all.tx_packets + all.rx_packets),
                    bytes: growth(|all| all.tx_bytes + all.rx_bytes),
                });
            }
        }
        known = Some(counted);
    }
}

impl Drop for VxlanDevices {
    /// The filter's socket passes to the next daemon or the service manager.
    fn drop(&mut self) {
        self.host.remove_vxlan_filter();
    }
}

/// The device for IPv6 is needed only while a peer is reached over IPv6; the other one always
/// exists.
fn is_wanted(device: &str, vxlan: Option<&VxlanView>) -> bool {
    let Some(vxlan) = vxlan else { return false };
    let mut addresses = vxlan.peers.iter().map(|peer| peer.addr);
    device == VXLAN_CARRIER || addresses.any(|host: IpAddr| host.is_ipv6())
}

/// Traffic counters in the kernel.
#[derive(PartialEq, Eq)]
struct Counts {
    /// Interface indices of the counted devices.
    devices: BTreeMap<&'static str, u32>,
    /// Peers whose packets are counted.
    macs: Vec<[u8; 6]>,
}

/// A device that is up.
struct UpDevice {
    index: u32,
    probes: Arc<VxlanProbes>,
}

/// State of the kernel thread for this carrier.
pub(crate) struct VxlanDevices {
    weft_netns: Arc<WeftNetns>,
    host: Arc<Host>,
    core: Core,
    up: BTreeMap<&'static str, UpDevice>,
    /// Devices that don't exist, not even from an earlier daemon.
    absent: BTreeSet<&'static str>,
    /// Present counters.
    counts: Option<Counts>,
    /// `None` if the kernel does not count.
    counting: Option<CountingTable>,
    /// The kernel doesn't support tables that belong to a process, and this was logged.
    lacks_extra_filter: bool,
    problem: Option<String>,
    /// Keys for ESP that this process added to the kernel.
    keys: InstalledEspKeys,
    /// UDP port for ESP packets that pass NAT routers, while a peer needs it.
    esp_port: Option<EspPort>,
    /// Last plan for ESP. `None` until an earlier daemon's keys were looked for.
    esp_plan: Option<EspPlan>,
}

impl VxlanDevices {
    pub(crate) fn new(weft_netns: Arc<WeftNetns>, host: Arc<Host>, core: Core) -> Self {
        Self {
            weft_netns,
            host,
            core,
            up: BTreeMap::new(),
            absent: BTreeSet::new(),
            counts: None,
            counting: None,
            lacks_extra_filter: false,
            problem: None,
            keys: InstalledEspKeys::default(),
            esp_port: None,
            esp_plan: None,
        }
    }

    /// Adds policies and keys. Must be called before routes use the encrypted devices.
    pub(crate) fn install_keys(&mut self, view: &View) {
        let plan = plan_esp(view);
        let opened = self.reconcile_esp_port(&plan);
        if plan.is_empty() {
            return;
        }

        let state = self.host.put_esp(&plan, &mut self.keys);
        let mut state = state.unwrap_or_else(|error| {
            let text = error.to_string();
            let peers = view.vxlan.iter().flat_map(|vxlan| &vxlan.esp);
            EspState {
                problem: peers.map(|peer| (peer.number, text.clone())).collect(),
                ..EspState::default()
            }
        });
        if let Err(error) = opened {
            let behind_nat = plan.peers_in_udp();
            let problem = behind_nat.map(|peer| (peer, error.to_string()));
            state.problem.extend(problem);
        }

        // Repeated in each pass, because messages are dropped while the core is overloaded.
        self.core.tell(Message::Esp(state));
    }

    /// Opens the UDP port for ESP while a peer needs it.
    fn reconcile_esp_port(&mut self, plan: &EspPlan) -> Result<(), KernelError> {
        let is_wanted = plan.peers_in_udp().next().is_some();
        match (is_wanted, &self.esp_port) {
            (false, _) => self.esp_port = None,
            (true, None) => self.esp_port = Some(self.host.open_esp_port()?),
            (true, Some(_)) => {}
        }
        Ok(())
    }

    /// Removes unused devices and keys. Must be called after routes no longer use them.
    pub(crate) fn remove_unused(&mut self, view: &View) {
        self.remove_unused_devices(view);
        self.remove_unused_keys(view);
    }

    fn remove_unused_devices(&mut self, view: &View) {
        for device in VXLAN_CARRIERS {
            if !is_wanted(device, view.vxlan.as_ref()) {
                self.remove(device);
            }
        }
    }

    fn remove_unused_keys(&mut self, view: &View) {
        let plan = plan_esp(view);
        let was_empty = self.esp_plan.as_ref().is_some_and(EspPlan::is_empty);
        if was_empty && plan.is_empty() {
            return;
        }

        match self.host.remove_stray_esp(&plan) {
            Ok(()) => self.esp_plan = Some(plan),
            Err(error) => warn!(%error, "can't remove unused keys for ESP"),
        }
    }

    fn remove(&mut self, device: &'static str) {
        self.up.remove(device);
        if self.absent.contains(device) {
            return;
        }
        match self.weft_netns.remove_vxlan(device) {
            Ok(()) => {
                self.absent.insert(device);
            }
            Err(error) => warn!(%error, "can't remove a device of the vxlan carrier"),
        }
    }

    /// Takes devices without a filter down. Called first in each pass, before anything that takes
    /// time.
    pub(crate) fn guard(&mut self, view: &View) {
        if view.vxlan.is_some() {
            close_unguarded(&self.weft_netns, &self.host);
        }
    }

    /// Takes the devices up or down, and returns those that are up. Called after the rules of both
    /// namespaces were applied.
    pub(crate) fn reconcile(
        &mut self,
        view: &View,
        rules: Result<(), DeviceDown>,
    ) -> BTreeSet<&'static str> {
        let Some(vxlan) = &view.vxlan else {
            // Devices of an earlier daemon have no filter any more.
            self.remove_unused_devices(view);
            self.remove_vxlan_filter();
            return BTreeSet::new();
        };

        let guarded = rules.and_then(|()| {
            if self.is_guarded() {
                Ok(())
            } else {
                Err(DeviceDown::Unguarded)
            }
        });
        if guarded.is_ok() {
            self.install_vxlan_filter(vxlan);
        }

        let devices = Devices {
            v4: self.reconcile_device(VXLAN_CARRIER, vxlan, &guarded),
            v6: self.reconcile_device(VXLAN_CARRIER6, vxlan, &guarded),
        };
        self.count(vxlan);

        let problem = [(VXLAN_CARRIER, &devices.v4), (VXLAN_CARRIER6, &devices.v6)]
            .into_iter()
            .filter(|(device, _)| is_wanted(device, Some(vxlan)))
            .find_map(|(_, state)| state.as_ref().err().map(DeviceDown::to_string));
        self.set_problem(problem);

        // Repeated in each pass, because messages are dropped while the core is overloaded.
        self.core.tell(Message::Vxlan(devices));
        self.up.keys().copied().collect()
    }

    fn reconcile_device(
        &mut self,
        device: &'static str,
        vxlan: &VxlanView,
        guarded: &Result<(), DeviceDown>,
    ) -> Result<Arc<VxlanProbes>, DeviceDown> {
        if !is_wanted(device, Some(vxlan)) {
            return Err(DeviceDown::NotRequested);
        }

        self.absent.remove(device);
        let state = guarded.clone().and_then(|()| {
            let index = self.weft_netns.ensure_vxlan(&self.host, device, vxlan.mac);
            self.probes_on(device, index.map_err(DeviceDown::refused)?)
        });
        if state.is_err() {
            self.close(device);
        }
        state
    }

    /// Warning for `weft status` if the device is not up.
    pub(crate) fn warning(&self) -> Option<KernelWarning> {
        let why = self.problem.clone()?;
        Some(KernelWarning::PlainVxlanUnused { why })
    }

    /// Whether the host's filter for the carrier is in force.
    fn is_guarded(&self) -> bool {
        nft::guards_vxlan(&self.host).unwrap_or(false)
    }

    /// Whether all traffic is counted. The fast path is only counted by hooks on the device itself.
    pub(crate) fn is_counted(&self) -> bool {
        self.counting.is_some()
    }

    /// Counts traffic for `weft peers`. Failure has no other effect.
    fn count(&mut self, vxlan: &VxlanView) {
        let devices = self.up.iter().map(|(name, device)| (*name, device.index));
        let wanted = Counts {
            devices: devices.collect(),
            macs: vxlan.peers.iter().map(|peer| peer.mac).collect(),
        };
        if wanted.devices.is_empty() {
            return;
        }
        let table = self.counting.as_mut();
        let is_damaged = table.is_some_and(|table| !table.is_intact(&self.weft_netns));
        if !is_damaged && self.counts.as_ref() == Some(&wanted) {
            return;
        }

        let devices = wanted.devices.keys().copied().collect();
        let counting = nft::count_vxlan(&self.weft_netns, &devices, &wanted.macs);
        if let Err(error) = &counting {
            info!(%error, "can't count traffic of the vxlan carrier")
        }
        self.counting = counting.ok();

        // Not retried until something changes, because a kernel without support won't gain it.
        self.counts = Some(wanted);
    }

    /// Adds a filter that survives a flush of the host's rules. Without it, forged packets could
    /// enter for the few milliseconds until the device is down.
    fn install_vxlan_filter(&mut self, vxlan: &VxlanView) {
        match self.host.install_vxlan_filter(vxlan) {
            Ok(true) => match self.host.vxlan_filter_socket() {
                Ok(socket) => service_manager::adopt_vxlan_filter(socket.as_ref()),
                Err(error) => {
                    warn!(%error, "the vxlan carrier's extra filter will end with this process")
                }
            },
            Ok(false) => {}
            Err(error) if !self.lacks_extra_filter => {
                self.lacks_extra_filter = true;
                info!(%error, "the vxlan carrier has no extra filter");
            }
            Err(_) => {}
        }
    }

    fn remove_vxlan_filter(&self) {
        if self.host.has_vxlan_filter() {
            self.host.remove_vxlan_filter();
            service_manager::adopt_vxlan_filter(None);
        }
    }

    fn close(&mut self, device: &str) {
        self.up.remove(device);
        if let Err(error) = self.weft_netns.close_vxlan(device) {
            warn!(%error, "can't take down a device of the vxlan carrier");
        }
    }

    fn probes_on(
        &mut self,
        device: &'static str,
        index: u32,
    ) -> Result<Arc<VxlanProbes>, DeviceDown> {
        if let Some(known) = self.up.get(device)
            && known.index == index
        {
            return Ok(known.probes.clone());
        }

        let core = self.core.clone();
        let on_event = move |from, nonce| core.tell(Message::VxlanProbe(from, nonce));
        let weft_netns = self.weft_netns.fd().map_err(DeviceDown::refused)?;
        let probes = VxlanProbes::start(&weft_netns, index, on_event);
        let probes = Arc::new(probes.map_err(|error| DeviceDown::NoProbes(error.to_string()))?);
        self.up.insert(
            device,
            UpDevice {
                index,
                probes: probes.clone(),
            },
        );
        Ok(probes)
    }

    /// Logs a problem when it begins, changes or ends.
    fn set_problem(&mut self, problem: Option<String>) {
        if self.problem != problem {
            match &problem {
                Some(error) => warn!(%error, "plain VXLAN is not used"),
                None => info!("the vxlan carrier is up"),
            }
            self.problem = problem;
        }
    }
}
