//! Golden bytes of released versions: the text files of `tests/vectors`, and how today's code
//! parses and serializes each entry. `examples/vectors` creates the files of a version.

use std::fmt::Write;

use data_encoding::HEXLOWER;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use weft_core::crypto::{Cipher, Random};
use weft_core::fuzz;
use weft_core::fuzz::{HandshakeSide, KeyOffer, Parties, Plain, accept_key};
use weft_core::identity::Identity;
use weft_core::record::{Draft, Record};
use weft_core::store::{Stored, Table};
use weft_core::token::Token;
use weft_model::diagnostics::bench::Served;
use weft_model::diagnostics::mesh::Reached;
use weft_model::diagnostics::placement::PairTraffic;
use weft_model::diagnostics::{DetailsPart, Observations, Question, Readers};
use weft_model::events::Event;
use weft_model::objects::{DetachRequest, DeviceReport, Sent, UnmatchedRow};
use weft_model::ports::rows::HostRow;
use weft_model::routing::Routes;
use weft_model::wire;
use weft_model::wire::{DataHeader, FrameKind, Message, RelayHead};
use weft_model::{ClusterId, Secret};

/// Hexadecimal digits per line.
const LINE: usize = 112;

/// One entry: bytes or text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Name. Its first word selects the format.
    pub name: String,
    /// Description for readers.
    pub note: String,
    /// The bytes in hexadecimal, or the text itself.
    pub text: String,
}

impl Entry {
    /// Makes an entry of bytes.
    pub fn new(name: &str, note: impl std::fmt::Debug, bytes: &[u8]) -> Self {
        Self {
            name: name.to_owned(),
            note: format!("{note:?}"),
            text: HEXLOWER.encode(bytes),
        }
    }

    /// Returns the bytes.
    ///
    /// # Panics
    /// The entry is not hexadecimal.
    pub fn bytes(&self) -> Vec<u8> {
        let bytes = HEXLOWER.decode(self.text.as_bytes());
        bytes.unwrap_or_else(|error| panic!("{}: {error}", self.name))
    }
}

/// Parses a file: names at the margin, bytes indented below them, notes after `#`.
pub fn read(file: &str) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut note = String::new();
    for line in file.lines() {
        match (line.strip_prefix("# "), line.strip_prefix("    ")) {
            (Some(text), _) => note = text.to_owned(),
            (_, Some(text)) => entries
                .last_mut()
                .expect("a name stands before its bytes")
                .text
                .push_str(text),
            _ if line.is_empty() => note.clear(),
            _ => entries.push(Entry {
                name: line.to_owned(),
                note: std::mem::take(&mut note),
                text: String::new(),
            }),
        }
    }
    entries
}

/// Formats a file with these entries.
pub fn write(entries: &[Entry]) -> String {
    let mut file = String::new();
    for entry in entries {
        let space = if file.is_empty() { "" } else { "\n" };
        write!(file, "{space}# {}\n{}\n", entry.note, entry.name).expect("memory takes it");
        let mut rest = entry.text.as_str();
        while !rest.is_empty() {
            let (line, after) = rest.split_at(rest.len().min(LINE));
            writeln!(file, "    {line}").expect("memory takes it");
            rest = after;
        }
    }
    file
}

/// Finds the entry with this name.
///
/// # Panics
/// There is none.
pub fn named<'a>(entries: &'a [Entry], name: &str) -> &'a Entry {
    let found = entries.iter().find(|entry| entry.name == name);
    found.unwrap_or_else(|| panic!("no {name}"))
}

/// Keys used in the files of one version.
pub struct Keys {
    pub cluster: ClusterId,
    pub secret: Secret<32>,
    pub hosts: Vec<Identity>,
}

