//! The passive end of a measurement that another host has started. It accepts traffic of that host
//! only, for a limited time.

use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use socket2::SockRef;
use tokio::task::spawn_blocking;
use tracing::{debug, info};
use weft_host::address_owner::{endpoint_at, host_endpoint};
use weft_host::reconcile::thread::Kernel;
use weft_host::system::socket_timeout::is_timeout;
use weft_kernel::{Attempts, Host, UdpRoute, WeftNetns, tcp_flows_here};
use weft_model::Proto;
use weft_model::diagnostics::bench::{self, FarEnd, MAX_SECONDS};
use weft_model::objects::{Guest, Member, OpenPort};

use super::load::Load;
use super::orders::{Line, Order, Report};
use super::traffic::{
    DATAGRAM, Key, Kind, Lifetime, POLL, flood, read_datagram, receive_stream, send_stream,
};
use super::{Bencher, EXTRA_SECONDS};

/// Timeout for the first connection.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the key at the start of a connection.
const KEY_TIMEOUT: Duration = Duration::from_secs(3);

/// Key and port of the present measurement. There is one at a time.
static CURRENT: Mutex<Option<(Key, u16)>> = Mutex::new(None);
/// Locked while a measurement is set up, because the request may arrive twice.
static DECIDING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

fn current() -> MutexGuard<'static, Option<(Key, u16)>> {
    CURRENT.lock()
}

/// Why this host does not take part in a measurement. The texts are shown on the other host.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("invalid key")]
    InvalidKey,
    #[error("it is busy with another measurement; try again in a moment")]
    Busy,
    #[error("weft is still starting there")]
    Starting,
    #[error("it does not know this host's address yet")]
    UnknownPeer,
    #[error("it has no address in the cluster yet")]
    NoAddress,
    #[error("it can't listen: {0}")]
    Listen(io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    /// The port could not be opened for other hosts.
    #[error(transparent)]
    OpenPort(io::Error),
}

impl Bencher {
    /// Opens a port for a measurement, and returns it.
    pub async fn serve(&self, request: FarEnd) -> Result<Vec<u8>, Refusal> {
        let _deciding = DECIDING.lock().await;
        let key = Key::read(&request.key).ok_or(Refusal::InvalidKey)?;

        // Waits briefly for a measurement that is ending, within the client's timeout.
        for _ in 0..6 {
            if current().is_none_or(|(present, _)| present == key) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }

        let present = *current();
        let port = match present {
            Some((present, port)) if present == key => port,
            Some(_) => return Err(Refusal::Busy),
            None => self.open(key, &request).await?,
        };
        Ok(serde_json::to_vec(&bench::Served { port }).expect("a number"))
    }

    async fn open(&self, key: Key, request: &FarEnd) -> Result<u16, Refusal> {
        let view = self.core.view().ok_or(Refusal::Starting)?;
        let peer = endpoint_at(&view, request.from.into());
        let peer = peer.filter(|e| e.is_host() && e.node != view.me);
        let peer = peer.and_then(|e| view.member(&e.node));
        let peer = peer.ok_or(Refusal::UnknownPeer)?;
        let own = view.me().and_then(|me| host_endpoint(&view, me));
        let own = own.ok_or(Refusal::NoAddress)?.ip;

        let host = self.host.clone();
        let opening = spawn_blocking(move || host.run(|| listen(own)).map_err(io::Error::other)?);
        let (listener, socket) = opening.await?.map_err(Refusal::Listen)?;
        let port = listener.local_addr().map_err(Refusal::OpenPort)?.port();

        *current() = Some((key, port));
        let open_port = MeasurementPort::open(self.kernel.clone(), port);
        let applied = self.kernel.apply().await;
        applied.map_err(|error| Refusal::OpenPort(io::Error::other(error)))?;
        info!(port, "{} measures the connection to this host", peer.name);

        let duration =
            Duration::from_secs(request.seconds.min(2 * MAX_SECONDS + EXTRA_SECONDS).into());
        let far_end = PassiveEnd {
            host: self.host.clone(),
            listener,
            socket,
            weft_netns: self.weft_netns.clone(),
            peer: peer.clone(),
            from: request.from,
            key,
            lifetime: Lifetime {
                end: Instant::now() + duration,
                ended: Arc::default(),
            },
        };

        // The thread need not be joined when the daemon ends.
        std::thread::spawn(move || {
            if let Err(error) = far_end.serve() {
                debug!(%error, "a measurement failed");
            }
            drop(open_port);
        });
        Ok(port)
    }
}

