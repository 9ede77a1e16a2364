//! Relays the datagrams that the host's own programs send to a published port.

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket as StdUdpSocket};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt,
};
use parking_lot::Mutex;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tracing::debug;

use super::relays::PortLimit;
use super::targets::{Targets, is_own_program};
use super::vacancy::Vacancy;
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
    vacancy: Vacancy,
    limit: PortLimit,
) {
    let mut tasks = JoinSet::new();
    if let Err(error) = carry(socket, targets, vacancy, limit, &mut tasks).await {
        debug!(%error, "stopped relaying a published UDP port");
    }
    tasks.shutdown().await;
}

async fn carry(
    socket: Socket,
    mut changes: watch::Receiver<Targets>,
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

        if !is_own_program(flow.client.ip()) {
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
    target: SocketAddr,
    mut queued: mpsc::Receiver<Vec<u8>>,
    strays: Strays,
    last_packet: Arc<Mutex<Instant>>,
) -> io::Result<()> {
    let server = udp_socket(target)?;
    server.connect(&target.into())?;

    // From now on, the kernel delivers this client's packets to this socket.
    let outside = udp_socket(client)?;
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
    use weft_model::Proto;
    use weft_model::objects::Published;

    use super::super::relays::Relays;
    use super::*;

    /// Returns the address of a relayed port with an echo server. It closes with the sender.
    async fn relayed_echo() -> (SocketAddr, watch::Sender<Targets>) {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let target = server.local_addr().unwrap();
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
        tokio::spawn(relay_datagrams(socket.into(), targets, vacancy, limit));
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
}
