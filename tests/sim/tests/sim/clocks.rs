//! Hosts with wrong clocks show all objects, the last edit wins, and users are told which clock is
//! wrong.

use std::time::Duration;

use weft_core::crypto::Random;
use weft_core::node::Command;
use weft_model::objects::{ServicePort, ServiceSpec};
use weft_model::view::View;
use weft_model::warning::ClusterWarning;
use weft_model::{Label, NodeId, Proto};
use weft_sim::faults::Action;
use weft_sim::figures::cluster::Cluster;

const SECOND: i64 = 1_000_000;
const DAY: i64 = 86_400 * SECOND;
const YEAR: i64 = 365 * DAY;
/// From the world's time back to 1970, as on a host whose clock has no battery.
const NEVER_SET: i64 = -56 * YEAR - 14 * DAY;

const OFF: [i64; 6] = [-180 * SECOND, 180 * SECOND, -DAY, DAY, YEAR, NEVER_SET];

fn name(text: &str) -> Label {
    Label::parse(text).expect("letters")
}

fn service(target: u16) -> ServiceSpec {
    ServiceSpec::new(
        name("shop"),
        vec![ServicePort::new(Proto::Tcp, 80).to(target)],
    )
}

fn done(cluster: &mut Cluster, host: usize, command: Command) {
    let reply = cluster.ask(host, command).expect("an answer");
    reply.unwrap_or_else(|error| panic!("{host}: {error:?}"));
}

fn views(cluster: &mut Cluster) -> Vec<View> {
    let machines = cluster.world.hosts.iter_mut();
    let machines = machines.filter_map(|host| host.machine.as_mut());
    machines.filter_map(|machine| machine.view()).collect()
}

/// Ports of the service as shown by each host.
fn shown(cluster: &mut Cluster) -> Vec<Option<u16>> {
    let targets = |view: View| view.services.first().map(|s| s.spec.ports[0].target);
    views(cluster).into_iter().map(targets).collect()
}

fn settle(cluster: &mut Cluster) {
    cluster.world.run_for(Duration::from_secs(10));
    let agreed = cluster.until(Duration::from_secs(60), Cluster::agrees);
    assert!(agreed.is_some(), "the hosts know different things");
}

/// Clocks that users are told to correct, according to each host.
fn reported(cluster: &mut Cluster) -> Vec<Vec<(NodeId, bool)>> {
    let of = |warning: &ClusterWarning| match warning {
        ClusterWarning::ClockWrong { node, .. } => (node.id, true),
        ClusterWarning::ClocksDiffer { node, .. } => (node.id, false),
        other => panic!("{other}"),
    };
    let views = views(cluster).into_iter();
    views
        .map(|view| view.clocks.iter().map(of).collect())
        .collect()
}

fn ids(cluster: &Cluster) -> Vec<NodeId> {
    cluster
        .world
        .running()
        .map(|(_, shell)| shell.id())
        .collect()
}

/// All edit in turn, one host removes it, and one creates it again.
fn edit_in_turn(cluster: &mut Cluster, hosts: usize, next: &mut u16) {
    for host in 0..hosts {
        *next += 1;
        done(cluster, host, Command::UpdateService(service(*next)));
        cluster.world.run_for(Duration::from_secs(3));
        assert_eq!(
            shown(cluster),
            vec![Some(*next); hosts],
            "{host} edited last"
        );
    }
    let remover = usize::from(*next) % hosts;
    done(cluster, remover, Command::RemoveService(name("shop")));
    cluster.world.run_for(Duration::from_secs(3));
    assert_eq!(shown(cluster), vec![None; hosts], "{remover} removed it");
    *next += 1;
    let maker = usize::from(*next / 2) % hosts;
    done(cluster, maker, Command::CreateService(service(*next)));
    cluster.world.run_for(Duration::from_secs(3));
    assert_eq!(
        shown(cluster),
        vec![Some(*next); hosts],
        "{maker} made it anew"
    );
}

