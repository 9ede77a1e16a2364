//! Hosts with wrong clocks: all hosts show the same objects, and the last edit counts.

use super::*;
use std::time::Duration;

use crate::hlc::is_credible;

const YEAR: u64 = 365 * 86_400;

/// The second member's clock is a year ahead. Each receives the other's records at once.
impl Pair {
    fn clock(who: usize) -> WallMicros {
        [NOON, later(YEAR)][who]
    }

    /// `None` removes the object.
    fn edit(&mut self, who: usize, last: Option<u8>) -> Vec<Record> {
        let (me, wall) = (identity(who as u8 + 1), Self::clock(who));
        let catalog = &mut self.catalogs[who];
        let written = match last {
            Some(last) => catalog.put(&manual("db", last), &me, wall),
            None => catalog.remove(Kind::NAME, b"db", &me, wall),
        };
        written.unwrap().records
    }

    fn hear(&mut self, who: usize, records: &[Record]) {
        insert_all(
            &mut self.catalogs[who],
            records,
            &self.roster,
            Self::clock(who),
        );
    }

    fn shown(&self) -> [Vec<IpAddr>; 2] {
        let ips = |catalog: &Catalog| catalog.names().iter().map(|name| name.ip).collect();
        [ips(&self.catalogs[0]), ips(&self.catalogs[1])]
    }
}

fn ip(last: u8) -> Vec<IpAddr> {
    vec![[192, 0, 2, last].into()]
}

#[test]
fn the_last_edit_counts_even_if_another_clock_is_a_year_ahead() {
    let mut pair = Pair::new();
    for (who, last) in [
        (1, Some(66)),
        (0, Some(1)),
        (0, None),
        (0, Some(2)),
        (1, Some(67)),
        (1, None),
    ] {
        let records = pair.edit(who, last);
        pair.hear(1 - who, &records);
        let expected = last.map(ip).unwrap_or_default();
        assert_eq!(
            pair.shown(),
            [expected.clone(), expected],
            "{who} wrote {last:?}"
        );
    }
}

#[test]
fn an_edit_of_a_record_from_the_future_has_the_current_time() {
    let mut pair = Pair::new();
    let ahead = pair.edit(1, Some(66));
    pair.hear(0, &ahead);
    let edit = pair.edit(0, Some(1));
    assert!(
        is_credible(edit[0].stamp(), NOON),
        "the first release shows it, too"
    );
}

#[test]
fn a_host_whose_clock_is_behind_shows_everything_from_its_disk() {
    let roster = roster(2);
    let mut one = catalog(1, &roster);
    let mut disk = Stored::default();
    let (me, peer) = (identity(1), identity(2));
    let mut two = catalog(2, &roster);
    for (name, vip) in [("web", 1), ("api", 2)] {
        let written = two.put(&service(name, vip), &peer, NOON).unwrap();
        let applied = one.insert(&written.records[0], &roster, NOON).unwrap();
        disk.apply(&applied.batch);
    }
    disk.apply(&one.remove(Kind::SERVICE, b"api", &me, NOON).unwrap().batch);

    let mut again = catalog(1, &roster);
    again.restore(&disk, WallMicros(0));
    assert_eq!(again.services(), one.services());
    assert_eq!(again.services().len(), 1);
}

/// A member claims to know all future records of the others.
#[test]
fn a_false_claim_to_know_future_records_replaces_nothing() {
    let mut pair = Pair::new();
    let first = pair.edit(0, Some(1));
    pair.hear(1, &first);
    let liar = identity(2);
    let sign = |stamp, upto| {
        let lineage = Lineage {
            born: (Stamp::default(), order::short(&liar.id())),
            covers: vec![(order::short(&identity(1).id()), upto)],
        };
        let draft = Draft {
            generation: Generation(1),
            sequence: 1,
            stamp,
            network: 0,
            kind: Kind::NAME,
            key: b"db",
            value: Some(&manual("db", 66).encode(lineage)),
        };
        Record::sign(&pair.roster.cluster(), &liar, &draft).unwrap()
    };
    for (stamp, upto) in [(Stamp::MAX, u64::MAX), (Stamp::at(NOON), 1000)] {
        let lie = sign(stamp, upto);
        let mut pair = Pair::new();
        pair.hear(0, &first);
        pair.hear(0, &[lie]);
        pair.edit(0, Some(2));
        assert_eq!(pair.shown()[0], ip(2));
        pair.edit(0, None);
        assert!(pair.shown()[0].is_empty());
        pair.edit(0, Some(3));
        assert_eq!(pair.shown()[0], ip(3));
    }
}

/// Both hosts write while the second one's clock is a year ahead and they are separated. Then the
/// clock is corrected.
#[test]
fn records_of_a_wrong_clock_get_the_time_of_their_writing() {
    for (second_of_one, shown) in [(10, 66), (90, 1)] {
        let mut pair = Pair::new();
        let wall = later(YEAR + 60);
        let me = identity(2);
        let wrong = pair.catalogs[1].put(&manual("db", 66), &me, wall).unwrap();
        let old = wrong.records[0].clone();
        let year = Duration::from_secs(YEAR);
        let right = pair.catalogs[1]
            .correct_stamps(year, &me, later(120))
            .unwrap();
        assert_eq!(right.records[0].stamp(), Stamp::at(later(60)));
        let again = pair.catalogs[1]
            .correct_stamps(year, &me, later(120))
            .unwrap();
        assert!(again.records.is_empty(), "corrected only once");

        let written = pair.catalogs[0].put(&manual("db", 1), &identity(1), later(second_of_one));
        pair.hear(1, &written.unwrap().records);
        pair.hear(0, &[old, right.records[0].clone()]);
        assert_eq!(pair.shown(), [ip(shown), ip(shown)]);
    }
}

#[test]
fn a_tombstone_of_a_wrong_clock_still_removes_after_its_correction() {
    let mut pair = Pair::new();
    let made = pair.edit(0, Some(1));
    pair.hear(1, &made);
    let gone = pair.edit(1, None);
    pair.hear(0, &gone);
    // The measured excess is slightly too large.
    let excess = Duration::from_secs(YEAR + 20);
    let corrected = pair.catalogs[1].correct_stamps(excess, &identity(2), later(5));
    let corrected = corrected.unwrap().records;
    assert!(is_credible(corrected[0].stamp(), NOON));
    pair.hear(0, &corrected);
    assert!(pair.shown().iter().all(Vec::is_empty));
}

#[test]
fn an_edit_in_force_by_its_lineage_gets_the_latest_timestamp_in_time() {
    let mut pair = Pair::new();
    let ahead = pair.edit(1, Some(66));
    pair.hear(0, &ahead);
    pair.edit(0, Some(1));
    let me = identity(1);
    let mut correct = |time| {
        pair.catalogs[0]
            .correct_stamps(Duration::ZERO, &me, time)
            .unwrap()
            .records
    };
    assert!(correct(later(5)).is_empty());
    let in_a_year = correct(later(YEAR + 100));
    assert!(in_a_year[0].stamp() > ahead[0].stamp());
    assert_eq!(pair.shown()[0], ip(1));
}
