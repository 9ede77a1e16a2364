//! Tests with two hosts that use ESP, each with a simulated kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::session::transport::EspKeys;
use weft_model::Secret;
use weft_model::carrier::SaId;
use weft_model::layout::ESP_UDP_PORT;

/// A host with its kernel.
struct End {
    carriers: Carriers,
    installed: BTreeSet<SaId>,
    /// Keys that were installed, and whether their packets are inside UDP.
    in_udp: BTreeMap<SaId, bool>,
    /// Removed keys, which must never be installed again.
    removed: BTreeSet<SaId>,
}

struct EspPair {
    ends: [End; 2],
    now: Now,
    /// Number of the current session.
    session: u32,
    /// Messages between the hosts get lost.
    lossy: bool,
    /// The first host is behind a NAT, so the second one sees it at another address.
    nat: bool,
    renewals: usize,
}

/// SPI of packets to the host `end` in a session.
fn spi(session: u32, end: usize) -> u32 {
    1000 + session * 2 + u32::try_from(end).unwrap()
}

impl EspPair {
    fn new(trusted: [&[&str]; 2]) -> Self {
        let end = |id: NodeId, nets: &[&str]| End {
            carriers: Carriers::new(
                id,
                nets.iter().map(|text| net(text)).collect(),
                Esp::Ready,
                Random::from_seed(id.0),
            ),
            installed: BTreeSet::new(),
            in_udp: BTreeMap::new(),
            removed: BTreeSet::new(),
        };
        let mut pair = Self {
            ends: [end(A, trusted[0]), end(B, trusted[1])],
            now: Now(Duration::from_secs(100)),
            session: 0,
            lossy: false,
            nat: false,
            renewals: 0,
        };
        for at in [0, 1] {
            pair.act(at, |carriers, now, out| {
                let (v4, v6) = (Ok(()), Ok(()));
                carriers.set_devices(now, Devices { v4, v6 }, out)
            });
        }
        pair.new_session();
        pair
    }

    fn new_session(&mut self) {
        self.session += 1;
        self.update_facts();
    }

    /// Tells each host about the other one in the current session.
    fn update_facts(&mut self) {
        for at in [0, 1] {
            let mut facts = self.facts(at, "192.0.2.");
            if self.nat && at == 0 {
                facts.source = Some([10, 0, 0, 1].into());
            }
            self.act(at, |carriers, now, out| {
                carriers.set_peers(now, vec![facts], out)
            });
        }
    }

    fn facts(&self, at: usize, net: &str) -> Facts {
        let other = 1 - at;
        let half = |end: usize| Secret::new([u8::try_from(end).unwrap(); 36]);
        let address = |end: usize| format!("{net}{}", end + 1);
        Facts {
            lists_subnets: !self.ends[other].carriers.trusted.is_empty(),
            esp: true,
            keys: Some(SessionKeys {
                inbound: spi(self.session, at),
                outbound: spi(self.session, other),
                keys: EspKeys {
                    send: half(other),
                    receive: half(at),
                },
            }),
            ..facts([A, B][other], &address(other), &address(at))
        }
    }

    fn act(&mut self, at: usize, what: impl FnOnce(&mut Carriers, Now, &mut Vec<Event>)) {
        let mut out = Vec::new();
        what(&mut self.ends[at].carriers, self.now, &mut out);
        self.deliver(at, out);
    }

    fn deliver(&mut self, from: usize, out: Vec<Event>) {
        let (to, sender) = (1 - from, [A, B][from]);
        for event in out {
            match event {
                Event::Send { message, .. } if !self.lossy => {
                    let message = wire::encode(&message);
                    self.act(to, |carriers, now, out| {
                        carriers.on_message(now, sender, &message, out)
                    });
                }
                Event::Probe { nonce, .. } if self.arrives(from) => {
                    let mac = vxlan_mac(&sender);
                    self.act(to, |carriers, now, out| {
                        carriers.on_probe(now, mac, nonce, out)
                    });
                }
                Event::Renew { .. } => self.renewals += 1,
                _ => {}
            }
        }
    }

