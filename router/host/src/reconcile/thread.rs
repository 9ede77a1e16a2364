//! The thread that keeps the kernel's state as it should be. It computes the wanted state from the
//! view and the local attachments, compares it with the kernel's, and applies the differences: on
//! every change, on request, and every few seconds in case other programs changed something.
//!
//! Within a pass, packet filters are applied before routes, and the fast path is added last. So no
//! packet is forwarded that the filters of the same view would refuse.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tracing::{debug, warn};
use weft_core::carriers::DeviceDown;
use weft_dns::Lookup;
use weft_kernel::{
    Firewall, FirstPacketLoop, GroThread, Host, HostPlan, HostState, KernelEvent, KernelWarning,
    NetnsPlan, Part, Refused, Rules, ServiceTable, UnmatchedFlow, WeftNetns, address_overlaps,
    filter, nft, plan_host, plan_netns,
};
use weft_lb::{CatchUps, host_catch_ups, netns_catch_ups};
use weft_model::host::{LocalFacts, Publishing, Tracked};
use weft_model::isolation::Isolation;
use weft_model::layout::VXLAN_PORT;
use weft_model::nftables::Table;
use weft_model::objects::OpenPorts;
use weft_model::outside::Outside;
use weft_model::view::View;
use weft_model::waits::Usage;
use weft_model::{EndpointId, Label, Proto};

use super::balance::{Balance, CountedFrontends};
use super::bandwidth::BandwidthLimits;
use super::connection_limits::{ConnectionLimits, OpenConnections};
use super::fast_path::FastPathState;
use super::flows::Flows;
use super::flows::departures::Departures;
use super::history::{History, SharedLookups};
use super::host_facts;
use super::host_record::{HostRecord, Saver, is_deferred};
use super::isolation::IsolationTables;
use super::jobs::{Basis, InterfaceChange, Job, Jobs, Queue};
use super::namespaces::{Namespaces, SharedNamespaces};
use super::pace::{RESYNC_INTERVAL, resync_interval, resync_pause};
use super::published_path::PublishedPathState;
use super::retries::RetryThread;
use super::routed::Routed;
use super::unmatched::Recorded;
use super::vxlan::VxlanDevices;
use crate::core_thread::{Clock, Core};
use crate::system::deadlines::Deadline;
use crate::system::priority::prefer_this_thread;

/// The wanted state is not completely in force.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ApplyError {
    /// The thread tries again in its next pass.
    #[error("{0}")]
    Refused(Refused),
    #[error("the daemon is stopping")]
    Stopping,
}

/// Local facts that are not in the view.
#[derive(Clone, Debug, Default)]
pub struct LocalInputs {
    pub host_addrs: Vec<IpAddr>,
    /// Address of Docker's default bridge.
    pub docker_bridge: Option<Ipv4Addr>,
    /// Pairs of endpoints of one container, if it has got a second address at a restart.
    pub second_endpoints: BTreeSet<(EndpointId, EndpointId)>,
    /// The host's resolvers, without weft's name server.
    pub resolvers: Vec<IpAddr>,
    pub publishing: Publishing,
    /// Ports of this host that containers may connect to.
    pub host_ports: OpenPorts,
    pub kube_proxy: bool,
    /// `None` unless Kubernetes' NetworkPolicy is enforced.
    pub isolation: Option<Arc<Isolation>>,
    /// Set while the port is open.
    pub(crate) wireguard_port: Option<u16>,
    /// Number of connections that a container may have open.
    pub container_connections: filter::ConnectionLimit,
    /// See [`weft_life::Output::Exclude`].
    pub(crate) excluded: BTreeSet<EndpointId>,
    /// A container has ended, and other hosts can't learn that until the disk has stored it.
    pub(crate) refuses_ended: bool,
    pub(crate) catch_ups: CatchUps,
    containers: SharedNamespaces,
    /// Endpoints of this host that have ended with open connections since the last pass.
    departures: Departures,
    /// Multicast flows that no policy rule allows, with their number.
    pub unmatched: BTreeMap<UnmatchedFlow, u64>,
}

