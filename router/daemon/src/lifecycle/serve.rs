//! Runs a daemon after its start: follows changes of the cluster, the kernel and the host, until it
//! is asked to stop.
//!
//! INVARIANT: the core and kernel threads end before the database is closed, and name servers stop
//! last, so that DNS queries wait as briefly as possible for the next daemon.

use std::fs;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tracing::{error, info, warn};
use weft_carrier::{Carrier, GroupFrame};
use weft_core::node::Command;
use weft_docker::PausedStarts;
use weft_host::attach::engines;
use weft_host::config::{UpConfig, kernel_hostname, machine_name};
use weft_host::core_thread::{Message, Notice};
use weft_host::host_names::OwnNames;
use weft_host::policy::confinement;
use weft_host::publish::PortServer;
use weft_host::publish::proxied;
use weft_host::reconcile::host_facts::{addresses, docker_bridge, underlay};
use weft_host::reconcile::pace::{ViewPasses, burst_pause};
use weft_host::reconcile::vxlan;
use weft_host::services::{connections, declared, health, least_connections, listeners, stopping};
use weft_host::system::deadlines::Deadline;
use weft_host::system::service_manager;
use weft_host::system::signals::Signals;
use weft_host::{lost, multicast, name_server};
use weft_inspect::events::{self, EventKind};
use weft_inspect::flows::ipfix;
use weft_kernel::{KernelEvent, Watch};
use weft_model::objects::{Engine, HostSettings};
use weft_model::view::View;

use super::state::HOST_STATE;
use super::stop::{self, Underway};
use super::stored;
use crate::api::{ControlSocket, metrics};
use crate::background::{Ready, Summary};
use crate::handover::{Handing, Inheritance, Successor};
use crate::{Daemon, service};

/// Interval for reading the host's addresses and resolvers.
const HOST_INTERVAL: Duration = Duration::from_secs(5);
/// Delay after a change of the host's addresses, which often consists of several steps.
const SETTLING: Duration = Duration::from_millis(200);

/// How long a stopping daemon waits for other servers' answers to DNS queries that it has
/// forwarded.
const LAST_ANSWERS: Duration = Duration::from_secs(1);
/// How long a handover waits for containers that are being attached.
const QUIET_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which the main loop shows that the runtime still works.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A daemon that has started.
pub(super) struct Running {
    pub(super) daemon: Arc<Daemon>,
    pub(super) notices: mpsc::UnboundedReceiver<Notice>,
    pub(super) summary: Summary,
    pub(super) control_listener: UnixListener,
    /// Duplicate of `control_listener` for the task that accepts clients.
    pub(super) control_acceptor: tokio::net::UnixListener,
    pub(super) name_server: weft_dns::Handle,
    /// Duplicates of the name server's sockets.
    pub(super) name_sockets: weft_dns::Sockets,
    pub(super) run_config: UpConfig,
    pub(super) own_names: OwnNames,
    /// This host may receive VXLAN, plain or encrypted.
    pub(super) has_vxlan: bool,
    /// Multicast and broadcast packets from other hosts.
    pub(super) group_frames: mpsc::Receiver<GroupFrame>,
}

/// How a daemon ended.
pub(super) enum End {
    Stopped,
    /// A successor takes over.
    HandedOver(Box<Handing>),
}

/// Why the main loop ended.
enum Exit {
    /// A signal arrived, or `weft down` was run.
    Requested,
    Failed(anyhow::Error),
    HandOver(Successor, Box<Inheritance>),
}

/// The name server in weft's namespace.
struct NameServer {
    handle: weft_dns::Handle,
    /// Duplicates of its sockets.
    sockets: weft_dns::Sockets,
}

impl NameServer {
    fn restart(&mut self, daemon: &Daemon) -> Result<()> {
        // Its addresses remain in use while any of its sockets is open.
        self.sockets = weft_dns::Sockets::default();
        service_manager::forget_name_server();

        let given = weft_dns::Sockets::default();
        (self.handle, self.sockets) =
            name_server::start(&daemon.weft_netns, &daemon.core, &daemon.names, given)
                .map_err(|error| anyhow!("can't restart the name server: {error:#}"))?;
        Ok(())
    }
}

