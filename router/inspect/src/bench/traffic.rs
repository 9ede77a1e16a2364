//! Traffic of a measurement, with the same code for both ends. All functions return when the
//! measurement ends.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use socket2::SockRef;
use weft_host::system::socket_timeout::is_timeout;

/// Size of writes to a stream, in bytes.
const CHUNK: usize = 128 * 1024;
/// Interval at which waiting functions check for the end of the measurement.
pub(super) const POLL: Duration = Duration::from_millis(200);
/// Size of UDP packets, in bytes.
pub(super) const DATAGRAM: usize = 64;
/// Limit for UDP packets per second. Beyond it, a host's kernel would be measured rather than the
/// network.
const MAX_DATAGRAMS: u64 = 2_000_000;

/// Lifetime of a measurement.
#[derive(Clone)]
pub(super) struct Lifetime {
    pub(crate) end: Instant,
    pub(crate) ended: Arc<AtomicBool>,
}

impl Lifetime {
    /// Returns an error once the measurement has ended.
    pub(super) fn check(&self) -> io::Result<()> {
        if self.ended.load(Ordering::Relaxed) {
            return Err(io::Error::new(
                ErrorKind::Interrupted,
                "the measurement was aborted",
            ));
        }
        if Instant::now() < self.end {
            Ok(())
        } else {
            Err(ErrorKind::TimedOut.into())
        }
    }
}

/// Secret at the start of all connections and packets. The far end received it over the encrypted
/// session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Key(pub(super) [u8; 16]);

impl Key {
    pub(super) fn new() -> Self {
        Self(rand::random())
    }

    pub(super) fn read(text: &str) -> Option<Self> {
        if text.len() != 32 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
            return None;
        }

        let key = u128::from_str_radix(text, 16).ok()?;
        Some(Self(key.to_be_bytes()))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// Purpose of a UDP packet, in the byte after the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// To be returned.
    Echo = 1,
    /// To be counted.
    Count = 2,
}

/// Builds a packet with key, kind and a number that is returned with an echo.
pub(super) fn datagram(key: Key, kind: Kind, number: u64) -> [u8; DATAGRAM] {
    let mut datagram = [0; DATAGRAM];
    datagram[..16].copy_from_slice(&key.0);
    datagram[16] = kind as u8;
    datagram[24..32].copy_from_slice(&number.to_be_bytes());
    datagram
}

/// Returns kind and number if the packet starts with the key.
pub(super) fn read_datagram(key: Key, datagram: &[u8]) -> Option<(Kind, u64)> {
    let rest = datagram.strip_prefix(&key.0)?;
    let kind = match rest.first()? {
        1 => Kind::Echo,
        2 => Kind::Count,
        _ => return None,
    };
    let number = rest.get(8..16)?.try_into().ok()?;
    Some((kind, u64::from_be_bytes(number)))
}

/// Writes for this time, with at most `max` bytes per second. Unsent data is then discarded,
/// because on a slow path it would take long to arrive.
pub(super) fn send_stream(
    mut stream: &TcpStream,
    duration: Duration,
    max: Option<u64>,
    lifetime: &Lifetime,
) -> io::Result<()> {
    stream.set_write_timeout(Some(POLL))?;
    let size = max.map_or(CHUNK, |max| CHUNK.min((max / 20).max(1) as usize));
    let chunk = vec![0x5a; size];

    let begin = Instant::now();
    let mut sent = 0;
    while begin.elapsed() < duration {
        lifetime.check()?;
        if let Some(wait) = max.and_then(|max| pause_before_next(begin, sent, max)) {
            std::thread::sleep(wait.min(POLL));
            continue;
        }

        match stream.write(&chunk) {
            Ok(count) => sent += count as u64,
            Err(error) if is_timeout(&error) => {}
            Err(error) => return Err(error),
        }
    }

    SockRef::from(stream).set_linger(Some(Duration::ZERO))
}

/// How long to wait before sending more, at a limit of `per_second` bytes or packets.
fn pause_before_next(begin: Instant, sent: u64, per_second: u64) -> Option<Duration> {
    let due = Duration::from_secs_f64(sent as f64 / per_second as f64);
    due.checked_sub(begin.elapsed())
        .filter(|wait| !wait.is_zero())
}

