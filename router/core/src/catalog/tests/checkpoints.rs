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
