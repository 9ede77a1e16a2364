//! Receives and sends many datagrams with one system call each: most of a query's cost is in the
//! kernel.
//!
//! Sending on the shared socket blocks, which never takes long; receiving does not.

use std::io::{IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::sys::socket::{
    ControlMessage, MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg, sendmsg,
};

/// Number of datagrams received with one call.
pub(crate) const MAX_DATAGRAMS: usize = 32;

pub(crate) struct Inbox {
    headers: MultiHeaders<SockaddrStorage>,
    bytes: Vec<u8>,
    max_length: usize,
}

impl Inbox {
    /// Longer datagrams are truncated.
    pub(crate) fn new(max_length: usize) -> Self {
        Self {
            headers: MultiHeaders::preallocate(MAX_DATAGRAMS, None),
            bytes: vec![0; MAX_DATAGRAMS * max_length],
            max_length,
        }
    }

    /// Passes on up to [`MAX_DATAGRAMS`] queued datagrams, in order of arrival.
    pub(crate) fn take(
        &mut self,
        socket: &UdpSocket,
        mut handle: impl FnMut(&[u8], SocketAddr),
    ) -> nix::Result<()> {
        let buffers = self.bytes.chunks_exact_mut(self.max_length);
        let mut buffers: Vec<_> = buffers.map(|buffer| [IoSliceMut::new(buffer)]).collect();
        let fd = socket.as_raw_fd();
        let flags = MsgFlags::MSG_DONTWAIT;
        let received = match recvmmsg(fd, &mut self.headers, &mut buffers, flags, None) {
            Err(Errno::EAGAIN | Errno::EINTR) => return Ok(()),
            received => received?,
        };

        for datagram in received {
            if let Some(from) = datagram.address.as_ref().and_then(socket_address) {
                handle(datagram.iovs().next().unwrap_or_default(), from);
            }
        }
        Ok(())
    }
}

fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address
        .as_sockaddr_in()
        .map(|v4| SocketAddr::V4((*v4).into()));
    v4.or_else(|| Some(SocketAddr::V6((*address.as_sockaddr_in6()?).into())))
}

/// Sends one reply. If that fails, it is lost like any datagram, and the client retries.
pub(crate) fn send_reply(socket: &UdpSocket, reply: &[u8], client: SocketAddr) {
    // A connected socket first reports the ICMP error that an earlier reply has caused.
    if socket.send_to(reply, client).is_err() {
        let _ = socket.send_to(reply, client);
    }
}

/// Sends replies. Replies of equal length to one client, such as another name server, leave as one
/// buffer that the kernel splits (`UDP_SEGMENT`). That costs a fraction of sending each.
pub(crate) struct Outbox {
    client: SocketAddr,
    /// Replies of equal length, concatenated.
    replies: Vec<u8>,
    reply_length: usize,
}

impl Outbox {
    /// Limit of the kernel for one buffer.
    const MAX_BUFFER: usize = 60_000;

    pub(crate) fn new() -> Self {
        Self {
            client: (Ipv4Addr::UNSPECIFIED, 0).into(),
            replies: Vec::new(),
            reply_length: 0,
        }
    }

    /// Queues a reply. It is sent with the following ones, or by [`Outbox::send`].
    pub(crate) fn add(&mut self, socket: &UdpSocket, reply: &[u8], client: SocketAddr) {
        let is_alike = client == self.client && reply.len() == self.reply_length;
        let max = Self::MAX_BUFFER.min(MAX_DATAGRAMS * self.reply_length);
        if !is_alike || self.replies.len() + reply.len() > max {
            self.send(socket);
            self.client = client;
            self.reply_length = reply.len();
        }

        self.replies.extend_from_slice(reply);
    }

    /// Sends the queued replies. A reply that can't be sent is lost like any datagram, and the
    /// client retries.
    pub(crate) fn send(&mut self, socket: &UdpSocket) {
        // Devices without checksum offload refuse segmented buffers.
        let has_several = self.replies.len() > self.reply_length;
        let is_sent = has_several && self.send_segmented(socket).is_ok();
        if !is_sent {
            for reply in self.replies.chunks(self.reply_length.max(1)) {
                send_reply(socket, reply, self.client);
            }
        }
        self.replies.clear();
    }

    fn send_segmented(&self, socket: &UdpSocket) -> nix::Result<usize> {
        let segment_size = u16::try_from(self.reply_length).map_err(|_| Errno::EMSGSIZE)?;
        sendmsg(
            socket.as_raw_fd(),
            &[IoSlice::new(&self.replies)],
            &[ControlMessage::UdpGsoSegments(&segment_size)],
            MsgFlags::empty(),
            Some(&SockaddrStorage::from(self.client)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_arrive_one_by_one_and_in_order_however_they_are_sent() {
        let [server, one, other] = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let mut sent = Vec::new();
        let mut outbox = Outbox::new();
        for (length, client) in [(50, &one), (50, &one), (50, &other), (50, &one), (7, &one)]
            .into_iter()
            .chain([(1232, &one); MAX_DATAGRAMS + 1])
            .chain([(9, &other)])
        {
            let reply = vec![sent.len() as u8; length];
            let to = client.local_addr().unwrap();
            outbox.add(&server, &reply, to);
            sent.push((to, reply));
        }
        outbox.send(&server);
        for client in [&one, &other] {
            let to = client.local_addr().unwrap();
            for (_, reply) in sent.iter().filter(|(client, _)| *client == to) {
                let mut buffer = [0; 2000];
                let length = client.recv(&mut buffer).unwrap();
                assert_eq!(&buffer[..length], reply);
            }
        }
    }

    #[test]
    fn queued_datagrams_are_received_in_order() {
        let [server, client] = [(); 2].map(|()| UdpSocket::bind("[::1]:0").unwrap());
        let (to, from) = (server.local_addr().unwrap(), client.local_addr().unwrap());
        let mut inbox = Inbox::new(4);
        let mut received = Vec::new();
        inbox.take(&server, |_, _| panic!("nothing came")).unwrap();
        for n in 0..=MAX_DATAGRAMS as u8 {
            client.send_to(&vec![n; n.into()], to).unwrap();
        }
        for _ in 0..2 {
            let keep = |bytes: &[u8], client| received.push((bytes.to_vec(), client));
            inbox.take(&server, keep).unwrap();
        }
        let cut = |n: u8| (vec![n; usize::from(n).min(4)], from);
        assert_eq!(
            received,
            (0..=MAX_DATAGRAMS as u8).map(cut).collect::<Vec<_>>()
        );
    }
}
