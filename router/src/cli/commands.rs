//! Dispatches the commands, and implements the short ones.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use weft_client::{Client, routes};
use weft_daemon::background;
use weft_host::config::{FileConfig, Options};
use weft_host::system::lookup;
use weft_host::warning::stack::StackWarning;
use weft_model::control::{PeerRow, Status};
use weft_model::objects::{
    Application, AttachRequest, Attached, CheckRequest, DetachRequest, Detached, EndpointRow,
    ExternalRequest, MulticastSpec, NameRow, NameSpec, NetworkRow, NetworkSpec, NodeRow,
    ServiceRow, ServiceSpec, Which, default_network,
};
use weft_model::{EndpointId, Label, ServiceName, command, refers_to_node};

use super::cluster_args::Switch;
use super::environment::{Environment, need_root};
use super::inspect;
use super::target::{Found, usual_ifnames};
use super::{
    AttachArgs, Cli, Command, DetachArgs, DnsCommand, DoctorArgs, Inner, NetworkCommand,
    NodeCommand, PathArgs, PsArgs, ServiceCommand, backup, bench, drain, events, flows, lifecycle,
    members, mesh, multicast, policy, port, ready, report, service, tap, ui, why,
};
use super::{apply, config, install, run, status};
use crate::{closed_ports, demo, deploy, doctor, remote, show};

pub(crate) fn execute(cli: Cli) -> anyhow::Result<ExitCode> {
    match &cli.command {
        Command::Completions { shell } => {
            let script = install::completions(*shell);
            show::line(String::from_utf8_lossy(&script).trim_end());
            return Ok(ExitCode::SUCCESS);
        }
        Command::Version => {
            show::line(concat!("weft ", env!("CARGO_PKG_VERSION")));
            return Ok(ExitCode::SUCCESS);
        }
        Command::Install(args) => {
            if !args.is_for_a_package() {
                need_root("weft install")?;
            }
            return install::run(args).map(done);
        }
        Command::Deploy(args) => return deploy::run(args, &cli.on),
        Command::Upgrade(args) => {
            if args.on.is_empty() {
                need_root("weft upgrade without --on")?;
            }
            let given = [("WEFT_RUN_DIR", &cli.run_dir), ("WEFT_CONFIG", &cli.config)];
            let variables = given
                .into_iter()
                .filter_map(|(name, path)| Some((name, path.clone()?)));
            return remote::upgrade(args, variables.collect());
        }
        // An invalid configuration is one of its findings.
        Command::Doctor(args) => {
            let requested = Options {
                state_dir: args.state.state_dir.clone(),
                run_dir: cli.run_dir.clone(),
                ..Options::default()
            };
            return examine(cli.config.as_deref(), requested, args);
        }
        Command::Report(args) => {
            return report::report(cli.config.as_deref(), cli.run_dir.clone(), args).map(done);
        }
        _ => {}
    }

    let reads_all = matches!(cli.command, Command::Up(_) | Command::Restart(_));
    let file = match FileConfig::load(cli.config.as_deref()) {
        // The running daemon uses the configuration that it read at its start.
        Err(error) if !reads_all && !is_absent(cli.config.as_deref()) => {
            // `weft config` reports or corrects the mistake itself.
            if !matches!(cli.command, Command::Config(_)) {
                eprintln!("weft: note: {error:#}");
            }
            FileConfig::directories(cli.config.as_deref())
        }
        read => read?,
    };
    let environment = Environment {
        file,
        file_flag: cli.config.map(std::path::absolute).transpose()?,
        run_dir_flag: cli.run_dir,
    };

    match cli.command {
        Command::Up(args) => lifecycle::up(*args, environment),
        Command::Restart(args) => lifecycle::restart(&args, &environment).map(done),
        Command::Config(args) => config::run(&args, &environment).map(done),
        Command::Down(args) => lifecycle::down(&environment, &args).map(done),
        Command::Reset(args) => lifecycle::reset(&environment, &args).map(done),
        Command::Backup(args) => backup::backup(&args, &environment.client()?).map(done),
        Command::Restore(args) => {
            need_root("weft restore")?;
            backup::restore(&args, &environment).map(done)
        }
        Command::Ready(args) => Ok(ready::ready(&args, &environment.client()?)),
        Command::Run(args) => {
            need_root("weft run")?;
            run::run(&args, &environment.client()?, &environment.run_dir()?)
        }
        Command::Exec(args) => {
            need_root("weft exec")?;
            run::exec(&args.command, &environment.client()?)
        }
        Command::Demo(args) => {
            need_root("weft demo")?;
            let options = demo::DemoOptions {
                keep: args.keep,
                json: args.json.json,
            };
            demo::run(&options).map(done)
        }
        Command::Compose(args) => deploy::compose(&args, &environment.client()?),
        Command::Why(args) => why::why(args, &environment.client()?),
        Command::Ui(args) => ui::ui(&args, environment.client()?),
        Command::Bench(args) => bench::bench(args, &environment.client()?),
        other => ask(other, &environment.client()?).map(done),
    }
}