#[test]
fn the_last_edit_wins_whatever_the_clocks_show() {
    for seed in 0..16 {
        let hosts = 2 + seed as usize % 4;
        let mut random = Random::from_seed([seed as u8; 32]);
        let mut cluster = Cluster::settled(seed, hosts).expect("they join and agree");
        let mut next = 1;
        done(&mut cluster, 0, Command::CreateService(service(next)));
        for _ in 0..3 {
            let mut wrong = Vec::new();
            for host in 0..hosts {
                if random.range(2) == 0 {
                    wrong.push((host, OFF[random.range(OFF.len() as u64) as usize]));
                }
            }
            println!("seed {seed}, {hosts} hosts: {wrong:?}");
            for (host, off) in &wrong {
                let starts = random.range(3) == 0;
                if starts {
                    cluster.world.act(Action::Crash(*host));
                }
                cluster.world.act(Action::Clock(*host, *off));
                if starts {
                    cluster.world.act(Action::Boot(*host));
                }
            }
            settle(&mut cluster);
            assert_eq!(shown(&mut cluster), vec![Some(next); hosts]);
            edit_in_turn(&mut cluster, hosts, &mut next);
            for (host, off) in &wrong {
                cluster.world.act(Action::Clock(*host, -off));
                cluster
                    .world
                    .run_for(Duration::from_millis(random.range(5000)));
            }
            settle(&mut cluster);
            assert_eq!(shown(&mut cluster), vec![Some(next); hosts]);
            assert!(reported(&mut cluster).iter().all(Vec::is_empty));
            edit_in_turn(&mut cluster, hosts, &mut next);
        }
    }
}

#[test]
fn every_host_says_whose_clock_is_wrong_until_it_is_right() {
    for off in [-3 * 60 * SECOND, DAY, YEAR, NEVER_SET] {
        let mut cluster = Cluster::settled(1, 3).expect("they join and agree");
        let wrong = ids(&cluster)[1];
        cluster.world.act(Action::Clock(1, off));
        cluster.world.run_for(Duration::from_secs(10));
        assert_eq!(reported(&mut cluster), vec![vec![(wrong, true)]; 3]);
        cluster.world.act(Action::Clock(1, -off));
        cluster.world.run_for(Duration::from_secs(10));
        assert_eq!(reported(&mut cluster), vec![vec![]; 3]);
    }
}

#[test]
fn clock_of_a_host_that_is_removed_while_it_runs_counts_no_more() {
    let mut cluster = Cluster::settled(1, 3).expect("they join and agree");
    cluster.world.act(Action::Clock(2, -DAY));
    cluster.world.run_for(Duration::from_secs(10));
    assert!(reported(&mut cluster).iter().all(|all| all.len() == 1));
    let node = "host-2".to_owned();
    done(&mut cluster, 0, Command::RemoveNode { node, force: true });
    cluster.world.run_for(Duration::from_secs(10));
    assert_eq!(reported(&mut cluster)[..2], [vec![], vec![]]);
}

#[test]
fn two_hosts_blame_each_other_s_clock_unless_one_was_never_set() {
    let mut cluster = Cluster::settled(2, 2).expect("they join and agree");
    let both = ids(&cluster);
    cluster.world.act(Action::Clock(0, DAY));
    cluster.world.run_for(Duration::from_secs(10));
    let expected = [vec![(both[1], false)], vec![(both[0], false)]];
    assert_eq!(reported(&mut cluster), expected);
    cluster.world.act(Action::Clock(0, NEVER_SET - DAY));
    cluster.world.run_for(Duration::from_secs(10));
    assert_eq!(reported(&mut cluster), vec![vec![(both[0], true)]; 2]);
}

/// Host 2 is isolated with a clock that is a year ahead, and edits before host 0 does.
#[test]
fn a_later_edit_wins_over_one_by_a_fast_clock() {
    for set_right_before in [false, true] {
        let mut cluster = Cluster::settled(3, 3).expect("they join and agree");
        done(&mut cluster, 0, Command::CreateService(service(1)));
        settle(&mut cluster);
        let cut = |cluster: &mut Cluster, action: fn(usize, usize) -> Action| {
            for other in [0, 1] {
                cluster.world.act(action(2, other));
                cluster.world.act(action(other, 2));
            }
        };
        cut(&mut cluster, Action::Block);
        cluster.world.act(Action::Clock(2, YEAR));
        cluster.world.run_for(Duration::from_secs(60));
        done(&mut cluster, 2, Command::UpdateService(service(66)));
        cluster.world.run_for(Duration::from_secs(10));
        done(&mut cluster, 0, Command::UpdateService(service(2)));
        if set_right_before {
            cluster.world.act(Action::Clock(2, -YEAR));
        }
        cluster.world.run_for(Duration::from_secs(10));
        assert_eq!(shown(&mut cluster), [Some(2), Some(2), Some(66)]);
        cut(&mut cluster, Action::Unblock);
        settle(&mut cluster);
        assert_eq!(shown(&mut cluster), [Some(2); 3]);
    }
}
