//! Relays published ports if the host's own firewall applies to them: with `--respect-firewall`,
//! and for IPv6 clients whose verdict only the kernel knows.
//!
//! Packets from outside are then not translated by rules, which would come before that firewall,
//! but reach a listener here. Accepted connections are relayed from the client's own address and
//! port, so that servers see the real client.
//!
//! Replies to such an address would leave the host. A packet mark and a routing rule return them to
//! the sockets here (`weft-lb`, `weft-kernel`).

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, TcpStream as StdTcpStream, UdpSocket as StdUdpSocket};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt,
};
use parking_lot::Mutex;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use tokio::io::Interest;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tracing::debug;
use weft_model::{AddressPlan, Proto};

use super::relays::PortLimit;
use super::sockets::is_here;
use super::vacancy::Vacancy;
use crate::reconcile::relayed_ports::RelayedPorts;
use crate::system::host_addresses::socket_address;

/// Idle time after which a UDP client is forgotten.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Idle time after which a new client of a full port can replace a client. A flood therefore
/// can't end busy flows.
const MIN_IDLE: Duration = Duration::from_secs(1);
/// Limit for packets that wait for a client's own socket.
const MAX_QUEUED: usize = 64;
/// Largest UDP packet, in bytes.
const MAX_DATAGRAM: usize = 65_535;

/// Target of a published port, in the client's IP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    plan: AddressPlan,
    vip: SocketAddr,
}

impl Target {
    pub(crate) fn new(plan: AddressPlan, vip: SocketAddr) -> Self {
        Self { plan, vip }
    }

    pub(crate) fn vip(self) -> SocketAddr {
        self.vip
    }

    fn for_client(self, client: IpAddr) -> SocketAddr {
        match (client, self.vip.ip()) {
            (IpAddr::V6(_), IpAddr::V4(vip)) => (self.plan.v6(vip), self.vip.port()).into(),
            _ => self.vip,
        }
    }
}

/// Targets of one port by the host's address; the key `None` stands for all others. The value
/// `None` closes the port at an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Targets(pub(super) BTreeMap<Option<IpAddr>, Option<Target>>);

impl Targets {
    pub(super) fn only(target: Target) -> Self {
        Self([(None, Some(target))].into())
    }

    pub(super) fn at(&self, addr: Option<IpAddr>) -> Option<Target> {
        *self.0.get(&addr).or_else(|| self.0.get(&None))?
    }
}

/// Clients of a published port that the daemon serves.
#[derive(Clone, Debug)]
pub(crate) enum Clients {
    /// The host's own processes, and the IPv6 clients of these ports. The host's rules forward all
    /// others.
    OwnAnd(RelayedPorts),
    /// All clients that the host's firewall accepts.
    All,
}

impl Clients {
    pub(super) fn are_all(&self) -> bool {
        matches!(self, Self::All)
    }

    /// Whether the daemon connects from this client's address.
    pub(super) fn keeps_address(&self, client: IpAddr, proto: Proto, port: u16) -> bool {
        match (self, client.to_canonical()) {
            (Self::All, _) => true,
            (Self::OwnAnd(ports), IpAddr::V6(ip)) => {
                // A connection can arrive while the rules change. Policies must never take it for
                // the host's, even if it fails without these rules.
                let is_relayed = proto == Proto::Tcp || ports.may_include(proto, port);
                is_relayed && !ip.is_unicast_link_local() && !is_here(client)
            }
            (Self::OwnAnd(_), IpAddr::V4(_)) => false,
        }
    }
}

/// Lets the host's rules deliver IPv6 connections for other ports to this listener.
pub(super) fn accept_other_ports(listener: &Socket) {
    if let Err(error) = listener.set_ip_transparent_v6(true) {
        debug!(%error, "a listener can't serve outside IPv6 clients");
    }
}

