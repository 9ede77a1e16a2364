//! Counts the hosts' traffic with a packet socket on the router.

use std::io::Read;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use socket2::{Domain, Socket, Type};

use super::net::inside;
use super::part::GREETING;

/// The port between nodes.
const WEFT_PORT: u16 = 6783;
/// TTL of packets from a host. The router's packet socket sees each packet twice, the second time
/// with a TTL that is one less.
const FRESH_TTL: u8 = 64;
const UDP: u8 = 17;
const TCP: u8 = 6;

/// Counted traffic.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Count {
    /// Encrypted packets between nodes.
    pub(crate) datagrams: u64,
    /// Their bytes, including headers.
    pub(crate) bytes: u64,
    /// Frames that contain readable text of the containers' traffic.
    pub(crate) readable: u64,
    /// Packets between hosts that are neither weft's nor the outside client's.
    pub(crate) others: u64,
}

pub(crate) struct Wire(Arc<Mutex<Count>>);

impl Wire {
    /// Counts from now on in the router's namespace, without the traffic of `outside`, a client
    /// with plain HTTP.
    pub(crate) fn watch(router: &str, outside: &str) -> anyhow::Result<Self> {
        let outside: Ipv4Addr = outside.parse()?;
        let all_protocols = i32::from((libc::ETH_P_ALL as u16).to_be());
        let mut socket = inside(router, || {
            Socket::new(Domain::PACKET, Type::RAW, Some(all_protocols.into()))
        })?;
        socket.set_read_timeout(Some(Duration::from_millis(50)))?;
        socket.set_recv_buffer_size(8 << 20)?;

        let count: Arc<Mutex<Count>> = Arc::default();
        let shared = Arc::downgrade(&count);
        std::thread::spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            while let Some(count) = shared.upgrade() {
                // Errors are timeouts and disconnected interfaces.
                if let Ok(length) = socket.read(&mut buffer) {
                    check(&buffer[..length], outside.octets(), &mut count.lock());
                }
            }
        });
        Ok(Self(count))
    }

    /// Returns the traffic so far.
    pub(crate) fn count(&self) -> Count {
        *self.0.lock()
    }
}

fn check(frame: &[u8], outside: [u8; 4], count: &mut Count) {
    let Some(packet) = frame.get(14..) else {
        return;
    };
    if frame[12..14] != [0x08, 0x00] || packet.len() < 20 {
        return;
    }

    let foreign = packet[12..16] == outside || packet[16..20] == outside;
    if foreign || packet[8] != FRESH_TTL {
        return;
    }

    let header = usize::from(packet[0] & 0xf) * 4;
    let port = packet
        .get(header + 2..header + 4)
        .map(|p| u16::from_be_bytes([p[0], p[1]]));
    match (packet[9], port) {
        (UDP, Some(WEFT_PORT)) => {
            count.datagrams += 1;
            count.bytes += packet.len() as u64;
            count.readable += u64::from(is_readable(packet));
        }
        (UDP | TCP, _) => count.others += 1,
        // ICMP between the hosts.
        _ => {}
    }
}

fn is_readable(packet: &[u8]) -> bool {
    let has = |needle: &[u8]| packet.windows(needle.len()).any(|w| w == needle);
    has(GREETING.as_bytes()) || has(b"GET / HTTP") || has(b"\x04weft\x08internal")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(ttl: u8, port: u16, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![0u8; 12];
        frame.extend([
            0x08, 0x00, 0x45, 0, 0, 0, 0, 0, 0, 0, ttl, UDP, 0, 0, 192, 0, 2, 10, 203, 0, 113, 10,
        ]);
        frame.extend(port.to_be_bytes());
        frame.extend(port.to_be_bytes());
        frame.extend([0, 0, 0, 0]);
        frame.extend(payload);
        frame
    }

    #[test]
    fn packets_are_counted_once_and_searched_for_text() {
        let mut count = Count::default();
        check(&frame(64, WEFT_PORT, b"\x8f\x01\x77"), [9; 4], &mut count);
        check(&frame(63, WEFT_PORT, b"\x8f\x01\x77"), [9; 4], &mut count);
        check(
            &frame(64, WEFT_PORT, b"..hello from web"),
            [9; 4],
            &mut count,
        );
        check(&frame(64, 80, b"GET / HTTP/1.1"), [9; 4], &mut count);
        check(
            &frame(64, 80, b"GET / HTTP/1.1"),
            [192, 0, 2, 10],
            &mut count,
        );
        check(&[0; 5], [9; 4], &mut count);
        assert_eq!((count.datagrams, count.readable, count.others), (2, 1, 1));
    }
}
