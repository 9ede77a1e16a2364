//! A peer sends damaged packets. The carrier checks them and rebuilds their offload headers, so the
//! kernel must process what is left without a warning: such headers have crashed kernels
//! (CVE-2023-54051, CVE-2024-41091).

#![allow(clippy::unwrap_used)]

#[path = "pair/hosts.rs"]
mod pair;

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;

use pair::{Netns, Pair, Under};
use weft_carrier::measure::tcp_frame;
use weft_core::crypto::Random;
use weft_model::wire::FrameKind;

/// Length of the headers of virtio and Ethernet.
const FRAME_HEAD: usize = 24;
/// Marks a packet in a bundle whose checksum is incomplete.
const PARTIAL: u16 = 1 << 15;
const ROUNDS: usize = 1000;
/// Datagrams per round. They fit the receiver's socket.
const BURST: usize = 50;

/// The kernel's log from now on.
struct KernelLog(File);

impl KernelLog {
    fn from_now() -> Self {
        let mut options = OpenOptions::new();
        let options = options.read(true).custom_flags(nix::libc::O_NONBLOCK);
        let mut log = options.open("/dev/kmsg").unwrap();
        log.seek(SeekFrom::End(0)).unwrap();
        Self(log)
    }

    fn warnings(&mut self) -> Vec<String> {
        let (mut found, mut record) = (Vec::new(), [0; 8192]);
        loop {
            match self.0.read(&mut record) {
                Ok(length) => {
                    let text = String::from_utf8_lossy(&record[..length]);
                    // The kernel prints this line before each warning and bug.
                    if text.contains("cut here") || text.contains("WARNING:") {
                        found.push(text.into_owned());
                    }
                }
                // Older records were overwritten.
                Err(error) if error.raw_os_error() == Some(nix::libc::EPIPE) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return found,
                Err(error) => panic!("can't read the kernel's log: {error}"),
            }
        }
    }
}

/// Consecutive segments of a connection, some of them damaged.
fn segments(random: &mut Random, sequence: &mut u32) -> Vec<Vec<u8>> {
    let size = 1 + random.range(200) as usize;
    let mut segments = Vec::new();
    for _ in 0..=random.range(4) {
        let mut packet = tcp_frame(size, 0, *sequence)[FRAME_HEAD..].to_vec();
        *sequence = sequence.wrapping_add(size as u32);
        // To the host itself, or through it.
        packet[18] = random.range(2) as u8;
        if random.range(4) == 0 {
            // Damages mostly headers, but not the addresses, which are checked first.
            let end = if random.range(4) == 0 {
                packet.len()
            } else {
                48
            };
            let at = random.range(end.min(packet.len()) as u64) as usize;
            if !(12..20).contains(&at) {
                packet[at] = random.range(256) as u8;
            }
        }
        fill_checksum(&mut packet);
        segments.push(packet);
    }
    segments
}

/// Computes the header's checksum (RFC 1071), or the kernel would drop the packet before it looks
/// any further.
fn fill_checksum(packet: &mut [u8]) {
    packet[10..12].fill(0);
    let length = (usize::from(packet[0] & 15) * 4).clamp(20, packet.len());
    let sum = weft_model::checksum::of(&packet[..length]);
    packet[10..12].copy_from_slice(&sum);
}

fn bundle(packets: &[Vec<u8>]) -> Vec<u8> {
    let item = |packet: &Vec<u8>| {
        let head = packet.len() as u16 | PARTIAL;
        [&head.to_le_bytes(), packet.as_slice()].concat()
    };
    packets.iter().flat_map(item).collect()
}

#[test]
fn damaged_packets_of_a_peer_cause_no_kernel_warning() {
    let mut log = KernelLog::from_now();
    let mut pair = Pair::new(Under::V4);
    pair.connect();
    // A way out without offloads, for which the kernel itself must segment packets and compute
    // their checksums.
    let (b, beyond) = (&pair.b.netns, Netns::new());
    b.ip(&format!(
        "link add out type veth peer name in netns {}",
        beyond.path()
    ));
    beyond.ip("link set in up");
    let off = [
        "-K", "out", "tx", "off", "sg", "off", "tso", "off", "gso", "off",
    ];
    let switched = b
        .run(|| Command::new("ethtool").args(off).output())
        .unwrap();
    assert!(switched.status.success(), "{switched:?}");
    b.ip("link set out up");
    b.ip("neigh add 169.254.9.9 lladdr 02:00:00:00:00:09 dev out nud permanent");
    b.ip("route add 10.33.1.0/24 via 169.254.9.9 dev out onlink");
    b.sysctl("ipv4/ip_forward", "1");

    let (honest, server) = (pair.a.netns.udp("10.32.0.1:0"), b.udp("10.33.0.1:7000"));
    let transport = pair.a.transport.clone().unwrap();
    let socket = pair.a.host.udp("192.0.2.1:0");
    let (mut random, mut sequence) = (Random::from_seed([18; 32]), 1);
    let mut datagram = Vec::new();
    for _ in 0..ROUNDS {
        for _ in 0..BURST {
            let packets = segments(&mut random, &mut sequence);
            let (kind, body) = match random.range(8) {
                0 => (FrameKind::Packet, packets[0].clone()),
                1 => (FrameKind::Partial, packets[0].clone()),
                _ => (FrameKind::Bundle, bundle(&packets)),
            };
            datagram.clear();
            transport.seal(kind, &body, &mut datagram).unwrap();
            socket.send_to(&datagram, pair.b.addr(Under::V4)).unwrap();
        }
        // Arrives after all of them were processed.
        honest.send_to(b"honest", "10.33.0.1:7000").unwrap();
        assert_eq!(server.recv(&mut [0; 16]).unwrap(), 6);
    }
    let forwarded = std::fs::read_to_string;
    let forwarded = beyond
        .run(|| forwarded("/proc/thread-self/net/dev"))
        .unwrap();
    let received = forwarded
        .lines()
        .find(|line| line.trim().starts_with("in:"));
    let packets: usize = received
        .unwrap()
        .split_whitespace()
        .nth(2)
        .unwrap()
        .parse()
        .unwrap();
    assert!(
        packets > ROUNDS * BURST / 2,
        "too few were forwarded: {packets}"
    );
    assert_eq!(log.warnings(), Vec::<String>::new());
}