impl Keys {
    /// Parses `keys.txt`.
    pub fn of(entries: &[Entry]) -> Self {
        let bytes = |name| named(entries, name).bytes();
        let host = |entry: &Entry| {
            let bytes = entry.bytes().try_into().expect("two keys of 32 bytes");
            Identity::from_bytes(&Secret::new(bytes))
        };
        let hosts = entries.iter().filter(|e| e.name.starts_with("host "));
        Self {
            cluster: ClusterId(bytes("cluster").try_into().expect("16 bytes")),
            secret: Secret::new(bytes("secret").try_into().expect("32 bytes")),
            hosts: hosts.map(host).collect(),
        }
    }

    fn host(&self, id: &[u8]) -> &Identity {
        let found = self.hosts.iter().find(|host| host.id().0 == id);
        found.expect("the writer is one of the hosts")
    }

    /// Parses a signed record and its value, serializes the value, and signs the record again.
    pub fn record(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let record = Record::parse(bytes).ok()?;
        assert!(record.verify(&self.cluster), "its signature is good");
        let value = match record.kind() {
            // The value of a checkpoint is a number, not an object.
            kind if record.is_tombstone() || kind.0 == 8 => record.value().to_vec(),
            kind => fuzz::value(kind, &record.writer(), record.key(), record.value())?,
        };
        let draft = Draft {
            generation: record.generation(),
            sequence: record.sequence(),
            stamp: record.stamp(),
            network: record.network(),
            kind: record.kind(),
            key: record.key(),
            value: (!record.is_tombstone()).then_some(&value),
        };
        let host = self.host(&record.writer().0);
        let signed = Record::sign(&self.cluster, host, &draft).ok()?;
        Some(signed.bytes().to_vec())
    }

    /// Parses an invitation and issues it again.
    pub fn token(&self, text: &str) -> Option<String> {
        let token = Token::parse(text).ok()?;
        let issuer = self.host(&token.body().issuer.0);
        let again = Token::issue(issuer, &self.secret, token.body().clone()).ok()?;
        let proof = token.proof().cloned();
        Some(proof.into_iter().fold(again, Token::with_proof).text())
    }

    /// Parses a row of the store and serializes its value again.
    pub fn row(&self, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let is_note = |kind: Option<&u8>| kind == Some(&0xf0);
        match key {
            [1, rest @ ..] if is_note(rest.first()) => (value.len() == 16).then(|| value.to_vec()),
            [2, rest @ ..] if is_note(rest.get(32)) => (value.len() == 16).then(|| value.to_vec()),
            [1 | 2, ..] => self.record(value),
            [3, ..] => fuzz::roster_record(value),
            [4, b'c', ..] => Plain::Cluster.reencode(value),
            // Version of the store's format, and the weft version that wrote it.
            [4, b'f', ..] => {
                let alone = Stored([(key.to_vec(), value.to_vec())].into());
                alone.check_format().is_ok().then(|| value.to_vec())
            }
            // Secrets that are to replace the cluster's.
            [4, b's', ..] => plain::<Vec<[u8; 32]>>(value),
            // Name of the machine.
            [4, b'm', ..] => String::from_utf8(value.to_vec()).ok().map(Vec::from),
            // Gaps in the own log.
            [4, b'l', ..] => value.len().is_multiple_of(16).then(|| value.to_vec()),
            // Whether a removed node was down.
            [4, b'r', ..] => matches!(value, [0 | 1]).then(|| value.to_vec()),
            [4, ..] => (value.len() == 8).then(|| value.to_vec()),
            [5, ..] => (value.len() == 2).then(|| value.to_vec()),
            [6, ..] => Plain::Uses.reencode(value),
            // Covered by the daemon's own tests.
            [7 | 9, ..] => Some(value.to_vec()),
            [8, ..] => value.is_empty().then(Vec::new),
            _ => None,
        }
    }

