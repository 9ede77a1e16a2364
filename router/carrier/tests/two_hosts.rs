//! The whole packet path with the real kernel: two carriers and a veth pair between them.

#![allow(clippy::unwrap_used)]

#[path = "pair/hosts.rs"]
mod pair;

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

use pair::{PORT, Pair, TIMEOUT, Under};
use socket2::{Domain, Protocol, Socket, Type};
use weft_carrier::{Carrier, CarrierConfig, CarrierError, CarrierEvent, Dropped};
use weft_model::underlay::{Offload, OffloadState, UnderlayAddr};
use weft_model::wire::{ECHO_REPLY, ECHO_REQUEST, FrameKind};

/// Sends `text` from A's overlay to B's and waits for it there.
fn pass(from: &UdpSocket, to: &UdpSocket, text: &[u8]) {
    from.send_to(text, to.local_addr().unwrap()).unwrap();
    assert!(receive(to) == text);
}

/// Receives the next datagram.
fn receive(socket: &UdpSocket) -> Vec<u8> {
    let mut buffer = vec![0; 65536];
    loop {
        match socket.recv(&mut buffer) {
            Ok(len) => return buffer[..len].to_vec(),
            Err(err) if err.kind() == ErrorKind::Interrupted => {}
            Err(err) => panic!("it did not arrive: {err}"),
        }
    }
}

fn sockets(pair: &Pair) -> (UdpSocket, UdpSocket) {
    (
        pair.a.netns.udp(&format!("{}:0", pair.a.overlay)),
        pair.b.netns.udp(&format!("{}:7000", pair.b.overlay)),
    )
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < end, "{what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn payload(len: usize) -> Vec<u8> {
    (0..len as u32)
        .map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8)
        .collect()
}

/// Sends `bytes` in both directions over one TCP connection.
fn exchange(pair: &Pair, to: SocketAddr, bytes: &[u8]) {
    let listener = pair.b.netns.run(|| TcpListener::bind(to)).unwrap();
    let to = listener.local_addr().unwrap();
    std::thread::scope(|scope| {
        let server = scope.spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            let mut got = Vec::new();
            stream.read_to_end(&mut got).unwrap();
            stream.write_all(&got).unwrap();
            got
        });
        let connect = || TcpStream::connect_timeout(&to, TIMEOUT);
        let mut stream = pair.a.netns.run(connect).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(bytes).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut back = Vec::new();
        stream.read_to_end(&mut back).unwrap();
        assert!(
            server.join().unwrap() == bytes,
            "damaged on the way to the server"
        );
        assert!(back == bytes, "damaged on the way back");
    });
}

#[test]
fn both_protocols_and_ip_versions_work_over_both_underlays() {
    for under in [Under::V4, Under::V6] {
        let mut pair = Pair::new(under);
        pair.connect();
        let (from, to) = sockets(&pair);
        // 9,000 bytes are sent as fragments of the route's MTU, 1 byte as a single packet.
        for len in [1, 500, 1352, 9000] {
            pass(&from, &to, &payload(len));
        }
        let v4 = SocketAddr::from((pair.b.overlay, 7001));
        let v6 = SocketAddr::from((pair.plan.v6(pair.b.overlay), 7001));
        exchange(&pair, v4, &payload(20_000_000));
        exchange(&pair, v6, &payload(20_000_000));
        for side in [&pair.a, &pair.b] {
            let counters = side.carrier().counters();
            let traffic = counters.peers[0].clone();
            assert!(traffic.tx_bytes > 40_000_000 && traffic.rx_bytes > 40_000_000);
            let unwanted: Vec<_> = counters
                .drops
                .iter()
                // B starts trials a moment before A has the session.
                .filter(|(reason, _)| {
                    let harmless = [Dropped::NotAPeer, Dropped::NotIp, Dropped::UnknownSession];
                    !harmless.contains(reason)
                })
                .collect();
            assert!(unwanted.is_empty(), "{unwanted:?}");
        }
    }
}

