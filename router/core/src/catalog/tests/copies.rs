//! Two starts of one node that did not know of each other, because a disk was lost or copied.

use super::*;

#[test]
fn two_records_with_one_sequence_reveal_a_copy_and_the_lower_hash_stays() {
    let roster = roster(2);
    let mut original = catalog(2, &roster);
    let mut clone = catalog(2, &roster);
    let a = original
        .put(&endpoint(2, 1), &identity(2), NOON)
        .unwrap()
        .records;
    let b = clone
        .put(&endpoint(2, 2), &identity(2), NOON)
        .unwrap()
        .records;
    let (mut one, mut other) = (catalog(1, &roster), catalog(1, &roster));
    one.insert(&a[0], &roster, NOON).unwrap();
    other.insert(&b[0], &roster, NOON).unwrap();
    let verdicts = [
        one.insert(&b[0], &roster, NOON),
        other.insert(&a[0], &roster, NOON),
    ];
    assert!(
        verdicts
            .iter()
            .any(|v| *v == Err(DropReason::Clone(identity(2).id())))
    );
    assert!(
        verdicts
            .iter()
            .any(|v| v.as_ref().is_ok_and(|a| a.warning.is_some()))
    );
    assert!(same(&one, &other));
    assert_eq!(one.digest(), other.digest());
}

#[test]
fn a_node_that_lost_its_disk_and_wrote_again_recovers() {
    let roster = roster(2);
    let me = identity(1);
    let mut first = catalog(1, &roster);
    let lost: Vec<Record> = (1..=3)
        .flat_map(|n| first.put(&endpoint(1, n), &me, NOON).unwrap().records)
        .collect();
    let mut peer = catalog(2, &roster);
    insert_all(&mut peer, &lost, &roster, NOON);
    // No peer answered in time, so it uses sequences for the second time.
    let mut second = Catalog::new(me.id(), roster.cluster(), first.plan, Generation(2));
    let new = second.put(&endpoint(1, 9), &me, later(40)).unwrap().records;
    insert_all(&mut peer, &new, &roster, NOON);
    insert_all(&mut second, &lost, &roster, later(41));
    assert!(second.needs_repair());
    let repaired = second.repair(&me, later(41)).unwrap().records;
    assert!(!second.needs_repair() && repaired.iter().all(|r| r.sequence() > 3));
    insert_all(&mut peer, &repaired, &roster, later(41));
    // The repaired records follow a gap. Sync reports that no record is missing there.
    peer.extend(&me.id(), 0, second.state_of(&me.id()).complete, &roster);
    assert_eq!(peer.endpoints(&BTreeSet::new()).len(), 4);
    assert!(same(&peer, &second) && peer.digest() == second.digest());
}

#[test]
fn two_copies_with_the_same_generation_lose_no_records() {
    let roster = roster(2);
    let me = identity(1);
    let mut copies = [catalog(1, &roster), catalog(1, &roster)];
    let mut peer = catalog(2, &roster);
    for (n, copy) in copies.iter_mut().enumerate() {
        copy.put(&endpoint(1, n as u8 + 1), &me, NOON).unwrap();
    }
    for _ in 0..4 {
        let records = copies
            .each_ref()
            .map(|copy| copy.records_after(&me.id(), 0));
        for (copy, others) in copies.iter_mut().zip(records.iter().rev()) {
            insert_all(copy, others, &roster, NOON);
            copy.repair(&me, NOON).unwrap();
        }
    }
    for copy in &copies {
        insert_all(&mut peer, &copy.records_after(&me.id(), 0), &roster, NOON);
        assert_eq!(copy.endpoints(&BTreeSet::new()).len(), 2);
    }
    assert_eq!(peer.endpoints(&BTreeSet::new()).len(), 2);
}

/// A node that lost its disk has records of two starts with one key. The later start's record has
/// the higher sequence.
#[test]
fn the_log_length_shown_by_a_superseded_record_survives_a_restart() {
    let roster = roster(2);
    let (me, cluster) = (identity(1), roster.cluster());
    let value = endpoint(1, 7).encode(Lineage::default());
    let sign = |generation, sequence, key: &[u8]| {
        let draft = Draft {
            generation: Generation(generation),
            sequence,
            stamp: Stamp(1),
            network: 0,
            kind: Kind::ENDPOINT,
            key,
            value: Some(&value),
        };
        Record::sign(&cluster, &me, &draft).unwrap()
    };
    let (late, next) = (sign(2, 9, b"under one"), sign(1, 2, b"another"));
    let early = sign(1, 1, b"under one");
    let mut stored = Stored::default();
    let mut one = catalog(2, &roster);
    for record in [late, next] {
        let applied = one.insert(&record, &roster, NOON).unwrap();
        assert!(applied.is_stored);
        stored.apply(&applied.batch);
    }
    assert_eq!(one.state_of(&me.id()).complete, 0, "the first is missing");
    let before = one.space_revision();
    let applied = one.insert(&early, &roster, NOON).unwrap();
    assert!(!applied.is_stored && one.space_revision() > before);
    stored.apply(&applied.batch);
    assert_eq!(one.state_of(&me.id()).complete, 2);
    let again = one.insert(&early, &roster, NOON);
    assert_eq!(
        again,
        Err(DropReason::Superseded),
        "nothing new the second time"
    );
    let mut restored = catalog(2, &roster);
    restored.restore(&stored, NOON);
    assert_eq!(restored.state_of(&me.id()), one.state_of(&me.id()));
    assert_eq!(restored.digest(), one.digest());
}

