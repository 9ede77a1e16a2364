//! The command of the DaemonSet in `examples/kubernetes`: runs the daemon, forms one cluster
//! through a Secret, installs the CNI plugin, and lets the members follow Kubernetes' Nodes.
//!
//! The first of the nodes that are easiest to reach creates a cluster, and stores an invitation in
//! the Secret. The API server accepts only one write for each version of the Secret, so the other
//! nodes join the winner's cluster before they have pods. Members renew the invitation, so that it
//! is valid and names live hosts. They also annotate their Nodes, because the Secret is deleted
//! with the manifest. They call the Nodes that have not joined, which may not reach them.

mod calls;
mod daemon;
mod departures;
mod election;
mod founder;
mod nodes;
mod plugin;
mod range;
mod readiness;
mod secret;
mod settings;
mod succession;
mod supervisor;
mod uninstall;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Args;
use clap::builder::BoolishValueParser;
use weft_host::config::{DEFAULT_RUN_DIR, DEFAULT_STATE_DIR};
use weft_kubernetes::client::POD_ACCOUNT;
use weft_model::NetworkName;

pub const COMMAND: &str = "kubernetes-node";

#[derive(Debug, Args)]
pub struct NodeArgs {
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
    /// Name of this node in Kubernetes. Without it, members don't follow the Nodes
    #[arg(long, env = "WEFT_NODE")]
    node: Option<String>,
    /// Remove weft from this node
    #[arg(long, env = "WEFT_UNINSTALL", value_parser = BoolishValueParser::new())]
    uninstall: bool,
}

pub fn run(args: &NodeArgs) -> Result<ExitCode> {
    // kubelet creates them for all users.
    for directory in [DEFAULT_STATE_DIR, DEFAULT_RUN_DIR] {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o700))
            .with_context(|| format!("can't protect {directory}"))?;
    }

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let outcome = if args.uninstall {
        runtime.block_on(uninstall::run(args))
    } else {
        runtime.block_on(supervisor::run(args, settings::Settings::read()?))
    };

    // A request to the daemon may still wait for its answer.
    runtime.shutdown_background();
    outcome.map(|()| ExitCode::SUCCESS)
}
