//! The daemon's process: it has only the capabilities that it needs, and other programs and disks
//! never get its memory, which contains keys.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use nix::sys::signal::Signal;
use weft_lab::{Host, Lab, signal};

/// Values of a line in `/proc/PID/status` of all threads.
fn of_all_threads(pid: u32, line: &str) -> BTreeSet<String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let statuses =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
    let value = |status: String| {
        let found = status.lines().find_map(|found| found.strip_prefix(line));
        found.unwrap().trim().to_owned()
    };
    statuses.map(value).collect()
}

/// The capabilities that the systemd unit grants, as the kernel shows them.
fn granted(host: &Host) -> String {
    let unit = include_str!("../../../../examples/weft.service");
    let lines = unit
        .lines()
        .filter_map(|line| line.strip_prefix("CapabilityBoundingSet="));
    let names = lines.flat_map(str::split_whitespace);
    let retained: String = names
        .map(|name| format!(",+{}", name.trim_start_matches("CAP_").to_lowercase()))
        .collect();
    let bounding = format!("--bounding-set=-all{retained}");
    let shown = host
        .run(&["setpriv", &bounding, "grep", "CapBnd", "/proc/self/status"])
        .ok();
    shown.trim_start_matches("CapBnd:").trim().to_owned()
}

#[test]
fn the_unit_s_capabilities_suffice_and_the_daemon_drops_all_others() {
    let lab = Lab::new("rights");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    let granted = BTreeSet::from([granted(&host)]);
    for set in ["CapBnd:", "CapPrm:", "CapEff:"] {
        assert_eq!(of_all_threads(host.daemon_pid(), set), granted, "{set}");
    }
    let _web = host.serve("web", &[]);
    host.publish_web();
    host.tool(&["ask", "tcp", "127.0.0.1:8080"]).ok();
    let mut other = host.spawn_tool("other", &["serve", "--name", "other", "--port", "9001"]);
    other.wait_for("ready", Duration::from_secs(5));
    let taken = [
        "service",
        "create",
        "other",
        "--port",
        "80",
        "--publish",
        "9001:80",
    ];
    let error = host.weft(&taken).fails_with(1);
    assert!(error.contains("lab-tool"), "{error}");
    host.weft(&["restart"]).ok();
    assert_eq!(of_all_threads(host.daemon_pid(), "CapEff:"), granted);
    host.weft(&["down"]).ok();
}

#[test]
fn the_daemon_s_memory_is_not_swapped_or_left_in_a_core_file() {
    let lab = Lab::new("core");
    let host = lab.host("h1", &lab.subnet("a"));
    let cores = lab.dir().join("cores");
    fs::create_dir(&cores).unwrap();
    let script = "cd \"$0\" && ulimit -c unlimited && \"$@\"; echo \"ended with $?\"";
    let weft = host.program("weft");
    let up = [&weft, "up", "--foreground", "--esp", "never"];
    let shell = ["sh", "-c", script, cores.to_str().unwrap()];
    let mut daemon = host.spawn("daemon", &[&shell[..], &up].concat());
    lab.wait("it is up", 20, || host.alive() == 1);
    let pid = host.daemon_pid();
    assert_ne!(
        of_all_threads(pid, "VmLck:"),
        BTreeSet::from(["0 kB".to_owned()])
    );
    signal(pid, Signal::SIGABRT);
    daemon.wait_for("ended with 134", Duration::from_secs(20));
    assert!(
        !daemon.stderr().contains("core dumped"),
        "{}",
        daemon.stderr()
    );
    assert_eq!(fs::read_dir(&cores).unwrap().count(), 0);
    // Removes what the crash left in the kernel.
    host.up(&[]);
    host.weft(&["down"]).ok();
}
