use super::*;
use crate::crypto::Random;
use crate::identity::Identity;
use crate::record::Draft;
use proptest::prelude::*;
use std::net::{IpAddr, Ipv4Addr};
use weft_model::objects::{
    BoundName, Endpoint, EndpointKind, Lineage, ManualName, NodeInfo, Object, Service, ServicePort,
    ServiceSpec, endpoint_key, label_key,
};
use weft_model::{EndpointId, Label, NetworkName, Proto};

mod adoption;
mod checkpoints;
mod cleanup;
mod clocks;
mod copies;
mod later;
mod networks;
mod services;

pub(crate) const NOON: WallMicros = WallMicros(1_800_000_000_000_000);
const SECOND: u64 = 1_000_000;

pub(crate) fn later(seconds: u64) -> WallMicros {
    WallMicros(NOON.0 + seconds * SECOND)
}

pub(crate) fn identity(n: u8) -> Identity {
    Identity::generate(&mut Random::from_seed([n; 32]))
}

pub(crate) fn label(text: &str) -> Label {
    Label::parse(text).unwrap()
}

pub(crate) fn roster(n: u8) -> Roster {
    let (mut roster, _) =
        Roster::found(&identity(1), label("one"), &mut Random::from_seed([9; 32]));
    for whom in 2..=n {
        let subject = identity(whom);
        roster
            .admit(
                &identity(1),
                subject.id(),
                subject.noise_public(),
                label("other"),
                Rights::ALL,
            )
            .unwrap();
    }
    roster
}

pub(crate) fn catalog(n: u8, roster: &Roster) -> Catalog {
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &roster.cluster()).unwrap();
    Catalog::new(identity(n).id(), roster.cluster(), plan, Generation(1))
}

/// Writes an own record again, as a node does before a checkpoint.
pub(crate) fn written_again(catalog: &mut Catalog, record: &Record, me: &Identity) -> Written {
    let mut written = Written::default();
    catalog.rewrite(record, me, NOON, &mut written).unwrap();
    written
}

/// The catalogs of two members.
struct Pair {
    roster: Roster,
    catalogs: [Catalog; 2],
}

impl Pair {
    fn new() -> Self {
        let roster = roster(2);
        let catalogs = [catalog(1, &roster), catalog(2, &roster)];
        Self { roster, catalogs }
    }

    /// Passes records of one member on to the other.
    fn pass_on(&mut self, from: usize, written: &Written) {
        let to = &mut self.catalogs[1 - from];
        insert_all(to, &written.records, &self.roster, NOON);
    }
}

pub(crate) fn endpoint(of: u8, number: u8) -> Object {
    Object::Endpoint(Endpoint {
        id: EndpointId([of, number, 0, 0, 0, 0, 0, 0]),
        node: identity(of).id(),
        kind: EndpointKind::Container,
        names: vec![label("web")],
        network: NetworkName::parse("default").unwrap(),
        ip: Ipv4Addr::new(10, 32, of, number),
        labels: Default::default(),
        is_spare: false,
    })
}

pub(crate) fn service(name: &str, vip: u8) -> Object {
    Object::Service(web(name, vip).record())
}

/// A service with port 80.
fn web(name: &str, vip: u8) -> Service {
    let ports = vec![ServicePort::new(Proto::Tcp, 80)];
    ServiceSpec::new(label(name), ports).at([10, 47, 0, vip].into())
}

fn manual(name: &str, last: u8) -> Object {
    Object::Name(ManualName {
        name: label(name).into(),
        ip: IpAddr::V4(Ipv4Addr::new(192, 0, 2, last)),
    })
}

fn insert_all(catalog: &mut Catalog, records: &[Record], roster: &Roster, wall: WallMicros) {
    for record in records {
        let _ = catalog.insert(record, roster, wall);
    }
}

fn same(a: &Catalog, b: &Catalog) -> bool {
    let stored = |c: &Catalog| -> Vec<(NodeId, Vec<Record>)> {
        c.logs
            .keys()
            .map(|w| (*w, c.records_after(w, 0)))
            .filter(|(_, r)| !r.is_empty())
            .collect()
    };
    stored(a) == stored(b)
}

