//! Parses the golden bytes of each released version (`tests/vectors`) with today's code, and
//! serializes them again: the result must be identical.

// Test helpers may panic like tests; clippy's own exception covers only `#[test]` functions.
#![allow(clippy::unwrap_used)]

use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::HEXLOWER;
use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_core::node::Start;
use weft_core::record::Record;
use weft_core::sync::Past;
use weft_core::token::Token;
use weft_fuzz::scene::Host;
use weft_fuzz::vectors::{Entry, Json, Keys, again, read, stored, write};
use weft_model::diagnostics::mesh::Reached;
use weft_model::events::Event;
use weft_model::objects::{
    ALLOW_LABEL, ClosedAt, ClosedPorts, Confirmation, CopyRole, CopyState, Grant, HEALTH_LABEL,
    HomeEntry, HostPrefix, Inventory, Kind, Level, Lineage, NetworkExtras, NetworkSettings, Object,
    Obstacle, PendingRemoval, Program, ProjectFile, ProjectHomes, Rule, ServiceCopy,
    ServiceDefinition, ServiceExtras, ServiceSpec, Span, Spelling, Sweep, TokenUse, TokenUses,
    UsedGroup, write_host_ports,
};
use weft_model::{NodeId, Now, Secret};

struct Version(PathBuf);

impl Version {
    fn all() -> Vec<Version> {
        let vectors = Path::new(env!("CARGO_MANIFEST_DIR")).join("../vectors");
        let entries = fs::read_dir(vectors).unwrap().map(|e| e.unwrap().path());
        let found: Vec<_> = entries.filter(|path| path.is_dir()).map(Self).collect();
        assert!(!found.is_empty());
        found
    }

    fn file(&self, name: &str) -> Vec<Entry> {
        let entries = read(&fs::read_to_string(self.0.join(name)).unwrap());
        assert!(!entries.is_empty(), "{name}");
        entries
    }

    /// The first release has less JSON than later ones.
    fn is_first(&self) -> bool {
        self.0.ends_with("0.1.0")
    }

    /// Parses each line of a file and checks that it is serialized identically.
    fn lines<T: Debug + DeserializeOwned + Serialize>(&self, name: &str) -> Vec<T> {
        let text = fs::read_to_string(self.0.join(name)).unwrap();
        assert!(!text.is_empty(), "{name}");
        let lines = text.lines().map(|line| {
            let where_ = format!("{}/{name}: {line}", self.0.display());
            let read: T = serde_json::from_str(line).unwrap_or_else(|e| panic!("{where_}: {e}"));
            assert_eq!(serde_json::to_string(&read).unwrap(), line, "{where_}");
            read
        });
        lines.collect()
    }

    fn keys(&self) -> Keys {
        Keys::of(&self.file("keys.txt"))
    }

    fn same(&self, entry: &Entry, again: Option<Vec<u8>>) {
        let where_ = format!("{}: {}", self.0.display(), entry.name);
        let bytes = again.unwrap_or_else(|| panic!("{where_} can't be read"));
        assert_eq!(Entry::new("", (), &bytes).text, entry.text, "{where_}");
    }
}

#[test]
fn records_of_every_kind() {
    for version in Version::all() {
        let keys = version.keys();
        for entry in version.file("records.txt") {
            version.same(&entry, keys.record(&entry.bytes()));
        }
    }
}

#[test]
fn values_of_0_4_0_keep_their_meaning() {
    let rule = Rule {
        from: "tier=web,network=blue".parse().unwrap(),
        to: "*.example.com:443".parse().unwrap(),
    };
    let removal = PendingRemoval {
        subject: NodeId([3; 32]),
        is_forced: true,
        is_for_other: false,
    };
    let tokens = vec![TokenUse {
        id: [9; 8],
        expiry: 1_800_000_000,
        count: 2,
    }];
    let service = ServiceSpec {
        publish_from: Some(vec![
            "192.0.2.0/24".parse().unwrap(),
            "2001:db8::/32".parse().unwrap(),
        ]),
        ..ServiceSpec::new("web".parse().unwrap(), Vec::new())
    };
    let extras = ServiceExtras::next(None, Default::default(), &service.at([10, 47, 0, 2].into()));
    let objects = [
        ("extended rule", Object::Rule(rule)),
        (
            "sources of published ports",
            Object::ServiceExtras(extras.unwrap()),
        ),
        (
            "sweep",
            Object::Sweep(Sweep::parts([2, 3, 700], 900).remove(0)),
        ),
        ("pending removal", Object::PendingRemoval(removal)),
        (
            "uses of invitations",
            Object::TokenUses(TokenUses { group: 1, tokens }),
        ),
    ];
    let known = read(include_str!("../../vectors/0.4.0/values.txt"));
    let entries = objects
        .each_ref()
        .map(|(name, object)| Entry::new(name, object.kind(), &object.encode(Default::default())));
    assert_eq!(known, entries, "{}", write(&entries));
    for ((_, object), entry) in objects.iter().zip(known) {
        let decoded = Object::decode(
            object.kind(),
            &NodeId([1; 32]),
            &object.key(),
            &entry.bytes(),
        );
        assert_eq!(&decoded.unwrap().0, object);
    }
}

