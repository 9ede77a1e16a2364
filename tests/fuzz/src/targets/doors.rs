//! Handshakes whose encryption is valid and whose decrypted contents are the input.

use std::time::Duration;

use weft_core::crypto::{Cipher, Random};
use weft_core::fuzz::{
    Completed, HandshakeSide, JoinMessage, KeyOffer, Parties, accept_key, without_key,
};
use weft_core::identity::Identity;
use weft_core::node::Start;
use weft_core::session::handshake::{Capabilities, Refusal};
use weft_core::session::join::Verdict;
use weft_core::store::Stored;
use weft_core::token::{Token, TokenBody};
use weft_model::wire;
use weft_model::wire::{DatagramType, FrameKind};
use weft_model::{Generation, Label, Now, Secret};

use super::Seen;
use super::frames::{level_field, removed, response, restarts, verdict, welcome};
use crate::pieces::{cut, join as joined, marked};
use crate::scene::{Host, SCENE, address, identity, label};

const CIPHER: Cipher = Cipher::ChaCha20Poly1305;

fn last(host: &Host, kind: DatagramType) -> Option<Vec<u8>> {
    let sent = host.sent.iter().rev();
    let mut sent = sent.map(|(_, bytes)| bytes);
    sent.find(|bytes| DatagramType::of(bytes) == Some(kind))
        .cloned()
}

/// Datagrams to a member from a sender with the cluster's secret. A piece is a whole datagram, a
/// first handshake message with these contents, or the answer to the host's own handshake with
/// these contents.
pub(super) fn handshake(data: &[u8]) -> Seen {
    let mut host = Host::resumed();
    host.pass(Duration::from_millis(10));
    let mut random = Random::from_seed([3; 32]);
    let mut taken = false;
    for piece in cut(data, 8) {
        let Some((mark, inside)) = piece.split_first() else {
            continue;
        };
        let before = host.sent.len();
        // Host 3 has the secret and is not a member.
        let caller = identity(2 + (mark >> 4 & 1));
        match mark & 3 {
            0 => host.datagram(address(2), inside),
            1 => {
                let to = identity(1).noise_public();
                let call =
                    HandshakeSide::initiate(&SCENE.between(), &caller, &to, 5, inside, &mut random);
                if let Some((_, datagram)) = call {
                    host.datagram(address(2), &datagram);
                }
            }
            2 => taken |= answer_call(&mut host, inside, &mut random),
            _ => host.pass(Duration::from_millis(u64::from(mark >> 4) * 100)),
        }
        taken |= host.sent[before..]
            .iter()
            .any(|(_, bytes)| DatagramType::of(bytes) == Some(DatagramType::Response));
    }
    host.check();
    host.pass(Duration::from_millis(300));
    host.check();
    restarts(&host);
    Seen::when(taken)
}

fn answer_call(host: &mut Host, inside: &[u8], random: &mut Random) -> bool {
    let Some(call) = last(host, DatagramType::Init) else {
        return false;
    };
    let between = SCENE.between();
    let Some((half, init)) = HandshakeSide::accept(&between, &identity(2), &call, random) else {
        return false;
    };
    // A valid payload also gets a valid key share.
    let share = last(host, DatagramType::Response).unwrap_or_default();
    let (inside, share) = match accept_key(&between, &init, &share, inside, random) {
        Some((inside, share, _)) => (inside, share),
        None => (inside.to_vec(), Vec::new()),
    };
    let Some((datagram, _)) = half.respond(identity(1).id(), 6, &inside, CIPHER) else {
        return false;
    };
    let before = host.sent.len();
    host.datagram(address(2), &datagram);
    host.datagram(address(2), &share);
    // A host sends data at once after a valid answer.
    host.sent[before..]
        .iter()
        .any(|(_, bytes)| DatagramType::of(bytes) == Some(DatagramType::Data))
}

pub(super) fn handshake_seeds() -> Vec<Vec<u8>> {
    let init = SCENE.init();
    let call = marked(1, &without_key(&init).expect("a valid payload"));
    let answer = marked(2, &response(None));
    let offer = KeyOffer::new(&mut Random::from_seed([4; 32]));
    let hybrid = marked(1, &offer.announce(&init).expect("a valid payload"));
    let key_share = marked(0, &offer.key_share(&SCENE.between()));
    vec![
        joined([&hybrid, &key_share]),
        joined([&key_share, &hybrid]),
        joined([&call, &answer]),
        joined([&answer]),
        joined([&answer, &call, &marked(0x73, &[])]),
        joined([&hybrid, &key_share, &hybrid]),
        joined([&marked(2, &response(Some(removed()))), &hybrid, &key_share]),
        joined([
            &marked(2, &response(Some(Refusal::Outdated(Generation(9))))),
            &hybrid,
            &key_share,
        ]),
    ]
}

