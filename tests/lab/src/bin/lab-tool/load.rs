//! Load: a TCP stream at full speed, and unauthenticated datagrams at a steady rate.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use super::{Dice, Result, connect, dual_stack, say};

/// Buffer size in bytes.
const BLOCK: usize = 128 * 1024;
const REPORT_INTERVAL: Duration = Duration::from_millis(10);
/// Interval between bursts of datagrams, so that the sender sleeps most of the time.
const BURST: Duration = Duration::from_millis(2);
/// Number of prepared datagrams.
const STOCK: usize = 1024;
/// How long to send to one port before switching to the other.
const TURN: Duration = Duration::from_millis(300);
/// Offset of `struct udphdr` after an IPv4 header without options.
const HEADERS: usize = 28;

/// Fills one TCP connection at full speed for `millis`.
pub(super) fn gush(to: SocketAddr, millis: u64) -> Result<()> {
    let mut stream = connect(to, None, Duration::from_secs(10))?;
    let block = vec![0x55; BLOCK];
    let end = Instant::now() + Duration::from_millis(millis);
    while Instant::now() < end {
        stream.write_all(&block)?;
    }
    Ok(())
}

/// Receives the streams of [`gush`], one after the other, and continuously prints the amount and
/// the time.
pub(super) fn gulp(port: u16) -> Result<()> {
    let listener = dual_stack(Type::STREAM, port)?;
    listener.listen(8)?;
    let listener = TcpListener::from(listener);
    say("ready");
    let mut bytes = 0;
    for stream in listener.incoming() {
        if let Err(error) = swallow(stream?, &mut bytes) {
            eprintln!("gulp: {error}");
        }
    }
    Ok(())
}

fn swallow(mut stream: TcpStream, bytes: &mut u64) -> Result<()> {
    let mut block = vec![0; BLOCK];
    let mut last_report = Instant::now();
    loop {
        match stream.read(&mut block)? {
            0 => return Ok(()),
            length => *bytes += length as u64,
        }
        if last_report.elapsed() >= REPORT_INTERVAL {
            last_report = Instant::now();
            say(&format!("at {} bytes {bytes}", micros()?));
        }
    }
}

/// Opens connections one after the other for `millis`, waits for each to end, and prints their
/// number.
pub(super) fn visit(to: SocketAddr, millis: u64) -> Result<()> {
    let end = Instant::now() + Duration::from_millis(millis);
    let mut visits = 0u64;
    while Instant::now() < end {
        let mut stream = connect(to, None, Duration::from_secs(3))?;
        stream.read_to_end(&mut Vec::new())?;
        visits += 1;
    }
    say(&visits.to_string());
    Ok(())
}

/// Times connections from their first packet to the server's answer. None waits for another.
pub(super) fn arrive(to: SocketAddr, count: usize) -> Result<()> {
    let visit = move || {
        let start = Instant::now();
        // A connection that fails counts with the time that it took.
        if let Ok(mut stream) = connect(to, None, Duration::from_secs(5)) {
            let _ = stream.read_to_end(&mut Vec::new());
        }
        start.elapsed().as_micros()
    };
    let clients = Vec::from_iter((0..count).map(|_| {
        std::thread::sleep(Duration::from_millis(10));
        std::thread::spawn(visit)
    }));

    let mut times = Vec::from_iter(clients.into_iter().flat_map(|client| client.join()));
    times.sort_unstable();
    let [median, p99] = [50, 99].map(|percent| times[times.len() * percent / 100]);
    say(&format!("median {median} p99 {p99}"));
    Ok(())
}

/// Closes every connection at once, so that the client's port is free again immediately.
pub(super) fn host(port: u16) -> Result<()> {
    let listener = dual_stack(Type::STREAM, port)?;
    listener.listen(128)?;
    say("ready");
    loop {
        drop(listener.accept()?);
    }
}

/// Length of a request and of its answer.
const REQUEST: usize = 100;

/// Prints the number of answered requests per second.
pub(super) fn request(to: SocketAddr, millis: u64) -> Result<()> {
    let mut stream = connect(to, None, Duration::from_secs(10))?;
    let (start, mut bytes, mut count) = (Instant::now(), [0; REQUEST], 0u32);
    while start.elapsed() < Duration::from_millis(millis) {
        stream.write_all(&bytes)?;
        stream.read_exact(&mut bytes)?;
        count += 1;
    }
    say(&(f64::from(count) / start.elapsed().as_secs_f64()).to_string());
    Ok(())
}

/// Prints the mean time of a request and its 99th percentile, with pauses between the requests.
pub(super) fn pace(to: SocketAddr, millis: u64) -> Result<()> {
    let mut stream = connect(to, None, Duration::from_secs(10))?;
    let end = Instant::now() + Duration::from_millis(millis);
    let mut bytes = [0; REQUEST];
    let mut times = Vec::new();
    while times.is_empty() || Instant::now() < end {
        std::thread::sleep(Duration::from_millis(2));
        let sent = Instant::now();
        stream.write_all(&bytes)?;
        stream.read_exact(&mut bytes)?;
        times.push(sent.elapsed().as_micros());
    }

    times.sort_unstable();
    let mean = times.iter().sum::<u128>() / times.len() as u128;
    say(&format!(
        "mean {mean} p99 {}",
        times[times.len() * 99 / 100]
    ));
    Ok(())
}

/// Returns each request, on one connection at a time.
pub(super) fn echo(port: u16) -> Result<()> {
    let listener = dual_stack(Type::STREAM, port)?;
    listener.listen(128)?;
    say("ready");
    loop {
        let (mut stream, mut bytes) = (listener.accept()?.0, [0; REQUEST]);
        while stream.read_exact(&mut bytes).is_ok() && stream.write_all(&bytes).is_ok() {}
    }
}

