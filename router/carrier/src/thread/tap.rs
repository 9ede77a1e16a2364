//! The TAP: a persistent device in weft's network namespace. A thread that has entered the
//! namespace creates or adopts it.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use socket2::{Domain, Socket, Type};
use weft_model::layout;
use weft_model::layout::UDP_CARRIER_MAC;
use weft_model::underlay::{Offload, OffloadState};

use crate::error::CarrierError;
use crate::packet::offload::Offloads;
use crate::packet::vnet::VNET_LEN;
use crate::system::descriptors::lives_in;
use crate::system::sys::{self, NamespaceOf, TapKind};

/// How long a start waits for the kernel, or for the previous daemon to release the device.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The TAP. Any thread may read and write it.
///
/// With several queues, the kernel delivers the packets of a flow to the queue through which
/// packets of the other direction were last written.
#[derive(Debug)]
pub(crate) struct Tap {
    /// Contains at least one queue.
    queues: Vec<File>,
}

impl Tap {
    /// Opens the TAP `name` in the namespace `netns` with this number of queues, or adopts an
    /// existing one. `given` are queues of a previous carrier. With them, the device never goes
    /// down, and the packets in them are not lost. Queues of other devices are closed.
    pub(crate) fn open(
        netns: &OwnedFd,
        name: &str,
        mtu: u32,
        queues: usize,
        given: Vec<OwnedFd>,
    ) -> Result<Self, CarrierError> {
        let given = given
            .into_iter()
            .filter(|fd| sys::tap_kind(fd.as_fd(), name).is_some())
            .filter(|fd| lives_in(fd.as_fd(), NamespaceOf::Tap, netns.as_fd()));
        let given = given.map(File::from).collect();

        // A separate thread enters the namespace, so that the caller stays in its own. Opening the
        // device outside would silently create a second one there.
        std::thread::scope(|scope| {
            let inside = std::thread::Builder::new()
                .name("weft-tap".to_owned())
                .spawn_scoped(scope, || {
                    setns(netns, CloneFlags::CLONE_NEWNET)
                        .map_err(|errno| CarrierError::Netns(errno.into()))?;
                    open_here(name, mtu, queues, given)
                })
                .map_err(CarrierError::Threads)?;
            inside.join().unwrap_or_else(|panic| {
                std::panic::resume_unwind(panic);
            })
        })
    }

    /// Returns the number of queues: as requested, or one if the existing device supports only one.
    pub(crate) fn queues(&self) -> usize {
        self.queues.len()
    }

    /// Reads one frame from a queue, with its virtio header.
    pub(crate) fn read(&self, queue: usize, frame: &mut [u8]) -> io::Result<usize> {
        (&self.queues[queue]).read(frame)
    }

    /// Writes one frame, with its virtio header. Replies of the flow will arrive through the same
    /// queue.
    pub(crate) fn write(&self, queue: usize, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        (&self.queues[queue]).write_vectored(pieces)
    }

    /// Returns the descriptor of a queue, for waiting.
    pub(crate) fn queue(&self, queue: usize) -> BorrowedFd<'_> {
        self.queues[queue].as_fd()
    }

    /// Duplicates the descriptors of all queues.
    pub(crate) fn descriptors(&self) -> io::Result<Vec<OwnedFd>> {
        self.queues
            .iter()
            .map(|queue| queue.as_fd().try_clone_to_owned())
            .collect()
    }

    /// Tells the kernel which offloads weft supports. Those that the kernel does not support are
    /// switched off.
    pub(crate) fn use_offloads(&self, offloads: &Offloads) -> Result<(), CarrierError> {
        // The newest offloads are switched off first. Checksums are last, because the others need
        // them.
        for absent in [Offload::Uso, Offload::Tso, Offload::Csum] {
            if sys::set_offloads(self.queue(0), flags(offloads)).is_ok() {
                return Ok(());
            }
            offloads.step_down(absent, OffloadState::Absent);
        }

        sys::set_offloads(self.queue(0), 0).map_err(|source| CarrierError::Tap {
            name: layout::UDP_CARRIER.to_owned(),
            step: "offloads",
            source,
        })
    }
}

/// Returns the kernel's flags for the enabled offloads.
fn flags(offloads: &Offloads) -> libc::c_uint {
    let tso = libc::TUN_F_TSO4 | libc::TUN_F_TSO6 | libc::TUN_F_TSO_ECN;
    let all = [
        (Offload::Csum, libc::TUN_F_CSUM),
        (Offload::Tso, tso),
        (Offload::Uso, libc::TUN_F_USO4 | libc::TUN_F_USO6),
    ];

    let used = all
        .into_iter()
        .filter(|(offload, _)| offloads.is_on(*offload));
    used.fold(0, |flags, (_, flag)| flags | flag)
}