/// Payload of a joining host's first message to host 1, without the signature.
pub(super) fn join_payload() -> Vec<u8> {
    let who = identity(3);
    let capabilities = Capabilities::new(CIPHER);
    let name: Label = label("newcomer");
    let proof = SCENE.token.proof().expect("a new invitation").expose();
    wire::encode(&(
        who.id(),
        vec![0u8; 64],
        name,
        Generation(8),
        capabilities,
        [&level_field()[..], &[4, 16], proof].concat(),
    ))
}

/// Writes the id and signature that such a payload needs, if there is room.
fn claimed(inside: &[u8], body: &TokenBody, joiner: &Identity) -> Vec<u8> {
    let mut inside = inside.to_vec();
    if inside.len() > 97 && inside[32] == 64 {
        let claim = [
            b"weft join claim 1",
            &body.cluster.0[..],
            &body.id,
            &joiner.noise_public(),
            &identity(1).noise_public(),
        ]
        .concat();
        inside[..32].copy_from_slice(&joiner.id().0);
        inside[33..97].copy_from_slice(&joiner.sign(&claim));
    }
    inside
}

/// Signed body of an invitation by host 1 with these contents.
pub(super) fn signed(body: &[u8]) -> Vec<u8> {
    let mut signed = [&[1], body].concat();
    if signed.len() >= 65 {
        let issuer = identity(1).id().0;
        signed[33..65].copy_from_slice(&issuer);
    }
    let tag = [b"weft invitation 1", signed.as_slice()].concat();
    signed.extend_from_slice(&identity(1).sign(&tag));
    signed
}

/// A member that lets a host join: the first piece is the body of the invitation (empty for a valid
/// one), the second the payload of the joining host, and the others are frames in its session, if
/// it got one.
pub(super) fn join(data: &[u8]) -> Seen {
    let mut host = Host::resumed();
    // A host without a peer that answers starts to write after half a minute.
    host.pass(Duration::from_secs(31));
    assert!(host.ready, "nobody else knows more");
    let pieces = cut(data, 10);
    let [body, inside, frames @ ..] = &pieces[..] else {
        return Seen::Refused;
    };
    let joiner = identity(3);
    let forged = signed(body);
    let between = match body.is_empty() {
        true => Parties::Joiner(&SCENE.token),
        false => Parties::Forged {
            cluster: SCENE.cluster,
            secret: &SCENE.secret,
            signed: &forged,
        },
    };
    let reported: Option<TokenBody> = wire::decode(body).ok();
    let inside = claimed(
        inside,
        reported.as_ref().unwrap_or(SCENE.token.body()),
        &joiner,
    );
    let to = identity(1).noise_public();
    let mut random = Random::from_seed([4; 32]);
    let called = HandshakeSide::initiate(&between, &joiner, &to, 0x8000_0005, &inside, &mut random);
    let Some((half, datagram)) = called else {
        return Seen::Refused;
    };
    let before = host.sent.len();
    host.datagram(address(3), &datagram);
    let answer = host.sent[before..]
        .iter()
        .find(|(_, bytes)| DatagramType::of(bytes) == Some(DatagramType::JoinResponse));
    let answer = answer.map(|(_, bytes)| bytes.clone());
    let through = answer.and_then(|bytes| half.finish(identity(1).id(), &bytes, CIPHER));
    if let Some(through) = &through {
        assert_eq!(
            reported.is_none(),
            body.is_empty(),
            "an unreadable invitation"
        );
        for frame in frames {
            in_session(&mut host, through, &joiner, frame);
        }
    }
    host.check();
    host.pass(Duration::from_secs(1));
    host.check();
    restarts(&host);
    Seen::when(through.is_some())
}

/// Frame of the joining host; mark 1 is the signature that completes the join.
fn in_session(host: &mut Host, through: &Completed, joiner: &Identity, frame: &[u8]) {
    let Some((mark, body)) = frame.split_first() else {
        return;
    };
    let body = match mark & 1 {
        0 => body.to_vec(),
        _ => {
            let hash = [b"weft join ready 1", through.hash.as_slice()].concat();
            let signature = joiner.sign(&hash).to_vec();
            wire::encode(&JoinMessage::Ready { signature })
        }
    };
    let kind = match mark & 2 {
        0 => FrameKind::Control,
        _ => FrameKind::Probe,
    };
    let mut datagram = Vec::new();
    if through.transport.seal(kind, &body, &mut datagram).is_ok() {
        host.datagram(address(3), &datagram);
    }
}

