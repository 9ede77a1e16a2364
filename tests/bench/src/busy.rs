//! Requests on a machine whose processors are all in use.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use weft_lab::{CpuQuota, Host, Spawned};

use crate::measure::{Metric, Value, lower, number_after};
use crate::pair::{ECHO, Pair};

/// Number of busy loops for each processor.
const LOOPS: usize = 2;

pub(crate) const BUSY: Metric = Metric {
    name: "busy",
    rows: &[
        lower("a request beside busy containers, µs"),
        lower("its 99th percentile, µs"),
    ],
    take: requests,
};

/// Each loop, both ends and each host's tunnel have a control group of their own, as containers and
/// services do.
fn requests(pair: &Pair, time: Duration) -> Vec<Value> {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let spin = |number| {
        let log = pair.lab.dir().join(format!("loop{number}"));
        pair.near.spawn(&["sh", "-c", "while :; do :; done"], &log)
    };

    let tunnels = pair.hosts.each_ref().map(processes);
    let loops: Vec<Spawned> = (0..LOOPS * processors).map(spin).collect();
    let containers = loops.iter().map(Spawned::pid).chain([pair.echo.pid()]);
    let members = containers.map(|pid| vec![pid]).chain(tunnels);
    let _groups: Vec<CpuQuota> = members.map(|pids| CpuQuota::unlimited(&pids)).collect();

    let to = format!("{}:{ECHO}", pair.address);
    let millis = time.as_millis().to_string();
    let pace = [&Host::binary("lab-tool"), "pace", &to, &millis];
    let mut client = pair.near.spawn(&pace, &pair.lab.dir().join("pace"));
    let _group = CpuQuota::unlimited(&[client.pid()]);

    client.wait(time + Duration::from_secs(60));
    let output = client.stdout();
    vec![number_after(&output, "mean"), number_after(&output, "p99")]
}

/// Returns the processes in a host's network namespace. The host may have process ids of its own,
/// so it can't list them itself.
fn processes(host: &Host) -> Vec<u32> {
    let inode = |path: &str| fs::metadata(path).ok().map(|file| file.ino());
    let netns = inode(&host.netns().path()).expect("the host exists");

    let entries = fs::read_dir("/proc").expect("/proc is mounted").flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| inode(&format!("/proc/{pid}/ns/net")) == Some(netns))
        .collect()
}
