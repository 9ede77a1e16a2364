//! A carrier uses one thread under low load and several under high load. The test runs in its own
//! process, because it inspects its threads.

#![allow(clippy::unwrap_used)]

#[path = "pair/hosts.rs"]
mod pair;

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

use pair::{Pair, Under, pauses};

const FLOOD: [u8; 1000] = [7; 1000];

/// Sends the `n`th datagram in both directions.
fn ask(from: &UdpSocket, to: &UdpSocket, n: u32) {
    from.send_to(&n.to_be_bytes(), to.local_addr().unwrap())
        .unwrap();
    let asker = receive(to, n);
    to.send_to(&n.to_be_bytes(), asker).unwrap();
    receive(from, n);
}

/// Returns the sender of the `n`th datagram. On a busy machine, the rest of a flood can precede it.
fn receive(socket: &UdpSocket, n: u32) -> SocketAddr {
    let mut buffer = [0; 2048];
    loop {
        let (len, sender) = socket.recv_from(&mut buffer).unwrap();
        if buffer[..len] != FLOOD {
            assert_eq!(buffer[..len], n.to_be_bytes());
            return sender;
        }
    }
}

/// Sends datagrams in both directions until receivers are awake, and no thread has priority.
fn flood_until_they_help(from: &UdpSocket, to: &UdpSocket, before: &BTreeMap<String, u64>) {
    let end = Instant::now() + pair::TIMEOUT;
    let mut paused = 0;
    // The first pause wakes a receiver. Further pauses mean that it works.
    while paused < 5 || raised() > 0 {
        assert!(Instant::now() < end, "no other thread helps the sender");
        for _ in 0..1000 {
            // Loss is expected.
            let _ = from.send_to(&FLOOD, to.local_addr().unwrap());
            let _ = to.send_to(&FLOOD, from.local_addr().unwrap());
        }
        let now = pauses("weft-receive");
        paused = now.iter().map(|(task, n)| n - before[task]).max().unwrap();
    }
}

/// Runs `work` on a thread with a high priority. Otherwise, on a busy machine, it gets too little
/// processor time to cause a high load.
fn with_priority(work: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let thread = nix::unistd::gettid().to_string();
            let renice = Command::new("renice")
                .args(["--priority", "-15", "-p", &thread])
                .output();
            assert!(renice.unwrap().status.success());
            work();
        });
    });
}

/// Returns the nice values of the threads that read the TAPs.
fn priorities() -> Vec<i32> {
    let nice = |task: &String| {
        let stat = std::fs::read_to_string(format!("{task}/stat")).unwrap();
        let (_, fields) = stat.rsplit_once(") ").unwrap();
        fields.split(' ').nth(16).unwrap().parse().unwrap()
    };
    pauses("weft-send").keys().map(nice).collect()
}

fn raised() -> usize {
    priorities().iter().filter(|nice| **nice == -15).count()
}

/// Waits, without traffic, until both hosts have their priority again.
fn wait_for_priority() {
    let end = Instant::now() + pair::TIMEOUT;
    while raised() < 2 {
        assert!(Instant::now() < end, "{:?}", priorities());
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Reads the remaining datagrams.
fn swallow(socket: &UdpSocket) {
    let timeout = Some(Duration::from_millis(200));
    socket.set_read_timeout(timeout).unwrap();
    while socket.recv(&mut [0; 2048]).is_ok() {}
    socket.set_read_timeout(Some(pair::TIMEOUT)).unwrap();
}

/// Exchanges single datagrams until they no longer wake a receiver.
fn ask_until_they_sleep(from: &UdpSocket, to: &UdpSocket) -> BTreeMap<String, u64> {
    let end = Instant::now() + pair::TIMEOUT;
    loop {
        let before = pauses("weft-receive");
        for n in 0..10 {
            // The pause keeps the load low.
            std::thread::sleep(Duration::from_millis(10));
            ask(from, to, n);
        }
        if pauses("weft-receive") == before {
            return before;
        }
        assert!(Instant::now() < end, "the receivers do not become idle");
    }
}

#[test]
fn one_thread_with_priority_works_under_low_load_and_several_under_high_load() {
    for under in [Under::V4, Under::V6] {
        let mut pair = Pair::new(under);
        pair.connect();
        let from = pair.a.netns.udp(&format!("{}:0", pair.a.overlay));
        let to = pair.b.netns.udp(&format!("{}:7000", pair.b.overlay));
        for _ in 0..2 {
            let resting = ask_until_they_sleep(&from, &to);
            assert_eq!(resting.len(), 4, "two hosts, two sockets each");
            assert_eq!(raised(), 2, "{:?}", priorities());
            with_priority(|| flood_until_they_help(&from, &to, &resting));
            swallow(&from);
            swallow(&to);
            wait_for_priority();
        }
    }
}
