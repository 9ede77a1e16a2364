//! `weft service drain`, `weft node drain` and `weft stop`: stop sending new connections to
//! containers before they end.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use weft_client::{Client, routes};
use weft_host::config::typed::{self, TimeError};
use weft_host::engine;
use weft_model::objects::{DrainRequest, Drained, DrainedRow, Engine, ToDrain};
use weft_model::{ServiceName, command};

use super::JsonFlag;
use crate::process::Process;
use crate::show;

/// How long a process may take to exit after SIGTERM before it is killed, as with `docker stop`.
const GRACE: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(crate) struct LimitArgs {
    /// How long to wait for open connections
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_limit)]
    limit: Duration,
    #[command(flatten)]
    json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
All hosts stop sending new connections to the backends. The command waits until every live host
has confirmed this, and until the open connections have ended or the time limit is reached. The
containers keep running. Other services stop using them as well. A backend still gets new
connections while no other one is healthy.

Examples:
  weft service drain web                      the backends on this host
  weft service drain web --backend web-2      one backend, on any host
  weft service drain web --undo               send new connections to them again")]
pub(crate) struct ServiceDrainArgs {
    /// Name of the service
    name: ServiceName,
    /// Only this backend: name, address or id, from `weft ps`
    #[arg(long, value_name = "BACKEND")]
    backend: Option<String>,
    /// Send new connections to the backends again
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    common: LimitArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Services send no new connections to the node's containers while other backends are healthy. This
also applies to containers that start there later, and after a restart, until you run the command
with --undo.

Examples:
  weft node drain; reboot
  weft node drain --undo
  weft node drain alpha")]
pub(crate) struct NodeDrainArgs {
    /// Name or id of the node, from `weft node ls` [default: this node]
    node: Option<String>,
    /// Send new connections to its containers again
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    common: LimitArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Removes the container from all services like `weft service drain`, and then stops it: with docker
stop or podman stop if one of them started it, otherwise with SIGTERM, and after ten seconds with
SIGKILL.

Examples:
  weft stop web-1
  weft stop web-1 --limit 5m     wait up to 5 minutes for open connections")]
pub(crate) struct StopArgs {
    /// Name, address or id of a container on this host, from `weft ps`
    container: String,
    #[command(flatten)]
    common: LimitArgs,
}

pub(crate) fn parse_limit(text: &str) -> Result<Duration, TimeError> {
    let limit = typed::time(text, "30s, 5m or 1h")?;
    if limit <= Duration::from_secs(86_400) {
        Ok(limit)
    } else {
        Err(TimeError::TooLong { max: "one day" })
    }
}

/// Asks the daemon to drain, and waits until it is done.
pub(crate) fn drain(
    client: &Client,
    what: ToDrain,
    undo: bool,
    limit: Duration,
) -> anyhow::Result<Drained> {
    let request = DrainRequest {
        what,
        undo,
        limit_ms: u64::try_from(limit.as_millis())?,
    };
    Ok(client.post_for(limit, &routes::DRAIN, &request)?)
}

pub(super) fn service(args: ServiceDrainArgs, client: &Client) -> anyhow::Result<()> {
    let what = ToDrain::Service(args.name, args.backend);
    drain_and_show(client, what, args.undo, &args.common)
}

pub(super) fn node(args: NodeDrainArgs, client: &Client) -> anyhow::Result<()> {
    let what = ToDrain::Node(args.node.clone());
    drain_and_show(client, what, args.undo, &args.common)?;

    if !args.undo {
        let undo = command!("weft node drain").args(args.node).arg("--undo");
        eprintln!("weft: note: the drain lasts through reboots; to end it: {undo}");
    }
    Ok(())
}

fn drain_and_show(
    client: &Client,
    what: ToDrain,
    undo: bool,
    common: &LimitArgs,
) -> anyhow::Result<()> {
    let drained = drain(client, what, undo, common.limit)?;
    show::data(common.json.json, &drained, |drained| {
        show::drained(drained, undo)
    });
    show::warn_if_unconfirmed(&drained);
    Ok(())
}

pub(super) fn stop(args: StopArgs, client: &Client) -> anyhow::Result<()> {
    super::environment::need_root("weft stop")?;
    let StopArgs { container, common } = args;
    let drained = drain(client, ToDrain::Container(container), false, common.limit)?;
    show::warn_if_unconfirmed(&drained);

    for row in &drained.containers {
        stop_workload(row).with_context(|| {
            format!("{} gets no new connections, but is still running", row.name)
        })?;
    }

    show::data(common.json.json, &drained, |drained| {
        let names = drained.containers.iter();
        names.map(|row| format!("stopped {}\n", row.name)).collect()
    });
    Ok(())
}

fn stop_container(id: &str) -> anyhow::Result<()> {
    let engine = Engine::ALL.into_iter().find(|engine| {
        let output = engine::inspect(*engine, id).output();
        output.is_ok_and(|output| engine::inspected(&output).is_ok())
    });
    let program = engine
        .with_context(|| format!("neither docker nor podman knows container {id}"))?
        .program();

    let status = Command::new(program)
        .args(["stop", id])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .status()
        .with_context(|| format!("can't run {program}"))?;
    if !status.success() {
        bail!("{program} stop {id} failed");
    }
    Ok(())
}

fn stop_workload(row: &DrainedRow) -> anyhow::Result<()> {
    if let Some(id) = &row.container {
        return stop_container(id);
    }

    let Some(pid) = row.pid else {
        bail!("weft knows no process in its network namespace; stop it yourself");
    };
    let Ok(process) = Process::open(pid) else {
        return Ok(());
    };

    process.terminate()?;
    if !process.ends_within(GRACE)? {
        process.kill()?;
        process.ends_within(GRACE)?;
    }
    Ok(())
}
