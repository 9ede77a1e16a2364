//! One key removes one running host, whatever the voters have seen of its first removal.

use weft_sim::faults::Action;
use weft_sim::figures::cluster::Cluster;

use crate::ageing::{MINUTE, SECOND, done, refused, restart, rm, view};

const VOTERS: [usize; 2] = [3, 4];

fn assert_second_removal_waits(cluster: &mut Cluster) {
    assert!(refused(cluster, 0, rm(2, false)).contains("a majority must approve"));
    cluster.world.run_for(2 * MINUTE);
    assert_eq!(view(cluster, 0).members.len(), 4);
}

#[test]
fn restarted_voters_remember_that_a_removed_host_was_running() {
    let mut cluster = Cluster::settled(1, 5).unwrap();
    done(&mut cluster, 0, rm(1, false));
    refused(&mut cluster, 0, rm(2, false));
    for voter in VOTERS {
        restart(&mut cluster, voter);
    }
    assert_second_removal_waits(&mut cluster);
}

#[test]
fn voters_that_missed_the_removal_of_a_running_host_do_not_approve_it() {
    for miss in [Action::Crash, Action::Backup] {
        let mut cluster = Cluster::settled(2, 5).unwrap();
        for voter in VOTERS {
            cluster.world.act(miss(voter));
        }
        done(&mut cluster, 0, rm(1, true));
        cluster.world.run_for(10 * SECOND);
        for voter in VOTERS {
            cluster.world.act(Action::Restore(voter));
            restart(&mut cluster, voter);
        }
        assert_second_removal_waits(&mut cluster);
    }
}

#[test]
fn new_voters_do_not_approve_the_removal_of_a_running_host() {
    let mut cluster = Cluster::founded(3, 5).unwrap();
    for host in [1, 2] {
        cluster.join(host, 0, MINUTE).unwrap();
    }
    cluster.world.run_for(10 * SECOND);
    done(&mut cluster, 0, rm(1, false));
    for voter in VOTERS {
        cluster.join(voter, 0, MINUTE).unwrap();
    }
    assert_second_removal_waits(&mut cluster);
}

#[test]
fn restarted_voters_remember_that_a_removed_host_was_down() {
    let mut cluster = Cluster::settled(4, 5).unwrap();
    cluster.world.act(Action::Crash(1));
    cluster.world.run_for(MINUTE);
    done(&mut cluster, 0, rm(1, false));
    for voter in 2..5 {
        restart(&mut cluster, voter);
    }
    done(&mut cluster, 0, rm(2, false));
}
