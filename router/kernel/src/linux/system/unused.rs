//! Detects when a network namespace is no longer in use. A socket keeps its namespace alive, so a
//! process that holds one on behalf of a container must notice the container's end by other means,
//! and close the socket.

use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use tokio::io::Interest;

use crate::linux::system::netns::netns_number;
use crate::linux::system::{netns_names, sys};

/// Returns once only the calling process keeps this namespace alive. Must be called in a tokio
/// runtime.
///
/// # Errors
/// `/proc` can't be read or watched.
pub async fn netns_unused(netns: Arc<OwnedFd>) -> io::Result<()> {
    let number = netns_number(netns.as_fd())?;
    let mut named = netns_names::subscribe()?;
    loop {
        // Most namespaces have a name, so searching all processes is rarely needed.
        let is_gone = named.wait_for(|named| !named.contains(&number)).await;
        drop(is_gone.map_err(io::Error::other)?);

        let netns = netns.clone();
        match tokio::task::spawn_blocking(move || keeper(netns.as_fd())).await?? {
            Some(Keeper::Process(process)) => {
                let process = sys::awaitable(process, Interest::READABLE)?;
                drop(process.readable().await?);
            }
            // The name is newer than the list.
            Some(Keeper::Name) => named.changed().await.map_err(io::Error::other)?,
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

    let is_mounted = netns_names::read()?.contains(&netns_number(netns)?);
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
