//! DNS queries of a namespace's programs are redirected to weft's sockets there, but weft's own
//! queries are not.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use weft_kernel::{DnsRedirect, Queries, RedirectTarget, unredirected};
use weft_model::Proto;

use crate::lab::{eventually, on_a_host, sh, uninterrupted};

fn bound(at: &str) -> UdpSocket {
    let socket = UdpSocket::bind(at).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(10)))
        .unwrap();
    socket
}

fn hears(socket: &UdpSocket) -> (String, SocketAddr) {
    let mut buffer = [0; 64];
    let (length, from) = uninterrupted(|| socket.recv_from(&mut buffer)).unwrap();
    (
        String::from_utf8_lossy(&buffer[..length]).into_owned(),
        from,
    )
}

/// A program that queries a server, which need not exist, and only accepts replies from that
/// address.
struct Program(UdpSocket);

impl Program {
    fn asks(server: &str, question: &str) -> Self {
        let server: SocketAddr = server.parse().unwrap();
        let any = match server.ip() {
            IpAddr::V4(_) => "0.0.0.0:0",
            IpAddr::V6(_) => "[::]:0",
        };
        let socket = bound(any);
        socket.connect(server).unwrap();
        socket.send(question.as_bytes()).unwrap();
        Self(socket)
    }
}

#[test]
fn queries_are_redirected_and_their_original_server_is_known() {
    on_a_host(|lab| {
        lab.lan();
        let engine = bound("127.0.0.11:53");
        let (v4, v6) = (bound("127.0.0.1:0"), bound("[::1]:0"));
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = |proto, at: io::Result<SocketAddr>| RedirectTarget {
            proto,
            at: at.unwrap(),
        };
        let sockets = [
            socket(Proto::Udp, v4.local_addr()),
            socket(Proto::Udp, v6.local_addr()),
            socket(Proto::Tcp, tcp.local_addr()),
        ];
        let turn = DnsRedirect::install(&sockets, Queries::All).unwrap();
        // A container engine's server on loopback, and servers that don't exist.
        for (server, here, socket) in [
            ("127.0.0.11:53", &v4, sockets[0]),
            ("192.0.2.53:53", &v4, sockets[0]),
            ("[2001:db8::53]:53", &v6, sockets[1]),
        ] {
            let program = Program::asks(server, "who?");
            let (question, client) = hears(here);
            assert_eq!(question, "who?");
            assert_eq!(
                turn.original_server(socket, client).unwrap(),
                server.parse().unwrap()
            );
            here.send_to(b"weft", client).unwrap();
            assert_eq!(hears(&program.0).0, "weft", "as if from {server}");
        }
        let stream = TcpStream::connect("192.0.2.53:53").unwrap();
        let (_, client) = tcp.accept().unwrap();
        assert_eq!(client, stream.local_addr().unwrap());
        let requested = turn.original_server(sockets[2], client).unwrap();
        assert_eq!(requested, "192.0.2.53:53".parse().unwrap());

        let onward = unredirected::udp("127.0.0.11:53".parse().unwrap()).unwrap();
        onward.send(b"who else?").unwrap();
        let (question, weft) = hears(&engine);
        assert_eq!(question, "who else?");
        onward.set_nonblocking(false).unwrap();
        engine.send_to(b"me", weft).unwrap();
        assert_eq!(hears(&onward).0, "me");
        drop(onward);
        // While another test starts a command, the new process has duplicates of all sockets. So
        // they may close later.
        let mut program = None;
        eventually("the port is free", || {
            program = UdpSocket::bind(weft).ok();
            program.is_some()
        });
        // A program that gets the same port afterwards is another client.
        let program = program.unwrap();
        program.send_to(b"and me?", "127.0.0.11:53").unwrap();
        assert_eq!(hears(&v4).0, "and me?");

        // A link-local address is ambiguous without its link, so queries to it are not redirected.
        let own = sh("ip -o -6 addr show dev up0 scope link | grep -o 'fe80[^/]*'");
        let link = sh("ip -o link show dev up0 | cut -d: -f1");
        let near = format!("[{}%{}]:53", own.trim(), link.trim());
        let router = bound(&near);
        let _program = Program::asks(&near, "and you?");
        assert_eq!(hears(&router).0, "and you?");

        // The rules exist while another process has a duplicate of the socket.
        let heir = DnsRedirect::adopt(turn.socket().unwrap()).unwrap();
        turn.remove();
        assert!(turn.socket().is_err());
        let _program = Program::asks("127.0.0.11:53", "still you?");
        let (question, client) = hears(&v4);
        assert_eq!(question, "still you?");
        let requested = heir.original_server(sockets[0], client).unwrap();
        assert_eq!(requested, "127.0.0.11:53".parse().unwrap());
        // After the last one is closed, queries are no longer redirected.
        drop(heir);
        eventually("the rules are gone", || {
            !sh("nft list tables").contains("weft_names")
        });
        let _program = Program::asks("127.0.0.11:53", "and now?");
        assert_eq!(hears(&engine).0, "and now?");
    });
}

fn query(name: &str) -> Vec<u8> {
    let mut query = vec![0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        query.push(u8::try_from(label.len()).unwrap());
        query.extend(label.bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    query
}

#[test]
fn each_query_of_one_socket_goes_where_its_name_belongs() {
    on_a_host(|_| {
        let (server, weft) = (bound("127.0.0.11:53"), bound("127.0.0.1:0"));
        let sockets = [RedirectTarget {
            proto: Proto::Udp,
            at: weft.local_addr().unwrap(),
        }];
        let redirect = DnsRedirect::install(&sockets, Queries::Only("weft.internal")).unwrap();
        let program = bound("0.0.0.0:0");
        program.connect("127.0.0.11:53").unwrap();
        let arrives = |name: &str, at: &UdpSocket| {
            let (query, mut buffer) = (query(name), [0; 512]);
            program.send(&query).unwrap();
            let (length, client) = uninterrupted(|| at.recv_from(&mut buffer)).expect(name);
            assert_eq!(buffer[..length], query, "{name}");
            at.send_to(b"answer", client).unwrap();
            assert_eq!(hears(&program).0, "answer", "{name}");
        };

        // Names of all lengths up to the maximum of 253 characters.
        for length in 1..=239 {
            let letter = |at| {
                if at % 50 == 49 && at + 1 < length {
                    '.'
                } else {
                    'a'
                }
            };
            let labels: String = (0..length).map(letter).collect();
            arrives(&format!("{labels}.weft.internal"), &weft);
            let other = if length < 235 { &server } else { &weft };
            arrives(&format!("{labels}.cluster.local"), other);
        }
        arrives("weft.internal", &weft);
        arrives("Db.wEFt.InTeRnAl", &weft);
        arrives("db.weft.internal.svc.cluster.local", &server);
        arrives("db.myweft.internal", &server);
        arrives("example.com", &server);

        let heir = DnsRedirect::adopt(redirect.socket().unwrap()).unwrap();
        heir.replace(&sockets, Queries::Except("cluster.local"))
            .unwrap();
        arrives("example.com", &weft);
        arrives("db.weft.internal", &weft);
        arrives("cluster.local.example.com", &weft);
        arrives("db.svc.Cluster.Local", &server);

        heir.replace(&sockets, Queries::All).unwrap();
        arrives("db.svc.cluster.local", &weft);
    });
}
