//! Writes golden bytes of today's formats for `tests/vectors`. Run it once per release, from the
//! release's source:
//!
//! ```sh
//! cargo run -p weft-fuzz --example vectors -- tests/vectors/VERSION
//! ```
//!
//! JSON of types that only the daemon has is copied from the previous version and changed by hand
//! where it grew. The daemon's tests check that the release writes it like that.

#![allow(clippy::too_many_lines, reason = "a test reads best in one piece")]

mod disk;
mod json;
mod messages;
mod records;

use std::fs;
use std::path::PathBuf;

use weft_core::token::Token;
use weft_fuzz::scene::identity;
use weft_fuzz::vectors::{Entry, Keys, again, read, write};

fn main() {
    let directory = std::env::args().nth(1).map(PathBuf::from);
    let directory = directory.expect("give the directory, such as tests/vectors/0.2.0");
    fs::create_dir(&directory).expect("a version's bytes are written once and stay");
    let played = disk::Played::new();
    let mut keys = vec![
        Entry::new("cluster", "its id", &played.cluster.0),
        Entry::new(
            "secret",
            "that all its members hold",
            played.secret.expose(),
        ),
    ];
    for number in 1..=3 {
        let note = format!("identity.key of {}", identity(number).id());
        let bytes = identity(number).to_bytes();
        keys.push(Entry::new(&format!("host {number}"), note, bytes.expose()));
    }
    let who = Keys::of(&read(&write(&keys)));
    let output = messages::entries(&played);
    for entry in &output {
        let bytes = entry.bytes();
        assert_eq!(again(&entry.name, &bytes), Some(bytes), "{}", entry.name);
    }
    let token = Token::parse(&played.tokens[0].text).expect("just made");
    let inside = |name: &str| {
        let from = match name {
            "member call inside" | "hybrid call inside" => "call",
            "member answer inside" | "hybrid answer inside" => "response",
            "join call inside" => "claim",
            _ => "verdict accepted",
        };
        let found = output.iter().find(|entry| entry.name == from);
        Some(found.expect("it was said").bytes())
    };
    for (file, entries) in [
        ("keys", &keys),
        ("records", &records::entries(&played)),
        ("roster", &records::roster(&played)),
        ("store", &played.rows()),
        ("said", &output),
        ("tokens", &played.tokens),
        ("handshakes", &who.handshakes(&token, inside)),
    ] {
        let path = directory.join(file).with_extension("txt");
        fs::write(path, write(entries)).expect("the directory was just made");
    }
    let events = json::events();
    for (file, lines) in [
        ("json", json::lines(&json::exchanged())),
        ("events", json::lines(&events)),
        ("services", json::lines(&played.services)),
    ] {
        let path = directory.join(file).with_extension("jsonl");
        fs::write(path, lines).expect("the directory was just made");
    }
    let row = [&played.attachment[..], b"\n"].concat();
    fs::write(directory.join("attachment.json"), row).expect("the directory was just made");
}
