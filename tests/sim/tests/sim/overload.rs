//! Lateness must not cause more work than hosts can do, and dead hosts must cost little.

use std::time::Duration;

use weft_model::objects::Liveness;
use weft_sim::faults::Action;
use weft_sim::figures::cluster::Cluster;

const NEAR: Duration = Duration::from_micros(300);
const IPV4_HEADERS: u64 = 28;
/// Seconds over which rates are measured.
const WINDOW: u64 = 10;
/// Seconds that the calm must last. Starved hosts send little, and notice failures late.
const CALM_FOR: u64 = 60;

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Outage,
    Split,
    /// Each datagram takes this many seconds.
    Delay(u64),
    Loss,
    PausedThird,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    seed: u64,
    hosts: usize,
    /// CPU time of each host, as a multiple of the need at rest.
    budget: f64,
    disturbance: Disturbance,
    seconds: u64,
}

/// Runs the cluster, and returns the datagrams that a host sent per second.
fn run(cluster: &mut Cluster, seconds: u64) -> f64 {
    let before = cluster.world.datagrams;
    cluster.world.run_for(Duration::from_secs(seconds));
    (cluster.world.datagrams - before) as f64 / (seconds * cluster.world.hosts.len() as u64) as f64
}

fn at_rest(seed: u64, hosts: usize) -> Cluster {
    let mut cluster = Cluster::settled(seed, hosts).unwrap();
    cluster.fill(hosts).unwrap();
    run(&mut cluster, 45);
    cluster
}

fn cut(cluster: &mut Cluster, seconds: u64, is_cut: fn(usize, usize) -> bool) {
    let hosts = cluster.world.hosts.len();
    let links: Vec<(usize, usize)> = (0..hosts)
        .flat_map(|from| (0..hosts).map(move |to| (from, to)))
        .filter(|(from, to)| is_cut(*from, *to))
        .collect();
    for (from, to) in &links {
        cluster.world.net.block(*from, *to);
    }
    run(cluster, seconds);
    for (from, to) in &links {
        cluster.world.net.unblock(*from, *to);
    }
}

fn disturb(cluster: &mut Cluster, disturbance: Disturbance, seconds: u64) {
    match disturbance {
        Disturbance::Outage => cut(cluster, seconds, |_, _| true),
        Disturbance::Split => cut(cluster, seconds, |from, to| from % 2 != to % 2),
        Disturbance::Delay(delay) => {
            cluster.world.net.set_latency(Duration::from_secs(delay));
            run(cluster, seconds);
            cluster.world.net.set_latency(NEAR);
        }
        Disturbance::Loss => {
            cluster.lose(500);
            run(cluster, seconds);
            cluster.lose(0);
        }
        Disturbance::PausedThird => {
            let paused = 0..cluster.world.hosts.len() / 3;
            for host in paused.clone() {
                cluster.world.act(Action::Pause(host));
            }
            run(cluster, seconds);
            for host in paused {
                cluster.world.act(Action::Resume(host));
            }
        }
    }
}

/// Whether all hosts see each other alive, and warn of nothing.
fn is_well(cluster: &mut Cluster) -> bool {
    cluster.world.hosts.iter_mut().all(|host| {
        let view = host.machine.as_mut().unwrap().view().unwrap();
        view.members
            .iter()
            .all(|member| member.liveness == Liveness::Alive)
            && view.strains.is_empty()
            && view.clocks.is_empty()
    })
}

/// Returns the seconds from the end of the disturbance until the cluster is calm.
fn calm_after(case: Case, limit: u64) -> Option<u64> {
    let mut cluster = at_rest(case.seed, case.hosts);
    let used = |cluster: &Cluster| -> Duration {
        cluster.world.hosts.iter().map(|host| host.cpu.used).sum()
    };
    let before = used(&cluster);
    let rest = run(&mut cluster, WINDOW);
    let need = (used(&cluster) - before).as_secs_f64() / (WINDOW * case.hosts as u64) as f64;
    for host in &mut cluster.world.hosts {
        host.cpu.budget = Some(need * case.budget);
    }

    disturb(&mut cluster, case.disturbance, case.seconds);
    let mut calm = Some(0);
    let mut elapsed = 0;
    while calm.is_some_and(|since| elapsed < since + CALM_FOR) {
        let was_well = is_well(&mut cluster);
        let rate = run(&mut cluster, WINDOW);
        elapsed += WINDOW;

        let is_calm = was_well && rate < rest * 1.5 && is_well(&mut cluster);
        if !is_calm {
            calm = (elapsed <= limit).then_some(elapsed);
        }
    }
    println!("{case:?}: calm after {calm:?} s");
    calm
}

