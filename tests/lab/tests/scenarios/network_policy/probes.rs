//! Tries many connections at once, with sockets that the test opens in other network namespaces.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, Ipv6Addr, Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

/// Ports at which each site listens.
pub(crate) const PORTS: [u16; 2] = [80, 81];
const SCTP: i32 = 132;
/// How long the expected probes of a round may take.
const TIMEOUT: Duration = Duration::from_millis(500);
/// How much longer the others get. The packets of all are sent at the same time.
const GRACE: Duration = Duration::from_millis(60);

/// Makes each datagram unique.
static NEXT_TAG: AtomicU32 = AtomicU32::new(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Tcp,
    Udp,
    /// Only the first packet of an association, because the kernel may lack SCTP sockets.
    Sctp,
}

/// A network namespace with servers.
pub(crate) struct Site {
    netns: File,
    listeners: Vec<Socket>,
    /// The last four bytes of a UDP datagram are its tag.
    udp: Vec<Socket>,
    sctp: [Socket; 2],
}

impl Site {
    pub(crate) fn open(netns: &str) -> Self {
        let netns = File::open(netns).unwrap();
        let sockets = weft_kernel::inside(netns.as_fd(), || {
            let listeners = PORTS.map(|port| bound(Type::STREAM, port));
            let udp = PORTS.map(|port| bound(Type::DGRAM, port));
            (listeners, udp, [Domain::IPV4, Domain::IPV6].map(raw))
        });
        let (listeners, udp, sctp) = sockets.unwrap();
        // weft reports a server that leaves connections waiting, also between the rounds of probes.
        for listener in &listeners {
            listener.listen(1024).unwrap();
            listener.set_nonblocking(false).unwrap();
            let listener = listener.try_clone().unwrap();
            std::thread::spawn(move || while listener.accept().is_ok() {});
        }
        Self {
            netns,
            listeners: listeners.into(),
            udp: udp.into(),
            sctp,
        }
    }

    /// Whether one connection succeeds. `is_expected` only decides how long to wait.
    pub(crate) fn reaches(
        &self,
        server: &Site,
        to: SocketAddr,
        protocol: Protocol,
        is_expected: bool,
    ) -> bool {
        let probe = Probe {
            from: 0,
            to,
            protocol,
            is_expected,
        };
        differences(&[self, server], &[probe]).is_empty() == is_expected
    }

    fn receive(&self, tags: &mut BTreeSet<u32>) {
        let mut buffer = [0; 1500];
        for mut socket in self.udp.iter().chain(&self.sctp) {
            while let Ok(length) = socket.read(&mut buffer) {
                let tag = buffer[..length].last_chunk();
                tags.extend(tag.map(|tag| u32::from_be_bytes(*tag)));
            }
        }
    }
}

impl Drop for Site {
    /// Ends the threads that accept.
    fn drop(&mut self) {
        for listener in &self.listeners {
            let _ = listener.shutdown(Shutdown::Both);
        }
    }
}

fn bound(kind: Type, port: u16) -> Socket {
    let socket = Socket::new(Domain::IPV6, kind.nonblocking(), None).unwrap();
    socket.set_only_v6(false).unwrap();
    socket.set_reuse_address(true).unwrap();
    let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
    socket.bind(&any.into()).unwrap();
    socket
}

fn raw(domain: Domain) -> Socket {
    Socket::new(domain, Type::RAW.nonblocking(), Some(SCTP.into())).unwrap()
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Probe {
    /// Index of the client's site.
    pub(crate) from: usize,
    pub(crate) to: SocketAddr,
    pub(crate) protocol: Protocol,
    pub(crate) is_expected: bool,
}

enum Sent {
    Connection(Socket),
    Tag(u32),
}

impl Probe {
    /// Must be called in the client's namespace. A packet that can't be sent does not arrive.
    fn send(&self, site: &Site) -> Sent {
        let domain = Domain::for_address(self.to);
        let tag = NEXT_TAG.fetch_add(1, Ordering::Relaxed);
        match self.protocol {
            Protocol::Tcp => {
                let socket = Socket::new(domain, Type::STREAM.nonblocking(), None).unwrap();
                socket.set_linger(Some(Duration::ZERO)).unwrap();
                let _ = socket.connect(&self.to.into());
                return Sent::Connection(socket);
            }
            Protocol::Udp => {
                let socket = Socket::new(domain, Type::DGRAM, None).unwrap();
                let _ = socket.send_to(&tag.to_be_bytes(), &self.to.into());
            }
            Protocol::Sctp => {
                let socket = &site.sctp[usize::from(matches!(self.to.ip(), IpAddr::V6(_)))];
                let to = SocketAddr::new(self.to.ip(), 0);
                let _ = socket.send_to(&sctp_init(self.to.port(), tag), &to.into());
            }
        }
        Sent::Tag(tag)
    }
}

/// Returns an INIT chunk (RFC 9260 §3.3.2) that ends with the tag.
fn sctp_init(port: u16, tag: u32) -> Vec<u8> {
    let source = 1024 + (tag % 60_000) as u16;
    let mut packet = [source.to_be_bytes(), port.to_be_bytes()].concat();
    packet.extend([0; 8]);
    packet.extend([1, 0, 0, 20]);
    for word in [tag, 65_536, 0x0001_0001, tag] {
        packet.extend(word.to_be_bytes());
    }

    let mut crc = u32::MAX;
    for byte in &packet {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
        }
    }
    packet[8..12].copy_from_slice(&(!crc).to_le_bytes());
    packet
}

/// Sends all probes, and returns those with an unexpected outcome.
pub(crate) fn differences(sites: &[&Site], probes: &[Probe]) -> Vec<Probe> {
    let mut sent = Vec::new();
    for (index, site) in sites.iter().enumerate() {
        let own = probes.iter().filter(|probe| probe.from == index);
        let send = || Vec::from_iter(own.map(|probe| (*probe, probe.send(site))));
        sent.extend(weft_kernel::inside(site.netns.as_fd(), send).unwrap());
    }

    let mut tags = BTreeSet::new();
    let mut end = Instant::now() + TIMEOUT;
    loop {
        let is_last = Instant::now() >= end;
        for site in sites {
            site.receive(&mut tags);
        }
        let wrong = sent.iter().filter(|(probe, sent)| {
            let has_arrived = match sent {
                Sent::Connection(socket) => socket.peer_addr().is_ok(),
                Sent::Tag(tag) => tags.contains(tag),
            };
            has_arrived != probe.is_expected
        });
        let wrong: Vec<Probe> = wrong.map(|(probe, _)| *probe).collect();

        if is_last {
            return wrong;
        }
        if wrong.iter().all(|probe| !probe.is_expected) {
            end = end.min(Instant::now() + GRACE);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}
