//! Last phases: sets up interfaces, routes, rules and names, and then opens the control socket.

use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use tokio::sync::mpsc;
use tracing::warn;
use weft_core::node::{Command, Reply};
use weft_docker::DockerState;
use weft_docker::api::DockerApi;
use weft_host::attach::Owner;
use weft_host::config::{UpConfig, settings};
use weft_host::containers::Containers;
use weft_host::containers::names_inside::NamesInside;
use weft_host::core_thread::Clock;
use weft_host::core_thread::{Core, Notice};
use weft_host::multicast::Multicast;
use weft_host::name_server;
use weft_host::packets::Packets;
use weft_host::publish::{PortOptions, PortServer, RuntimePorts};
use weft_host::reconcile::host_facts::addresses;
use weft_host::reconcile::host_record::{self, HostRecord};
use weft_host::reconcile::thread::Kernel;
use weft_host::store::disk::Disk;
use weft_host::system::machine_size;
use weft_host::warning::{DaemonWarning, Reported, name_shared};
use weft_inspect::events::EventLog;
use weft_kubernetes::{Controller, saved};
use weft_life::Attachments;
use weft_model::control::SOCKET;
use weft_model::host::Publishing;
use weft_model::isolation::Isolation;
use weft_model::objects::{EPHEMERAL_LABEL, EndpointKind, Liveness, default_network};
use weft_model::view::{View, node_name};

use super::connected::Network;
use super::joined::{Joined, log_warnings};
use super::prepared::Facts;
use super::{Context, fast_cipher};
use crate::background::Summary;
use crate::lifecycle::backup::Original;
use crate::lifecycle::membership;
use crate::lifecycle::serve::Running;
use crate::lifecycle::state::HOST_STATE;
use crate::lifecycle::stop::{self, Stop, Underway};
use crate::lifecycle::upgraded;
use crate::{Daemon, Setup, api};

/// How long to wait for greetings from peers before existing routes are replaced. The node greets
/// every 200 ms.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Configured {
    disk: Arc<Disk>,
    facts: Facts,
    network: Network,
    /// Control socket of an earlier daemon.
    control: Option<OwnedFd>,
    lan_marker: Option<OwnedFd>,
    core: Core,
    notices: mpsc::UnboundedReceiver<Notice>,
    view: Arc<View>,
    attachments: Attachments,
    docker: Arc<DockerState>,
    kernel: Kernel,
    ports: tokio::sync::Mutex<PortServer>,
    names: name_server::NameServerState,
    names_inside: Arc<NamesInside>,
    name_server: weft_dns::Handle,
    name_sockets: weft_dns::Sockets,
    host_ip: Ipv4Addr,
}

impl Joined {
    pub(super) async fn configure(
        self,
        context: &Context<'_>,
        underway: &mut Underway,
    ) -> Result<Configured> {
        let Self {
            disk,
            mut facts,
            network,
            mut inheritance,
            core,
            notices,
            view,
            attachments,
            docker,
            exceptions,
            restoring,
        } = self;
        let Context {
            config,
            ready,
            host,
        } = context;

        let names = name_server::NameServerState::new(&view.plan);
        let views = name_server::current_view_source(&core, view.clone());
        let names_inside = Arc::new(NamesInside::new(
            views.clone(),
            names.upstreams.clone(),
            names.kernel.clone(),
            names.for_containers(views),
        )?);
        let inside = std::mem::take(&mut inheritance.inside);
        names_inside.resume(inside, &attachments).await;

        let mut given_names = inheritance.name_server();
        let mut name_server = None;
        if !facts.fresh {
            // The name server's addresses and the containers' routes to it still exist, so it can
            // serve before the rest is ready.
            let given = std::mem::take(&mut given_names);
            name_server = name_server::start(&network.weft_netns, &core, &names, given).ok();
            wait_until_greeted(&core).await;
        }

        if let Some(restoring) = restoring {
            restoring.end().await;
        }
        let stored = core.take_first_view().unwrap_or_else(|| view.clone());
        let view = core.view().unwrap_or(view);
        upgraded::save(&config.state_dir, Clock::wall().0 / 1_000_000);
        membership::save(&config.state_dir, &facts.me, &view.cluster);

        ready.progress("setting up routes, rules and names");
        let host_ip = host_address(&core, &view, facts.is_ephemeral).await?;
        let record = host_record(&config.state_dir, &mut facts.lost_files);
        let (kernel, kernel_thread) = Kernel::start(
            network.weft_netns.clone(),
            host.clone(),
            record,
            core.clone(),
            stored,
            config.ports(),
            &config.state_dir,
        )?;
        underway.kernel = Some((kernel.clone(), kernel_thread));
        let isolation = last_isolation(config);
        kernel.change(|inputs| inputs.isolation = isolation);
        let _ = names.kernel.set(kernel.clone());

        // Published ports must be known before the first rules replace the old ones, or clients'
        // addresses would be lost.
        let ports = PortServer::new(
            &view,
            PortOptions::of(config),
            inheritance.placeholders,
            inheritance.relays,
            exceptions.following(kernel.firewall.subscribe()),
        );
        let ports = tokio::sync::Mutex::new(ports);
        let runtime_ports = RuntimePorts::of(&view, &attachments);
        let publishing = PortServer::launch(&ports, &view, &runtime_ports).await;
        first_pass(&kernel, context, publishing, names.upstreams.addrs()).await?;

        let (name_server, name_sockets) = match name_server {
            Some(serving) => serving,
            None => name_server::start(&network.weft_netns, &core, &names, given_names)?,
        };
        Ok(Configured {
            disk,
            facts,
            network,
            control: inheritance.control,
            lan_marker: inheritance.lan_marker,
            core,
            notices,
            view,
            attachments,
            docker,
            kernel,
            ports,
            names,
            names_inside,
            name_server,
            name_sockets,
            host_ip,
        })
    }
}

