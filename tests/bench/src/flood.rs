//! Measures how much a flood of ten thousand handshakes a second from outside the cluster slows
//! down a stream, and how much CPU time the daemon needs to reject it.
//!
//! The sender and the kernel's processing of its packets slow down the stream as well, since all
//! share the CPUs here. So the flood alternates three times a second between weft's port and a port
//! whose packets the kernel drops at once, and only the difference counts.

use std::fmt::Write;
use std::time::Duration;

use weft_lab::{Container, Host, Lab, Spawned};

use crate::measure::{Value, cpu};
use crate::report::median;

/// Datagrams of the flood per second.
const RATE: u64 = 10_000;
/// One source address, and a range of them.
const FEW: &str = "10.66.0.1";
const MANY: &str = "10.66.0.0/16";
const PORT: u16 = 6783;
/// A port without a listener, whose packets the kernel drops first.
const ASIDE: u16 = 9;
/// Maximum additional time of a measurement.
const SPARE: Duration = Duration::from_secs(30);

/// Two hosts, a stream between their containers, and an outside machine on the second host's
/// subnet.
struct Scene {
    hosts: [Host; 2],
    a: Container,
    b: Container,
    stranger: Host,
    _lab: Lab,
}

/// Returns a table of floods of this many seconds each.
pub(crate) fn measure(seconds: u32) -> String {
    let scene = Scene::new();
    let mut text = String::from("| flood | left of a stream | of a processor |\n|---|---|---|\n");
    for (kind, from) in [("init", FEW), ("join", MANY), ("all", MANY)] {
        let millis = u64::from(seconds) * 1000;
        let left = median(&scene.left(kind, from, millis));
        let costs = scene.costs(kind, from, millis);
        let _ = writeln!(text, "| {kind} from {from} | {left} | {costs:.1} % |");
    }
    text
}

/// Parses lines of `at MICROS WHAT N`.
fn marks(text: &str, what: &str) -> Vec<(f64, f64)> {
    let word = |line: &str, at| line.split(' ').nth(at).and_then(|w| w.parse().ok());
    let lines = text.lines().filter(|line| line.contains(what));
    lines
        .filter_map(|line| Some((word(line, 1)?, word(line, 3)?)))
        .collect()
}

/// Number of bytes that had arrived at this time.
fn bytes_by(received: &[(f64, f64)], micros: f64) -> f64 {
    let at = received.partition_point(|(when, _)| *when <= micros);
    let (Some(before), Some(after)) = (received.get(at.wrapping_sub(1)), received.get(at)) else {
        return f64::NAN;
    };
    let part = (micros - before.0) / (after.0 - before.0);
    before.1 + part * (after.1 - before.1)
}

impl Scene {
    fn new() -> Self {
        let lab = Lab::new("flood");
        let hosts = lab.pair();
        let a = hosts[0].serve("a", &[]);
        let gulp = [&Host::binary("lab-tool"), "gulp", "80"];
        let b = Container::start(&hosts[1], "b", &[], &gulp);
        let stranger = lab.host("stranger", hosts[1].subnet());
        hosts[1].netns().nft(&format!(
            "table ip lab {{ chain aside {{ type filter hook prerouting priority -400; udp dport {ASIDE} drop; }}; }}\n"
        ));
        let ping = ["ping", "-c1", "-w3", &hosts[1].v4().to_string()];
        stranger.run(&ping).ok();
        Self {
            hosts,
            a,
            b,
            stranger,
            _lab: lab,
        }
    }

    fn flood(&self, kind: &str, from: &str, millis: u64, aside: &[&str]) -> Spawned {
        let to = format!("{}:{PORT}", self.hosts[1].v4());
        let (rate, millis) = (RATE.to_string(), millis.to_string());
        let args = [&["flood", &to, kind, from, &rate, &millis], aside].concat();
        let mut flood = self.stranger.spawn_tool("flood", &args);
        flood.wait_for("at ", Duration::from_secs(5));
        flood
    }

    /// Rate of the stream during the flood relative to its rate during dropped packets, for each
    /// turn.
    fn left(&self, kind: &str, from: &str, millis: u64) -> Vec<Value> {
        let to = format!("{}:80", self.b.ip());
        let gush = ["gush", &to, &(millis + 1000).to_string()];
        let _gush = self.a.spawn_tool(&self.hosts[0], "gush", &gush);
        let aside = ["--aside", &ASIDE.to_string()];
        let mut flood = self.flood(kind, from, millis, &aside);
        flood.wait(Duration::from_millis(millis) + SPARE);
        let received = marks(&self.b.server_log(), "bytes");
        let turns = marks(&flood.stdout(), "port");
        let rates: Vec<(f64, f64)> = turns
            .windows(2)
            .map(|turn| {
                let came = bytes_by(&received, turn[1].0) - bytes_by(&received, turn[0].0);
                (turn[0].1, came / (turn[1].0 - turn[0].0))
            })
            .collect();
        // Rate during the flood, and the mean of the rates right before and after.
        let beside = rates.windows(3).filter(|w| w[1].0 == f64::from(PORT));
        let ratios = beside.map(|w| 2.0 * w[1].1 / (w[0].1 + w[2].1));
        ratios
            .map(|ratio| Value(Some(ratio).filter(|ratio| ratio.is_finite())))
            .collect()
    }

    /// CPU time of the daemon per second of flood without other traffic, in hundredths.
    fn costs(&self, kind: &str, from: &str, millis: u64) -> f64 {
        let pid = self.hosts[1].daemon_pid();
        let begun = cpu(pid);
        let mut flood = self.flood(kind, from, millis, &[]);
        flood.wait(Duration::from_millis(millis) + SPARE);
        (cpu(pid) - begun) * 100_000.0 / millis as f64
    }
}
