//! System calls without a safe wrapper: `ioctl` on the TAP, `poll`, event counters, numeric
//! socket options, and scheduling. This is the only unsafe code of the crate.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::time::Duration;

/// Builds a `struct ifreq`. The name must have at most 15 bytes and no NUL.
fn request(name: &str) -> io::Result<libc::ifreq> {
    // SAFETY: `ifreq` is plain data, and zero is a valid value for every member of its union.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    if name.is_empty() || name.len() >= libc::IFNAMSIZ || name.contains('\0') {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    }

    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = from as libc::c_char;
    }
    Ok(request)
}

fn ioctl_request(
    fd: BorrowedFd<'_>,
    what: libc::Ioctl,
    request: &mut libc::ifreq,
) -> io::Result<()> {
    // SAFETY: callers only pass requests whose argument is a `struct ifreq`, which outlives the
    // call.
    let result = unsafe { libc::ioctl(fd.as_raw_fd(), what, std::ptr::from_mut(request)) };
    check(result).map(drop)
}

fn ioctl_number(fd: BorrowedFd<'_>, what: libc::Ioctl, number: libc::c_ulong) -> io::Result<()> {
    // SAFETY: callers only pass requests whose argument is the number itself, so no memory is
    // accessed.
    let result = unsafe { libc::ioctl(fd.as_raw_fd(), what, number) };
    check(result).map(drop)
}

fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(result)
    }
}

/// Whether a TAP can have several queues. This is fixed when the device is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TapKind {
    OneQueue,
    ManyQueues,
}

impl TapKind {
    /// Returns the kind for this number of queues.
    pub(crate) fn of(queues: usize) -> Self {
        match queues {
            ..=1 => TapKind::OneQueue,
            _ => TapKind::ManyQueues,
        }
    }

    pub(crate) fn other(self) -> Self {
        match self {
            TapKind::OneQueue => TapKind::ManyQueues,
            TapKind::ManyQueues => TapKind::OneQueue,
        }
    }

    /// Returns the flags for a TAP with virtio headers and without packet information.
    fn flags(self) -> libc::c_int {
        let common = libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR;
        match self {
            TapKind::OneQueue => common,
            TapKind::ManyQueues => common | libc::IFF_MULTI_QUEUE,
        }
    }
}

/// Attaches the open `/dev/net/tun` to the TAP `name` as a queue, and creates the device if
/// necessary. Fails with `EINVAL` if the device has the other kind.
pub(crate) fn attach_tap(tun: BorrowedFd<'_>, name: &str, kind: TapKind) -> io::Result<()> {
    let mut request = request(name)?;
    request.ifr_ifru.ifru_flags = kind.flags() as libc::c_short;
    ioctl_request(tun, libc::TUNSETIFF, &mut request)
}

/// Returns the kind of the TAP `name`, if this descriptor is one of its queues and the device still
/// exists.
pub(crate) fn tap_kind(fd: BorrowedFd<'_>, name: &str) -> Option<TapKind> {
    let mut found = request(name).ok()?;
    let wanted = found.ifr_name;
    ioctl_request(fd, libc::TUNGETIFF, &mut found).ok()?;
    if found.ifr_name != wanted {
        return None;
    }

    // SAFETY: the preceding call has set this member of the union.
    let flags = libc::c_int::from(unsafe { found.ifr_ifru.ifru_flags });
    // Any other flag, such as that of a detached queue, means another kind.
    [TapKind::OneQueue, TapKind::ManyQueues]
        .into_iter()
        .find(|kind| flags & !libc::IFF_PERSIST == kind.flags())
}

/// Returns the network namespace of a TAP or a socket.
pub(crate) fn namespace_of(fd: BorrowedFd<'_>, of: NamespaceOf) -> io::Result<OwnedFd> {
    let what = match of {
        NamespaceOf::Tap => TUNGETDEVNETNS,
        NamespaceOf::Socket => SIOCGSKNS,
    };

    // SAFETY: neither request takes an argument.
    let namespace = check(unsafe { libc::ioctl(fd.as_raw_fd(), what) })?;
    // SAFETY: the call succeeded, so the descriptor is open, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(namespace) })
}

