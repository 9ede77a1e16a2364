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
