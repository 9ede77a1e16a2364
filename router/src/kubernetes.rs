//! The command of the DaemonSet in `examples/kubernetes`: runs the daemon, forms one cluster
//! through a Secret, and installs the CNI plugin.
//!
//! A new node first creates a cluster of its own, and tries to store an invitation in the Secret.
//! The API server accepts only one write for each version of the Secret. All other nodes move to
//! the winner's cluster, before they have pods. Members renew the invitation, so that it is valid
//! and names live hosts.

mod secret;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use weft_core::token::{Token, TokenBody};
use weft_host::config::{DEFAULT_RUN_DIR, DEFAULT_STATE_DIR};
use weft_host::core_thread::Clock;
use weft_host::system::signals::Signals;
use weft_host::system::whole_file;
use weft_kubernetes::client::{ApiClient, POD_ACCOUNT};
use weft_model::NetworkName;
use weft_model::control::{Status, TokenReply};
use weft_model::objects::{Liveness, NodeRow};

use crate::client::{Client, ClientError};
use secret::SecretClient;

pub(crate) const COMMAND: &str = "kubernetes-node";
/// Intervals for reading the Secret: until this node is in its cluster, and afterwards.
const JOIN_INTERVAL: Duration = Duration::from_secs(1);
const RESYNC_INTERVAL: Duration = Duration::from_secs(15);
/// Age in seconds at which an invitation is renewed. A new address or cluster secret takes this
/// long to get into it.
const RENEW_AFTER: u64 = 300;
const INVITATION_TTL: u64 = 3600;

#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// Name of the Secret, in the pod's namespace
    #[arg(long, default_value = "weft")]
    secret: String,
    /// Directory with the service account's token, ca.crt and namespace
    #[arg(long, default_value = POD_ACCOUNT)]
    account: PathBuf,
    /// The host's directory of CNI plugins
    #[arg(long, default_value = "/host/cni-bin")]
    cni_bin: PathBuf,
    /// The host's directory of CNI configurations
    #[arg(long, default_value = "/host/cni-conf")]
    cni_conf: PathBuf,
    /// weft's network for pods
    #[arg(long, default_value = "default")]
    network: NetworkName,
}

/// This node's cluster.
struct Own {
    cluster: String,
    members: usize,
    /// Short ids of the members that are up.
    up: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Stay,
    Invite,
    Join,
    /// The Secret is for another cluster, and this one has other members.
    Conflict,
}

/// `now` is in seconds since 1970.
fn next_step(own: &Own, stored: Option<&TokenBody>, now: u64) -> Step {
    let is_current = |body: &TokenBody| {
        body.is_reusable()
            && now < body.issued_at + RENEW_AFTER
            && own.up.contains(&body.issuer.short())
    };
    match stored {
        Some(body) if body.cluster.to_string() != own.cluster && own.members == 1 => Step::Join,
        Some(body) if body.cluster.to_string() != own.cluster => Step::Conflict,
        Some(body) if is_current(body) => Step::Stay,
        _ => Step::Invite,
    }
}

pub(crate) fn run(args: &NodeArgs) -> Result<ExitCode> {
    let secret = SecretClient::new(ApiClient::new(&args.account), &args.secret);
    // kubelet creates them for all users.
    for directory in [DEFAULT_STATE_DIR, DEFAULT_RUN_DIR] {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o700))
            .with_context(|| format!("can't protect {directory}"))?;
    }

    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(supervise(args, &secret))
}

/// Runs the daemon until a signal arrives, and restarts it to join another cluster.
async fn supervise(args: &NodeArgs, secret: &SecretClient) -> Result<ExitCode> {
    let mut signals = Signals::listen()?;
    let mut invitation = None;
    loop {
        let mut daemon = start(invitation.take()).await?;
        tokio::select! {
            ended = daemon.wait() => bail!("the daemon has ended ({})", ended?),
            () = signals.received() => {}
            other = maintain(args, secret) => invitation = Some(other),
        }

        if let Some(pid) = daemon.id() {
            kill(Pid::from_raw(pid.try_into()?), Signal::SIGTERM)?;
        }
        daemon.wait().await?;
        if invitation.is_none() {
            return Ok(ExitCode::SUCCESS);
        }
    }
}

async fn start(invitation: Option<Token>) -> Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["up", "--foreground", "--kube-proxy"]);
    if invitation.is_some() {
        command.arg("--join=-");
    }
    let mut daemon = command
        .stdin(Stdio::piped())
        .spawn()
        .context("can't start the daemon")?;

    if let (Some(mut input), Some(invitation)) = (daemon.stdin.take(), invitation) {
        input.write_all(invitation.text().as_bytes()).await?;
    }
    Ok(daemon)
}

