//! Control connection of a measurement: one JSON object per line. It is opened first, and the
//! measurement ends with it.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use weft_host::system::socket_timeout::is_timeout;

use super::load::Busy;
use super::traffic::{Lifetime, POLL};

/// Limit for the length of a line, in bytes.
const MAX_LINE: usize = 4096;

/// Order for the far end.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Order {
    /// Read from the next connection until it ends.
    Take { warm_ms: u64 },
    /// Write to the next connection for this time, with at most this many bytes per second.
    Pour {
        ms: u64,
        #[serde(rename = "most")]
        max: Option<u64>,
    },
    /// Send UDP packets with the same limits.
    Flood {
        ms: u64,
        #[serde(rename = "most")]
        max: Option<u64>,
    },
    /// Report the number of UDP packets since the last report.
    Count,
    /// Send over `udp` from now on, regardless of the carrier in use.
    ByUdp,
}

/// Result of an order, which sets the fields that apply.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    /// Throughput of a received stream.
    #[serde(rename = "octets_per_second")]
    pub(super) bytes_per_second: f64,
    /// Retransmitted segments.
    pub(crate) resent: u32,
    /// Received echo requests.
    pub(super) echoed: u64,
    /// Other received UDP packets.
    pub(crate) counted: u64,
    /// CPU load of the host.
    pub(super) busy: Busy,
}

pub(super) struct Line {
    stream: TcpStream,
    /// Data after the last complete line.
    rest: Vec<u8>,
}

impl Line {
    pub(super) fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_read_timeout(Some(POLL))?;
        stream.set_nodelay(true)?;
        let rest = Vec::new();
        Ok(Self { stream, rest })
    }

    /// Duplicates the connection for a thread that will do all further reading.
    pub(super) fn reader(&self) -> io::Result<Self> {
        Self::new(self.stream.try_clone()?)
    }

    pub(super) fn send<T: Serialize>(&mut self, message: &T) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.stream.write_all(&line)
    }

    pub(super) fn receive<T: DeserializeOwned>(&mut self, lifetime: &Lifetime) -> io::Result<T> {
        let mut buffer = [0; 512];
        loop {
            if let Some(end) = self.rest.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = self.rest.drain(..=end).collect();
                return Ok(serde_json::from_slice(&line)?);
            }
            if self.rest.len() > MAX_LINE {
                return Err(ErrorKind::InvalidData.into());
            }

            lifetime.check()?;
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.rest.extend(&buffer[..count]),
                Err(error) if is_timeout(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }
}