/// Handle to the thread.
#[derive(Clone)]
pub struct Kernel {
    jobs: Jobs,
    inputs: Arc<Mutex<LocalInputs>>,
    status: Arc<Mutex<ReconcileStatus>>,
    lookups: SharedLookups,
    /// Revision of the lookups in the packet filter.
    names_applied: Arc<AtomicU64>,
    /// The host's firewall, as of the last pass.
    pub firewall: watch::Sender<Arc<Firewall>>,
    pub(crate) counted: watch::Sender<CountedFrontends>,
}

/// Results of the last pass.
#[derive(Clone, Debug, Default)]
pub struct ReconcileStatus {
    /// Error that kept the last pass from applying everything.
    pub refused: Option<Refused>,
    /// Changes to the host's own settings, one line each.
    pub host_changes: Vec<String>,
    /// Connections that no policy rule allows.
    pub recorded: Recorded,
    /// Networks of the host's interfaces.
    pub(crate) lans: Vec<IpNet>,
    /// Problems that only the user can solve.
    pub warnings: Vec<KernelWarning>,
    /// Published ports that the host's firewall restricts.
    pub notes: Arc<[KernelWarning]>,
    /// Containers that have reached their limit of connections.
    pub over_limit: Vec<KernelWarning>,
    /// Open connections of the containers.
    pub usage: Vec<(Label, Usage)>,
    /// Number of times that a part was changed by other programs and restored, and the last time in
    /// seconds since 1970.
    pub restored: BTreeMap<Part, (u32, u64)>,
}

impl ReconcileStatus {
    /// Returns all problems, the kernel's refusal first.
    pub fn warnings(self) -> Vec<KernelWarning> {
        let refused = self.refused.map(KernelWarning::KernelRefuses);
        refused
            .into_iter()
            .chain(self.warnings)
            .chain(self.over_limit)
            .collect()
    }
}

impl Kernel {
    /// Starts the thread. `ports`: ports on which other nodes reach this one. `stored`: the view
    /// with which the daemon has started, before it heard of other nodes.
    pub fn start(
        weft_netns: Arc<WeftNetns>,
        host: Arc<Host>,
        record: HostRecord,
        core: Core,
        stored: Arc<View>,
        ports: BTreeSet<(Proto, u16)>,
        state_dir: &Path,
    ) -> anyhow::Result<(Self, std::thread::JoinHandle<HostState>)> {
        let (jobs, queue) = Jobs::new();
        let kernel = Self {
            jobs,
            inputs: Arc::default(),
            status: Arc::default(),
            lookups: SharedLookups::default(),
            names_applied: Arc::default(),
            firewall: watch::Sender::new(host.read_firewall()?),
            counted: watch::Sender::default(),
        };

        let ipv6 = weft_kernel::ipv6_available();
        let handle = kernel.clone();
        let saver = Saver::start(record.file.clone(), move || handle.trigger())?;
        let handle = kernel.clone();
        let retries =
            RetryThread::start(weft_netns.clone(), host.clone(), move || handle.trigger())?;
        let worker = Worker {
            retries,
            vxlan: VxlanDevices::new(weft_netns.clone(), host.clone(), core.clone()),
            fast: FastPathState::new(weft_netns.clone()),
            published_path: PublishedPathState::new(weft_netns.clone()),
            first_packet_loop: FirstPacketLoop::default(),
            flows: Flows::new(weft_netns.clone(), host.clone(), &core, stored)?,
            _gro_thread: weft_netns.start_gro_thread()?,
            weft_netns,
            host,
            record,
            saver,
            core,
            kernel: kernel.clone(),
            ports,
            ipv6,
            own_networks: Vec::new(),
            balance: None,
            catch_ups: CatchUps::new(),
            isolation: IsolationTables::default(),
            routed: Routed::default(),
            bandwidth: BandwidthLimits::default(),
            connection_limits: ConnectionLimits::default(),
            open_connections: OpenConnections::default(),
            history: History::new(state_dir, kernel.lookups.clone())?,
            container_connections: filter::ConnectionLimit::default(),
            netns_table: Rules::default(),
            services: ServiceTable::default(),
            host_table: Rules::default(),
            names_revision: 0,
            netns_plan: None,
            devices: BTreeMap::new(),
        };

        let thread = std::thread::Builder::new()
            .name("weft-kernel".to_owned())
            .spawn(move || worker.run(queue))?;
        Ok((kernel, thread))
    }

