//! Removes everything that weft has put on this node.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use weft_host::config::{DEFAULT_RUN_DIR, DEFAULT_STATE_DIR};
use weft_host::system::signals::Signals;
use weft_kubernetes::client::ApiClient;

use super::succession::Succession;
use super::{NodeArgs, daemon, nodes, plugin, readiness};

/// Afterwards, the pod is ready and waits for its end, as a DaemonSet's pods must.
pub(super) async fn run(args: &NodeArgs) -> Result<()> {
    let mut signals = Signals::listen()?;
    let _succession = Succession::claim(Path::new(DEFAULT_RUN_DIR))?;
    if let Some(status) = daemon::status().await? {
        daemon::check_is_of_pod(&status)?;
    }

    plugin::remove(args).context("can't remove the CNI plugin")?;
    daemon::reset().await?;
    for entry in fs::read_dir(DEFAULT_STATE_DIR)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            readiness::remove(&entry.path())?;
        }
    }

    let api = ApiClient::new(&args.account);
    if let Some(name) = &args.node
        && let Some(node) = nodes::get(&api, name).await?
    {
        nodes::annotate(&api, &node, None).await?;
    }

    eprintln!("weft: removed from this node");
    readiness::set_uninstalled()?;
    signals.received().await;
    Ok(())
}
