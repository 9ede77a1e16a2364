//! Client that looks up its server's name for every connection, like programs without a resolver
//! cache.

use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use super::{Result, connect, say};

/// Number of concurrent clients.
const CLIENTS: u32 = 8;
/// Lookups per connection.
const LOOKUPS: usize = 4;
/// Longer than a retransmitted first packet takes.
const WAIT: Duration = Duration::from_secs(4);

/// Runs this many rounds, at `rate` per second or as fast as possible. A round is four lookups of
/// `name`, each from a new socket, and a connection to its address. Prints how many failed.
pub(super) fn busy(name: &str, server: SocketAddr, rate: u32, rounds: u32) -> Result<()> {
    let pause = Duration::from_secs(1) * CLIENTS / rate;
    let (began, turns) = (Instant::now(), AtomicU32::new(0));
    let client = || {
        let (mut failed, mut next) = (Vec::new(), Instant::now());
        while turns.fetch_add(1, Ordering::Relaxed) < rounds {
            std::thread::sleep(next.saturating_duration_since(Instant::now()));
            next += pause;
            if let Err(error) = round(name, server) {
                failed.push(error.to_string());
            }
        }
        failed
    };
    let mut failed = Vec::new();
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(client)).collect();
        for client in clients {
            failed.extend(client.join().map_err(|_| "a client panicked")?);
        }
        Ok::<(), Box<dyn std::error::Error>>(())
    })?;
    let took = began.elapsed().as_millis();
    say(&format!(
        "rounds {rounds} failed {} took {took} ms",
        failed.len()
    ));
    failed.iter().take(10).for_each(|one| say(one));
    Ok(())
}

fn round(name: &str, server: SocketAddr) -> Result<()> {
    let mut address = look_up(name, server)?;
    for _ in 1..LOOKUPS {
        address = look_up(name, server)?;
    }
    let mut stream = connect(SocketAddr::new(address, 80), None, WAIT)?;
    writeln!(stream, "hello")?;
    let mut answer = String::new();
    BufReader::new(stream).read_line(&mut answer)?;
    match answer.is_empty() {
        true => Err("closed without an answer".into()),
        false => Ok(()),
    }
}

/// Looks up an IPv4 address with a single query (RFC 1035 §4.1), without retries.
pub(super) fn look_up(name: &str, server: SocketAddr) -> Result<IpAddr> {
    let mut query = vec![0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        query.push(u8::try_from(label.len())?);
        query.extend(label.as_bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    // Not shared: two sockets on one port would get each other's answers.
    let any: IpAddr = match server.is_ipv4() {
        true => Ipv4Addr::UNSPECIFIED.into(),
        false => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(WAIT))?;
    socket.send(&query)?;
    let mut answer = [0; 512];
    let length = socket
        .recv(&mut answer)
        .map_err(|error| format!("{server}: {error}"))?;
    // The address is at the end of the only record. Some servers add an EDNS record without being
    // asked.
    let address = answer[..length]
        .last_chunk::<4>()
        .filter(|_| answer[7] == 1);
    Ok(address.ok_or("not one address")?.to_owned().into())
}
