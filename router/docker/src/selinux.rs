//! Adapts the network driver to hosts with SELinux.

use std::fs;
use std::path::Path;
use std::process::Command;

use tracing::warn;
use weft_model::command;

/// Exists if SELinux is enabled, and contains 1 while it enforces its policy.
const ENFORCE: &str = "/sys/fs/selinux/enforce";
/// Path of the policy module below the prefix of `weft install`.
const MODULE: &str = "share/doc/weft/examples/weft.cil";

/// Creates a directory and its parents, with the labels that the policy has for their paths.
///
/// The kernel would give them a label that depends on this process. A confined Docker does not start
/// if its own directory has such a label.
pub(super) fn create_directory(path: &Path) -> std::io::Result<()> {
    if Path::new(ENFORCE).exists() && !path.exists() {
        // Only libselinux can look up labels, and a static program can't load it.
        let status = Command::new("mkdir").arg("-pZ").arg(path).status();
        if !status.as_ref().is_ok_and(|status| status.success()) {
            warn!(?status, ?path, "can't set the directory's SELinux label");
        }
    }
    fs::create_dir_all(path)
}

/// Returns advice to append to an error of Docker, if SELinux can have caused it.
pub(super) fn advice(error: &str) -> Option<String> {
    if !error.contains("connect: permission denied") || !fs::read(ENFORCE).ok()?.starts_with(b"1") {
        return None;
    }

    let program = std::env::current_exe().ok()?;
    let module = program.parent()?.parent()?.join(MODULE);
    Some(format!(
        "; SELinux is enforcing. Debian's policy needs a module, and then a reboot: {}",
        command!("semodule --install {}", module.display())
    ))
}