    /// All kinds of handshakes, each with an answer and a first encrypted datagram. All random
    /// numbers come from fixed seeds. `inside` returns the payload of each message, or `None` if
    /// the version has no such handshake.
    pub fn handshakes(
        &self,
        token: &Token,
        inside: impl Fn(&str) -> Option<Vec<u8>>,
    ) -> Vec<Entry> {
        let members = || Parties::Members(self.cluster, &self.secret);
        let joining = Parties::Joiner(token);
        let mut entries = Vec::new();
        for (kind, between) in [
            ("member", members()),
            ("join", joining),
            ("hybrid", members()),
        ] {
            let (caller, called) = (&self.hosts[1], &self.hosts[0]);
            let mut note = |what: &str, bytes: &[u8]| {
                let name = format!("{kind} {what}");
                let entry = Entry::new(&name, (), bytes);
                entries.push(Entry {
                    note: format!("host 2 calls host 1: {what}"),
                    ..entry
                });
            };
            let whats = ["call inside", "answer inside"];
            let payloads = whats.map(|what| inside(&format!("{kind} {what}")));
            let [Some(first), Some(second)] = payloads else {
                continue;
            };
            let exchange = (kind == "hybrid").then(|| exchange_keys(&between, &first, &second));
            let (first, second) = match &exchange {
                Some(exchange) => exchange.payloads.clone(),
                None => (first, second),
            };
            note("call inside", &first);
            note("answer inside", &second);
            if let Some(exchange) = &exchange {
                note("call key share", &exchange.shares.0);
                note("answer key share", &exchange.shares.1);
            }
            let mut random = Random::from_seed([1; 32]);
            let to = called.noise_public();
            let call =
                HandshakeSide::initiate(&between, caller, &to, 0x0102_0304, &first, &mut random);
            let (mut calling, call) = call.expect("it fits");
            note("call", &call);
            let mut random = Random::from_seed([2; 32]);
            let received = HandshakeSide::accept(&between, called, &call, &mut random);
            let (mut hearing, received) = received.expect("it is for host 1");
            assert_eq!(received, first);
            if let Some(Exchange { secrets, .. }) = exchange {
                calling = calling.with_secret(secrets.0);
                hearing = hearing.with_secret(secrets.1);
            }
            let cipher = Cipher::ChaCha20Poly1305;
            let answer = hearing.respond(caller.id(), 0x0506_0708, &second, cipher);
            let (answer, there) = answer.expect("it fits");
            note("answer", &answer);
            let here = calling.finish(called.id(), &answer, cipher);
            let here = here.expect("it is for host 2");
            assert_eq!(here.payload, second);
            let mut data = Vec::new();
            let bye = wire::encode(&Message::Bye);
            let sealed = here.transport.seal(FrameKind::Control, &bye, &mut data);
            sealed.expect("a fresh session seals");
            note("first datagram, a bye", &data);
            let opened = there.transport.open(&mut data).expect("host 1 can open it");
            assert_eq!((opened.0, &*opened.1), (16, &bye[..]));
        }
        entries
    }
}

/// An ML-KEM exchange. The pairs are of host 2, which calls, and host 1.
struct Exchange {
    /// Payloads of the handshake, with the announcements of the key shares.
    payloads: (Vec<u8>, Vec<u8>),
    shares: (Vec<u8>, Vec<u8>),
    secrets: (Secret<32>, Secret<32>),
}

fn exchange_keys(between: &Parties<'_>, first: &[u8], second: &[u8]) -> Exchange {
    let offer = KeyOffer::new(&mut Random::from_seed([3; 32]));
    let first = offer.announce(first).expect("a payload of a member");
    let key_share = offer.key_share(between);
    let mut random = Random::from_seed([4; 32]);
    let accepted = accept_key(between, &first, &key_share, second, &mut random);
    let (second, answer, secret) = accepted.expect("a valid key");
    let opened = offer.open(&answer).expect("a key share");
    Exchange {
        payloads: (first, second),
        shares: (key_share, answer),
        secrets: (opened, secret),
    }
}

