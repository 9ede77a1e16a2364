//! The metrics and how they are measured.

use std::fmt;
use std::time::Duration;

use serde_json::Value as Json;

use weft_lab::Host;

use crate::pair::{BESIDE, COUNTED, ECHO, End, Pair, VISITED};

/// A measured value, or none.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Value(pub(crate) Option<f64>);

impl std::ops::Div for Value {
    type Output = Self;

    /// Has no value if one is missing, or if the divisor is zero.
    fn div(self, divisor: Self) -> Self {
        let both = self.0.zip(divisor.0.filter(|divisor| *divisor > 0.0));
        Self(both.map(|(value, divisor)| value / divisor))
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            None => f.write_str("-"),
            Some(value) if value >= 100.0 => write!(f, "{value:.0}"),
            Some(value) if value >= 1.0 => write!(f, "{value:.2}"),
            Some(value) if value >= 0.1 || value == 0.0 => write!(f, "{value:.3}"),
            Some(value) => write!(f, "{value:.4}"),
        }
    }
}

/// A row of a table, and which direction is better.
#[derive(Clone, Copy)]
pub(crate) struct Row {
    pub(crate) title: &'static str,
    pub(crate) more_is_better: bool,
}

pub(crate) const fn higher(title: &'static str) -> Row {
    Row {
        title,
        more_is_better: true,
    }
}

pub(crate) const fn lower(title: &'static str) -> Row {
    Row {
        title,
        more_is_better: false,
    }
}

/// A measurement, which returns a value for each of its rows.
#[derive(Clone, Copy)]
pub(crate) struct Metric {
    pub(crate) name: &'static str,
    pub(crate) rows: &'static [Row],
    pub(crate) take: fn(&Pair, Duration) -> Vec<Value>,
}

pub(crate) const TCP: Metric = Metric {
    name: "tcp",
    rows: &[
        higher("one TCP stream, Gbit/s"),
        lower("CPU seconds per GB"),
    ],
    take: |pair, time| {
        let tcp = tcp(pair, time, 1);
        vec![tcp.rate, tcp.cpu]
    },
};
pub(crate) const TCP_4: Metric = Metric {
    name: "tcp-4",
    rows: &[higher("four TCP streams, Gbit/s")],
    take: |pair, time| vec![tcp(pair, time, 4).rate],
};
pub(crate) const TCP_LOSS: Metric = Metric {
    name: "tcp-loss",
    rows: &[higher("one TCP stream with 1 % packet loss, Gbit/s")],
    take: |pair, time| vec![tcp_under_loss(pair, time)],
};
pub(crate) const UDP_64: Metric = Metric {
    name: "udp-64",
    rows: &[
        higher("64-byte UDP datagrams, thousand packets/s"),
        lower("round trip directly afterwards, ms"),
    ],
    take: |pair, time| vec![Value(udp(pair, time, 64)), ping(pair, time)],
};
pub(crate) const UDP_AFTER: Metric = Metric {
    name: "udp-after",
    rows: &[higher(
        "64-byte datagrams directly after four TCP streams, thousand packets/s",
    )],
    take: |pair, time| {
        tcp(pair, time, 4);
        vec![Value(udp(pair, time, 64))]
    },
};
pub(crate) const UDP_BESIDE: Metric = Metric {
    name: "udp-beside",
    rows: &[
        higher("64-byte datagrams beside a TCP stream, thousand packets/s"),
        higher("that stream, Mbit/s"),
    ],
    take: |pair, time| {
        let datagrams = || Value(udp(pair, time, 64));
        let (stream, datagrams) = during_stream(pair, &[], Duration::ZERO, time, datagrams);
        vec![datagrams, stream]
    },
};
pub(crate) const UDP_1400: Metric = Metric {
    name: "udp-1400",
    rows: &[higher("1,400-byte UDP datagrams, thousand packets/s")],
    take: |pair, time| vec![Value(udp(pair, time, 1400))],
};
pub(crate) const UDP_RUNS: Metric = Metric {
    name: "udp-runs",
    rows: &[higher(
        "1,200-byte UDP datagrams in batches, thousand packets/s",
    )],
    take: |pair, time| vec![Value(udp_runs(pair, time))],
};
pub(crate) const RTT: Metric = Metric {
    name: "rtt",
    rows: &[lower("round trip, ms")],
    take: |pair, time| vec![ping(pair, time)],
};
pub(crate) const RTT_LOAD: Metric = Metric {
    name: "rtt-load",
    rows: &[lower("round trip during one TCP stream, ms")],
    take: |pair, time| vec![during_stream(pair, &[], Duration::ZERO, time, || ping(pair, time)).1],
};
pub(crate) const REQUESTS: Metric = Metric {
    name: "requests",
    rows: &[higher("requests on one connection, per second")],
    take: |pair, time| vec![requests(pair, time)],
};
pub(crate) const CONNECTIONS: Metric = Metric {
    name: "connections",
    rows: &[higher("TCP connections opened and closed, per second")],
    take: |pair, time| vec![visits(&pair.near, &pair.address, time)],
};

