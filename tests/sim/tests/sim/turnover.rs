//! Three servers whose workers come and go. Nobody removes every tenth dead one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_core::mutation::{self, Mutation};
use weft_core::node::Command;
use weft_model::objects::Kind;
use weft_sim::ageing::{attach, create};
use weft_sim::clusters::{self, Options};
use weft_sim::faults::Action;
use weft_sim::figures::cluster::Cluster;

use crate::ageing::{MINUTE, SECOND, done, view};

const SERVERS: usize = 3;
const JOINED_WITHIN: Duration = Duration::from_secs(15);

fn members(cluster: &Cluster) -> usize {
    let node = cluster.world.running().next().unwrap().1.node();
    node.roster().unwrap().members().len()
}

#[track_caller]
fn assert_agrees(cluster: &mut Cluster) {
    if cluster.until(MINUTE, Cluster::agrees).is_some() {
        return;
    }
    let mut holders: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (host, shell) in cluster.world.running() {
        let catalog = shell.node().catalog().unwrap();
        for record in catalog
            .writers()
            .flat_map(|id| catalog.records_after(id, 0))
        {
            holders
                .entry((record.writer(), record.sequence(), record.kind()))
                .or_default()
                .push(host);
        }
    }
    holders.retain(|_, hosts| hosts.len() < cluster.world.hosts.len());
    panic!("the hosts disagree; only some have these records: {holders:?}");
}

/// Replaces all workers at once. `first` numbers the new hosts. Returns the duration of each join.
fn replace(cluster: &mut Cluster, first: usize, force: bool) -> Vec<Duration> {
    let workers = SERVERS..cluster.world.hosts.len();
    let old = Vec::from_iter(workers.clone().map(|host| cluster.id_of(host).unwrap()));
    workers
        .clone()
        .for_each(|host| cluster.world.act(Action::Wipe(host)));
    cluster.world.run_for(6 * SECOND);
    let join = |(nth, host)| {
        let took = cluster.join(host, nth % SERVERS, JOINED_WITHIN);
        let took = took.unwrap_or_else(|| panic!("host number {nth} can't join"));
        (0..3).for_each(|_| drop(done(cluster, host, attach("default"))));
        took
    };
    let joins = (first..).zip(workers).map(join).collect();
    let mut expected = members(cluster);
    for (nth, id) in (first..).zip(old).filter(|(nth, _)| nth % 10 != 0) {
        let node = id.to_string();
        cluster.tell(nth % SERVERS, Command::RemoveNode { node, force });
        expected -= 1;
        // Without force, dead hosts count as voters for ten minutes.
        let took = cluster.until(12 * MINUTE, |cluster| members(cluster) == expected);
        assert!(
            took.is_some(),
            "removal number {nth} waits: {:?}",
            view(cluster, 0).waits
        );
    }
    joins
}

/// Replaces workers until so many have joined, or `WEFT_SIM_HOSTS`.
fn replace_many(workers: usize, hosts: usize, force: bool) {
    let hosts = std::env::var("WEFT_SIM_HOSTS").map_or(hosts, |count| count.parse().unwrap());
    let mut cluster = Cluster::settled(1, SERVERS + workers).unwrap();
    let (started, mut joins) = (Instant::now(), Vec::new());
    for first in (1..=hosts).step_by(workers) {
        joins.extend(replace(&mut cluster, first, force));
        if joins.len() < 50 {
            continue;
        }
        joins.sort();
        println!(
            "[{:.0?}] {} hosts after {:.0?}: joins take {:?}, at most {:?}; {} bytes on disk; records: {:?}, {:?}",
            started.elapsed(),
            first + workers - 1,
            cluster.world.now.0,
            joins[joins.len() / 2],
            joins[joins.len() - 1],
            cluster.disk_size(SERVERS),
            cluster.records(true),
            cluster.records(false),
        );
        joins.clear();
        // A member may admit only 64 hosts per hour.
        (0..SERVERS + workers)
            .for_each(|host| cluster.world.act(Action::Clock(host, 3_700_000_000)));
        cluster.world.run_for(5 * SECOND);
    }
    cluster.world.run_for(MINUTE);
    assert_agrees(&mut cluster);
    assert_eq!(members(&cluster), SERVERS + workers + hosts / 10);
    // Workers are forgotten faster than they are dropped as voters. The command that `weft status`
    // prints must end that wait.
    for wait in view(&mut cluster, 0).waits {
        for host in wait.hosts_to_remove() {
            let node = host.to_string();
            cluster.ask(1, Command::RemoveNode { node, force: true });
        }
        cluster.world.run_for(MINUTE);
    }
    assert_eq!(view(&mut cluster, 0).waits, []);
    assert_eq!(cluster.records(false).get(&Kind::ENDPOINT), None);
}

