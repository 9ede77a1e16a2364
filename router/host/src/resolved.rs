//! Has systemd-resolved forward the cluster's domain to weft, so that the host's own programs find
//! `NAME.weft.internal`.
//!
//! The settings belong to `weft0`. They survive a restart of systemd-resolved, and disappear with
//! the interface.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;
use weft_model::layout::HOST_VETH;

use crate::warning::stack::StackWarning;
use crate::warning::{DaemonWarning, Reported};

/// Exists once systemd-resolved has started.
const SOCKET: &str = "/run/systemd/resolve/io.systemd.Resolve";
/// Interval for noticing that systemd-resolved has started, or that `weft0` was created again.
const INTERVAL: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs for as long as the daemon lives.
pub async fn watch(server: Ipv4Addr, reported: Reported) {
    // In another network namespace than systemd's, the index of `weft0` would mean another
    // interface.
    if fs::read_link("/proc/1/ns/net").ok() != fs::read_link("/proc/self/ns/net").ok() {
        return;
    }

    let mut configured = None;
    loop {
        let index = if Path::new(SOCKET).exists() {
            nix::net::if_::if_nametoindex(HOST_VETH).ok()
        } else {
            None
        };
        let mut warnings = Vec::new();

        // resolvectl would start a service that the administrator has stopped.
        if index != configured
            && index.is_some()
            && tokio::net::UnixStream::connect(SOCKET).await.is_ok()
        {
            match configure(server).await {
                Ok(()) => configured = index,
                Err(error) => {
                    let why = format!("{error:#}");
                    warnings.push(DaemonWarning::Stack(StackWarning::ResolvedRefused { why }));
                }
            }
        }

        reported.set(warnings);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Sets the server last, so that it never gets other names: it would send them back to
/// systemd-resolved.
async fn configure(server: Ipv4Addr) -> Result<()> {
    let domain = format!("~{}", weft_dns::zone::DOMAIN);
    let server = server.to_string();
    let settings = [
        ("default-route", "no"),
        ("dnssec", "no"),
        ("dnsovertls", "no"),
        ("domain", &domain),
        ("dns", &server),
    ];

    for (setting, value) in settings {
        let mut command = Command::new("resolvectl");
        command
            .args([setting, HOST_VETH, value])
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let output = tokio::time::timeout(TIMEOUT, command.output()).await;
        let output = output
            .context("it does not answer")?
            .context("can't run resolvectl")?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(())
}