/// Returns the entries of the formats that 0.6.0 added whose names begin with this word.
fn values_of_0_6_0(format: &str) -> Vec<Entry> {
    let mut entries = read(include_str!("../../vectors/0.6.0/values.txt"));
    entries.retain(|entry| entry.name.starts_with(format));
    entries
}

#[test]
fn keys_and_values_of_0_6_0_keep_their_meaning() {
    let confirmation = Confirmation {
        worker: NodeId([2; 32]),
        grant: Grant {
            start: 0x0a20_0100,
            last: 0x0a20_01ff,
            to: NodeId([3; 32]),
            version: 7,
            epoch: 1,
        },
        addresses: (0x0a20_0140, 0x0a20_017f),
        follows: 5,
        rank: 1_800_000_000_000_000,
    };
    let inventory = Inventory {
        subject: NodeId([4; 32]),
        revocation: [5; 32],
        covered: (256, u64::MAX),
        valid: vec![300, 1 << 60],
    };
    // The sequence 0 marks a removed node.
    let removals = Lineage {
        covers: vec![([2; 8], 9), ([4; 8], 0), ([5; 8], 0)],
        ..Lineage::default()
    };
    let nginx = Program {
        name: "nginx".to_owned(),
        pid: 812,
    };
    let closed = |at, obstacle| {
        Object::ClosedPorts(ClosedPorts::new(
            Span::new(weft_model::Proto::Tcp, 80, 2),
            at,
            obstacle,
        ))
    };
    let objects = [
        (
            "confirmation of a worker's grant",
            Object::Confirmation(confirmation),
            None,
        ),
        ("a host's X25519 key", Object::NoiseKey([6; 32]), None),
        (
            "inventory of a stolen host",
            Object::Inventory(inventory),
            None,
        ),
        ("pending rekey", Object::PendingRekey(NodeId([4; 32])), None),
        (
            "secret that names two removed nodes",
            Object::Secret(Secret::new([7; 32])),
            Some(removals),
        ),
        (
            "port of a program",
            closed(ClosedAt::Wildcard, Obstacle::Program(nginx)),
            None,
        ),
        (
            "port that is closed at one address",
            closed(
                ClosedAt::One([192, 0, 2, 1].into()),
                Obstacle::Other("why".to_owned()),
            ),
            None,
        ),
        ("homes of a project", Object::ProjectHomes(homes()), None),
        (
            "file of a project",
            Object::ProjectFile(project_file()),
            None,
        ),
        (
            "network that was typed with an underscore",
            Object::NetworkExtras(NetworkExtras {
                name: "t2-proxy".parse().unwrap(),
                of: None,
                settings: NetworkSettings {
                    spelling: Spelling::of("t2_proxy"),
                    ..Default::default()
                },
            }),
            None,
        ),
    ];

    let entries = objects.map(|(note, object, lineage)| {
        let (kind, key, lineage) = (object.kind(), object.key(), lineage.unwrap_or_default());
        let value = object.encode(lineage.clone());
        let decoded = Object::decode(kind, &NodeId([1; 32]), &key, &value);
        assert_eq!(decoded, Some((object, lineage)));

        let name = format!("record {} {}", kind.0, HEXLOWER.encode(&key));
        Entry::new(name.trim_end(), format_args!("{note}"), &value)
    });
    assert_eq!(values_of_0_6_0("record"), entries, "\n{}", write(&entries));
}

fn homes() -> ProjectHomes {
    let kinds = [
        (CopyRole::First, CopyState::Running),
        (CopyRole::Requested, CopyState::Planned),
        (CopyRole::Replica, CopyState::Removed),
        (CopyRole::Spare, CopyState::Stopped),
    ];
    let entries = kinds.map(|(role, state)| HomeEntry {
        service: "db".to_owned(),
        copy: Some(ServiceCopy {
            role,
            state,
            has_data: true,
            group: 7,
            rank: 1,
        }),
        used: Some(UsedGroup {
            group: 9,
            rank: 2,
            host: HostPrefix([4; 8]),
        }),
    });
    ProjectHomes {
        project: "shop".to_owned(),
        index: 0,
        is_held: true,
        is_claiming: false,
        entries: entries.into(),
    }
}

