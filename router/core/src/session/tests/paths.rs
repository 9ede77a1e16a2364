//! Choice of paths, and detection of silence.

use super::*;

#[test]
fn addresses_are_tried_in_turn() {
    let mut net = Net::new(2, 5);
    net.set_addresses(0, 1, vec![addr(100), addr(101), addr(1)]);
    net.say(0, 1, "x");
    net.run(secs(3));
    assert_eq!(net.nodes[1].messages(), [b"x"]);
    assert_eq!(net.nodes[0].info().unwrap().path, Some(addr(1).into()));
}

/// Two nodes, of which the first sends the other ten packets per second.
fn sending(net: &mut Net, time: Duration) {
    let end = net.now.plus(time);
    while net.now < end {
        net.packet(0);
        net.run(millis(100));
    }
}

#[test]
fn silence_under_traffic_is_reported_within_a_second_and_so_is_the_return() {
    // The silence may begin at any time between two checks, or two keepalives.
    for begin in (0..500).step_by(50) {
        let mut net = Net::pair(10);
        sending(&mut net, secs(2));
        net.run(millis(begin));
        net.nodes[0].events.clear();
        net.dead.push(addr(1));
        let cut = net.now;
        while net.nodes[0].count(is_silent) == 0 {
            net.run(millis(10));
            assert!(net.now.since(cut) < millis(900), "not reported: {begin}");
        }
        assert!(net.now.since(cut) > millis(500));
        // Paths change later than that.
        assert!(!net.nodes[0].info().unwrap().silent);
        net.run(millis(700));
        assert!(net.nodes[0].info().unwrap().silent);
        net.dead.clear();
        net.run(secs(1));
        assert_eq!(net.nodes[0].count(is_answering), 1);
        assert!(net.agree());
    }
}

#[test]
fn a_host_that_was_suspended_checks_its_peers_before_calling_them_silent() {
    let mut net = Net::pair(17);
    sending(&mut net, secs(2));
    net.now = net.now.plus(secs(2));
    sending(&mut net, secs(1));
    assert_eq!(net.nodes[0].count(is_silent), 0);
}

#[test]
fn ten_percent_loss_seldom_makes_a_peer_seem_silent() {
    let mut net = Net::pair(18);
    net.loss_percent = 10;
    sending(&mut net, secs(600));
    let silences = net.nodes[0].count(is_silent);
    assert!(silences <= 12, "{silences} in ten minutes");
}

#[test]
fn an_idle_session_needs_little_traffic_and_closes_after_ten_minutes() {
    let mut net = Net::pair(15);
    net.log.clear();
    net.run(secs(100));
    let spoken = net.log.len();
    assert!((6..=16).contains(&spoken), "{spoken} datagrams in 100 s");
    net.run(secs(600));
    assert!(net.nodes.iter().all(|n| n.info().is_none()));
    assert!(net.nodes.iter().all(|n| n.count(is_silent) == 0));
    assert!(net.nodes.iter().all(|n| n.sessions.deadline().is_none()));
}

/// Two nodes with a session, of which this one keeps sessions only on demand. The first is the
/// initiator.
fn on_demand(seed: u8, number: usize) -> Net {
    let mut net = Net::pair(seed);
    net.nodes[number].sessions.set_on_demand(true);
    net
}

/// Returns how many nodes have a session after this time.
fn sessions_after(net: &mut Net, seconds: u64) -> usize {
    net.run(secs(seconds));
    net.nodes.iter().filter_map(Node::info).count()
}

/// Passes a frame in each direction as the nodes' carriers do: only the counters show it.
fn carry(net: &Net, kind: FrameKind) {
    let [a, b] = [0, 1].map(|number| net.nodes[number].info().unwrap().transport);
    for (from, to) in [(&a, &b), (&b, &a)] {
        let mut datagram = Vec::new();
        from.seal(kind, b"inner", &mut datagram).unwrap();
        to.open(&mut datagram).unwrap();
    }
}

#[test]
fn only_the_initiator_ends_a_spare_session_and_tells_the_peer() {
    assert_eq!(sessions_after(&mut on_demand(17, 0), 35), 2);
    assert_eq!(sessions_after(&mut on_demand(17, 0), 45), 0);
    assert_eq!(sessions_after(&mut on_demand(17, 1), 100), 2);
}

