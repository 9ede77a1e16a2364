//! `weft up`, `restart`, `down` and `reset`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use weft_client::{Client, ClientError, Empty, routes};
use weft_core::token;
use weft_daemon::background::{self, Origin, Ready, Summary};
use weft_daemon::{logfile, service};
use weft_host::config::{self, FileConfig, Options, Token, UpConfig, kernel_hostname};
use weft_inspect::hosts::{HostState, HostStatus};
use weft_model::control::{FindRequest, Status, Via, Warning};
use weft_model::objects::{EndpointKind, EndpointRow, NodeRow};
use weft_model::{Proto, command, succession};

use super::environment::{Environment, need_root};
use super::{DownArgs, RestartArgs, UpArgs, hidden_token, next_start, option_notes};
use crate::consent::confirm;
use crate::{doctor, remote, show};

/// How long to wait for the daemon's process to exit after it confirmed `weft down`.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often `weft reset` asks the other hosts, for up to 3 s each time, until one answers.
const STATUS_ATTEMPTS: usize = 3;

pub(super) fn up(args: UpArgs, environment: Environment) -> anyhow::Result<ExitCode> {
    let json = args.json.json;
    if args.on.is_empty()
        && let Some(invitation) = &args.join
    {
        hidden_token::hide(invitation);
    }
    let options = Options {
        file: environment.file_flag,
        run_dir: environment.run_dir_flag,
        join: args.join,
        via: args.via,
        ..args.options
    };
    if !args.on.is_empty() {
        return up_on_hosts(args.on, options, args.program, json);
    }

    let by_service = options.foreground && service::is_above();
    let mut config = options
        .clone()
        .check(environment.file.clone(), &kernel_hostname())?;
    let options = Options {
        // Standard input can be read only once.
        join: config.join.as_ref().map(|token| token.expose().to_owned()),
        ..options
    };

    need_root("weft up")?;
    if by_service {
        // The administrator may have started the service directly, after a `weft down`.
        if let Err(error) = service::leave_down() {
            eprintln!("weft: note: weft won't start after a reboot: {error:#}");
        }
    }

    let stored = if by_service {
        Some(service::stored_flags(&config.state_dir))
    } else {
        weft_daemon::restored_options(&config.state_dir)
    };
    if let Some(stored) = stored {
        let all = options.clone().over(&stored);
        let file = match &all.file {
            Some(path) => FileConfig::load(Some(path))?,
            None => environment.file,
        };
        config = all.check(file, &kernel_hostname())?;
    }

    let client = Client::new(&config.run_dir);
    if let Some(status) = daemon_status(&client)? {
        if let Some(removal) = status.exclusion()
            && !config.options.foreground
        {
            bail!("{}", removal.text);
        }
        if let Some(token) = &config.join
            && is_for_another_cluster(&client, token, &config.via, &status)?
        {
            move_to_other_cluster(options, &status, &client, json)?;
            return Ok(ExitCode::SUCCESS);
        }
        if args.take_over || (by_service && !is_in_foreground(&client)?) {
            check_succession(&status)?;
            config.take_over = true;
            return run_in_foreground(config, json);
        }
        change_flags(options, status, &client, json)?;
        return Ok(ExitCode::SUCCESS);
    }

    if config.options.foreground {
        return run_in_foreground(config, json);
    }
    let before = service::last_flags(&config.state_dir).without(&options.unset);
    let given = config.requested.clone();
    let kept = Options {
        join: options.join,
        via: options.via,
        rebind: options.rebind,
        ..given.clone()
    }
    .over(&before.restrictions());
    let (kept_flags, _) = kept.lost_in(&given);
    if !kept_flags.is_empty() {
        let file = FileConfig::load(kept.file.as_deref())?;
        config = kept.check(file, &kernel_hostname())?;
    }

    start_daemon(&config, &client, json)?;
    option_notes::kept(&kept_flags);
    option_notes::dropped(&before, &client);
    option_notes::unapplied(&client);
    Ok(ExitCode::SUCCESS)
}