/// The clock was ahead in a start that an old disk does not know of.
#[test]
fn a_start_earlier_than_its_own_log_is_detected_until_it_writes() {
    let roster = roster(2);
    let me = identity(1);
    let start = |number| {
        let plan = catalog(1, &roster).plan;
        Catalog::new(me.id(), roster.cluster(), plan, Generation(number))
    };
    let mut lost = start(9);
    let written = lost.put(&endpoint(1, 1), &me, NOON).unwrap().records;
    let mut again = start(5);
    assert_eq!(again.outdated_by(), None);
    insert_all(&mut again, &written, &roster, NOON);
    assert_eq!(again.outdated_by(), Some(Generation(9)));
    again.become_later(Generation(10), &me, NOON).unwrap();
    assert_eq!(again.outdated_by(), None);
    // From then on its records count for others.
    let key = endpoint(1, 1).key();
    let gone = again.remove(Kind::ENDPOINT, &key, &me, NOON).unwrap();
    let mut peer = catalog(2, &roster);
    insert_all(&mut peer, &written, &roster, NOON);
    insert_all(&mut peer, &gone.records, &roster, NOON);
    assert!(peer.endpoints(&BTreeSet::new()).is_empty());
    assert_eq!(again.outdated_by(), None);
}

/// Creates and removes a service on node 1, and sweeps the tombstone.
fn sweep_a_tombstone(catalog: &mut Catalog) -> Written {
    let me = identity(1);
    catalog.put(&service("old", 9), &me, NOON).unwrap();
    catalog.remove(Kind::SERVICE, b"old", &me, NOON).unwrap();

    let settled = Settled {
        revision: u64::MAX,
        sequence: u64::MAX,
    };
    let swept = catalog.sweep(settled, u64::MAX, &me, NOON).unwrap();
    assert!(!swept.records.is_empty());
    swept
}

#[test]
fn a_copy_does_not_sweep_the_records_of_an_original_that_is_just_ahead() {
    let roster = roster(2);
    let me = identity(1);
    for (lead, is_starting) in [(1, false), (30 * SECOND, false), (30 * SECOND, true)] {
        let mut copy = catalog(1, &roster);
        copy.leave_gap(NOON);
        copy.put(&endpoint(1, 1), &me, NOON).unwrap();
        copy.generation = Generation(2);

        let mut original = catalog(1, &roster);
        original.leave_gap(WallMicros(NOON.0 + lead));
        let seen = original.put(&service("web", 1), &me, NOON).unwrap();
        let unseen = original.put(&service("db", 2), &me, NOON).unwrap();

        if is_starting {
            copy.await_own_log();
        }
        insert_all(&mut copy, &seen.records, &roster, NOON);
        let written = seen.and(unseen).and(sweep_a_tombstone(&mut copy));

        let mut peer = catalog(2, &roster);
        insert_all(&mut peer, &written.records, &roster, NOON);
        assert_eq!(
            peer.shared_object(Kind::SERVICE, b"db"),
            Some(service("db", 2)),
            "lead {lead}, starting: {is_starting}"
        );
    }
}

#[test]
fn a_restored_node_sweeps_the_replaced_records_that_it_did_not_fetch() {
    let roster = roster(2);
    let me = identity(1);
    let mut lost = catalog(1, &roster);
    let created = lost.put(&service("web", 1), &me, NOON).unwrap();
    let removed = lost.remove(Kind::SERVICE, b"web", &me, NOON).unwrap();

    let mut restored = catalog(1, &roster);
    restored.generation = Generation(2);
    restored.await_own_log();
    insert_all(&mut restored, &removed.records, &roster, NOON);
    restored.extend(&me.id(), 0, u64::MAX, &roster);
    restored.leave_gap(NOON);
    restored.close_own_log();

    let written = created.and(sweep_a_tombstone(&mut restored));
    let mut peer = catalog(2, &roster);
    insert_all(&mut peer, &written.records, &roster, NOON);
    assert_eq!(peer.shared_object(Kind::SERVICE, b"web"), None);
}
