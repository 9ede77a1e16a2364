//! Second phase: weft's network namespace, and the threads that carry packets between hosts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use ipnet::IpNet;
use tokio::sync::mpsc;
use weft_carrier::{Carrier, CarrierConfig, CarrierError, CarrierEvent, Descriptors, GroupFrame};
use weft_core::carriers::Esp;
use weft_host::config::UpConfig;
use weft_host::core_thread::Inbox;
use weft_host::host_names::OwnNames;
use weft_host::store::disk::Disk;
use weft_host::system::service_manager;
use weft_host::warning::DaemonWarning;
use weft_host::{esp, multicast};
use weft_kernel::{KernelWarning, WeftNetns};

use super::prepared::{Facts, NodeParts, Prepared};
use super::{Context, fast_cipher};
use crate::background::Ready;
use crate::handover::{Inheritance, Predecessor};
use crate::lifecycle::state::PREDECESSOR_TIMEOUT;

pub(crate) struct Connected {
    pub(crate) node: NodeParts,
    pub(super) disk: Disk,
    pub(super) facts: Facts,
    pub(crate) network: Network,
    /// Sockets of an earlier daemon that later phases take over.
    pub(super) inheritance: Inheritance,
    /// Subnets in which plain VXLAN may be used.
    pub(super) trusted_subnets: Vec<IpNet>,
    pub(super) esp: Esp,
    /// No earlier daemon's TAP was taken over, so the kernel has deleted the next hops and routes
    /// to other hosts.
    pub(super) routes_are_gone: bool,
}

/// Results of this phase that are kept while the daemon runs.
pub(crate) struct Network {
    pub(super) weft_netns: Arc<WeftNetns>,
    pub(crate) carrier: Arc<Carrier>,
    pub(super) own_names: OwnNames,
    /// Multicast and broadcast packets from other hosts.
    pub(super) group_frames: mpsc::Receiver<GroupFrame>,
    /// This host may receive VXLAN, plain or encrypted.
    pub(super) has_vxlan: bool,
    /// Why plain VXLAN is not used although trusted subnets are configured.
    pub(super) vxlan_warning: Option<DaemonWarning>,
    /// Another daemon hands over to this one, and owns the control socket's file until the end of
    /// the start.
    pub(super) replaces: bool,
}

impl Prepared {
    pub(crate) async fn connect(
        self,
        context: &Context<'_>,
        mut inheritance: Inheritance,
        predecessor: Option<&mut Predecessor>,
    ) -> Result<Connected> {
        let Context {
            config,
            ready,
            host,
        } = context;

        // Both may take seconds, so they are done while the predecessor still carries packets.
        let esp = esp_ability(config, ready).await?;
        let own_names = OwnNames::look_up(&config.names).await;
        let (trusted_subnets, vxlan_warning) = trusted_subnets(config);

        ready.progress("preparing weft's network namespace");
        let (weft_netns, _) = WeftNetns::open_or_create(&self.facts.netns)?;
        let weft_netns = Arc::new(weft_netns);

        let replaces = predecessor.is_some();
        if let Some(predecessor) = predecessor {
            predecessor.take_over().await?;
        }

        let given = std::mem::take(&mut inheritance.carrier);
        let routes_are_gone = !self.facts.fresh && given.taps.is_empty();
        let (groups, group_frames) = mpsc::channel(multicast::QUEUE);
        let carrier = start_carrier(config, &weft_netns, &self.node.inbox, &groups, given)?;
        let carrier = Arc::new(carrier);
        service_manager::store_carrier(&carrier.descriptors()?);
        if let Some(shield) = inheritance.shield.take() {
            service_manager::adopt_vxlan_filter(Some(&shield));
            host.adopt_vxlan_filter(shield);
        }

        Ok(Connected {
            node: self.node,
            disk: self.disk,
            facts: self.facts,
            network: Network {
                weft_netns,
                carrier,
                group_frames,
                own_names,
                has_vxlan: !trusted_subnets.is_empty() || esp == Esp::Ready,
                vxlan_warning,
                replaces,
            },
            inheritance,
            trusted_subnets,
            esp,
            routes_are_gone,
        })
    }
}

/// Returns the configured subnets, or none and the reason if this host can't filter VXLAN packets
/// from elsewhere.
fn trusted_subnets(config: &UpConfig) -> (Vec<IpNet>, Option<DaemonWarning>) {
    let subnets = config.options.trusted_subnets.clone();
    if subnets.is_empty() {
        return (subnets, None);
    }

    match weft_kernel::nft::vxlan_available() {
        Ok(()) => (subnets, None),
        Err(error) => {
            let why = error.to_string();
            let warning = DaemonWarning::Kernel(KernelWarning::PlainVxlanUnused { why });
            (Vec::new(), Some(warning))
        }
    }
}

/// Finds out whether this host can use ESP. This may measure the speed of encryption.
async fn esp_ability(config: &UpConfig, ready: &Ready) -> Result<Esp> {
    let wanted = config.esp;
    let state_dir = config.state_dir.clone();
    let ready = ready.clone();

    let ability = tokio::task::spawn_blocking(move || {
        esp::ability(wanted, fast_cipher(), &state_dir, |step| {
            ready.progress(step)
        })
    });
    Ok(ability.await?)
}

/// Starts the packet threads. `given`: descriptors of an earlier daemon.
fn start_carrier(
    config: &UpConfig,
    weft_netns: &WeftNetns,
    inbox: &Inbox,
    groups: &mpsc::Sender<GroupFrame>,
    given: Descriptors,
) -> Result<Carrier> {
    let begun = Instant::now();
    // Used for the first attempt only: descriptors that don't fit must be closed before new ones
    // can be opened.
    let mut given = given;
    loop {
        let carrier = CarrierConfig {
            tcp_port: config.options.tcp_port,
            dscp: config.dscp,
            no_offload: config.options.no_offload.clone(),
            queues: config.queues,
            source_ports: config.source_ports,
            given: std::mem::take(&mut given),
            ..CarrierConfig::new(weft_netns.fd()?, config.port)
        };
        let groups = groups.clone();
        let to_core = inbox.carrier();
        let events = Box::new(move |event| match event {
            // Dropped if too many are waiting.
            CarrierEvent::Group(frame) => drop(groups.try_send(frame)),
            event => to_core(event),
        });

        match Carrier::start(carrier, events) {
            Ok(carrier) => return Ok(carrier),
            // A daemon that was just killed may still hold the port.
            Err(CarrierError::PortTaken { .. } | CarrierError::TcpPortTaken { .. })
                if begun.elapsed() < PREDECESSOR_TIMEOUT =>
            {
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(error) => return Err(error.into()),
        }
    }
}