/// Whether `--config` names a file that does not exist, which is an error for all commands.
fn is_absent(config: Option<&Path>) -> bool {
    config.is_some_and(|file| !file.exists())
}

/// Runs an internal command. None of these reads the configuration file.
pub(crate) fn execute_inner(command: &Inner) -> anyhow::Result<ExitCode> {
    match command {
        Inner::Background => run_daemon(),
        Inner::DeployReceiver => {
            let environment = Environment {
                file: FileConfig::directories(None),
                file_flag: None,
                run_dir_flag: None,
            };
            deploy::receive(&environment.client()?).map(done)
        }
        Inner::RunInside(args) => run::inside(args),
        Inner::DemoPart(part) => demo::run_part(part).map(done),
        Inner::DockerDoor => weft_docker::serve().map(done),
        Inner::DockerForget => install::forget_networks().map(done),
        Inner::KubernetesNode(args) => weft_daemonset::run(args),
        Inner::CniPlugin => Ok(weft_cni::main()),
        Inner::PodmanDriver { words } => Ok(weft_cni::netavark::main(words.iter().cloned())),
    }
}

/// Commands that only query the daemon.
fn ask(command: Command, client: &Client) -> anyhow::Result<()> {
    match command {
        Command::Token(args) => members::invite(&args, client),
        Command::Status(args) => status::status(&args, client),
        Command::Peers(args) => {
            let rows: Vec<PeerRow> = client.get(&routes::PEERS)?;
            show::data(args.json.json, &rows, |rows| show::peers(rows, args.wide));
            Ok(())
        }
        Command::Path(args) => path(&args, client),
        Command::Events(args) => events::events(&args, client),
        Command::Tap(args) => tap::tap(&args, client),
        Command::Flows(args) => flows::flows(&args, client),
        Command::Top(args) => flows::top(&args, client),
        Command::Ps(args) => ps(&args, client),
        Command::Attach(args) => attach(&args, client),
        Command::Detach(args) => detach(&args, client),
        Command::Service(command) => service_command(command, client),
        Command::Network(command) => network(command, client),
        Command::Multicast(command) => multicast::run(command, client),
        Command::Port(command) => port::run(command, client),
        Command::Policy(command) => policy::run(command, client),
        Command::Export => apply::export(client),
        Command::Apply(args) => apply::apply(&args, client),
        Command::Dns(command) => dns(command, client),
        Command::Node(NodeCommand::Ls(json)) => {
            let rows: Vec<NodeRow> = client.get(&routes::NODES)?;
            show::data(json.json, &rows, |rows| show::nodes(rows));
            Ok(())
        }
        Command::Node(NodeCommand::Drain(args)) => drain::node(args, client),
        Command::Node(NodeCommand::Rm(args)) => members::remove_node(&args, client),
        Command::Node(NodeCommand::LeaveBehind(args)) => members::leave_behind(&args, client),
        Command::Node(NodeCommand::Rekey(args)) => members::rekey(&args, client),
        Command::Stop(args) => drain::stop(args, client),
        _ => bail!("this command does not speak to the daemon"),
    }
}

fn done(_: ()) -> ExitCode {
    ExitCode::SUCCESS
}

fn run_daemon() -> anyhow::Result<ExitCode> {
    if background::become_daemon(weft_daemon::run)? {
        Ok(ExitCode::SUCCESS)
    } else {
        Ok(ExitCode::FAILURE)
    }
}