    /// Whether packets arrive: unencrypted ones do, others only if the other kernel has the key
    /// with which this one encrypts.
    fn arrives(&self, from: usize) -> bool {
        let view = self.ends[from].carriers.view();
        let mut peers = view.into_iter().flat_map(|view| view.peers);
        if peers.any(|peer| peer.seal == Seal::Plain) {
            return true;
        }
        let opens = |id: &SaId| {
            let at_peer = SaId {
                outbound: false,
                ..*id
            };
            let other = &self.ends[1 - from];
            // Each kernel accepts the other's packets either only inside UDP, or never.
            other.installed.contains(&at_peer)
                && other.in_udp.get(&at_peer) == self.ends[from].in_udp.get(id)
        };
        self.ends[from]
            .installed
            .iter()
            .any(|id| id.outbound && opens(id))
    }

    /// Installs and removes keys in both kernels, and reports the result.
    fn reconcile(&mut self) {
        for at in [0, 1] {
            self.reconcile_one(at);
        }
    }

    fn reconcile_one(&mut self, at: usize) {
        let end = &mut self.ends[at];
        let wanted = wanted(&end.carriers);
        assert!(
            !wanted.keys().any(|id| end.removed.contains(id)),
            "a key is installed again: {wanted:?}"
        );
        let dropped = end.in_udp.extract_if(.., |id, _| !wanted.contains_key(id));
        end.removed.extend(dropped.map(|(id, _)| id));
        for (id, udp) in &wanted {
            let before = end.in_udp.insert(*id, *udp);
            assert!(before.is_none_or(|before| before == *udp), "no kernel does");
            if before.is_none() {
                end.installed.insert(*id);
            }
        }
        end.installed.retain(|id| wanted.contains_key(id));
        let lost = end.in_udp.keys().filter(|id| !end.installed.contains(id));
        let state = EspState {
            lost: lost.copied().collect(),
            installed: end.installed.clone(),
            ..EspState::default()
        };
        self.act(at, |carriers, now, out| carriers.set_esp(now, state, out));
    }

    /// Advances the time. The kernels are updated every 100 ms.
    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.now = self.now.plus(Duration::from_millis(100));
            for at in [0, 1] {
                self.act(at, |carriers, now, out| carriers.expire(now, out));
            }
            self.reconcile();
        }
    }

    /// Creates the new sessions that were requested. It takes two, because one host may notice a
    /// change later than the other.
    fn settle(&mut self) {
        for _ in 0..2 {
            self.new_session();
            self.pass(5);
        }
        assert_eq!(self.carriers(), BOTH);
    }

    fn carriers(&self) -> [Carrier; 2] {
        let of = |at: usize| self.ends[at].carriers.of(&[A, B][1 - at]).carrier;
        [of(0), of(1)]
    }
}

fn wanted(carriers: &Carriers) -> BTreeMap<SaId, bool> {
    let peers = carriers.view().map(|view| view.esp).unwrap_or_default();
    let of = |peer: &EspPeer| {
        let (number, inbound, outbound) =
            (peer.number, peer.inbound.clone(), peer.outbound.clone());
        let udp = peer.udp.is_some();
        let id = move |outbound: bool, spi: u32| {
            let peer = number;
            let id = SaId {
                peer,
                outbound,
                spi,
            };
            (id, udp)
        };
        let inbound = inbound.into_iter().map(move |sa| id(false, sa.spi));
        let outbound = outbound.into_iter().map(move |sa| id(true, sa.spi));
        inbound.chain(outbound).collect::<Vec<_>>()
    };
    peers.iter().flat_map(of).collect()
}

const BOTH: [Carrier; 2] = [Carrier::Esp; 2];

#[test]
fn esp_is_used_once_both_kernels_have_the_keys() {
    let mut pair = EspPair::new([&[], &[]]);
    assert_eq!(pair.carriers(), [Carrier::Udp; 2]);
    pair.pass(5);
    assert_eq!(pair.carriers(), BOTH);
    let view = pair.ends[0].carriers.view().unwrap();
    assert_eq!(view.peers[0].seal, Seal::Esp);
    assert_eq!(view.peers[0].mtu, 1416);
    assert_eq!(pair.renewals, 0);
}