#[test]
fn hosts_with_little_cpu_time_are_calm_twenty_seconds_after_an_outage() {
    for hosts in [16, 36] {
        let case = Case {
            seed: 1,
            hosts,
            budget: 1.5,
            disturbance: Disturbance::Outage,
            seconds: 6,
        };
        assert!(calm_after(case, 20).is_some(), "{case:?}");
    }
}

/// After the short pause, suspicions must not keep them slow. After the long one, handshakes.
#[test]
fn paused_hosts_work_off_their_queues() {
    for seconds in [20, 90] {
        let case = Case {
            seed: seconds,
            hosts: 16,
            budget: 1.5,
            disturbance: Disturbance::PausedThird,
            seconds,
        };
        assert!(calm_after(case, 300).is_some(), "{case:?}");
    }
}

fn overload_ends(sizes: &[usize], durations: &[u64]) {
    let disturbances = [
        Disturbance::Outage,
        Disturbance::Split,
        Disturbance::Delay(3),
        Disturbance::Loss,
        Disturbance::PausedThird,
    ];
    let mut lasting = Vec::new();
    for &hosts in sizes {
        for &seconds in durations {
            for disturbance in disturbances {
                let case = Case {
                    seed: seconds,
                    hosts,
                    budget: 1.5,
                    disturbance,
                    seconds,
                };
                if calm_after(case, 600).is_none() {
                    lasting.push(case);
                }
            }
        }
    }
    assert!(lasting.is_empty(), "{lasting:#?}");
}

#[test]
fn overload_ends_after_each_kind_of_disturbance() {
    overload_ends(&[10], &[20]);
}

#[test]
#[ignore = "takes minutes"]
fn overload_ends_in_clusters_of_all_sizes() {
    overload_ends(&[4, 16, 36], &[6, 20, 90]);
}

#[test]
fn a_lasting_delay_of_seconds_causes_no_deaths_and_no_more_traffic() {
    let mut cluster = at_rest(1, 10);
    let rest = run(&mut cluster, WINDOW);
    cluster.world.net.set_latency(Duration::from_secs(2));
    run(&mut cluster, 90);

    for _ in 0..6 {
        let rate = run(&mut cluster, WINDOW);
        assert!(rate < rest * 1.5, "{rate}, at rest {rest}");
        assert!(is_well(&mut cluster));
    }
}

#[test]
fn dead_hosts_add_at_most_a_fifth_to_idle_traffic() {
    let bytes_per_host = |cluster: &mut Cluster| {
        let before = cluster.bytes(IPV4_HEADERS);
        run(cluster, 240);
        (cluster.bytes(IPV4_HEADERS) - before) as f64 / cluster.world.running().count() as f64
    };
    for hosts in [2, 4, 12] {
        let mut cluster = at_rest(1, hosts);
        let alive = bytes_per_host(&mut cluster);

        for host in 0..hosts / 2 {
            cluster.world.act(Action::Crash(host));
        }
        run(&mut cluster, 120);
        let ratio = bytes_per_host(&mut cluster) / alive;
        println!("{hosts} hosts: {ratio:.2}");
        assert!(ratio <= 1.2, "{hosts} hosts: {ratio}");
    }
}

#[test]
fn a_long_split_heals_within_seconds() {
    for hosts in [2, 4, 8] {
        let mut cluster = at_rest(2, hosts);
        disturb(&mut cluster, Disturbance::Split, 300);
        run(&mut cluster, 8);
        assert!(is_well(&mut cluster), "{hosts} hosts");
    }
}