#[test]
fn further_addresses_of_a_name_end_with_the_record_of_the_first_one() {
    let roster = roster(1);
    let me = identity(1);
    let mut catalog = catalog(1, &roster);
    let ips: Vec<IpAddr> = (1..=3).map(|n| [192, 0, 2, n].into()).collect();
    let bound =
        |catalog: &Catalog| -> Vec<IpAddr> { catalog.names().iter().map(|n| n.ip).collect() };
    for (text, records) in [("db", 2), ("db.example.com", 1)] {
        let name: BoundName = text.parse().unwrap();
        let written = catalog.bind(&name, &ips, &me, NOON).unwrap();
        assert_eq!(
            (written.records.len(), bound(&catalog)),
            (records, ips.clone())
        );
        catalog.bind(&name, &ips[1..], &me, NOON).unwrap();
        assert_eq!(bound(&catalog), ips[1..]);
        catalog.bind(&name, &[], &me, NOON).unwrap();
        assert!(bound(&catalog).is_empty());
    }
    let name: BoundName = "db".parse().unwrap();
    catalog.bind(&name, &ips, &me, NOON).unwrap();
    catalog.remove(Kind::NAME, b"db", &me, NOON).unwrap();
    assert!(bound(&catalog).is_empty());
    catalog.put(&manual("db", 7), &me, NOON).unwrap();
    assert_eq!(bound(&catalog), [IpAddr::from([192, 0, 2, 7])]);
}

#[test]
fn written_objects_are_read_and_survive_a_restart() {
    let roster = roster(1);
    let me = identity(1);
    let mut one = catalog(1, &roster);
    let mut stored = Stored::default();
    let info = NodeInfo {
        name: label("one"),
        host_addrs: Vec::new(),
        underlay: Vec::new(),
        tcp_port: None,
        caps: 3,
        started: weft_model::objects::Level::PREVIOUS,
    };
    for object in [
        endpoint(1, 7),
        service("web", 9),
        manual("db", 1),
        Object::NodeInfo(info),
    ] {
        stored.apply(&one.put(&object, &me, NOON).unwrap().batch);
    }
    stored.apply(
        &one.remove(Kind::NAME, &label_key(&label("db")), &me, NOON)
            .unwrap()
            .batch,
    );
    let mut again = catalog(1, &roster);
    again.restore(&stored, NOON);
    for catalog in [&mut one, &mut again] {
        assert_eq!(catalog.endpoints(&BTreeSet::new()).len(), 1);
        assert!(catalog.endpoints(&BTreeSet::from([me.id()])).is_empty());
        assert_eq!(catalog.services().len(), 1);
        assert!(catalog.names().is_empty());
        assert_eq!(catalog.nodes()[&me.id()].caps, 3);
        assert_eq!(catalog.used_addresses(&BTreeSet::new()).len(), 2);
        assert_eq!(catalog.last_sequence(&me.id()), 5);
    }
    assert!(same(&one, &again));
    assert_eq!(one.digest(), again.digest());
}

#[test]
fn sequences_never_start_again_and_unchanged_objects_are_not_written() {
    let roster = roster(1);
    let me = identity(1);
    let mut one = catalog(1, &roster);
    let mut stored = Stored::default();
    stored.apply(&one.put(&endpoint(1, 1), &me, NOON).unwrap().batch);
    assert_eq!(
        one.put(&endpoint(1, 1), &me, later(1)),
        Ok(Written::default())
    );
    stored.apply(&one.put(&service("web", 1), &me, NOON).unwrap().batch);
    assert_eq!(
        one.put(&service("web", 1), &me, later(1)),
        Ok(Written::default())
    );
    stored.apply(
        &one.remove(
            Kind::ENDPOINT,
            &endpoint_key(&EndpointId([1, 1, 0, 0, 0, 0, 0, 0])),
            &me,
            NOON,
        )
        .unwrap()
        .batch,
    );
    assert_eq!(
        one.remove(Kind::ENDPOINT, b"12345678", &me, NOON),
        Ok(Written::default())
    );
    let mut again = Catalog::new(me.id(), roster.cluster(), one.plan, Generation(2));
    again.restore(&stored, NOON);
    let written = again.put(&endpoint(1, 2), &me, later(2)).unwrap();
    assert_eq!(written.records[0].place(), (Generation(2), 4));
}

