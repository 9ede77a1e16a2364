//! Objects whose last record follows a missing one, when their writer is removed.

use super::*;
use crate::catalog::adoption::Adopted;

/// The first node has the second one's service, but lacks the record before its last edit.
fn with_gap_before(edit: &Service) -> Pair {
    let mut pair = Pair::new();
    let writer = identity(2);
    let created = pair.catalogs[1].put(&service("web", 1), &writer, NOON);
    pair.pass_on(1, &created.unwrap());

    let _lost = pair.catalogs[1].put(&endpoint(2, 1), &writer, NOON);
    let edited = pair.catalogs[1].put_service(edit, &writer, NOON);
    pair.pass_on(1, &edited.unwrap());
    pair
}

/// Lets the first node remove the second one.
fn remove_writer(pair: &mut Pair, wall: WallMicros) -> Adopted {
    let remover = identity(1);
    let writer = identity(2).id();
    let catalog = &mut pair.catalogs[0];
    let last = catalog.state_of(&writer).complete;

    let adopted = catalog.adopt(catalog.objects_after(&writer, last), &remover, wall);
    pair.roster.revoke(&remover, writer, last).unwrap();
    catalog.prune(&pair.roster);
    adopted
}

#[test]
fn service_survives_the_removal_of_its_writer() {
    let mut pair = with_gap_before(&web("web", 2));
    remove_writer(&mut pair, NOON);

    let kept = pair.catalogs[0].shared_object(Kind::SERVICE, b"web");
    assert_eq!(kept, Some(service("web", 2)));
}

#[test]
fn copy_does_not_undo_a_deletion_that_the_remover_has_not_seen() {
    let mut pair = with_gap_before(&web("web", 2));
    pair.roster = roster(3);
    let mut third = catalog(3, &pair.roster);
    let all = pair.catalogs[1].records_after(&identity(2).id(), 0);
    insert_all(&mut third, &all, &pair.roster, NOON);
    let deletion = third.remove(Kind::SERVICE, b"web", &identity(3), NOON);

    let later = WallMicros(NOON.0 + 60_000_000);
    remove_writer(&mut pair, later);
    let remover = &mut pair.catalogs[0];
    insert_all(remover, &deletion.unwrap().records, &pair.roster, later);
    assert_eq!(remover.shared_object(Kind::SERVICE, b"web"), None);
}

#[test]
fn service_is_not_copied_without_its_companion() {
    let mut edit = web("web", 2);
    edit.spec.description = Some("x".repeat(256));
    let mut pair = with_gap_before(&edit);

    // Dotted names use the same limit as companions.
    let ips = ["192.0.2.1".parse().unwrap()];
    for number in 0.. {
        let name = format!("n{number}.example").parse().unwrap();
        if pair.catalogs[0]
            .bind(&name, &ips, &identity(1), NOON)
            .is_err()
        {
            break;
        }
    }

    let adopted = remove_writer(&mut pair, NOON);
    assert!(adopted.written.records.is_empty());
    assert_eq!(names_of(&adopted.left_out), ["service \"web\""]);
}
