//! System calls for which nix has no safe function. Apart from bpf(2) (`bpf.rs`), this is the only
//! unsafe code of the crate.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use socket2::SockAddr;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// `_IO(0xb7, 0x3)`, ioctl_ns(2): returns the type of a namespace.
const NS_GET_NSTYPE: libc::Ioctl = 0xb703;
/// linux/sockios.h, since Linux 4.9: returns the network namespace of a socket.
const SIOCGSKNS: libc::Ioctl = 0x894c;
/// linux/udp.h.
const UDP_ENCAP_ESPINUDP: libc::c_int = 2;

/// linux/random.h.
const RNDRESEEDCRNG: libc::Ioctl = 0x5207;

/// A page of memory that other processes may write to at any time.
pub(crate) type Page = [AtomicU64; 4096 / size_of::<u64>()];

/// Maps the first page of a file read-only, for the lifetime of this process. The page must exist.
pub(crate) fn map_page(file: BorrowedFd<'_>) -> io::Result<&'static Page> {
    let length = size_of::<Page>();
    let flags = libc::MAP_SHARED;
    // SAFETY: the kernel chooses the address, so no existing mapping is replaced.
    let page = unsafe {
        let start = std::ptr::null_mut();
        libc::mmap(start, length, libc::PROT_READ, flags, file.as_raw_fd(), 0)
    };
    if page == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }

    // SAFETY: the mapping is page-aligned, as long as `Page`, and never removed. Every bit pattern
    // is a valid integer, and atomics allow concurrent changes by others. Callers only load, which
    // needs no write access.
    Ok(unsafe { &*page.cast::<Page>() })
}

/// Makes all threads share two of glibc's heaps (mallopt(3)). By default there are eight for each
/// processor, and the short-lived threads that enter namespaces leave unused memory in all of them.
/// Call it before any thread is started.
pub fn limit_heaps() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes two integers, and only affects later allocations.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 2);
    }
}

/// Reseeds the kernel's random number generator. `device` must be /dev/urandom.
pub(crate) fn reseed_random(device: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: the descriptor is open during the call, and this request takes no argument.
    match unsafe { libc::ioctl(device.as_raw_fd(), RNDRESEEDCRNG) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns the `CLONE_NEW*` flag of a namespace's type.
pub(crate) fn namespace_kind(fd: BorrowedFd<'_>) -> io::Result<libc::c_int> {
    // SAFETY: the descriptor is open during the call, and this request takes no argument.
    let kind = unsafe { libc::ioctl(fd.as_raw_fd(), NS_GET_NSTYPE) };
    if kind < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(kind)
    }
}

/// Returns the network namespace of a socket.
pub(crate) fn namespace_of(socket: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    // SAFETY: the descriptor is open during the call, and this request takes no argument.
    let fd = unsafe { libc::ioctl(socket.as_raw_fd(), SIOCGSKNS) };
    match fd {
        // SAFETY: the kernel just returned this descriptor, and nothing else owns it.
        0.. => Ok(unsafe { OwnedFd::from_raw_fd(fd) }),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Opens a process descriptor, which keeps referring to the same process if its ID is reused.
pub(crate) fn pidfd_open(pid: u32) -> io::Result<OwnedFd> {
    let pid = libc::pid_t::try_from(pid).map_err(|_| io::Error::from_raw_os_error(libc::ESRCH))?;
    // SAFETY: pidfd_open(2) takes two integers and accesses no memory of this process.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    match libc::c_int::try_from(fd) {
        // SAFETY: the kernel just returned this descriptor, and nothing else owns it.
        Ok(fd) if fd >= 0 => Ok(unsafe { OwnedFd::from_raw_fd(fd) }),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Registers a descriptor with the tokio runtime.
pub(crate) fn awaitable(fd: OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an owned descriptor stays open and unchanged until it is dropped, and `AsyncFd` owns
    // it.
    Ok(unsafe { AsyncFd::register_with_interest(fd, interest)? })
}

/// Returns the address for a packet socket to send from a device to a MAC.
pub(crate) fn behind_device(ether_type: u16, device: u32, mac: [u8; 6]) -> io::Result<SockAddr> {
    let device = libc::c_int::try_from(device).map_err(|_| io::ErrorKind::InvalidInput)?;
    // SAFETY: `SockAddr` zeroes a `sockaddr_storage`, which is large enough and aligned for every
    // address type. The closure writes a complete `sockaddr_ll` and its length.
    let ((), address) = unsafe {
        SockAddr::try_init(|storage, length| {
            let address = &mut *storage.cast::<libc::sockaddr_ll>();
            address.sll_family = libc::AF_PACKET as libc::c_ushort;
            address.sll_protocol = ether_type.to_be();
            address.sll_ifindex = device;
            address.sll_halen = 6;
            address.sll_addr[..6].copy_from_slice(&mac);
            *length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
            Ok(())
        })
    }?;
    Ok(address)
}

/// Adds a virtio header to the frames of a packet socket (packet(7), `PACKET_VNET_HDR`). It
/// describes incomplete checksums and merged datagrams.
pub(crate) fn use_virtio_headers(socket: BorrowedFd<'_>) -> io::Result<()> {
    let on: libc::c_int = 1;
    // SAFETY: the descriptor is open during the call, and the pointer and length describe `on`.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_PACKET,
            libc::PACKET_VNET_HDR,
            (&raw const on).cast(),
            size_of_val(&on) as libc::socklen_t,
        )
    };
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// Returns the number of frames that a packet socket has dropped since the last call (packet(7),
/// `PACKET_STATISTICS`).
pub(crate) fn take_dropped_frames(socket: BorrowedFd<'_>) -> io::Result<u32> {
    // `struct tpacket_stats`: received and dropped frames.
    let mut counts = [0_u32; 2];
    let mut length = size_of_val(&counts) as libc::socklen_t;

    // SAFETY: the descriptor is open during the call. The kernel writes at most `length` bytes, the
    // size of `counts`.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_PACKET,
            libc::PACKET_STATISTICS,
            counts.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(counts[1])
    }
}

/// Waits until one of the descriptors is readable and returns which ones are. A process descriptor
/// is readable when the process has ended.
pub(crate) fn readable(fds: &[BorrowedFd<'_>], timeout: Option<Duration>) -> io::Result<Vec<bool>> {
    let mut polls: Vec<libc::pollfd> = fds
        .iter()
        .map(|fd| libc::pollfd {
            fd: fd.as_raw_fd(),
            events: libc::POLLIN,
            revents: 0,
        })
        .collect();
    let millis = timeout.map_or(-1, |t| {
        libc::c_int::try_from(t.as_millis()).unwrap_or(libc::c_int::MAX)
    });

    // SAFETY: the pointer and length describe `polls`, which outlives the call.
    let ready = unsafe { libc::poll(polls.as_mut_ptr(), polls.len() as libc::nfds_t, millis) };
    if ready < 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
        return Ok(vec![false; fds.len()]);
    }
    Ok(polls.iter().map(|p| p.revents != 0).collect())
}

/// Makes the kernel process ESP packets that arrive at this UDP socket (udp(7), RFC 3948). Only
/// packets that begin with four zero bytes can still be read from it.
pub(crate) fn encapsulate_esp(socket: BorrowedFd<'_>) -> io::Result<()> {
    let kind = UDP_ENCAP_ESPINUDP;
    // SAFETY: the descriptor is open during the call, and the pointer and length describe `kind`.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_UDP,
            libc::UDP_ENCAP,
            (&raw const kind).cast(),
            size_of_val(&kind) as libc::socklen_t,
        )
    };
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}
