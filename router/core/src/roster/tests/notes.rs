//! A note with another tag would still be a valid witness statement. So reading and writing the
//! golden data again does not prove its meaning.

use super::*;
use crate::roster::note::Note;

#[test]
fn notes_keep_their_bytes_and_their_meaning() {
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/vectors/0.6.0/values.txt"
    );
    let golden = std::fs::read_to_string(file).unwrap().replace("\n    ", "");
    let mut roster = cluster(3);
    let removal = roster.revoke(&identity(1), id(2), 0).unwrap();
    let notes = [
        Note::seal(&sha256(&removal.bytes)),
        Note::RestrictWorkers,
        Note::invited(&id(3), &id(2)),
    ];
    let records = notes.map(|note| {
        let issued = roster.note(&identity(1), note).unwrap();
        data_encoding::HEXLOWER.encode(&issued.bytes)
    });
    assert!(
        records.iter().all(|hex| golden.contains(hex)),
        "{records:#?}"
    );

    let read = copy(&roster);
    assert!(read.is_sealed(&id(2)) && read.restricts_workers());
    assert_eq!(read.invited_by(&id(2)), [id(3)]);
}