struct Tcp {
    rate: Value,
    cpu: Value,
}

fn tcp(pair: &Pair, time: Duration, streams: u32) -> Tcp {
    let before = busy_seconds();
    let output = iperf(pair, time, &["--parallel", &streams.to_string()]);
    let busy = busy_seconds() - before;
    let bits = output
        .pointer("/end/sum_received/bits_per_second")
        .and_then(Json::as_f64);
    let bytes = output
        .pointer("/end/sum_received/bytes")
        .and_then(Json::as_f64);
    let bytes = bytes.filter(|bytes| *bytes > 0.0);
    Tcp {
        rate: Value(bits.map(|bits| bits / 1e9)),
        cpu: Value(bytes.map(|bytes| busy / (bytes / 1e9))),
    }
}

/// Sends datagrams as fast as possible. Returns the thousands that arrive per second.
fn udp(pair: &Pair, time: Duration, length: u32) -> Option<f64> {
    let output = iperf(
        pair,
        time,
        &["--udp", "--bitrate", "0", "--length", &length.to_string()],
    );
    let number = |name: &str| output.pointer(&format!("/end/{name}"))?.as_f64();

    // Computed from the bytes, because iperf3's count of lost packets omits those after the last
    // received one.
    let came = number("sum_received/bytes")? / f64::from(length);
    Some(came / number("sum_received/seconds")? / 1e3)
}

/// Sends buffers that the kernel splits into datagrams, as QUIC implementations do. The datagrams
/// have QUIC's minimum size, which fits every tunnel here.
fn udp_runs(pair: &Pair, time: Duration) -> Option<f64> {
    let tool = Host::binary("lab-tool");
    let to = format!("{}:{COUNTED}", pair.address);
    let millis = time.as_millis().to_string();
    let output = pair.near.run(&[&tool, "runs", &to, "1200", &millis]);
    if !output.is_ok() {
        eprintln!("{output}");
    }
    let number = |name: &str| number_after(&output.stdout, name).0;
    Some(number("came")? / number("millis")?)
}

pub(crate) fn iperf(pair: &Pair, time: Duration, flags: &[&str]) -> Json {
    let output = try_iperf(pair, time, flags);
    match output["error"].as_str() {
        // iperf3 stops if the first datagram exceeds the path MTU; later ones are fragmented.
        Some(error) if error.contains("Message too long") => try_iperf(pair, time, flags),
        _ => output,
    }
}

fn try_iperf(pair: &Pair, time: Duration, flags: &[&str]) -> Json {
    let seconds = time.as_secs().to_string();
    let common = [
        "iperf3",
        "--client",
        &pair.address,
        "--time",
        &seconds,
        "--json",
    ];
    let out = pair.near.run(&[&common[..], flags].concat());
    let output: Json = serde_json::from_str(&out.stdout).unwrap_or_default();
    // A candidate without a connection has no value. Its error goes to the log.
    if let Some(error) = output["error"].as_str() {
        eprintln!("{error}");
    } else if !out.is_ok() {
        eprintln!("{out}");
    }
    output
}

/// Mean round-trip time in milliseconds.
fn ping(pair: &Pair, time: Duration) -> Value {
    let deadline = time.as_secs().to_string();
    let args = ["ping", "-q", "-i", "0.002", "-w", &deadline, &pair.address];
    let output = pair.near.run(&args).stdout;
    let line = output.lines().find(|line| line.starts_with("rtt "));
    let mean = line.and_then(|line| line.split('/').nth(4)?.parse().ok());
    Value(mean)
}

/// Requests per second, one after the other on one connection.
pub(crate) fn requests(pair: &Pair, time: Duration) -> Value {
    let (to, millis) = (
        format!("{}:{ECHO}", pair.address),
        time.as_millis().to_string(),
    );
    let out = pair
        .near
        .run(&[&Host::binary("lab-tool"), "request", &to, &millis]);
    Value(out.stdout.trim().parse().ok())
}