#[test]
fn datagrams_segmented_by_weft_arrive_one_by_one() {
    let mut pair = Pair::new(Under::V4);
    pair.connect();
    let (from, to) = sockets(&pair);
    throw(&from, &to);
}

/// Sends thirty datagrams and a shorter one with one call.
fn throw(from: &UdpSocket, to: &UdpSocket) {
    let state = quinn_udp::UdpSocketState::new(from.into()).unwrap();
    let contents = payload(30_500);
    let transmit = quinn_udp::Transmit {
        destination: to.local_addr().unwrap(),
        ecn: None,
        contents: &contents,
        segment_size: Some(1000),
        src_ip: None,
    };
    state.try_send(from.into(), &transmit).unwrap();
    // quinn-udp makes both sockets non-blocking.
    from.set_nonblocking(false).unwrap();
    for expected in contents.chunks(1000) {
        assert!(receive(to) == expected);
    }
}

/// Restarts A without these offloads. Its routes have disappeared with the TAP's last descriptor.
fn restart_without(pair: &mut Pair, without: &[Offload]) {
    pair.a.no_offload = without.to_vec();
    pair.a.start();
    pair.a.route_to(pair.b.overlay, &pair.plan, 1380);
    pair.connect();
}

#[test]
fn packets_arrive_with_every_combination_of_offloads() {
    let single = Offload::ALL.map(|offload| vec![offload]);
    let rungs = single.into_iter().chain([Offload::ALL.to_vec()]);
    let mut pair = Pair::new(Under::V4);
    for without in rungs {
        restart_without(&mut pair, &without);
        let counters = pair.a.carrier().counters();
        for (offload, state) in &counters.offloads {
            let needs =
                without.contains(&Offload::Csum) && matches!(offload, Offload::Tso | Offload::Uso);
            let expected = if without.contains(offload) || needs {
                OffloadState::SwitchedOff
            } else {
                OffloadState::On
            };
            assert_eq!(*state, expected, "{offload} without {without:?}");
        }
        let (from, to) = sockets(&pair);
        for len in [1, 100, 1352, 5000] {
            pass(&from, &to, &payload(len));
            to.send_to(&payload(len), from.local_addr().unwrap())
                .unwrap();
            assert!(receive(&from) == payload(len), "{without:?}");
        }
        let fresh = |side: &pair::Side| side.netns.udp(&format!("{}:0", side.overlay));
        throw(&fresh(&pair.a), &to);
        throw(&fresh(&pair.b), &from);
        for ip in [
            pair.b.overlay.into(),
            IpAddr::from(pair.plan.v6(pair.b.overlay)),
        ] {
            exchange(&pair, SocketAddr::new(ip, 0), &payload(3_000_000));
        }
        let drops = pair.a.carrier().counters().drops;
        // B has continued the trial of A's last session.
        let harmless = [Dropped::NotAPeer, Dropped::NotIp, Dropped::UnknownSession];
        let unwanted = |reason| !harmless.contains(&reason);
        assert!(
            !drops.iter().any(|(reason, _)| unwanted(*reason)),
            "{without:?}: {drops:?}"
        );
    }
}

/// Answers echo requests like B's core, until `done` returns true.
fn answer_until(pair: &Pair, done: impl Fn() -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !done() {
        assert!(Instant::now() < end, "timed out");
        let Ok(event) = pair.b.events.recv_timeout(Duration::from_millis(10)) else {
            continue;
        };
        let CarrierEvent::Frame {
            from,
            kind,
            mut body,
            ..
        } = event
        else {
            continue;
        };
        if kind == FrameKind::Probe as u8 && body[0] == ECHO_REQUEST {
            body[0] = ECHO_REPLY;
            let mut datagram = Vec::new();
            let transport = pair.b.transport.as_ref().unwrap();
            transport
                .seal(FrameKind::Probe, &body[..9], &mut datagram)
                .unwrap();
            pair.b
                .carrier()
                .send(from.direct().unwrap(), &datagram)
                .unwrap();
        }
    }
}

