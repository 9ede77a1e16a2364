//! Many containers and services: the cost of one more does not grow with their number, also in an
//! unprivileged container.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_lab::{Host, Lab, Spawned, assert_no_warning};

/// Starts containers at the same moment and waits until all run.
fn start_at_once(host: &Host, names: impl Iterator<Item = String>) -> Vec<Spawned> {
    let weft = Host::binary("weft");
    let start = |name: String| {
        let command = [&weft, "run", "--name", &name, "--", "sh", "-c"];
        let script = "echo ready; exec sleep 1000";
        host.spawn(&format!("run-{name}"), &[&command[..], &[script]].concat())
    };
    let mut started: Vec<Spawned> = names.map(start).collect();
    for one in &mut started {
        one.wait_for("ready", Duration::from_secs(30));
    }
    started
}

/// Ids of the daemon's BPF programs. The kernel never reuses an id.
fn programs(host: &Host) -> BTreeSet<String> {
    let infos = format!("cat /proc/{}/fdinfo/* 2>/dev/null; true", host.daemon_pid());
    let infos = host.run(&["sh", "-c", &infos]).ok();
    let ids = infos.lines().filter(|line| line.starts_with("prog_id:"));
    ids.map(str::to_owned).collect()
}

#[test]
fn containers_start_and_end_side_by_side() {
    let lab = Lab::new("atonce");
    let [h1, h2] = lab.pair();
    let far = h2.serve("far", &[]);
    let first = start_at_once(&h1, (0..24).map(|n| format!("c{n}")));
    lab.wait("the fast path leads to the other host", 20, || {
        h1.fast_path("tx_packets").is_some()
    });
    // A peer's path may still change, which reloads programs.
    let (mut more, mut names) = (Vec::new(), (24..).map(|n| format!("c{n}")));
    lab.wait("no program is loaded for one more container", 60, || {
        let loaded = programs(&h1);
        more.extend(start_at_once(&h1, names.by_ref().take(1)));
        !loaded.is_empty() && programs(&h1) == loaded
    });
    let all = first.len() + more.len();

    let known = || h2.weft(&["ps", "--json"]).json();
    let addresses = || -> BTreeSet<String> {
        let known = known();
        let rows = known.as_array().unwrap().iter();
        let theirs = rows.filter(|row| row["names"].to_string().contains("\"c"));
        theirs.map(|row| row["ip"].to_string()).collect()
    };
    lab.wait("each has an address of its own", 20, || {
        addresses().len() == all
    });
    for ip in addresses().iter().step_by(7) {
        let ip = ip.trim_matches('"');
        lab.wait("the other host reaches it", 20, || far.pings(ip));
    }
    // All containers end at the same moment, too.
    for one in first.iter().chain(&more) {
        one.signal(nix::sys::signal::Signal::SIGTERM);
    }
    lab.wait("none is left", 20, || addresses().is_empty());
}

/// Selected by a label, so that each service has both containers.
fn create_services(host: &Host, count: usize) {
    let service = |n: usize| {
        format!(
            "next\nurl = http://weft/v1/services\nheader = \"Content-Type: application/json\"\n\
             data = \"{{\\\"name\\\":\\\"s{n}\\\",\\\"selector\\\":{{\\\"tier\\\":\\\"all\\\"}},\\\"ports\\\":[{{\\\"proto\\\":\\\"tcp\\\",\
             \\\"port\\\":80,\\\"target\\\":80,\\\"publish\\\":[]}}]}}\"\nunix-socket = \"{}\"\nfail\nsilent\nshow-error\n\
             output = /dev/null\n",
            host.socket().display()
        )
    };
    let config: String = (0..count).map(service).collect();
    let config = config.trim_start_matches("next\n");
    host.run_with(&["curl", "-K", "-"], config.as_bytes()).ok();
}

#[test]
fn an_unprivileged_container_is_a_host_with_many_services() {
    let lab = Lab::new("unprivileged");
    let subnet = lab.subnet("a");
    let (h1, h2) = (lab.unprivileged("h1", &subnet), lab.host("h2", &subnet));
    lab.cluster(&[h1.clone(), h2.clone()]);
    let label = ["--label", "tier=all"];
    let (a, b) = (h1.serve_with("a", &label), h2.serve_with("b", &label));
    create_services(&h1, 150);
    for client in [&a, &b] {
        for service in ["s0", "s77", "s149"] {
            let vip = || client.run(&["dig", "+short", service, "+search"]).stdout;
            lab.wait("its name is known", 20, || !vip().trim().is_empty());
            let to = format!("{}:80", vip().trim());
            let response = || client.ask("tcp", &to).stdout;
            lab.wait("it answers", 20, || response().starts_with(['a', 'b']));
        }
    }
    assert!(a.pings(&b.ip().to_string()) && b.pings(&a.ip().to_string()));
    assert_eq!(h1.fast_path("tx_packets"), None);
    assert_no_warning(&h1.status());
    let reported = |host: &Host| host.weft(&["doctor"]).ok().contains("BPF programs");
    assert!(reported(&h1) && !reported(&h2));
    let log = h1.log();
    let output = log.lines().filter(|line| line.contains("BPF")).count();
    assert_eq!(output, 1, "{log}");
    assert!(!log.contains(" WARN "), "{log}");
}
