//! The active end of a measurement: performs the steps, and gets the results of the far end.

use std::io::{self, ErrorKind, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use weft_kernel::{Host, UdpRoute, WeftNetns};
use weft_model::PeerNumber;
use weft_model::control::PeerRow;
use weft_model::diagnostics::bench::{Bench, Direction, Latency, Limit, Measured};

use super::EXTRA_SECONDS;
use super::far_end::retransmits;
use super::load::{Busy, Load};
use super::orders::{Line, Order, Report};
use super::traffic::{
    DATAGRAM, Echoes, Key, Kind, Lifetime, POLL, flood, ping, read_datagram, receive_stream,
    send_stream,
};

/// Interval of echo requests without other traffic: often enough to detect a loss of 0.1 %, but no
/// load.
const IDLE_PING_INTERVAL: Duration = Duration::from_millis(2);
/// Interval of echo requests during a stream.
const LOADED_PING_INTERVAL: Duration = Duration::from_millis(10);
/// How long the last UDP packets may take to arrive.
const LAST_ARRIVALS: Duration = Duration::from_millis(150);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// CPU load from which on a processor is considered fully used, in percent. The kernel's share is
/// not always counted.
const BUSY: u8 = 90;
/// Packet loss from which on TCP becomes notably slower.
const MUCH_LOSS_PERCENT: f64 = 0.1;
/// MTU below which the overhead of each packet becomes notable, in bytes.
const NARROW: u16 = 1280;

/// Carrier that all pairs of hosts have.
const UDP: &str = "udp";

/// Parameters of a measurement.
pub(super) struct Plan {
    /// Name of this host.
    pub(crate) node: String,
    /// The other host's row of `weft peers`.
    pub(super) row: PeerRow,
    /// Address of the far end.
    pub(crate) to: SocketAddrV4,
    /// Number by which this host knows the other one.
    pub(super) number: PeerNumber,
    /// Path MTU over `udp`.
    pub(super) udp_mtu: Option<u16>,
    pub(crate) key: Key,
    pub(super) duration: Duration,
    pub(crate) max_mbit: Option<u32>,
    pub(crate) ended: Arc<AtomicBool>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum MeasureError {
    #[error("the measurement was aborted")]
    Aborted,
    #[error("the measurement with {peer} failed: {error}")]
    Failed { peer: String, error: io::Error },
}

/// Performs the measurement.
pub(super) fn measure(
    host: &Host,
    weft_netns: &Arc<WeftNetns>,
    plan: &Plan,
) -> Result<Bench, MeasureError> {
    let peer = plan.row.name.to_string();
    let measured = Ends::new(host, plan).and_then(|mut ends| ends.by_all_carriers(weft_netns));
    match measured {
        Ok(carriers) => Ok(Bench {
            node: plan.node.clone(),
            peer,
            carriers,
        }),
        Err(_) if plan.ended.load(Ordering::Relaxed) => Err(MeasureError::Aborted),
        Err(error) => Err(MeasureError::Failed { peer, error }),
    }
}

struct Ends<'a> {
    host: &'a Host,
    plan: &'a Plan,
    line: Line,
    socket: UdpSocket,
    lifetime: Lifetime,
    /// Limit in bytes per second.
    max: Option<u64>,
}

/// Result of one stream at both ends.
struct Stream {
    bytes_per_second: f64,
    retransmits: u32,
    loaded: Echoes,
    /// Load of this host and the other one.
    busy: [Busy; 2],
}

impl<'a> Ends<'a> {
    fn new(host: &'a Host, plan: &'a Plan) -> io::Result<Self> {
        let line = Line::new(connect(host, plan)?)?;
        let socket = host
            .run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))
            .map_err(io::Error::other)??;
        socket.connect(plan.to)?;

        Ok(Self {
            host,
            plan,
            line,
            socket,
            lifetime: Lifetime {
                end: Instant::now() + plan.duration * 2 + Duration::from_secs(EXTRA_SECONDS.into()),
                ended: plan.ended.clone(),
            },
            max: plan.max_mbit.map(|mbit| u64::from(mbit) * 1_000_000 / 8),
        })
    }

    fn order(&mut self, order: Order) -> io::Result<Report> {
        self.line.send(&order)?;
        self.line.receive(&self.lifetime)
    }

    /// Part of the total duration.
    fn part(&self, percent: u32) -> Duration {
        self.plan.duration * percent / 100
    }

    /// Measures the carrier in use, and then `udp` if that is another one. Only the traffic between
    /// the two hosts themselves is switched to it, not that of containers.
    fn by_all_carriers(&mut self, weft_netns: &Arc<WeftNetns>) -> io::Result<Vec<Measured>> {
        let plan = self.plan;
        let row = &plan.row;
        let mut measured = vec![self.measure(&row.carrier, row.mtu)?];

        if row.carrier != UDP {
            let to = *plan.to.ip();
            let udp_route = UdpRoute::add(weft_netns.clone(), to, plan.number, plan.udp_mtu);
            let _udp_route = udp_route.map_err(io::Error::other)?;
            self.order(Order::ByUdp)?;
            measured.push(self.measure(UDP, plan.udp_mtu)?);
        }
        Ok(measured)
    }

    fn measure(&mut self, carrier: &str, mtu: Option<u16>) -> io::Result<Measured> {
        let peer = &self.plan.row.name;
        let set_step = |step: &str| super::set_step(format!("{carrier}: {step} {peer}"));
        let mut sent = Direction::default();
        let mut received = Direction::default();

        set_step("measuring round trips to");
        self.order(Order::Count)?;
        let idle = ping(
            &self.socket,
            self.plan.key,
            IDLE_PING_INTERVAL,
            self.part(20),
            &self.lifetime,
        )?;
        let there = self.order(Order::Count)?.echoed;
        sent.loss_percent = loss(idle.sent, there);
        received.loss_percent = loss(there, idle.rtts.len() as u64);

        set_step("sending a stream to");
        let to = self.send_stream(self.part(25))?;
        set_step("receiving a stream from");
        let from = self.receive_stream(self.part(25))?;
        for (direction, stream) in [(&mut sent, &to), (&mut received, &from)] {
            direction.mbit_per_second = rounded(stream.bytes_per_second * 8.0 / 1e6, 1);
            direction.resent = stream.retransmits;
            direction.loaded = latency(&stream.loaded);
        }

        set_step("sending small packets to");
        sent.packets_per_second = self.flood_peer(self.part(15))?;
        set_step("receiving small packets from");
        received.packets_per_second = self.receive_flood(self.part(15))?;

        let limits = self.limits(mtu, [&to, &from], [&sent, &received]);
        Ok(Measured {
            carrier: carrier.to_owned(),
            in_use: carrier == self.plan.row.carrier,
            mtu,
            idle: latency(&idle),
            sent,
            received,
            limits,
        })
    }

    fn send_stream(&mut self, duration: Duration) -> io::Result<Stream> {
        let warm_ms = duration.as_millis() as u64 / 5;
        self.line.send(&Order::Take { warm_ms })?;
        let stream = connect(self.host, self.plan)?;

        let load = Load::now();
        let ((), loaded) = self.with_pings(duration, || {
            send_stream(&stream, duration, self.max, &self.lifetime)
        })?;
        let busy = load.since();
        let retransmits = retransmits(self.host, &stream);
        drop(stream);

        let report: Report = self.line.receive(&self.lifetime)?;
        Ok(Stream {
            bytes_per_second: report.bytes_per_second,
            retransmits,
            loaded,
            busy: [busy, report.busy],
        })
    }

    fn receive_stream(&mut self, duration: Duration) -> io::Result<Stream> {
        let ms = duration.as_millis() as u64;
        self.line.send(&Order::Pour { ms, max: self.max })?;
        let stream = connect(self.host, self.plan)?;

        let load = Load::now();
        let (bytes_per_second, loaded) = self.with_pings(duration, || {
            receive_stream(&stream, duration / 5, &self.lifetime)
        })?;
        let busy = load.since();

        let report: Report = self.line.receive(&self.lifetime)?;
        Ok(Stream {
            bytes_per_second,
            retransmits: report.resent,
            loaded,
            busy: [busy, report.busy],
        })
    }

    /// Performs `work` while sending echo requests.
    fn with_pings<T: Send>(
        &self,
        duration: Duration,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<(T, Echoes)> {
        std::thread::scope(|scope| {
            let working = scope.spawn(work);
            let key = self.plan.key;
            let echoes = ping(
                &self.socket,
                key,
                LOADED_PING_INTERVAL,
                duration,
                &self.lifetime,
            );
            let done = working
                .join()
                .map_err(|_| io::Error::other("a thread panicked"))?;
            Ok((done?, echoes?))
        })
    }

    /// Returns the number of UDP packets per second that arrive at the far end.
    fn flood_peer(&mut self, duration: Duration) -> io::Result<f64> {
        self.order(Order::Count)?;
        flood(
            |datagram| self.socket.send(datagram),
            self.plan.key,
            duration,
            self.max,
            &self.lifetime,
        )?;

        std::thread::sleep(LAST_ARRIVALS);
        let counted = self.order(Order::Count)?.counted;
        Ok(rounded(counted as f64 / duration.as_secs_f64(), 0))
    }

    /// Returns the number of UDP packets per second that arrive here.
    fn receive_flood(&mut self, duration: Duration) -> io::Result<f64> {
        let ms = duration.as_millis() as u64;
        let key = self.plan.key;
        let socket = self.socket.try_clone()?;
        socket.set_read_timeout(Some(POLL))?;
        let is_over = AtomicBool::new(false);

        std::thread::scope(|scope| {
            let counting = scope.spawn(|| count_packets(&socket, key, &is_over));
            let flooded = self.order(Order::Flood { ms, max: self.max });
            std::thread::sleep(LAST_ARRIVALS);
            is_over.store(true, Ordering::Relaxed);
            let counted = counting.join().unwrap_or_default();
            flooded.map(|_| rounded(counted as f64 / duration.as_secs_f64(), 0))
        })
    }

    /// Reasons for the measured throughput, as far as the hosts can tell.
    fn limits(
        &self,
        mtu: Option<u16>,
        streams: [&Stream; 2],
        directions: [&Direction; 2],
    ) -> Vec<Limit> {
        let mut limits = Vec::new();
        if let Some(mbit) = self.plan.max_mbit {
            limits.push(limit("asked", format!("--most {mbit} (Mbit/s)")));
        }

        let hosts = [self.plan.node.as_str(), self.plan.row.name.as_str()];
        for (nth, host) in hosts.into_iter().enumerate() {
            let [first, second] = streams.map(|stream| stream.busy[nth]);
            let all = first.all.max(second.all);
            let thread = first.thread.max(second.thread);
            if all >= BUSY {
                limits.push(limit(
                    "processor",
                    format!("the CPU load of {host} ({all} %)"),
                ));
            } else if thread >= BUSY {
                let text = format!(
                    "one busy processor of {host}, as a single stream can't use a second one"
                );
                limits.push(limit("processor", text));
            }
        }

        let worst = directions
            .iter()
            .map(|direction| direction.loss_percent)
            .fold(0.0, f64::max);
        if worst >= MUCH_LOSS_PERCENT {
            let text =
                format!("packet loss of {worst:.1} %, to which TCP reacts by sending slower");
            limits.push(limit("loss", text));
        }

        if let Some(mtu) = mtu.filter(|mtu| *mtu < NARROW) {
            let text = format!("the path MTU of only {mtu} bytes");
            limits.push(limit("mtu", text));
        }
        limits
    }
}

