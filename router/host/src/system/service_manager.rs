//! Protocol with systemd and compatible service managers (sd_notify(3), sd_listen_fds(3)): reports
//! the daemon's state, and stores descriptors for the next process (`FDSTORE=1`): those of the
//! carrier and of the name servers, so that queries wait for the next process. Without
//! `NOTIFY_SOCKET`, nothing is done.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::net::UnixListener;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{ForeignRawFd, PidfdFlags, PidfdGetfdFlags, getpid, pidfd_getfd, pidfd_open};
use sd_notify::NotifyState;
use tracing::{debug, warn};
use weft_carrier::Descriptors;

pub const TAP: &str = "weft-tap";
pub const UDP4: &str = "weft-udp4";
pub const UDP6: &str = "weft-udp6";
/// All queues have the same name, and so have the listeners.
pub const TCP: &str = "weft-tcp";
/// Socket that owns the extra filter of the `vxlan` carrier.
pub const SHIELD: &str = "weft-shield";
/// Name server for this host's containers.
pub const DNS_UDP: &str = "weft-dns-udp";
pub const DNS_TCP: &str = "weft-dns-tcp";
/// Prefix for the sockets of a container's own name server; the number of its namespace follows.
/// Short, because all names together are one environment variable, which may have 128 KiB.
pub const INSIDE: &str = "names-";

/// Keeps the stored descriptors from programs that this process starts.
pub fn close_stored_on_exec() {
    // This sets `FD_CLOEXEC`. `stored` reports its errors.
    let _ = sd_notify::listen_fds();
}

/// Returns the stored descriptors with their names.
pub fn stored() -> Vec<(String, Result<OwnedFd>)> {
    match sd_notify::listen_fds_with_names() {
        Ok(listed) => listed.map(|(number, name)| (name, own(number))).collect(),
        Err(error) => {
            warn!(%error, "can't read the descriptors from the service manager");
            Vec::new()
        }
    }
}

/// Returns the listener of socket activation (`Accept=no`).
pub fn listener() -> Result<UnixListener> {
    let mut listed = sd_notify::listen_fds()?;
    let number = listed.next().context("no socket was passed")?;
    own(number).map(Into::into)
}

/// Takes ownership of an inherited descriptor: duplicates it, and closes the original.
fn own(number: RawFd) -> Result<OwnedFd> {
    let me = pidfd_open(getpid(), PidfdFlags::empty()).context("can't open this process")?;
    let fd = pidfd_getfd(&me, number as ForeignRawFd, PidfdGetfdFlags::empty())?;
    nix::unistd::close(number)?;
    Ok(fd)
}

/// Stores the carrier's descriptors, replacing earlier ones.
pub fn store_carrier(descriptors: &Descriptors) {
    forget_carrier();

    let Descriptors { taps, v4, v6, tcp } = descriptors;
    let single = [(UDP4, v4), (UDP6, v6)];
    let single = single
        .into_iter()
        .flat_map(|(name, fd)| Some((name, fd.as_ref()?)));
    let taps = taps.iter().map(|fd| (TAP, fd));
    let tcp = tcp.iter().map(|fd| (TCP, fd));
    for (name, fd) in taps.chain(single).chain(tcp) {
        store(name, &[fd]);
    }
}

/// Stores the listener of a published port until [`forget_listeners`].
///
/// It has the name of the carrier's listeners, because every version removes those at its start. Under
/// a name of its own, it would keep the port from a version before 0.7.0.
pub fn store_published(listener: &OwnedFd) {
    store(TCP, &[listener]);
}

/// Removes the stored TCP listeners of published ports and of the carrier.
pub fn forget_listeners() {
    remove(TCP);
}

/// Stores the name server's sockets, replacing earlier ones.
pub(crate) fn store_name_server(sockets: &weft_dns::Sockets) {
    forget_name_server();

    let weft_dns::Sockets { udp, tcp } = sockets;
    for socket in udp {
        store(DNS_UDP, &[socket]);
    }
    for socket in tcp {
        store(DNS_TCP, &[socket]);
    }
}

/// Stores the name server's sockets of the namespace with this number.
pub(crate) fn store_inside<T>(namespace: u64, sockets: &[(T, OwnedFd)]) {
    let sockets: Vec<&OwnedFd> = sockets.iter().map(|(_, socket)| socket).collect();
    store(&format!("{INSIDE}{namespace}"), &sockets);
}

/// Closes the stored sockets of that namespace.
pub(crate) fn forget_inside(namespace: u64) {
    remove(&format!("{INSIDE}{namespace}"));
}

/// Stores the socket that owns the `vxlan` carrier's extra filter, or none. The filter then
/// survives a daemon that is killed.
pub fn adopt_vxlan_filter(socket: Option<&OwnedFd>) {
    remove(SHIELD);
    if let Some(socket) = socket {
        store(SHIELD, &[socket]);
    }
}

fn store(name: &str, fds: &[impl AsFd]) {
    let state = [
        NotifyState::FdStore,
        NotifyState::FdName(name),
        // An ICMP error makes a socket readable with an error, for which systemd would drop it.
        NotifyState::Custom("FDPOLL=0"),
    ];
    let fds: Vec<BorrowedFd<'_>> = fds.iter().map(AsFd::as_fd).collect();
    log_failure(sd_notify::notify_with_fds(&state, &fds));
}

/// Removes the stored descriptors of carrier and name server, for `weft down`.
pub fn forget() {
    forget_carrier();
    forget_name_server();
}

/// Removes the stored sockets of the name server.
pub fn forget_name_server() {
    remove(DNS_UDP);
    remove(DNS_TCP);
}

fn forget_carrier() {
    for name in [TAP, UDP4, UDP6, TCP, SHIELD] {
        remove(name);
    }
}

fn remove(name: &str) {
    log_failure(sd_notify::notify(&[
        NotifyState::FdStoreRemove,
        NotifyState::FdName(name),
    ]));
}

pub fn ready() {
    log_failure(sd_notify::notify(&[NotifyState::Ready]));
}

/// Has the service manager expect [`alive`] within the returned time: `WatchdogSec=`, or else
/// `default`. The shipped unit sets none, because it must also run versions without a watchdog.
pub fn enable_watchdog(default: Duration) -> Duration {
    sd_notify::watchdog_enabled().unwrap_or_else(|| {
        let request = format!("WATCHDOG_USEC={}", default.as_micros());
        log_failure(sd_notify::notify(&[NotifyState::Custom(&request)]));
        default
    })
}

pub fn alive() {
    log_failure(sd_notify::notify(&[NotifyState::Watchdog]));
}

pub fn stopping() {
    log_failure(sd_notify::notify(&[NotifyState::Stopping]));
}

/// Logs errors, which don't affect the daemon.
fn log_failure(outcome: std::io::Result<()>) {
    if let Err(error) = outcome {
        debug!(%error, "can't notify the service manager");
    }
}