/// `weft up` while a daemon runs.
fn change_flags(given: Options, status: Status, client: &Client, json: bool) -> anyhow::Result<()> {
    let before = client.get(&routes::GIVEN_OPTIONS)?.without(&given.unset);
    match with_new_flags(given, &status, client)? {
        Some(config) => {
            check_restart(&config, &status)?;
            confirm_ports(client, &config)?;
            show::up(&replace_daemon(client, config, &status)?, json);
        }
        None => show::data(json, &already_up(status), |summary| {
            format!(
                "weft is already up on this host: {} in cluster {}; see: weft status, or weft \
                 restart",
                summary.name, summary.cluster
            )
        }),
    }

    option_notes::dropped(&before, client);
    option_notes::unapplied(client);
    Ok(())
}

fn up_on_hosts(
    on: Vec<String>,
    mut flags: Options,
    program: Option<PathBuf>,
    json: bool,
) -> anyhow::Result<ExitCode> {
    if flags.file.is_some() {
        bail!(
            "--config can't be used with --on: copy the file to /etc/weft/weft.toml on each host"
        );
    }
    if flags.name.is_some() && on.len() > 1 {
        bail!("--name can't be used with several hosts; without it, each uses its own host name");
    }

    // Invalid flags are reported before any host is contacted.
    let via = std::mem::take(&mut flags.via);
    let checked = flags
        .clone()
        .check(FileConfig::default(), &kernel_hostname())?;
    config::via::of_members(&via, checked.port)?;
    remote::up(&remote::UpRequest {
        on,
        flags,
        via,
        advertised: checked.advertise,
        token: checked.join,
        program,
        json,
    })
}

fn run_in_foreground(config: UpConfig, json: bool) -> anyhow::Result<ExitCode> {
    service::unblock_signals()?;
    background::prepare_run_dir(&config.run_dir)?;
    logfile::init(None, &config.log, config.options.log_json)?;

    let ready = match json {
        true => Ready::terminal(|summary| show::up(summary, true)),
        false => Ready::terminal(|summary| show::up(summary, false)),
    };
    weft_daemon::run(config, ready)?;
    Ok(ExitCode::SUCCESS)
}

fn is_in_foreground(client: &Client) -> anyhow::Result<bool> {
    Ok(client.get(&routes::GIVEN_OPTIONS)?.foreground)
}

/// Has the running daemon look for the other members at the addresses in this invitation:
/// provisioning tools join on every run, and the members may have new addresses. Returns whether
/// the invitation is for another cluster, which this host can join.
fn is_for_another_cluster(
    client: &Client,
    token: &Token,
    via: &[Via],
    status: &Status,
) -> anyhow::Result<bool> {
    let cluster = token::Token::parse(token.expose())?.body().cluster;
    let is_other = cluster.to_string() != status.cluster;

    let request = FindRequest {
        token: token.expose().to_owned(),
        via: via.to_vec(),
    };
    let found = client.post(&routes::FIND_NODES, &request);
    match found {
        Ok(_) => {
            if !is_other && status.nodes_alive < status.nodes {
                eprintln!(
                    "looking for the other members at the invitation's addresses; see: weft peers"
                );
            }
            Ok(is_other)
        }
        Err(ClientError::Remote(error)) if is_other => Err(weft_daemon::other_cluster(
            &status.cluster,
            &cluster,
            &error.error,
        )),
        Err(error) => Err(client.with_remedy(error)),
    }
}

/// Moves this host with its containers to another cluster. If that fails, it returns to its own.
fn move_to_other_cluster(
    options: Options,
    status: &Status,
    client: &Client,
    json: bool,
) -> anyhow::Result<()> {
    let current: Options = client.get(&routes::GIVEN_OPTIONS)?;
    if current.foreground && !service::runs(status.pid) {
        bail!(
            "weft runs in the foreground on this host, under a service manager or in a terminal: \
             stop it there, then start it with --join and the token"
        );
    }

    let wanted = Options {
        foreground: false,
        ..options.over(&current)
    };
    let file = FileConfig::load(wanted.file.as_deref())?;
    let config = wanted.check(file, &kernel_hostname())?;

    // A handover would keep the addresses of the old cluster. The kernel keeps the containers'
    // connections.
    let daemon = Pid::from_raw(i32::try_from(status.pid)?);
    nix::sys::signal::kill(daemon, Signal::SIGTERM).context("can't stop the running daemon")?;
    wait_for_end(status.pid)?;

    start_daemon(&config, client, json).or_else(|error| {
        let own = UpConfig {
            join: None,
            ..config.clone()
        };
        start_daemon(&own, client, json)?;
        bail!("{error:#}; this host remains in its own cluster")
    })
}

