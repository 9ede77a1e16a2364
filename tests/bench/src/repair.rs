//! A long link that loses packets, without a third host.

use std::sync::Mutex;
use std::time::Duration;

use weft_lab::{Host, Link, LongLink};

use crate::contest::{Candidate, Contest};
use crate::measure::{Metric, Value, higher, iperf, lower, number_after};
use crate::pair::{Pair, VISITED};
use crate::report::Rank;
use crate::tunnels::{nebula, weft, wireguard};

const FAST: Link = Link::clean(20, 300);
const NARROW: Link = Link::clean(20, 50);
const BURSTS: Link = Link {
    burst: 10,
    ..FAST.losing(10)
};
const POLICED: Link = Link {
    is_policed: true,
    ..NARROW
};
/// Seconds at the start of a stream that don't count.
const WARM_UP: &str = "2";

const ABOUT: &str = "\
A program between two hosts delays each frame by 20 ms, and drops frames at random in each direction. The link carries 300 Mbit/s,
unless a row says otherwise. Before each measurement, weft restarts. It then learns the loss from 8 s of pings, or from 20 s at 0.1 %.
The first two seconds of a stream do not count. `weft-no-repair` has `repair = false`.";

const fn candidate(name: &'static str, rank: Rank, make: fn() -> Pair) -> Candidate {
    Candidate { name, rank, make }
}

pub(crate) const REPAIR: Contest = Contest {
    candidates: &[
        candidate("weft", Rank::Ours, || far_apart(weft::make())),
        candidate("weft-no-repair", Rank::Bound, || {
            far_apart(weft::make_without_repair())
        }),
        candidate("wireguard-go", Rank::Peer, || {
            far_apart(wireguard::make_go())
        }),
        candidate("nebula", Rank::Peer, || far_apart(nebula::make())),
    ],
    metrics: &[
        Metric {
            name: "loss-0.1",
            rows: &[
                higher("0.1 % loss: a CUBIC stream, Mbit/s"),
                lower("bytes on the link per byte of that stream"),
                higher("a BBR stream, Mbit/s"),
            ],
            take: |pair, time| over(FAST.losing(1), pair, || streams(pair, time)),
        },
        Metric {
            name: "loss-1",
            rows: &[
                lower("1 % loss: 99th percentile of a request on a new connection, ms"),
                lower("its median, ms"),
                lower("lost pings, %"),
                higher("a CUBIC stream, Mbit/s"),
                lower("bytes on the link per byte of that stream"),
                higher("a BBR stream, Mbit/s"),
            ],
            take: |pair, time| over(FAST.losing(10), pair, || everything(pair, time)),
        },
        Metric {
            name: "loss-3",
            rows: &[
                lower("3 % loss: 99th percentile of a request on a new connection, ms"),
                lower("its median, ms"),
                lower("lost pings, %"),
                higher("a CUBIC stream, Mbit/s"),
                lower("bytes on the link per byte of that stream"),
                higher("a BBR stream, Mbit/s"),
            ],
            take: |pair, time| over(FAST.losing(30), pair, || everything(pair, time)),
        },
        Metric {
            name: "bursts",
            rows: &[
                higher("1 % loss in bursts of 10: a CUBIC stream, Mbit/s"),
                higher("a BBR stream, Mbit/s"),
            ],
            take: |pair, time| over(BURSTS, pair, || rates(pair, time)),
        },
        Metric {
            name: "policer",
            rows: &[
                higher("a policer at 50 Mbit/s: a CUBIC stream, Mbit/s"),
                higher("a BBR stream, Mbit/s"),
            ],
            take: |pair, time| over(POLICED, pair, || rates(pair, time)),
        },
        Metric {
            name: "narrow",
            rows: &[
                higher("50 Mbit/s, 1 % loss: a CUBIC stream, Mbit/s"),
                higher("a BBR stream, Mbit/s"),
            ],
            take: |pair, time| over(NARROW.losing(10), pair, || rates(pair, time)),
        },
        Metric {
            name: "shared",
            rows: &[higher(
                "50 Mbit/s, no loss: a CUBIC stream outside of the tunnel, beside one inside, Mbit/s",
            )],
            take: |pair, time| over(NARROW, pair, || outside(pair, time)),
        },
        Metric {
            name: "shared-lossy",
            rows: &[higher("the same with 0.1 % loss, Mbit/s")],
            take: |pair, time| over(NARROW.losing(1), pair, || outside(pair, time)),
        },
    ],
    beside: &[["weft", "weft-no-repair"]],
    about: ABOUT,
    versions: &[&["wireguard-go", "--version"], &["nebula", "-version"]],
};