/// Type of the descriptor for [`namespace_of`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NamespaceOf {
    Tap,
    Socket,
}

/// linux/if_tun.h: `_IO('T', 227)`, since Linux 5.2.
const TUNGETDEVNETNS: libc::Ioctl = 0x54e3;
/// linux/sockios.h, since Linux 4.10.
const SIOCGSKNS: libc::Ioctl = 0x894c;

/// Sets whether the TAP survives the closing of its last descriptor.
pub(crate) fn set_persistent(tun: BorrowedFd<'_>, persists: bool) -> io::Result<()> {
    ioctl_number(tun, libc::TUNSETPERSIST, persists.into())
}

/// Sets the offloads that the reader of the TAP supports.
pub(crate) fn set_offloads(tun: BorrowedFd<'_>, offloads: libc::c_uint) -> io::Result<()> {
    ioctl_number(tun, libc::TUNSETOFFLOAD, libc::c_ulong::from(offloads))
}

/// Sets the length of the virtio header.
pub(crate) fn set_vnet_length(tun: BorrowedFd<'_>, length: libc::c_int) -> io::Result<()> {
    // SAFETY: TUNSETVNETHDRSZ reads one int, which outlives the call.
    let result = unsafe {
        libc::ioctl(
            tun.as_raw_fd(),
            libc::TUNSETVNETHDRSZ,
            std::ptr::from_ref(&length),
        )
    };
    check(result).map(drop)
}

/// Sets the device's MAC address. Here and below, `socket` may be any socket in the device's
/// namespace.
pub(crate) fn set_mac(socket: BorrowedFd<'_>, name: &str, mac: [u8; 6]) -> io::Result<()> {
    let mut request = request(name)?;
    let mut address = libc::sockaddr {
        sa_family: libc::ARPHRD_ETHER,
        sa_data: [0; 14],
    };
    for (to, from) in address.sa_data.iter_mut().zip(mac) {
        *to = from as libc::c_char;
    }

    request.ifr_ifru.ifru_hwaddr = address;
    ioctl_request(socket, libc::SIOCSIFHWADDR as libc::Ioctl, &mut request)
}

/// Whether the device has this MAC address.
pub(crate) fn has_mac(socket: BorrowedFd<'_>, name: &str, mac: [u8; 6]) -> io::Result<bool> {
    let mut request = request(name)?;
    ioctl_request(socket, libc::SIOCGIFHWADDR as libc::Ioctl, &mut request)?;
    // SAFETY: the preceding call has set this member of the union.
    let found = unsafe { request.ifr_ifru.ifru_hwaddr }.sa_data;
    Ok(found.map(|byte| byte as u8).starts_with(&mac))
}

pub(crate) fn set_mtu(socket: BorrowedFd<'_>, name: &str, mtu: u32) -> io::Result<()> {
    let mut request = request(name)?;
    request.ifr_ifru.ifru_mtu =
        libc::c_int::try_from(mtu).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    ioctl_request(socket, libc::SIOCSIFMTU as libc::Ioctl, &mut request)
}

pub(crate) fn set_up(socket: BorrowedFd<'_>, name: &str) -> io::Result<()> {
    let mut request = request(name)?;
    request.ifr_ifru.ifru_flags = flags(socket, name)? | libc::IFF_UP as libc::c_short;
    ioctl_request(socket, libc::SIOCSIFFLAGS as libc::Ioctl, &mut request)
}

/// Whether the kernel already sends packets through the device.
pub(crate) fn is_running(socket: BorrowedFd<'_>, name: &str) -> io::Result<bool> {
    Ok(flags(socket, name)? & libc::IFF_RUNNING as libc::c_short != 0)
}

/// Whether a process reads the TAP. [`is_running`] may remain true for a second after the last
/// reader has gone.
pub(crate) fn has_carrier(socket: BorrowedFd<'_>, name: &str) -> io::Result<bool> {
    /// `struct ethtool_value`.
    #[repr(C)]
    struct Value {
        cmd: u32,
        data: u32,
    }

    let mut link = Value {
        cmd: ETHTOOL_GLINK,
        data: 0,
    };

    let mut request = request(name)?;
    request.ifr_ifru.ifru_data = std::ptr::from_mut(&mut link).cast();
    ioctl_request(socket, libc::SIOCETHTOOL as libc::Ioctl, &mut request)?;
    Ok(link.data != 0)
}