pub(super) fn join_seeds() -> Vec<Vec<u8>> {
    let body = wire::encode(SCENE.token.body());
    let once = TokenBody {
        uses: 1,
        ..SCENE.token.body().clone()
    };
    let missing = JoinMessage::Missing {
        indices: vec![0, 1, 40],
    };
    let (ready, missing) = (marked(1, &[]), marked(0, &wire::encode(&missing)));
    let done = marked(0, &wire::encode(&JoinMessage::Done));
    let inside = join_payload();
    let late = TokenBody {
        expires_at: 5,
        ..SCENE.token.body().clone()
    };
    vec![
        joined([&[], &inside[..], &ready, &missing, &done]),
        joined([&body[..], &inside, &ready, &ready, &missing]),
        joined([&wire::encode(&once)[..], &inside, &ready, &done]),
        joined([&wire::encode(&late)[..], &inside]),
    ]
}

/// A joining host: the first piece is the encrypted payload of the member's answer, the others are
/// frames in the session. With mark 1 a piece is a welcome in a single part.
pub(super) fn joiner(data: &[u8]) -> Seen {
    let token = Token::parse(&SCENE.token.text()).expect("an invitation");
    let start = Start::Join {
        token: Box::new(token),
        in_use: Vec::new(),
        key_is_new: false,
    };
    let mut host = Host::begin(2, start, Stored::default(), Now::default());
    let call = last(&host, DatagramType::JoinInit).expect("it calls at once");
    let mut random = Random::from_seed([6; 32]);
    let between = Parties::Joiner(&SCENE.token);
    let (half, _) =
        HandshakeSide::accept(&between, &identity(1), &call, &mut random).expect("it calls host 1");
    let pieces = cut(data, 8);
    let Some((inside, frames)) = pieces.split_first() else {
        return Seen::Refused;
    };
    let answered = half.respond(identity(2).id(), 0x8000_0007, inside, CIPHER);
    let Some((datagram, through)) = answered else {
        return Seen::Refused;
    };
    let before = host.sent.len();
    host.datagram(address(1), &datagram);
    let taken = host.failed || host.sent.len() > before;
    for frame in frames {
        let Some((mark, body)) = frame.split_first() else {
            continue;
        };
        let body = match mark & 1 {
            0 => body.to_vec(),
            _ => wire::encode(&JoinMessage::Chunk {
                index: 0,
                total: 1,
                bytes: body.to_vec(),
            }),
        };
        let mut datagram = Vec::new();
        let sealed = through
            .transport
            .seal(FrameKind::Control, &body, &mut datagram);
        if sealed.is_ok() {
            host.datagram(address(1), &datagram);
        }
    }
    host.check();
    host.pass(Duration::from_secs(2));
    host.check();
    if host.node.cluster().is_some() {
        assert_eq!(host.node.cluster(), Some(SCENE.cluster), "the invitation's");
    }
    Seen::when(taken)
}

pub(super) fn joiner_seeds() -> Vec<Vec<u8>> {
    let yes = verdict(Verdict::Accepted);
    let chunk = |index, total, bytes: &[u8]| {
        marked(
            0,
            &wire::encode(&JoinMessage::Chunk {
                index,
                total,
                bytes: bytes.to_vec(),
            }),
        )
    };
    let whole = welcome();
    let (first, second) = whole.split_at(whole.len().min(1000));
    vec![
        joined([&yes[..], &marked(1, &whole)]),
        joined([&yes[..], &chunk(0, 2, first), &chunk(1, 2, second)]),
        joined([&verdict(Verdict::Expired)]),
        joined([&verdict(Verdict::UsedUp)]),
        joined([&verdict(Verdict::Refused("not today".to_owned()))]),
    ]
}

/// Text of an invitation with any signed body and secret.
pub(super) fn token_text(signed: &[u8], secret: &Secret<32>) -> String {
    let mut bytes = [signed, secret.expose()].concat();
    let checksum = weft_model::digest::sha256(&bytes);
    bytes.extend_from_slice(&checksum[..4]);
    let text = data_encoding::BASE64URL_NOPAD.encode(&bytes);
    format!("weft1_{text}")
}