    /// Applies the current state and waits until it is in force.
    pub async fn apply(&self) -> Result<(), ApplyError> {
        self.jobs.invalidate();
        self.catch_up().await
    }

    /// Like [`Self::apply`], for a caller that has changed only the view or the inputs. It needs no
    /// pass if the last one has seen these changes.
    pub(crate) async fn catch_up(&self) -> Result<(), ApplyError> {
        let (sender, done) = oneshot::channel();
        self.jobs.send(Job::Await(sender));
        let outcome = done.await.map_err(|_| ApplyError::Stopping)?;
        outcome.map_err(ApplyError::Refused)
    }

    /// Requests a pass without waiting.
    pub fn trigger(&self) {
        self.jobs.invalidate();
        self.jobs.send(Job::Apply);
    }

    /// Requests a pass, unless the event only reports weft's own change of rules.
    pub fn on_event(&self, event: &KernelEvent) {
        match event {
            KernelEvent::NetnsRules | KernelEvent::HostRules => self.jobs.send(Job::CheckRules),
            _ => self.trigger(),
        }
    }

    pub(crate) fn begin_interface_change(&self) -> InterfaceChange {
        self.jobs.begin_interface_change()
    }

    /// Sets the containers whose sockets are searched when an endpoint ends.
    pub fn set_containers(&self, containers: &Arc<impl Namespaces + 'static>) {
        let containers = Arc::downgrade(containers);
        self.change(|inputs| inputs.containers = Some(containers));
        self.trigger();
    }

    /// Takes over the established connections whose entries were deleted as endpoints ended,
    /// so that their other ends are notified.
    pub(crate) fn on_ended(
        &self,
        addresses: impl IntoIterator<Item = Ipv4Addr>,
        deleted: Vec<Tracked>,
    ) {
        if !deleted.is_empty() {
            self.change(|inputs| inputs.departures.add(addresses, deleted));
            self.trigger();
        }
    }

    /// Ends the thread after the queued jobs.
    pub fn stop(&self) {
        self.jobs.send(Job::Stop);
    }

    /// Notes a lookup of a name outside of the cluster. If a rule has the name, returns when its
    /// clients can connect to the addresses, also if another query has added them.
    pub(crate) async fn on_lookup(&self, lookup: Lookup) {
        let needed = self.lookups.lock().add(lookup, seconds());
        if self.names_applied.load(Ordering::Acquire) < needed {
            // The thread logs failures.
            let _ = self.apply().await;
        }
    }

    /// Returns the addresses that rules for outside destinations select on this host now.
    pub fn outside(&self, view: &View) -> Outside {
        let lans = self.status().lans;
        let names = self.lookups.lock().usable(view, seconds());
        Outside { names, lans }
    }

    pub fn isolation(&self) -> Option<Arc<Isolation>> {
        self.inputs.lock().isolation.clone()
    }

    /// Changes the local facts.
    pub fn change(&self, change: impl FnOnce(&mut LocalInputs)) {
        change(&mut self.inputs.lock());
        self.jobs.invalidate();
    }

    pub fn read<T>(&self, read: impl FnOnce(&LocalInputs) -> T) -> T {
        read(&self.inputs.lock())
    }

    pub fn status(&self) -> ReconcileStatus {
        self.status.lock().clone()
    }
}

/// Seconds since 1970.
fn seconds() -> u64 {
    Clock::wall().0 / 1_000_000
}

