//! A plain netlink socket for protocols that the crate rtnetlink does not support: next-hop
//! objects, nf_tables, connection tracking and notifications. Requests are built by hand. The
//! parser of the kernel's messages does not trust their lengths.

use std::cell::Cell;
use std::io;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, getsockname,
    getsockopt, recv, send, setsockopt, socket, sockopt,
};
use nix::sys::time::{TimeVal, TimeValLike};
use weft_model::Proto;

pub(crate) const REQUEST: u16 = 0x1;
pub(crate) const ACK: u16 = 0x4;
pub(crate) const DUMP: u16 = 0x300;
pub(crate) const REPLACE: u16 = 0x100;
pub(crate) const CREATE: u16 = 0x400;

const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const HEADER: usize = 16;
/// Receive buffer in bytes. The kernel sends at most 32 KiB at a time in a dump.
const BUFFER: usize = 64 << 10;
/// Bytes that every socket can send at once without a larger buffer.
const MIN_SEND_BUFFER: usize = 64 << 10;

/// A message: its type and flags, and the body after the netlink header.
pub(crate) struct Message {
    pub(crate) kind: u16,
    pub(crate) flags: u16,
    pub(crate) body: Vec<u8>,
}

/// A message that borrows from the receive buffer.
pub(crate) struct Answer<'a> {
    kind: u16,
    flags: u16,
    pub(crate) body: &'a [u8],
}

impl Answer<'_> {
    pub(crate) fn into_message(self) -> Message {
        Message {
            kind: self.kind,
            flags: self.flags,
            body: self.body.to_vec(),
        }
    }
}

/// A message of a transaction.
pub(crate) struct Request {
    pub(crate) kind: u16,
    pub(crate) flags: u16,
    pub(crate) body: Vec<u8>,
}

impl Request {
    pub(crate) fn bytes(&self) -> usize {
        HEADER + aligned(self.body.len())
    }
}

/// A netlink socket in the namespace of the thread that opened it.
#[derive(Debug)]
pub(crate) struct RawSocket {
    fd: OwnedFd,
    sequence: Cell<u32>,
}

impl RawSocket {
    /// Opens a socket for requests.
    pub(crate) fn open(protocol: SockProtocol) -> io::Result<Self> {
        Self::subscribe(protocol, 0)
    }

    /// Opens a socket for requests that also receives notifications of these groups (a bit mask).
    pub(crate) fn subscribe(protocol: SockProtocol, groups: u32) -> io::Result<Self> {
        let fd = socket(
            AddressFamily::Netlink,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            protocol,
        )?;
        Self::bind_socket(fd, groups)
    }

    /// Binds an open socket. Used for protocols without a constant in nix.
    pub(crate) fn bind_socket(fd: OwnedFd, groups: u32) -> io::Result<Self> {
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        // A missing answer means that weft's request was malformed. An error is better than a
        // blocked thread.
        setsockopt(&fd, sockopt::ReceiveTimeout, &TimeVal::seconds(5))?;
        let sequence = Cell::new(0);
        Ok(Self { fd, sequence })
    }

    /// Takes over a bound socket from another process.
    pub(crate) fn adopt(fd: OwnedFd) -> io::Result<Self> {
        // Answers to the other process may still arrive, so the sequence numbers must differ.
        let sequence = Cell::new(std::process::id() << 16);
        getsockname::<NetlinkAddr>(fd.as_raw_fd())?;
        Ok(Self { fd, sequence })
    }

    /// Sends a request and returns all answers.
    pub(crate) fn request(&self, kind: u16, flags: u16, body: &[u8]) -> io::Result<Vec<Message>> {
        let mut answers = Vec::new();
        self.each(kind, flags, body, |answer| {
            answers.push(answer.into_message())
        })?;
        Ok(answers)
    }