fn project_file() -> ProjectFile {
    let db = ServiceDefinition {
        name: "db".to_owned(),
        program: [1; 4],
        image: [2; 4],
        shared: ["data".to_owned()].into(),
    };
    ProjectFile::split("shop", &[db]).remove(0)
}

#[test]
fn notes_in_the_roster_are_written_as_they_were_read() {
    let notes = values_of_0_6_0("roster");
    assert_eq!(notes.len(), 3);
    for note in notes {
        assert_eq!(again(&note.name, &note.bytes()), Some(note.bytes()));
    }
}

#[test]
fn the_roster_and_all_that_hosts_say_in_their_sessions() {
    for version in Version::all() {
        for entry in [version.file("roster.txt"), version.file("said.txt")].concat() {
            version.same(&entry, again(&entry.name, &entry.bytes()));
        }
    }
}

#[test]
fn invitations() {
    for version in Version::all() {
        for entry in version.file("tokens.txt") {
            assert_eq!(version.keys().token(&entry.text), Some(entry.text));
        }
    }
}

#[test]
fn handshakes_of_members_and_joiners() {
    for version in Version::all() {
        let known = version.file("handshakes.txt");
        let token = Token::parse(&version.file("tokens.txt")[0].text).unwrap();
        let inside = |name: &str| {
            let found = known.iter().find(|entry| entry.name == name);
            found.map(Entry::bytes)
        };
        assert_eq!(version.keys().handshakes(&token, inside), known);
    }
}

#[test]
fn json_between_daemons_and_events_on_disk() {
    for version in Version::all().iter().filter(|version| !version.is_first()) {
        version.lines::<Json>("json.jsonl");
        version.lines::<Event>("events.jsonl");
    }
}

#[test]
fn every_row_of_the_store() {
    for version in Version::all() {
        let (keys, entries) = (version.keys(), version.file("store.txt"));
        let stored = stored(&entries);
        let mut tables: Vec<u8> = stored.0.keys().map(|key| key[0]).collect();
        tables.dedup();
        let last = if version.is_first() { 8 } else { 9 };
        assert!(tables.into_iter().eq(1..=last), "one row of each at least");
        for (entry, (key, value)) in entries.iter().zip(&stored.0) {
            version.same(entry, keys.row(key, value));
        }
    }
}

#[test]
fn members_before_the_previous_release_are_too_old() {
    for version in Version::all() {
        let disk = stored(&version.file("store.txt"));
        let mut host = Host::begin(1, Start::Resume(Past::Unsure), disk, Now::default());
        let view = host.node.view().unwrap();
        let level = Level::of_version(version.0.file_name().unwrap().to_str().unwrap()).unwrap();
        let other = view.members.iter().find(|member| member.id != view.me);
        let is_too_old = view.is_too_old(&other.unwrap().id);
        assert_eq!(is_too_old, level < view.level, "{level}");
    }
}

#[test]
fn the_started_level_follows_the_fields_of_0_7_0() {
    let known = read(include_str!("../../vectors/unreleased.txt"));
    let entry = known.iter().find(|entry| entry.name == "record 1").unwrap();
    let decoded = Object::decode(Kind::NODE_INFO, &NodeId([1; 32]), &[], &entry.bytes());
    let Some((Object::NodeInfo(info), lineage)) = decoded else {
        panic!("{decoded:?}");
    };
    assert_eq!((info.level(), info.started), (Level(8), Level(8)));
    assert_eq!(Object::NodeInfo(info).encode(lineage), entry.bytes());
}

#[test]
fn the_record_of_a_container_says_how_it_has_ended() {
    let known = read(include_str!("../../vectors/unreleased.txt"));
    let entry = known
        .iter()
        .find(|entry| entry.name == "record 142")
        .unwrap();
    let key = &weft_model::digest::sha256(b"shop/db/0")[..12];
    let decoded = Object::decode(Kind::INSTANCE, &NodeId([1; 32]), key, &entry.bytes());
    let Some((Object::Instance(instance), lineage)) = decoded else {
        panic!("{decoded:?}");
    };
    assert_eq!(instance.run, weft_model::objects::Run::Exited(137));
    assert!(instance.is_server && instance.needs["migrate"]);
    assert_eq!(Object::Instance(instance).encode(lineage), entry.bytes());
}