/// Serves until a signal, `weft down` or a handover.
pub(super) async fn serve(
    running: Running,
    underway: Underway,
    signals: &mut Signals,
    ready: &Ready,
) -> Result<End> {
    let Running {
        daemon,
        mut notices,
        summary,
        control_listener,
        control_acceptor,
        name_server,
        name_sockets,
        run_config,
        own_names,
        has_vxlan,
        group_frames,
    } = running;
    let mut name_server = NameServer {
        handle: name_server,
        sockets: name_sockets,
    };

    let docker_socket = weft_docker::open_socket(run_config.docker).await;
    let mut tasks = JoinSet::new();
    let control = ControlSocket::new(run_config.run_dir.clone(), control_listener);
    tasks.spawn(control.clone().serve(control_acceptor, daemon.clone()));
    spawn_cluster_tasks(&mut tasks, &daemon, &run_config, group_frames);
    tasks.spawn(weft_docker::watch(
        daemon.docker_driver(),
        run_config.docker,
        docker_socket,
    ));
    spawn_host_tasks(&mut tasks, &daemon, &run_config, has_vxlan);
    let run_dir = run_config.run_dir.clone();
    let watch = spawn_change_watchers(&mut tasks, &daemon, run_config, own_names, has_vxlan);

    info!(node = %summary.node, cluster = %summary.cluster, "up");
    service_manager::ready();
    ready.up(summary);

    let (exit, _paused) =
        main_loop(&daemon, signals, &mut notices, &control, &mut name_server).await;

    daemon.attacher().close();
    daemon.docker_api.close().await;
    let lan_marker = daemon.externals.close();
    drop(watch);
    drop(name_server.sockets);
    control.release();

    if let Exit::HandOver(successor, inheritance) = exit {
        info!("handing over to another daemon");
        let (carrier, ports) = stop_for_successor(&daemon, tasks, underway).await;
        return Ok(End::HandedOver(Box::new(Handing {
            netns: daemon.setup.netns.clone(),
            successor,
            inheritance: Inheritance {
                lan_marker,
                ..*inheritance
            },
            carrier,
            name_server: name_server.handle,
            names_inside: daemon.names_inside.clone(),
            ports,
        })));
    }

    drop(lan_marker);
    daemon.event_log.report(&EventKind::Stopped);
    service_manager::stopping();
    finish(
        &daemon,
        notices,
        tasks,
        underway,
        name_server.handle,
        &run_dir,
    )
    .await;

    if let Exit::Failed(failure) = exit {
        error!("{failure}");
        return Err(failure);
    }
    Ok(End::Stopped)
}

/// Starts the tasks that follow the cluster's records and this host's containers.
fn spawn_cluster_tasks(
    tasks: &mut JoinSet<()>,
    daemon: &Arc<Daemon>,
    run_config: &UpConfig,
    group_frames: mpsc::Receiver<GroupFrame>,
) {
    tasks.spawn(watch_view(daemon.clone()));
    tasks.spawn(daemon.externals.clone().watch());
    tasks.spawn(daemon.names_inside.clone().watch(daemon.core.clone()));
    tasks.spawn(health::watch(daemon.services()));
    tasks.spawn(proxied::watch(
        daemon.publisher(),
        run_config.run_dir.clone(),
        daemon.weft_netns.path(),
    ));
    tasks.spawn(listeners::watch(daemon.services()));
    tasks.spawn(connections::watch(daemon.services()));
    tasks.spawn(least_connections::watch(daemon.services()));
    tasks.spawn(stopping::watch(daemon.services()));
    tasks.spawn(multicast::watch(daemon.multicast.clone(), group_frames));

    tasks.spawn(daemon.clone().confirm_disk());
    tasks.spawn(record_events(daemon.clone()));

    tasks.spawn(confinement::watch(
        daemon.core.clone(),
        daemon.containers.clone(),
        daemon.confinement.clone(),
    ));
    tasks.spawn(declared::watch(daemon.services()));
    tasks.spawn(weft_host::policy::bindings::watch(daemon.core.clone()));
    tasks.spawn(weft_host::attach::labels::watch(
        daemon.attacher(),
        daemon.labels.clone(),
    ));

    if let Some(view) = daemon.core.view() {
        tasks.spawn(weft_host::resolved::watch(
            view.plan.dns4(),
            daemon.resolved.clone(),
        ));
    }
}