#[test]
fn runs_are_switched_off_while_they_are_lost_and_on_again_later() {
    let mut pair = Pair::new(Under::V4);
    // Simulates a broken network card, which accepts a run and sends nothing.
    let swallow = "add table netdev broken { chain in { type filter hook ingress device \"cable\" \
        priority 0; \
                   meta length > 2000 drop; }; }";
    let nft = |pair: &Pair, rules: &str| {
        let output = pair.b.host.run(|| Command::new("nft").arg(rules).output());
        let output = output.expect("these tests need nftables");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "nft {rules}: {error}");
    };
    nft(&pair, swallow);
    pair.connect();
    // The trial starts when there is traffic.
    let (from, there) = sockets(&pair);
    let begin = || from.send_to(b"first", there.local_addr().unwrap()).unwrap();
    begin();
    let gso = |pair: &Pair| pair.a.carrier().counters().peers[0].gso;
    answer_until(&pair, || gso(&pair) == OffloadState::Failing);
    let to = SocketAddr::from((pair.b.overlay, 0));
    exchange(&pair, to, &payload(1_000_000));
    nft(&pair, "delete table netdev broken");
    pair.connect();
    begin();
    answer_until(&pair, || gso(&pair) == OffloadState::On);
    exchange(&pair, to, &payload(1_000_000));
}

#[test]
fn fragments_that_arrive_over_tcp_are_reassembled() {
    let mut pair = Pair::new(Under::V4);
    pair.b.tcp_port = Some(PORT);
    pair.b.start();
    pair.route();
    pair.connect();

    // In a cluster, a relay forwards such fragments from a narrow path.
    let path = UnderlayAddr::Tcp(pair.b.addr(Under::V4));
    let mut table = pair.table(&pair.a, &pair.b);
    table.peers[0].path = Some(path.into());
    table.peers[0].mtu = Some(1000);
    pair.a.set_table(table);

    // Only a datagram of the core establishes the connection.
    let mut greeting = Vec::new();
    let transport = pair.a.transport.as_ref().unwrap();
    transport
        .seal(FrameKind::Control, b"hello", &mut greeting)
        .unwrap();
    let carrier = pair.a.carrier();
    pair.a.host.run(|| carrier.send(path, &greeting)).unwrap();
    pair.b
        .event(|event| matches!(event, CarrierEvent::Frame { body, .. } if body == b"hello"));

    let (from, to) = sockets(&pair);
    pass(&from, &to, &payload(1200));
}

#[test]
fn the_first_packet_waits_for_the_session() {
    let mut pair = Pair::new(Under::V4);
    let (from, to) = sockets(&pair);
    pair.know();
    from.send_to(b"first", to.local_addr().unwrap()).unwrap();
    let wanted = CarrierEvent::Wanted(pair.a.number);
    pair.a.event(|event| *event == wanted);
    pair.connect();
    assert_eq!(receive(&to), b"first");
}

#[test]
fn packets_that_wait_too_long_are_counted() {
    let pair = Pair::new(Under::V4);
    let (from, to) = sockets(&pair);
    pair.know();
    for _ in 0..100 {
        from.send_to(b"nobody", to.local_addr().unwrap()).unwrap();
    }
    let counted = |reason| pair.a.carrier().counters().dropped(reason);
    until("the queue has a bound", || {
        counted(Dropped::QueueFull) == 36
    });
    until("nothing waits for ever", || {
        counted(Dropped::NoSession) == 64
    });
}

/// Captures all packets on the veth pair at B's end.
fn capture(pair: &Pair) -> Socket {
    // ETH_P_ALL in network byte order.
    let all = Protocol::from(i32::from(0x0003u16.to_be()));
    let socket = pair
        .b
        .host
        .run(|| Socket::new(Domain::PACKET, Type::RAW, Some(all)))
        .unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket
}

