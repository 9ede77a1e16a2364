//! Messages between hosts inside their sessions: one of every kind.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use weft_core::crypto::{Cipher, Random};
use weft_core::fuzz::{Answer, HandshakeSide, JoinMessage, Parties, Request};
use weft_core::roster::Roster;
use weft_core::session::handshake::{Capabilities, Refusal};
use weft_core::session::join::Verdict;
use weft_fuzz::scene::{address, identity, label};
use weft_fuzz::vectors::Entry;
use weft_model::objects::Published;
use weft_model::underlay::UnderlayAddr;
use weft_model::wire;
use weft_model::wire::{DataHeader, DatagramType, Message, RelayHead};
use weft_model::{AddressPlan, EndpointId, Generation, NodeId, Proto};

use crate::disk::Played;

const CIPHER: Cipher = Cipher::ChaCha20Poly1305;

pub(crate) fn entries(played: &Played) -> Vec<Entry> {
    let mut entries = handshakes(played);
    entries.extend(questions());
    entries.extend(joining());
    entries.extend(by_hand());
    entries.extend(carriers());
    entries.extend(messages());
    entries.extend(received(played));
    entries
}

fn handshakes(played: &Played) -> Vec<Entry> {
    let members = Parties::Members(played.cluster, &played.secret);
    let calls = played.received.datagrams.iter();
    let mut calls = calls
        .filter(|(to, bytes)| *to == 1 && DatagramType::of(bytes) == Some(DatagramType::Init))
        .filter_map(|(_, bytes)| {
            HandshakeSide::accept(
                &members,
                &identity(1),
                bytes,
                &mut Random::from_seed([7; 32]),
            )
        });
    let (_, call) = calls.next().expect("host 2 called host 1");
    let capabilities = Capabilities {
        esp: true,
        relay: true,
        ..Capabilities::new(CIPHER)
    };
    // Type, length and value: abilities between members, the cluster's range for a joining host.
    let [abilities, range]: [Vec<u8>; 2] = [vec![1, 4, 0, 0, 0, 7], vec![2, 5, 10, 32, 0, 0, 12]];
    let response = |refusal: Option<Refusal>| {
        wire::encode(&(
            Generation(1_800_000_000),
            3u64,
            capabilities,
            refusal,
            &abilities,
        ))
    };
    let roster = Roster::restore(played.cluster, &played.disk).expect("a member's disk");
    let records = roster.records().into_iter().map(<[u8]>::to_vec);
    let records: Vec<Vec<u8>> = records.collect();
    let removed = Refusal::NoMember(records[1].clone());
    let outdated = Refusal::Outdated(Generation(9));
    let claim = wire::encode(&(
        identity(2).id(),
        vec![7u8; 64],
        label("newcomer"),
        Generation(8),
        capabilities,
        Vec::<u8>::new(),
    ));
    let verdict = |verdict: Verdict| wire::encode(&(verdict, capabilities, &range));
    let seeds = vec![
        (identity(1).id(), vec![UnderlayAddr::Udp(address(1))]),
        (
            identity(2).id(),
            vec![UnderlayAddr::Udp(address(2)), UnderlayAddr::Tcp(address(2))],
        ),
    ];
    let range = AddressPlan::DEFAULT_RANGE;
    let secret = *played.secret.expose();
    let welcome = wire::encode(&(played.cluster, secret, range, &records, &seeds));
    let no = Verdict::Refused("not today".to_owned());
    vec![
        Entry::new("call", "sealed in a member's first message", &call),
        Entry::new("response", "sealed in the answer to it", &response(None)),
        Entry::new(
            "response outdated",
            "it was heard in a later start",
            &response(Some(outdated)),
        ),
        Entry::new(
            "response no member",
            "it was removed",
            &response(Some(removed)),
        ),
        Entry::new("claim", "sealed in a joiner's first message", &claim),
        Entry::new(
            "verdict accepted",
            "the answer to it",
            &verdict(Verdict::Accepted),
        ),
        Entry::new(
            "verdict expired",
            "the answer to it",
            &verdict(Verdict::Expired),
        ),
        Entry::new(
            "verdict used up",
            "the answer to it",
            &verdict(Verdict::UsedUp),
        ),
        Entry::new("verdict refused", "the answer to it", &verdict(no)),
        Entry::new("welcome", "what a newcomer is given", &welcome),
    ]
}

