//! The least that a tunnel in userspace can do: one thread that waits, reads and sends once for each
//! packet, without encryption.

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::libc;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use crate::{Result, say};

const DEVICE: u64 = 0;
const SOCKET: u64 = 1;

/// Forwards packets until the process is ended. Both ends use the same port.
pub(super) fn tunnel(name: &str, peer: SocketAddr) -> Result<()> {
    let mut device = create(name)?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, peer.port()))?;
    socket.connect(peer)?;
    socket.set_nonblocking(true)?;

    let epoll = Epoll::new(EpollCreateFlags::empty())?;
    epoll.add(&device, EpollEvent::new(EpollFlags::EPOLLIN, DEVICE))?;
    epoll.add(&socket, EpollEvent::new(EpollFlags::EPOLLIN, SOCKET))?;
    say("ready");

    let mut events = [EpollEvent::empty(); 2];
    let mut packet = [0; 2048];
    loop {
        let count = epoll.wait(&mut events, EpollTimeout::NONE).unwrap_or(0);
        // An error loses one packet, such as those before the peer has started.
        for event in &events[..count] {
            if event.data() == DEVICE {
                let length = device.read(&mut packet)?;
                let _ = socket.send(&packet[..length]);
            } else if let Ok(length) = socket.recv(&mut packet) {
                let _ = device.write(&packet[..length]);
            }
        }
    }
}

#[expect(unsafe_code, reason = "no dependency wraps TUNSETIFF")]
fn create(name: &str) -> Result<File> {
    let device = OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/net/tun")?;

    let mut request = libc::ifreq {
        ifr_name: [0; libc::IFNAMSIZ],
        ifr_ifru: libc::__c_anonymous_ifr_ifru {
            ifru_flags: (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short,
        },
    };
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = from as libc::c_char;
    }

    // SAFETY: the kernel reads and writes one `ifreq`, which outlives the call.
    Errno::result(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;
    Ok(device)
}
