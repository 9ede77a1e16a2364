//! The roster of a cluster whose workers were replaced for a long time.

use super::*;
use crate::session::join::MAX_WELCOME;

/// Appends a record without evaluating the roster.
fn append(roster: &mut Roster, by: &Identity, body: Body) -> [u8; 32] {
    let tip = roster.tip_of(&by.id());
    let link = Link::sign(&roster.cluster, by, tip.length, tip.hash, &body);
    let hash = link.hash;
    roster.append(link);
    hash
}

/// Three of six permanent hosts admit the workers and remove nine of ten. The others approve.
fn after_workers(count: usize) -> Roster {
    let (mut roster, mut random) = (cluster(6), Random::from_seed([0; 32]));
    let hosts = [2, 3, 4, 5, 6, 1].map(identity);
    hosts
        .iter()
        .for_each(|host| drop(roster.witness(host, [0; 32]).unwrap()));
    for number in 0..count {
        let (worker, by) = (Identity::generate(&mut random), &hosts[number % 3]);
        let (id, voters) = (worker.id(), 6);
        append(
            &mut roster,
            by,
            Body::Admit(Admission {
                id,
                noise: worker.noise_public(),
                rights: Rights::ALL,
                name: name(0),
            }),
        );
        if number % 10 != 0 {
            let tip = roster.tip_of(&id);
            let revocation = append(
                &mut roster,
                by,
                Body::Revoke(Revocation {
                    id,
                    last_sequence: 0,
                    tip,
                    voters,
                }),
            );
            for other in hosts.iter().filter(|other| other.id() != by.id()) {
                append(
                    &mut roster,
                    other,
                    Body::Approve(Approval { revocation, voters }),
                );
            }
        }
    }
    roster
}

#[test]
fn a_host_joins_after_two_thousand_workers() {
    let roster = after_workers(2000);
    let welcome = wire::encode(&roster.records());
    assert!(welcome.len() * 4 < MAX_WELCOME, "{}", welcome.len());
    let records: Vec<Vec<u8>> = wire::decode_long(&welcome).unwrap();
    let (mut joined, _) = Roster::join(roster.cluster, records.iter().map(Vec::as_slice)).unwrap();
    admit(&mut joined, 2, 7, Rights::ALL).unwrap();
    assert_eq!((joined.members().count(), joined.pending()), (207, &[][..]));
}
