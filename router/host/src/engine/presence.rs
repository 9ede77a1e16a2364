//! Checks whether an engine runs on this host, without connecting to its socket.
//!
//! systemd may listen on this socket (`docker.socket`) and start the engine for the first client,
//! even if an administrator has just stopped it. The client then waits until the engine is ready.
//! At boot, the engine itself waits for weft.

use std::fs;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use nix::sys::socket::{getsockopt, sockopt};

use crate::config::DockerUse;
use crate::system::port_owner::{Descriptor, processes};

/// Sockets of engines.
const SOCKETS: [&str; 2] = ["/run/docker.sock", "/var/run/docker.sock"];
/// Paths at which distributions and Docker's own packages install the engine.
const PROGRAMS: [&str; 4] = [
    "/usr/bin/dockerd",
    "/usr/sbin/dockerd",
    "/usr/local/bin/dockerd",
    "/snap/bin/dockerd",
];
/// Process id of the service manager, if there is one.
const INIT: u32 = 1;
/// Value of the column `Flags` in `/proc/net/unix` for listening sockets (`__SO_ACCEPTCON`).
const LISTENING: &str = "00010000";

/// Returns the possible sockets of the engine. Leaves out links to podman's socket, which the
/// package podman-docker creates: podman has its own network driver, and each connection would
/// start its service.
pub fn sockets() -> impl Iterator<Item = &'static Path> {
    let sockets = SOCKETS.into_iter().map(Path::new);
    sockets.filter(|socket| {
        let real = fs::canonicalize(socket).unwrap_or_default();
        real.file_name().is_none_or(|name| name != "podman.sock")
    })
}

/// Whether this host's engine needs the network driver, now or when it starts. An engine in another
/// network namespace can't use the driver's interfaces.
pub fn needs_driver(wanted: DockerUse) -> bool {
    if sockets().any(|socket| inode(socket).is_some()) {
        return true;
    }

    // A socket that is not listed in this namespace belongs to an engine in another one, or to an
    // engine that has ended.
    if sockets().any(|socket| is_in_other_namespace(socket).unwrap_or_default()) {
        return false;
    }

    let is_installed = || PROGRAMS.iter().any(|program| Path::new(program).exists());
    wanted == DockerUse::On || (is_installed() && is_first_namespace())
}

/// Returns whether a connection to the engine's socket would start the engine, because an
/// administrator stopped it.
pub(crate) async fn is_stopped() -> bool {
    let checked = tokio::task::spawn_blocking(|| {
        let mut inodes = sockets().filter_map(inode);
        inodes.any(|inode| Listener::of(&inode).is_none())
    });
    checked.await.unwrap_or_default()
}

/// An engine that accepts connections, or will do so when it is ready.
#[derive(Clone, Debug, Default)]
pub struct Listener {
    /// The engine's descriptor, if the service manager has the socket too.
    shared: Option<Descriptor>,
}

impl Listener {
    pub fn find(socket: &Path) -> Option<Self> {
        Self::of(&inode(socket)?)
    }

    /// Whether a connection now would start an engine. An engine that stops closes its socket
    /// first, and then sends the events of its containers.
    pub fn has_left(&self) -> bool {
        self.shared.as_ref().is_some_and(|own| !own.is_open())
    }

    fn of(inode: &str) -> Option<Self> {
        let shared = match Descriptor::find(INIT, inode) {
            Some(_) => Some(engines().find_map(|pid| Descriptor::find(pid, inode))?),
            None => None,
        };
        Some(Self { shared })
    }
}

/// Returns the id of the engine's process, which has this socket.
pub fn process(socket: &Path) -> Option<u32> {
    let inode = inode(socket)?;
    engines().find(|pid| Descriptor::find(*pid, &inode).is_some())
}

fn engines() -> impl Iterator<Item = u32> {
    processes().filter(|pid| {
        let name = fs::read_to_string(format!("/proc/{pid}/comm"));
        name.is_ok_and(|name| name.starts_with("dockerd"))
    })
}

/// Returns the inode of the socket that listens at this path, if it was created in this network
/// namespace.
fn inode(socket: &Path) -> Option<String> {
    let table = fs::read_to_string("/proc/thread-self/net/unix").ok()?;
    listed(&table, &fs::canonicalize(socket).ok()?)
}

/// Finds the inode in `/proc/net/unix`. Columns 4, 7 and 8 are flags, inode and the path that was
/// passed to bind(2) (proc_pid_net(5)).
fn listed(table: &str, socket: &Path) -> Option<String> {
    table.lines().skip(1).find_map(|line| {
        let mut columns = line.split_whitespace().skip(3);
        let flags = columns.next()?;
        let inode = columns.nth(2)?;
        let path = columns.next()?;
        // /var/run is usually a link to /run, but not in weft's container image.
        let path = path
            .strip_prefix("/var")
            .filter(|p| p.starts_with("/run/"))
            .unwrap_or(path);

        let is_match = flags == LISTENING
            && Path::new(path).file_name() == socket.file_name()
            && fs::canonicalize(path).is_ok_and(|path| path == socket);
        is_match.then(|| inode.to_owned())
    })
}

fn is_in_other_namespace(socket: &Path) -> io::Result<bool> {
    let peer = getsockopt(&UnixStream::connect(socket)?, sockopt::PeerCredentials)?;
    Ok(namespace_of(&peer.pid().to_string()) != namespace_of("self"))
}

/// Whether weft runs in the host's first network namespace, in which an engine would start.
fn is_first_namespace() -> bool {
    namespace_of("1").is_some_and(|first| Some(first) == namespace_of("self"))
}

/// Returns the network namespace of a process, given by its directory in /proc.
fn namespace_of(process: &str) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{process}/ns/net")).ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn listening_socket_is_found_without_connecting() {
        let dir = std::env::temp_dir().join(format!("weft-presence-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let (socket, link) = (dir.join("engine.sock"), dir.join("link.sock"));
        let listener = UnixListener::bind(&socket).unwrap();
        listener.set_nonblocking(true).unwrap();
        std::os::unix::fs::symlink(&socket, &link).unwrap();
        assert!(inode(&socket).is_some());
        assert_eq!(inode(&link), inode(&socket));
        assert!(Listener::find(&socket).is_some());
        let no_client = listener.accept().map(drop).unwrap_err();
        assert_eq!(no_client.kind(), io::ErrorKind::WouldBlock);
        drop(listener);
        assert_eq!(inode(&socket), None);
        fs::remove_dir_all(&dir).unwrap();
        assert!(Listener::find(&socket).is_none());
    }
}