/// Starts a daemon in the background, or through this host's service manager.
fn start_daemon(config: &UpConfig, client: &Client, json: bool) -> anyhow::Result<()> {
    let mut summary = service::start_in_background(config)?;
    if service::is_for(config) {
        // The daemon keeps running even if it can't be handed to the service manager.
        match service::start(config) {
            Ok(()) => summary.pid = client.get(&routes::STATUS)?.pid,
            Err(error) => eprintln!("weft: note: weft won't start after a reboot: {error:#}"),
        }
    }
    show::up(&summary, json);
    Ok(())
}

/// Applies the flags to the running daemon's configuration. Returns `None` if that changes nothing.
/// Other options are kept.
fn with_new_flags(
    given: Options,
    status: &Status,
    client: &Client,
) -> anyhow::Result<Option<UpConfig>> {
    if let Some(range) = given.range.filter(|range| *range != status.range) {
        bail!(
            "the cluster's range is {}, not {range}, and can't be changed later: omit --range",
            status.range
        );
    }

    let given = Options {
        range: None,
        name: given.name.filter(|name| *name != status.name),
        // --foreground is meant for a service manager, which can't adopt a running daemon.
        foreground: false,
        ..given
    };
    let current: Options = client.get(&routes::GIVEN_OPTIONS)?;
    let is_in_foreground = current.foreground;
    let wanted = given.over(&current);
    let file = FileConfig::load(wanted.file.as_deref())?;
    let now = current.check(file.clone(), &kernel_hostname())?;
    let wanted = wanted.check(file, &kernel_hostname())?;

    if wanted.state_dir != now.state_dir {
        bail!(
            "weft runs with the state directory {}; to use another one, first run: weft down",
            now.state_dir.display()
        );
    }
    if wanted.is_like(&now) {
        return Ok(None);
    }
    if is_in_foreground && !service::runs(status.pid) {
        bail!(
            "weft runs in the foreground on this host, under a service manager or in a terminal, \
             so flags can't be changed from here: set them there or in /etc/weft/weft.toml, and \
             restart it there"
        );
    }
    Ok(Some(wanted))
}

/// Replaces the running daemon by a new one without breaking connections.
pub(super) fn restart(args: &RestartArgs, environment: &Environment) -> anyhow::Result<()> {
    need_root("weft restart")?;
    let client = environment.client()?;
    let mut current: Options = client.get(&routes::GIVEN_OPTIONS)?;
    current.run_dir = Some(environment.run_dir()?);
    let file = FileConfig::load(environment.file_flag.as_deref().or(current.file.as_deref()))?;

    let summary = if current.foreground {
        let status = client.get(&routes::STATUS)?;
        check_replaceable(&current, &status)?;
        let next = next_start::flags(&client, &current, &status)?;
        let next = next.check(file, &kernel_hostname())?;
        check_restart(&next, &status)?;
        confirm_ports(&client, &next)?;
        service::restart(None)?;
        already_up(client.get(&routes::STATUS)?)
    } else {
        let next = current.check(file, &kernel_hostname())?;
        confirm_ports(&client, &next)?;
        hand_over(&client, next)?
    };
    show::up(&summary, args.json.json);
    option_notes::unapplied(&client);
    Ok(())
}

/// Fails if this program would be cut off from members that the running daemon works with.
fn check_succession(status: &Status) -> anyhow::Result<()> {
    match succession::obstacle(&status.version, &status.held_back_by) {
        Some(why) => bail!("the running daemon continues, because {why}"),
        None => Ok(()),
    }
}

/// Fails if only the program or user that started the daemon can restart it.
pub(super) fn check_replaceable(current: &Options, status: &Status) -> anyhow::Result<()> {
    if current.foreground && !service::runs(status.pid) {
        bail!(
            "weft runs in the foreground on this host, under a service manager or in a terminal: \
             restart it there"
        );
    }
    Ok(())
}