    /// Like [`Self::request`], but passes each answer to `take` without copying it. For tens of
    /// thousands of answers.
    pub(crate) fn each(
        &self,
        kind: u16,
        flags: u16,
        body: &[u8],
        mut take: impl FnMut(Answer<'_>),
    ) -> io::Result<()> {
        self.each_until(kind, flags, body, |answer| {
            take(answer);
            ControlFlow::Continue(())
        })
    }

    /// Like [`Self::each`], but can stop early. The socket then refuses further dumps.
    pub(crate) fn each_until(
        &self,
        kind: u16,
        flags: u16,
        body: &[u8],
        take: impl FnMut(Answer<'_>) -> ControlFlow<()>,
    ) -> io::Result<()> {
        let mut message = Vec::with_capacity(HEADER + body.len());
        let sequence = self.append(&mut message, kind, flags, body)?;
        send(self.fd.as_raw_fd(), &message, MsgFlags::empty())?;
        self.answers(sequence, take)
    }

    /// Sends all requests at once. Returns the first error. The request with [`ACK`] must be the
    /// last one that is answered; its answer confirms the whole transaction.
    pub(crate) fn transact(&self, requests: &[Request]) -> io::Result<()> {
        let mut bytes = Vec::new();
        let mut waits_for = None;
        for Request { kind, flags, body } in requests {
            let sequence = self.append(&mut bytes, *kind, *flags, body)?;
            if flags & ACK != 0 {
                waits_for = Some(sequence);
            }
        }

        // A transaction must be sent as one datagram.
        self.enlarge_send_buffer(bytes.len())?;
        send(self.fd.as_raw_fd(), &bytes, MsgFlags::empty())?;

        let mut buffer = vec![0; BUFFER];
        let first = self.sequence.get().wrapping_sub(requests.len() as u32);
        while waits_for.is_some() {
            let length = recv(self.fd.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
            for (seen, message) in messages(&buffer[..length]) {
                let is_ours = (1..=requests.len() as u32).contains(&seen.wrapping_sub(first));
                if is_ours && message.kind == NLMSG_ERROR {
                    code(message.body)?;
                    waits_for = waits_for.filter(|last| *last != seen);
                }
            }
        }
        Ok(())
    }

    /// Enlarges the send buffer. Returns the number of bytes that can be sent at once. It may be
    /// less than `wanted` in an unprivileged container, where `net.core.wmem_max` is the limit.
    pub(crate) fn enlarge_send_buffer(&self, wanted: usize) -> io::Result<usize> {
        if wanted <= MIN_SEND_BUFFER {
            return Ok(MIN_SEND_BUFFER);
        }

        let size = 2 * wanted;
        match setsockopt(&self.fd, sockopt::SndBufForce, &size) {
            Err(nix::errno::Errno::EPERM) => setsockopt(&self.fd, sockopt::SndBuf, &size)?,
            other => other?,
        }

        // Half of the buffer is for the kernel's own overhead.
        Ok(getsockopt(&self.fd, sockopt::SndBuf)? / 2)
    }

    /// Appends a message to the buffer and returns its sequence number.
    fn append(&self, bytes: &mut Vec<u8>, kind: u16, flags: u16, body: &[u8]) -> io::Result<u32> {
        let sequence = self.sequence.get().wrapping_add(1);
        self.sequence.set(sequence);

        let length = u32::try_from(HEADER + body.len())
            .map_err(|_| io::Error::from_raw_os_error(libc::EMSGSIZE))?;
        bytes.extend_from_slice(&length.to_ne_bytes());
        bytes.extend_from_slice(&kind.to_ne_bytes());
        bytes.extend_from_slice(&(flags | REQUEST).to_ne_bytes());
        bytes.extend_from_slice(&sequence.to_ne_bytes());
        bytes.extend_from_slice(&0u32.to_ne_bytes());
        bytes.extend_from_slice(body);
        bytes.resize(aligned(bytes.len()), 0);
        Ok(sequence)
    }

    /// Returns the socket's netlink port ID, which is unique in its namespace.
    pub(crate) fn port(&self) -> io::Result<u32> {
        Ok(getsockname::<NetlinkAddr>(self.fd.as_raw_fd())?.pid())
    }

    fn answers(
        &self,
        sequence: u32,
        mut take: impl FnMut(Answer<'_>) -> ControlFlow<()>,
    ) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER];
        loop {
            let length = recv(self.fd.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
            for (seen, message) in messages(&buffer[..length]) {
                if seen != sequence {
                    continue;
                }
                match message.kind {
                    NLMSG_DONE => return Ok(()),
                    NLMSG_ERROR => return code(message.body),
                    _ => {}
                }
                if take(message).is_break() {
                    return Ok(());
                }
            }
        }
    }

    /// Returns the pending notifications without waiting.
    pub(crate) fn notifications(&self) -> io::Result<Notifications> {
        let mut buffer = vec![0; BUFFER];
        let mut seen = Vec::new();
        loop {
            match recv(self.fd.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT) {
                Ok(length) => {
                    seen.extend(messages(&buffer[..length]).map(|(_, m)| m.into_message()))
                }
                Err(nix::errno::Errno::EAGAIN) => return Ok(Notifications::Messages(seen)),
                Err(nix::errno::Errno::ENOBUFS) => return Ok(Notifications::Overflow(seen)),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl AsFd for RawSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Result of reading notifications.
pub(crate) enum Notifications {
    Messages(Vec<Message>),
    /// Notifications were lost because the receive buffer was full. Holds those that were read
    /// until then; more may be pending.
    Overflow(Vec<Message>),
}

fn code(body: &[u8]) -> io::Result<()> {
    let code = bytes_at(body, 0).map_or(-libc::EBADMSG, i32::from_ne_bytes);
    if code == 0 {
        Ok(())
    } else {
        Err(io::Error::from_raw_os_error(code.saturating_abs()))
    }
}

fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (u32, Answer<'_>)> {
    std::iter::from_fn(move || {
        let header = bytes.get(..HEADER)?;
        let length = u32::from_ne_bytes(bytes_at(header, 0)?) as usize;
        let kind = u16::from_ne_bytes(bytes_at(header, 4)?);
        let flags = u16::from_ne_bytes(bytes_at(header, 6)?);
        let sequence = u32::from_ne_bytes(bytes_at(header, 8)?);

        let body = bytes.get(HEADER..length)?;
        bytes = bytes.get(aligned(length)..).unwrap_or_default();
        Some((sequence, Answer { kind, flags, body }))
    })
}

fn aligned(length: usize) -> usize {
    length.next_multiple_of(4)
}

/// Iterates over the attributes as (type without flags, value).
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let header = bytes.get(..4)?;
        let length = usize::from(u16::from_ne_bytes([header[0], header[1]]));
        let kind = u16::from_ne_bytes([header[2], header[3]]) & 0x3fff;

        let value = bytes.get(4..length)?;
        bytes = bytes.get(aligned(length)..).unwrap_or_default();
        Some((kind, value))
    })
}

/// Returns the value of the first attribute of this type.
pub(crate) fn attribute(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(k, _)| *k == kind).map(|(_, v)| v)
}

/// Appends a NUL byte, as the kernel expects strings.
pub(crate) fn terminated(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[0]].concat()
}

/// Parses a NUL-terminated string.
pub(crate) fn text(value: &[u8]) -> String {
    let end = value.iter().position(|b| *b == 0).unwrap_or(value.len());
    String::from_utf8_lossy(&value[..end]).into_owned()
}

/// Parses a 32-bit number in network byte order.
pub(crate) fn be32(value: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(value.try_into().ok()?))
}

/// Parses a 64-bit number in network byte order.
pub(crate) fn be64(value: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(value.try_into().ok()?))
}

