//! Clusters that are too large for sessions between all members.

use std::time::Duration;

use weft_core::node::Command;
use weft_sim::faults::Action;
use weft_sim::figures::cluster::Cluster;
use weft_sim::figures::store::spread;

const HOSTS: usize = 48;
/// Two in each of five rings.
const NEIGHBOURS: usize = 10;

fn in_use(seed: u64) -> Cluster {
    Cluster::in_use(seed, HOSTS).expect("all join and agree")
}

fn at_rest(seed: u64) -> Cluster {
    let mut cluster = in_use(seed);
    cluster.rest();
    cluster
}

fn max_sessions(cluster: &Cluster) -> usize {
    cluster.sessions().pop().expect("some node runs")
}

#[track_caller]
fn within(seconds: u64, took: Option<Duration>) {
    let limit = Duration::from_secs(seconds);
    assert!(took.is_some_and(|took| took <= limit), "{took:?}");
}

/// Asks another member a question, which needs a session with it.
fn reaches(cluster: &mut Cluster, from: usize, to: usize) -> bool {
    let node = cluster.id_of(to).expect("it runs");
    let query = Command::Query {
        node,
        question: vec![1],
        extra_time: Duration::ZERO,
    };
    let answer = cluster.ask(from, query);
    answer.is_some_and(|answer| answer.is_ok())
}

#[test]
fn sessions_exist_only_with_neighbours_and_members_in_use() {
    let mut cluster = at_rest(1);
    assert!(max_sessions(&cluster) <= NEIGHBOURS);
    let changes = spread(&mut cluster, 10, Duration::from_millis(300), 0);
    assert!(changes.agreed && changes.times.never == 0 && changes.times.within(1.0) < 1.0);
    assert!(max_sessions(&cluster) <= NEIGHBOURS);
    cluster.world.act(Action::Crash(5));
    cluster.world.act(Action::Boot(5));
    cluster.world.run_for(Duration::from_secs(15));
    let max = max_sessions(&cluster);
    assert!(cluster.is_whole());
    assert!(max <= 2 * NEIGHBOURS, "a restart needs {max} sessions");
    // Many members call a host that has failed, and all get a request for a port.
    within(7, cluster.switch(5..6, Action::Crash));
    within(5, cluster.switch(5..6, Action::Boot));
    within(1, cluster.publish(3, 8080));
    assert_eq!(max_sessions(&cluster), HOSTS - 1);
    cluster.rest();
    assert!(max_sessions(&cluster) <= NEIGHBOURS);
}

#[test]
fn all_nodes_learn_of_failures_and_returns() {
    let mut cluster = in_use(2);
    within(7, cluster.switch(5..6, Action::Crash));
    within(5, cluster.switch(5..6, Action::Boot));
    within(20, cluster.switch(20..44, Action::Crash));
    within(10, cluster.switch(20..44, Action::Boot));
    within(10, cluster.split(0..24));
    within(30, cluster.until(Duration::from_secs(30), Cluster::agrees));
}

#[test]
fn sessions_with_a_restarted_host_are_replaced_at_once() {
    let mut cluster = in_use(6);
    within(1, cluster.publish(3, 8080));
    cluster.world.act(Action::Crash(3));
    cluster.world.act(Action::Boot(3));
    let sessions = |cluster: &Cluster| {
        let shell = cluster.world.hosts[3].machine.as_ref();
        shell.map(|shell| shell.node().udp_paths().len())
    };
    let replaced = |cluster: &Cluster| sessions(cluster) == Some(HOSTS - 1);
    within(2, cluster.until(Duration::from_secs(10), replaced));
}

#[test]
fn no_live_node_is_declared_dead_while_a_fifth_of_all_datagrams_is_lost() {
    let mut cluster = in_use(3);
    cluster.lose(200);
    let broken = cluster.until(Duration::from_secs(120), |cluster| !cluster.is_whole());
    assert_eq!(broken, None);
}

#[test]
fn a_host_that_only_its_neighbours_reach_is_reached_through_them() {
    let mut cluster = at_rest(4);
    let hidden = 9;
    let shell = cluster.world.hosts[hidden].machine.as_ref().unwrap();
    let mut peers = shell.node().peers(cluster.world.now);
    peers.retain(|peer| peer.carrier.is_some());
    let is_distant = |host: &usize| {
        let id = cluster.id_of(*host).unwrap();
        *host != hidden && peers.iter().all(|peer| peer.id != id)
    };
    let distant: Vec<usize> = (0..HOSTS).filter(is_distant).collect();
    for host in &distant {
        cluster.world.net.block(*host, hidden);
        cluster.world.net.block(hidden, *host);
    }
    for host in distant.into_iter().step_by(5) {
        let tries = (0..2).any(|_| reaches(&mut cluster, host, hidden));
        assert!(tries, "from host {host}");
    }
    assert!(cluster.is_whole());
}