fn far_apart(mut pair: Pair) -> Pair {
    let link = Mutex::new(pair.hosts[0].behind(FAST));
    pair.parts.insert(0, Box::new(link));
    pair
}

fn over(link: Link, pair: &Pair, measure: impl FnOnce() -> Vec<Value>) -> Vec<Value> {
    let found = pair.parts[0].downcast_ref::<Mutex<LongLink>>();
    let found = found.expect("the first part is the link");
    found
        .lock()
        .expect("one measurement at a time")
        .change(link);

    weft::forget_link(pair);

    let may_repair = pair.lab.dir().to_string_lossy().ends_with("-weft");
    if may_repair && link.loss_per_mille > 0 {
        let limit = if link.loss_per_mille < 10 {
            "-w20"
        } else {
            "-w8"
        };
        pair.near
            .run(&["ping", "-qi0.002", "-l50", limit, &pair.address]);
    }
    measure()
}

fn everything(pair: &Pair, time: Duration) -> Vec<Value> {
    let to = format!("{}:{VISITED}", pair.address);
    let tool = Host::binary("lab-tool");
    let times = pair.near.run(&[&tool, "arrive", &to, "400"]).stdout;
    let millis = |name| Value(number_after(&times, name).0.map(|micros| micros / 1e3));

    let pings = ["ping", "-qi0.002", "-l50", "-c2000", "-W1", &pair.address];
    let received = number_after(&pair.near.run(&pings).stdout, "transmitted, ");
    let lost = Value(received.0.map(|count| 100.0 - count / 20.0));
    [
        vec![millis("p99"), millis("median"), lost],
        streams(pair, time),
    ]
    .concat()
}

fn streams(pair: &Pair, time: Duration) -> Vec<Value> {
    let sent = || {
        let statistics = pair.hosts[0].run(&["ip", "-j", "-s", "link", "show", "eth0"]);
        Value(statistics.json()[0]["stats64"]["tx"]["bytes"].as_f64())
    };
    let before = sent();
    let report = iperf(pair, time, &["--congestion", "cubic", "--omit", WARM_UP]);
    let on_link = Value(sent().0.zip(before.0).map(|(after, before)| after - before));

    let intervals = report["intervals"].as_array().into_iter().flatten();
    let written = intervals.map(|one| one["sum"]["bytes"].as_f64()).sum();
    vec![
        mbit(&report),
        on_link / Value(written),
        stream(pair, time, "bbr"),
    ]
}

fn rates(pair: &Pair, time: Duration) -> Vec<Value> {
    vec![stream(pair, time, "cubic"), stream(pair, time, "bbr")]
}

fn stream(pair: &Pair, time: Duration, congestion: &str) -> Value {
    let flags = ["--congestion", congestion, "--omit", WARM_UP];
    mbit(&iperf(pair, time, &flags))
}

fn mbit(report: &serde_json::Value) -> Value {
    let bits = report["end"]["sum_received"]["bits_per_second"].as_f64();
    Value(bits.map(|bits| bits / 1e6))
}

/// The rate of a stream between the hosts themselves, beside one between the containers.
fn outside(pair: &Pair, time: Duration) -> Vec<Value> {
    let [near, far] = &pair.hosts;
    let mut server = far.spawn("outside", &["iperf3", "--server", "--forceflush"]);
    server.wait_for("Server listening", Duration::from_secs(10));

    // Two streams need long to settle.
    let time = time * 3;
    let (to, seconds) = (far.v4().to_string(), time.as_secs().to_string());
    let client = [
        "iperf3",
        "--json",
        "--congestion",
        "cubic",
        "--omit",
        WARM_UP,
    ];
    std::thread::scope(|scope| {
        scope.spawn(|| stream(pair, time, "cubic"));
        let report = near.run(&[&client[..], &["--client", &to, "--time", &seconds]].concat());
        vec![mbit(&report.json())]
    })
}