#[test]
fn hosts_and_unbound_names_in_rules_are_labels_for_0_7_0() {
    let known = read(include_str!("../../vectors/unreleased.txt"));
    let entry = known
        .iter()
        .find(|entry| entry.name == "record 16")
        .unwrap();
    let key = &weft_model::digest::sha256(b"weft.host=h2 db,weft.unbound=true:80")[..16];
    let decoded = Object::decode(Kind::EXTENDED_RULE, &NodeId([1; 32]), key, &entry.bytes());
    let Some((Object::Rule(rule), lineage)) = decoded else {
        panic!("{decoded:?}");
    };
    assert_eq!(rule.shown().to_string(), "@host/h2 db:80");
    assert_eq!(Object::Rule(rule).encode(lineage), entry.bytes());
}

#[test]
fn narrow_ends_of_a_rule_follow_the_text_that_0_7_0_enforces() {
    let known = read(include_str!("../../vectors/unreleased.txt"));
    let entry = known
        .iter()
        .find(|entry| entry.name == "record 16 narrow")
        .unwrap();
    let key = &weft_model::digest::sha256(b"web,network=prod api:80")[..16];
    let decoded = Object::decode(Kind::EXTENDED_RULE, &NodeId([1; 32]), key, &entry.bytes());
    let Some((Object::Rule(rule), lineage)) = decoded else {
        panic!("{decoded:?}");
    };
    assert_eq!(rule.shown().to_string(), "web@prod api:80");
    assert_eq!(Object::Rule(rule).encode(lineage), entry.bytes());
}

/// A host that ran the old version starts from its disk, and shows everything that was there;
/// nothing is lost.
#[test]
fn a_state_directory_as_a_whole() {
    for version in Version::all() {
        let before = stored(&version.file("store.txt"));
        let mut host = Host::begin(
            1,
            Start::Resume(Past::Unsure),
            before.clone(),
            Now::default(),
        );
        assert!(!host.failed);
        let view = host.node.view().unwrap();
        let records = before.0.iter().filter(|(key, _)| key[0] < 3);
        let records: Vec<Record> = records
            .filter_map(|(_, value)| Record::parse(value).ok())
            .collect();
        let live = |kind| {
            let records = records.iter().filter(|r| r.kind() == kind);
            records.filter(|r| !r.is_tombstone()).count()
        };
        assert_eq!(view.services.len(), live(Kind::SERVICE));
        assert_eq!(view.names.len(), live(Kind::NAME));
        assert_eq!(view.networks.len(), 1 + live(Kind::NETWORK));
        assert_eq!(view.members.len(), live(Kind::NODE_INFO));
        assert_eq!(view.rules.len(), live(Kind::RULE));
        if !version.is_first() {
            let services = view.services.iter().map(|service| service.spec.clone());
            assert!(services.eq(version.lines::<ServiceSpec>("services.jsonl")));
            let labels = view.endpoints.iter().flat_map(|endpoint| {
                let health = endpoint.labels.get(HEALTH_LABEL);
                assert_eq!(health, endpoint.health().label(true).as_ref());
                let ports = endpoint.labels.get(ALLOW_LABEL);
                let again = ports.map(|_| write_host_ports(&endpoint.host_settings().open_ports));
                assert_eq!(ports, again.as_ref());
                health.into_iter().chain(ports)
            });
            assert_eq!(labels.count(), 3, "labels in which hosts say something");
        }
        let own = view.endpoints.iter().filter(|e| e.node == view.me);
        let written = records.iter().filter(|r| r.writer() == view.me);
        let written = written.filter(|r| r.kind() == Kind::ENDPOINT && !r.is_tombstone());
        assert_eq!(own.count(), written.count());
        host.pass(Duration::from_secs(40));
        host.check();
        // Each start updates the host's own description and its generation.
        // Released addresses are held back only for a while.
        let stays = |key: &[u8]| !matches!(key, [1, 1 | 0xf0, ..] | [4, b'g', ..] | [8, ..]);
        for (key, value) in before.0.iter().filter(|(key, _)| stays(key)) {
            assert_eq!(host.disk.0.get(key), Some(value), "{key:?}");
        }
    }
}

#[test]
fn the_report_of_a_detour_keeps_its_format() {
    let golden = include_str!("../../vectors/0.7.0/detour.json").trim_end();
    let reached: Reached = serde_json::from_str(golden).unwrap();
    assert_eq!(serde_json::to_string(&reached).unwrap(), golden);
}
