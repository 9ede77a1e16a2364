//! Clients that use one source port for several servers in quick succession, as behind round-robin
//! DNS or a load balancer.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use socket2::SockRef;

use super::{Result, connect, say, udp_socket, would_block};

/// Number of concurrent clients.
const CLIENTS: usize = 16;
/// Longer than TCP's first three retransmissions of a SYN.
const WAIT: Duration = Duration::from_secs(10);
/// Time after which a datagram counts as lost.
const ANSWER: Duration = Duration::from_secs(5);
/// Ephemeral ports of Linux.
const PORTS: Range<usize> = 32_768..61_000;

/// Queries each server in turn from one port, then all of them from the next port, `count` times in
/// all. Prints the number of answers, the longest wait, and the first queries without an answer.
pub(super) fn reuse(proto: &str, from: IpAddr, count: usize, servers: &[&str]) -> Result<()> {
    let servers = servers.iter().map(|server| server.parse());
    let servers = servers.collect::<std::result::Result<Vec<SocketAddr>, _>>()?;
    let ask = match proto {
        "tcp" => ask_tcp,
        _ => ask_udp,
    };
    let (turns, began) = (AtomicUsize::new(0), Instant::now());
    let client = || {
        let (mut answered, mut slowest, mut failed) = (0, Duration::ZERO, Vec::new());
        loop {
            let turn = turns.fetch_add(1, Ordering::Relaxed);
            if turn * servers.len() >= count {
                return (answered, slowest, failed);
            }
            let port = PORTS.start + turn % PORTS.len();
            let port = SocketAddr::new(from, port as u16);
            for (n, server) in servers.iter().enumerate() {
                let begun = Instant::now();
                match ask_patiently(ask, port, *server, turn + n) {
                    Ok(()) => answered += 1,
                    Err(error) => failed.push(format!("{port} to {server}: {error}")),
                }
                slowest = slowest.max(begun.elapsed());
            }
        }
    };
    let all: Vec<_> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(client)).collect();
        clients
            .into_iter()
            .map(std::thread::ScopedJoinHandle::join)
            .collect()
    });
    let (mut answered, mut slowest, mut failed) = (0, Duration::ZERO, Vec::new());
    for one in all {
        let one = one.map_err(|_| "a client panicked")?;
        answered += one.0;
        slowest = slowest.max(one.1);
        failed.extend(one.2);
    }
    say(&format!(
        "answered {answered} failed {} slowest {} ms took {} ms",
        failed.len(),
        slowest.as_millis(),
        began.elapsed().as_millis()
    ));
    failed.iter().take(10).for_each(|one| say(one));
    Ok(())
}

/// The client's kernel refuses a port while it remembers the last connection to that server.
fn ask_patiently(
    ask: fn(SocketAddr, SocketAddr, usize) -> Result<()>,
    from: SocketAddr,
    to: SocketAddr,
    number: usize,
) -> Result<()> {
    let end = Instant::now() + WAIT;
    loop {
        let begun = ask(from, to, number);
        let error = begun.as_ref().err().and_then(|e| e.downcast_ref());
        let is_taken = error.is_some_and(|e: &std::io::Error| {
            [ErrorKind::AddrInUse, ErrorKind::AddrNotAvailable].contains(&e.kind())
        });
        if !is_taken || Instant::now() > end {
            return begun;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Covers all three endings: the server closes first, the client closes first, or the client
/// resets.
fn ask_tcp(from: SocketAddr, to: SocketAddr, ending: usize) -> Result<()> {
    let mut stream = connect(to, Some(from), WAIT)?;
    if ending.is_multiple_of(3) {
        write!(stream, "GET / HTTP/1.1\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        return is_answer(&answer);
    }
    writeln!(stream, "hello")?;
    let mut answer = String::new();
    BufReader::new(&stream).read_line(&mut answer)?;
    is_answer(&answer)?;
    match ending % 3 {
        1 => end(&mut stream),
        _ => Ok(SockRef::from(&stream).set_linger(Some(Duration::ZERO))?),
    }
}

fn end(stream: &mut TcpStream) -> Result<()> {
    stream.shutdown(Shutdown::Write)?;
    stream.read_to_end(&mut Vec::new())?;
    Ok(())
}

fn is_answer(answer: &str) -> Result<()> {
    match answer.is_empty() {
        true => Err("closed without an answer".into()),
        false => Ok(()),
    }
}

fn ask_udp(from: SocketAddr, to: SocketAddr, number: usize) -> Result<()> {
    let socket = udp_socket(to, Some(from))?;
    socket.connect(to)?;
    socket.set_read_timeout(Some(ANSWER))?;
    socket.send(number.to_string().as_bytes())?;
    let mut answer = [0; 256];
    match socket.recv(&mut answer) {
        Ok(length) => is_answer(&String::from_utf8_lossy(&answer[..length])),
        Err(error) if would_block(&error) => Err("no answer".into()),
        Err(error) => Err(error.into()),
    }
}