/// Returns the payload of the next captured UDP datagram for B's port.
fn captured_datagram(capture: &Socket) -> Vec<u8> {
    let mut frame = vec![0; 65536];
    loop {
        let len = (&*capture).read(&mut frame).expect("nothing captured");
        let frame = &frame[..len];
        // Trials use full-sized datagrams.
        let is_ours = (42..1000).contains(&len)
            && frame[12..14] == [8, 0]
            && frame[23] == 17
            && frame[36..38] == PORT.to_be_bytes();
        if is_ours {
            return frame[42..].to_vec();
        }
    }
}

#[test]
fn forged_and_replayed_datagrams_are_dropped_and_nothing_is_sent_in_clear() {
    let mut pair = Pair::new(Under::V4);
    pair.connect();
    let (from, to) = sockets(&pair);
    let capture = capture(&pair);
    let secret = b"the quick brown fox jumps over the lazy dog";
    pass(&from, &to, secret);
    let datagram = captured_datagram(&capture);
    assert_eq!(datagram[0], 4, "a data datagram");
    for part in [
        &secret[..8],
        &pair.a.overlay.octets(),
        &pair.b.overlay.octets(),
    ] {
        assert!(!datagram.windows(part.len()).any(|window| window == part));
    }
    let attacker = pair.a.host.udp("0.0.0.0:0");
    let victim = pair.b.addr(Under::V4);
    let forgeries = datagram.len();
    for place in 0..forgeries {
        let mut forged = datagram.clone();
        forged[place] ^= 0x40;
        attacker.send_to(&forged, victim).unwrap();
        attacker.send_to(&datagram, victim).unwrap();
        attacker.send_to(&datagram[..place], victim).unwrap();
    }
    let counters = || pair.b.carrier().counters();
    until("all replays are counted", || {
        counters().dropped(Dropped::Replayed) == forgeries as u64
    });
    until("all forgeries are counted", || {
        let seen: u64 = [
            Dropped::Forged,
            Dropped::UnknownSession,
            Dropped::UnknownDatagram,
        ]
        .map(|reason| counters().dropped(reason))
        .iter()
        .sum();
        // One of the truncated datagrams is empty and not counted.
        seen == 2 * forgeries as u64 - 1
    });
    assert_eq!(counters().peers[0].rx_packets, 1);
    to.set_read_timeout(Some(Duration::from_millis(50)))
        .unwrap();
    assert!(to.recv(&mut [0; 100]).is_err());
    to.set_read_timeout(Some(TIMEOUT)).unwrap();
    pass(&from, &to, b"and the session is none the worse");
}

#[test]
fn a_peer_can_only_send_from_its_own_addresses() {
    let mut pair = Pair::new(Under::V4);
    pair.connect();
    let foreign = ["10.34.0.1", "10.33.0.99"];
    let (_, to) = sockets(&pair);
    for (done, address) in foreign.iter().enumerate() {
        pair.a.netns.ip(&format!("addr add {address}/32 dev lo"));
        let from = pair.a.netns.udp(&format!("{address}:0"));
        from.send_to(b"spoofed", to.local_addr().unwrap()).unwrap();
        until("the spoofed packet is counted", || {
            pair.b.carrier().counters().dropped(Dropped::ForeignSource) == done as u64 + 1
        });
    }
    // A client of a published port keeps its address. The filter of weft's namespace restricts what
    // it reaches.
    pair.a.netns.ip("addr add 198.51.100.7/32 dev lo");
    let from = pair.a.netns.udp("198.51.100.7:0");
    pass(&from, &to, b"from outside");
}

