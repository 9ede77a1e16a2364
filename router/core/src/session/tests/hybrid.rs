//! The ML-KEM exchange in handshakes: key shares that are lost, late, replaced or unknown to the
//! peer.

use super::*;
use crate::roster::MAX_CHAIN;
use crate::session::extra;
use crate::session::half::{HandshakeSide, Parties};
use crate::session::handshake::{InitPayload, ResponsePayload};
use weft_model::objects::Level;
use weft_model::wire::MAX_RELAYED;

/// Length of a key share's datagram.
const SHARE: usize = 12 + 1088 + 32;
/// Length of the roster record that admits a node whose name has 63 bytes.
const ADMISSION: usize = 263;

fn have_sessions(net: &Net) -> bool {
    net.nodes.iter().all(|node| node.info().is_some())
}

#[test]
fn a_post_quantum_session_takes_one_round_trip() {
    let mut net = Net::new(2, 1);
    net.say(0, 1, "hello");
    // Each of the three datagrams in sequence takes 8 ms at most.
    net.run(millis(24));
    assert_eq!(net.nodes[1].messages(), [b"hello"]);
    assert!(have_sessions(&net) && net.agree());
}

#[test]
fn each_rekeying_exchanges_new_key_shares() {
    let mut net = Net::pair(2);
    for _ in 0..4 {
        net.packet(0);
        net.run(secs(121));
        assert!(have_sessions(&net) && net.agree());
    }
    let mut shares: Vec<_> = net
        .log
        .iter()
        .filter(|(_, _, d)| d.len() == SHARE)
        .collect();
    let sent = shares.len();
    shares.sort();
    shares.dedup();
    assert!(sent >= 8 && shares.len() == sent, "{sent}");
}

#[test]
fn hosts_have_sessions_despite_loss_duplicates_and_reordering() {
    for seed in 0..20 {
        let mut net = Net::new(2, seed);
        net.loss_percent = 20;
        net.duplicate_percent = 30;
        net.say(0, 1, "x");
        if seed % 2 == 0 {
            net.say(1, 0, "y");
        }
        net.run(secs(20));
        assert!(have_sessions(&net), "{seed}");
        net.loss_percent = 0;
        net.restart(seed as usize % 2, 2);
        net.say(seed as usize % 2, 1 - seed as usize % 2, "z");
        net.run(secs(20));
        assert!(have_sessions(&net) && net.agree(), "{seed}");
    }
}

#[test]
fn dropped_key_shares_prevent_a_session_instead_of_weakening_it() {
    let mut net = Net::new(2, 4);
    net.takes = SHARE + 27;
    net.say(0, 1, "hello");
    net.say(1, 0, "hello");
    net.run(secs(20));
    assert!(net.nodes.iter().all(|node| node.info().is_none()));
    net.takes = usize::MAX;
    net.run(secs(6));
    assert!(have_sessions(&net) && net.agree());
}

#[test]
fn a_replaced_key_share_is_ignored() {
    let mut net = Net::pair(5);
    let is_share = |(_, _, datagram): &&Flight| datagram.len() == SHARE;
    let old: Vec<Flight> = net.log.iter().filter(is_share).cloned().collect();
    assert_eq!(old.len(), 2);
    net.restart(0, 2);
    net.say(0, 1, "again");
    for (from, to, datagram) in old {
        net.deliver(from, to, datagram);
    }
    net.run(secs(1));
    assert_eq!(
        net.nodes[1].messages(),
        [b"hello".to_vec(), b"again".to_vec()]
    );
    assert!(have_sessions(&net) && net.agree());
}

fn response(node: &Node) -> ResponsePayload {
    ResponsePayload {
        extra: extra::of_level(Level::OURS),
        ..node.sessions.response(None)
    }
}

#[test]
fn a_peer_without_ml_kem_gets_no_session() {
    let cluster = ClusterId([1; 16]);
    let secret = Secret::new(SECRET);
    let between = Parties::Members(cluster, &secret);
    let mut net = Net::new(2, 6);
    let mut random = Random::from_seed([6; 32]);
    let (peer, current) = (net.nodes[1].identity.clone(), net.nodes[0].identity.clone());

    // It responds to an initiation.
    net.say(0, 1, "hello");
    let call = net.log[0].2.clone();
    let (side, _) = HandshakeSide::accept(&between, &peer, &call, &mut random).unwrap();
    let payload = wire::encode(&response(&net.nodes[1]));
    let (answer, _) = side
        .respond(current.id(), 7, &payload, Cipher::Aes256Gcm)
        .unwrap();
    net.deliver(addr(1), addr(0), answer);
    assert!(net.nodes[0].info().is_none());

    // It initiates a handshake itself.
    net.restart(0, 2);
    let payload = InitPayload {
        node: peer.id(),
        generation: Generation(1),
        counter: 1,
        instance: 1,
        capabilities: net.nodes[1].sessions.capabilities(),
        chain: Vec::new(),
        extra: extra::of_level(Level::OURS),
    };
    let payload = wire::encode(&payload);
    let to = current.noise_public();
    let (_, call) =
        HandshakeSide::initiate(&between, &peer, &to, 9, &payload, &mut random).unwrap();
    net.log.clear();
    net.deliver(addr(1), addr(0), call);
    assert!(net.log.is_empty());
}

#[test]
fn a_relayed_initiation_has_room_for_the_longest_chain() {
    let mut net = Net::new(2, 7);
    let (me, peer) = (net.nodes[0].id, net.nodes[1].identity.noise_public());
    let mut random = net.random.fork();
    let offer = crate::session::hybrid::Offer::new(&mut random).unwrap();
    let mut payload = InitPayload {
        node: me,
        generation: Generation(u64::MAX),
        counter: u64::MAX,
        instance: u64::MAX,
        capabilities: net.nodes[0].sessions.capabilities(),
        chain: vec![0; MAX_CHAIN * (2 + ADMISSION)],
        extra: [extra::of_level(Level::OURS), offer.field].concat(),
    };
    let context = &net.nodes[0].sessions.context;
    let initiation = context.initiate(&peer, 1, MAX_RELAYED, &mut payload, None, &mut random);
    assert!(!payload.chain.is_empty());
    assert!(initiation.unwrap().datagram.len() <= MAX_RELAYED);
}