#[test]
fn a_spare_session_with_a_silent_peer_ends_without_a_search() {
    let mut net = on_demand(20, 1);
    net.run(secs(10));
    net.dead.push(addr(0));
    net.log.clear();
    net.run(secs(25));
    assert!(net.nodes[1].info().is_none());
    let sent = net.log.iter().filter(|(from, _, _)| *from == addr(1));
    assert!(sent.count() <= 8);
}

#[test]
fn a_session_that_has_carried_packets_is_not_spare() {
    let mut net = on_demand(18, 0);
    carry(&net, FrameKind::Packet);
    assert_eq!(sessions_after(&mut net, 500), 2);
}

#[test]
fn a_session_lasts_while_the_carrier_relays_through_it() {
    let mut net = on_demand(19, 0);
    for _ in 0..30 {
        carry(&net, FrameKind::Relay);
        assert_eq!(sessions_after(&mut net, 25), 2);
    }
}

#[test]
fn the_path_follows_a_moved_peer_after_an_encrypted_echo() {
    let mut net = Net::pair(16);
    net.nodes[0].addr = addr(40);
    net.say(0, 1, "from elsewhere");
    net.run(secs(1));
    assert_eq!(net.nodes[1].info().unwrap().path, Some(addr(40).into()));
    net.say(1, 0, "found");
    net.run(secs(1));
    assert_eq!(net.nodes[0].messages(), [b"found"]);
}

#[test]
fn a_spoofed_source_never_changes_the_path() {
    let mut net = Net::pair(17);
    net.air.clear();
    for _ in 0..50 {
        net.log.clear();
        net.say(0, 1, "x");
        // An attacker intercepts it and sends it on from its own address, before the original
        // arrives.
        let (_, _, datagram) = net.log[0].clone();
        net.deliver(addr(88), addr(1), datagram);
        net.run(millis(500));
    }
    assert_eq!(net.nodes[1].info().unwrap().path, Some(addr(0).into()));
    assert_eq!(net.nodes[1].count(is_path), 1);
    assert_eq!(net.nodes[1].messages().len(), 51);
}

#[test]
fn the_round_trip_time_is_measured_per_path() {
    let net = Net::pair(18);
    let rtt = net.nodes[0].info().unwrap().rtt.unwrap();
    assert!((millis(10)..millis(17)).contains(&rtt), "{rtt:?}");
    assert!(net.nodes[1].info().unwrap().rtt.is_some());
}

/// Packets in both directions: the path MTU is measured only under traffic.
pub(super) fn busy(net: &mut Net, rounds: usize) {
    for _ in 0..rounds {
        net.packet(0);
        net.packet(1);
        net.run(millis(250));
    }
}

fn kernel_says(net: &mut Net, from: usize, to: UnderlayAddr, mtu: u16) {
    let mut out = Vec::new();
    net.nodes[from].sessions.limit_mtu(to, mtu, &mut out);
    net.collect(from, out);
}

#[test]
fn the_path_mtu_is_measured_under_traffic_and_reported() {
    let mut net = Net::pair(19);
    net.takes = 1400;
    assert_eq!(net.nodes[0].info().unwrap().mtu, None);
    kernel_says(&mut net, 0, addr(1), 1500);
    assert_eq!(net.nodes[0].info().unwrap().mtu, Some(1500 - 28 - 33));
    net.run(secs(20));
    assert_eq!(net.nodes[0].info().unwrap().mtu, Some(1500 - 28 - 33));
    busy(&mut net, 40);
    assert_eq!(net.nodes[0].info().unwrap().mtu, Some(1400 - 28 - 33));
    assert!(net.nodes[0].count(|event| matches!(event, SessionEvent::Mtu { .. })) >= 2);
    net.takes = 1320;
    busy(&mut net, 80);
    assert_eq!(net.nodes[0].info().unwrap().mtu, Some(1320 - 28 - 33));
    let largest = net.log.iter().map(|(_, _, datagram)| datagram.len()).max();
    assert_eq!(largest, Some(1500 - 28), "the measured size");
}