/// Restores the routes to peers in a network namespace that an earlier daemon left, as the peers
/// are heard, until `stop` is closed. Containers need these routes while the start still waits
/// for other members. Peers that were not heard yet get no route, so packets to them are dropped
/// silently instead of causing an error.
pub async fn restore_routes(
    weft_netns: Arc<WeftNetns>,
    core: Core,
    mut stop: oneshot::Receiver<()>,
) {
    let mut views = core.watch();
    let mut known = Vec::new();
    loop {
        tokio::select! {
            _ = &mut stop => return,
            changed = views.changed() => if changed.is_err() { return },
        }
        let Some(mut view) = views.borrow_and_update().as_deref().cloned() else {
            continue;
        };

        view.members.retain(|m| m.liveness.is_known_alive());
        let alive: Vec<_> = view.members.iter().map(|m| (m.id, m.mtu)).collect();
        let only_this_host = alive.len() < 2;
        if only_this_host || alive == known {
            continue;
        }
        known = alive;

        let weft_netns = weft_netns.clone();
        let mut facts = LocalFacts::from_view(&view);
        facts.ipv6 = weft_kernel::ipv6_available();
        let restoring =
            tokio::task::spawn_blocking(move || weft_netns.reconcile(&plan_netns(&view, &facts)));
        if let Ok(Err(error)) = restoring.await {
            warn!(%error, "can't restore the routes yet; trying again");
        }
    }
}

struct Worker {
    weft_netns: Arc<WeftNetns>,
    host: Arc<Host>,
    record: HostRecord,
    saver: Saver,
    core: Core,
    vxlan: VxlanDevices,
    fast: FastPathState,
    published_path: PublishedPathState,
    first_packet_loop: FirstPacketLoop,
    /// Lets traffic of busy containers be merged (GRO) as long as the thread runs.
    _gro_thread: GroThread,
    kernel: Kernel,
    /// Ports on which other nodes reach this one.
    ports: BTreeSet<(Proto, u16)>,
    ipv6: bool,
    /// Networks in which the host itself has addresses, as of the last pass.
    own_networks: Vec<IpNet>,
    balance: Option<Balance>,
    catch_ups: CatchUps,
    isolation: IsolationTables,
    routed: Routed,
    flows: Flows,
    retries: RetryThread,
    bandwidth: BandwidthLimits,
    connection_limits: ConnectionLimits,
    open_connections: OpenConnections,
    history: History,
    container_connections: filter::ConnectionLimit,
    netns_table: Rules,
    services: ServiceTable,
    host_table: Rules,
    /// Revision of the lookups in the last pass.
    names_revision: u64,
    /// Last plan for weft's network namespace that was applied completely, and the VXLAN devices
    /// that were up.
    netns_plan: Option<(NetnsPlan, BTreeSet<&'static str>)>,
    /// Interface indices in weft's network namespace, as of the last pass.
    devices: BTreeMap<String, u32>,
}

impl Worker {
    fn run(mut self, queue: Queue) -> HostState {
        prefer_this_thread();
        self.serve(queue);
        self.history.close();
        self.saver.flush();
        self.record.state
    }

    fn serve(&mut self, mut queue: Queue) {
        // The first pass replaces an earlier daemon's rules, so it waits until everything is known.
        let mut next = Instant::now() + RESYNC_INTERVAL;
        let deadline = Deadline::of_loop("kernel");
        let mut in_force = None;
        loop {
            let pause = next.saturating_duration_since(Instant::now());
            deadline.renew(pause);
            if !queue.collect(pause) {
                return;
            }

            deadline.renew(Duration::ZERO);
            let begun = Instant::now();
            let basis = self.basis();
            if begun < next && basis.is_some() && basis == in_force {
                queue.answer(&Ok(()));
                continue;
            }
            let outcome = self.reconcile();

            let view = self.core.view().filter(|_| outcome.is_ok());
            let interval = view.map_or(RESYNC_INTERVAL, |view| {
                resync_interval(view.members.len(), view.own_endpoints().count())
            });
            next = Instant::now() + resync_pause(interval, begun.elapsed());
            if let Some(step) = self
                .balance
                .as_ref()
                .and_then(|balance| balance.plan.deadline)
            {
                next = next.min(step);
            }
            self.record_outcome(&outcome);
            let applied = &self.kernel.names_applied;
            applied.store(self.names_revision, Ordering::Release);

            let has_deferred = self.saver.end_pass();
            in_force = basis.filter(|_| outcome.is_ok() && !has_deferred);
            if has_deferred && outcome.is_ok() {
                next = begun + RESYNC_INTERVAL;
                continue;
            }
            queue.answer(&outcome);
        }
    }

