//! An administrator can always invite and remove, and a faulty script still can't remove all hosts.

use std::ops::Range;

use weft_core::mutation::{self, Mutation};
use weft_core::node::Command;
use weft_model::control::TokenRequest;
use weft_model::waits::Wait;
use weft_sim::faults::Action;
use weft_sim::liars::stage::{Stage, administrator, worker};
use weft_sim::lockout::stories::{self, restore};

use crate::ageing::{MINUTE, rm};

fn failures(seeds: Range<u64>) -> impl Iterator<Item = String> {
    seeds.filter_map(|seed| stories::run(seed).err())
}

fn with_workers(count: usize) -> Stage {
    Stage::with(1, &vec![worker(); count]).unwrap()
}

#[test]
fn no_history_locks_an_administrator_out() {
    assert_eq!(Vec::from_iter(failures(0..12)).join("\n"), "");
}

#[test]
#[ignore = "takes minutes"]
fn many_histories() {
    assert_eq!(Vec::from_iter(failures(12..300)).join("\n"), "");
}

#[test]
fn the_rules_of_0_6_0_lock_an_administrator_out() {
    for (rule, symptom) in [
        (Mutation::AlwaysWait, "still has access"),
        (Mutation::TrustBackup, "the members differ"),
    ] {
        mutation::select(Some(rule));
        assert!(
            failures(0..12).any(|text| text.contains(symptom)),
            "{rule:?}"
        );
    }
}

#[test]
fn one_command_removes_a_host_that_has_just_died() {
    let mut stage = with_workers(4);
    stage.ask(0, rm(1, false)).unwrap();
    stage.stop(2);
    stage.ask(0, rm(2, false)).unwrap();
}

#[test]
fn dead_hosts_do_not_let_a_script_remove_further_running_ones() {
    for force in [false, true] {
        let mut stage = with_workers(5);
        stage.stop(2);
        stage.stop(4);
        stage.run(MINUTE);
        for host in 1..=5 {
            let _ = stage.ask(0, rm(host, force));
        }
        for host in [0, 3, 5] {
            stage.stop(host);
            stage.run(MINUTE);
            stage.start(host);
            stage.run(MINUTE);
        }
        assert_eq!(stage.cluster.operator(0).peers(), [3, 5]);
        assert_eq!(stage.roster(5).members().len(), 3);
    }
}

#[test]
fn a_script_on_a_host_that_is_cut_off_removes_only_one_host() {
    for restarts in [false, true] {
        let mut stage = with_workers(4);
        stage.between(&[0], &[1, 2, 3, 4], Action::Block);
        if restarts {
            stage.stop(0);
            stage.start(0);
        }
        stage.run(11 * MINUTE);
        for host in 1..=4 {
            let _ = stage.ask(0, rm(host, true));
        }

        for host in 1..=4 {
            stage.between(&[0], &[host], Action::Unblock);
            stage.run(MINUTE);
        }
        assert_eq!(stage.cluster.operator(0).peers().len(), 3, "{restarts}");
    }
}

#[test]
fn a_script_on_the_smaller_side_of_a_split_leaves_running_hosts() {
    for (force, left) in [(false, vec![1, 2, 3, 4]), (true, vec![1])] {
        let mut stage = with_workers(5);
        stage.between(&[0, 1], &[2, 3, 4, 5], Action::Block);
        stage.run(11 * MINUTE);
        for host in (1..=5).rev() {
            let _ = stage.ask(0, rm(host, force));
        }
        stage.run(MINUTE);
        assert_eq!(stage.cluster.operator(0).peers(), left);
    }
}

#[test]
fn a_restored_host_signs_nothing_until_the_user_gives_up_the_others() {
    let mut stage = with_workers(2);
    let earlier = stage.invite(0, worker()).unwrap();
    stage.cluster.world.act(Action::Backup(0));
    stage.stop(1);
    stage.stop(2);
    restore(&mut stage, 0);
    stage.run(MINUTE);
    stage.stop(0);
    stage.start(0);
    stage.run(MINUTE);

    assert_eq!(stage.view(0).unwrap().waits, [Wait::RestoreUnconfirmed]);
    for command in [Command::MintToken(worker()), rm(1, true)] {
        assert!(
            stage
                .ask(0, command)
                .unwrap_err()
                .ends_with("weft token --force")
        );
    }
    assert!(stage.join_with(3, earlier).unwrap_err().contains("backup"));

    let forced = TokenRequest {
        force: true,
        ..administrator()
    };
    stage.join(4, 0, forced).unwrap();
    stage.cluster.operator(0).check(None, 5).unwrap();
}

#[test]
fn a_backup_from_before_the_first_join_waits_for_later_hosts() {
    let mut stage = with_workers(0);
    stage.cluster.world.act(Action::Backup(0));
    for host in [1, 2] {
        stage.join(host, 0, worker()).unwrap();
    }
    stage.stop(0);
    stage.run(5 * MINUTE);

    restore(&mut stage, 0);
    assert!(stage.invite(0, worker()).unwrap_err().contains("backup"));
    stage.run(2 * MINUTE);
    stage.cluster.operator(0).check(None, 3).unwrap();
    assert_eq!(stage.roster(1).members().len(), 4);
}

#[test]
fn a_removed_host_does_not_confirm_a_restored_one() {
    let mut stage = with_workers(2);
    stage.cluster.world.act(Action::Backup(0));
    stage.ask(0, rm(1, false)).unwrap();
    stage.stop(2);
    restore(&mut stage, 0);
    stage.run(MINUTE);
    assert!(stage.invite(0, worker()).unwrap_err().contains("backup"));
}

/// In this history, the approval of the host's removal is the last record that it sends.
#[test]
fn a_removed_host_does_not_confirm_before_all_its_records_have_arrived() {
    stories::run(138).unwrap();
}

#[test]
fn a_restarted_administrator_removes_its_only_peer_as_stolen() {
    let mut stage = with_workers(2);
    let stolen = stage.id(2);
    stage.ask(0, rm(1, false)).unwrap();
    for host in [1, 2, 0] {
        stage.stop(host);
    }
    stage.start(0);
    stage.run(MINUTE);

    let mut operator = stage.cluster.operator(0);
    operator.remove(stolen, "--stolen", 0).unwrap();
}

#[test]
fn a_second_restore_undoes_a_mistaken_force() {
    let mut stage = with_workers(1);
    stage.cluster.world.act(Action::Backup(0));
    stage.join(2, 0, worker()).unwrap();
    stage.between(&[0, 3], &[1, 2], Action::Block);
    restore(&mut stage, 0);
    stage
        .join(
            3,
            0,
            TokenRequest {
                force: true,
                ..worker()
            },
        )
        .unwrap();
    stage.between(&[0, 3], &[1, 2], Action::Unblock);
    stage.run(MINUTE);
    assert!(!stage.roster(1).forks().is_empty());

    stage.stop(3);
    restore(&mut stage, 0);
    stage.cluster.operator(0).check(None, 3).unwrap();
    assert_eq!(stage.roster(2).members().len(), 4);
}
