//! A TAP with several queues, each with its own thread. The test runs in its own process, because
//! it inspects its threads.

#![allow(clippy::unwrap_used)]

#[path = "pair/hosts.rs"]
mod pair;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use pair::{Pair, TIMEOUT, Under, pauses};
use weft_carrier::{Carrier, CarrierConfig, CarrierError, Descriptors};

/// Lets only one test run at a time, because each counts the process's threads.
static ALONE: Mutex<()> = Mutex::new(());

/// Creates two hosts with this number of queues each, and a session.
fn pair_with(queues: u8) -> Pair {
    let mut pair = Pair::new(Under::V4);
    pair.a.queues = queues;
    pair.b.queues = queues;
    pair.a.start();
    pair.b.start();
    pair.route();
    pair.connect();
    pair
}

/// Returns the number of queues of A's device, as reported by the kernel.
fn queues(pair: &Pair) -> u32 {
    let link = pair.a.netns.ip("-details link show wu0");
    let mut words = link.split_whitespace();
    words.find(|word| *word == "numqueues");
    // The kernel reports nothing for a device with one queue.
    words.next().map_or(1, |n| n.parse().unwrap())
}

fn pass(pair: &Pair, text: &[u8]) {
    let from = pair.a.netns.udp(&format!("{}:0", pair.a.overlay));
    let to = pair.b.netns.udp(&format!("{}:0", pair.b.overlay));
    for (from, to) in [(&from, &to), (&to, &from)] {
        from.send_to(text, to.local_addr().unwrap()).unwrap();
        let mut buffer = [0; 100];
        let len = to.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..len], text);
    }
}

/// Sends consecutive numbers to each of `to`, until `end`.
fn count_to(from: &UdpSocket, to: &[SocketAddr], end: Instant) {
    for number in 0u64.. {
        if Instant::now() > end {
            return;
        }
        for to in to {
            // Loss is expected.
            let _ = from.send_to(&[number.to_be_bytes(); 60].concat(), to);
        }
    }
}

/// Returns how many numbers arrived after a greater one, and how many arrived in total, since the
/// threads share the work.
fn overtaken(socket: &UdpSocket, settled: Instant) -> (u64, u64) {
    let (mut last, mut came, mut late) = (0, 0, 0);
    let mut buffer = [0; 2000];
    socket
        .set_read_timeout(Some(Duration::from_millis(500)))
        .unwrap();
    while socket.recv(&mut buffer).is_ok() {
        let number = u64::from_be_bytes(*buffer.first_chunk().unwrap());
        if Instant::now() > settled {
            came += 1;
            late += u64::from(number < last);
        }
        last = last.max(number);
    }
    (came, late)
}

#[test]
fn flows_are_spread_over_the_queues_and_stay_in_order() {
    let _alone = ALONE.lock();
    let pair = pair_with(3);
    assert_eq!(queues(&pair), 3);
    let before = pauses("weft-send");
    assert_eq!(before.len(), 6);
    let (settled, end) = (Duration::from_secs(1), Duration::from_secs(3));
    let [settled, end] = [settled, end].map(|after| Instant::now() + after);
    let receivers = [(); 12].map(|()| pair.b.netns.udp(&format!("{}:0", pair.b.overlay)));
    let addresses = receivers.each_ref().map(|to| to.local_addr().unwrap());
    let from = pair.a.netns.udp(&format!("{}:0", pair.a.overlay));
    let counted: Vec<_> = std::thread::scope(|scope| {
        scope.spawn(|| count_to(&from, &addresses, end));
        let readers = receivers
            .each_ref()
            .map(|receiver| scope.spawn(move || overtaken(receiver, settled)));
        readers.map(|reader| reader.join().unwrap()).into()
    });
    assert!(counted.iter().all(|(came, _)| *came > 10), "{counted:?}");
    // The kernel has a queue per processor, so packets may be reordered when a busy machine moves a
    // thread to another one.
    let in_order = |(came, late): &(u64, u64)| late * 100 < *came;
    assert!(counted.iter().all(in_order), "{counted:?}");
    // B has nothing to send, so its senders keep sleeping.
    let after = pauses("weft-send");
    let busy = after.iter().filter(|(task, n)| **n > before[*task] + 100);
    assert!(busy.count() >= 2, "{before:?} {after:?}");
}

#[test]
fn streams_through_several_queues_arrive_complete() {
    let _alone = ALONE.lock();
    let pair = pair_with(4);
    let to = SocketAddr::from((pair.b.overlay, 7002));
    let listener = pair.b.netns.run(|| TcpListener::bind(to)).unwrap();
    let bytes: Vec<u8> = (0..5_000_000u32).map(|n| (n % 251) as u8).collect();
    std::thread::scope(|scope| {
        for _ in 0..8 {
            let connect = || TcpStream::connect_timeout(&to, TIMEOUT);
            let near = pair.a.netns.run(connect).unwrap();
            let (far, _) = listener.accept().unwrap();
            for mut stream in [near, far] {
                let mut other = stream.try_clone().unwrap();
                let bytes = &bytes;
                scope.spawn(move || {
                    other.write_all(bytes).unwrap();
                    other.shutdown(std::net::Shutdown::Write).unwrap();
                });
                scope.spawn(move || {
                    let mut got = Vec::new();
                    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                    stream.read_to_end(&mut got).unwrap();
                    assert!(got == *bytes, "garbled");
                });
            }
        }
    });
}

#[test]
fn the_next_carrier_may_change_the_number_of_queues_if_the_device_allows_it() {
    let _alone = ALONE.lock();
    let mut pair = pair_with(3);
    let neighbours = |pair: &Pair| pair.a.netns.ip("neigh show dev wu0 nud permanent");
    let before = neighbours(&pair);
    for wanted in [3, 2, 4, 1] {
        let given = pair.a.carrier().descriptors().unwrap();
        pair.a.queues = wanted;
        pair.a.start_with(given);
        pair.connect();
        pass(&pair, b"after");
        assert_eq!(queues(&pair), u32::from(wanted));
        // The neighbours still exist, so the device never went down.
        assert_eq!(neighbours(&pair), before);
    }
    // A device created with one queue keeps it until its last descriptor is closed.
    let mut pair = pair_with(1);
    for (given, has) in [(pair.a.carrier().descriptors().ok(), 1), (None, 3)] {
        pair.a.queues = 3;
        pair.a.start_with(given.unwrap_or_default());
        pair.route();
        pair.connect();
        pass(&pair, b"after");
        assert_eq!(queues(&pair), has);
    }
    pair.a.queues = 1;
    pair.a.start_with(Descriptors::default());
    pair.route();
    pair.connect();
    pass(&pair, b"after");
    assert_eq!(queues(&pair), 1);
}

#[test]
fn a_device_in_use_is_not_shared() {
    let _alone = ALONE.lock();
    for (used, wanted) in [(3, 3), (3, 1), (1, 3)] {
        let pair = pair_with(used);
        let config = CarrierConfig {
            queues: wanted,
            ..CarrierConfig::new(pair.a.netns.fd(), 0)
        };
        let again = pair.a.host.run(|| Carrier::start(config, Box::new(drop)));
        let error = again.expect_err("two readers would each get fragment of the packets");
        assert!(matches!(error, CarrierError::Tap { .. }), "{error}");
        pass(&pair, b"undisturbed");
    }
}