/// Fails if a service manager would stop the running daemon, and the next one could not start. A
/// handover needs no check, because the running daemon continues if it fails.
pub(super) fn check_restart(next: &UpConfig, status: &Status) -> anyhow::Result<()> {
    logfile::parse_filter(&next.log)?;
    if !next.options.foreground {
        return Ok(());
    }

    check_succession(status)?;
    for warning in &status.warning_details {
        match warning.code.as_str() {
            // The daemon could neither end nor start.
            "disk-stalled" => bail!("{}; the running daemon continues", warning.text),
            // Only the running daemon still has the host's key and data.
            "state-deleted" => bail!("the running daemon continues: {}", warning.text),
            _ => {}
        }
    }

    let mut ports = next.ports();
    ports.retain(|&(proto, port)| match proto {
        Proto::Udp => port != status.port,
        Proto::Tcp => Some(port) != status.tcp_port,
    });
    if let Some(taken) = doctor::taken_ports(ports).first() {
        bail!("{}; the running daemon continues", taken.text);
    }
    Ok(())
}

/// Warns if the next daemon takes a published port for its tunnels, and asks in a terminal.
pub(super) fn confirm_ports(client: &Client, next: &UpConfig) -> anyhow::Result<()> {
    // A restart must work also if the daemon is too damaged to answer.
    let Ok(published) = client.get(&routes::LOCAL_PORTS) else {
        return Ok(());
    };

    for (proto, port) in next.ports() {
        let mut open = published.ports.iter().filter(|row| !row.open_on.is_empty());
        if let Some(row) = open.find(|row| row.publication.ports.has(proto, port)) {
            eprintln!(
                "weft: warning: {port}/{proto} is published for {}, and this host can't serve it if the \
                 tunnels use that port",
                row.publication.leads_to
            );
            confirm("Continue?", false)?;
        }
    }
    Ok(())
}

/// Replaces the running daemon by one with other options, and keeps them for the next boot.
pub(super) fn replace_daemon(
    client: &Client,
    config: UpConfig,
    status: &Status,
) -> anyhow::Result<Summary> {
    if !service::runs(status.pid) {
        return hand_over(client, config);
    }
    service::restart(Some(&config))?;
    Ok(already_up(client.get(&routes::STATUS)?))
}

fn hand_over(client: &Client, mut config: UpConfig) -> anyhow::Result<Summary> {
    // A restart must work also if the daemon is too damaged to answer.
    if let Ok(status) = client.get(&routes::STATUS) {
        check_succession(&status)?;
    }

    config.take_over = true;
    match service::start_in_background(&config) {
        Ok(summary) => Ok(summary),
        Err(error) => {
            let now = match daemon_status(client) {
                Ok(Some(old)) => format!("the running daemon continues (pid {})", old.pid),
                _ => "weft is no longer running; start it with: weft up".to_owned(),
            };
            bail!("{error:#}; {now}")
        }
    }
}

fn already_up(status: Status) -> Summary {
    Summary {
        name: status.name,
        node: status.node,
        cluster: status.cluster,
        origin: Origin::Returned,
        host_ip: status.host_ip,
        port: status.port,
        tcp_port: status.tcp_port,
        range: status.range,
        range_reason: None,
        dns: status.dns,
        netns: status.netns,
        pid: status.pid,
        starting: status.starting,
        warnings: status.warnings,
    }
}

/// Returns the daemon's status, or `None` if no daemon runs. A daemon that was just killed may
/// still accept a connection and then break it, so a broken connection is retried until none is
/// accepted.
pub(super) fn daemon_status(client: &Client) -> anyhow::Result<Option<Status>> {
    let begun = Instant::now();
    loop {
        match client.get(&routes::STATUS) {
            Ok(status) => return Ok(Some(status)),
            Err(error) if error.is_not_running() => return Ok(None),
            Err(ClientError::Lost { .. }) if begun.elapsed() < EXIT_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(10));
            }
            Err(error) => return Err(error.into()),
        }
    }
}

