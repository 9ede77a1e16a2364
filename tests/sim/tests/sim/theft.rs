//! The removal of a stolen host, and the replacement of the cluster's secret.

use std::time::Duration;

use weft_core::mutation::{self, Mutation};
use weft_core::node::{Command, Deviation, Reply};
use weft_core::roster::Rights;
use weft_model::Secret;
use weft_model::objects::{AfterTheft, Kind, Lineage, Object};
use weft_sim::faults::Action;
use weft_sim::liars::forger::{admission, records_frame, revocation, roster_frame, sign};
use weft_sim::liars::stage::{Stage, administrator, worker};

const A_WHILE: Duration = Duration::from_secs(30);

fn administrators(seed: u64, count: usize) -> Stage {
    Stage::with(seed, &vec![administrator(); count - 1]).unwrap()
}

/// Host 0 has removed host 4, and can't get approvals: all others are down. It has no exemptions
/// either, as with a full chain.
fn unable_to_remove() -> Stage {
    mutation::select(Some(Mutation::AlwaysWait));
    let mut stage = administrators(1, 5);
    stage.stop(2);
    remove(&mut stage, 0, 4);
    stage.stop(1);
    stage.stop(3);
    stage.run(A_WHILE);
    stage
}

fn remove(stage: &mut Stage, by: usize, host: usize) {
    let node = format!("host-{host}");
    stage
        .ask(by, Command::RemoveNode { node, force: true })
        .unwrap();
}