/// Returns the field at an offset of a structure, or `None` if the structure is too short.
pub(crate) fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// Parses an address of either IP version.
pub(crate) fn ip_address(value: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(value).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from))
        .ok()
}

/// Parses the protocol number at the beginning of a value.
pub(crate) fn protocol(value: &[u8]) -> Option<Proto> {
    let mut known = [Proto::Tcp, Proto::Udp].into_iter();
    known.find(|proto| value.starts_with(&[proto.number()]))
}

pub(crate) fn push(body: &mut Vec<u8>, kind: u16, value: &[u8]) {
    // All values are short, or were copied from an attribute of the kernel.
    let length = u16::try_from(4 + value.len()).unwrap_or(4);
    body.extend_from_slice(&length.to_ne_bytes());
    body.extend_from_slice(&kind.to_ne_bytes());
    body.extend_from_slice(&value[..usize::from(length) - 4]);
    body.resize(aligned(body.len()), 0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_survive_a_round_trip() {
        let mut body = Vec::new();
        push(&mut body, 1, &[7]);
        push(&mut body, 2, b"weft\0");
        let found: Vec<_> = attributes(&body).collect();
        assert_eq!(found, vec![(1, &[7u8][..]), (2, &b"weft\0"[..])]);
        assert_eq!(text(found[1].1), "weft");
    }

    #[test]
    fn invalid_lengths_end_the_parsing() {
        assert_eq!(attributes(&[1, 0, 0]).count(), 0);
        assert_eq!(attributes(&[200, 0, 1, 0, 9]).count(), 0);
        assert_eq!(attributes(&[0, 0, 1, 0]).count(), 0);
        let endless = [0u8; 64];
        assert_eq!(attributes(&endless).count(), 0);
        assert_eq!(messages(&[0; 64]).count(), 0);
    }
}