#[test]
fn both_hosts_encrypt_if_only_one_trusts_the_network() {
    for trusted in [[&["192.0.2.0/24"][..], &[]], [&[], &["192.0.2.0/24"]]] {
        let mut pair = EspPair::new(trusted);
        pair.pass(5);
        assert_eq!(pair.carriers(), BOTH);
    }
    // Both hosts list subnets, but different ones.
    let mut pair = EspPair::new([&["192.0.2.0/24"], &["198.51.100.0/24"]]);
    pair.pass(5);
    assert_eq!(pair.carriers(), BOTH);
    let mut pair = EspPair::new([&["192.0.2.0/24"], &["192.0.2.0/24"]]);
    pair.pass(5);
    assert_eq!(pair.carriers(), [Carrier::Vxlan; 2]);
}

#[test]
fn new_keys_replace_old_ones_without_interruption() {
    let mut pair = EspPair::new([&[], &[]]);
    pair.pass(5);
    for lossy in [false, true, false] {
        pair.lossy = lossy;
        pair.new_session();
        for _ in 0..50 {
            assert_eq!(pair.carriers(), BOTH);
            assert!(pair.arrives(0) && pair.arrives(1));
            pair.now = pair.now.plus(Duration::from_millis(20));
            pair.reconcile();
        }
        pair.lossy = false;
        pair.pass(20);
        assert_eq!(pair.carriers(), BOTH);
        let newest = spi(pair.session, 0);
        let inbound = &pair.ends[0].carriers.view().unwrap().esp[0].inbound;
        let numbers: Vec<u32> = inbound.iter().map(|sa| sa.spi).collect();
        assert_eq!(numbers, vec![newest], "old keys are removed");
    }
    assert_eq!(pair.renewals, 0);
}

#[test]
fn lost_keys_are_never_used_again_and_a_new_session_brings_new_ones() {
    let mut pair = EspPair::new([&[], &[]]);
    pair.pass(5);
    pair.ends[0].installed.clear();
    pair.reconcile();
    assert_eq!(pair.carriers(), [Carrier::Udp; 2], "the peer knows of it");
    assert_eq!(pair.renewals, 1);
    pair.pass(11);
    assert_eq!(pair.carriers(), [Carrier::Udp; 2]);
    assert_eq!(pair.renewals, 3, "requested again, at a limited rate");
    pair.new_session();
    pair.pass(5);
    assert_eq!(pair.carriers(), BOTH);
}

#[test]
fn other_addresses_need_other_keys() {
    for (elsewhere, mtu) in [("198.51.100.", 1416), ("2001:db8::", 1396)] {
        let mut pair = EspPair::new([&[], &[]]);
        pair.pass(5);
        let move_to = |pair: &mut EspPair| {
            for at in [0, 1] {
                let facts = pair.facts(at, elsewhere);
                pair.act(at, |carriers, now, out| {
                    carriers.set_peers(now, vec![facts], out)
                });
            }
            pair.pass(5);
        };
        move_to(&mut pair);
        assert_eq!(pair.carriers(), [Carrier::Udp; 2]);
        assert!(pair.renewals >= 2);
        pair.session += 1;
        move_to(&mut pair);
        assert_eq!(pair.carriers(), BOTH);
        assert_eq!(pair.ends[0].carriers.of(&B).mtu, Some(mtu));
    }
}

#[test]
fn esp_through_a_nat_uses_udp_and_keys_of_its_own() {
    let mut pair = EspPair::new([&[], &[]]);
    pair.nat = true;
    pair.update_facts();
    pair.pass(10);
    assert_eq!(pair.carriers(), [Carrier::Udp; 2]);
    assert!(pair.renewals >= 2);
    pair.settle();
    let esp = |at: usize, pair: &EspPair| pair.ends[at].carriers.view().unwrap().esp[0].clone();
    assert_eq!(esp(1, &pair).udp, Some(ESP_UDP_PORT));
    assert_eq!(pair.ends[0].carriers.of(&B).mtu, Some(1408));
    // The NAT changes the port. Packets from another address must not change it.
    for (from, port) in [([192, 0, 2, 7], ESP_UDP_PORT), ([192, 0, 2, 1], 40_000)] {
        pair.act(1, |carriers, now, out| {
            carriers.set_esp_port(
                now,
                PeerNumber(1),
                SocketAddr::new(from.into(), 40_000),
                out,
            )
        });
        assert_eq!(esp(1, &pair).udp, Some(port));
    }
    pair.new_session();
    pair.pass(20);
    assert_eq!(pair.carriers(), BOTH);
    assert_eq!(esp(1, &pair).udp, Some(40_000), "new keys, same path");
    // Now there is no NAT any more.
    pair.nat = false;
    pair.update_facts();
    pair.pass(10);
    pair.settle();
    assert_eq!(esp(1, &pair).udp, None);
}