/// Returns only with an invitation that this node has to follow. The daemon works without the API
/// server.
async fn maintain(args: &NodeArgs, secret: &SecretClient) -> Token {
    let mut is_installed = false;
    let mut reported = None;
    loop {
        tokio::time::sleep(if is_installed {
            RESYNC_INTERVAL
        } else {
            JOIN_INTERVAL
        })
        .await;

        let outcome = match reconcile(secret).await {
            Ok(Some(invitation)) => return invitation,
            Ok(None) if is_installed => Ok(()),
            Ok(None) => install_plugin(args).context("can't install the CNI plugin"),
            // The daemon reports its own start.
            Err(error) if error.is::<ClientError>() && !is_installed => continue,
            Err(error) => Err(error),
        };
        is_installed |= outcome.is_ok();

        let failure = outcome.err().map(|error| format!("{error:#}"));
        if failure != reported
            && let Some(failure) = &failure
        {
            eprintln!("weft: warning: {failure}");
        }
        reported = failure;
    }
}

/// Returns `None` if the Secret is for this node's cluster.
async fn reconcile(secret: &SecretClient) -> Result<Option<Token>> {
    let own = with_daemon(|client| {
        let status: Status = client.get("/v1/status")?;
        let nodes: Vec<NodeRow> = client.get("/v1/nodes")?;
        let up = nodes
            .into_iter()
            .filter(|node| node.liveness != Liveness::Down)
            .map(|node| node.node);
        Ok(Own {
            cluster: status.cluster,
            members: status.nodes,
            up: up.collect(),
        })
    })
    .await?;

    loop {
        let (version, invitation) = secret.read().await?;
        match next_step(
            &own,
            invitation.as_ref().map(Token::body),
            Clock::wall().0 / 1_000_000,
        ) {
            Step::Stay => return Ok(None),
            Step::Join => return Ok(invitation),
            Step::Conflict => bail!(
                "this node is in cluster {}, but the Secret invites to another one; store an \
                 invitation of the right cluster there, from: weft token --reusable",
                own.cluster
            ),
            Step::Invite => {
                let request = json!({"ttl_secs": INVITATION_TTL, "uses": 1, "reusable": true});
                let reply: Result<TokenReply> =
                    with_daemon(move |client| client.post("/v1/token", &request)).await;
                let reply = reply
                    .map_err(|error| anyhow::anyhow!("can't create an invitation: {error}"))?;
                if secret.replace(&version, &reply.token).await? {
                    return Ok(None);
                }
            }
        }
    }
}

async fn with_daemon<T: Send + 'static>(
    call: impl FnOnce(Client) -> Result<T, ClientError> + Send + 'static,
) -> Result<T> {
    Ok(tokio::task::spawn_blocking(|| call(Client::new(Path::new(DEFAULT_RUN_DIR)))).await??)
}

/// Writes the configuration last, because the node becomes ready with it.
fn install_plugin(args: &NodeArgs) -> Result<()> {
    const FILE: &str = "10-weft.conflist";
    let plugin = fs::read(std::env::current_exe()?.with_file_name("weft-cni"))?;
    whole_file::replace(&args.cni_bin.join("weft-cni"), &plugin, 0o755)?;

    let capabilities =
        json!({"portMappings": true, "bandwidth": true, "io.kubernetes.cri.pod-annotations": true});
    let plugin = json!({
        "type": "weft-cni",
        "network": args.network,
        "kubernetes": true,
        "capabilities": capabilities,
    });
    let configuration = json!({"cniVersion": "1.0.0", "name": "weft", "plugins": [plugin]});
    whole_file::replace(
        &args.cni_conf.join(FILE),
        format!("{configuration:#}\n").as_bytes(),
        0o644,
    )?;

    for entry in fs::read_dir(&args.cni_conf)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.as_str() < FILE
            && [".conf", ".conflist", ".json"]
                .iter()
                .any(|end| name.ends_with(end))
        {
            eprintln!(
                "weft: warning: pods use the CNI configuration {name}, which comes before {FILE}; \
                 remove it from this node"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use weft_model::{ClusterId, NodeId};

    use super::*;

    #[test]
    fn only_a_lone_node_moves_and_members_renew_the_invitation() {
        let (cluster, issuer) = (ClusterId([1; 16]), NodeId([1; 32]));
        let body = TokenBody {
            cluster,
            id: [0; 16],
            issuer,
            issued_at: 1000,
            expires_at: 5000,
            uses: 0,
            members: Vec::new(),
        };
        let own = |cluster: u8, members, up: u8| Own {
            cluster: ClusterId([cluster; 16]).to_string(),
            members,
            up: vec![NodeId([up; 32]).short()],
        };
        assert_eq!(next_step(&own(2, 1, 2), None, 1000), Step::Invite);
        assert_eq!(next_step(&own(2, 1, 2), Some(&body), 9000), Step::Join);
        assert_eq!(next_step(&own(2, 2, 2), Some(&body), 1000), Step::Conflict);
        assert_eq!(next_step(&own(1, 2, 1), Some(&body), 1000), Step::Stay);
        assert_eq!(
            next_step(&own(1, 2, 1), Some(&body), 1000 + RENEW_AFTER),
            Step::Invite
        );
        assert_eq!(
            next_step(&own(1, 2, 2), Some(&body), 1000),
            Step::Invite,
            "the issuer is down"
        );
    }
}