/// Reads until the other end stops, and returns bytes per second, without the first moments in
/// which TCP increases its speed.
pub(super) fn receive_stream(
    mut stream: &TcpStream,
    warm: Duration,
    lifetime: &Lifetime,
) -> io::Result<f64> {
    stream.set_read_timeout(Some(POLL))?;
    let mut buffer = vec![0; CHUNK];
    let begin = Instant::now();
    let mut bytes = 0;
    let mut last = begin;
    // Bytes and time at the end of the warm-up.
    let mut since: Option<(u64, Instant)> = None;

    loop {
        match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => {
                bytes += count as u64;
                last = Instant::now();
                if since.is_none() && begin.elapsed() >= warm {
                    since = Some((bytes, last));
                }
            }
            Err(error) if error.kind() == ErrorKind::ConnectionReset => break,
            Err(error) if is_timeout(&error) => {}
            Err(error) => return Err(error),
        }
        lifetime.check()?;
    }

    // If little has arrived on a slow path, all of it is counted.
    let (before, from) = since.filter(|(_, at)| *at < last).unwrap_or((0, begin));
    let passed = last.saturating_duration_since(from).as_secs_f64();
    Ok(if passed > 0.0 {
        (bytes - before) as f64 / passed
    } else {
        0.0
    })
}

/// Sends UDP packets for this time, as fast as possible or allowed, and returns their number.
pub(super) fn flood(
    send: impl Fn(&[u8]) -> io::Result<usize>,
    key: Key,
    duration: Duration,
    max: Option<u64>,
    lifetime: &Lifetime,
) -> io::Result<u64> {
    let datagram = datagram(key, Kind::Count, 0);
    let max = max.map_or(MAX_DATAGRAMS, |bytes| {
        (bytes / DATAGRAM as u64).clamp(1, MAX_DATAGRAMS)
    });

    let begin = Instant::now();
    let mut sent = 0;
    while begin.elapsed() < duration {
        lifetime.check()?;
        if let Some(wait) = pause_before_next(begin, sent, max)
            && wait > Duration::from_millis(1)
        {
            std::thread::sleep(wait.min(POLL));
            continue;
        }

        // In batches, so that reading the clock has no influence.
        for _ in 0..32 {
            match send(&datagram) {
                Ok(_) => sent += 1,
                // A full send buffer, or the far end's port is not open yet.
                Err(error)
                    if is_timeout(&error) || error.kind() == ErrorKind::ConnectionRefused => {}
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(sent)
}

/// Results of echo requests.
#[derive(Debug, Default)]
pub(super) struct Echoes {
    pub(crate) sent: u64,
    /// Round-trip times in ascending order.
    pub(super) rtts: Vec<Duration>,
}

/// Sends echo requests at this interval, and waits a moment for the last replies.
pub(super) fn ping(
    socket: &UdpSocket,
    key: Key,
    interval: Duration,
    duration: Duration,
    lifetime: &Lifetime,
) -> io::Result<Echoes> {
    socket.set_read_timeout(Some(POLL))?;
    let begin = Instant::now();
    let nanos = || begin.elapsed().as_nanos() as u64;
    let done = AtomicBool::new(false);

    std::thread::scope(|scope| {
        let asking = scope.spawn(|| {
            let mut sent = 0;
            while begin.elapsed() < duration && lifetime.check().is_ok() {
                // A packet that can't be sent is lost.
                let _ = socket.send(&datagram(key, Kind::Echo, nanos()));
                sent += 1;
                let next = interval * sent as u32;
                std::thread::sleep(next.saturating_sub(begin.elapsed()));
            }
            done.store(true, Ordering::Relaxed);
            sent
        });

        let mut echoes = Echoes::default();
        let mut buffer = [0; DATAGRAM];
        loop {
            match socket.recv(&mut buffer) {
                Ok(length) => {
                    if let Some((Kind::Echo, sent)) = read_datagram(key, &buffer[..length]) {
                        let took = Duration::from_nanos(nanos().saturating_sub(sent));
                        echoes.rtts.push(took);
                    }
                }
                // No more requests are sent, and no replies arrive.
                Err(_) if done.load(Ordering::Relaxed) => break,
                Err(_) => {}
            }
        }

        echoes.sent = asking.join().unwrap_or_default();
        echoes.rtts.sort();
        lifetime.check()?;
        Ok(echoes)
    })
}
