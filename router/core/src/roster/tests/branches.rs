//! Forked chains after the removal of their issuer.

use super::*;

/// Two halves of a cluster of `n` nodes in which node 2 forked its chain: on one branch it admitted
/// node 10 and the following ones, on the other one node 20 and the following ones.
fn forked(n: u8, ones: u8, others: u8) -> (Roster, Roster) {
    let mut one = cluster(n);
    let mut other = copy(&one);
    for whom in 0..ones {
        admit(&mut one, 2, 10 + whom, Rights::ALL).unwrap();
    }
    for whom in 0..others {
        admit(&mut other, 2, 20 + whom, Rights::ALL).unwrap();
    }
    (one, other)
}

/// Exchanges all records in both directions until nothing is new, and stores what each side wants
/// to write.
fn talk(one: &mut Roster, other: &mut Roster) {
    for _ in 0..8 {
        tell(&one.clone(), other);
        tell(&other.clone(), one);
    }
}

fn tell(from: &Roster, to: &mut Roster) {
    let proofs = from.forks().iter().flat_map(|fork| from.proof_of(fork));
    for record in from.records().into_iter().chain(proofs) {
        let _ = to.insert(record, WALL);
    }
}

fn members(roster: &Roster) -> Vec<NodeId> {
    roster.members().map(|member| member.id).collect()
}

fn agree(one: &Roster, other: &Roster) {
    assert_eq!(one.heads(), other.heads());
    assert_eq!(one.digest(), other.digest());
    assert_eq!(one.verdict, other.verdict);
    assert_eq!(members(&copy(one)), members(one));
}

#[test]
fn the_branch_known_to_the_issuers_remover_becomes_valid() {
    for (ones, others) in [(1, 1), (1, 3), (3, 1), (2, 2)] {
        let (mut one, mut other) = forked(4, ones, others);
        talk(&mut one, &mut other);
        assert!(one.is_member(&id(10)) && other.is_member(&id(20)));
        one.revoke(&identity(3), id(2), 0).unwrap();
        talk(&mut one, &mut other);
        agree(&one, &other);
        assert!(one.is_member(&id(9 + ones)) && !one.is_member(&id(20)));
    }
}

/// Exchanges all records between all rosters until nothing is new.
fn talk_all(sides: &mut [Roster]) {
    for _ in 0..8 {
        for from in 0..sides.len() {
            for to in 0..sides.len() {
                let sender = sides[from].clone();
                tell(&sender, &mut sides[to]);
            }
        }
    }
}

/// Checks that all rosters equal the remover's, with its members.
fn agree_all(sides: &[Roster], remover: usize, retained: &[NodeId]) {
    for side in sides {
        agree(&sides[remover], side);
        assert_eq!(members(side), retained, "{remover}");
    }
}

/// A cluster of four in which node 2 forked its chain, and then one branch again. The branches
/// admit 10 and 11; 10, 30 and the following ones; 20 and the following ones.
fn forked_twice(twigs: u8, others: u8) -> [Roster; 3] {
    let (mut one, other) = forked(4, 1, others);
    let mut twig = copy(&one);
    admit(&mut one, 2, 11, Rights::ALL).unwrap();
    for whom in 0..twigs {
        admit(&mut twig, 2, 30 + whom, Rights::ALL).unwrap();
    }
    [one, twig, other]
}

#[test]
fn of_a_branch_forked_again_the_one_known_to_the_remover_becomes_valid() {
    for (twigs, others) in [(1, 1), (1, 4), (4, 1), (3, 2), (2, 3)] {
        for remover in 0..3 {
            let mut sides = forked_twice(twigs, others);
            talk_all(&mut sides);
            let removal = sides[remover].revoke(&identity(3), id(2), 0).unwrap();
            let retained = members(&sides[remover]);
            // Another node may have received nothing else.
            for side in &mut sides {
                let _ = side.insert(&removal.bytes, WALL);
            }
            talk_all(&mut sides);
            agree_all(&sides, remover, &retained);
        }
    }
}

#[test]
fn of_three_records_with_one_index_the_one_known_to_the_remover_becomes_valid() {
    for remover in 0..3 {
        let (one, other) = forked(4, 2, 1);
        let mut third = cluster(4);
        admit(&mut third, 2, 40, Rights::ALL).unwrap();
        let mut sides = [one, other, third];
        talk_all(&mut sides);
        sides[remover].revoke(&identity(3), id(2), 0).unwrap();
        let retained = members(&sides[remover]);
        talk_all(&mut sides);
        agree_all(&sides, remover, &retained);
    }
}