/// linux/ethtool.h.
const ETHTOOL_GLINK: u32 = 0xa;

fn flags(socket: BorrowedFd<'_>, name: &str) -> io::Result<libc::c_short> {
    let mut request = request(name)?;
    ioctl_request(socket, libc::SIOCGIFFLAGS as libc::Ioctl, &mut request)?;
    // SAFETY: the preceding call has set this member of the union.
    Ok(unsafe { request.ifr_ifru.ifru_flags })
}

/// Creates an event counter (eventfd(2)), which wakes threads that poll it.
pub(crate) fn event_counter() -> io::Result<OwnedFd> {
    // SAFETY: no memory is accessed.
    let fd = check(unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) })?;
    // SAFETY: the call succeeded, so `fd` is open, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Waits until one of `fds` is readable or broken, or for `timeout` milliseconds (-1: no limit).
/// Returns which ones are.
pub(crate) fn wait_readable<const N: usize>(
    fds: [BorrowedFd<'_>; N],
    timeout: i32,
) -> io::Result<[bool; N]> {
    wait_any(fds.map(Some), timeout)
}

/// Like [`wait_readable`], but ignores entries that are `None`.
pub(crate) fn wait_any<const N: usize>(
    fds: [Option<BorrowedFd<'_>>; N],
    timeout: i32,
) -> io::Result<[bool; N]> {
    wait(fds.map(|fd| (fd, libc::POLLIN)), timeout)
}

/// Waits until `waker` is readable or the TAP is gone. Ignores packets in the TAP. Returns which of
/// the two happened.
pub(crate) fn wait_woken(waker: BorrowedFd<'_>, tap: BorrowedFd<'_>) -> io::Result<[bool; 2]> {
    // A TAP never reports POLLPRI, but waiting for it still returns POLLERR when the device is
    // removed.
    wait(
        [(Some(waker), libc::POLLIN), (Some(tap), libc::POLLPRI)],
        -1,
    )
}

/// Waits until `fd` is writable.
pub(crate) fn wait_writable(fd: BorrowedFd<'_>, timeout: i32) -> io::Result<bool> {
    wait([(Some(fd), libc::POLLOUT)], timeout).map(|[ready]| ready)
}

fn wait<const N: usize>(
    fds: [(Option<BorrowedFd<'_>>, libc::c_short); N],
    timeout: i32,
) -> io::Result<[bool; N]> {
    let mut polled = fds.map(|(fd, events)| libc::pollfd {
        // poll(2) skips negative descriptors.
        fd: fd.map_or(-1, |fd| fd.as_raw_fd()),
        events,
        revents: 0,
    });

    // SAFETY: `polled` is an array of N entries and outlives the call.
    let result = unsafe { libc::poll(polled.as_mut_ptr(), N as libc::nfds_t, timeout) };
    match check(result) {
        Err(err) if err.kind() == io::ErrorKind::Interrupted => Ok([false; N]),
        Err(err) => Err(err),
        Ok(_) => Ok(polled.map(|p| p.revents != 0)),
    }
}

pub(crate) fn set_option(
    socket: BorrowedFd<'_>,
    level: libc::c_int,
    option: libc::c_int,
    value: libc::c_int,
) -> io::Result<()> {
    // SAFETY: the kernel reads one int, which outlives the call.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            level,
            option,
            std::ptr::from_ref(&value).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        )
    };
    check(result).map(drop)
}

pub(crate) fn option(
    socket: BorrowedFd<'_>,
    level: libc::c_int,
    option: libc::c_int,
) -> io::Result<libc::c_int> {
    let mut value: libc::c_int = 0;
    let mut length = size_of::<libc::c_int>() as libc::socklen_t;

    // SAFETY: the kernel writes at most `length` bytes, the size of an int, and both variables
    // outlive the call.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            level,
            option,
            std::ptr::from_mut(&mut value).cast(),
            &mut length,
        )
    };
    check(result).map(|_| value)
}