/// Clock shared by all processes of this machine.
fn micros() -> Result<u128> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros())
}

/// Datagrams that anyone can build without the cluster's secret.
#[derive(Clone, Copy)]
enum Kind {
    /// First handshake message between members.
    Init,
    /// First handshake message of a joining host.
    Join,
    /// Cookie reply.
    Cookie,
    /// Encrypted frame.
    Data,
    /// Random bytes.
    Junk,
}

impl Kind {
    fn parse(word: &str) -> Result<Vec<Self>> {
        Ok(match word {
            "init" => vec![Self::Init],
            "join" => vec![Self::Join],
            "cookie" => vec![Self::Cookie],
            "data" => vec![Self::Data],
            "junk" => vec![Self::Junk],
            "all" => vec![Self::Init, Self::Join, Self::Cookie, Self::Data, Self::Junk],
            _ => return Err("a flood is of init, join, cookie, data, junk or all".into()),
        })
    }

    /// The layouts are in `router/model/src/wire.rs`. Each datagram has its real length, with
    /// random bytes for keys and encrypted parts.
    fn datagram(self, dice: &mut Dice) -> Vec<u8> {
        let (head, length) = match self {
            Self::Init => (Some(1), 330),
            Self::Join => (Some(5), 520),
            Self::Cookie => (Some(3), 68),
            Self::Data => (Some(4), 200),
            Self::Junk => (None, 200),
        };
        let mut bytes = dice.bytes(length);
        if let Some(kind) = head {
            bytes[..4].copy_from_slice(&[kind, 1, 0, 0]);
        }
        if let Self::Join = self {
            // Signed part of the invitation, which is not encrypted.
            bytes[8..10].copy_from_slice(&190u16.to_le_bytes());
        }
        bytes
    }
}

/// Random address of the network `from`, which may be a single address.
fn source(from: (Ipv4Addr, u32), dice: &mut Dice) -> Ipv4Addr {
    let (network, length) = from;
    let hosts = u32::MAX.checked_shr(length).unwrap_or(0);
    Ipv4Addr::from(u32::from(network) & !hosts | dice.next() as u32 & hosts)
}

fn network(text: &str) -> Result<(Ipv4Addr, u32)> {
    let (address, length) = text.split_once('/').unwrap_or((text, "32"));
    Ok((address.parse()?, length.parse()?))
}

/// Parameters of a flood.
pub(super) struct Flood<'a> {
    pub(super) kind: &'a str,
    /// Address or network: each datagram has a random source address in it, and a random port.
    pub(super) from: &'a str,
    /// Datagrams per second.
    pub(super) rate: u64,
    pub(super) millis: u64,
}

/// Sends to `to`, alternating with another port of the same host if one is given, and prints each
/// switch. Prints the number of datagrams at the end.
pub(super) fn flood(to: SocketAddrV4, aside: Option<u16>, flood: &Flood<'_>) -> Result<()> {
    let Flood { rate, millis, .. } = *flood;
    let (kinds, from) = (Kind::parse(flood.kind)?, network(flood.from)?);
    let ports = [aside.unwrap_or(to.port()), to.port()];
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(255)))?;
    socket.set_header_included_v4(true)?;
    let address = SockAddr::from(SocketAddr::from((*to.ip(), 0)));
    let mut dice = Dice(0x9e37_79b9_7f4a_7c15 ^ u64::from(std::process::id()));
    // Prepared in advance: CPU time of the sender is missing on the hosts under test.
    let mut stock: Vec<Vec<u8>> = (0..STOCK)
        .map(|n| packet(to, &kinds[n % kinds.len()].datagram(&mut dice)))
        .collect();
    let (begun, mut sent) = (Instant::now(), 0);
    let mut turns = 0;
    while begun.elapsed() < Duration::from_millis(millis) {
        let port = ports[turns % 2];
        if begun.elapsed() >= TURN * turns as u32 {
            turns += 1;
            say(&format!("at {} port {}", micros()?, ports[turns % 2]));
            continue;
        }
        let due = begun.elapsed().as_micros() as u64 * rate / 1_000_000;
        for n in sent..due {
            let packet = &mut stock[n as usize % STOCK];
            packet[22..24].copy_from_slice(&port.to_be_bytes());
            packet[12..16].copy_from_slice(&source(from, &mut dice).octets());
            packet[20..22].copy_from_slice(&(1024 + (dice.next() as u16 >> 1)).to_be_bytes());
            // Random keys and indices.
            let noise = dice.next().to_be_bytes();
            packet[HEADERS + 4..HEADERS + 8].copy_from_slice(&noise[..4]);
            packet[HEADERS + 40..HEADERS + 48].copy_from_slice(&noise);
            socket.send_to(packet, &address)?;
        }
        sent = due;
        std::thread::sleep(BURST);
    }
    say(&sent.to_string());
    Ok(())
}

/// Headers of the payload. The kernel fills in the IP header's checksum and length; a UDP checksum
/// is optional (RFC 768).
fn packet(to: SocketAddrV4, payload: &[u8]) -> Vec<u8> {
    let mut packet = vec![0; HEADERS];
    packet[0] = 0x45;
    packet[8] = 64;
    packet[9] = 17;
    packet[16..20].copy_from_slice(&to.ip().octets());
    packet[22..24].copy_from_slice(&to.port().to_be_bytes());
    packet[24..26].copy_from_slice(&((8 + payload.len()) as u16).to_be_bytes());
    packet.extend(payload);
    packet
}