/// Connections per second that a container opens and closes one after the other.
pub(crate) fn visits(near: &End, address: &str, time: Duration) -> Value {
    let tool = Host::binary("lab-tool");
    let to = format!("{address}:{VISITED}");
    let millis = time.as_millis().to_string();
    let out = near.run(&[&tool, "visit", &to, &millis]);
    let visits: Option<f64> = out.stdout.trim().parse().ok();
    Value(visits.map(|visits| visits / time.as_secs_f64()))
}

/// Runs a stream for `warm_up`, and then `measure`, which takes `time`, beside it. Returns the
/// stream's Mbit/s after the warm-up, and the measured value.
pub(crate) fn during_stream(
    pair: &Pair,
    flags: &[&str],
    warm_up: Duration,
    time: Duration,
    measure: impl FnOnce() -> Value,
) -> (Value, Value) {
    let margin = Duration::from_millis(500);
    std::thread::scope(|scope| {
        let stream = scope.spawn(|| {
            let omit = warm_up.as_secs().to_string();
            let flags = [&["--omit", &omit, "--port", BESIDE], flags].concat();
            iperf(pair, time + 2 * margin, &flags)
        });
        std::thread::sleep(warm_up + margin);
        let value = measure();
        let bits =
            stream.join().unwrap_or_default()["end"]["sum_received"]["bits_per_second"].as_f64();
        (Value(bits.map(|bits| bits / 1e6)), value)
    })
}

/// Drops single datagrams, after segmentation and before GRO.
fn tcp_under_loss(pair: &Pair, time: Duration) -> Value {
    for host in &pair.hosts {
        segment_on_the_wire(host, "off");
        host.drop_percent(1);
    }
    let rate = tcp(pair, time, 1).rate;
    for host in &pair.hosts {
        host.drop_percent(0);
        segment_on_the_wire(host, "on");
    }
    rate
}

fn segment_on_the_wire(host: &Host, value: &str) {
    let flags = ["gso", value, "tso", value, "tx-udp-segmentation", value];
    host.run(&[&["ethtool", "-K", "eth0"][..], &flags[..]].concat())
        .ok();
}

/// CPU time of all processors since boot, including interrupts.
pub(crate) fn busy_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let line = stat.lines().next().unwrap_or_default();
    let ticks: Vec<f64> = line
        .split_whitespace()
        .skip(1)
        .filter_map(|n| n.parse().ok())
        .collect();
    // user, nice, system, idle, iowait, irq, softirq (proc(5)); a tick is 10 ms.
    let busy = [0, 1, 2, 5, 6]
        .iter()
        .filter_map(|place| ticks.get(*place))
        .sum::<f64>();
    busy / 100.0
}

/// CPU time of a process in seconds, including system time (`proc_pid_stat(5)`).
pub(crate) fn cpu(pid: u32) -> f64 {
    seconds_in_stat(pid, 12)
}

/// The same for the children of a process that have ended.
pub(crate) fn cpu_of_children(pid: u32) -> f64 {
    seconds_in_stat(pid, 14)
}

/// Sum of a user time and the system time after it. `first` counts from the program's name.
fn seconds_in_stat(pid: u32, first: usize) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .expect("a stat line of a running process");
    let fields: Vec<&str> = text
        .rsplit(')')
        .next()
        .expect("a stat line of a running process")
        .split(' ')
        .collect();
    let ticks = |at: usize| {
        fields[at]
            .parse::<f64>()
            .expect("a stat line of a running process")
    };
    (ticks(first) + ticks(first + 1)) / 100.0
}

/// Resident memory of a process in megabytes.
pub(crate) fn memory(pid: u32) -> f64 {
    memory_of(pid, "VmRSS:")
}

/// A size in a process's status (`proc_pid_status(5)`), in megabytes.
pub(crate) fn memory_of(pid: u32, field: &str) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
    let kib = number_after(&status.unwrap_or_default(), field).0;
    kib.expect("the process runs") * 1.024e-3
}

/// The number that follows the first `label` in a program's output.
pub(crate) fn number_after(output: &str, label: &str) -> Value {
    let (_, rest) = output.split_once(label).unwrap_or_default();
    Value(rest.split_whitespace().next().and_then(|n| n.parse().ok()))
}
