//! `weft upgrade`: upgrades hosts one after the other, and restores the old program if a host
//! has problems afterwards.

mod access;
mod baseline;
mod files;
mod levels;
mod lock;
mod progress;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use clap::Args;
use clap::builder::PossibleValuesParser;
use weft_model::{command, ended_access};

use self::baseline::Baseline;
use self::files::{conclude, copy, digest, digests, exists, link, save_running, version};
use self::lock::Lock;
use self::progress::Progress;
use super::copies::Copies;
use super::host::{DoctorWarnings, Host, Status, install_command};
use super::program::Program;
use super::shell::{Shell, Variables};
use super::ssh::Ssh;
use super::up::Row;
use super::{connect, report};
use crate::show;
use crate::show::JsonFlag;

/// How long the new daemon may take to see as many nodes as the old one.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long the restart of an interrupted command may still take.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);

/// A host's status and new warnings, and what was done there.
type Outcome = (Status, DoctorWarnings, &'static str);

#[derive(Debug, Args)]
#[command(after_help = "\
Upgrades one host after the other: copies the program, replaces the running daemon without
breaking connections, and continues once that host sees as many nodes as before and `weft doctor`
finds no new failure of weft. Otherwise, the old program is restored, and the other hosts are not
changed. Other new warnings are only printed.

If the new version closes paths that containers have now, it lists them first, and goes on only
with --accept.

Examples:
  weft upgrade --on root@h1,root@h2            to the version of this program
  weft upgrade --on h1 --program ./weft        to another program
  weft upgrade --on h1 --back                  to the program before the last upgrade
  ./weft upgrade                               this host, to a downloaded program")]
pub(crate) struct UpgradeArgs {
    /// Hosts as for ssh, comma-separated: `[USER@]HOST[:PORT]` [default: this host]
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    pub(crate) on: Vec<String>,
    /// Program to install [default: this program]
    #[arg(long, value_name = "FILE", conflicts_with = "back")]
    program: Option<PathBuf>,
    /// Restore the program before the last upgrade
    #[arg(long)]
    back: bool,
    /// Prefix that was given to `weft install` [default: /usr/local or /opt]
    #[arg(long, value_name = "DIR")]
    prefix: Option<String>,
    /// Continue although the listed paths end, or despite the finding of `weft doctor` with this
    /// code (may be repeated)
    #[arg(
        long,
        value_name = "CODE",
        num_args = 0..=1,
        default_missing_value = ended_access::CODE,
        value_parser = PossibleValuesParser::new(baseline::FAILURES.into_iter().chain([ended_access::CODE]))
    )]
    accept: Vec<String>,
    #[command(flatten)]
    json: JsonFlag,
}

pub(crate) fn upgrade(args: &UpgradeArgs, variables: Variables) -> anyhow::Result<ExitCode> {
    let ssh = Ssh::new()?;
    let program = if args.back {
        None
    } else {
        Some(Program::read(args.program.as_deref())?)
    };
    let (mut hosts, missing) = connect(&ssh, &args.on)?;
    if !missing.is_empty() {
        bail!("can't reach {}: nothing was changed", missing.join(", "));
    }
    if args.on.is_empty() {
        hosts.push(Host::local(variables)?);
    }
    if let Some(prefix) = &args.prefix {
        for host in &mut hosts {
            host.select_prefix(prefix)?;
        }
    }

    check_hosts(&hosts, args)?;

    let mut rows = Vec::new();
    for host in &mut hosts {
        let done = replace(host, program.as_ref(), &args.accept);
        if done.is_err() && !args.back {
            note_way_back(&rows, args.prefix.as_deref());
        }
        let (status, warnings, done) = done.with_context(|| match host.shell {
            Shell::Local(_) if args.back => "can't go back".to_owned(),
            Shell::Local(_) => "can't upgrade this host".to_owned(),
            Shell::Remote(_) => format!("{}: the remaining hosts were not changed", host.name),
        })?;
        rows.push(Row {
            host: host.name.clone(),
            name: Some(status.name),
            address: status.host_ip,
            done: done.to_owned(),
            up: true,
            warnings,
        });
    }

    show::data(args.json.json, &rows, |rows| super::table_of(rows));
    Ok(ExitCode::SUCCESS)
}