    fn basis(&self) -> Option<Basis> {
        let netns = nft::Where::Netns(&self.weft_netns).foreign_changes().ok()?;
        let host = nft::Where::Host(&self.host).foreign_changes().ok()?;
        Some(Basis {
            view: self.core.view()?,
            revision: self.kernel.jobs.revision(),
            foreign: [netns, host],
        })
    }

    /// One pass, in this order: plans, packet filters, services, keys and interfaces of the
    /// carriers, routes and neighbours in weft's namespace, fast paths, and the host's own
    /// settings.
    fn reconcile(&mut self) -> Result<(), Refused> {
        let Some(view) = self.core.view() else {
            return Ok(());
        };
        self.history
            .on_view(&self.weft_netns, &self.host, &view, seconds());
        let departures = std::mem::take(&mut self.kernel.inputs.lock().departures);
        let mut inputs = self.kernel.inputs.lock().clone();
        let containers = inputs.containers.clone();
        self.flows.on_containers(containers.clone(), departures);
        let refuses_ended = inputs.refuses_ended;
        let distributed = std::mem::take(&mut inputs.unmatched);
        let isolation = inputs.isolation.take();
        self.catch_ups = std::mem::take(&mut inputs.catch_ups);
        self.container_connections = inputs.container_connections;

        self.vxlan.guard(&view);
        let mut facts = self.facts(&view, inputs);
        let reachable = self.routed.reachable(&view);
        let mut balance = Balance::of(&reachable, facts.clone(), self.balance.take());
        let counted = balance.counted();
        if *self.kernel.counted.borrow() != counted {
            self.kernel.counted.send_replace(counted);
        }
        self.fast.prepare(&view, &facts, &balance);
        self.isolation.update(&view, &facts, isolation);

        // Without its awaited endpoints, a policy would reset their connections.
        let policed = view.with_awaited();
        // Filters come first: an address must not work before it is policed, and nothing is
        // forwarded unfiltered.
        let netns_rules = self.netns_rules(&policed, &facts, &balance, refuses_ended);
        if netns_rules.is_ok() {
            self.retries.on_plan(&balance.plan);
        }
        let mut host_plan = plan_host(&view, &facts).with_ports(balance.forwarded(), &self.ports);
        let host_rules = self.host_rules(&policed, &facts, &mut host_plan, &balance);
        let rules = netns_rules.clone().and(host_rules.clone());
        if rules.is_ok() {
            let known = Outside {
                names: self.kernel.lookups.lock().known(&view),
                lans: facts.outside.lans.clone(),
            };
            self.flows.update(&reachable, &known, &mut balance);
            self.history
                .on_filter(&self.weft_netns, &containers, &policed, &known, seconds());
            self.isolation.forget_refused(&self.weft_netns, &self.host);
        }
        self.balance = Some(balance);

        let rules = rules.map_err(|refused| DeviceDown::Refused(refused.to_string()));
        self.vxlan.install_keys(&view);
        facts.vxlan = self.vxlan.reconcile(&view, rules);
        let netns = self.reconcile_netns(&view, &facts);
        if netns.is_ok() {
            self.vxlan.remove_unused(&view);
            let has_new_hosts = self.routed.update(&view);
            if has_new_hosts {
                self.kernel.trigger();
            }
        }

        let limits_restored =
            self.bandwidth
                .reconcile(&self.weft_netns, &view, &facts, &self.devices);
        if limits_restored {
            self.record_restored(Part::Netns);
        }

        if let Some(balance) = &self.balance {
            let needs_pass = self
                .published_path
                .reconcile(&self.devices, &facts, &balance.plan);
            if needs_pass {
                self.kernel.trigger();
            }
        }

        let may_be_fast = netns_rules.is_ok() && netns.is_ok();
        let by_vxlan = if self.vxlan.is_counted() {
            facts.vxlan.clone()
        } else {
            BTreeSet::new()
        };
        self.fast
            .finish(&self.devices, &view, &facts, may_be_fast, by_vxlan);

        // Only weft's table keeps the host from routing between its other networks.
        host_plan.is_guarded = host_rules.is_ok();
        let host = self.reconcile_host(&view, &host_plan);
        self.read_counters(&view, distributed);
        netns_rules.and(netns).and(host_rules).and(host)
    }