impl Configured {
    pub(super) async fn serve(
        self,
        context: &Context<'_>,
        underway: &mut Underway,
    ) -> Result<Running> {
        let config = context.config;
        let facts = self.facts;
        let network = self.network;
        let view = self.view;

        let socket = config.run_dir.join(SOCKET);
        let listener = api::listen(&socket, self.control)?;
        let control_acceptor = tokio::net::UnixListener::from_std(listener.try_clone()?)?;
        if !network.replaces {
            underway.socket = Some(socket);
        }

        let packets = Packets::new(network.carrier);
        let containers = Arc::new(Containers::new(self.attachments));
        self.kernel.set_containers(&containers);
        let docker_api = DockerApi::new(self.core.clone(), containers.clone(), &self.names_inside);
        let multicast = Multicast::new(
            self.core.clone(),
            self.kernel.clone(),
            packets.clone(),
            network.weft_netns.clone(),
            containers.clone(),
        );

        let daemon = Arc::new(Daemon {
            externals: Arc::new(weft_host::external::Externals::new(
                self.core.clone(),
                self.kernel.clone(),
                network.weft_netns.clone(),
                facts.wireguard_secret.clone(),
                self.lan_marker,
                config,
            )),
            core: self.core.clone(),
            kernel: self.kernel,
            weft_netns: network.weft_netns,
            host: context.host.clone(),
            packets,
            disk: self.disk,
            counters: Arc::default(),
            entered: Arc::default(),
            docker_api: Arc::new(docker_api),
            container_owner: Arc::new(Owner::new(self.core.now(), view.clone(), &containers)),
            containers,
            multicast: Arc::new(multicast),
            docker: self.docker,
            names: self.names,
            names_inside: self.names_inside,
            ports: Arc::new(self.ports),
            event_log: Arc::new(EventLog::open(self.core.clone(), &config.state_dir)?),
            stop: Stop::default(),
            ended: Arc::default(),
            map_watch: Arc::default(),
            metrics: Reported::default(),
            map_causes: weft_inspect::why::Causes::default(),
            own_names: Reported::default(),
            patience: parking_lot::Mutex::default(),
            confinement: Reported::default(),
            labels: Reported::default(),
            resolved: Reported::default(),
            kubernetes: OnceLock::new(),
            setup: setup(config, &facts, network.vxlan_warning.clone()),
        });
        connect_kubernetes(&daemon, config)?;

        restore_containers(&daemon, &config.run_dir, facts.fresh).await;
        log_warnings(&facts.lost_files);
        daemon.own_names.set(network.own_names.causes());
        let mut warnings: Vec<_> = network.vxlan_warning.into_iter().collect();
        warnings.extend(facts.lost_files);
        warnings.extend(network.own_names.causes());
        let found = daemon.kernel.status().warnings.into_iter();
        warnings.extend(found.map(DaemonWarning::Kernel).chain(name_shared(&view)));

        let summary = Summary {
            name: node_name(&view, &facts.me),
            node: facts.me.short(),
            cluster: view.cluster.to_string(),
            origin: facts.origin,
            host_ip: Some(self.host_ip),
            port: config.port,
            tcp_port: config.options.tcp_port,
            range: view.plan.range,
            range_reason: facts.range_reason,
            dns: view.plan.dns4(),
            netns: facts.netns,
            pid: std::process::id(),
            starting: api::starting(&view, daemon.core.now()),
            warnings: warnings.iter().map(ToString::to_string).collect(),
        };

        Ok(Running {
            daemon,
            notices: self.notices,
            summary,
            control_listener: listener,
            control_acceptor,
            name_server: self.name_server,
            name_sockets: self.name_sockets,
            run_config: config.clone(),
            own_names: network.own_names,
            has_vxlan: network.has_vxlan,
            group_frames: network.group_frames,
        })
    }
}

