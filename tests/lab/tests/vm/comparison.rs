//! The rows of the comparison with a plain tunnel (`scenarios/comparison.rs`) that disturb the
//! whole kernel, or need ESP.

use std::thread::sleep;
use std::time::Duration;

use weft_lab::{Comparison, Host, Lab, Side};

use crate::connections::Limit;
use crate::pair::hosts;

#[test]
fn full_conntrack_table() {
    let lab = Lab::new("compare-table");
    let comparison = Comparison::start(&lab, &hosts(&lab, [&[], &[]]));

    let full = Limit::lower();
    sleep(Duration::from_secs(20));
    comparison.wait_for_why(Side::Client, false, "connection-table-full");
    drop(full);

    comparison.finish(&[]);
}

#[test]
fn memory_pressure() {
    let machine = std::fs::read_to_string("/etc/machine-id").unwrap();
    assert!(
        machine.starts_with("weft-vm-"),
        "this test takes all memory: use tests/vm/run"
    );
    let lab = Lab::new("compare-memory");
    let hosts = hosts(&lab, [&[], &[]]);
    let comparison = Comparison::start(&lab, &hosts);

    // tail stores a line that never ends, until the kernel kills it.
    let run = [&Host::binary("weft"), "run", "--", "tail", "/dev/zero"];
    hosts[1]
        .spawn("greedy", &run)
        .wait(Duration::from_secs(120));
    let counters = std::fs::read_to_string("/proc/vmstat").unwrap();
    assert!(!counters.contains("oom_kill 0"), "the memory never ran out");

    comparison.finish(&[]);
}

#[test]
fn outage_with_esp() {
    let lab = Lab::new("compare-esp");
    let hosts = hosts(&lab, [&["--esp", "always"]; 2]);
    crate::esp::wait_carrier(&lab, &hosts, "esp");
    let comparison = Comparison::start(&lab, &hosts);

    let servers = comparison.sites(Side::Server).map(|site| &site.host);
    servers.into_iter().for_each(Host::isolate);
    lab.wait("status shows the outage", 10, || hosts[0].alive() == 1);
    servers.into_iter().for_each(Host::reconnect);

    comparison.finish(&["new"]);
}