#[test]
fn of_two_peers_behind_one_address_the_first_has_it_until_it_is_gone() {
    let mut pair = EspPair::new([&[], &[]]);
    pair.pass(5);
    let first = pair.facts(1, "192.0.2.");
    let other = NodeId([0; 32]);
    let second = Facts {
        peer: other,
        number: PeerNumber(2),
        ..first.clone()
    };
    let both = vec![second.clone(), first];
    pair.act(1, |carriers, now, out| carriers.set_peers(now, both, out));
    let carriers = &pair.ends[1].carriers;
    assert_eq!(carriers.of(&A).carrier, Carrier::Esp);
    let taken = Why::AddressTaken([192, 0, 2, 1].into());
    assert_eq!(carriers.of(&other).why, taken);
    assert_eq!(carriers.view().unwrap().esp.len(), 1);
    pair.act(1, |carriers, now, out| {
        carriers.set_peers(now, vec![second], out)
    });
    assert_ne!(pair.ends[1].carriers.of(&other).why, taken);
}

#[test]
fn a_host_whose_kernel_lacks_esp_reports_it() {
    let lacking = Esp::Lacking("no such thing".to_owned());
    let facts = Facts {
        esp: true,
        ..facts(B, "192.0.2.2", "192.0.2.1")
    };
    let why = ends(&[], &lacking, &facts, None).unwrap_err();
    assert!(why.to_string().contains("no such thing"), "{why}");
    let facts = Facts {
        esp: false,
        ..facts
    };
    assert_eq!(ends(&[], &Esp::Ready, &facts, None), Err(Why::PeerLacksEsp));
}
/// Events in random order.
#[derive(Clone, Debug)]
enum Op {
    Pass(u8),
    NewSession,
    Flush(usize),
    Lossy(bool),
    Reconcile(usize),
    Nat(bool),
    Lose,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        3 => (0u8..15).prop_map(Op::Pass),
        3 => Just(Op::NewSession),
        1 => (0usize..2).prop_map(Op::Flush),
        1 => any::<bool>().prop_map(Op::Lossy),
        2 => (0usize..2).prop_map(Op::Reconcile),
        1 => any::<bool>().prop_map(Op::Nat),
        1 => Just(Op::Lose),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// `reconcile_one` checks that no key is ever wanted again.
    #[test]
    fn no_key_is_ever_used_twice_and_in_the_end_both_encrypt(ops in proptest::collection::vec(op(), 0..30)) {
        let mut pair = EspPair::new([&[], &[]]);
        for op in ops {
            match op {
                Op::Pass(seconds) => pair.pass(seconds.into()),
                Op::NewSession => pair.new_session(),
                Op::Flush(at) => pair.ends[at].installed.clear(),
                Op::Lossy(lossy) => pair.lossy = lossy,
                Op::Reconcile(at) => pair.reconcile_one(at),
                Op::Nat(nat) => {
                    pair.nat = nat;
                    pair.update_facts();
                }
                Op::Lose => {
                    for at in [0, 1] {
                        pair.act(at, |carriers, now, out| carriers.set_peers(now, vec![], out));
                    }
                    // A host without a session gets new keys with the next one.
                    pair.reconcile();
                    pair.new_session();
                }
            }
        }
        pair.lossy = false;
        pair.reconcile();
        pair.new_session();
        pair.pass(70);
        // Lost keys, or a NAT that appeared or disappeared, need one more session.
        for _ in 0..2 {
            if pair.carriers() != BOTH {
                pair.new_session();
                pair.pass(70);
            }
        }
        prop_assert_eq!(pair.carriers(), BOTH);
    }
}
