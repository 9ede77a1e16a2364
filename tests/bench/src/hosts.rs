//! Many daemons on one machine, and their cost at rest.

use std::time::{Duration, Instant};

use weft_lab::{Container, Host, Lab};

use crate::contest::Options;
use crate::measure::{Value, busy_seconds, cpu, memory, memory_of, number_after};
use crate::{long_links, report};

/// Hosts that one member admits. The others accept at most 64 of its admissions per hour.
const PER_INVITER: usize = 40;
/// One of so many hosts has a container.
const WITH_CONTAINER: usize = 5;
/// Pause before the measurement, so that the sessions that were needed only for joining have ended.
const SETTLE: Duration = Duration::from_secs(60);
const MEASURED: Duration = Duration::from_secs(40);

/// Returns the section's text.
pub(crate) fn measure(options: &Options) -> String {
    let lab = Lab::new("hosts");
    let wire = lab.subnet("a");
    let hosts: Vec<Host> = (0..options.hosts)
        .map(|n| lab.host(&format!("h{n}"), &wire))
        .collect();
    let begun = Instant::now();
    hosts[0].up(&[]);
    let mut containers = Vec::new();
    for (n, host) in hosts.iter().enumerate() {
        if n > 0 {
            host.join(&hosts[n / PER_INVITER]);
        }
        if n % WITH_CONTAINER == 0 {
            containers.push(host.serve(host.name(), &[]));
        }
        // Each join causes work on all hosts, which share the processors here.
        lab.becomes_true(30, is_idle);
        eprintln!("{n} hosts have joined after {:.0?}", begun.elapsed());
    }
    lab.wait_members(&hosts);
    let pids: Vec<u32> = hosts.iter().map(Host::daemon_pid).collect();
    eprintln!("waiting until the cluster is at rest");
    std::thread::sleep(SETTLE);
    let before: Vec<f64> = pids.iter().map(|pid| cpu(*pid)).collect();
    std::thread::sleep(MEASURED);
    let percent = |(pid, before): (&u32, f64)| (cpu(*pid) - before) / MEASURED.as_secs_f64() * 1e2;
    let sessions = |host: &Host| host.peers().iter().filter(|p| p["carrier"] != "-").count();
    let first_ping = |(n, from): (usize, &Container)| {
        let to = containers[(n + 1) % containers.len()].ip().to_string();
        number_after(&from.run(&["ping", "-c1", &to]).stdout, "time=")
    };
    let mut rows = vec![
        (
            "CPU time of a daemon, % of a processor",
            values(pids.iter().zip(before).map(percent)),
        ),
        (
            "resident memory of a daemon, MB",
            values(pids.iter().map(|pid| memory(*pid))),
        ),
        (
            "of these, not shared with other daemons, MB",
            values(pids.iter().map(|pid| memory_of(*pid, "RssAnon:"))),
        ),
        (
            "sessions of a host",
            values(hosts.iter().map(|host| sessions(host) as f64)),
        ),
        (
            "first ping to a container on another host, ms",
            containers.iter().enumerate().map(first_ping).collect(),
        ),
    ];
    // The command establishes sessions with all hosts, so it comes after the first pings.
    let first_pings = over_long_link(&hosts, &containers);
    for (title, silent) in [
        ("`weft status --cluster`, s", 0),
        ("the same, just after ten hosts became silent, s", 10),
    ] {
        let time = |round| cluster_status(&lab, &hosts, round as usize, silent);
        rows.push((title, values(options.rounds().map(time))));
    }
    let table = format!("{}\n{first_pings}", report::medians_and_maxima(&rows));
    drop(containers);
    drop(options.end_if_interrupted((hosts, lab)));
    let about = format!(
        "{} hosts, every fifth with a container, form one cluster and then have nothing to do.",
        options.hosts
    );
    report::section_once(&about, &table)
}

/// First pings from the last container to those on hosts without a session.
fn over_long_link(hosts: &[Host], containers: &[Container]) -> String {
    let mut all = hosts.iter().step_by(WITH_CONTAINER).zip(containers);
    let (host, from) = all.next_back().expect("some hosts have a container");
    let peers = host.peers();
    let mut targets = Vec::new();
    for (other, container) in all {
        if peers
            .iter()
            .any(|row| row["name"] == other.name() && row["carrier"] == "-")
        {
            // Distant hosts would not wait for ARP or neighbour discovery across the link.
            for address in [other.v4().to_string(), other.v6().to_string()] {
                host.run(&["ping", "-c1", &address]).ok();
            }
            targets.push(container);
        }
    }
    long_links::first_pings(host, from, &targets)
}

/// Returns the seconds until host `asking` has shown all hosts, of which the last ones are silent.
fn cluster_status(lab: &Lab, hosts: &[Host], asking: usize, silent: usize) -> f64 {
    let (answering, silent) = hosts.split_at(hosts.len() - silent);
    lab.wait_members(hosts);
    lab.becomes_true(30, is_idle);
    silent.iter().for_each(Host::isolate);

    let begun = Instant::now();
    let rows = answering[asking % answering.len()].weft(&["status", "--cluster", "--json"]);
    let seconds = begun.elapsed().as_secs_f64();
    silent.iter().for_each(Host::reconnect);

    let rows = rows.json();
    let rows = rows.as_array().expect("it prints a list");
    let answered = rows.iter().filter(|row| row["version"].is_string());
    assert_eq!(
        [rows.len(), answered.count()],
        [hosts.len(), answering.len()]
    );
    seconds
}

/// Whether the machine uses less than one processor for a moment.
pub(crate) fn is_idle() -> bool {
    let (time, before) = (Duration::from_millis(400), busy_seconds());
    std::thread::sleep(time);
    busy_seconds() - before < time.as_secs_f64()
}

fn values(numbers: impl Iterator<Item = f64>) -> Vec<Value> {
    numbers.map(|number| Value(Some(number))).collect()
}
