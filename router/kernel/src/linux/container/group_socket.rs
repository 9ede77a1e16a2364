//! Packet sockets for the multicast and broadcast frames of a container, and for those to the MAC
//! addresses of other containers, on its interface in weft's network namespace.
//!
//! The sockets are bound to one interface and IP version. So the packets of other interfaces and
//! those on the fast path cost nothing, and a container that floods fills only its own queue.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use nix::net::if_::if_nametoindex;
use nix::sys::socket::{setsockopt, sockopt::RcvBufForce};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use weft_model::EndpointId;

use crate::error::{Doing, KernelError, Result};
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::system::sys;
use crate::plan::veth_name;

const ETHER_TYPES: [u16; 2] = [libc::ETH_P_IP as u16, libc::ETH_P_IPV6 as u16];
/// Queue for a burst, in bytes. The kernel counts each packet with its overhead.
const QUEUE: usize = 1 << 20;

/// Instructions of classic BPF (linux/bpf_common.h).
const LOAD_BYTE: u16 = (libc::BPF_LD | libc::BPF_B | libc::BPF_ABS) as u16;
const LOAD_HALF: u16 = (libc::BPF_LD | libc::BPF_H | libc::BPF_ABS) as u16;
const JUMP_IF_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;
/// `SKF_AD_OFF + SKF_AD_PKTTYPE` (linux/filter.h): the type of packet, by its destination MAC
/// address.
const PACKET_TYPE: u32 = (libc::SKF_AD_OFF + libc::SKF_AD_PKTTYPE) as u32;
/// Offset of the source address in an IPv6 packet behind its Ethernet header.
const SOURCE6: u32 = 14 + 8;
/// First 16 bits of link-local addresses. Their next 48 bits are zero (RFC 4291 §2.5.6).
const LINK_LOCAL: u32 = 0xfe80;
/// `PACKET_HOST` (linux/if_packet.h): to the interface's own MAC address, the gateway's. Such
/// packets are routed.
const ROUTED: u32 = 0;

/// Longest frame: one whose datagrams were merged, with a virtio header.
const MAX_FRAME: usize = 10 + 14 + (1 << 16);
/// Maximum number of frames that are read at once, so that other tasks get their turn.
const BURST: usize = 64;

/// Reads a container's frames of one IP version that are not for the gateway, and writes frames to
/// the container. Each has a virtio header before it (packet(7), `PACKET_VNET_HDR`).
#[derive(Debug)]
pub struct GroupSocket(Option<AsyncFd<OwnedFd>>);

impl WeftNetns {
    /// Opens the sockets of an attached container, for IPv4 and IPv6. Must be called within a tokio
    /// runtime.
    pub fn group_sockets(&self, id: &EndpointId) -> Result<[GroupSocket; 2]> {
        let veth = veth_name(id);
        let doing = || format!("open packet sockets on {veth}");
        let [v4, v6] = self.run(|| {
            let device = if_nametoindex(veth.as_str()).doing(doing)?;
            let [v4, v6] = ETHER_TYPES.map(|ether_type| open(ether_type, device).doing(doing));
            Ok::<_, KernelError>([v4?, v6?])
        })??;

        Ok([
            GroupSocket::new(v4).doing(doing)?,
            GroupSocket::new(v6).doing(doing)?,
        ])
    }
}

fn open(ether_type: u16, device: u32) -> io::Result<Socket> {
    // With protocol 0, it receives nothing until it is bound.
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(0)))?;
    socket.set_nonblocking(true)?;
    socket.attach_filter(&filter(ether_type))?;
    sys::use_virtio_headers(socket.as_fd())?;
    // In a user namespace, the host's limit applies.
    setsockopt(&socket, RcvBufForce, &QUEUE).or_else(|_| socket.set_recv_buffer_size(QUEUE))?;

    socket.bind(&sys::behind_device(ether_type, device, [0; 6])?)?;
    Ok(socket)
}

/// Accepts frames to other MAC addresses than the gateway's, and IPv6 packets with a link-local
/// source address, which the kernel must not route.
fn filter(ether_type: u16) -> Vec<SockFilter> {
    let instruction = SockFilter::new;
    let mut filter = vec![instruction(LOAD_BYTE, 0, 0, PACKET_TYPE)];
    if i32::from(ether_type) == libc::ETH_P_IPV6 {
        filter.extend([
            instruction(JUMP_IF_EQUAL, 0, 3, ROUTED),
            instruction(LOAD_HALF, 0, 0, SOURCE6),
            instruction(JUMP_IF_EQUAL, 1, 0, LINK_LOCAL),
        ]);
    } else {
        filter.push(instruction(JUMP_IF_EQUAL, 0, 1, ROUTED));
    }
    filter.extend([
        instruction(RETURN, 0, 0, 0),
        instruction(RETURN, 0, 0, u32::MAX),
    ]);
    filter
}

impl GroupSocket {
    fn new(socket: Socket) -> io::Result<Self> {
        sys::awaitable(socket.into(), Interest::READABLE)
            .map(Some)
            .map(Self)
    }

    fn socket(&self) -> &AsyncFd<OwnedFd> {
        self.0.as_ref().expect("only drop takes the socket")
    }

    /// Waits for frames, and passes each to `handle`. Fails if the interface is down or gone.
    pub async fn receive(&self, mut handle: impl FnMut(&mut [u8])) -> io::Result<()> {
        let mut ready = self.socket().readable().await?;
        let mut frame = vec![0; MAX_FRAME];
        for _ in 0..BURST {
            match ready.try_io(|socket| Ok(nix::unistd::read(socket, &mut frame)?)) {
                Ok(Ok(length)) => handle(&mut frame[..length]),
                // Before Linux 6.2, merged datagrams have no virtio header. Such a frame is lost.
                Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => {}
                Ok(Err(error)) => return Err(error),
                Err(_would_block) => break,
            }
        }
        Ok(())
    }

    /// Sends a frame to the container.
    pub fn send(&self, frame: &[u8]) -> io::Result<()> {
        nix::unistd::write(self.socket().get_ref(), frame)?;
        Ok(())
    }

    /// Returns the number of frames that found the queue full since the last call.
    pub fn take_dropped(&self) -> u32 {
        sys::take_dropped_frames(self.socket().get_ref().as_fd()).unwrap_or_default()
    }
}

impl Drop for GroupSocket {
    /// Closing a packet socket waits for a grace period of RCU, about 15 ms, which would stop other
    /// tasks.
    fn drop(&mut self) {
        let socket = self.0.take().map(AsyncFd::into_inner);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || drop(socket));
        }
    }
}