/// Starts the tasks for this host's options and container engines.
fn spawn_host_tasks(
    tasks: &mut JoinSet<()>,
    daemon: &Arc<Daemon>,
    run_config: &UpConfig,
    has_vxlan: bool,
) {
    tasks.spawn(label_host(daemon.clone(), run_config.clone()));
    if let Some(kubernetes) = daemon.kubernetes.get() {
        tasks.spawn(kubernetes.clone().run());
    }
    if run_config.options.docker_api {
        tasks.spawn(daemon.docker_api.clone().serve(run_config.run_dir.clone()));
    }

    tasks.spawn(lost::find(
        daemon.core.clone(),
        daemon.host.clone(),
        !run_config.options.no_local_discovery,
    ));
    for engine in Engine::ALL {
        tasks.spawn(engines::watch(daemon.attacher(), engine));
    }
    if has_vxlan {
        tasks.spawn(vxlan::watch_traffic(
            daemon.core.clone(),
            daemon.weft_netns.clone(),
        ));
    }

    if let Some(at) = run_config.options.metrics {
        tasks.spawn(metrics::serve(daemon.clone(), at));
    }
    tasks.spawn(ipfix::serve(
        daemon.core.clone(),
        daemon.kernel.clone(),
        daemon.weft_netns.clone(),
        run_config.options.ipfix.clone(),
    ));
}

/// Starts the tasks that react to changes of the host and its kernel. Returns the subscription to
/// the kernel's events.
fn spawn_change_watchers(
    tasks: &mut JoinSet<()>,
    daemon: &Arc<Daemon>,
    run_config: UpConfig,
    own_names: OwnNames,
    has_vxlan: bool,
) -> Option<Watch> {
    let host_changed = Arc::new(Notify::new());
    tasks.spawn(watch_host(
        daemon.clone(),
        run_config,
        own_names,
        host_changed.clone(),
    ));
    tasks.spawn(daemon.publisher().yield_taken_ports());
    tasks.spawn(daemon.publisher().follow_firewall());

    let watch = watch_kernel(daemon, has_vxlan, host_changed);
    tasks.spawn(daemon.attacher().refuse_ended());
    tasks.spawn(daemon.attacher().watch());
    watch
}

async fn main_loop<'a>(
    daemon: &'a Arc<Daemon>,
    signals: &mut Signals,
    notices: &mut mpsc::UnboundedReceiver<Notice>,
    control: &ControlSocket,
    name_server: &mut NameServer,
) -> (Exit, Option<PausedStarts<'a>>) {
    let progress = Deadline::of_loop("main");
    loop {
        progress.renew(PROGRESS_INTERVAL);
        tokio::select! {
            () = tokio::time::sleep(PROGRESS_INTERVAL) => {}
            () = signals.received() => {
                let paused = finish_starts(daemon).await;
                return (Exit::Requested, paused);
            }
            () = daemon.stop.requested() => {
                let Some(successor) = daemon.stop.take_successor() else {
                    return (Exit::Requested, None);
                };
                let paused = finish_starts(daemon).await;
                match duplicate_descriptors(daemon, control, &name_server.sockets).await {
                    Ok(inheritance) => {
                        return (Exit::HandOver(successor, Box::new(inheritance)), paused);
                    }
                    Err(error) => warn!(%error, "can't hand over to another daemon"),
                }
            }
            () = name_server.handle.failed() => {
                warn!("the name server failed; restarting it");
                if let Err(error) = name_server.restart(daemon) {
                    return (Exit::Failed(error), None);
                }
            }
            notice = notices.recv() => {
                let Some(notice) = notice else {
                    return (Exit::Failed(anyhow!("the core thread ended")), None);
                };
                if let Err(error) = handle_notice(daemon, notice).await {
                    return (Exit::Failed(error), None);
                }
            }
        }
    }
}

