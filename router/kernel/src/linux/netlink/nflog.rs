//! Receives the packets that nftables rules log to a group (linux/netfilter/nfnetlink_log.h).

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use nix::sys::socket::{SockProtocol, setsockopt, sockopt};

use super::conntrack::HEADER;
use super::raw::{ACK, Message, Notifications, RawSocket, attribute, be32, push, text};

const NFNL_SUBSYS_ULOG: u16 = 4;
const NFULNL_MSG_PACKET: u16 = NFNL_SUBSYS_ULOG << 8;
const NFULNL_MSG_CONFIG: u16 = NFNL_SUBSYS_ULOG << 8 | 1;
const NFULA_CFG_CMD: u16 = 1;
const NFULA_CFG_MODE: u16 = 2;
const NFULA_CFG_QTHRESH: u16 = 5;
const NFULNL_CFG_CMD_BIND: u8 = 1;
const NFULNL_COPY_PACKET: u8 = 2;
const NFULA_MARK: u16 = 2;
const NFULA_IFINDEX_INDEV: u16 = 4;
const NFULA_IFINDEX_OUTDEV: u16 = 5;
const NFULA_PAYLOAD: u16 = 9;
const NFULA_PREFIX: u16 = 10;
/// Bytes that are copied of each packet: an IPv6 header and the longest TCP header.
const COPIED: u32 = 40 + 60;
/// Receive buffer in bytes. The kernel counts 8 KiB for each packet.
const BUFFER: usize = 8 << 20;

pub(crate) struct Logged {
    pub(crate) prefix: String,
    pub(crate) mark: u32,
    /// Index of the device at which the packet leaves, or else of the one at which it has arrived.
    pub(crate) device: u32,
    /// The beginning of the IP packet.
    pub(crate) packet: Vec<u8>,
}

/// A reader in the namespace of the thread that opened it.
pub(crate) struct Log(RawSocket);

impl Log {
    /// Fails while another socket reads the group.
    pub(crate) fn open(group: u16) -> io::Result<Self> {
        let socket = RawSocket::open(SockProtocol::NetlinkNetFilter)?;
        // In a user namespace, the host's limit applies.
        setsockopt(&socket, sockopt::RcvBufForce, &BUFFER)
            .or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &BUFFER))?;

        let mut request = [[0, 0], group.to_be_bytes()].concat();
        push(&mut request, NFULA_CFG_CMD, &[NFULNL_CFG_CMD_BIND]);
        let mode = [&COPIED.to_be_bytes()[..], &[NFULNL_COPY_PACKET, 0]].concat();
        push(&mut request, NFULA_CFG_MODE, &mode);
        // By default, the kernel collects packets for a second.
        push(&mut request, NFULA_CFG_QTHRESH, &1_u32.to_be_bytes());
        socket.request(NFULNL_MSG_CONFIG, ACK, &request)?;
        Ok(Self(socket))
    }

    /// Returns the pending packets without waiting. Those that found the buffer full are lost.
    pub(crate) fn take(&self) -> io::Result<Vec<Logged>> {
        let (Notifications::Messages(messages) | Notifications::Overflow(messages)) =
            self.0.notifications()?;
        Ok(messages.iter().filter_map(read).collect())
    }
}

impl AsFd for Log {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn read(message: &Message) -> Option<Logged> {
    let body = message.body.get(HEADER..)?;
    let body = (message.kind == NFULNL_MSG_PACKET).then_some(body)?;
    let number = |kind| attribute(body, kind).and_then(be32);
    Some(Logged {
        prefix: attribute(body, NFULA_PREFIX).map(text).unwrap_or_default(),
        mark: number(NFULA_MARK).unwrap_or(0),
        device: number(NFULA_IFINDEX_OUTDEV).or(number(NFULA_IFINDEX_INDEV))?,
        packet: attribute(body, NFULA_PAYLOAD)?.to_vec(),
    })
}
