//! Tests with two hosts on a virtual network. Messages always arrive, and probes unless the network
//! blocks them.

use std::time::Duration;

use proptest::prelude::*;

use super::*;

mod esp;

const A: NodeId = NodeId([1; 32]);
const B: NodeId = NodeId([2; 32]);

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn facts(peer: NodeId, theirs: &str, mine: &str) -> Facts {
    Facts {
        peer,
        number: PeerNumber(1),
        generation: Generation(1),
        lists_subnets: true,
        esp: false,
        keys: None,
        path: Some(SocketAddr::new(theirs.parse().unwrap(), 6783)),
        source: Some(mine.parse().unwrap()),
        path_mtu: Some(1500),
        mac_taken: false,
        needs_udp: false,
    }
}

/// Two hosts and the network between them.
struct Pair {
    ends: [Carriers; 2],
    /// Address of each host as seen by the other one.
    at: [&'static str; 2],
    now: Now,
    /// The network lets probes pass.
    open: bool,
    /// Messages to the second host get lost.
    lossy: bool,
    /// Number of sent probes.
    probes: usize,
}

impl Pair {
    fn new(trusted: [&[&str]; 2]) -> Self {
        Self::at(["192.0.2.1", "192.0.2.2"], trusted)
    }

    fn at(at: [&'static str; 2], trusted: [&[&str]; 2]) -> Self {
        let end = |id: NodeId, nets: &[&str]| {
            let nets = nets.iter().map(|text| net(text)).collect();
            Carriers::new(id, nets, Esp::Unasked, Random::from_seed(id.0))
        };
        let mut pair = Self {
            ends: [end(A, trusted[0]), end(B, trusted[1])],
            at,
            now: Now(Duration::from_secs(100)),
            open: true,
            lossy: false,
            probes: 0,
        };
        pair.device(0, Ok(()));
        pair.device(1, Ok(()));
        pair.connect(1);
        pair
    }

    /// Creates sessions. `generation` is that of the second host's start.
    fn connect(&mut self, generation: u64) {
        let lists_subnets = |end: &Carriers| end.is_on();
        let [a, b] = self.at;
        let mut of_b = facts(B, b, a);
        of_b.lists_subnets = lists_subnets(&self.ends[1]);
        of_b.generation = Generation(generation);
        let mut of_a = facts(A, a, b);
        of_a.lists_subnets = lists_subnets(&self.ends[0]);
        self.set(0, vec![of_b]);
        self.set(1, vec![of_a]);
    }

    fn set(&mut self, end: usize, peers: Vec<Facts>) {
        let mut out = Vec::new();
        self.ends[end].set_peers(self.now, peers, &mut out);
        self.deliver(end, out);
    }

    /// Sets the state of the host's only VXLAN device.
    fn device(&mut self, end: usize, state: Result<(), DeviceDown>) {
        let mut devices = Devices::default();
        if self.at[end].contains(':') {
            devices.v6 = state
        } else {
            devices.v4 = state
        }
        let mut out = Vec::new();
        self.ends[end].set_devices(self.now, devices, &mut out);
        self.deliver(end, out);
    }

    fn deliver(&mut self, from: usize, out: Vec<Event>) {
        let (to, sender) = (1 - from, [A, B][from]);
        for event in out {
            let mut answers = Vec::new();
            match event {
                Event::Send { message, .. } if !(self.lossy && to == 1) => {
                    let message = wire::encode(&message);
                    self.ends[to].on_message(self.now, sender, &message, &mut answers);
                }
                Event::Probe {
                    host,
                    to: mac,
                    nonce,
                    ..
                } => {
                    assert_eq!(mac, vxlan_mac(&[A, B][to]));
                    assert_eq!(host.to_string(), self.at[to]);
                    self.probes += 1;
                    if self.open {
                        let mac = vxlan_mac(&sender);
                        self.ends[to].on_probe(self.now, mac, nonce, &mut answers);
                    }
                }
                Event::Send { .. } | Event::Renew { .. } | Event::Changed => {}
            }
            self.deliver(to, answers);
        }
    }

    /// Advances the time from one deadline to the next.
    fn pass(&mut self, time: Duration) {
        let end = self.now.plus(time);
        loop {
            let due = self.ends.iter().filter_map(Carriers::deadline).min();
            let Some(due) = due.filter(|due| *due <= end) else {
                break;
            };
            self.now = self.now.max(due);
            for at in [0, 1] {
                let mut out = Vec::new();
                self.ends[at].expire(self.now, &mut out);
                self.deliver(at, out);
            }
        }
        self.now = end;
    }

    fn carriers(&self) -> [Carrier; 2] {
        [self.ends[0].of(&B).carrier, self.ends[1].of(&A).carrier]
    }

    fn why(&self, end: usize) -> Why {
        self.ends[end].of(&[B, A][end]).why
    }
}

const BOTH_PLAIN: [Carrier; 2] = [Carrier::Vxlan; 2];
const BOTH_UDP: [Carrier; 2] = [Carrier::Udp; 2];
const NET: &[&str] = &["192.0.2.0/24"];

#[test]
fn hosts_that_trust_their_network_use_vxlan_at_once() {
    let mut pair = Pair::new([NET, NET]);
    pair.pass(Duration::from_millis(1));
    assert_eq!(pair.carriers(), BOTH_PLAIN);
    assert_eq!(pair.ends[0].of(&B).mtu, Some(1450));
    let view = pair.ends[0].view().unwrap();
    assert_eq!(view.mac, vxlan_mac(&A));
    assert_eq!(view.peers.len(), 1);
    assert!(view.peers[0].carries);
    // No further messages, and few probes.
    let before = pair.probes;
    pair.pass(Duration::from_secs(60));
    assert_eq!(pair.probes - before, 60, "one each every two seconds");
    assert_eq!(pair.carriers(), BOTH_PLAIN);
}

#[test]
fn no_probe_is_sent_unless_both_hosts_trust_both_addresses() {
    for (trusted, why) in [
        ([NET, &[]], Why::PeerListsNone),
        ([&[][..], NET], Why::NoTrustedSubnet),
        ([&[][..], &[]], Why::NoTrustedSubnet),
        ([NET, &["10.0.0.0/8"]], Why::PeerNotOpen),
        ([NET, &["192.0.2.1/32"]], Why::PeerNotOpen),
        (
            [&["192.0.2.1/32"][..], NET],
            Why::OutsideTrusted([192, 0, 2, 2].into()),
        ),
    ] {
        let mut pair = Pair::new(trusted);
        pair.pass(Duration::from_secs(600));
        assert_eq!(pair.carriers(), BOTH_UDP, "{trusted:?}");
        assert_eq!(pair.probes, 0, "{trusted:?}");
        assert_eq!(pair.why(0), why, "{trusted:?}");
    }
}

#[test]
fn hosts_behind_a_nat_stay_on_udp() {
    let mut pair = Pair::new([NET, NET]);
    // A NAT between them: the second host sees the first at another address, which is trusted as
    // well.
    pair.set(1, vec![facts(A, "192.0.2.77", "192.0.2.2")]);
    pair.pass(Duration::from_secs(60));
    assert_eq!(pair.carriers(), BOTH_UDP);
    assert_eq!(pair.why(0), Why::OtherEnds);
}

#[test]
fn a_blocked_path_is_left_within_three_seconds_and_used_again_later() {
    let mut pair = Pair::new([NET, NET]);
    pair.pass(Duration::from_secs(10));
    pair.open = false;
    pair.pass(Duration::from_millis(3100));
    assert_eq!(pair.carriers(), BOTH_UDP);
    assert_eq!(pair.why(0), Why::NoAnswer);
    let before = pair.probes;
    pair.pass(Duration::from_secs(600));
    assert!(pair.probes - before < 2 * 30, "{}", pair.probes - before);
    pair.open = true;
    pair.pass(Duration::from_secs(31));
    assert_eq!(pair.carriers(), BOTH_PLAIN);
}

#[test]
fn one_lost_probe_changes_nothing() {
    let mut pair = Pair::new([NET, NET]);
    pair.pass(Duration::from_secs(10));
    pair.open = false;
    pair.pass(Duration::from_millis(2100));
    pair.open = true;
    pair.pass(Duration::from_secs(5));
    assert_eq!(pair.carriers(), BOTH_PLAIN);
}

#[test]
fn vxlan_stays_in_use_for_a_while_if_the_peers_daemon_is_silent() {
    let mut pair = Pair::new([NET, NET]);
    pair.pass(Duration::from_secs(10));
    // The peer's daemon restarts, while its kernel still forwards.
    pair.lossy = true;
    pair.open = false;
    pair.pass(Duration::from_secs(7));
    assert_eq!(pair.carriers()[0], Carrier::Vxlan);
    pair.pass(Duration::from_secs(10));
    assert_eq!(pair.carriers()[0], Carrier::Udp);
}

#[test]
fn the_peer_learns_when_a_device_goes_down_and_up() {
    let mut pair = Pair::new([NET, NET]);
    pair.pass(Duration::from_secs(10));
    pair.device(
        1,
        Err(DeviceDown::Refused("its filter does not stand".into())),
    );
    assert_eq!(pair.carriers(), BOTH_UDP, "at once");
    assert_eq!(pair.why(0), Why::PeerNotOpen);
    assert!(matches!(pair.why(1), Why::Device(_)));
    pair.device(1, Ok(()));
    pair.pass(Duration::from_secs(1));
    assert_eq!(pair.carriers(), BOTH_PLAIN);
}

#[test]
fn an_offer_from_an_earlier_start_is_void() {
    let mut pair = Pair::new([NET, NET]);
    pair.pass(Duration::from_secs(10));
    pair.lossy = true;
    let before = pair.probes;
    pair.ends[1] = Carriers::new(
        B,
        vec![net("10.0.0.0/8")],
        Esp::Unasked,
        Random::from_seed([9; 32]),
    );
    pair.connect(2);
    assert_eq!(pair.carriers(), BOTH_UDP);
    pair.pass(Duration::from_secs(60));
    assert_eq!(pair.probes, before);
}

#[test]
fn a_peer_without_session_is_forgotten() {
    let mut pair = Pair::new([NET, NET]);
    pair.pass(Duration::from_secs(10));
    pair.set(0, vec![]);
    assert_eq!(pair.ends[0].view().unwrap().peers, vec![]);
    assert_eq!(pair.ends[0].deadline(), None);
    // The other host notices when its probes are not answered.
    pair.pass(Duration::from_secs(30));
    assert_eq!(pair.carriers(), BOTH_UDP);
}

#[test]
fn probes_of_unknown_senders_and_floods_get_no_answer() {
    let mut pair = Pair::new([NET, NET]);
    pair.pass(Duration::from_secs(1));
    let mut out = Vec::new();
    pair.ends[0].on_probe(pair.now, [2; 6], 7, &mut out);
    assert_eq!(out, vec![]);
    for nonce in 0..1000 {
        pair.ends[0].on_probe(pair.now, vxlan_mac(&B), nonce, &mut out);
    }
    assert!(out.len() <= 1, "{}", out.len());
}

#[test]
fn ipv6_underlays_use_their_own_device() {
    const NET6: &[&str] = &["2001:db8::/64"];
    let mut pair = Pair::at(["2001:db8::1", "2001:db8::2"], [NET6, NET6]);
    pair.pass(Duration::from_millis(1));
    assert_eq!(pair.carriers(), BOTH_PLAIN);
    let of = |pair: &Pair| pair.ends[0].view().unwrap().peers[0];
    assert_eq!(of(&pair).addr.to_string(), "2001:db8::2");
    assert_eq!((pair.ends[0].of(&B).mtu, of(&pair).mtu), (Some(1430), 1430));
    // The device of the other IP version does not matter.
    let devices = Devices {
        v4: Ok(()),
        ..Devices::default()
    };
    pair.ends[0].set_devices(pair.now, devices, &mut Vec::new());
    assert!(matches!(pair.why(0), Why::Device(_)));
    assert!(!of(&pair).carries);
}

#[test]
fn link_local_addresses_and_unknown_sources_stay_on_udp() {
    let valid = facts(B, "192.0.2.2", "192.0.2.1");
    let link = facts(B, "fe80::2", "fe80::1");
    assert_eq!(
        ends(&[net("fe80::/10")], &Esp::Unasked, &link, None),
        Err(Why::LinkLocal("fe80::2".parse().unwrap()))
    );
    assert!(plain(&facts(B, "2001:db8::2", "2001:db8::1")).is_ok());
    let stranger = "2002:db8::2";
    assert_eq!(
        plain(&facts(B, stranger, "2001:db8::1")),
        Err(Why::OutsideTrusted(stranger.parse().unwrap()))
    );
    assert_eq!(
        plain(&facts(B, "2001:db8::2", "192.0.2.1")),
        Err(Why::NoPath)
    );
    let unknown = Facts {
        source: None,
        ..valid.clone()
    };
    let taken = Facts {
        mac_taken: true,
        ..valid.clone()
    };
    let mapped = Facts {
        path: Some("[::ffff:192.0.2.2]:6783".parse().unwrap()),
        ..valid.clone()
    };
    assert_eq!(plain(&unknown), Err(Why::NoPath));
    assert_eq!(plain(&taken), Err(Why::MacTaken));
    assert_eq!(plain(&mapped), plain(&valid));
}

#[test]
fn a_path_too_small_for_ipv6_stays_on_udp() {
    let mut pair = Pair::new([NET, NET]);
    pair.pass(Duration::from_millis(1));
    let takes = |pair: &mut Pair, bytes| {
        let path_mtu = Some(bytes);
        let valid = facts(B, "192.0.2.2", "192.0.2.1");
        pair.set(0, vec![Facts { path_mtu, ..valid }]);
        pair.why(0)
    };
    assert_eq!(takes(&mut pair, 1330), Why::BothTrust);
    assert_eq!(takes(&mut pair, 1329), Why::SmallPath(1279));
    assert_eq!(pair.carriers(), [Carrier::Udp, Carrier::Vxlan]);
    assert!(!pair.ends[0].view().unwrap().peers[0].carries);
    assert_eq!(takes(&mut pair, 1500), Why::BothTrust);
}

/// Older versions send and expect exactly these bytes.
#[test]
fn messages_keep_their_encoding() {
    let opening = Opening {
        yours: [192, 0, 2, 1].into(),
        mine: [192, 0, 2, 2].into(),
        spi: Some(5),
        confirmed: true,
        knows: None,
    };
    let offer = wire::encode(&Message::open(opening));
    assert_eq!(offer, [0, 192, 0, 2, 1, 192, 0, 2, 2, 1, 5, 1, 0]);
    assert_eq!(wire::encode(&Message::Shut), [1]);
    let six = "2001:db8::1".parse().unwrap();
    let offer = wire::encode(&Message::open(opening.between(six, six)));
    assert_eq!((offer[0], offer.len()), (5, 1 + 16 + 16 + 4));
}

fn plain(facts: &Facts) -> Result<Ends, Why> {
    let trusted = [net("192.0.2.0/24"), net("2001:db8::/32")];
    ends(&trusted, &Esp::Unasked, facts, None)
}

/// Events in random order.
#[derive(Clone, Debug)]
enum Op {
    Pass(u16),
    Block(bool),
    Lossy(bool),
    Device(usize, bool),
    Connect(u8),
    Disconnect(usize),
    Garble(usize, Vec<u8>),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => (0u16..5000).prop_map(Op::Pass),
        1 => any::<bool>().prop_map(Op::Block),
        1 => any::<bool>().prop_map(Op::Lossy),
        1 => (0usize..2, any::<bool>()).prop_map(|(end, up)| Op::Device(end, up)),
        1 => (1u8..3).prop_map(Op::Connect),
        1 => (0usize..2).prop_map(Op::Disconnect),
        1 => (0usize..2, proptest::collection::vec(any::<u8>(), 0..12))
            .prop_map(|(end, bytes)| Op::Garble(end, bytes)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// Packets are unencrypted only if this host trusts the network, its device is up, and the peer
    /// has agreed. Once all is well again, both hosts use VXLAN.
    #[test]
    fn nothing_is_unencrypted_that_both_did_not_agree_on(ops in proptest::collection::vec(op(), 0..40)) {
        let mut pair = Pair::new([NET, NET]);
        for op in ops {
            match op {
                Op::Pass(millis) => pair.pass(Duration::from_millis(millis.into())),
                Op::Block(blocked) => pair.open = !blocked,
                Op::Lossy(lossy) => pair.lossy = lossy,
                Op::Device(end, up) => pair.device(end, if up { Ok(()) } else { Err(DeviceDown::NotUpYet) }),
                Op::Connect(generation) => pair.connect(generation.into()),
                Op::Disconnect(end) => pair.set(end, vec![]),
                Op::Garble(end, bytes) => {
                    let mut out = Vec::new();
                    let from = [B, A][end];
                    pair.ends[end].on_message(pair.now, from, &bytes, &mut out);
                }
            }
            for end in &pair.ends {
                for peer in end.peers.values() {
                    let carries = peer.choice(&end.devices, &end.esp_state).0 == Carrier::Vxlan;
                    let agreed = end.devices.v4.is_ok() && peer.ends.is_ok() && peer.offered == peer.ends.clone().ok();
                    prop_assert!(!carries || agreed);
                }
            }
        }
        pair.open = true;
        pair.lossy = false;
        pair.device(0, Ok(()));
        pair.device(1, Ok(()));
        // Both hosts have lost their sessions and established new ones.
        pair.set(0, vec![]);
        pair.set(1, vec![]);
        pair.connect(3);
        pair.pass(Duration::from_secs(61));
        prop_assert_eq!(pair.carriers(), BOTH_PLAIN);
    }

    #[test]
    fn the_choice_is_plain_only_if_nothing_speaks_against_it(
        device in any::<bool>(), own in any::<bool>(), offered in 0u8..3, reaches in proptest::option::of(any::<bool>()),
    ) {
        let here = Ends { mine: [192, 0, 2, 1].into(), theirs: [192, 0, 2, 2].into(), seal: Seal::Plain };
        let other = Ends { mine: [192, 0, 2, 9].into(), ..here };
        let mut devices = Devices { v6: Ok(()), ..Devices::default() };
        if device { devices.v4 = Ok(()) }
        let ends = if own { Ok(here) } else { Err(Why::NoPath) };
        let offered = [None, Some(here), Some(other)][usize::from(offered)];
        let (carrier, why) = choose(&devices, &ends, offered, false, Ok(()), reaches);
        let plain = device && own && offered == Some(here) && reaches == Some(true);
        prop_assert_eq!(carrier == Carrier::Vxlan, plain);
        prop_assert_eq!(why == Why::BothTrust, plain);
    }
}