/// Connects from the client's address. Clients on this host are connected from the host's address
/// in the cluster.
pub(crate) async fn connect(client: SocketAddr, target: Target) -> io::Result<TcpStream> {
    let client = canonical(client);
    let target = target.for_client(client.ip());
    let socket = Socket::new(
        Domain::for_address(target),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_nonblocking(true)?;

    let is_foreign = bind_foreign(&socket, SocketAddr::new(client.ip(), 0))?;
    if is_foreign {
        let socket = StdTcpStream::from(socket);
        TcpSocket::from_std_stream(socket).connect(target).await
    } else {
        TcpStream::connect(target).await
    }
}

/// Binds the socket to a foreign address. Leaves it unbound and returns false for an address of
/// this host. The kernel then chooses the host's address in the cluster.
fn bind_foreign(socket: &Socket, source: SocketAddr) -> io::Result<bool> {
    let is_link_local = matches!(source.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local());
    if is_link_local {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }
    if is_here(source.ip()) {
        return Ok(false);
    }

    if source.is_ipv4() {
        socket.set_ip_transparent_v4(true)?
    } else {
        socket.set_ip_transparent_v6(true)?
    }
    socket.bind(&SockAddr::from(source)).map(|()| true)
}

/// Converts an IPv4-mapped IPv6 address to IPv4.
fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Flow {
    client: SocketAddr,
    /// Address of this host to which the client sends. Replies must be sent from it.
    local_ip: IpAddr,
}

/// Returns packets to the port's own loop. Between `bind` and `connect`, the socket of one client
/// receives those of all new clients.
type Strays = mpsc::Sender<(Flow, Vec<u8>)>;

struct FlowRelay {
    queue: mpsc::Sender<Vec<u8>>,
    last_packet: Arc<Mutex<Instant>>,
    task: AbortHandle,
}

/// Ends the flow that has been idle longest. Returns `None` if all flows are busy.
fn evict(known: &mut BTreeMap<Flow, FlowRelay>) -> Option<()> {
    let open = known.iter().filter(|(_, relay)| !relay.queue.is_closed());
    let times = open.map(|(flow, relay)| (*relay.last_packet.lock(), *flow));
    let (_, flow) = times.min().filter(|(at, _)| at.elapsed() >= MIN_IDLE)?;
    known.remove(&flow)?.task.abort();
    Some(())
}

/// Relays UDP packets of a published port. Each client gets its own sockets from its second packet
/// on. At the limit, a new client replaces an idle one. Once the sender of `targets` is dropped,
/// it closes all sockets and returns.
pub(super) async fn relay_datagrams(
    socket: Socket,
    targets: watch::Receiver<Targets>,
    clients: Clients,
    vacancy: Vacancy,
    limit: PortLimit,
) {
    let mut tasks = JoinSet::new();
    if let Err(error) = carry(socket, targets, clients, vacancy, limit, &mut tasks).await {
        debug!(%error, "stopped relaying a published UDP port");
    }
    tasks.shutdown().await;
}

async fn carry(
    socket: Socket,
    mut changes: watch::Receiver<Targets>,
    clients: Clients,
    vacancy: Vacancy,
    limit: PortLimit,
    tasks: &mut JoinSet<()>,
) -> io::Result<()> {
    // The clients' sockets are bound to the same port.
    socket.set_reuse_address(true)?;
    socket.set_recv_buffer_size(MAX_DATAGRAM * 4)?;
    if socket.local_addr()?.is_ipv4() {
        setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?
    } else {
        setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?
    }

    let socket = into_async(socket)?;
    let port = socket.local_addr()?.port();
    let mut known: BTreeMap<Flow, FlowRelay> = BTreeMap::new();
    let mut buffer = vec![0; MAX_DATAGRAM];
    let (strays, mut returned) = mpsc::channel(MAX_QUEUED);
    let mut targets = changes.borrow_and_update().clone();
    loop {
        let received = socket.async_io(Interest::READABLE, || receive(&socket, &mut buffer));
        let received = tokio::select! {
            biased;
            changed = changes.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
                let next = changes.borrow_and_update().clone();
                let is_kept = |ip| next.at(Some(ip)) == targets.at(Some(ip));
                known.retain(|flow, _| is_kept(flow.local_ip));
                targets = next;
                continue;
            }
            Some(_) = tasks.join_next() => continue,
            stray = returned.recv() => stray,
            received = received => received?,
        };
        let Some((flow, datagram)) = received else {
            continue;
        };
        let Some(target) = targets.at(Some(flow.local_ip)) else {
            continue;
        };

        if let Some(client) = known.get(&flow).filter(|client| !client.queue.is_closed()) {
            // Packets beyond the limit are dropped.
            let _ = client.queue.try_send(datagram);
            continue;
        }

        let mut slot = limit.try_acquire();
        if slot.is_none() && evict(&mut known).is_some() {
            slot = limit.acquire().await;
        }
        let Some(slot) = slot else {
            continue;
        };
        if vacancy.report_program() {
            continue;
        }
        known.retain(|_, client| !client.queue.is_closed());
        let (queue, queued) = mpsc::channel(MAX_QUEUED);
        let _ = queue.try_send(datagram);

        let last_packet = Arc::new(Mutex::new(Instant::now()));
        let relaying = relay_client(
            flow,
            port,
            target,
            clients.clone(),
            queued,
            strays.clone(),
            last_packet.clone(),
        );
        let task = tasks.spawn(async move {
            if let Err(error) = relaying.await {
                debug!(%error, client = %flow.client, "can't relay a client's packets");
            }
            drop(slot);
        });
        known.insert(
            flow,
            FlowRelay {
                queue,
                last_packet,
                task,
            },
        );
    }
}

