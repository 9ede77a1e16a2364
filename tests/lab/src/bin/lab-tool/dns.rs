//! A small resolver (RFC 1035 §4.1: one question, A records only), and a client that looks up
//! names.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::time::{Duration, Instant};

use super::{Result, say};

/// Just below the C library's longest timeout (`RES_OPTIONS=timeout:30`), so that a slow answer is
/// not taken for a lost one.
const RETRIED_AFTER: Duration = Duration::from_secs(29);
/// Pause between two lookups.
const PAUSE: Duration = Duration::from_millis(2);
/// How long each of several answers is given, in seconds. They may be cached as long.
const TURN: u64 = 5;

/// Looks up these names in turn, endlessly.
pub(super) fn find(names: &[&str]) -> Result<()> {
    for (n, name) in names.iter().cycle().enumerate() {
        let begun = Instant::now();
        let found = (*name, 80).to_socket_addrs();
        let took = begun.elapsed();
        found.map_err(|error| format!("{name} after {n} lookups and {took:?}: {error}"))?;
        if took > RETRIED_AFTER {
            return Err(format!("{name} took {took:?} after {n} lookups").into());
        }
        if n % 100 == 0 {
            say(&format!("found {n}"));
        }
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

/// Looks up each name and connects to its port 80, in this many threads at once. Every thread takes
/// all names.
pub(super) fn visit(threads: usize, names: &[&str]) -> Result<()> {
    let connect = |name: &&&str| {
        let failure = TcpStream::connect((**name, 80)).err();
        failure
            .inspect(|error| say(&format!("{name}: {error}")))
            .is_some()
    };
    let failed: usize = std::thread::scope(|scope| {
        let all = (0..threads).map(|_| scope.spawn(|| names.iter().filter(connect).count()));
        Vec::from_iter(all)
            .into_iter()
            .map(|thread| thread.join().unwrap_or(names.len()))
            .sum()
    });
    say(&format!(
        "connected {} failed {failed}",
        threads * names.len() - failed
    ));
    Ok(())
}

/// The answers to all questions, which take turns.
#[derive(Clone)]
struct Answers {
    all: Vec<Ipv4Addr>,
    since: Instant,
}

impl Answers {
    /// The present answer, and how many seconds it may be cached.
    fn present(&self) -> (Ipv4Addr, u8) {
        match self.all.as_slice() {
            [only] => (*only, 30),
            all => {
                let turn = self.since.elapsed().as_secs() / TURN;
                (all[turn as usize % all.len()], TURN as u8)
            }
        }
    }
}

pub(super) fn serve(at: SocketAddr, answers: &[Ipv4Addr]) -> Result<()> {
    let answers = Answers {
        all: answers.to_vec(),
        since: Instant::now(),
    };
    let of_streams = answers.clone();
    let socket = UdpSocket::bind(at)?;
    let listener = TcpListener::bind(at)?;
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            if let Err(e) = converse(stream, &of_streams) {
                eprintln!("connection: {e}");
            }
        }
    });
    say("ready");
    let mut buffer = [0u8; 1500];
    loop {
        let (length, client) = socket.recv_from(&mut buffer)?;
        if let Some(answer) = answer(&buffer[..length], &answers) {
            socket.send_to(&answer, client)?;
        }
    }
}

fn converse(mut stream: TcpStream, answers: &Answers) -> Result<()> {
    let mut length = [0; 2];
    while stream.read_exact(&mut length).is_ok() {
        let mut query = vec![0; usize::from(u16::from_be_bytes(length))];
        stream.read_exact(&mut query)?;
        let answer = answer(&query, answers).ok_or("no query")?;
        let length = u16::try_from(answer.len())?.to_be_bytes();
        stream.write_all(&[&length, &answer[..]].concat())?;
    }
    Ok(())
}

fn answer(query: &[u8], answers: &Answers) -> Option<Vec<u8>> {
    let mut at = 12;
    let mut name = String::new();
    loop {
        let length = usize::from(*query.get(at)?);
        at += 1;
        if length == 0 {
            break;
        }
        name.push_str(&String::from_utf8_lossy(query.get(at..at + length)?));
        name.push('.');
        at += length;
    }
    let question = query.get(12..at + 4)?;
    let is_a = query.get(at..at + 2)? == [0, 1];
    say(&format!("asked {}", name.to_ascii_lowercase()));
    let missing = name.to_ascii_lowercase().starts_with("nx");
    let found = is_a && !missing;
    let code = if missing { 0x83 } else { 0x80 };
    let counts = [0, 1, 0, u8::from(found), 0, 0, 0, 0];
    let mut answer = [&query[..2], &[0x81, code], &counts, question].concat();
    if found {
        let (address, ttl) = answers.present();
        // The name `at-192-0-2-7.example.com` has that address.
        let written = name
            .strip_prefix("at-")
            .and_then(|name| name.split('.').next());
        let address = written
            .and_then(|ip| ip.replace('-', ".").parse().ok())
            .unwrap_or(address);
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, ttl, 0, 4]);
        answer.extend(address.octets());
    }
    Some(answer)
}
