//! Detects when a network namespace is no longer in use. A socket keeps its namespace alive, so a
//! process that holds one on behalf of a container must notice the container's end by other means,
//! and close the socket.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use tokio::io::Interest;

use crate::linux::system::netns::netns_number;
use crate::linux::system::sys;

const MOUNTS: &str = "/proc/self/mountinfo";

/// Returns once only the calling process keeps this namespace alive. Must be called in a tokio
/// runtime.
///
/// # Errors
/// `/proc` can't be read or watched.
pub async fn netns_unused(netns: Arc<OwnedFd>) -> io::Result<()> {
    loop {
        // poll(2) reports an exceptional condition when the mounts change. The watch starts before
        // the check, so no change is missed.
        let mounts = sys::awaitable(File::open(MOUNTS)?.into(), Interest::PRIORITY)?;

        let netns = netns.clone();
        match tokio::task::spawn_blocking(move || keeper(netns.as_fd())).await?? {
            Some(Keeper::Process(process)) => {
                drop(mounts);
                let process = sys::awaitable(process, Interest::READABLE)?;
                drop(process.readable().await?);
            }
            Some(Keeper::Name) => drop(mounts.ready(Interest::PRIORITY).await?),
            None => return Ok(()),
        }
    }
}

/// Something that keeps a namespace alive.
enum Keeper {
    /// A process in the namespace. The descriptor becomes readable when the process ends.
    Process(OwnedFd),
    /// A mount of the namespace, as under `/run/netns`. No process is in it.
    Name,
}

/// Finds something other than the calling process that keeps the namespace alive.
fn keeper(netns: BorrowedFd<'_>) -> io::Result<Option<Keeper>> {
    if let Some(process) = process_in(netns)? {
        return Ok(Some(Keeper::Process(process)));
    }

    let wanted = link_text(netns)?;
    let mounts = fs::read_to_string(MOUNTS)?;
    let is_mounted = mounts.lines().any(|line| {
        // The fourth field is the root of the mount within its filesystem (proc_pid_mountinfo(5)).
        line.contains(" - nsfs ") && line.split(' ').nth(3) == Some(&wanted)
    });
    Ok(is_mounted.then_some(Keeper::Name))
}

/// Returns a process in the namespace other than the calling one: the first in the order of
/// `/proc`, which is usually the oldest and outlives the others.
pub(crate) fn process_in(netns: BorrowedFd<'_>) -> io::Result<Option<OwnedFd>> {
    let wanted = link_text(netns)?;
    let own = std::process::id();
    for entry in fs::read_dir("/proc")? {
        let pid = entry?
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok());
        let Some(pid) = pid.filter(|pid| *pid != own && is_in(*pid, &wanted)) else {
            continue;
        };

        // The process ID may have been reused in the meantime.
        match sys::pidfd_open(pid) {
            Ok(process) if is_in(pid, &wanted) => return Ok(Some(process)),
            _ => {}
        }
    }
    Ok(None)
}

/// Target of the namespace's links in `/proc`.
fn link_text(netns: BorrowedFd<'_>) -> io::Result<String> {
    Ok(format!("net:[{}]", netns_number(netns)?))
}

fn is_in(pid: u32, wanted: &str) -> bool {
    let net = fs::read_link(format!("/proc/{pid}/ns/net"));
    net.is_ok_and(|net| net.as_os_str() == wanted)
}