#[test]
fn a_restarted_carrier_adopts_the_device() {
    let mut pair = Pair::new(Under::V4);
    pair.connect();
    let (from, to) = sockets(&pair);
    pass(&from, &to, b"before");
    let index = |pair: &Pair| {
        pair.a
            .netns
            .run(|| nix::net::if_::if_nametoindex("wu0"))
            .unwrap()
    };
    let before = index(&pair);
    pair.a.start();
    assert_eq!(index(&pair), before);
    // The kernel has removed the routes with the last descriptor.
    pair.a.route_to(pair.b.overlay, &pair.plan, 1380);
    pair.connect();
    pass(&from, &to, b"after");
    let link = pair.a.netns.ip("link show wu0");
    assert!(
        link.contains("mtu 9000") && link.contains("02:77:00:00:00:00"),
        "{link}"
    );
}

#[test]
fn the_core_gets_handshakes_frames_and_address_changes() {
    let mut pair = Pair::new(Under::V4);
    pair.connect();
    let hello: Vec<u8> = [1, 1, 0, 0].into_iter().chain([9; 200]).collect();
    pair.a
        .carrier()
        .send(pair.b.addr(Under::V4).into(), &hello)
        .unwrap();
    let from = pair.a.addr(Under::V4);
    let expected = CarrierEvent::Handshake {
        from: from.into(),
        bytes: hello,
    };
    pair.b.event(|event| *event == expected);
    // The session continues from another address of A's host.
    pair.a.host.ip("addr add 192.0.2.77/24 dev cable");
    pair.a
        .host
        .ip("route change 192.0.2.0/24 dev cable src 192.0.2.77");
    let carrier = pair.a.carrier();
    pair.a.host.run(|| carrier.update_routes());
    let (from, to) = sockets(&pair);
    pass(&from, &to, b"moved");
    let moved = pair
        .b
        .event(|event| matches!(event, CarrierEvent::Moved { .. }));
    let elsewhere: SocketAddr = format!("192.0.2.77:{PORT}").parse().unwrap();
    assert!(
        matches!(moved, CarrierEvent::Moved { local_index: 101, from } if from == elsewhere.into())
    );
}

#[test]
fn a_smaller_path_mtu_is_reported() {
    let mut pair = Pair::new(Under::V4);
    pair.connect();
    let (from, to) = sockets(&pair);
    let path = pair.b.addr(Under::V4);
    assert_eq!(pair.a.carrier().path_mtu(path), Some(1500));
    pair.a.host.ip("link set cable mtu 1300");
    assert_eq!(pair.a.carrier().path_mtu(path), Some(1300));
    from.send_to(&payload(1352), to.local_addr().unwrap())
        .unwrap();
    let number = pair.a.number;
    let too_big = CarrierEvent::TooBig {
        number,
        to: path.into(),
    };
    pair.a.event(|event| *event == too_big);
    pair.a.route_to(pair.b.overlay, &pair.plan, 1300 - 28 - 33);
    pass(&from, &to, &payload(1200));
    assert_eq!(pair.a.carrier().counters().dropped(Dropped::TooBig), 1);
}

#[test]
fn the_next_carrier_continues_with_the_unread_packets() {
    let mut pair = Pair::new(Under::V4);
    pair.connect();
    let (from, to) = sockets(&pair);
    pass(&from, &to, b"before");
    let neighbours = |pair: &Pair| pair.a.netns.ip("neigh show dev wu0 nud permanent");
    let before = neighbours(&pair);
    assert!(before.contains("PERMANENT"), "{before}");

    let given = pair.a.carrier().descriptors().unwrap();
    pair.a.carrier = None;
    from.send_to(b"meanwhile", to.local_addr().unwrap())
        .unwrap();
    pair.a.start_with(given);
    // The carrier reads nothing until it has a table.
    from.send_to(b"too early", to.local_addr().unwrap())
        .unwrap();
    pair.connect();
    assert_eq!(receive(&to), b"meanwhile");
    assert_eq!(receive(&to), b"too early");
    pass(&from, &to, b"after");
    // Next hops, routes and neighbours still exist, so the device never went down.
    assert_eq!(neighbours(&pair), before);
}

