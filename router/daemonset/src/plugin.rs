//! Installs and removes the CNI plugin and its configuration.

use std::fs;

use anyhow::Result;
use serde_json::json;
use weft_host::system::whole_file;

use super::{NodeArgs, readiness};

const PROGRAM: &str = "weft-cni";
const CONFIGURATION: &str = "10-weft.conflist";

pub(super) fn is_installed(args: &NodeArgs) -> bool {
    args.cni_conf.join(CONFIGURATION).exists()
}

pub(super) fn is_complete(args: &NodeArgs) -> bool {
    is_installed(args) && args.cni_bin.join(PROGRAM).exists()
}

/// Writes the configuration last, because the node becomes ready with it.
pub(super) fn install(args: &NodeArgs) -> Result<()> {
    let program = fs::read(std::env::current_exe()?.with_file_name(PROGRAM))?;
    whole_file::replace(&args.cni_bin.join(PROGRAM), &program, 0o755)?;

    let capabilities =
        json!({"portMappings": true, "bandwidth": true, "io.kubernetes.cri.pod-annotations": true});
    let plugin = json!({
        "type": PROGRAM,
        "network": args.network,
        "kubernetes": true,
        "capabilities": capabilities,
    });
    // Runtimes that know 1.1.0 call STATUS, so that a node without a daemon is not ready.
    let configuration = json!({
        "cniVersion": "1.0.0",
        "cniVersions": ["1.0.0", "1.1.0"],
        "name": "weft",
        "plugins": [plugin],
    });
    whole_file::replace(
        &args.cni_conf.join(CONFIGURATION),
        format!("{configuration:#}\n").as_bytes(),
        0o644,
    )?;

    warn_of_other_files(args)
}

fn warn_of_other_files(args: &NodeArgs) -> Result<()> {
    if !args.cni_bin.join("loopback").exists() {
        eprintln!(
            "weft: warning: this node lacks the CNI plugin loopback, without which containerd may \
             start no pods; install it, or correct the path of the volume cni-bin"
        );
    }

    for entry in fs::read_dir(&args.cni_conf)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let endings = [".conf", ".conflist", ".json"];
        if name.as_str() < CONFIGURATION && endings.iter().any(|end| name.ends_with(end)) {
            eprintln!(
                "weft: warning: pods use the CNI configuration {name}, which comes before \
                 {CONFIGURATION}; remove it from this node"
            );
        }
    }
    Ok(())
}

pub(super) fn remove(args: &NodeArgs) -> Result<()> {
    readiness::remove(&args.cni_conf.join(CONFIGURATION))?;
    Ok(readiness::remove(&args.cni_bin.join(PROGRAM))?)
}
