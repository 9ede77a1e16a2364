//! No way of deleting or rewriting records deletes an object that a user has created again.

use super::*;

/// The first member has created and removed a service, and the second has created it again.
fn created_again() -> Pair {
    let mut pair = Pair::new();
    let first = &mut pair.catalogs[0];
    let created = first.put(&service("web", 1), &identity(1), NOON).unwrap();
    let removed = first
        .remove(Kind::SERVICE, b"web", &identity(1), NOON)
        .unwrap();
    let last = first.put(&endpoint(1, 1), &identity(1), NOON).unwrap();
    pair.pass_on(0, &created.and(removed).and(last));

    let second = &mut pair.catalogs[1];
    let created = second
        .put(&service("web", 2), &identity(2), later(1))
        .unwrap();
    let last = second.put(&endpoint(2, 1), &identity(2), later(1)).unwrap();
    pair.pass_on(1, &created.and(last));
    pair
}

fn assert_service_exists(pair: &Pair) {
    for catalog in &pair.catalogs {
        assert_eq!(
            catalog.shared_object(Kind::SERVICE, b"web"),
            Some(service("web", 2))
        );
    }
}

#[test]
fn a_rewritten_tombstone_does_not_delete_a_newer_service() {
    let mut pair = created_again();
    let written = pair.catalogs[0]
        .become_later(Generation(2), &identity(1), later(9))
        .unwrap();
    assert!(written.records.iter().any(Record::is_tombstone));
    pair.pass_on(0, &written);
    assert_service_exists(&pair);
}

#[test]
fn an_old_tombstone_takes_no_newer_service_with_it() {
    let mut pair = created_again();
    for catalog in &mut pair.catalogs {
        catalog.collect(later(86_400), u64::MAX);
    }
    assert_service_exists(&pair);
}

#[test]
fn a_checkpoint_voids_no_service() {
    let mut pair = created_again();
    let mut written = Written::default();
    pair.catalogs[1]
        .compact(&identity(2), later(9), &mut written)
        .unwrap();
    pair.pass_on(1, &written);
    assert_service_exists(&pair);
}

#[test]
fn the_services_of_a_removed_node_outlive_its_other_records() {
    let mut pair = created_again();
    assert!(!pair.catalogs[0].retain(|_| Retention::Lasting).is_empty());
    assert_service_exists(&pair);
}