    fn facts(&mut self, view: &View, inputs: LocalInputs) -> LocalFacts {
        let mut facts = LocalFacts::from_view(view);
        match self.host.own_networks() {
            Ok(networks) => self.own_networks = networks,
            Err(error) => {
                warn!(%error, "can't read the host's networks; using those of the last pass")
            }
        }

        facts.set_own_networks(&self.own_networks);
        facts.ipv6 = self.ipv6;
        facts.in_user_namespace = host_facts::in_user_namespace();
        facts.host_addrs = inputs.host_addrs;
        facts.docker_bridge = inputs.docker_bridge;
        let ips: BTreeMap<_, _> = facts.veths.iter().map(|veth| (veth.id, veth.ip)).collect();
        let pairs = inputs.second_endpoints.iter();
        facts.second_addresses = pairs
            .filter_map(|(from, to)| Some((*ips.get(from)?, *ips.get(to)?)))
            .collect();
        facts.resolvers = inputs.resolvers;
        facts.kube_proxy = inputs.kube_proxy;
        facts.publishing = inputs.publishing;
        facts.forwards_directly = self.published_path.is_active && facts.externals.is_empty();
        facts.retries = self.retries.facts(Instant::now());

        let lookups = self.kernel.lookups.lock();
        facts.outside.names = lookups.usable(view, seconds());
        self.names_revision = lookups.revision();
        drop(lookups);

        // The view may hold the ports of an earlier start.
        facts.host_ports = inputs.host_ports;
        facts
            .veths
            .retain(|veth| !inputs.excluded.contains(&veth.id));
        facts
    }

    fn reconcile_netns(&mut self, view: &View, facts: &LocalFacts) -> Result<(), Refused> {
        let refused = |error| Refused::at(Part::Netns, &error);
        self.weft_netns
            .ensure_host_veth(&self.host)
            .map_err(refused)?;
        let plan = plan_netns(view, facts);
        let report = self.weft_netns.reconcile(&plan).map_err(refused)?;

        // A VXLAN device that weft has just created or closed needs changes that no plan explains.
        if report.changes > 0
            && let Some((before, vxlan)) = &self.netns_plan
            && *vxlan == facts.vxlan
            && before.sysctls == plan.sysctls
            && report.repairs(&before.kernel, &plan.kernel) > 0
        {
            self.record_restored(Part::Netns);
        }

        self.devices = report.devices;
        let is_whole = report.absent.is_empty() && report.failures.is_empty();
        self.netns_plan = is_whole.then(|| (plan, facts.vxlan.clone()));
        first_failure(Part::Netns, &report.failures)
    }

    fn reconcile_host(&mut self, view: &View, plan: &HostPlan) -> Result<(), Refused> {
        let mut ports = self.ports.clone();
        if view.vxlan.is_some() {
            ports.insert((Proto::Udp, VXLAN_PORT));
        }
        if let Some(port) = self.kernel.inputs.lock().wireguard_port {
            ports.insert((Proto::Udp, port));
        }

        let mut done = self
            .host
            .reconcile(plan, &ports, &mut self.record.state, &mut |state| {
                self.saver.save(state)
            })
            .map_err(|error| Refused::at(Part::Host, &error))?;
        done.report.failures.retain(|error| !is_deferred(error));

        let mut status = self.kernel.status.lock();
        status.host_changes = done.host_changes;
        status.notes = done.notes.into();
        status.lans.clone_from(&self.own_networks);
        let address_overlaps = address_overlaps(view, &done.networks).into_iter();
        status.warnings = address_overlaps.map(KernelWarning::NetworkHidden).collect();
        status.warnings.extend(done.warnings);
        status.warnings.extend(self.first_packet_loop.warning());
        status.warnings.extend(self.vxlan.warning());
        status.warnings.extend(self.bandwidth.warnings.clone());
        first_failure(Part::Host, &done.report.failures)
    }