#[test]
fn the_last_writer_of_a_cluster_wide_object_wins_everywhere() {
    let roster = roster(2);
    let (mut one, mut two) = (catalog(1, &roster), catalog(2, &roster));
    let a = one
        .put(&service("web", 1), &identity(1), NOON)
        .unwrap()
        .records;
    insert_all(&mut two, &a, &roster, NOON);
    // The writer's clock is behind, but it knew the record that it replaces.
    let mut edited = web("web", 1);
    edited.spec.ports[0].target = 8080;
    let b = two
        .put_service(&edited, &identity(2), WallMicros(NOON.0 - 5 * SECOND))
        .unwrap()
        .records;
    insert_all(&mut one, &b, &roster, NOON);
    for catalog in [&mut one, &mut two] {
        assert_eq!(catalog.services(), [edited.clone().into()]);
        assert!(catalog.duplicates().is_empty());
    }
    // The other member may remove it, although it wrote only the first version.
    let gone = one
        .remove(Kind::SERVICE, b"web", &identity(1), NOON)
        .unwrap()
        .records;
    insert_all(&mut two, &gone, &roster, NOON);
    assert!(one.services().is_empty() && two.services().is_empty());
    assert_eq!(one.digest(), two.digest());
}

#[test]
fn two_objects_created_under_one_name_in_a_split_are_reported_until_resolved() {
    let roster = roster(3);
    let (mut one, mut two, mut three) = (
        catalog(1, &roster),
        catalog(2, &roster),
        catalog(3, &roster),
    );
    let a = one
        .put(&service("web", 1), &identity(1), NOON)
        .unwrap()
        .records;
    let b = two
        .put(&service("web", 2), &identity(2), later(1))
        .unwrap()
        .records;
    insert_all(&mut three, &[b[0].clone(), a[0].clone()], &roster, later(2));
    let [lost] = &three.duplicates()[..] else {
        panic!("one lost")
    };
    assert_eq!(
        (lost.winner, lost.lost),
        (identity(2).id(), identity(1).id())
    );
    assert_eq!(lost.object, service("web", 1));
    // Neither address may be assigned again while both objects exist.
    assert_eq!(three.used_addresses(&BTreeSet::new()).len(), 2);
    let settled = three
        .put(&service("web", 2), &identity(3), later(3))
        .unwrap()
        .records;
    assert_eq!(settled.len(), 1);
    assert!(three.duplicates().is_empty());
    insert_all(&mut one, &b, &roster, later(3));
    assert_eq!(one.duplicates().len(), 1);
    insert_all(&mut one, &settled, &roster, later(3));
    assert!(one.duplicates().is_empty());
    // A new object after a removal doesn't conflict with the old one.
    let gone = three
        .remove(Kind::SERVICE, b"web", &identity(3), later(4))
        .unwrap()
        .records;
    insert_all(&mut one, &gone, &roster, later(4));
    one.put(&service("web", 5), &identity(1), later(5)).unwrap();
    assert!(one.duplicates().is_empty());
}

#[test]
fn companion_records_are_duplicates_only_if_something_is_lost() {
    use weft_model::objects::{Network, NetworkSettings};
    use weft_model::warning::Named;

    let roster = roster(2);
    let (mut one, mut two) = (catalog(1, &roster), catalog(2, &roster));
    let create = |catalog: &mut Catalog, n: u8| {
        let (me, wall) = (identity(n), later(n.into()));
        let network = Network {
            name: label("back"),
            net: "10.40.0.0/20".parse().unwrap(),
        };
        let settings = NetworkSettings {
            internal: true,
            ..NetworkSettings::default()
        };
        let mut written = catalog.put_network(&network, settings, &me, wall).unwrap();
        for (name, last) in [("same", 9), ("other", n)] {
            let ips = [last, 100].map(|last| IpAddr::from([192, 0, 2, last]));
            let bound = catalog.bind(&name.parse().unwrap(), &ips, &me, wall);
            written = written.and(bound.unwrap());
        }
        written.records
    };
    create(&mut one, 1);
    insert_all(&mut one, &create(&mut two, 2), &roster, later(3));

    let lost = one.duplicates().into_iter();
    let lost: Vec<_> = lost.map(|lost| Named::of(&lost.object)).collect();
    assert_eq!(lost, [Some(Named::Name("other".parse().unwrap()))]);
}

