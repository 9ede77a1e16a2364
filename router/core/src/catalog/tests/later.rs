//! Records of later kinds, which a host keeps and passes on even if it does not know them.

use super::*;

const OURS: Kind = Kind(11);
const OWN: Kind = Kind(200);

fn write(catalog: &mut Catalog, n: u8, kind: Kind, value: Option<&[u8]>, at: u64) -> Vec<Record> {
    let slot = (kind, b"web".to_vec());
    let written = catalog.write(&slot, value, 0, &identity(n), later(at));
    written.unwrap().records
}

fn applied(catalog: &Catalog) -> &[u8] {
    let winner = catalog.winner(&(OURS, b"web".to_vec()));
    winner.map_or(&[], Record::value)
}

/// The digest as computed by a version that knows none of these kinds: it covers a log without
/// services, names and networks.
fn sum_of_old(catalog: &Catalog, n: u8) -> u64 {
    let records = catalog.records_after(&identity(n).id(), 0).into_iter();
    let records = records.filter(|record| !(4..=6).contains(&record.kind().0));
    records.fold(0, |sum, record| sum ^ record.short_hash())
}

#[test]
fn the_last_writer_wins_and_hosts_that_lack_the_kind_compute_the_same_digest() {
    let roster = roster(2);
    let (mut one, mut two) = (catalog(1, &roster), catalog(2, &roster));
    let mut all = write(&mut one, 1, OURS, Some(b"first"), 0);
    all.extend(write(&mut one, 1, OWN, Some(b"own"), 0));
    insert_all(&mut two, &all, &roster, later(1));
    all.extend(write(&mut two, 2, OURS, Some(b"second"), 2));
    insert_all(&mut one, &all, &roster, later(3));
    let check = |one: &Catalog, two: &Catalog, value: &[u8]| {
        for catalog in [one, two] {
            assert_eq!(applied(catalog), value);
            assert_eq!(catalog.state_of(&SHARED).sum, 0);
            for n in [1, 2] {
                let sum = catalog.state_of(&identity(n).id()).sum;
                assert_eq!(sum, sum_of_old(catalog, n));
            }
        }
        assert_eq!(one.digest(), two.digest());
    };
    check(&one, &two, b"second");
    let gone = one.remove(OURS, b"web", &identity(1), later(4)).unwrap();
    assert!(gone.records[0].is_tombstone());
    insert_all(&mut two, &gone.records, &roster, later(5));
    check(&one, &two, b"");
    // Older versions keep it forever, so all versions do.
    let stored = one.records_after(&identity(1).id(), 0).len();
    assert!(one.collect(later(90_000), one.revision()).is_empty());
    assert_eq!(one.records_after(&identity(1).id(), 0).len(), stored);
}

#[test]
fn a_checkpoint_keeps_records_of_later_kinds() {
    let roster = roster(2);
    let (mut one, mut two) = (catalog(1, &roster), catalog(2, &roster));
    let mut all = write(&mut one, 1, OURS, Some(b"ours"), 0);
    all.extend(write(&mut one, 1, OWN, None, 0));
    while all.last().unwrap().kind() != Kind::CHECKPOINT {
        let object = endpoint(1, 7);
        all.extend(one.put(&object, &identity(1), NOON).unwrap().records);
        let number = all.len() as u64;
        let key = [&number.to_be_bytes()[..], b"gone"].concat();
        let gone = one.write(&(Kind::ENDPOINT, key), None, 0, &identity(1), NOON);
        all.extend(gone.unwrap().records);
    }
    insert_all(&mut two, &all, &roster, NOON);
    assert!(same(&one, &two));
    assert_eq!(applied(&two), b"ours");
    let own = two.stored(&identity(1).id(), &(OWN, b"web".to_vec()));
    assert!(own.is_some_and(Record::is_tombstone));
    assert_eq!(one.digest(), two.digest());
}