fn remove_stolen(stage: &mut Stage, by: usize, host: usize) -> Result<AfterTheft, String> {
    let node = format!("host-{host}");
    stage.ask(by, Command::RemoveStolen { node, force: false })?;
    stage.run(Duration::from_secs(5));
    match stage.ask(by, Command::AfterTheft(stage.id(host)))? {
        Reply::AfterTheft(left) => Ok(left),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_second_rekey_excludes_a_removed_host_and_its_invitation_while_a_member_is_down() {
    let mut stage = administrators(1, 4);
    stage.stop(3);
    stage.ask(0, Command::ReplaceSecret).unwrap();
    let token = stage.invite(0, administrator()).unwrap();
    stage.run(A_WHILE);
    remove(&mut stage, 0, 2);
    stage.ask(0, Command::ReplaceSecret).unwrap();
    stage.stop(2);
    stage.run(A_WHILE);

    let error = stage.join_with(4, token.clone()).unwrap_err();
    assert!(error.contains("secret was replaced"), "{error}");
    stage.start(3);
    stage.run(A_WHILE);
    assert_eq!(stage.secret(3), stage.secret(0));
    let error = stage.join_with(5, token).unwrap_err();
    assert!(error.contains("NoAnswer"), "{error}");
    stage.join(6, 3, administrator()).unwrap();
}

#[test]
fn a_member_that_missed_a_removal_does_not_pass_the_new_secret_on() {
    let mut stage = administrators(1, 4);
    stage.between(&[0], &[1, 2, 3], Action::Block);
    remove_stolen(&mut stage, 0, 3).unwrap();

    // The secret overtakes the removal on its way to host 2.
    let records = stage
        .node(0)
        .unwrap()
        .catalog()
        .unwrap()
        .records_after(&stage.id(0), 0);
    let secret = records
        .iter()
        .find(|record| record.kind() == Kind::SECRET)
        .unwrap();
    stage.misbehave(
        1,
        Deviation::Tell(stage.id(2), records_frame(secret.bytes())),
    );
    stage.run(A_WHILE);
    assert_eq!(stage.secret(2), None);

    stage.between(&[0], &[1, 2, 3], Action::Unblock);
    stage.run(A_WHILE);
    assert_eq!(
        [2, 3].map(|host| stage.secret(host)),
        [stage.secret(0), None]
    );
}

#[test]
fn a_secret_from_the_thiefs_side_of_a_split_is_replaced() {
    let mut stage = administrators(1, 4);
    stage.between(&[0, 1], &[2, 3], Action::Block);
    remove_stolen(&mut stage, 0, 3).unwrap();
    stage.ask(2, Command::ReplaceSecret).unwrap();
    stage.run(A_WHILE);
    let exposed = stage.secret(3).unwrap();

    stage.between(&[0, 1], &[2, 3], Action::Unblock);
    stage.run(A_WHILE);
    assert_ne!(stage.secret(0), Some(exposed));
    assert_eq!(stage.secret(0), stage.secret(2));
}

#[test]
fn a_theft_lists_invited_and_silent_hosts_and_removes_none_of_them() {
    let mut stage = administrators(1, 3);
    stage.join(3, 1, administrator()).unwrap();
    stage.join(4, 3, administrator()).unwrap();
    let token = stage.invite(1, administrator()).unwrap();
    stage.stop(1);
    stage.between(&[5], &[3, 4], Action::Block);
    stage.join_with(5, token).unwrap();
    stage.stop(2);

    let left = remove_stolen(&mut stage, 0, 1).unwrap();
    assert_eq!(left.invited, ["host-3", "host-4", "host-5"]);
    assert_eq!(left.waiting_for, ["host-2"]);
    assert!(left.sealed && left.older.is_empty());
    assert_eq!(stage.roster(0).members().len(), 5);
}

#[test]
fn the_secret_is_replaced_only_once_a_waiting_removal_is_in_force() {
    let mut stage = unable_to_remove();
    let error = remove_stolen(&mut stage, 0, 3).unwrap_err();
    assert!(error.contains("still has access"), "{error}");
    assert_eq!(stage.secret(0), None);

    stage.stop(0);
    stage.start(1);
    stage.run(2 * A_WHILE);
    remove(&mut stage, 1, 3);
    stage.start(0);
    stage.run(A_WHILE);
    assert!(stage.secret(1).is_some());
    stage.start(3);
    stage.run(A_WHILE);
    assert_eq!(stage.secret(3), None);
}

#[test]
fn a_cancelled_removal_replaces_no_secret() {
    let mut stage = unable_to_remove();
    remove_stolen(&mut stage, 0, 3).unwrap_err();
    stage
        .ask(0, Command::CancelRemoval("host-3".to_owned()))
        .unwrap();
    stage.start(1);
    stage.run(A_WHILE);
    remove(&mut stage, 1, 3);
    stage.run(A_WHILE);
    assert_eq!(stage.secret(0), None);
}

#[test]
fn a_late_admission_of_the_remover_does_not_undo_a_removal() {
    let mut stage = administrators(1, 2);
    stage.join(2, 1, administrator()).unwrap();
    remove(&mut stage, 2, 0);
    stage.run(A_WHILE);

    let (thief, remover) = (stage.identity(0), stage.identity(2));
    let body = admission(&remover.id(), &remover.noise_public(), Rights(0));
    let late = sign(stage.roster(1), &thief, 2, &body).unwrap();
    stage.misbehave(1, Deviation::Say(roster_frame(&late)));
    stage.run(A_WHILE);

    let roster = stage.roster(2);
    assert_eq!(roster.records_from(&thief.id(), 2).count(), 1);
    assert_eq!(roster.revoked()[&thief.id()].by, remover.id());
    assert_eq!(roster.rights_of(&remover.id()), Rights::ALL);
}

#[test]
fn two_hosts_that_remove_each_other_both_stay_removed() {
    for seed in 0..4 {
        let mut stage = administrators(seed, 4);
        stage.between(&[0, 1], &[2, 3], Action::Block);
        remove(&mut stage, 1, 2);
        remove(&mut stage, 2, 1);
        stage.between(&[0, 1], &[2, 3], Action::Unblock);
        stage.run(A_WHILE);
        for host in [0, 3] {
            let members = [0, 1, 2, 3].map(|other| stage.roster(host).is_member(&stage.id(other)));
            assert_eq!(members, [true, false, false, true]);
        }
    }
}

#[test]
fn a_thief_stays_removed_if_its_new_identity_removes_the_remover() {
    let mut stage = administrators(1, 4);
    stage.between(&[1], &[0, 2, 3], Action::Block);
    remove_stolen(&mut stage, 1, 0).unwrap();
    let removal = Vec::from_iter(
        stage
            .roster(1)
            .records_from(&stage.id(1), 0)
            .map(roster_frame),
    );

    stage.between(&[1], &[4], Action::Block);
    stage.join(4, 0, administrator()).unwrap();
    let body = revocation(stage.roster(4), &stage.id(1), 0, 0);
    let revenge = sign(stage.roster(4), &stage.identity(4), 0, &body).unwrap();
    stage.misbehave(4, Deviation::Say(roster_frame(&revenge)));
    stage.run(3 * A_WHILE);

    for record in removal {
        stage.misbehave(2, Deviation::Say(record));
        stage.run(A_WHILE);
    }
    let members = [0, 1, 2, 3, 4].map(|other| stage.roster(3).is_member(&stage.id(other)));
    assert_eq!(members, [false, false, true, true, false]);
}

#[test]
fn an_administrator_can_remove_all_hosts_through_new_identities() {
    let mut stage = administrators(1, 4);
    for host in [4, 5] {
        stage.join(host, 3, administrator()).unwrap();
    }
    for victim in 0..3 {
        remove(&mut stage, victim + 3, victim);
    }
    stage.run(A_WHILE);
    assert_eq!(stage.roster(3).revoked().len(), 3);
}

/// Has host `sender` pass on the next roster record of `signer`.
fn pass_on(stage: &mut Stage, sender: usize, signer: usize, body: &[u8]) {
    let (roster, key) = (stage.roster(sender), stage.identity(signer));
    let index = roster.records_from(&key.id(), 0).count() as u32;
    let record = sign(roster, &key, index, body).unwrap();
    stage.misbehave(sender, Deviation::Say(roster_frame(&record)));
    stage.run(A_WHILE);
}

#[test]
fn a_secret_that_the_thief_has_prepared_never_returns() {
    for is_stolen in [false, true] {
        let mut stage = administrators(1, 4);
        let remover = stage.id(0);
        let future = stage.node(0).unwrap().log_length_of(&remover) + 40;
        let covers = vec![(remover.0[..8].try_into().unwrap(), future)];
        let known = Secret::new([5; 32]);
        let value = Object::Secret(known.clone()).encode(Lineage {
            covers,
            ..Lineage::default()
        });
        let ahead = Duration::from_secs(365 * 86_400);
        stage.misbehave(
            3,
            Deviation::Record {
                kind: Kind::SECRET.0,
                key: Vec::new(),
                value: Some(value),
                ahead,
            },
        );
        stage.run(A_WHILE);

        if is_stolen {
            remove_stolen(&mut stage, 0, 3).unwrap();
        } else {
            remove(&mut stage, 0, 3);
            stage.ask(0, Command::ReplaceSecret).unwrap();
        }
        for _ in 0..40 {
            stage.attach(0, None).unwrap();
            stage.run(Duration::from_secs(10));
            assert_ne!(stage.secret(1).unwrap(), known);
        }
    }
}

#[test]
fn an_earlier_secret_does_not_return_when_the_new_one_becomes_void() {
    let mut stage = administrators(1, 5);
    stage.ask(0, Command::ReplaceSecret).unwrap();
    stage.run(A_WHILE);
    remove_stolen(&mut stage, 1, 4).unwrap();

    let body = revocation(stage.roster(2), &stage.id(1), 0, 0);
    pass_on(&mut stage, 2, 4, &body);
    assert!(!stage.roster(0).is_member(&stage.id(1)));
    assert_ne!(stage.secret(0).unwrap(), stage.secret(4).unwrap());
}

#[test]
fn a_thief_gains_nothing_by_removing_itself_first() {
    for signer in [3, 2] {
        let mut stage = administrators(1, 4);
        stage.stop(2);
        stage.stop(3);
        let body = revocation(stage.roster(1), &stage.id(3), u64::MAX, u32::MAX);
        pass_on(&mut stage, 1, signer, &body);
        assert!(remove_stolen(&mut stage, 0, 3).unwrap().sealed);

        let new = stage.identity(5);
        pass_on(
            &mut stage,
            1,
            3,
            &admission(&new.id(), &new.noise_public(), Rights::ALL),
        );
        assert!(!stage.roster(0).is_member(&new.id()));
    }
}

#[test]
fn two_removed_keys_do_not_void_each_others_seals() {
    let mut stage = administrators(1, 4);
    for host in [4, 5] {
        stage.join(host, 0, worker()).unwrap();
    }
    stage.stop(2);
    stage.stop(3);
    stage.run(A_WHILE);
    for thief in [2, 3] {
        remove_stolen(&mut stage, 1, thief).unwrap();
    }

    stage.stop(0);
    for thief in [2, 3] {
        let body = revocation(stage.roster(4), &stage.id(1), 0, 0);
        pass_on(&mut stage, 4, thief, &body);
    }
    assert!(
        [2, 3]
            .iter()
            .all(|thief| stage.roster(5).is_sealed(&stage.id(*thief)))
    );
}

#[test]
fn one_administrator_removes_all_its_running_workers_as_stolen() {
    let mut stage = Stage::with(1, &vec![worker(); 4]).unwrap();
    for host in 1..5 {
        assert!(remove_stolen(&mut stage, 0, host).unwrap().sealed);
    }
    assert_eq!(stage.roster(0).members().len(), 1);
}

#[test]
fn a_replacement_with_the_stolen_hosts_name_is_not_removed() {
    let mut stage = administrators(1, 3);
    let stolen = stage.id(2);
    remove(&mut stage, 0, 2);
    stage.cluster.world.act(Action::Wipe(2));
    stage.join(2, 0, administrator()).unwrap();

    let error = remove_stolen(&mut stage, 1, 2).unwrap_err();
    assert!(error.contains(&format!("{stolen} (removed)")), "{error}");
    assert_eq!(stage.roster(1).members().len(), 3);
}

#[test]
fn the_waiting_removal_of_a_running_host_does_not_protect_a_stolen_worker() {
    let mut stage = Stage::with(1, &vec![worker(); 5]).unwrap();
    remove(&mut stage, 0, 1);
    let node = "host-2".to_owned();
    stage
        .ask(0, Command::RemoveNode { node, force: false })
        .unwrap_err();

    remove_stolen(&mut stage, 0, 3).unwrap();
    assert_eq!(stage.cluster.operator(4).peers(), [0, 2, 5]);
}

#[test]
fn a_host_that_lacks_records_of_the_stolen_one_voids_none() {
    let mut stage = administrators(1, 4);
    stage.between(&[0, 1, 4], &[2, 3], Action::Block);
    stage.join(4, 1, administrator()).unwrap();
    remove(&mut stage, 0, 1);
    let removal = Vec::from_iter(
        stage
            .roster(0)
            .records_from(&stage.id(0), 0)
            .map(roster_frame),
    );
    for record in removal {
        stage.misbehave(3, Deviation::Say(record));
        stage.run(Duration::from_millis(20));
    }
    stage.stop(3);
    assert!(!stage.roster(2).is_member(&stage.id(1)));
    assert!(!remove_stolen(&mut stage, 2, 1).unwrap().sealed);

    stage.between(&[0, 1, 4], &[2, 3], Action::Unblock);
    stage.run(A_WHILE);
    assert!(remove_stolen(&mut stage, 2, 1).unwrap().sealed);
    assert!(stage.roster(0).is_member(&stage.id(4)));
}

#[test]
fn a_leaked_invitation_does_not_return_with_the_removal_of_the_host_that_rekeyed() {
    let mut stage = administrators(1, 4);
    stage.ask(0, Command::ReplaceSecret).unwrap();
    stage.run(A_WHILE);
    let leaked = stage.secret(0);
    stage.ask(1, Command::ReplaceSecret).unwrap();
    stage.run(Duration::from_secs(2));

    let body = revocation(stage.roster(2), &stage.id(1), 0, 0);
    pass_on(&mut stage, 2, 3, &body);
    assert_ne!(stage.secret(0), leaked);
}
