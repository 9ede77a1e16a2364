//! Starts and stops the daemon, and sends it requests.

use std::fs;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use ipnet::Ipv4Net;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use weft_client::{Client, ClientError, routes};
use weft_core::token::Token;
use weft_daemon::SavedNode;
use weft_host::config::{DEFAULT_RUN_DIR, DEFAULT_STATE_DIR};
use weft_kernel::WeftNetns;
use weft_model::control::Status;
use weft_model::objects::{EndpointKind, EndpointRow, NodeRow, POD_NAMESPACE_LABEL};

use super::election::Own;
use super::nodes::Pod;

pub(super) enum Start {
    Resume,
    /// Replace the daemon of the previous pod without an interruption.
    TakeOver,
    /// Create a cluster with this range, or with the configured one.
    Found(Option<Ipv4Net>),
    Join(Box<Token>),
}

pub(super) struct Daemon {
    process: Child,
    /// It was started with an invitation, and has not answered yet.
    pub(super) is_joining: bool,
}

impl Daemon {
    pub(super) async fn start(start: Start) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["up", "--foreground", "--kube-proxy"]);
        command.args(match &start {
            Start::Resume => None,
            Start::TakeOver => Some("--take-over".to_owned()),
            Start::Found(range) => range.map(|range| format!("--range={range}")),
            Start::Join(_) => Some("--join=-".to_owned()),
        });
        let mut process = command
            .stdin(Stdio::piped())
            .spawn()
            .context("can't start the daemon")?;

        if let (Some(mut input), Start::Join(invitation)) = (process.stdin.take(), &start) {
            input.write_all(invitation.text().as_bytes()).await?;
        }
        Ok(Self {
            process,
            is_joining: matches!(start, Start::Join(_)),
        })
    }

    pub(super) fn has_pid(&self, pid: u32) -> bool {
        self.process.id() == Some(pid)
    }

    pub(super) async fn ended(&mut self) -> Result<ExitStatus> {
        Ok(self.process.wait().await?)
    }

    /// Stops the daemon. Pods keep their interfaces.
    pub(super) async fn stop(&mut self) -> Result<()> {
        if let Some(pid) = self.process.id() {
            kill(Pid::from_raw(pid.try_into()?), Signal::SIGTERM)?;
        }
        self.ended().await.map(drop)
    }
}

pub(super) async fn call<T: Send + 'static>(
    call: impl FnOnce(Client) -> Result<T, ClientError> + Send + 'static,
) -> Result<T> {
    Ok(tokio::task::spawn_blocking(|| call(Client::new(Path::new(DEFAULT_RUN_DIR)))).await??)
}

/// Returns `None` if no daemon runs on this node.
pub(super) async fn status() -> Result<Option<Status>> {
    call(|client| match client.get(&routes::STATUS) {
        Err(error) if error.is_not_running() => Ok(None),
        answer => answer.map(Some),
    })
    .await
}

/// Fails if a running daemon belongs to the host, and not to one of weft's pods.
pub(super) fn check_is_of_pod(status: &Status) -> Result<()> {
    let process = fs::read_to_string(format!("/proc/{}/status", status.pid))?;
    let parent = process.lines().find_map(|line| line.strip_prefix("PPid:"));
    let command = fs::read(format!("/proc/{}/cmdline", parent.unwrap_or("").trim()))?;

    let mut words = command.split(|byte| *byte == 0);
    ensure!(
        words.any(|word| word == super::COMMAND.as_bytes()),
        "this node runs a weft of its own (pid {}); stop it, or keep the DaemonSet off this node",
        status.pid
    );
    Ok(())
}

/// Returns the warning about a pod whose address belongs to another node now.
fn lost_address(status: &Status) -> Option<String> {
    let mut warnings = status.warning_details.iter();
    let lost = warnings.find(|warning| warning.code == "pod-address-lost")?;
    Some(lost.text.clone())
}

/// Unreadable state counts as a member's, so that the daemon reports the cause.
pub(super) fn saved_node() -> SavedNode {
    let read = SavedNode::read(Path::new(DEFAULT_STATE_DIR));
    read.unwrap_or(SavedNode::Member { is_movable: false })
}

/// Returns when this node created or joined its cluster.
pub(super) fn member_since() -> Option<SystemTime> {
    weft_daemon::member_since(Path::new(DEFAULT_STATE_DIR))
}

/// `has_data`: the cluster is known to have more than this node's containers.
pub(super) async fn own(status: Status, has_data: bool) -> Result<Own> {
    let members: Vec<NodeRow> = call(|client| client.get(&routes::NODES)).await?;
    let endpoints: Vec<EndpointRow> = call(|client| client.get(&routes::ENDPOINTS)).await?;

    let me = members.iter().find(|row| row.me).cloned();
    let pods = endpoints
        .iter()
        .filter(|row| row.local && row.kind == EndpointKind::Container);
    Ok(Own {
        lost_address: lost_address(&status),
        has_data,
        cluster: status.cluster,
        me: me.context("the daemon does not list this node")?,
        members,
        pods: pods.map(pod_of).collect(),
        range: status.range,
        port: status.port,
    })
}

fn pod_of(row: &EndpointRow) -> Pod {
    let name = row.names.first().map(ToString::to_string);
    Pod {
        namespace: row.labels.get(POD_NAMESPACE_LABEL).cloned(),
        name: name.unwrap_or_else(|| row.ip.to_string()),
        ip: row.ip.into(),
    }
}

/// Whether containers are attached while no daemon runs.
pub(super) fn has_containers() -> Result<bool> {
    let name = weft_daemon::weft_netns_of(Path::new(DEFAULT_STATE_DIR));
    let name = name.context("can't read this node's key")?;
    if !Path::new(weft_kernel::NETNS_DIR).join(&name).exists() {
        return Ok(false);
    }

    let (netns, _) = WeftNetns::open_or_create(&name)?;
    Ok(!netns.veths()?.is_empty())
}

/// Leaves the cluster, and deletes this node's key, interfaces and rules.
pub(super) async fn reset() -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    let status = command.args(["reset", "--yes"]).status().await?;
    ensure!(status.success(), "weft reset failed ({status})");
    Ok(())
}

/// Deletes the key, interfaces and rules of a node whose daemon does not run.
pub(super) fn forget() -> Result<()> {
    let state_dir = Path::new(DEFAULT_STATE_DIR);
    weft_daemon::remove_leftovers(state_dir, Path::new(DEFAULT_RUN_DIR))?;
    weft_daemon::forget(state_dir)
}