/// Waits for Docker's starting containers before the daemon ends.
async fn finish_starts(daemon: &Daemon) -> Option<PausedStarts<'_>> {
    let paused = daemon.docker.pause_starts().await;
    daemon.names_inside.private.inspected().await;
    paused
}

/// Handles a notice from the core. An error ends the daemon.
async fn handle_notice(daemon: &Arc<Daemon>, notice: Notice) -> Result<()> {
    match notice {
        Notice::CheckPublish(ask, ports) => {
            let publisher = daemon.publisher();
            tokio::spawn(async move {
                let owner = publisher.owner_for_member(&ports).await;
                publisher.core.tell(Message::PublishChecked(ask, owner));
            });
        }
        Notice::CheckInForce(ask) => {
            let daemon = daemon.clone();
            tokio::spawn(async move {
                let refusal = daemon.kernel.apply().await.err().map(|e| e.to_string());
                daemon.core.tell(Message::InForce(ask, refusal));
            });
        }
        Notice::Drain(ask, id, begins) => {
            let daemon = daemon.clone();
            tokio::spawn(async move {
                let drained = daemon.services().drain_for_other(id, begins).await;
                let refusal = drained.err().map(|reason| reason.to_string());
                daemon.core.tell(Message::InForce(ask, refusal));
            });
        }
        Notice::Query(ask, from, question) => {
            let daemon = daemon.clone();
            tokio::spawn(async move {
                let seen = daemon.answer_member(from, question).await;
                let seen = seen.map_err(|refusal| refusal.to_string());
                daemon.core.tell(Message::Seen(ask, seen));
            });
        }
        Notice::Fatal(text) => return Err(anyhow!(text)),
        Notice::Ready | Notice::JoinFailed(_) | Notice::Left => {}
    }
    Ok(())
}

/// Duplicates all descriptors for a successor. This daemon keeps its own until the other one is
/// ready.
async fn duplicate_descriptors(
    daemon: &Daemon,
    control: &ControlSocket,
    name_sockets: &weft_dns::Sockets,
) -> Result<Inheritance> {
    let carrier = daemon
        .packets
        .carrier()
        .context("a daemon that is up has a carrier")?;
    let weft_dns::Sockets { udp, tcp } = name_server::duplicate(name_sockets)?;
    let ports = daemon.ports.lock().await;

    Ok(Inheritance {
        // It is added when the daemon stops using it.
        lan_marker: None,
        carrier: carrier.descriptors()?,
        control: Some(control.duplicate()?),
        dns_udp: udp.into_iter().map(Into::into).collect(),
        dns_tcp: tcp.into_iter().map(Into::into).collect(),
        placeholders: ports.descriptors()?,
        shield: daemon.host.vxlan_filter_socket()?,
        inside: daemon.names_inside.duplicate_sockets().await?,
        relays: ports.relays(),
    })
}

/// Stops everything except packet threads, listeners and name servers. Clients wait in the
/// control socket's queue for the successor.
async fn stop_for_successor(
    daemon: &Daemon,
    mut tasks: JoinSet<()>,
    mut underway: Underway,
) -> (Option<Arc<Carrier>>, PortServer) {
    tasks.shutdown().await;

    let _ = tokio::time::timeout(QUIET_TIMEOUT, daemon.attacher().settle()).await;
    let ports = std::mem::take(&mut *daemon.ports.lock().await);

    // The successor takes over the socket's file.
    underway.socket = None;
    underway.end().await;
    daemon.event_log.flush();
    daemon.disk.close();
    (daemon.packets.take(), ports)
}