#[test]
fn records_of_unknown_revoked_and_unauthorised_writers_are_refused() {
    let mut roster = roster(2);
    let subject = identity(3);
    roster
        .admit(
            &identity(1),
            subject.id(),
            subject.noise_public(),
            label("poor"),
            Rights(0),
        )
        .unwrap();
    let mut one = catalog(1, &roster);
    let mut stranger = catalog(4, &roster);
    let record = stranger
        .put(&endpoint(4, 1), &identity(4), NOON)
        .unwrap()
        .records;
    assert_eq!(
        one.insert(&record[0], &roster, NOON),
        Err(DropReason::UnknownWriter)
    );
    let mut poor = catalog(3, &roster);
    let record = poor
        .put(&service("web", 1), &identity(3), NOON)
        .unwrap()
        .records;
    assert_eq!(
        one.insert(&record[0], &roster, NOON),
        Err(DropReason::NoRight)
    );
    let mut two = catalog(2, &roster);
    let records: Vec<Record> = (1..=3)
        .flat_map(|n| {
            two.put(&endpoint(2, n), &identity(2), NOON)
                .unwrap()
                .records
        })
        .collect();
    let mut late = catalog(1, &roster);
    insert_all(&mut one, &records, &roster, NOON);
    roster.revoke(&identity(1), identity(2).id(), 2).unwrap();
    one.prune(&roster);
    assert_eq!(
        late.insert(&records[2], &roster, NOON),
        Err(DropReason::Revoked)
    );
    insert_all(&mut late, &records, &roster, NOON);
    assert_eq!(one.endpoints(&BTreeSet::new()).len(), 2);
    assert!(same(&one, &late));
    assert_eq!(one.digest(), late.digest());
}

#[test]
fn a_log_cut_by_a_void_removal_is_proven_again() {
    let member = roster(2);
    let mut removed = member.clone();
    removed
        .revoke(&identity(1), identity(2).id(), 2)
        .expect("the founder may");
    let mut two = catalog(2, &member);
    let versions = [endpoint(2, 1), service("web", 1), service("web", 2)];
    let records: Vec<Record> = versions
        .iter()
        .flat_map(|object| two.put(object, &identity(2), NOON).unwrap().records)
        .collect();
    let mut one = catalog(1, &member);
    insert_all(&mut one, &records, &member, NOON);
    // The third record superseded the second one, and is void. So no record shows that the log had
    // a second one.
    one.prune(&removed);
    assert_eq!(one.state_of(&identity(2).id()).complete, 2);
    one.prune(&member);
    let mut late = catalog(3, &member);
    insert_all(
        &mut late,
        &one.records_after(&identity(2).id(), 0),
        &member,
        NOON,
    );
    late.extend(&identity(2).id(), 0, 2, &member);
    assert_eq!(one.digest(), late.digest());
    // Nodes that still have the records return them.
    insert_all(&mut one, &records, &member, NOON);
    assert_eq!(one.digest(), two.digest());
}

#[test]
fn a_false_record_about_another_nodes_endpoint_is_hidden() {
    let roster = roster(2);
    let mut two = catalog(2, &roster);
    let records = two
        .put(&endpoint(1, 1), &identity(2), NOON)
        .unwrap()
        .records;
    let mut one = catalog(1, &roster);
    one.insert(&records[0], &roster, NOON).unwrap();
    assert!(one.endpoints(&BTreeSet::new()).is_empty());
}

#[test]
fn many_short_lived_endpoints_leave_no_tombstones() {
    let roster = roster(2);
    let me = identity(1);
    let mut one = catalog(1, &roster);
    let mut two = catalog(2, &roster);
    let mut stored = Stored::default();
    stored.apply(&one.put(&service("web", 1), &me, NOON).unwrap().batch);
    stored.apply(&one.put(&endpoint(1, 0), &me, NOON).unwrap().batch);
    let early = one.records_after(&me.id(), 0);
    let mut all = Vec::new();
    for n in 0u16..700 {
        let [high, low] = n.to_be_bytes();
        let Object::Endpoint(mut e) = endpoint(1, 1) else {
            unreachable!()
        };
        e.id = EndpointId([9, high, low, 0, 0, 0, 0, 0]);
        let key = endpoint_key(&e.id);
        for written in [
            one.put(&Object::Endpoint(e), &me, NOON),
            one.remove(Kind::ENDPOINT, &key, &me, NOON),
        ] {
            let written = written.unwrap();
            stored.apply(&written.batch);
            all.extend(written.records);
        }
    }
    assert!(one.logs[&me.id()].slots.len() < 600);
    assert_eq!(one.endpoints(&BTreeSet::new()).len(), 1);
    assert_eq!(one.services().len(), 1);
    // A node that receives everything in the worst order, old records last, agrees once a peer
    // confirms that none is missing.
    all.reverse();
    insert_all(&mut two, &all, &roster, NOON);
    insert_all(&mut two, &early, &roster, NOON);
    two.extend(&me.id(), 0, one.last_sequence(&me.id()), &roster);
    assert!(same(&one, &two));
    let mut again = catalog(1, &roster);
    again.restore(&stored, NOON);
    assert!(same(&one, &again) && one.digest() == again.digest());
}

