//! A container scans all ports of its host: only the name server and allowed programs answer.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use weft_lab::{Container, Lab};

const DNS: Ipv4Addr = Ipv4Addr::new(10, 47, 0, 1);
/// A query for the A record of `a.weft.internal`.
const QUERY: &[u8] = b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x01a\x04weft\x08internal\x00\x00\x01\x00\x01";

/// Runs `work` on a thread in the container's network namespace.
pub(crate) fn inside<T: Send>(container: &Container, work: impl FnOnce() -> T + Send) -> T {
    let netns = File::open(format!("/proc/{}/ns/net", container.pid())).unwrap();
    let enter = || setns(netns, CloneFlags::CLONE_NEWNET).unwrap();
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            enter();
            work()
        });
        thread.join().unwrap()
    })
}

/// TCP ports that accept connections. All others refuse them at once.
fn tcp(ip: IpAddr) -> Vec<u16> {
    let is_open = |port: &u16| {
        let connected = TcpStream::connect_timeout(&(ip, *port).into(), Duration::from_secs(10));
        match connected {
            Ok(_) => true,
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => false,
            Err(error) => panic!("{ip} port {port}: {error}"),
        }
    };
    (1..=u16::MAX).filter(is_open).collect()
}

/// UDP ports that answer a DNS query, apart from the name server's own.
fn udp(ip: IpAddr) -> BTreeSet<u16> {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(1)))
        .unwrap();
    let ask = |port: u16| {
        let sent = socket.send_to(QUERY, SocketAddr::from((ip, port)));
        assert!(sent.is_ok(), "{sent:?}");
    };
    let ports: Vec<u16> = (1..=u16::MAX).filter(|port| *port != 53).collect();
    let mut answered = BTreeSet::new();
    for some in ports.chunks(1000) {
        some.iter().copied().for_each(ask);
        // The name server answers after the other ports were asked. Its answer may be lost in such
        // a flood.
        ask(53);
        loop {
            match socket.recv_from(&mut [0; 1500]) {
                Ok((_, from)) if from.port() == 53 => break,
                Ok((_, from)) => drop(answered.insert(from.port())),
                Err(error) if error.kind() == ErrorKind::WouldBlock => ask(53),
                Err(error) => panic!("can't receive answers: {error}"),
            }
        }
    }
    answered
}

#[test]
fn only_dns_and_allowed_programs_answer_a_container() {
    let lab = Lab::new("scan");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&["--allow-host", "7777"]);
    let _programs = ["7777", "7778"].map(|port| {
        let name = format!("program-{port}");
        let mut program = host.spawn_tool(&name, &["serve", "--name", &name, "--port", port]);
        program.wait_for("ready", Duration::from_secs(10));
        program
    });
    let a = host.serve("a", &[]);
    let own = host.overlay_ip();
    lab.wait("the allowed program answers", 20, || {
        a.ask("tcp", &format!("{own}:7777")).is_ok()
    });
    assert_eq!(inside(&a, || tcp(DNS.into())), [53]);
    assert_eq!(inside(&a, || tcp(own.into())), [7777]);
    assert_eq!(inside(&a, || udp(DNS.into())), BTreeSet::new());
}