pub(super) fn down(environment: &Environment, args: &DownArgs) -> anyhow::Result<()> {
    need_root("weft down")?;
    let state_dir = environment.state_dir(&args.state)?;
    let run_dir = environment.run_dir()?;
    let client = Client::new(&run_dir);
    if is_ephemeral(&client) {
        return reset(environment, args);
    }

    let mut running = own_containers(&client);
    running.retain(|row| !row.stopped);
    confirm_disconnect(&running, "until weft is up again", args.yes)?;
    let flags = take_down(&client, &state_dir, &run_dir, ", its state is kept")?;
    service::stay_down(&run_dir, &state_dir)?;
    if !flags.is_empty() {
        show::line(&format!(
            "to start it again with the same flags: weft up {}",
            flags.join(" ")
        ));
    }
    Ok(())
}

/// Whether this host was invited as an ephemeral one, which leaves the cluster when it stops.
fn is_ephemeral(client: &Client) -> bool {
    let nodes: Vec<NodeRow> = client.get(&routes::NODES).unwrap_or_default();
    nodes.iter().any(|node| node.me && node.ephemeral)
}

fn own_containers(client: &Client) -> Vec<EndpointRow> {
    // Without a daemon, the list is unknown.
    let mut rows: Vec<EndpointRow> = client.get(&routes::ENDPOINTS).unwrap_or_default();
    rows.retain(|row| row.local && row.kind == EndpointKind::Container);
    rows
}

/// Lists the containers that lose their network, and asks for confirmation at a terminal. Programs
/// are not asked.
fn confirm_disconnect(rows: &[EndpointRow], until: &str, yes: bool) -> anyhow::Result<()> {
    if rows.is_empty() {
        return Ok(());
    }

    eprintln!("These containers on this host lose their network {until}:");
    for row in rows {
        eprintln!("  {}", show::attachment(row));
    }
    confirm("Continue?", yes)
}

/// Stops the daemon and returns its flags, unless it ran in the foreground, where a service manager
/// has them. `remark` ends the message.
fn take_down(
    client: &Client,
    state_dir: &Path,
    run_dir: &Path,
    remark: &str,
) -> anyhow::Result<Vec<String>> {
    let Some(status) = daemon_status(client)? else {
        let leftovers = weft_daemon::remove_leftovers(state_dir, run_dir)?;
        if let Some(assumed) = leftovers.assumed {
            eprintln!("weft: note: {assumed}");
        }
        show::line(if leftovers.found {
            "weft was not running; removed what an earlier run left in the kernel"
        } else {
            "weft is not running, and there is nothing to remove"
        });
        return Ok(Vec::new());
    };

    let current: Option<Options> = client.get(&routes::GIVEN_OPTIONS).ok();
    match client.post(&routes::DOWN, &Empty {}) {
        Ok(_) => wait_for_end(status.pid)?,
        // The daemon exited or was killed during the request, perhaps before it removed everything.
        Err(ClientError::Lost { .. }) => {
            wait_for_end(status.pid)?;
            weft_daemon::remove_leftovers(state_dir, run_dir)?;
        }
        Err(error) => return Err(error.into()),
    }

    show::line(&format!(
        "weft is down; its interfaces, routes and rules are removed{remark}"
    ));
    let current = current.filter(|current| !current.foreground);
    Ok(current.map(|current| current.flags()).unwrap_or_default())
}

