//! weft's DNS client: exchanges one query with one server. The caller decides about timeouts and
//! retries. Sockets are opened in the network namespace of the calling thread.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use hickory_proto::op::{Edns, Message, Query};
use tokio::net::{TcpStream, UdpSocket};

use crate::framing;
use crate::reply::MAX_UDP;

/// Smallest buffer for a datagram, in bytes. Some servers send more than the query allows.
const MIN_BUFFER: u16 = 4096;

/// The step of an exchange that failed.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error("can't open a socket")]
    Open(#[source] io::Error),
    #[error("can't reach the name server at {0}")]
    Unreachable(SocketAddr, #[source] io::Error),
    /// Usually an ICMP error in response to the query.
    #[error(transparent)]
    Receive(io::Error),
}

impl From<ExchangeError> for io::Error {
    fn from(error: ExchangeError) -> Self {
        match error {
            ExchangeError::Open(cause)
            | ExchangeError::Unreachable(_, cause)
            | ExchangeError::Receive(cause) => cause,
        }
    }
}

/// Builds a recursive query with a random id and weft's own EDNS record.
pub fn recursive_query(questions: Vec<Query>) -> Message {
    let mut edns = Edns::new();
    edns.set_max_payload(MAX_UDP);

    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.queries = questions;
    query.set_edns(edns);
    query
}

/// The socket of one query and its retries. It is not used again, so that a forger must guess the
/// port as well as the id (RFC 5452 §9.2).
pub struct UdpClient {
    /// Connected, so the kernel drops datagrams from other senders.
    socket: UdpSocket,
    server: SocketAddr,
    buffer: Vec<u8>,
}

impl UdpClient {
    pub async fn connect(server: SocketAddr) -> Result<Self, ExchangeError> {
        let any: IpAddr = match server {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0))
            .await
            .map_err(ExchangeError::Open)?;
        socket
            .connect(server)
            .await
            .map_err(|error| ExchangeError::Unreachable(server, error))?;

        Ok(Self::new(socket, server, MAX_UDP))
    }

    /// Uses a socket that is connected to `server`, for answers of up to `max_answer` bytes.
    pub(crate) fn new(socket: UdpSocket, server: SocketAddr, max_answer: u16) -> Self {
        Self {
            socket,
            server,
            buffer: vec![0; usize::from(max_answer.max(MIN_BUFFER))],
        }
    }

    /// Sends the query, and returns the first datagram with its id.
    pub async fn exchange(&mut self, query: &[u8]) -> Result<Vec<u8>, ExchangeError> {
        self.exchange_with(query, |answer| Some(answer.to_vec()))
            .await
    }

    /// Sends the query, and waits for a datagram with its id that `parse` accepts. Other datagrams
    /// are ignored: a forged one must not displace the real answer.
    ///
    /// Cancel safety: the next call repeats the query, and also accepts a late answer.
    pub(crate) async fn exchange_with<T>(
        &mut self,
        query: &[u8],
        parse: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<T, ExchangeError> {
        self.socket
            .send(query)
            .await
            .map_err(|error| ExchangeError::Unreachable(self.server, error))?;

        loop {
            let received = self.socket.recv(&mut self.buffer).await;
            let length = received.map_err(ExchangeError::Receive)?;
            let datagram = &self.buffer[..length];
            if datagram.get(..2) == query.get(..2)
                && let Some(answer) = parse(datagram)
            {
                return Ok(answer);
            }
        }
    }
}

/// Sends the query, and returns the server's first message.
pub async fn exchange_over_tcp(mut stream: TcpStream, query: &[u8]) -> io::Result<Vec<u8>> {
    framing::write(&mut stream, query).await?;
    let answer = framing::read(&mut stream, u16::MAX).await?;
    answer.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}