#[test]
fn a_chain_that_is_only_too_short_is_kept() {
    let (mut one, other) = forked(4, 3, 3);
    let mut behind = cluster(4);
    let first = one.records_from(&id(2), 0).next().unwrap().to_vec();
    behind.insert(&first, WALL).unwrap();
    tell(&other, &mut behind);
    let removal = one.revoke(&identity(3), id(2), 0).unwrap();
    behind.insert(&removal.bytes, WALL).unwrap();
    tell(&other, &mut behind);
    let stored = behind.records_from(&id(2), 0).next();
    assert_eq!(
        stored,
        Some(first.as_slice()),
        "nothing proves that it is wrong"
    );
    assert!(!behind.astray.is_empty());
    talk(&mut one, &mut behind);
    agree(&one, &behind);
    assert!(behind.astray.is_empty(), "the branch is complete");
    assert!(behind.is_member(&id(12)));
}

#[test]
fn if_two_removers_knew_different_branches_neither_admits_anybody() {
    let (mut one, mut other) = forked(5, 2, 3);
    one.revoke(&identity(3), id(2), 0).unwrap();
    other.revoke(&identity(4), id(2), 0).unwrap();
    talk(&mut one, &mut other);
    agree(&one, &other);
    assert_eq!(members(&one).len(), 4);
    assert!(!one.is_member(&id(10)) && !one.is_member(&id(20)));
}

#[test]
fn a_node_that_is_a_member_on_one_branch_only_does_not_choose_the_branch() {
    let (mut one, mut other) = forked(4, 1, 1);
    talk(&mut one, &mut other);
    let removal = other.revoke(&identity(20), id(2), 0).unwrap();
    let record = sha256(&removal.bytes);
    other.witness(&identity(4), record).unwrap();
    // Its remover's record comes last.
    admit(&mut one, 3, 30, Rights::ALL).unwrap();
    admit(&mut one, 30, 31, Rights::ALL).unwrap();
    one.revoke(&identity(31), id(2), 0).unwrap();
    talk(&mut one, &mut other);
    agree(&one, &other);
    assert!(one.is_member(&id(10)) && !one.is_member(&id(20)));
}

#[test]
fn a_removal_from_before_the_fork_voids_both_branches_everywhere_alike() {
    let mut third = cluster(4);
    third.revoke(&identity(3), id(2), 0).unwrap();
    let (mut one, mut other) = forked(4, 2, 1);
    talk(&mut one, &mut other);
    for (a, b) in [(&mut third.clone(), &mut one), (&mut third, &mut other)] {
        talk(a, b);
        assert!(!a.is_member(&id(10)) && !a.is_member(&id(20)));
    }
    talk(&mut one, &mut other);
    agree(&one, &other);
    assert_eq!(members(&one).len(), 3);
}

#[test]
fn nodes_admitted_on_an_abandoned_branch_leave_nothing() {
    let (mut one, mut other) = forked(3, 1, 1);
    admit(&mut other, 20, 21, Rights::ALL).unwrap();
    other.revoke(&identity(21), id(3), 0).unwrap();
    talk(&mut one, &mut other);
    one.revoke(&identity(1), id(2), 0).unwrap();
    talk(&mut one, &mut other);
    agree(&one, &other);
    assert_eq!(other.heads().len(), 2);
    assert!(other.is_member(&id(3)) && !other.is_member(&id(21)));
}

#[test]
fn an_abandoned_branch_is_removed_from_disk_and_never_used_again() {
    let (mut one, mut other) = forked(3, 1, 2);
    let left: Vec<Vec<u8>> = other.records_from(&id(2), 0).map(<[u8]>::to_vec).collect();
    let mut stored = Stored::default();
    stored.apply(&Roster::join(other.cluster(), other.records()).unwrap().1);
    let first = one.records_from(&id(2), 0).next().unwrap().to_vec();
    let fork = RosterError::Forked {
        issuer: id(2),
        index: 0,
    };
    assert_eq!(other.insert(&first, WALL).unwrap_err(), fork);
    let removal = one.revoke(&identity(3), id(2), 0).unwrap();
    stored.apply(&other.insert(&removal.bytes, WALL).unwrap().batch);
    for record in &left {
        assert!(other.insert(record, WALL).is_err());
    }
    assert_eq!(one.insert(&left[0], WALL).unwrap_err(), fork);
    let restored = Roster::restore(other.cluster(), &stored).unwrap();
    for roster in [&restored, &other] {
        assert_eq!(roster.forks().len(), 1);
        assert_eq!(roster.heads(), one.heads());
        assert_eq!(roster.verdict, one.verdict);
    }
}