/// Parses an entry according to its first word and serializes it again. Returns `None` if it can't
/// be parsed.
pub fn again(name: &str, bytes: &[u8]) -> Option<Vec<u8>> {
    match name.split(' ').next().unwrap_or_default() {
        "message" => plain::<Message>(bytes),
        "ask" => Plain::Request.reencode(bytes),
        "answer" => Plain::Answer.reencode(bytes),
        "joining" => Plain::Join.reencode(bytes),
        "call" => Plain::Init.reencode(bytes),
        "response" => Plain::Response.reencode(bytes),
        "claim" => Plain::JoinInit.reencode(bytes),
        "verdict" => Plain::JoinResponse.reencode(bytes),
        "welcome" => Plain::Welcome.reencode(bytes),
        "sync" => fuzz::sync_frame(bytes),
        "membership" => fuzz::membership_frame(bytes),
        "carrier" => fuzz::carrier_word(bytes),
        "roster" => fuzz::roster_record(bytes),
        "relay" => RelayHead::split(bytes).map(|(head, datagram)| head.with(datagram)),
        "header" => DataHeader::parse(bytes).map(|header| {
            let rest = &bytes[header.to_bytes().len()..];
            [&header.to_bytes(), rest].concat()
        }),
        _ => None,
    }
}

/// JSON that daemons and plugins exchange or store for the next daemon: a line of `json.jsonl`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Json {
    /// A member's question to another.
    Question(Question),
    /// Answer to [`Question::CheckPath`].
    Way(Observations),
    /// Answer to [`Question::Events`]; a line of `events.jsonl` is one of them.
    Events(Vec<Event>),
    /// Answer to [`Question::Paths`].
    Paths(Vec<Reached>),
    /// Answer to [`Question::Traffic`].
    Talks(Vec<PairTraffic>),
    /// Answer to [`Question::Open`].
    Open(usize),
    /// Answer to [`Question::Unmatched`].
    #[serde(rename = "unruled")]
    Unmatched(Vec<UnmatchedRow>),
    /// Answer to [`Question::Bench`].
    Bench(Served),
    /// Answer to [`Question::Routes`].
    Routes(Vec<Routes>),
    /// Answer to [`Question::Details`].
    Details(DetailsPart),
    /// Answer to [`Question::Readers`].
    Readers(Readers),
    /// Answer to [`Question::Devices`].
    Devices(Vec<DeviceReport>),
    /// Answer to [`Question::Ports`].
    Ports(Vec<HostRow>),
    /// Answer to [`Question::Load`].
    Load(Vec<Option<u32>>),
    /// Answer to [`Question::Sent`].
    Sent(Vec<Sent>),
    /// Note of a plugin: this container was removed while no daemon ran.
    Left(DetachRequest),
}

fn plain<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<Vec<u8>> {
    let read: T = wire::decode(bytes).ok()?;
    Some(wire::encode(&read))
}

/// Rows of `store.txt`, named by table and key.
pub fn stored(entries: &[Entry]) -> Stored {
    let key = |entry: &Entry| {
        let hex = entry.name.strip_prefix("row ").expect("a row");
        HEXLOWER.decode(hex.as_bytes()).expect("a key")
    };
    Stored(entries.iter().map(|e| (key(e), e.bytes())).collect())
}

/// Name of a table in the notes.
pub fn table_name(key: &[u8]) -> &'static str {
    let tables = [
        (Table::OwnRecords, "own record"),
        (Table::Records, "another's record"),
        (Table::Roster, "roster"),
        (Table::Cluster, "the cluster's and this node's own facts"),
        (Table::PeerNumbers, "number of a peer"),
        (Table::SpentTokens, "used invitation"),
        (Table::Attachments, "attachment"),
        (Table::Resting, "address that rests"),
        (Table::EngineNetworks, "network of a container engine"),
    ];
    let found = tables.iter().find(|(table, _)| key[0] == *table as u8);
    found.map_or("?", |(_, name)| name)
}
