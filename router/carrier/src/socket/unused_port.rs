//! Free ports for tests.

use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

/// Lower end of the port range. It is below the range from which Linux assigns ports (32768 to
/// 60999, `ip_local_port_range`), so that no other test gets a port that was just closed.
const FIRST: u16 = 20_000;
const COUNT: u16 = 12_000;

/// Returns a free UDP and TCP port that no other test of this process gets.
pub(crate) fn unused_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let start = (std::process::id() % u32::from(COUNT)) as u16;
    loop {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        assert!(step < COUNT, "no port is free");
        let port = FIRST + (start + step) % COUNT;
        if is_unused(port) {
            return port;
        }
    }
}

/// Reads the kernel's lists. Trying to bind would leave a socket open for a moment in every child
/// process that another test has just forked.
fn is_unused(port: u16) -> bool {
    let local = format!(":{port:04X}");
    let stands_in = |list: &str| {
        let list = std::fs::read_to_string(format!("/proc/thread-self/net/{list}"));
        let list = list.unwrap_or_default();
        let mut ends = list
            .lines()
            .filter_map(|line| line.split_whitespace().nth(1));
        ends.any(|end| end.ends_with(&local))
    };
    !["udp", "udp6", "tcp", "tcp6"].into_iter().any(stands_in)
}

/// Waits until the port is free.
pub(crate) fn wait_until_unused(port: u16) {
    let end = Instant::now() + Duration::from_secs(10);
    while !is_unused(port) {
        assert!(Instant::now() < end, "{port} is held");
        std::thread::yield_now();
    }
}