/// Waits until the process is gone. Until then it holds locks that would make the next `weft up`
/// fail.
fn wait_for_end(pid: u32) -> anyhow::Result<()> {
    let begun = Instant::now();
    while is_alive(pid) {
        if begun.elapsed() > EXIT_TIMEOUT {
            bail!(
                "the daemon (pid {pid}) removed everything but does not exit; end it with: {}",
                command!("kill {}", pid)
            );
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// Whether the process runs. A zombie has released its locks, so it doesn't count.
fn is_alive(pid: u32) -> bool {
    let Ok(stat) = std::fs::read_to_string(format!("/proc/{pid}/stat")) else {
        return false;
    };
    // proc(5): the state follows the command's name in parentheses, which may itself hold
    // parentheses.
    let state = stat.rsplit(')').next().map(str::trim_start);
    !state.is_some_and(|s| s.starts_with(['Z', 'X']))
}

pub(super) fn reset(environment: &Environment, args: &DownArgs) -> anyhow::Result<()> {
    need_root("weft reset")?;
    let state_dir = environment.state_dir(&args.state)?;
    let run_dir = environment.run_dir()?;
    let client = Client::new(&run_dir);
    note_projects(&client);
    confirm_last_administrator(&client, &state_dir, args.yes)?;
    confirm_disconnect(&own_containers(&client), "permanently", args.yes)?;

    leave_cluster(&client, &state_dir)?;
    take_down(&client, &state_dir, &run_dir, "")?;

    // After a reset, the service waits for the next `weft up`.
    service::leave_down()?;
    weft_daemon::forget(&state_dir)
        .with_context(|| format!("can't delete the state in {}", state_dir.display()))?;
    show::line("this host's membership and state are deleted");
    Ok(())
}

/// Warns if only workers would remain, and asks in a terminal.
fn confirm_last_administrator(client: &Client, state_dir: &Path, yes: bool) -> anyhow::Result<()> {
    let is_last = match client.get(&routes::NODES) {
        Ok(members) => NodeRow::only_administrator(&members).is_some_and(|only| only.me),
        // A reset must work with damaged state, too.
        Err(_) => weft_daemon::is_last_administrator(state_dir).unwrap_or(false),
    };
    if !is_last {
        return Ok(());
    }

    eprintln!(
        "weft: warning: this is the last administrator that the workers can rely on, and without \
         one nobody can ever invite or remove a host. To keep the cluster, first join another one: \
         weft token"
    );
    confirm("Leave the workers without an administrator?", yes)
}

/// Says how Compose projects keep a network, while the daemon can still move them.
fn note_projects(client: &Client) {
    let projects: Vec<String> = client.get(&routes::COMPOSE_PROJECTS).unwrap_or_default();
    if !projects.is_empty() {
        eprintln!(
            "weft: note: these Compose projects are on weft: {}. To keep one working on bridges, \
             run before the reset: weft compose release. In another cluster: weft compose up -d",
            projects.join(", ")
        );
    }
}

/// Removes this node from the cluster. If that fails, this host is reset all the same, and the node
/// can be removed from another one later.
fn leave_cluster(client: &Client, state_dir: &Path) -> anyhow::Result<()> {
    let Some(status) = daemon_status(client)? else {
        if weft_daemon::is_removed(state_dir).unwrap_or(false) {
            return Ok(());
        }
        eprintln!(
            "weft: note: weft is not running, so this node remains a member of the cluster. \
             Unless a copy of it runs elsewhere, remove it from another node: weft node rm NAME"
        );
        return Ok(());
    };
    if status.exclusion().is_some() {
        return Ok(());
    }
    if let Some(reason) = reason_to_stay(client, &status) {
        eprintln!(
            "weft: note: {reason}, so it remains a member of the cluster. Unless a copy of it \
             runs elsewhere, run on another host: {}",
            command!("weft node rm {}", status.node)
        );
        return Ok(());
    }

    let left = client.post(&routes::LEAVE, &Empty {});
    match left {
        Ok(_) if status.nodes > 1 => {
            eprintln!("weft: left the cluster; the other nodes reclaim its addresses");
        }
        Ok(_) => {}
        Err(error) => eprintln!("weft: note: {error}"),
    }
    Ok(())
}

/// Returns why leaving could remove a copy of this host too. Only the other hosts notice both
/// copies, and they may answer only one of them.
fn reason_to_stay(client: &Client, status: &Status) -> Option<&'static str> {
    const RUNS_TWICE: &str = "this host seems to run twice";
    let reports_copy = |warning: &Warning| {
        ["clone-of-this-node", "clone-suspected", "clone-writes"].contains(&warning.code.as_str())
            && warning.fields.get("node_id") == Some(&status.node)
    };
    if status.warning_details.iter().any(reports_copy) {
        return Some(RUNS_TWICE);
    }

    for _ in 0..STATUS_ATTEMPTS {
        let mut others: Vec<HostStatus> = client.get(&routes::CLUSTER_STATUS).ok()?;
        others.retain(|host| !host.me);
        if others.iter().flat_map(|h| &h.warnings).any(reports_copy) {
            return Some(RUNS_TWICE);
        }

        let is_silent = |h: &HostStatus| matches!(h.state, HostState::Down | HostState::NoAnswer);
        if others.is_empty() || !others.iter().all(is_silent) {
            return None;
        }
    }
    Some("this host gets no answer from the others")
}