async fn finish(
    daemon: &Daemon,
    mut notices: mpsc::UnboundedReceiver<Notice>,
    mut tasks: JoinSet<()>,
    mut underway: Underway,
    name_server: weft_dns::Handle,
    run_dir: &Path,
) {
    let down_reply = daemon.stop.take_waiting();
    if down_reply.is_some() {
        let left = async { while !matches!(notices.recv().await, Some(Notice::Left) | None) {} };
        let _ = tokio::time::timeout(stop::FAREWELL, left).await;
    }

    underway.remove_socket();
    let may_restart = down_reply.is_none() && service::is_above();
    // The lock keeps other tasks from binding the ports again.
    let mut ports = daemon.ports.lock().await;
    if may_restart {
        stored::leave_ports(std::mem::take(&mut ports), run_dir).await;
    }
    let state = underway.end().await;
    daemon.event_log.flush();
    daemon.disk.close();
    *ports = PortServer::default();
    // Drops the last reference to the carrier, which ends its threads and closes the TAP device.
    drop(daemon.packets.take());

    // Name servers stop last: from here on, queries wait for the next daemon.
    let mut unanswered = name_server.stop().await;
    if may_restart {
        unanswered.extend(daemon.names_inside.leave_sockets().await)
    } else {
        daemon.names_inside.end_all().await
    }
    unanswered.answer(LAST_ANSWERS).await;

    if let Some(answer) = down_reply {
        let mut state = stop::known_host_state(state, &daemon.setup.state_dir);
        let name = daemon.setup.netns.clone();
        let host = daemon.host.clone();
        service_manager::forget();
        let errors = tokio::task::spawn_blocking(move || host.teardown(&name, &mut state))
            .await
            .unwrap_or_default();
        if errors.is_empty() {
            let _ = fs::remove_file(daemon.setup.state_dir.join(HOST_STATE));
        }

        let _ = answer.send(errors.iter().map(ToString::to_string).collect());
        // Gives the API's task time to send the answer.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    tasks.shutdown().await;
    info!("stopped");
}

impl Daemon {
    /// Marks the database as complete once this node has all records that it ever wrote. The next
    /// start then need not ask other members for them.
    async fn confirm_disk(self: Arc<Self>) {
        self.core.may_write().await;
        let disk = self.disk.clone();
        let _ = tokio::task::spawn_blocking(move || disk.confirm_complete()).await;
    }
}

async fn record_events(daemon: Arc<Daemon>) {
    let warnings = || async { Some(daemon.status().await.ok()?.warning_details) };
    let event_log = daemon.event_log.clone();
    let kernel = daemon.kernel.clone();
    events::watch(event_log, kernel, daemon.packets.clone(), warnings).await;
}

/// Publishes this host's open ports, DNS names and `--docker-api` as labels. The host's own rules
/// don't depend on it.
async fn label_host(daemon: Arc<Daemon>, config: UpConfig) {
    daemon.core.may_write().await;
    let mut passes = daemon.core.passes();
    while let Some(view) = passes.next().await {
        let Some(mut host) = view.own_endpoints().find(|e| e.is_host()).cloned() else {
            return;
        };

        host.set_host_settings(&HostSettings {
            open_ports: config.allow_host.clone(),
            names: config.names.clone(),
            has_docker_api: config.options.docker_api,
            has_network_policy: config.options.kubernetes.is_some(),
        });
        let result = daemon.core.command(Command::Describe {
            id: host.id,
            names: host.names,
            labels: host.labels.to_map(),
        });
        match result.await {
            Ok(_) => return,
            Err(error) => passes.fail(format!(
                "can't tell the other hosts this host's open ports and DNS names: {error}"
            )),
        }
    }
}

/// Applies each change of the view to ports and kernel.
async fn watch_view(daemon: Arc<Daemon>) {
    let publisher = daemon.publisher();
    let mut passes = daemon.core.passes();
    let mut published: Option<Arc<View>> = None;
    let mut services = None;
    let mut kernel_passes = ViewPasses::start(daemon.kernel.clone());

    while let Some(view) = passes.next().await {
        let count = view.services.len();
        let pause = burst_pause(services.replace(count).unwrap_or(count), count);
        let is_published = published
            .as_ref()
            .is_some_and(|before| view.has_same_services(before));
        if !is_published && publisher.update().await.is_ok() {
            published = Some(view.clone());
        }
        kernel_passes.request(view);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

/// Checks the host's name, addresses and resolvers, and occupied ports, all of which may change at
/// any time.
async fn watch_host(
    daemon: Arc<Daemon>,
    config: UpConfig,
    mut own_names: OwnNames,
    changed: Arc<Notify>,
) {
    let mut known_addrs = addresses(&daemon.host);
    let mut known_underlay = underlay(&config, &own_names, &daemon.host);
    let mut known_bridge = None;
    let mut known_hostname = config.hostname.clone();
    let mut ticks = tokio::time::interval(HOST_INTERVAL);

    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = changed.notified() => tokio::time::sleep(SETTLING).await,
            () = own_names.changed() => drop(daemon.own_names.set(own_names.causes())),
        }

        let hostname = machine_name(&kernel_hostname());
        if let Some(name) = hostname
            && name != known_hostname
        {
            known_hostname.clone_from(&name);
            daemon.core.tell(Message::MachineName(name));
        }

        let addrs = addresses(&daemon.host);
        let underlay = underlay(&config, &own_names, &daemon.host);
        if addrs != known_addrs || underlay != known_underlay {
            info!(addresses = ?addrs, "the host's addresses changed");
            known_addrs.clone_from(&addrs);
            known_underlay.clone_from(&underlay);
            daemon
                .kernel
                .change(|inputs| inputs.host_addrs.clone_from(&addrs));
            daemon.core.tell(Message::HostAddrs(addrs, underlay));
            daemon.kernel.trigger();
        }

        let bridge = docker_bridge();
        if bridge != known_bridge {
            known_bridge = bridge;
            daemon.kernel.change(|inputs| inputs.docker_bridge = bridge);
            daemon.kernel.trigger();
        }

        if let Ok(view) = daemon.core.current_view() {
            let upstreams = &daemon.names.upstreams;
            let have_changed = upstreams.set(name_server::resolvers(&view.plan));
            if have_changed {
                daemon
                    .kernel
                    .change(|inputs| inputs.resolvers = upstreams.addrs());
                daemon.kernel.trigger();
            }
        }

        if let Err(error) = daemon.publisher().check_host().await {
            warn!(error = %error.0, "can't update published ports");
        }
    }
}

/// Subscribes to changes of the kernel's state. Without it, changes are found only by regular
/// passes. `has_vxlan`: this host receives VXLAN, which is closed at once if its filter disappears.
/// `host_changed`: notified to check the host's addresses now.
fn watch_kernel(daemon: &Daemon, has_vxlan: bool, host_changed: Arc<Notify>) -> Option<Watch> {
    let weft_netns = daemon.weft_netns.clone();
    let host = daemon.host.clone();
    let core = daemon.core.clone();
    let carrier = daemon.packets.carrier();
    let kernel = daemon.kernel.clone();
    let container_owner = daemon.container_owner.clone();

    let watch = weft_kernel::watch(&daemon.host, &daemon.weft_netns, move |event| {
        match event {
            KernelEvent::EspPort(peer, from) => return core.tell(Message::EspPort(peer, from)),
            KernelEvent::HostAddresses => return host_changed.notify_one(),
            KernelEvent::VethGone(_) => container_owner.on_interface_gone(),
            KernelEvent::Host => {
                if let Some(carrier) = &carrier {
                    carrier.update_routes();
                }
            }
            KernelEvent::HostRules if has_vxlan => vxlan::close_unguarded(&weft_netns, &host),
            _ => {}
        }
        kernel.on_event(&event);
    });

    match watch {
        Ok(watch) => Some(watch),
        Err(error) => {
            warn!(%error, "can't subscribe to the kernel's events; changes are detected only \
                every few seconds");
            None
        }
    }
}