fn open_here(name: &str, mtu: u32, queues: usize, given: Vec<File>) -> Result<Tap, CarrierError> {
    let failed = |step: &'static str| {
        move |source: io::Error| CarrierError::Tap {
            name: name.to_owned(),
            step,
            source,
        }
    };
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).map_err(failed("socket"))?;
    let socket = socket.as_fd();

    let queues = if given.is_empty() {
        let first = open_tun().map_err(CarrierError::NoTun)?;
        take_over(&first, socket, name, TapKind::of(queues))
            .map_err(failed("attach: is another weft instance using it?"))?;
        with_further(vec![first], name, queues)
    } else {
        with_further(given, name, queues)
    };
    let tap = Tap {
        queues: queues.map_err(failed("attach"))?,
    };

    sys::set_persistent(tap.queue(0), true).map_err(failed("make persistent"))?;
    sys::set_vnet_length(tap.queue(0), VNET_LEN as libc::c_int).map_err(failed("header length"))?;
    // Setting a MAC, even the same one, makes the kernel delete all neighbours.
    if !sys::has_mac(socket, name, UDP_CARRIER_MAC).map_err(failed("MAC"))? {
        sys::set_mac(socket, name, UDP_CARRIER_MAC).map_err(failed("MAC"))?;
    }
    sys::set_mtu(socket, name, mtu).map_err(failed("MTU"))?;

    sys::set_up(socket, name).map_err(failed("up"))?;
    // Until the device runs, which takes a moment, the kernel drops packets for it.
    wait_until(|| sys::is_running(socket, name)).map_err(failed("run"))?;
    Ok(tap)
}

/// Creates or adopts the TAP of a WireGuard device in the calling thread's namespace. It exists
/// until the file is closed.
pub(crate) fn create_for_device(name: &str) -> io::Result<File> {
    let tap = open_tun()?;
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    take_over(&tap, socket.as_fd(), name, TapKind::OneQueue)?;

    sys::set_persistent(tap.as_fd(), false)?;
    sys::set_vnet_length(tap.as_fd(), VNET_LEN as libc::c_int)?;
    sys::set_offloads(tap.as_fd(), flags(&Offloads::new(&[Offload::Uso])))?;
    if !sys::has_mac(socket.as_fd(), name, layout::GATEWAY_MAC)? {
        sys::set_mac(socket.as_fd(), name, layout::GATEWAY_MAC)?;
    }
    sys::set_mtu(socket.as_fd(), name, layout::WIREGUARD_MTU.into())?;

    sys::set_up(socket.as_fd(), name)?;
    Ok(tap)
}

/// Creates an interface without traffic in the calling thread's namespace. The kernel removes it
/// when the descriptor is closed, so also when the process dies.
pub fn create_marker(name: &str) -> io::Result<OwnedFd> {
    let tap = open_tun()?;
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    take_over(&tap, socket.as_fd(), name, TapKind::OneQueue)?;
    sys::set_up(socket.as_fd(), name)?;
    Ok(tap.into())
}

fn open_tun() -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")
}

/// Attaches `tun` as the first queue of a device without a reader. Fails with "busy" while another
/// process reads the device, because a daemon that is shutting down could otherwise swallow
/// packets. A device of the other kind is replaced.
fn take_over(tun: &File, socket: BorrowedFd<'_>, name: &str, kind: TapKind) -> io::Result<()> {
    wait_until(|| {
        // This fails if there is no such device.
        if sys::has_carrier(socket, name).unwrap_or(false) {
            return Ok(false);
        }

        match sys::attach_tap(tun.as_fd(), name, kind) {
            Ok(()) => Ok(true),
            Err(err) if err.kind() == io::ErrorKind::ResourceBusy => Ok(false),
            Err(err) if err.raw_os_error() == Some(libc::EINVAL) => {
                let old = open_tun()?;
                sys::attach_tap(old.as_fd(), name, kind.other())?;
                sys::set_persistent(old.as_fd(), false).map(|()| false)
            }
            Err(err) => Err(err),
        }
    })
}

/// Opens further queues until there are `wanted`, if the device supports it. Surplus queues are
/// closed; packets in them are lost while a previous carrier still has them open.
fn with_further(mut queues: Vec<File>, name: &str, wanted: usize) -> io::Result<Vec<File>> {
    queues.truncate(wanted);
    if sys::tap_kind(queues[0].as_fd(), name) == Some(TapKind::ManyQueues) {
        while queues.len() < wanted {
            let tun = open_tun()?;
            sys::attach_tap(tun.as_fd(), name, TapKind::ManyQueues)?;
            queues.push(tun);
        }
    }
    Ok(queues)
}

/// Repeats `done` until it returns true, for at most [`TIMEOUT`].
fn wait_until(mut done: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
    let end = Instant::now() + TIMEOUT;
    while !done()? {
        if Instant::now() > end {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}
