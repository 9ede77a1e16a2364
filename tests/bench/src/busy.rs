//! Requests on a machine whose processors are all in use.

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
        pair.hosts[0].spawn(
            &format!("loop{number}"),
            &["sh", "-c", "while :; do :; done"],
        )
    };

    let tunnels = pair.hosts.each_ref().map(processes);
    let loops: Vec<Spawned> = (0..LOOPS * processors).map(spin).collect();
    let to = format!("{}:{ECHO}", pair.address);
    let millis = time.as_millis().to_string();
    let pace = [&Host::binary("lab-tool"), "pace", &to, &millis];
    let mut client = pair.near.spawn(&pace, &pair.lab.dir().join("pace"));

    let containers = loops.iter().map(Spawned::pid);
    let containers = containers.chain([client.pid(), pair.echo.pid()]);
    let members = containers.map(|pid| vec![pid]).chain(tunnels);
    let _groups: Vec<CpuQuota> = members.map(|pids| CpuQuota::unlimited(&pids)).collect();

    client.wait(time + Duration::from_secs(60));
    let output = client.stdout();
    vec![number_after(&output, "mean"), number_after(&output, "p99")]
}

fn processes(host: &Host) -> Vec<u32> {
    let output = host.run(&["ip", "netns", "pids", host.netns().name()]).ok();
    let pids = output.lines().filter_map(|line| line.parse().ok());
    // The list includes the command that made it.
    pids.filter(|pid| std::path::Path::new(&format!("/proc/{pid}")).exists())
        .collect()
}
