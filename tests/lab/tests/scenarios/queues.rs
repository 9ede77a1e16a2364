//! Slow uplinks with deep queues: other traffic does not wait behind a stream.

use weft_lab::{Container, Host, Lab};

/// Rate of a slow uplink without queue management. Its queue could hold eleven seconds of traffic.
const UPLINK: &str = "rate 50mbit burst 64kb limit 70mb";

/// Usual limit of the bytes in the queue: what leaves within a tenth of a second. A stream would
/// otherwise fill it with ten times as much.
const ENOUGH: u64 = 600_000;

/// Number of bytes in the uplink's queue.
fn waiting(host: &Host) -> u64 {
    let queue = host.run(&["tc", "-j", "-s", "qdisc", "show", "dev", "eth0"]);
    queue.json()[0]["backlog"].as_u64().unwrap()
}

fn sysctl(container: &Container, setting: &str) {
    container.run(&["sysctl", "-qw", setting]).ok();
}

fn congested(host: &Host) -> u64 {
    let drops = host.only_peer()["drops"].clone();
    drops["congested"].as_u64().unwrap_or_default()
}

/// Sends one stream from `h1`, whose congestion control reacts to loss and marks but not to delay.
/// Returns how many packets were dropped while the queue was short.
fn dropped_for_a_stream(name: &str, marks: bool) -> u64 {
    let lab = Lab::new(name);
    let [h1, h2] = lab.pair();
    let a = h1.serve("a", &[]);
    let b = Container::drain(&h2, "b", &[]);
    let words = ["tc", "qdisc", "add", "dev", "eth0", "root", "tbf"];
    let words: Vec<&str> = words.into_iter().chain(UPLINK.split(' ')).collect();
    h1.run(&words).ok();
    sysctl(&a, "net.ipv4.tcp_congestion_control=reno");
    if marks {
        sysctl(&a, "net.ipv4.tcp_ecn=1");
    }
    let to = format!("{}:80", b.ip());
    let mut stream = a.spawn_tool(&h1, "pour", &["pour", &to, "48"]);
    let mut seen = Vec::new();
    while stream.ended().is_none() {
        seen.push(waiting(&h1));
    }
    assert!(stream.stdout().contains("bytes, whole"));
    seen.sort_unstable();
    assert!(seen[seen.len() / 2] < ENOUGH, "{seen:?}");
    congested(&h1)
}

#[test]
fn a_stream_over_a_slow_uplink_does_not_delay_others() {
    assert!(dropped_for_a_stream("uplink", false) > 0);
    assert_eq!(dropped_for_a_stream("marked", true), 0, "marks do");
}