/// Listens for TCP and UDP on the same port.
fn listen(own: Ipv4Addr) -> io::Result<(TcpListener, UdpSocket)> {
    let mut last = io::Error::from(ErrorKind::AddrInUse);
    for _ in 0..16 {
        let listener = TcpListener::bind((own, 0))?;
        match UdpSocket::bind(listener.local_addr()?) {
            Ok(socket) => return Ok((listener, socket)),
            // The port is in use for UDP.
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Opens a port for other hosts while it lives.
struct MeasurementPort {
    kernel: Kernel,
    port: u16,
    /// Protocols for which the port was not already open.
    opened: Vec<Proto>,
}

fn for_hosts(proto: Proto, port: u16) -> OpenPort {
    let guest = Guest::Hosts;
    OpenPort { guest, proto, port }
}

impl MeasurementPort {
    fn open(kernel: Kernel, port: u16) -> Self {
        let mut opened = Vec::new();
        kernel.change(|inputs| {
            for proto in [Proto::Tcp, Proto::Udp] {
                let is_new = inputs.host_ports.insert(for_hosts(proto, port));
                if is_new {
                    opened.push(proto);
                }
            }
        });

        Self {
            kernel,
            port,
            opened,
        }
    }
}

impl Drop for MeasurementPort {
    fn drop(&mut self) {
        self.kernel.change(|inputs| {
            for proto in &self.opened {
                inputs.host_ports.remove(&for_hosts(*proto, self.port));
            }
        });
        self.kernel.trigger();
        *current() = None;
    }
}

/// A measurement in progress.
struct PassiveEnd {
    host: Arc<Host>,
    listener: TcpListener,
    socket: UdpSocket,
    weft_netns: Arc<WeftNetns>,
    peer: Member,
    from: Ipv4Addr,
    key: Key,
    lifetime: Lifetime,
}

/// Received UDP packets.
#[derive(Default)]
struct Received {
    echoed: AtomicU64,
    counted: AtomicU64,
    /// Source of the last one.
    last: Mutex<Option<SocketAddr>>,
}

impl PassiveEnd {
    /// Serves until the control connection ends, or the time is over.
    fn serve(&self) -> io::Result<()> {
        SockRef::from(&self.listener).set_read_timeout(Some(POLL))?;
        self.socket.set_read_timeout(Some(POLL))?;
        let mut line = Line::new(self.accept(ACCEPT_TIMEOUT)?)?;
        let reader = line.reader()?;
        let received = Received::default();
        let mut udp_route = None;
        let (orders, ordered) = sync_channel(1);

        std::thread::scope(|scope| {
            scope.spawn(|| self.answer_packets(&received));
            scope.spawn(|| self.read_orders(reader, &orders));

            let done = loop {
                match ordered.recv_timeout(POLL) {
                    Ok(order) => {
                        let done = self.execute(order, &received, &mut udp_route);
                        if let Err(error) = done.and_then(|report| line.send(&report)) {
                            break Err(error);
                        }
                    }
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => break Ok(()),
                }
                if let Err(over) = self.lifetime.check() {
                    break Err(over);
                }
            };

            self.lifetime.ended.store(true, Ordering::Relaxed);
            // Ends the reading thread as well.
            drop(ordered);
            done
        })
    }

    /// Accepts the next connection of the measuring host. Others are closed.
    fn accept(&self, within: Duration) -> io::Result<TcpStream> {
        let end = Instant::now() + within;
        while Instant::now() < end {
            self.lifetime.check()?;
            let (mut stream, from) = match self.listener.accept() {
                Ok(accepted) => accepted,
                Err(error) if is_timeout(&error) => continue,
                Err(error) => return Err(error),
            };
            if from.ip() != IpAddr::from(self.from) {
                continue;
            }

            let mut key = [0; 16];
            stream.set_read_timeout(Some(KEY_TIMEOUT))?;
            if stream.read_exact(&mut key).is_ok() && Key(key) == self.key {
                return Ok(stream);
            }
        }
        Err(ErrorKind::TimedOut.into())
    }

    /// Reads orders. The end of the control connection ends the whole measurement.
    fn read_orders(&self, mut reader: Line, orders: &SyncSender<Order>) {
        while let Ok(order) = reader.receive(&self.lifetime) {
            if orders.send(order).is_err() {
                break;
            }
        }
        self.lifetime.ended.store(true, Ordering::Relaxed);
    }

    /// Returns echo requests, and counts other packets.
    fn answer_packets(&self, received: &Received) {
        let mut buffer = [0; DATAGRAM];
        while self.lifetime.check().is_ok() {
            let Ok((length, from)) = self.socket.recv_from(&mut buffer) else {
                continue;
            };
            if from.ip() != IpAddr::from(self.from) {
                continue;
            }

            match read_datagram(self.key, &buffer[..length]) {
                Some((Kind::Echo, _)) => {
                    received.echoed.fetch_add(1, Ordering::Relaxed);
                    *received.last.lock() = Some(from);
                    // A packet that can't be sent is lost.
                    let _ = self.socket.send_to(&buffer[..length], from);
                }
                Some((Kind::Count, _)) => drop(received.counted.fetch_add(1, Ordering::Relaxed)),
                None => {}
            }
        }
    }

    fn execute(
        &self,
        order: Order,
        received: &Received,
        udp_route: &mut Option<UdpRoute>,
    ) -> io::Result<Report> {
        let load = Load::now();
        let mut report = Report::default();

        match order {
            Order::Take { warm_ms } => {
                let stream = self.accept(ACCEPT_TIMEOUT)?;
                let warm = Duration::from_millis(warm_ms);
                report.bytes_per_second = receive_stream(&stream, warm, &self.lifetime)?;
            }
            Order::Pour { ms, max } => {
                let stream = self.accept(ACCEPT_TIMEOUT)?;
                send_stream(&stream, Duration::from_millis(ms), max, &self.lifetime)?;
                report.resent = retransmits(&self.host, &stream);
            }
            Order::Flood { ms, max } => {
                let to = *received.last.lock();
                let to = to.ok_or(ErrorKind::NotConnected)?;
                flood(
                    |datagram| self.socket.send_to(datagram, to),
                    self.key,
                    Duration::from_millis(ms),
                    max,
                    &self.lifetime,
                )?;
            }
            Order::Count => {
                report.echoed = received.echoed.swap(0, Ordering::Relaxed);
                report.counted = received.counted.swap(0, Ordering::Relaxed);
            }
            Order::ByUdp => {
                let route = UdpRoute::add(
                    self.weft_netns.clone(),
                    self.from,
                    self.peer.number,
                    self.peer.mtu,
                );
                *udp_route = Some(route.map_err(io::Error::other)?);
            }
        }

        report.busy = load.since();
        Ok(report)
    }
}

/// Returns the number of retransmitted segments of a connection.
pub(super) fn retransmits(host: &Host, stream: &TcpStream) -> u32 {
    let flows = host
        .run(|| tcp_flows_here(Attempts::Excluded))
        .ok()
        .and_then(Result::ok);
    let (Ok(here), Ok(there)) = (stream.local_addr(), stream.peer_addr()) else {
        return 0;
    };

    let mut flows = flows.into_iter().flatten();
    let found = flows.find(|flow| flow.here == here && flow.there == there);
    found.map_or(0, |flow| flow.retransmits)
}