fn questions() -> Vec<Entry> {
    let block = "10.40.0.0/20".parse().expect("a block of the range");
    let one = Published::one(Proto::Udp, Some(IpAddr::from([192, 0, 2, 1])), 53);
    let asks = [
        Request::Address(Ipv4Addr::new(10, 32, 0, 9)),
        Request::Space { vips: true },
        Request::Space { vips: false },
        Request::CountUse {
            token: [4; 16],
            expiry: 1_800_003_600,
            joiner: identity(2).id(),
            uses: 1,
        },
        Request::Publish(vec![
            Published::one(Proto::Tcp, None, 80).into(),
            one.into(),
        ]),
        Request::Farewell(vec![7; 20]),
        Request::SpaceIn(block),
        Request::Block(block),
        Request::InForce { upto: 300 },
        Request::Drain {
            id: EndpointId([7; 8]),
            begins: true,
        },
        Request::Query(br#"{"endpoint":"0707070707070707"}"#.to_vec()),
    ];
    let answers = [
        Answer::Granted,
        Answer::No("it is used".to_owned()),
        Answer::Held("nginx (pid 812)".to_owned()),
        Answer::Data(br#"{"steps":[]}"#.to_vec()),
    ];
    let asks = asks
        .iter()
        .map(|ask| (ask as &dyn std::fmt::Debug, "ask", wire::encode(ask)));
    let answers = answers.iter().map(|answer| {
        (
            answer as &dyn std::fmt::Debug,
            "answer",
            wire::encode(answer),
        )
    });
    numbered(asks.chain(answers))
}

fn joining() -> Vec<Entry> {
    let messages = [
        JoinMessage::Ready {
            signature: vec![3; 64],
        },
        JoinMessage::Chunk {
            index: 1,
            total: 300,
            bytes: vec![5; 20],
        },
        JoinMessage::Missing {
            indices: vec![0, 1, 700],
        },
        JoinMessage::Done,
    ];
    let messages = messages.iter();
    numbered(messages.map(|m| (m as &dyn std::fmt::Debug, "joining", wire::encode(m))))
}

fn messages() -> Vec<Entry> {
    let body = vec![1, 2, 3];
    let messages = [
        Message::Membership(body.clone()),
        Message::Sync(body.clone()),
        Message::Request {
            id: 77,
            body: body.clone(),
        },
        Message::Answer {
            id: u64::MAX,
            body: body.clone(),
        },
        Message::Bye,
        Message::Carrier(body),
    ];
    let messages = messages.iter();
    numbered(messages.map(|m| (m as &dyn std::fmt::Debug, "message", wire::encode(m))))
}

fn numbered<'a>(
    all: impl Iterator<Item = (&'a dyn std::fmt::Debug, &'static str, Vec<u8>)>,
) -> Vec<Entry> {
    let entry = |(says, kind, bytes): (&'a dyn std::fmt::Debug, &str, Vec<u8>)| {
        let number = bytes[0];
        Entry::new(
            &format!("{kind} {number} of {} bytes", bytes.len()),
            says,
            &bytes,
        )
    };
    all.map(entry).collect()
}

/// Messages about carriers are written by hand, since they can't be created from outside the crate.
/// [`super::again`] checks that the code writes them identically.
fn carriers() -> Vec<Entry> {
    let six = [0x20, 1, 0xd, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1];
    let open = [0, 192, 0, 2, 1, 192, 0, 2, 2, 1, 5, 1, 0];
    let open6 = [&[5][..], &six, &six, &[0, 0, 1, 9]].concat();
    vec![
        Entry::new("carrier open", "sealed under SPI 5", &open),
        Entry::new("carrier shut", "no VXLAN from you", &[1]),
        Entry::new("carrier sent", "probe 7", &[2, 7]),
        Entry::new("carrier came", "probe 7", &[3, 7]),
        Entry::new("carrier missed", "probe 7", &[4, 7]),
        Entry::new("carrier open to IPv6", "in the clear", &open6),
    ]
}

/// Frames of sync and membership that two idle hosts don't send, and headers: written by hand in
/// the code, too.
fn by_hand() -> Vec<Entry> {
    let (one, two) = (identity(1).id().0, identity(2).id().0);
    let number = |n: u64| n.to_be_bytes();
    let cat = |parts: &[&[u8]]| parts.concat();
    let life = [number(1_800_000_000), number(2)].concat();
    let head = |kind: u8| cat(&[&[kind], &number(99), &life, &[0, 3]]);
    let member = |state: u8| cat(&[&two, &life, &[0, 4], &[state]]);
    let header = DataHeader {
        receiver: 7,
        counter: 8,
    };
    let datagram = cat(&[&header.to_bytes(), &[0; 17]]);
    let relay = RelayHead::first(&NodeId(two)).next().with(&datagram);
    let mut entries = vec![
        Entry::new("header", "of a data datagram", &datagram),
        Entry::new("relay", "a datagram that one member passed on", &relay),
        Entry::new(
            "sync digest",
            "",
            &cat(&[&[1], &number(1), &number(2), &number(3), &[1]]),
        ),
        Entry::new(
            "sync heads",
            "",
            &cat(&[&[2], &one, &two, &two, &[0, 0, 0, 4], &number(5)]),
        ),
        Entry::new(
            "sync states",
            "",
            &cat(&[&[3], &one, &two, &two, &number(6), &number(7)]),
        ),
        Entry::new(
            "sync wants",
            "",
            &cat(&[&[4], &[0], &one, &number(9), &[1], &two, &number(0)]),
        ),
        Entry::new("sync roster", "", &cat(&[&[5], &[0, 2, 7, 7]])),
        Entry::new(
            "sync delta",
            "",
            &cat(&[&[6], &one, &number(1), &number(2), &[0, 2, 7, 7]]),
        ),
        Entry::new("sync records", "", &cat(&[&[7], &[0, 2, 7, 7], &[0, 1, 8]])),
        Entry::new("sync news", "", &cat(&[&[8], &one, &number(9)])),
        Entry::new("sync roll-ups", "", &cat(&[&[9], &number(1), &number(2)])),
        Entry::new(
            "membership list",
            "",
            &cat(&[&head(4), &[1], &[0, 1], &member(1)]),
        ),
        Entry::new("membership check", "", &cat(&[&head(5), &life, &[0, 9]])),
        Entry::new("membership leave", "", &head(6)),
    ];
    for standing in 0..4u8 {
        let life = if standing == 0 {
            vec![0; 16]
        } else {
            life.clone()
        };
        for (kind, name) in [(2, "hello"), (3, "answer")] {
            let name = format!("membership {name} {standing}");
            entries.push(Entry::new(
                &name,
                "",
                &cat(&[&head(kind), &[standing], &life]),
            ));
        }
    }
    for message in 1..=8u8 {
        let whom = if (3..=6).contains(&message) {
            cat(&[&two, &life])
        } else {
            Vec::new()
        };
        let number = if message < 7 { 5 } else { 0 };
        let body = cat(&[
            &head(1),
            &life,
            &[message, number],
            &whom,
            &[0, 2],
            &member(2),
            &member(3),
        ]);
        entries.push(Entry::new(
            &format!("membership gossip {message}"),
            "",
            &body,
        ));
    }
    entries
}

/// The first message of each kind that was actually sent.
fn received(played: &Played) -> Vec<Entry> {
    let mut seen = BTreeSet::new();
    let frames = played
        .received
        .frames
        .iter()
        .filter(|(_, kind, _)| *kind == 16);
    let bodies = frames.filter_map(|(_, _, body)| wire::decode(body).ok());
    let output = bodies.filter_map(|message| match message {
        Message::Sync(body) => Some(("sync", body)),
        Message::Membership(body) => Some(("membership", body)),
        Message::Request { body, .. } => Some(("ask", body)),
        Message::Answer { body, .. } => Some(("answer", body)),
        Message::Carrier(body) => Some(("carrier", body)),
        Message::Bye => None,
    });
    let first = output.filter(|(what, body)| seen.insert((*what, body.first().copied())));
    first
        .map(|(what, body)| Entry::new(&format!("{what} heard, kind {}", body[0]), "", &body))
        .collect()
}