fn limit(code: &str, text: String) -> Limit {
    Limit {
        code: code.to_owned(),
        text,
    }
}

fn count_packets(socket: &UdpSocket, key: Key, is_over: &AtomicBool) -> u64 {
    let mut counted = 0;
    let mut buffer = [0; DATAGRAM];
    while !is_over.load(Ordering::Relaxed) {
        if let Ok(length) = socket.recv(&mut buffer) {
            let received = read_datagram(key, &buffer[..length]);
            counted += u64::from(matches!(received, Some((Kind::Count, _))));
        }
    }
    counted
}

/// Connects to the far end, and identifies by the key.
fn connect(host: &Host, plan: &Plan) -> io::Result<TcpStream> {
    let mut stream = host
        .run(|| TcpStream::connect_timeout(&plan.to.into(), CONNECT_TIMEOUT))
        .map_err(io::Error::other)?
        .map_err(|error| {
            let kind = error.kind();
            let to = plan.to;
            let text = match kind {
                ErrorKind::TimedOut | ErrorKind::WouldBlock => {
                    format!("no answer from {to}; its own firewall may block traffic from weft0")
                }
                _ => format!("{to}: {error}"),
            };
            io::Error::new(kind, text)
        })?;

    stream.write_all(&plan.key.0)?;
    Ok(stream)
}

fn loss(sent: u64, received: u64) -> f64 {
    rounded(
        sent.saturating_sub(received) as f64 * 100.0 / sent.max(1) as f64,
        2,
    )
}

fn latency(echoes: &Echoes) -> Latency {
    Latency {
        median_ms: percentile_ms(echoes, 50),
        slow_ms: percentile_ms(echoes, 99),
    }
}

fn percentile_ms(echoes: &Echoes, percent: usize) -> Option<f64> {
    let rtt = echoes.rtts.get(echoes.rtts.len() * percent / 100)?;
    Some(rounded(rtt.as_secs_f64() * 1000.0, 3))
}

fn rounded(number: f64, digits: i32) -> f64 {
    let scale = 10_f64.powi(digits);
    (number * scale).round() / scale
}