#[test]
fn records_of_members_without_the_right_to_publish_are_kept_but_not_applied() {
    let subject = identity(3);
    let admit = |rights| {
        let mut roster = roster(2);
        let (id, noise) = (subject.id(), subject.noise_public());
        let issued = roster.admit(&identity(1), id, noise, label("three"), rights);
        issued.unwrap();
        roster
    };
    let without = admit(Rights::VOTE);
    let mut three = catalog(3, &without);
    let records = write(&mut three, 3, OURS, Some(b"mine"), 0);
    let mut one = catalog(1, &without);
    assert!(one.insert(&records[0], &without, NOON).unwrap().is_stored);
    assert_eq!(applied(&one), b"");
    let with = admit(Rights::ALL);
    let revision = one.revision();
    let _ = one.prune(&with);
    assert_eq!(applied(&one), b"mine");
    assert!(one.revision() > revision);
    assert!(one.take_changes().shared.contains(&(OURS, b"web".to_vec())));
}

#[test]
fn a_removed_member_gains_no_right_to_publish_by_a_restart() {
    let (mut roster, subject) = (roster(2), identity(3));
    roster
        .admit(
            &identity(1),
            subject.id(),
            subject.noise_public(),
            label("three"),
            Rights::VOTE,
        )
        .unwrap();
    let record = write(&mut catalog(3, &roster), 3, OURS, Some(b"theirs"), 0).remove(0);
    let mut stored = Stored::default();
    stored.apply(
        &catalog(1, &roster)
            .insert(&record, &roster, NOON)
            .unwrap()
            .batch,
    );
    roster.revoke(&identity(1), subject.id(), 1).unwrap();
    let mut restarted = catalog(1, &roster);
    restarted.restore(&stored, NOON);
    restarted.prune(&roster);
    assert_eq!(restarted.winner(&slot_of(&record)), None);
    assert_eq!(restarted.records_after(&subject.id(), 0), [record]);
}

#[test]
fn a_record_in_a_full_log_yields_only_to_a_twin_that_fits() {
    let roster = roster(2);
    let sign = |sequence: u64, key: u64, length: usize| {
        let draft = Draft {
            generation: Generation(1),
            sequence,
            stamp: Stamp::at(NOON),
            network: 0,
            kind: OWN,
            key: &key.to_be_bytes(),
            value: Some(&[7; 800][..length]),
        };
        Record::sign(&roster.cluster(), &identity(2), &draft).unwrap()
    };
    // The short records use up the room that the long ones leave.
    let lengths = [vec![300], vec![800; 4500], vec![0; 10]].concat();
    let records: Vec<Record> = (1..)
        .zip(lengths)
        .map(|(n, length)| sign(n, n, length))
        .collect();
    let mut one = catalog(1, &roster);
    insert_all(&mut one, &records, &roster, NOON);
    let writer = identity(2).id();
    let before = one.records_after(&writer, 0);
    assert!(before.len() < records.len());

    let winning_twin = |length| {
        (10_000..)
            .map(|key| sign(1, key, length))
            .find(|twin| twin.hash() < records[0].hash())
            .unwrap()
    };
    let refused = one.insert(&winning_twin(800), &roster, NOON);
    assert!(matches!(refused, Err(DropReason::Clone(_))));
    assert_eq!(one.records_after(&writer, 0), before);

    let applied = one.insert(&winning_twin(300), &roster, NOON).unwrap();
    assert!(applied.is_stored && applied.warning.is_some());
}

#[test]
fn own_records_that_return_from_peers_start_no_level_that_is_held_back() {
    let roster = roster(2);
    let mut before = catalog(1, &roster);
    let mut lost = Vec::new();
    for key in 0..100 {
        let written = before.write(&(OWN, vec![key]), Some(&[7; 800]), 0, &identity(1), NOON);
        lost.extend(written.unwrap().records);
    }
    assert!(before.needs_level());

    let mut restored = catalog(1, &roster);
    restored.set_held_back(Some("why".to_owned()));
    insert_all(&mut restored, &lost, &roster, NOON);
    assert!(same(&before, &restored) && !restored.needs_level());
}