/// Receives a packet with its source and destination.
fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<Option<(Flow, Vec<u8>)>> {
    let mut space = nix::cmsg_space!(libc::in6_pktinfo);
    let mut parts = [IoSliceMut::new(buffer)];
    let message = recvmsg::<SockaddrStorage>(
        socket.as_raw_fd(),
        &mut parts,
        Some(&mut space),
        MsgFlags::MSG_DONTWAIT,
    )?;

    let to = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4PacketInfo(info) => Some(IpAddr::from(
            u32::from_be(info.ipi_addr.s_addr).to_be_bytes(),
        )),
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
        _ => None,
    });
    let from = message.address.as_ref().and_then(socket_address);
    let flow = from.zip(to).map(|(from, to)| Flow {
        client: canonical(from),
        local_ip: to.to_canonical(),
    });
    let length = message.bytes;
    Ok(flow.map(|flow| (flow, buffer[..length].to_vec())))
}

/// Relays packets in both directions until neither side has sent any for a while.
async fn relay_client(
    Flow { client, local_ip }: Flow,
    port: u16,
    target: Target,
    clients: Clients,
    mut queued: mpsc::Receiver<Vec<u8>>,
    strays: Strays,
    last_packet: Arc<Mutex<Instant>>,
) -> io::Result<()> {
    let target = target.for_client(client.ip());
    let server = udp_socket(target)?;
    let is_foreign = bind_foreign(&server, SocketAddr::new(client.ip(), 0))?;
    if is_foreign && !clients.keeps_address(client.ip(), Proto::Udp, port) {
        // The packet arrived before the rules that forward it.
        return Ok(());
    }
    server.connect(&target.into())?;

    // From now on, the kernel delivers this client's packets to this socket.
    let outside = udp_socket(target)?;
    outside.set_reuse_address(true)?;
    outside.bind(&SocketAddr::new(local_ip, port).into())?;
    outside.connect(&client.into())?;

    let server = into_async(server)?;
    let outside = into_async(outside)?;
    let mut up = vec![0; MAX_DATAGRAM];
    let mut down = vec![0; MAX_DATAGRAM];
    loop {
        tokio::select! {
            datagram = queued.recv() => match datagram {
                Some(datagram) => drop(server.send(&datagram).await?),
                // The port is no longer published, or has another target.
                None => return Ok(()),
            },
            received = outside.recv_from(&mut up) => {
                let (length, sender) = received?;
                let flow = Flow { client: canonical(sender), local_ip };
                if flow.client == client {
                    server.send(&up[..length]).await?;
                } else if strays.send((flow, up[..length].to_vec())).await.is_err() {
                    return Ok(());
                }
            }
            length = server.recv(&mut down) => drop(outside.send(&down[..length?]).await?),
            () = tokio::time::sleep(IDLE_TIMEOUT) => return Ok(()),
        }
        *last_packet.lock() = Instant::now();
    }
}

fn udp_socket(target: SocketAddr) -> io::Result<Socket> {
    Socket::new(
        Domain::for_address(target),
        Type::DGRAM,
        Some(Protocol::UDP),
    )
}

fn into_async(socket: Socket) -> io::Result<UdpSocket> {
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(StdUdpSocket::from(socket))
}

#[cfg(test)]
mod tests {
    use weft_model::ClusterId;
    use weft_model::objects::Published;

    use super::super::relays::Relays;
    use super::*;

    /// Returns the address of a relayed port with an echo server. It closes with the sender.
    async fn relayed_echo() -> (SocketAddr, watch::Sender<Targets>) {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([0; 16])).unwrap();
        let target = Target::new(plan, server.local_addr().unwrap());
        tokio::spawn(async move {
            let mut buffer = [0];
            while let Ok((_, client)) = server.recv_from(&mut buffer).await {
                server.send_to(&buffer, client).await.unwrap();
            }
        });

        let socket = StdUdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let port = Published::one(Proto::Udp, None, address.port());
        let (open, targets) = watch::channel(Targets::only(target));
        let vacancy = Vacancy::new(port, Arc::default());
        let limit = Relays::default().limit_for_port("echo".to_owned(), port);
        tokio::spawn(relay_datagrams(
            socket.into(),
            targets,
            Clients::All,
            vacancy,
            limit,
        ));
        (address, open)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn simultaneous_new_udp_clients_get_their_own_answers() {
        for _ in 0..50 {
            let (address, _open) = relayed_echo().await;
            let mut clients = Vec::new();
            for number in 0..80 {
                let client = StdUdpSocket::bind("127.0.0.1:0").unwrap();
                client.set_read_timeout(Some(IDLE_TIMEOUT)).unwrap();
                client.send_to(&[number], address).unwrap();
                clients.push((number, client));
            }

            for (number, client) in &clients {
                let mut answer = [0];
                client.recv(&mut answer).unwrap();
                assert_eq!(answer, [*number]);
            }
        }
    }

    #[test]
    fn an_outside_ipv6_client_never_connects_as_the_host() {
        let ports = RelayedPorts::default();
        ports.set([].into());
        let client = "2001:db8::7".parse().unwrap();
        assert!(Clients::OwnAnd(ports).keeps_address(client, Proto::Tcp, 8080));
    }
}