fn examine(
    config: Option<&Path>,
    requested: Options,
    args: &DoctorArgs,
) -> anyhow::Result<ExitCode> {
    need_root("weft doctor")?;
    let is_well = if args.cluster {
        let environment = Environment {
            file: FileConfig::directories(config),
            file_flag: None,
            run_dir_flag: requested.run_dir.clone(),
        };
        let examine = || doctor::examine(config, requested);
        status::diagnose_cluster(examine, &environment.client()?, args.json.json)
    } else {
        let diagnosis = doctor::examine(config, requested);
        show::data(args.json.json, &diagnosis, doctor::words);
        diagnosis.well
    };

    Ok(if is_well {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn path(args: &PathArgs, client: &Client) -> anyhow::Result<()> {
    let Some(peer) = &args.peer else {
        return mesh::mesh(args.json, client);
    };

    let rows: Vec<PeerRow> = client.get(&routes::PEERS)?;
    let row = rows
        .iter()
        .find(|row| refers_to_node(peer, &row.name, &row.node));
    let row = row.with_context(|| format!("there is no other node {peer}; see: weft peers"))?;
    show::data(args.json.json, row, show::paths);
    Ok(())
}

fn ps(args: &PsArgs, client: &Client) -> anyhow::Result<()> {
    let mut rows: Vec<EndpointRow> = client.get(&routes::ENDPOINTS)?;
    rows.retain(|row| row.local || !args.local);
    show::data(args.json.json, &rows, |rows| show::endpoints(rows));
    Ok(())
}

fn attach(args: &AttachArgs, client: &Client) -> anyhow::Result<()> {
    if args.external.is_given() {
        let labels = service::labels(&args.endpoint)?;
        let request_for = |target| ExternalRequest {
            target,
            names: args.endpoint.names.clone(),
            network: args.endpoint.network.clone(),
            ip: args.endpoint.ip,
            labels,
            ipv4_only: args.external.no_ipv6,
        };
        return super::external::attach(&args.external, request_for, args.json.json, client);
    }

    let found = args.target.find()?.context(
        "specify what to attach: --netns, --pid, --container, --outside, --lan or --wireguard",
    )?;
    let target = found.target()?;
    let ifname = args.ifname.clone().unwrap_or_else(|| found.free_ifname());
    let mut names = args.endpoint.names.clone();
    if names.is_empty() {
        names.extend(found.name.clone());
    }
    let (engine, container_id) = found.container.clone().unzip();
    let request = AttachRequest {
        target,
        names,
        network: args.endpoint.network.clone(),
        ip: args.endpoint.ip,
        ifname,
        labels: service::labels(&args.endpoint)?,
        container_id,
        own_name_servers: true,
        engine,
    };

    let existing = match args.ifname {
        None => attached_before(&found, &request, client)?,
        Some(_) => None,
    };
    let attached = match existing {
        Some(existing) => existing,
        None => client.post(&routes::ATTACH, &request)?,
    };
    show::data(args.json.json, &attached, show::attached);
    Ok(())
}

/// Returns an existing interface in the same network, so that a repeated `weft attach` changes
/// nothing.
fn attached_before(
    found: &Found,
    wanted: &AttachRequest,
    client: &Client,
) -> anyhow::Result<Option<Attached>> {
    let network = wanted.network.clone().unwrap_or_else(default_network);
    let taken = usual_ifnames().take_while(|name| *name != wanted.ifname);
    let mut which = taken.flat_map(|name| found.which(&name));
    let existing = which.find_map(|which| {
        let checked = client.post(&routes::CHECK, &CheckRequest { which });
        checked.ok().filter(|attached| attached.network == network)
    });
    let Some(existing) = existing else {
        return Ok(None);
    };

    let rows: Vec<EndpointRow> = client.get(&routes::ENDPOINTS)?;
    let row = rows.iter().find(|row| row.id == existing.id);
    let has_labels = wanted
        .labels
        .iter()
        .all(|(key, value)| row.is_some_and(|row| row.labels.get(key) == Some(value)));
    let is_same = wanted
        .names
        .iter()
        .all(|name| existing.names.contains(name))
        && wanted.ip.is_none_or(|ip| ip == existing.ip)
        && has_labels;
    if !is_same {
        bail!(
            "it is already in network {network} with other names, labels, ports or address; to \
             change them, first run: {}; to attach a second interface, add: --ifname {}",
            command!("weft detach {}", existing.id),
            wanted.ifname
        );
    }
    Ok(Some(existing))
}

/// Finds an endpoint of this host by its id or name.
fn own_endpoint(name: &Label, client: &Client) -> anyhow::Result<EndpointId> {
    if let Ok(id) = name.as_str().parse() {
        return Ok(id);
    }

    let rows: Vec<EndpointRow> = client.get(&routes::ENDPOINTS)?;
    let (own, others): (Vec<_>, Vec<_>) = rows
        .iter()
        .filter(|row| row.names.contains(name))
        .partition(|row| row.local);
    match (&own[..], others.first()) {
        ([one], _) => Ok(one.id),
        ([], Some(other)) if other.device.is_some() => bail!(
            "{name} is not attached on this host; run on {}: {}; if the device is lost, run here: \
             {}",
            other.node,
            command!("weft detach {}", name),
            command!("weft detach --revoke {}", name)
        ),
        ([], Some(other)) => bail!(
            "{name} is not attached on this host; run on {}: {}",
            other.node,
            command!("weft detach {}", name)
        ),
        ([], None) => bail!("no endpoint has the name or id {name}; see: weft ps"),
        (several, _) => bail!(
            "{} endpoints of this host are called {name}; use an id from: weft ps --local",
            several.len()
        ),
    }
}

fn detach(args: &DetachArgs, client: &Client) -> anyhow::Result<()> {
    if let Some(device) = &args.id
        && args.revoke
    {
        return super::external::revoke(device, args.json.json, client);
    }

    let interfaces: Vec<Vec<Which>> = match (&args.id, args.target.find()?) {
        (Some(id), _) => vec![vec![Which::Id(own_endpoint(id, client)?)]],
        (None, Some(found)) => {
            let named = args.ifname.clone().map(|name| vec![name]);
            let names = named.unwrap_or_else(|| usual_ifnames().collect());
            names.iter().map(|name| found.which(name)).collect()
        }
        (None, None) => bail!(
            "specify what to detach: an endpoint's id or name from `weft ps`, or --netns, --pid \
             or --container"
        ),
    };

    let mut detached = Detached::default();
    // Only the first interface that weft attached is removed.
    for references in interfaces {
        for which in references {
            let gone: Detached = client.post(&routes::DETACH, &DetachRequest { which })?;
            detached.ids.extend(gone.ids);
            detached.warnings.extend(gone.warnings);
        }
        if !detached.ids.is_empty() {
            break;
        }
    }

    show::data(args.json.json, &detached, |detached| {
        if detached.ids.is_empty() {
            return "nothing was attached there".to_owned();
        }
        let lines = detached.ids.iter().map(|id| format!("detached {id}\n"));
        lines.collect()
    });
    for warning in &detached.warnings {
        eprintln!("warning: {warning}");
    }
    Ok(())
}

fn service_command(command: ServiceCommand, client: &Client) -> anyhow::Result<()> {
    match command {
        ServiceCommand::Create(args) => {
            let spec = service::created(&args)?;
            let row: ServiceRow = client.post(&routes::CREATE_SERVICE, &spec)?;
            show::data(args.json.json, &row, show::service);
            print_notes(&row.spec, client);
            service::warn_of_missing_versions(&row, client);
        }
        ServiceCommand::Ls(json) => {
            let rows: Vec<ServiceRow> = client.get(&routes::SERVICES)?;
            show::data(json.json, &rows, |rows| show::services(rows));
        }
        ServiceCommand::Inspect { name, json } => inspect::service(&name, json.json, client)?,
        ServiceCommand::Update(args) => {
            let present = find_service(client, &args.name)?;
            let next = service::updated(present.spec.clone(), &args)?;
            let row: ServiceRow = client.put(&routes::update_service(&args.name), &next)?;
            show::data(args.json.json, &row, show::service);
            print_notes(&row.spec, client);
            service::warn_of_missing_versions(&row, client);
            service::note_project_scheduling(&row.spec);
            service::note_closed_ports(&present.spec, &args);
        }
        ServiceCommand::Drain(args) => drain::service(args, client)?,
        ServiceCommand::Rm { name } => client.delete(&routes::remove_service(&name))?,
    }
    Ok(())
}

fn print_notes(service: &ServiceSpec, client: &Client) {
    let mut addresses: BTreeSet<_> = service
        .published()
        .filter_map(|(published, _)| published.addr)
        .collect();
    addresses.retain(|address| !weft_host::publish::is_here(*address));
    if !addresses.is_empty()
        && let Ok(nodes) = client.get(&routes::NODES)
    {
        addresses.retain(|address| !nodes.iter().any(|node| node.host_addrs.contains(address)));
        for address in addresses {
            let service = service.name.clone();
            eprintln!(
                "weft: warning: {}",
                StackWarning::AddressUnheld { service, address }
            );
        }
    }

    service::note_shared_names(client, |name| name == service.name.as_str());
    let application = Application::Service(service.name.clone());
    let ports = service.published().map(|(place, _)| place);
    for note in closed_ports::notes(client, &application, ports, false) {
        eprintln!("weft: note: {note}");
    }
}

fn find_service(client: &Client, name: &ServiceName) -> anyhow::Result<ServiceRow> {
    let rows: Vec<ServiceRow> = client.get(&routes::services_called(name))?;
    rows.into_iter()
        .find(|row| row.spec.name == *name)
        .with_context(|| format!("there is no service {name}; see: weft service ls"))
}

fn network(command: NetworkCommand, client: &Client) -> anyhow::Result<()> {
    match command {
        NetworkCommand::Create(args) => {
            let (name, spelling) = args.name;
            let spec = NetworkSpec {
                docker_name: spelling.apply(&name),
                name,
                prefix_len: args.size,
                subnet: args.subnet,
                internal: args.internal,
                multicast: args.no_multicast.then_some(false),
            };
            // Takes longer if other nodes have to release address space.
            let row: NetworkRow = client.post(&routes::CREATE_NETWORK, &spec)?;
            show::data(args.json.json, &row, show::network);
        }
        NetworkCommand::Ls(json) => {
            let rows: Vec<NetworkRow> = client.get(&routes::NETWORKS)?;
            show::data(json.json, &rows, |rows| show::networks(rows));
        }
        NetworkCommand::Set(args) => {
            let spec = MulticastSpec {
                network: args.name,
                multicast: args.multicast == Switch::On,
            };
            let set: MulticastSpec = client.post(&routes::SET_MULTICAST, &spec)?;
            show::data(args.json.json, &set, |set| {
                let state = if set.multicast { "on" } else { "off" };
                format!("multicast is {state} in network {}", set.network)
            });
        }
        NetworkCommand::Rm { name } => client.delete(&routes::remove_network(&name))?,
    }
    Ok(())
}

fn dns(command: DnsCommand, client: &Client) -> anyhow::Result<()> {
    match command {
        DnsCommand::Add { name, ip, json } => {
            let row: NameRow = client.post(&routes::ADD_NAME, &NameSpec { name, ip })?;
            show::data(json.json, &row, show::name);
        }
        DnsCommand::Ls(json) => {
            let rows: Vec<NameRow> = client.get(&routes::NAMES)?;
            show::data(json.json, &rows, |rows| show::names(rows));
        }
        DnsCommand::Rm { name, ip: None } => client.delete(&routes::remove_name(&name))?,
        DnsCommand::Rm { name, ip: Some(ip) } => {
            client.delete(&routes::remove_address(&name, ip))?;
        }
        DnsCommand::Lookup { name, json } => {
            let status: Status = client.get(&routes::STATUS)?;
            let found = lookup::ask(status.dns.into(), &name);
            let found = found.map_err(|error| match error.is::<lookup::NoReply>() {
                true => anyhow::anyhow!("{error}; see: weft status"),
                false => error,
            });
            let found = found?.with_context(|| {
                format!("weft's name server does not know {name}; see: weft ps, weft dns ls")
            })?;
            show::data(json.json, &found, show::looked_up);
        }
    }
    Ok(())
}
