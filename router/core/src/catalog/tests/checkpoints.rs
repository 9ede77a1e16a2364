//! Checkpoints that arrive before other records.

use super::*;

#[test]
fn a_checkpoint_waits_for_the_records_that_were_written_again() {
    let (mut pair, me) = (Pair::new(), identity(1));
    let written = pair.catalogs[0].put(&endpoint(1, 1), &me, NOON).unwrap();
    pair.pass_on(0, &written);
    for number in 0u64..513 {
        let Object::Endpoint(mut short) = endpoint(1, 2) else {
            unreachable!()
        };
        short.id = EndpointId(number.to_be_bytes());
        let (key, one) = (endpoint_key(&short.id), &mut pair.catalogs[0]);
        let written = one.put(&Object::Endpoint(short), &me, NOON).unwrap();
        let mut written = written.and(one.remove(Kind::ENDPOINT, &key, &me, NOON).unwrap());
        written
            .records
            .retain(|record| record.key() != endpoint(1, 1).key());
        pair.pass_on(0, &written);
    }
    let [one, two] = &mut pair.catalogs;
    let all = one.records_after(&me.id(), 0);
    assert_eq!(all.len(), 2);
    assert_eq!(two.endpoints_of(&me.id()).count(), 1);
    insert_all(two, &all, &pair.roster, NOON);
    assert!(same(one, two));
}

#[test]
fn checkpoint_of_a_copy_that_voids_less_applies_in_any_order() {
    let (roster, me) = (roster(2), identity(1));
    let mut original = catalog(1, &roster);
    let mut by_original = Written::default();
    for number in 1..=3 {
        by_original = by_original.and(original.put(&endpoint(1, number), &me, NOON).unwrap());
    }
    let mut copy = original.clone();
    copy.generation = Generation(2);
    let mut by_copy = Written::default();
    copy.compact(&me, NOON, &mut by_copy).unwrap();

    let key = by_copy.records[0].key();
    by_original = by_original.and(original.remove(Kind::ENDPOINT, key, &me, NOON).unwrap());
    original.compact(&me, NOON, &mut by_original).unwrap();

    let mut reader = catalog(2, &roster);
    insert_all(&mut reader, &by_original.records, &roster, NOON);
    assert_eq!(reader.endpoints_of(&me.id()).count(), 2);
    by_copy.records.reverse();
    insert_all(&mut reader, &by_copy.records, &roster, NOON);
    assert_eq!(reader.endpoints_of(&me.id()).count(), 3);
}

/// Returns the logs of two copies of node 1, with one endpoint and a checkpoint each. The second
/// copy has the later generation and the lower sequences.
fn rival_logs(roster: &Roster) -> [Vec<Record>; 2] {
    let me = identity(1);
    let mut copies = [catalog(1, roster), catalog(1, roster)];
    copies[0].leave_gap(NOON);
    copies[1].generation = Generation(2);

    for (number, copy) in (1..).zip(&mut copies) {
        copy.put(&endpoint(1, number), &me, NOON).unwrap();
        copy.compact(&me, NOON, &mut Written::default()).unwrap();
    }
    copies.map(|copy| copy.records_after(&me.id(), 0))
}

/// Returns the catalog of a node in its third start, which has applied this log of node 1.
fn with_log(node: u8, log: &[Record], roster: &Roster) -> Catalog {
    let mut catalog = catalog(node, roster);
    catalog.generation = Generation(3);
    insert_all(&mut catalog, log, roster, NOON);
    catalog.extend(&identity(1).id(), 0, u64::MAX, roster);
    catalog
}

/// Exchanges the whole log of node 1, often enough for the records that a new floor lets in.
fn exchange(writer: &mut Catalog, reader: &mut Catalog, roster: &Roster) {
    let id = writer.me;
    for _ in 0..2 {
        insert_all(writer, &reader.records_after(&id, 0), roster, NOON);
        insert_all(reader, &writer.records_after(&id, 0), roster, NOON);
    }
}

#[test]
fn writer_accepts_the_checkpoint_of_a_later_copy_below_its_floor() {
    let roster = roster(2);
    let me = identity(1);
    let [earlier, later] = rival_logs(&roster);
    let mut writer = with_log(1, &earlier, &roster);
    let mut reader = with_log(2, &later, &roster);

    exchange(&mut writer, &mut reader, &roster);
    assert!(same(&writer, &reader));
    assert_eq!(writer.endpoints_of(&me.id()).count(), 2);
    assert_eq!(writer.replace_rivals(&me, NOON), Ok(Written::default()));
}

#[test]
fn writer_replaces_checkpoints_that_divide_its_readers() {
    let roster = roster(3);
    let me = identity(1);
    let logs = rival_logs(&roster);

    for own in &logs {
        let mut writer = with_log(1, own, &roster);
        let mut readers = [
            with_log(2, &logs[1], &roster),
            with_log(3, &logs[0], &roster),
        ];
        for reader in &mut readers {
            exchange(&mut writer, reader, &roster);
        }
        assert!(!same(&readers[0], &readers[1]));

        let written = writer.replace_rivals(&me, NOON).unwrap();
        for reader in &mut readers {
            insert_all(reader, &written.records, &roster, NOON);
            reader.extend(&me.id(), 0, u64::MAX, &roster);
            assert!(same(&writer, reader));
            assert_eq!(reader.endpoints_of(&me.id()).count(), 2);
        }

        insert_all(&mut writer, &logs.concat(), &roster, NOON);
        assert_eq!(writer.replace_rivals(&me, NOON), Ok(Written::default()));
    }
}

#[test]
fn earlier_start_writes_no_checkpoint_that_readers_would_refuse() {
    let roster = roster(2);
    let [earlier, later] = rival_logs(&roster);
    let mut writer = with_log(1, &later, &roster);
    writer.generation = Generation(1);

    insert_all(&mut writer, &earlier, &roster, NOON);
    let written = writer.replace_rivals(&identity(1), NOON);
    assert_eq!(written, Ok(Written::default()));
}

#[test]
fn record_is_sent_until_the_one_that_replaces_it_is_durable() {
    let me = identity(1);
    let mut one = catalog(1, &roster(2));
    let durable = one.put(&endpoint(1, 1), &me, NOON).unwrap().records;
    let key = endpoint(1, 1).key();
    let removal = one.remove(Kind::ENDPOINT, &key, &me, NOON).unwrap().records;

    one.hold_back(&removal);
    assert_eq!(one.next_records(&me.id(), 0, 10), durable);
    one.on_synced(&removal[0]);
    assert_eq!(one.next_records(&me.id(), 0, 10), removal);
}

#[test]
fn tombstone_is_sent_until_the_checkpoint_that_voids_it_is_durable() {
    let me = identity(1);
    let mut one = catalog(1, &roster(2));
    one.put(&endpoint(1, 1), &me, NOON).unwrap();
    let key = endpoint(1, 1).key();
    let removal = one.remove(Kind::ENDPOINT, &key, &me, NOON).unwrap().records;
    one.on_synced(&removal[0]);

    let mut checkpoint = Written::default();
    one.compact(&me, NOON, &mut checkpoint).unwrap();
    one.hold_back(&checkpoint.records);
    assert_eq!(one.next_records(&me.id(), 0, 10), removal);

    one.on_synced(checkpoint.records.last().unwrap());
    assert_eq!(one.next_records(&me.id(), 0, 10), checkpoint.records);
}
