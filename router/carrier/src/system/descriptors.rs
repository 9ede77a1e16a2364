//! Descriptors that can be passed on to the next process with a carrier on the same device and
//! port.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nix::sys::stat::fstat;

use crate::system::sys::{self, NamespaceOf};

/// The TAP's queues and the underlay's sockets. While a queue is open, the kernel keeps the next
/// hops on the device, and packets wait in queues and socket buffers. Only one carrier may read at
/// a time: the next one must start after the last one has stopped.
#[derive(Debug, Default)]
pub struct Descriptors {
    pub taps: Vec<OwnedFd>,
    pub v4: Option<OwnedFd>,
    /// `None` if the host has no IPv6.
    pub v6: Option<OwnedFd>,
    /// TCP listeners, one per IP version. Empty without a TCP port.
    pub tcp: Vec<OwnedFd>,
}

/// Whether the device or socket behind `fd` is in `namespace`.
pub(crate) fn lives_in(fd: BorrowedFd<'_>, of: NamespaceOf, namespace: BorrowedFd<'_>) -> bool {
    let Ok(home) = sys::namespace_of(fd, of) else {
        return false;
    };
    match (fstat(home.as_fd()), fstat(namespace)) {
        (Ok(home), Ok(wanted)) => (home.st_dev, home.st_ino) == (wanted.st_dev, wanted.st_ino),
        _ => false,
    }
}