fn connect_kubernetes(daemon: &Daemon, config: &UpConfig) -> Result<()> {
    if let Some(account) = &config.options.kubernetes {
        let controller = Controller::new(account, &config.state_dir, daemon.attacher())?;
        let _ = daemon.kubernetes.set(Arc::new(controller));
    }
    Ok(())
}

/// Returns the rules for pods that the last daemon had in force.
fn last_isolation(config: &UpConfig) -> Option<Arc<Isolation>> {
    if config.options.kubernetes.is_none() {
        saved::remove(&config.state_dir);
        return None;
    }
    saved::load(&config.state_dir)
}

fn setup(config: &UpConfig, facts: &Facts, vxlan_warning: Option<DaemonWarning>) -> Setup {
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let words: Vec<String> = words.collect();

    Setup {
        started: Instant::now(),
        port: config.port,
        tcp_port: config.options.tcp_port,
        netns: facts.netns.clone(),
        cipher: fast_cipher().name(),
        warnings: vxlan_warning.into_iter().collect(),
        state_dir: config.state_dir.clone(),
        upgraded_at: upgraded::load(&config.state_dir),
        original: Original::read(&config.state_dir),
        requested: config.requested.clone(),
        settings: settings::in_force(config, &settings::variables().unwrap_or_default(), &words),
    }
}

async fn first_pass(
    kernel: &Kernel,
    context: &Context<'_>,
    publishing: Publishing,
    resolvers: Vec<IpAddr>,
) -> Result<()> {
    let Context { config, host, .. } = context;
    kernel.change(|inputs| {
        inputs.publishing = publishing;
        inputs.container_connections =
            machine_size::container_connections(config.container_connections);
        inputs.host_addrs = addresses(host);
        inputs.kube_proxy = config.options.kube_proxy;
        inputs.host_ports.clone_from(&config.allow_host);
        inputs.resolvers = resolvers;
    });
    kernel
        .apply()
        .await
        .map_err(|error| anyhow!("can't set up the kernel: {error}"))
}

/// Brings attachments, names in containers and published ports up to date.
async fn restore_containers(daemon: &Arc<Daemon>, run_dir: &Path, is_fresh: bool) {
    let attacher = daemon.attacher();
    attacher.resume(run_dir, is_fresh).await;
    daemon.names_inside.remove_unclaimed().await;
    tokio::spawn(attacher.apply_all_container_routes());
    if let Err(error) = daemon.publisher().serve().await {
        warn!(error = %error.0, "published ports are not served yet");
    }
}

/// Waits for the peers. Until they are heard, the kernel's existing routes know better how to reach
/// them, and their path MTU.
async fn wait_until_greeted(core: &Core) {
    let mut views = core.watch();
    let greeted = views.wait_for(|view| view.as_deref().is_some_and(has_heard_all));
    let _ = tokio::time::timeout(GREETING_TIMEOUT, greeted).await;
}

fn has_heard_all(view: &View) -> bool {
    view.members
        .iter()
        .all(|member| member.liveness != Liveness::Unheard)
}

/// Returns the host's own address in the cluster: the previous one or a new one.
async fn host_address(core: &Core, view: &View, is_ephemeral: bool) -> Result<Ipv4Addr> {
    let mut endpoints = view.endpoints.iter();
    if let Some(endpoint) = endpoints.find(|e| e.node == view.me && e.is_host()) {
        return Ok(endpoint.ip);
    }

    let command = Command::Attach {
        kind: EndpointKind::Host,
        names: Vec::new(),
        network: default_network(),
        ip: None,
        labels: is_ephemeral
            .then(|| (EPHEMERAL_LABEL.to_owned(), "true".to_owned()))
            .into_iter()
            .collect(),
    };
    match core.command(command).await? {
        Reply::Attached(endpoint) => Ok(endpoint.ip),
        other => bail!("unexpected reply of the core: {other:?}"),
    }
}

/// Loads the host's original settings, which `weft down` restores. A damaged file is added to
/// `lost_files` and recreated.
fn host_record(state_dir: &Path, lost_files: &mut Vec<DaemonWarning>) -> HostRecord {
    let path = state_dir.join(HOST_STATE);
    let (state, lost) = stop::load_host_state(state_dir);
    if let Some(cause) = lost {
        // If this fails, the next start reports the loss again.
        let _ = host_record::write(&path, &state);
        lost_files.push(cause);
    }
    HostRecord { state, file: path }
}
