//! Many connections from a client without credentials.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::{Result, say};

/// Pause between two bytes of a slow connection.
const PACE: Duration = Duration::from_millis(200);

/// Opens `count` connections that are idle, send junk, or send slowly. Prints `N connected`, and
/// `N closed` once the server has closed them.
pub(super) fn strangers(to: SocketAddr, count: usize, manner: &str) -> Result<()> {
    let mut open = Vec::new();
    for _ in 0..count {
        let mut stream = match TcpStream::connect(to) {
            Ok(stream) => stream,
            // The server may close a connection before the client sees that it was accepted.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => continue,
            Err(error) => return Err(error.into()),
        };
        stream.set_nonblocking(true)?;
        if manner == "junk" {
            // It may be closed already, since many are open.
            let _ = stream.write_all(&[0x5a; 700]);
        }
        open.push(stream);
    }
    say(&format!("{count} connected"));
    let mut bytes = [0x04, 0x4c, 1, 1, 0, 0].iter().cycle();
    while !open.is_empty() {
        let byte = *bytes.next().unwrap_or(&0);
        if manner == "slow" {
            open.iter_mut()
                .for_each(|stream| drop(stream.write(&[byte])));
        }
        open.retain_mut(is_open);
        std::thread::sleep(PACE);
    }
    say(&format!("{count} closed"));
    Ok(())
}

fn is_open(stream: &mut TcpStream) -> bool {
    match stream.read(&mut [0; 64]) {
        Ok(length) => length > 0,
        Err(error) => error.kind() == ErrorKind::WouldBlock,
    }
}