/// Refuses before any host is changed.
fn check_hosts(hosts: &[Host<'_>], args: &UpgradeArgs) -> anyhow::Result<()> {
    // A host without an answer gets its error when it is its turn.
    let running = hosts
        .iter()
        .filter_map(|host| Some((host, host.status().ok()??)));
    let running: Vec<_> = running.collect();
    for (host, status) in &running {
        if let Some(why) = obstacle(host, status, args) {
            bail!("{}: nothing was changed, because {why}", host.name);
        }
    }
    if args.back || args.accept.iter().any(|code| code == ended_access::CODE) {
        return Ok(());
    }

    let ending = access::ending(&running).context("nothing was changed")?;
    if !ending.is_empty() {
        // An error has a single line, in which a command would run into the next text.
        for access in &ending {
            eprintln!("weft: after the upgrade, {access}");
        }
        bail!("nothing was changed, because these paths would end; to continue, add: --accept");
    }
    Ok(())
}

fn obstacle(host: &Host<'_>, status: &Status, args: &UpgradeArgs) -> Option<String> {
    if !args.back {
        return levels::against_upgrade(status, args.program.is_none());
    }

    let copies = Copies::of(host.weft.as_deref()?);
    levels::against_return(status, &version(host, &copies.previous)?)
}

/// Names the hosts that have the new program. `--back` would give the others an even older one.
fn note_way_back(rows: &[Row], prefix: Option<&str>) {
    if rows.is_empty() {
        return;
    }

    let hosts: Vec<&str> = rows.iter().map(|row| row.host.as_str()).collect();
    let hosts = hosts.join(",");
    let undo = match prefix {
        Some(prefix) => command!("weft upgrade --back --on {} --prefix {}", hosts, prefix),
        None => command!("weft upgrade --back --on {}", hosts),
    };
    eprintln!("weft: note: some hosts have the new program; to undo that: {undo}");
}

/// Upgrades one host. `None` restores the previous program.
fn replace(
    host: &mut Host<'_>,
    program: Option<&Program>,
    accepted: &[String],
) -> anyhow::Result<Outcome> {
    let installed = match host.weft.clone() {
        Some(path) if host.prefix().is_some() => path,
        Some(path) => bail!(
            "{path} belongs to a package: upgrade the package. If you installed it with \
             `weft install`, pass the same --prefix"
        ),
        None if matches!(host.shell, Shell::Local(_)) => {
            bail!("weft is not installed here; name other hosts with --on")
        }
        None => bail!(
            "weft is not installed there; to install it: {}",
            command!("weft up --on {}", host.name)
        ),
    };

    let _lock = Lock::take(host)?;
    let copies = Copies::of(&installed);
    let way_back = match program {
        _ if exists(host, &copies.replaced)? => Some(copies.replaced.as_str()),
        None if exists(host, &copies.present)? => Some(copies.present.as_str()),
        None => Some(previous(host, &copies)?),
        Some(_) => None,
    };
    let before = running_daemon(host, way_back)?;
    let known = Baseline {
        findings: host.findings(),
        accepted,
    };

    match program {
        Some(program) => go_forward(host, program, &copies, known, &before),
        None => go_back(host, &copies, known, &before),
    }
}

/// Returns the path of the program for `--back`, or fails if there is none.
fn previous<'a>(host: &Host<'_>, copies: &'a Copies) -> anyhow::Result<&'a str> {
    if !exists(host, &copies.previous)? {
        bail!("there is no previous program");
    }
    Ok(&copies.previous)
}

/// Returns the daemon's status. If there is none, the installed program can be the cause, so the
/// error says how to start the program `way_back`.
fn running_daemon(host: &Host<'_>, way_back: Option<&str>) -> anyhow::Result<Status> {
    let Some(way_back) = way_back else {
        return host
            .status()?
            .context("weft is not running; start it with: weft up");
    };

    let status = || host.status()?.context("weft is not running");
    let answer = status().or_else(|_| {
        report(&host.name, "waiting for weft to start");
        retry(RESTART_TIMEOUT, status)
    });
    answer.map_err(|error| {
        // `weft up` keeps a daemon that has started meanwhile.
        anyhow!(
            "{error:#}; to go back, run on that host: {} && weft {} && weft restart",
            install_command(way_back, host.prefix().unwrap_or_default()),
            host.up_as_before()
        )
    })
}

/// Installs and starts a program, or keeps the working one if that fails.
fn go_forward(
    host: &mut Host<'_>,
    program: &Program,
    copies: &Copies,
    mut known: Baseline<'_>,
    before: &Status,
) -> anyhow::Result<Outcome> {
    let progress = digests(host, copies, before, &copies.replaced).progress(&program.digest());
    if progress == Progress::Done {
        return Ok((before.clone(), DoctorWarnings::new(), "had it already"));
    }

    program.check(&host.machine)?;
    if progress == Progress::NotBegun {
        conclude(host, copies, before)?;
        // This upgrade takes the place of an interrupted `--back`.
        host.remove(&copies.present)?;
    }
    let working_pid = begin(host, copies, &copies.replaced, progress, &mut known, before)?;

    report(&host.name, "copying the program");
    let changed = host
        .install(program)
        .and_then(|()| known.compare(host.findings()))
        .and_then(|_| restart(host))
        .and_then(|()| check(host, before, &known));
    if let Err(error) = &changed {
        if let Ok(Some(status)) = host.status()
            && let Some(why) = levels::against_return(&status, &before.version)
        {
            bail!("{error:#}; the new program stays, because {why}");
        }
        report(
            &host.name,
            "problems with the new program; restoring the old one",
        );
        restore(host, copies, &copies.replaced, working_pid)
            .with_context(|| format!("{error:#}; can't restore the old program"))?;
    }

    let (status, warnings) = changed?;
    conclude(host, copies, &status)?;
    Ok((status, warnings, "upgraded"))
}

/// Starts the previous program, or keeps the present one if that fails.
fn go_back(
    host: &Host<'_>,
    copies: &Copies,
    mut known: Baseline<'_>,
    before: &Status,
) -> anyhow::Result<Outcome> {
    conclude(host, copies, before)?;
    let previous = previous(host, copies)?;
    let progress = digest(host, previous).map_or(Progress::NotBegun, |wanted| {
        digests(host, copies, before, &copies.present).progress(&wanted)
    });
    let working_pid = begin(host, copies, &copies.present, progress, &mut known, before)?;

    let changed = copy(host, copies, previous, &copies.installed).and_then(|()| {
        host.complete_installation();
        restart(host)?;
        check(host, before, &known)
    });
    if let Err(error) = &changed {
        report(
            &host.name,
            "problems with the previous program; restoring the present one",
        );
        restore(host, copies, &copies.present, working_pid)
            .with_context(|| format!("{error:#}; can't restore the present program"))?;
    }

    let (status, warnings) = changed?;
    host.remove(&copies.present)?;
    Ok((status, warnings, "went back"))
}

/// Makes sure that the file `saved` has the working program. Returns the daemon's process if it
/// runs that program.
fn begin(
    host: &Host<'_>,
    copies: &Copies,
    saved: &str,
    progress: Progress,
    known: &mut Baseline<'_>,
    daemon: &Status,
) -> anyhow::Result<Option<u32>> {
    match progress {
        Progress::NotBegun | Progress::Done => save_running(host, copies, daemon, saved)?,
        Progress::Saved => {}
        Progress::Unchecked => {
            report(&host.name, "completing an interrupted upgrade");
            // Each failure can be that program's own.
            known.findings.clear();
            return Ok(None);
        }
    }
    Ok(Some(daemon.pid))
}

/// Undoes a change of the program, and uses up the copy `saved`. The daemon with `working_pid` runs
/// that program already.
fn restore(
    host: &Host<'_>,
    copies: &Copies,
    saved: &str,
    working_pid: Option<u32>,
) -> anyhow::Result<()> {
    // The disk can be too full for another copy.
    link(host, saved, &copies.installed)?;
    // The other program's units can be the cause of its failure.
    host.complete_installation();
    start_restored(host, working_pid)?;
    // Until now, the copy tells a repeated command not to trust the running daemon.
    host.remove(saved)
}

/// Returns once a daemon runs the restored program. The service manager keeps starting the failed
/// daemon, so each command can meet one that is not ready.
fn start_restored(host: &Host<'_>, working_pid: Option<u32>) -> anyhow::Result<()> {
    let attempt = || {
        match host.status()? {
            Some(status) if Some(status.pid) == working_pid => {}
            Some(_) => drop(host.weft("restart", &[])?),
            None => drop(host.weft(&host.up_as_before(), &[])?),
        }
        host.status()?.context("weft is not running").map(drop)
    };
    retry(TIMEOUT, attempt)
}

fn retry<T>(timeout: Duration, attempt: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let begun = Instant::now();
    loop {
        let outcome = attempt();
        if outcome.is_ok() || begun.elapsed() > timeout {
            return outcome;
        }
        std::thread::sleep(PAUSE);
    }
}

fn restart(host: &Host<'_>) -> anyhow::Result<()> {
    report(&host.name, "restarting");
    host.weft("restart", &[]).map(drop)
}

/// Compares the host with its state before the restart, and returns the new warnings.
fn check(
    host: &Host<'_>,
    before: &Status,
    known: &Baseline<'_>,
) -> anyhow::Result<(Status, DoctorWarnings)> {
    let status = wait_for_nodes(host, before)?;
    known.compare_nodes(before.nodes_alive, status.nodes_alive)?;
    let warnings = known.compare(host.findings())?;
    for text in warnings.values() {
        report(&host.name, &format!("warning: {text}"));
    }
    Ok((status, warnings))
}

/// Returns the status once the daemon sees as many nodes as before, or after the timeout.
fn wait_for_nodes(host: &Host<'_>, before: &Status) -> anyhow::Result<Status> {
    let begun = Instant::now();
    loop {
        let status = host.status()?.context("weft is no longer running")?;
        if status.nodes_alive >= before.nodes_alive || begun.elapsed() > TIMEOUT {
            return Ok(status);
        }
        std::thread::sleep(PAUSE);
    }
}
