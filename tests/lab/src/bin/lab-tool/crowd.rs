//! Idle connections, for tests that count connections.

use std::net::{SocketAddr, TcpListener, TcpStream};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::{Result, say};

fn allow_many_sockets() -> Result<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?)
}

/// Accepts connections and keeps them open.
pub(super) fn hold_open(port: u16) -> Result<()> {
    allow_many_sockets()?;
    let listener = TcpListener::bind(("0.0.0.0", port))?;
    say("ready");
    let mut open = Vec::new();
    loop {
        open.push(listener.accept()?);
    }
}

/// Opens this many connections and keeps them open.
pub(super) fn come(to: SocketAddr, count: usize) -> Result<()> {
    allow_many_sockets()?;
    let open = (0..count).map(|_| TcpStream::connect(to));
    let open = open.collect::<std::io::Result<Vec<_>>>()?;
    say(&format!("{} connected", open.len()));
    loop {
        std::thread::park();
    }
}