#[test]
fn a_queue_of_another_device_is_not_adopted() {
    let mut pair = Pair::new(Under::V4);
    let other = Pair::new(Under::V4);
    let foreign = other.a.carrier().descriptors().unwrap();
    pair.a.start_with(foreign);
    pair.a.route_to(pair.b.overlay, &pair.plan, 1380);
    pair.connect();
    let (from, to) = sockets(&pair);
    pass(&from, &to, b"through its own");
}

#[test]
fn a_device_in_use_is_not_shared() {
    let pair = Pair::new(Under::V4);
    let config = CarrierConfig::new(pair.a.netns.fd(), 0);
    let again = pair.a.host.run(|| Carrier::start(config, Box::new(drop)));
    let error = again.expect_err("two readers would each get fragment of the packets");
    assert!(matches!(error, CarrierError::Tap { .. }), "{error}");
}

#[test]
fn a_removed_device_is_reported() {
    let pair = Pair::new(Under::V4);
    pair.a.netns.ip("link del wu0");
    pair.a.event(|event| *event == CarrierEvent::TapLost);
}

#[test]
fn a_port_in_use_is_reported() {
    let pair = Pair::new(Under::V4);
    let netns = pair.a.netns.fd();
    let again = pair
        .a
        .host
        .run(|| Carrier::start(CarrierConfig::new(netns, PORT), Box::new(drop)));
    assert!(matches!(again, Err(CarrierError::PortTaken { port: PORT })));
}

#[test]
fn a_host_without_ipv6_uses_ipv4() {
    let (host, netns) = (pair::Netns::new(), pair::Netns::new());
    host.sysctl("ipv6/conf/all/disable_ipv6", "1");
    let config = CarrierConfig {
        bind_v6: "::1".parse().unwrap(),
        ..CarrierConfig::new(netns.fd(), PORT)
    };
    let carrier = host.run(|| Carrier::start(config, Box::new(drop))).unwrap();
    assert!(!carrier.has_v6());
    assert_eq!(carrier.port(), PORT);
    carrier.stop();
}

/// Measures one stream for three seconds per direction. Run it manually with
/// `--release -- --ignored --nocapture`.
#[test]
#[ignore = "a measurement"]
fn throughput() {
    let mut pair = Pair::new(Under::V4);
    pair.connect();
    for streams in [1, 4] {
        println!("{streams} streams: {:.2} Gbit/s", measure(&pair, streams));
    }
    println!("{:?}", pair.a.carrier().counters());
    println!("{:?}", pair.b.carrier().counters());
}

fn measure(pair: &Pair, streams: usize) -> f64 {
    let to = SocketAddr::from((pair.b.overlay, 7002));
    let listener = pair.b.netns.run(|| TcpListener::bind(to)).unwrap();
    let start = Instant::now();
    let bytes: usize = std::thread::scope(|scope| {
        for _ in 0..streams {
            let mut stream = pair.a.netns.run(|| TcpStream::connect(to)).unwrap();
            scope.spawn(move || {
                let block = vec![7; 1 << 20];
                while start.elapsed() < Duration::from_secs(3) {
                    stream.write_all(&block).unwrap();
                }
            });
        }
        let readers: Vec<_> = (0..streams)
            .map(|_| {
                let (mut stream, _) = listener.accept().unwrap();
                scope.spawn(move || {
                    let mut block = vec![0; 1 << 20];
                    let mut total = 0;
                    while let Ok(len @ 1..) = stream.read(&mut block) {
                        total += len;
                    }
                    total
                })
            })
            .collect();
        readers.into_iter().map(|r| r.join().unwrap()).sum()
    });
    bytes as f64 * 8.0 / start.elapsed().as_secs_f64() / 1e9
}