/// Returns the bytes in the socket's send buffer that have not left the host, including the
/// kernel's overhead.
pub(crate) fn unsent(socket: BorrowedFd<'_>) -> io::Result<u64> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: TIOCOUTQ (SIOCOUTQ) writes one int, which outlives the call.
    let result = unsafe {
        libc::ioctl(
            socket.as_raw_fd(),
            libc::TIOCOUTQ,
            std::ptr::from_mut(&mut bytes),
        )
    };
    check(result).map(|_| u64::try_from(bytes).unwrap_or(0))
}

/// Returns the bytes in a TCP socket's send buffer that have not been sent. Unacknowledged bytes
/// are excluded.
pub(crate) fn not_sent(socket: BorrowedFd<'_>) -> io::Result<u64> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: SIOCOUTQNSD writes one int, which outlives the call.
    let result = unsafe {
        libc::ioctl(
            socket.as_raw_fd(),
            SIOCOUTQNSD,
            std::ptr::from_mut(&mut bytes),
        )
    };
    check(result).map(|_| u64::try_from(bytes).unwrap_or(0))
}

/// linux/sockios.h.
const SIOCOUTQNSD: libc::Ioctl = 0x894b;

/// Opens a non-blocking socket for Ethernet frames of this EtherType on one device, in the calling
/// thread's namespace.
pub(crate) fn packet_socket(ether_type: u16, device: u32) -> io::Result<OwnedFd> {
    let kind = libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // With protocol 0, the socket receives nothing until it is bound to the device.
    // SAFETY: no memory is accessed.
    let fd = check(unsafe { libc::socket(libc::AF_PACKET, kind, 0) })?;
    // SAFETY: the call succeeded, so `fd` is open, and nothing else owns it.
    let socket = unsafe { OwnedFd::from_raw_fd(fd) };

    // SAFETY: `sockaddr_ll` is plain data, and zero is a valid value.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = libc::AF_PACKET as libc::c_ushort;
    address.sll_protocol = ether_type.to_be();
    address.sll_ifindex =
        libc::c_int::try_from(device).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;

    // SAFETY: the kernel reads one `sockaddr_ll`, which outlives the call.
    let result = unsafe {
        libc::bind(
            socket.as_raw_fd(),
            std::ptr::from_ref(&address).cast(),
            size_of::<libc::sockaddr_ll>() as libc::socklen_t,
        )
    };
    check(result).map(|_| socket)
}

/// Returns the calling thread's nice value.
pub(crate) fn nice() -> i32 {
    // SAFETY: no memory is accessed. The call can't fail for the calling thread.
    unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) }
}

/// Sets the calling thread's nice value and time slice, and keeps its policy (sched_setattr(2)). A
/// slice of zero is the default one. Linux before 6.12 ignores the slice.
pub(crate) fn set_scheduling(nice: i32, slice: Duration) -> io::Result<()> {
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: 0,
        sched_flags: libc::SCHED_FLAG_KEEP_POLICY as u64,
        sched_nice: nice,
        sched_priority: 0,
        sched_runtime: slice.as_nanos() as u64,
        sched_deadline: 0,
        sched_period: 0,
    };

    // SAFETY: the kernel reads one `sched_attr`, which outlives the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_sched_setattr,
            0,
            std::ptr::from_ref(&attributes),
            0,
        )
    };
    check(result as libc::c_int).map(drop)
}

/// Removes the remote address of a connected datagram socket.
pub(crate) fn disconnect(socket: BorrowedFd<'_>) -> io::Result<()> {
    let unspecified = libc::sockaddr {
        sa_family: libc::AF_UNSPEC as libc::sa_family_t,
        sa_data: [0; 14],
    };

    // SAFETY: the kernel reads one `sockaddr`, which outlives the call.
    let result = unsafe {
        libc::connect(
            socket.as_raw_fd(),
            std::ptr::from_ref(&unspecified),
            size_of::<libc::sockaddr>() as libc::socklen_t,
        )
    };
    check(result).map(drop)
}
