//! Traffic between two containers, and what a capture on the wire shows of it.

use std::time::Duration;

use serde_json::Value;

use crate::capture::{Capture, Frame};
use crate::command::Spawned;
use crate::container::Container;
use crate::host::Host;
use crate::lab::Lab;

/// Words in all of these messages.
pub const MARKER: &str = "words-of-the-containers";

/// Each container queries the other over TCP and UDP, IPv4 and IPv6.
pub fn converse([a, b]: [&Container; 2]) {
    for (from, to) in [(a, b), (b, a)] {
        for target in [format!("{}:80", to.ip()), format!("[{}]:80", to.ip6())] {
            for proto in ["tcp", "udp"] {
                let answer = from.tool(&["ask", proto, &target, "--text", MARKER]).ok();
                assert!(answer.ends_with(MARKER), "{proto} {target}: {answer}");
            }
        }
    }
}

/// Does the frame contain the messages unencrypted?
pub fn has_marker(frame: &Frame) -> bool {
    frame.contains(MARKER.as_bytes())
}

/// Captures the traffic between two containers on `host`'s wire, until it contains enough packets
/// that match `wanted`, or this many seconds have passed. There are sixteen messages; a capture on
/// a busy machine misses some.
pub fn capture_conversation(
    lab: &Lab,
    host: &Host,
    pair: [&Container; 2],
    within: u64,
    wanted: impl Fn(&Frame) -> bool,
) -> Vec<Frame> {
    let capture: Capture = host.capture("wire");
    converse(pair);
    lab.wait("the conversation was on this wire", within, || {
        capture.frames().iter().filter(|f| wanted(f)).count() >= 8
    });
    capture.stop()
}

/// Opens a connection that sends requests endlessly. Returns once this many were answered, within
/// this many seconds.
pub fn hold(host: &Host, [from, to]: [&Container; 2], answers: u64, within: u64) -> Spawned {
    let to = format!("{}:80", to.ip());
    let mut hold = from.spawn_tool(host, "hold", &["hold", &to]);
    hold.wait_for(&format!("ok {answers} "), Duration::from_secs(within));
    hold
}

/// The carriers that `weft bench` measured, and whether each is in use.
pub fn by_carrier(bench: &Value) -> Vec<(&str, bool)> {
    let carriers = bench["carriers"].as_array().into_iter().flatten();
    carriers
        .filter_map(|row| Some((row["carrier"].as_str()?, row["in_use"].as_bool()?)))
        .collect()
}

/// Number of answers on the connection of a `lab-tool hold`.
pub fn answers(hold: &Spawned) -> u64 {
    let output = hold.stdout();
    let last = output.lines().rfind(|line| line.starts_with("ok "));
    last.and_then(|line| line.split(' ').nth(1)?.parse().ok())
        .unwrap_or(0)
}

/// Waits for ten more answers on that connection.
pub fn wait_for_answers(lab: &Lab, hold: &Spawned) {
    let before = answers(hold);
    lab.wait("the connection goes on", 30, || {
        answers(hold) >= before + 10
    });
}