#[test]
#[ignore = "takes minutes"]
fn hosts_are_replaced_ten_at_a_time() {
    replace_many(10, 200, true);
}

#[test]
#[ignore = "takes minutes"]
fn hosts_are_replaced_without_force() {
    replace_many(1, 200, false);
}

/// Replaces 40 workers, of which the first has created objects.
fn aged() -> Cluster {
    let mut cluster = Cluster::settled(1, SERVERS + 2).unwrap();
    for command in create("app") {
        done(&mut cluster, SERVERS, command);
    }
    cluster.world.run_for(SECOND);
    for first in (1..=40).step_by(2) {
        replace(&mut cluster, first, true);
        if first == 21 {
            cluster.world.run_for(MINUTE);
            cluster.world.act(Action::Backup(2));
        }
    }
    cluster
}

/// Waits until all agree, and returns the number of records of removed nodes' containers.
fn former_containers(cluster: &mut Cluster) -> usize {
    cluster.world.run_for(10 * SECOND);
    assert_agrees(cluster);
    let view = view(cluster, SERVERS);
    assert_eq!(
        [view.services.len(), view.rules.len(), view.names.len()],
        [1; 3]
    );
    cluster.records(false).remove(&Kind::ENDPOINT).unwrap_or(0)
}

#[test]
fn records_of_removed_hosts_do_not_return_with_a_backup() {
    let mut cluster = aged();
    assert_eq!(former_containers(&mut cluster), 0);
    cluster.world.act(Action::Restore(2));
    cluster.world.act(Action::Boot(2));
    assert_eq!(former_containers(&mut cluster), 0);
    let mut left = cluster.records(false);
    // One for each host. Released versions keep unknown kinds, so all versions must.
    left.remove(&Kind::NOISE_KEY);
    assert!(left.values().sum::<usize>() < 40, "{left:?}");
}

#[test]
#[ignore = "takes minutes"]
fn faults_break_nothing_while_records_of_removed_hosts_are_deleted() {
    mutation::select(Some(Mutation::OldAtOnce));
    let seeds = std::env::var("WEFT_SIM_SEEDS").map_or(200, |count| count.parse().unwrap());
    let fails = |seed: &u64| {
        let options = Options::new(3 + *seed as usize % 8);
        let violations = clusters::run_with(*seed, &options).0.violations;
        violations
            .first()
            .inspect(|first| println!("seed {seed}: {first:?}"))
            .is_some()
    };
    assert_eq!((0..seeds).filter(fails).count(), 0);
}

/// Two hosts with so many dead members.
fn with_forgotten(count: usize) -> Cluster {
    let mut cluster = Cluster::settled(2, 2).unwrap();
    for _ in 0..count {
        cluster.world.act(Action::Wipe(1));
        cluster.join(1, 0, JOINED_WITHIN).unwrap();
        cluster.world.run_for(3 * SECOND);
    }
    cluster.world.run_for(3 * MINUTE);
    cluster
}

#[test]
fn forgotten_hosts_cost_little_and_hide_no_live_one() {
    let [mut few, mut many] = [3, 28].map(with_forgotten);
    let bytes = [&mut few, &mut many].map(|cluster| {
        let before = cluster.bytes(0);
        cluster.world.run_for(2 * MINUTE);
        cluster.bytes(0) - before
    });
    assert!(bytes[1] < 4 * bytes[0], "{bytes:?}");
    let is_whole = |cluster: &Cluster| {
        cluster
            .world
            .running()
            .all(|(_, shell)| shell.node().live_members() == 2)
    };
    for _ in 0..5 {
        many.world.act(Action::Crash(1));
        many.world.act(Action::Boot(1));
        assert!(many.until(SECOND, is_whole).is_some());
    }
}

#[test]
fn a_long_split_heals_among_forgotten_hosts() {
    let mut cluster = Cluster::settled(3, 24).unwrap();
    (4..24).for_each(|host| cluster.world.act(Action::Crash(host)));
    let links = (0..4).flat_map(|from| (0..4).map(move |to| (from, to)));
    let links = links.filter(|(from, to)| from / 2 != to / 2);
    links
        .clone()
        .for_each(|(from, to)| cluster.world.net.block(from, to));
    cluster.world.run_for(4 * MINUTE);
    links.for_each(|(from, to)| cluster.world.net.unblock(from, to));
    let is_whole = |cluster: &Cluster| {
        cluster
            .world
            .running()
            .all(|(_, shell)| shell.node().live_members() == 4)
    };
    assert!(cluster.until(2 * MINUTE, is_whole).is_some());
}