#[test]
fn a_removed_node_admits_nobody_by_a_new_chain() {
    let mut roster = cluster(3);
    let mut behind = copy(&roster);
    let mut stolen = copy(&roster);
    admit(&mut roster, 2, 4, Rights::ALL).unwrap();
    admit(&mut roster, 2, 5, Rights::ALL).unwrap();
    let removal = roster.revoke(&identity(3), id(2), 0).unwrap();
    let chains = [4, 5].map(|n| roster.admit_chain(&id(n)));
    admit(&mut stolen, 2, 6, Rights::ALL).unwrap();
    let forged = stolen.admit_chain(&id(6));
    // Before and after the removal is known.
    let mut early = copy(&behind);
    assert_eq!(early.learn_chain(&forged), Some(id(6)));
    for roster in [&mut early, &mut behind] {
        roster.insert(&removal.bytes, WALL).unwrap();
        assert!(!roster.is_member(&id(6)));
        assert_eq!(roster.learn_chain(&forged), None);
        // The removal names the last record. The one before counts once the chain is known.
        assert_eq!(roster.learn_chain(&chains[0]), None);
        assert_eq!(roster.learn_chain(&chains[1]), Some(id(5)));
    }
}

#[test]
fn a_node_admitted_on_the_void_branch_learns_it_from_an_unknown_remover() {
    let (mut one, mut other) = forked(3, 1, 1);
    talk(&mut one, &mut other);
    admit(&mut one, 3, 30, Rights::ALL).unwrap();
    one.revoke(&identity(30), id(2), 0).unwrap();
    let shown = one
        .why_no_member(
            &id(20),
            &identity(20).noise_public(),
            &other.admit_chain(&id(20)),
        )
        .unwrap();
    for cut in 0..shown.len() {
        let _ = other.clone().read_refusal(&shown[..cut]);
    }
    let record = other.read_refusal(&shown).unwrap();
    let removal = other.removal_in(&record).unwrap();
    assert_eq!((removal.subject, removal.by), (id(2), id(30)));
    let gone = [1, 2, 3, 20].map(|n| other.would_exclude(&removal, &id(n)));
    assert_eq!(gone, [false, true, false, true]);
}

#[test]
fn a_record_from_a_handshake_disappears_with_its_chain_if_another_replaces_it() {
    let (one, mut other) = forked(3, 1, 1);
    admit(&mut other, 20, 21, Rights::ALL).unwrap();
    let mut third = cluster(3);
    assert_eq!(third.learn_chain(&other.admit_chain(&id(20))), Some(id(20)));
    let hanging: Vec<Vec<u8>> = other.records_from(&id(20), 0).map(<[u8]>::to_vec).collect();
    for record in &hanging {
        third.insert(record, WALL).unwrap();
    }
    assert!(third.is_member(&id(21)));
    // Nothing from the handshake is on disk.
    let mut stored = Stored::default();
    for issuer in [id(1), id(20)] {
        for (index, record) in third.records_from(&issuer, 0).enumerate() {
            let key = Table::Roster.key(&[&issuer.0, &(index as u32).to_be_bytes()]);
            stored.apply(&Batch(vec![(key, Some(record.to_vec()))]));
        }
    }
    let restored = Roster::restore(third.cluster(), &stored).unwrap();
    assert_eq!(restored.digest(), cluster(3).digest());
    let first = one.records_from(&id(2), 0).next().unwrap();
    third.insert(first, WALL).unwrap();
    assert!(third.is_member(&id(10)) && !third.is_member(&id(21)));
    assert_eq!((third.forks().len(), third.heads().len()), (1, 2));
}

#[test]
fn a_fork_that_displaces_another_is_new_and_replaces_it_on_disk() {
    let mut one = cluster(2);
    let mut rivals = Vec::new();
    for index in 0..6 {
        let mut other = copy(&one);
        admit(&mut other, 2, 20 + index, Rights::ALL).unwrap();
        rivals.push(other.records_from(&id(2), 0).last().unwrap().to_vec());
        admit(&mut one, 2, 10 + index, Rights::ALL).unwrap();
    }

    let mut stored = Stored::default();
    for rival in rivals.iter().rev() {
        let known = one.known_forks();
        let _ = one.insert(rival, WALL);
        stored.apply(&one.fork_rows(&known));

        let new: Vec<&[u8]> = one.forks_since(&known).map(Fork::void).collect();
        assert_eq!(new, [rival.as_slice()]);
        assert_eq!(stored.rows(Table::Roster).count(), one.forks().len());
    }
    assert!(one.forks().len() < rivals.len());
}