#[test]
fn cluster_wide_tombstones_are_deleted_when_all_members_have_them() {
    let roster = roster(2);
    let (mut one, mut two) = (catalog(1, &roster), catalog(2, &roster));
    let mut records = one
        .put(&service("web", 1), &identity(1), NOON)
        .unwrap()
        .records;
    insert_all(&mut two, &records, &roster, NOON);
    records.extend(
        two.remove(Kind::SERVICE, b"web", &identity(2), NOON)
            .unwrap()
            .records,
    );
    records.extend(
        two.put(&endpoint(2, 1), &identity(2), NOON)
            .unwrap()
            .records,
    );
    insert_all(&mut one, &records, &roster, NOON);
    records.extend(
        one.put(&endpoint(1, 1), &identity(1), NOON)
            .unwrap()
            .records,
    );
    insert_all(&mut two, &records, &roster, NOON);
    assert!(one.collect(later(10), one.revision()).is_empty());
    assert_eq!(one.digest(), two.digest());
    assert!(one.collect(later(4000), 0).is_empty());
    assert!(!one.collect(later(4000), one.revision()).is_empty());
    assert_eq!(one.shared.len(), 0);
    // Its digest equals that of a node that still has the tombstone.
    two.exclude_old_tombstones(later(4000));
    assert_eq!((one.digest(), two.shared.len()), (two.digest(), 1));
}

#[test]
fn a_record_replaced_by_a_future_one_does_not_count_as_missing() {
    let roster = roster(2);
    let (mut one, mut two) = (catalog(1, &roster), catalog(2, &roster));
    let web = |number: u8| service("web", number);
    let _ = one.put(&web(1), &identity(1), NOON).unwrap();
    let written = two.put(&web(2), &identity(2), later(4000)).unwrap();
    insert_all(&mut one, &written.records, &roster, NOON);
    assert_ne!(one.state_of(&SHARED), two.state_of(&SHARED));
    insert_all(&mut two, &one.records_that_count(&SHARED), &roster, NOON);
    assert_eq!(one.state_of(&SHARED), two.state_of(&SHARED));
    assert_eq!(one.services(), two.services());
    assert_eq!(two.services().len(), 1);
}

#[test]
fn limits_apply_per_writer() {
    let roster = roster(2);
    let mut one = catalog(1, &roster);
    let sign = |sequence: u64, kind: u8| {
        let draft = Draft {
            generation: Generation(1),
            sequence,
            stamp: Stamp::at(NOON),
            network: 0,
            kind: Kind(kind),
            key: &sequence.to_be_bytes(),
            value: Some(&[7; 800]),
        };
        Record::sign(&roster.cluster(), &identity(2), &draft).unwrap()
    };
    let taken = (1..=5000)
        .filter(|n| one.insert(&sign(*n, 99), &roster, NOON).is_ok())
        .count();
    assert_eq!(taken, log::MAX_BYTES / sign(1, 99).bytes().len());
}

#[test]
fn ten_thousand_altered_records_leave_no_trace() {
    let roster = roster(2);
    let mut two = catalog(2, &roster);
    let mut records = Vec::new();
    for n in 1..=5 {
        records.extend(
            two.put(&endpoint(2, n), &identity(2), NOON)
                .unwrap()
                .records,
        );
        records.extend(
            two.put(&service(&format!("s{n}"), n), &identity(2), NOON)
                .unwrap()
                .records,
        );
    }
    let mut one = catalog(1, &roster);
    insert_all(&mut one, &records[..6], &roster, NOON);
    let digest = one.digest();
    let mut random = Random::from_seed([8; 32]);
    for n in 0..10_000 {
        let mut bytes = records[n % records.len()].bytes().to_vec();
        let at = random.range(bytes.len() as u64) as usize;
        bytes[at] ^= 1 << random.range(8);
        if let Ok(record) = Record::parse(&bytes) {
            assert!(one.insert(&record, &roster, NOON).is_err());
        }
    }
    assert_eq!(one.digest(), digest);
    insert_all(&mut one, &records, &roster, NOON);
    assert_eq!(one.digest(), two.digest());
}