    /// Reads the counters of the policy and of the connection limit. `multicast`: flows that the
    /// daemon has counted.
    fn read_counters(&mut self, view: &View, multicast: BTreeMap<UnmatchedFlow, u64>) {
        let netns = &self.weft_netns;
        let max = self.container_connections.connections;
        let recorded = self
            .history
            .update(netns, &self.host, view, multicast, seconds());
        let over_limit = self.connection_limits.check(netns, view, max);
        let usage = self.open_connections.usage(netns, view, max);

        let mut status = self.kernel.status.lock();
        status.recorded = recorded;
        status.usage = usage;
        status.over_limit = over_limit;
    }

    fn netns_rules(
        &mut self,
        view: &View,
        facts: &LocalFacts,
        balance: &Balance,
        refuses_ended: bool,
    ) -> Result<(), Refused> {
        if balance.takes_over {
            // The next transaction removes the chains that services had, so the service table must
            // be complete before.
            self.reconcile_services(balance)?;
        }

        let filter = filter::netns_filter(view, facts, self.fast.memory());
        let limits = filter::connection_limit_filter(self.container_connections);
        let ended = if refuses_ended {
            filter::ended_filter(view)
        } else {
            Table::default()
        };
        let result = self
            .netns_table
            .reconcile(
                nft::Where::Netns(&self.weft_netns),
                &[
                    &filter,
                    &limits,
                    &ended,
                    &balance.netns_rules,
                    &netns_catch_ups(&balance.plan, &self.catch_ups),
                    &self.isolation.netns,
                ],
            )
            .map_err(|error| Refused::at(Part::NetnsRules, &error));
        if self.netns_table.was_changed() {
            self.record_restored(Part::NetnsRules);
        }
        result?;

        // After the filter, which must know the backends before they get connections.
        self.reconcile_services(balance)
    }

    fn reconcile_services(&mut self, balance: &Balance) -> Result<(), Refused> {
        let place = nft::Where::Netns(&self.weft_netns);
        let result = self.services.reconcile(place, &balance.service_map);
        if self.services.was_changed() {
            self.record_restored(Part::NetnsRules);
        }
        result.map_err(|error| Refused::at(Part::NetnsRules, &error))
    }

    fn host_rules(
        &mut self,
        view: &View,
        facts: &LocalFacts,
        plan: &mut HostPlan,
        balance: &Balance,
    ) -> Result<(), Refused> {
        let mut guard = self
            .host
            .guard(plan, &self.record.state)
            .inspect_err(|_| self.first_packet_loop.on_unknown_rules())
            .map_err(|error| Refused::at(Part::Host, &error))?;

        self.first_packet_loop
            .reconcile(&self.host, &self.weft_netns, plan, &mut guard);
        let filter = filter::host_filter(view, facts, &guard);
        let result = self
            .host_table
            .reconcile(
                nft::Where::Host(&self.host),
                &[
                    &filter,
                    &balance.host,
                    &host_catch_ups(&balance.plan, &self.catch_ups),
                    &self.isolation.host,
                ],
            )
            .map_err(|error| Refused::at(Part::HostRules, &error));
        if self.host_table.was_changed() {
            self.record_restored(Part::HostRules);
        }

        let firewall = self.host.firewall();
        self.kernel
            .firewall
            .send_if_modified(|last| !Arc::ptr_eq(&std::mem::replace(last, firewall), last));
        result
    }

    /// Records that another program changed a part of weft's state.
    fn record_restored(&self, part: Part) {
        let mut status = self.kernel.status.lock();
        let (times, last) = status.restored.entry(part).or_default();
        *times += 1;
        *last = seconds();
    }

    /// Logs a problem when it begins, changes or ends, but not in every pass.
    fn record_outcome(&self, outcome: &Result<(), Refused>) {
        let refused = outcome.as_ref().err().cloned();
        let mut status = self.kernel.status.lock();
        if status.refused != refused {
            match &refused {
                Some(refused) => warn!(
                    code = refused.error, error = %refused,
                    "can't apply the kernel's state completely; trying again"
                ),
                None => debug!("the kernel's state is complete"),
            }
        }
        status.refused = refused;
    }
}

/// Returns the first failure of a pass in which all other steps were done.
fn first_failure(part: Part, failures: &[weft_kernel::KernelError]) -> Result<(), Refused> {
    failures
        .first()
        .map_or(Ok(()), |error| Err(Refused::at(part, error)))
}
