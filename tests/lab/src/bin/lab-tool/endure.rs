//! Clients that run during a disturbance, and report how they fared.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;

use super::busy::look_up;
use super::{Result, connect, say};

/// Longer than any disturbance, and than TCP's next retransmission after it.
const TIMEOUT: Duration = Duration::from_secs(150);
const MAX_PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// One connection with many requests.
    Busy,
    /// One connection, with one request at the start and one at the end.
    Idle,
    /// A connection for each request.
    New,
    /// Queries for the name `server`.
    Lookup,
}

struct Client<'a> {
    name: &'a str,
    kind: Kind,
    to: SocketAddr,
    stream: Option<TcpStream>,
}

/// Runs clients, each given as `KIND LABEL=ADDRESS`, until the file `stop` exists.
pub(super) fn endure(stop: &Path, clients: &[&str]) -> Result<()> {
    let clients: Vec<Client> = clients
        .iter()
        .map(|text| Client::start(text))
        .collect::<Result<_>>()?;

    std::thread::scope(|scope| {
        for client in clients {
            scope.spawn(|| client.run(stop));
        }
        say("ready");
    });
    Ok(())
}

impl<'a> Client<'a> {
    fn start(text: &'a str) -> Result<Self> {
        let (name, to) = text.split_once('=').ok_or("a client needs an address")?;
        let to = to.parse()?;
        let kind = match name.split(' ').next() {
            Some("busy") => Kind::Busy,
            Some("idle") => Kind::Idle,
            Some("new") => Kind::New,
            Some("lookup") => Kind::Lookup,
            _ => return Err(format!("unknown kind of client: {name}").into()),
        };
        let stream = match kind {
            Kind::Busy | Kind::Idle => Some(connect(to, None, TIMEOUT)?),
            Kind::New | Kind::Lookup => None,
        };

        let client = Self {
            name,
            kind,
            to,
            stream,
        };
        client
            .request()
            .map_err(|error| format!("{name}: {error}"))?;
        Ok(client)
    }

    fn run(self, stop: &Path) {
        let min_pause = Duration::from_millis(if self.kind == Kind::New { 500 } else { 100 });
        let mut pause = min_pause;
        let mut first_error = None;
        let mut slowest = Duration::ZERO;
        let mut is_last = false;
        while !is_last {
            std::thread::sleep(pause);
            is_last = stop.exists();
            if self.kind == Kind::Idle && !is_last {
                continue;
            }

            let start = Instant::now();
            if let Err(error) = self.request() {
                first_error.get_or_insert(error.to_string());
            }
            slowest = slowest.max(start.elapsed());
            // A fixed rate would saturate an emulated machine.
            pause = (start.elapsed() * 20).clamp(min_pause, MAX_PAUSE);
        }

        let result =
            json!({"name": self.name, "error": first_error, "slowest": slowest.as_secs_f64()});
        say(&result.to_string());
    }

    fn request(&self) -> Result<()> {
        match &self.stream {
            Some(stream) => exchange(stream),
            None if self.kind == Kind::New => exchange(&connect(self.to, None, TIMEOUT)?),
            // The C library makes two attempts too.
            None => look_up("server", self.to)
                .or_else(|_| look_up("server", self.to))
                .map(drop),
        }
    }
}

fn exchange(mut stream: &TcpStream) -> Result<()> {
    stream.write_all(b"hello\n")?;
    match BufReader::new(stream).read_line(&mut String::new())? {
        0 => Err("closed without an answer".into()),
        _ => Ok(()),
    }
}
