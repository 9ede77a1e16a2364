//! Clusters that are short of CPU time calm down after an outage, and dead hosts cause little
//! traffic. These scenarios measure rates, so they run one at a time, in the step `overload`.

use std::thread::sleep;
use std::time::{Duration, Instant};

use weft_lab::{CpuQuota, Host, Lab, cpu_time};

/// Members accept a limited number of admissions per hour from one host.
const HOSTS_PER_INVITER: usize = 40;
/// Each join causes work on all hosts, which simultaneous joins share.
const JOINS_AT_ONCE: usize = 4;
/// Clusters with more hosts end the sessions that only their joins needed.
const SMALL: usize = 32;

struct Cluster {
    hosts: Vec<Host>,
    pids: Vec<u32>,
    lab: Lab,
}

/// Use per second: traffic that one host sends, and CPU time of all.
#[derive(Debug)]
struct Rates {
    bytes: f64,
    packets: f64,
    processors: f64,
}

/// Whether these daemons use less than 1.4 processors for a second.
fn is_idle(pids: &[u32]) -> bool {
    let start = Instant::now();
    let before = cpu_time(pids);
    sleep(Duration::from_secs(1));
    cpu_time(pids) - before < start.elapsed().mul_f64(1.4)
}

impl Cluster {
    fn at_rest(name: &str, count: usize) -> Self {
        let lab = Lab::new(name);
        let subnet = lab.subnet("a");
        let hosts: Vec<Host> = (0..count)
            .map(|n| lab.host(&format!("h{n}"), &subnet))
            .collect();
        hosts[0].up(&[]);
        let mut pids = vec![hosts[0].daemon_pid()];
        for group in hosts[1..].chunks(JOINS_AT_ONCE) {
            let inviter = &hosts[pids.len() / HOSTS_PER_INVITER];
            std::thread::scope(|scope| {
                for host in group {
                    scope.spawn(|| host.join(inviter));
                }
            });
            pids.extend(group.iter().map(Host::daemon_pid));
            lab.wait("the joins are worked off", 30, || is_idle(&pids));
            println!("{} hosts have joined", pids.len());
        }
        lab.wait_members(&hosts);
        sleep(Duration::from_secs(if count > SMALL { 60 } else { 20 }));

        Self { hosts, pids, lab }
    }

    /// Sum of a column of /proc/net/dev for the uplinks. Reading it costs the daemons nothing.
    fn counter(&self, column: usize) -> f64 {
        let mut sum = 0.0;
        for pid in &self.pids {
            let table = std::fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap();
            let (_, row) = table.split_once("eth0:").unwrap();
            sum += row
                .split_whitespace()
                .nth(column)
                .unwrap()
                .parse::<f64>()
                .unwrap();
        }
        sum
    }

    fn measure(&self, seconds: u64) -> Rates {
        let start = Instant::now();
        let bytes = self.counter(8);
        let packets = self.counter(9);
        let cpu = cpu_time(&self.pids);
        sleep(Duration::from_secs(seconds));

        let elapsed = start.elapsed().as_secs_f64();
        let host_seconds = elapsed * self.pids.len() as f64;
        let rates = Rates {
            bytes: (self.counter(8) - bytes) / host_seconds,
            packets: (self.counter(9) - packets) / host_seconds,
            processors: (cpu_time(&self.pids) - cpu).as_secs_f64() / elapsed,
        };
        println!("for {seconds} s: {rates:.3?}");
        rates
    }

    fn stop_router(&self, seconds: u64) {
        let mut rules = String::from("add table netdev outage\n");
        for host in &self.hosts {
            rules += &format!(
                "add chain netdev outage {} \
                 {{ type filter hook ingress device \"{}\" priority 0; policy drop; }}\n",
                host.name(),
                host.router_interface()
            );
        }
        self.lab.router().nft(&rules);
        self.measure(seconds);
        self.lab.router().nft("delete table netdev outage\n");
    }
}

struct Case {
    hosts: usize,
    /// CPU time of the daemons, as a multiple of their need at rest.
    quota: f64,
    outage_secs: u64,
    calm_after_secs: u64,
}

const USUAL: Case = Case {
    hosts: 16,
    quota: 1.5,
    outage_secs: 6,
    calm_after_secs: 20,
};

fn calms_down(name: &str, case: Case) {
    let cluster = Cluster::at_rest(name, case.hosts);
    let rest = cluster.measure(20);
    let quota = CpuQuota::new(&cluster.pids, (rest.processors * case.quota).min(2.0));

    cluster.stop_router(case.outage_secs);
    for _ in 0..case.calm_after_secs / 5 {
        cluster.measure(5);
    }
    let after = cluster.measure(10);
    // The questions below would use up the quota.
    drop(quota);

    assert!(
        after.packets < rest.packets * 1.5,
        "{after:?}, at rest {rest:?}"
    );
    for host in &cluster.hosts {
        let status = host.status();
        assert_eq!(status["nodes_alive"], case.hosts, "{status}");
        assert_eq!(status["warnings"], serde_json::json!([]), "{status}");

        let events = std::fs::read_to_string(host.state_dir().join("events.jsonl")).unwrap();
        for blamed in ["clock", "another program"] {
            assert!(!events.contains(blamed), "{events}");
        }
    }
}

#[test]
fn sixteen_hosts_are_calm_twenty_seconds_after_an_outage() {
    calms_down("calm-16", USUAL);
}

#[test]
fn thirty_six_hosts_are_calm_twenty_seconds_after_an_outage() {
    calms_down("calm-36", Case { hosts: 36, ..USUAL });
}

#[test]
fn hosts_that_declared_each_other_down_become_calm() {
    let case = Case {
        outage_secs: 30,
        calm_after_secs: 90,
        ..USUAL
    };
    calms_down("calm-late", case);
}

#[test]
fn a_hundred_hosts_on_two_processors_are_calm_a_minute_after_an_outage() {
    let case = Case {
        hosts: 100,
        quota: f64::INFINITY,
        calm_after_secs: 60,
        ..USUAL
    };
    calms_down("calm-100", case);
}

#[test]
fn dead_hosts_add_at_most_a_fifth_to_idle_traffic() {
    let mut cluster = Cluster::at_rest("dead-half", 4);
    let alive = cluster.measure(60);

    cluster.pids.truncate(2);
    for host in &cluster.hosts[2..] {
        // It still answers ARP, so that packets to it leave as they would towards a router.
        host.kill9();
    }
    cluster.measure(120);
    let half_dead = cluster.measure(360);
    assert!(
        half_dead.bytes <= alive.bytes * 1.2,
        "{half_dead:?}, before {alive:?}"
    );
}