/// Three writers that write and remove objects. Their clocks differ, some by much, and they know
/// none or all of the others' records.
fn histories(ops: &[(u8, u8, u8, u16)]) -> (Roster, Vec<Record>) {
    let roster = roster(3);
    let mut writers: Vec<Catalog> = (1..=3).map(|n| catalog(n, &roster)).collect();
    let mut all: Vec<Record> = Vec::new();
    for (who, what, which, second) in ops {
        let n = who % 3 + 1;
        let me = identity(n);
        let wall = later(u64::from(*second));
        let known = all.clone();
        let writer = &mut writers[usize::from(who % 3)];
        let written = match what % 6 {
            0 => writer.put(&endpoint(n, which % 4), &me, wall),
            1 => writer.remove(
                Kind::ENDPOINT,
                &endpoint_key(&EndpointId([n, which % 4, 0, 0, 0, 0, 0, 0])),
                &me,
                wall,
            ),
            2 => writer.put(&service(&format!("s{}", which % 3), *which), &me, wall),
            3 => writer.remove(
                Kind::SERVICE,
                format!("s{}", which % 3).as_bytes(),
                &me,
                wall,
            ),
            4 => writer.put(&manual("db", *which), &me, wall),
            _ => {
                insert_all(writer, &known, &roster, wall);
                Ok(Written::default())
            }
        };
        all.extend(written.unwrap().records);
    }
    (roster, all)
}

fn ops() -> impl Strategy<Value = Vec<(u8, u8, u8, u16)>> {
    proptest::collection::vec((0u8..3, 0u8..6, 0u8..200, 0u16..300), 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    #[test]
    fn merging_is_commutative_associative_and_idempotent(ops in ops(), seed in any::<[u8; 32]>()) {
        let (roster, all) = histories(&ops);
        let mut random = Random::from_seed(seed);
        let mut straight = catalog(9, &roster);
        insert_all(&mut straight, &all, &roster, NOON);
        let mut shuffled = all.clone();
        for at in (1..shuffled.len()).rev() {
            shuffled.swap(at, random.range(at as u64 + 1) as usize);
        }
        let mut other = catalog(9, &roster);
        insert_all(&mut other, &shuffled, &roster, NOON);
        insert_all(&mut other, &all, &roster, NOON);
        // Merge two halves in both directions.
        let (mut left, mut right) = (catalog(9, &roster), catalog(9, &roster));
        let (a, b) = shuffled.split_at(random.range(shuffled.len() as u64 + 1) as usize);
        insert_all(&mut left, a, &roster, NOON);
        insert_all(&mut right, b, &roster, NOON);
        for n in 1..=3 {
            insert_all(&mut left, &right.records_after(&identity(n).id(), 0), &roster, NOON);
        }
        for merged in [&mut other, &mut left] {
            prop_assert!(same(&straight, merged));
            prop_assert_eq!(straight.services(), merged.services());
            prop_assert_eq!(straight.names(), merged.names());
            prop_assert_eq!(straight.duplicates(), merged.duplicates());
        }
        // The digests agree once both know how long each log is.
        for n in 1..=3 {
            let writer = identity(n).id();
            let top = straight.last_sequence(&writer);
            for catalog in [&mut straight, &mut other, &mut left] {
                catalog.extend(&writer, 0, top, &roster);
            }
        }
        prop_assert_eq!(straight.digest(), other.digest());
        prop_assert_eq!(straight.digest(), left.digest());
    }

    #[test]
    fn every_record_changes_the_digest(ops in ops()) {
        let (roster, all) = histories(&ops);
        let mut catalog = catalog(9, &roster);
        let mut seen = BTreeSet::from([catalog.digest()]);
        for record in &all {
            if catalog.insert(record, &roster, NOON).is_ok_and(|applied| applied.is_stored) {
                prop_assert!(seen.insert(catalog.digest()));
            }
        }
    }
}
