//! The benefit of additional queues: how much one host can seal and send, and open and deliver,
//! with one thread in each direction and with two. The other host needs almost no processor time:
//! it drops what arrives, or sends datagrams that were sealed before. Needs root.

#![allow(clippy::unwrap_used)]

#[path = "../tests/pair/hosts.rs"]
mod pair;

use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pair::{PORT, Pair, Under};
use quinn_udp::{Transmit, UdpSocketState};
use weft_carrier::measure::tcp_frame;
use weft_carrier::{PeerEntry, PeerTable};
use weft_core::crypto::Cipher;
use weft_core::session::transport::{Transport, TransportKeys};
use weft_model::wire::FrameKind;
use weft_model::{NodeId, PeerNumber, Secret};

const ROUNDS: usize = 5;
/// Number of sending flows, and of sending peers.
const MANY: u8 = 4;
/// Datagrams per call.
const RUN: usize = 40;
const RUNS: usize = 12_000;
/// UDP port of the sending peers.
const THEIRS: u16 = 7777;
/// Bytes of a frame before the packet.
const FRAME_HEAD: usize = 24;

fn main() {
    let mut sending = drain();
    let mut receiving = source();
    for round in 1..=ROUNDS {
        let sent = [1, 2].map(|queues| send(&mut sending, queues));
        let came = [1, 2].map(|queues| receive(&mut receiving, queues));
        println!(
            "round {round}: sent {:5.2} Gbit/s with one queue, {:5.2} with two; received {:5.2}, {:5.2}",
            sent[0], sent[1], came[0], came[1]
        );
    }
}

/// Creates two hosts, of which B drops everything that A sends.
fn drain() -> Pair {
    let pair = Pair::new(Under::V4);
    let rule = format!(
        "table netdev drain {{ chain drop_all {{ type filter hook ingress device cable priority 0; udp dport {PORT} drop; }}; }}"
    );
    let status = pair.b.host.run(|| Command::new("nft").arg(rule).status());
    assert!(status.is_ok_and(|status| status.success()), "nft refused");
    pair
}

/// Returns the gigabits per second that A sends under full load.
fn send(pair: &mut Pair, queues: u8) -> f64 {
    pair.a.queues = queues;
    pair.a.start();
    pair.route();
    pair.connect();
    let contents = vec![7; 60_000];
    let start = Instant::now();
    std::thread::scope(|scope| {
        for n in 0..2 * MANY {
            let from = pair.a.netns.udp(&format!("{}:0", pair.a.overlay));
            let to = SocketAddr::from((pair.b.overlay, 7100 + u16::from(n)));
            let contents = &contents;
            scope.spawn(move || {
                let state = UdpSocketState::new((&from).into()).unwrap();
                while start.elapsed() < Duration::from_secs(2) {
                    throw((&from, &state), to, contents, 1200);
                }
            });
        }
    });
    let bytes = pair.a.carrier().counters().peers[0].tx_bytes;
    gigabits(bytes, start.elapsed())
}

/// Creates two hosts. A sends as several peers, and B's network namespace drops the packets.
fn source() -> Pair {
    let pair = Pair::new(Under::V4);
    let own = pair.b.overlay;
    pair.b.netns.sysctl("ipv4/ip_forward", "1");
    pair.b.netns.ip(&format!("addr del {own}/32 dev lo"));
    pair.b.netns.ip(&format!("route add blackhole {own}/32"));
    for n in 0..MANY {
        let address = peer(n).ip();
        pair.a.host.ip(&format!("addr add {address}/24 dev cable"));
    }
    pair
}

fn peer(n: u8) -> SocketAddr {
    ([192, 0, 2, 100 + n], THEIRS).into()
}

/// Returns the gigabits per second that B receives under full load.
fn receive(pair: &mut Pair, queues: u8) -> f64 {
    pair.b.queues = queues;
    pair.b.start();
    let (peers, sealed): (Vec<_>, Vec<_>) = (0..MANY).map(|n| session(pair.b.me, n)).unzip();
    let receivers = peers.iter().flat_map(|peer| peer.transport.clone());
    pair.b.set_table(PeerTable {
        me: pair.b.me,
        relays: false,
        plan: pair.plan,
        receivers: receivers.collect(),
        peers,
        joiners: Vec::new(),
        guard: None,
    });
    let to = pair.b.addr(Under::V4);
    let start = Instant::now();
    std::thread::scope(|scope| {
        for (n, runs) in (0..).zip(&sealed) {
            let from = pair.a.host.udp(&peer(n).to_string());
            scope.spawn(move || {
                let state = UdpSocketState::new((&from).into()).unwrap();
                for run in runs {
                    throw((&from, &state), to, run, run.len() / RUN);
                }
            });
        }
    });
    let took = start.elapsed();
    let counters = pair.b.carrier().counters();
    gigabits(counters.peers.iter().map(|peer| peer.rx_bytes).sum(), took)
}

/// Returns B's end of a session with peer `n`, and all datagrams that the peer will send in it.
fn session(me: NodeId, n: u8) -> (PeerEntry, Vec<Vec<u8>>) {
    let keys = |send, receive| TransportKeys {
        esp: None,
        cipher: Cipher::Aes256Gcm,
        send: Secret::new([send; 32]),
        receive: Secret::new([receive; 32]),
    };
    let id = NodeId([50 + n; 32]);
    let (theirs, ours) = (100 + u32::from(n), 200 + u32::from(n));
    let (one, other) = (2 * n + 1, 2 * n + 2);
    let far = Transport::new(me, theirs, ours, &keys(one, other));
    let near = Transport::new(id, ours, theirs, &keys(other, one));
    let mut sequence = 0;
    let runs = (0..RUNS).map(|_| {
        let mut run = Vec::new();
        for _ in 0..RUN {
            let frame = tcp_frame(1200, 0, sequence);
            let sealed = far.seal(FrameKind::Partial, &frame[FRAME_HEAD..], &mut run);
            sealed.expect("a session seals more than this");
            sequence += 1200;
        }
        run
    });
    let runs = runs.collect();
    let entry = PeerEntry {
        number: PeerNumber(20 + u16::from(n)),
        id,
        transport: Some(Arc::new(near)),
        path: Some(peer(n).into()),
        transit: None,
        protection: None,
        // The packets' source addresses.
        prefixes: vec!["10.32.0.0/16".parse().unwrap()],
        mtu: Some(1380),
    };
    (entry, runs)
}

/// Sends a batch of datagrams of `size` bytes with one call, then yields to the other threads.
fn throw(
    (from, state): (&UdpSocket, &UdpSocketState),
    to: SocketAddr,
    contents: &[u8],
    size: usize,
) {
    let transmit = Transmit {
        destination: to,
        ecn: None,
        contents,
        segment_size: Some(size),
        src_ip: None,
    };
    // Loss is expected: more is sent than the receiver takes.
    let _ = state.try_send(from.into(), &transmit);
    std::thread::sleep(Duration::from_micros(20));
}

fn gigabits(bytes: u64, time: Duration) -> f64 {
    bytes as f64 * 8.0 / time.as_secs_f64() / 1e9
}
