//! Blocking lookups at one name server, from the calling thread's network namespace. Each query
//! has a runtime of its own, so async code must call them through `spawn_blocking`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use hickory_proto::op::{Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use serde::Serialize;
use tokio::net::TcpStream;
use tokio::time::timeout;
use weft_dns::client::{self, ExchangeError, UdpClient};

const TIMEOUT: Duration = Duration::from_secs(2);
const TRIES: u32 = 2;

#[derive(Debug, thiserror::Error)]
#[error("no reply from the name server at {0}")]
pub struct NoReply(SocketAddr);

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Found {
    /// The queried name.
    pub name: String,
    pub addresses: Vec<IpAddr>,
    pub names: Vec<String>,
}

pub struct Addresses {
    pub addresses: Vec<IpAddr>,
    /// Shortest TTL of all records, including aliases.
    pub ttl: Duration,
}

/// Looks up the addresses of a name (IPv4 and IPv6), or the names of an address. Returns `None` if
/// the name doesn't exist.
pub fn ask(server: IpAddr, text: &str) -> anyhow::Result<Option<Found>> {
    let server = SocketAddr::new(server, 53);
    if let Ok(ip) = text.parse::<IpAddr>() {
        let name = Name::from(ip);
        let reply = Server {
            at: server,
            timeout: TIMEOUT,
        }
        .query(&name, RecordType::PTR)?;
        let names = names_in(&reply);
        return Ok((!names.is_empty()).then(|| Found {
            name: text_of(&name),
            addresses: Vec::new(),
            names,
        }));
    }

    let name = full_name(text)?;
    Ok(addresses(server, TIMEOUT, &name)?.map(|found| Found {
        name,
        addresses: found.addresses,
        names: Vec::new(),
    }))
}

/// Returns the addresses of a full name, those of IPv4 first, or `None` if the name doesn't exist.
pub fn addresses(
    at: SocketAddr,
    timeout: Duration,
    name: &str,
) -> anyhow::Result<Option<Addresses>> {
    let server = Server { at, timeout };
    let labels = name.split('.').map(str::as_bytes);
    let name =
        Name::from_labels(labels).with_context(|| format!("\"{name}\" is not a valid DNS name"))?;

    let v4 = server.query(&name, RecordType::A)?;
    if v4.metadata.response_code == ResponseCode::NXDomain {
        return Ok(None);
    }

    // Some resolvers never answer queries for IPv6.
    let v6 = match server.query(&name, RecordType::AAAA) {
        Ok(v6) => v6.answers,
        Err(error) if v4.answers.is_empty() => return Err(error),
        Err(_) => Vec::new(),
    };

    let records = v4.answers.iter().chain(&v6);
    let ttl = records.clone().map(|record| record.ttl).min().unwrap_or(0);
    Ok(Some(Addresses {
        ttl: Duration::from_secs(ttl.into()),
        addresses: records.filter_map(|record| record.data.ip_addr()).collect(),
    }))
}

/// Returns the hosts of a name's SRV records (RFC 2782).
pub(crate) fn service_hosts(
    at: SocketAddr,
    timeout: Duration,
    name: &str,
) -> anyhow::Result<Vec<String>> {
    let name = Name::from_labels(name.split('.').map(str::as_bytes))?;
    let reply = Server { at, timeout }.query(&name, RecordType::SRV)?;
    let hosts = reply
        .answers
        .iter()
        .filter_map(|record| match &record.data {
            RData::SRV(service) => Some(text_of(&service.target)),
            _ => None,
        });
    Ok(hosts.collect())
}

/// Completes a name of one label with weft.internal, the containers' search domain.
pub fn full_name(text: &str) -> anyhow::Result<String> {
    let name = text.trim_end_matches('.');
    let is_valid = !name.is_empty()
        && name.len() <= 253
        && name.split('.').all(|label| {
            (1..=63).contains(&label.len()) && label.bytes().all(|b| b.is_ascii_graphic())
        });
    ensure!(is_valid, "\"{text}\" is not a valid DNS name");

    if name.contains('.') {
        Ok(name.to_owned())
    } else {
        Ok(format!("{name}.weft.internal"))
    }
}

fn names_in(reply: &Message) -> Vec<String> {
    let names = reply
        .answers
        .iter()
        .filter_map(|record| match &record.data {
            RData::PTR(name) => Some(text_of(name)),
            _ => None,
        });
    names.collect()
}

/// Returns the name without its final dot. Unprintable bytes are escaped, because it is printed on
/// a terminal.
fn text_of(name: &Name) -> String {
    name.to_ascii().trim_end_matches('.').to_owned()
}

/// Address of a name server, and the timeout.
#[derive(Clone, Copy)]
struct Server {
    at: SocketAddr,
    timeout: Duration,
}

impl Server {
    fn query(self, name: &Name, kind: RecordType) -> anyhow::Result<Message> {
        let query = client::recursive_query(vec![Query::query(name.clone(), kind)]);
        let bytes = query.to_vec()?;

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(ExchangeError::Open)?;
        let mut reply = parse(&runtime.block_on(self.over_udp(&bytes))?, &query)?;
        if reply.metadata.truncation {
            reply = parse(&runtime.block_on(self.over_tcp(&bytes))?, &query)?;
        }

        let code = reply.metadata.response_code;
        ensure!(
            matches!(code, ResponseCode::NoError | ResponseCode::NXDomain),
            "the name server can't resolve {} (response code {})",
            text_of(name),
            u16::from(code)
        );
        Ok(reply)
    }

    async fn over_udp(self, query: &[u8]) -> anyhow::Result<Vec<u8>> {
        let mut client = UdpClient::connect(self.at).await?;
        for _ in 0..TRIES {
            match timeout(self.timeout, client.exchange(query)).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(ExchangeError::Receive(_))) | Err(_) => {}
                Ok(Err(error)) => return Err(error.into()),
            }
        }
        bail!(NoReply(self.at))
    }

    async fn over_tcp(self, query: &[u8]) -> anyhow::Result<Vec<u8>> {
        let stream = self
            .with_timeout(TcpStream::connect(self.at))
            .await
            .with_context(|| format!("can't reach the name server at {} over TCP", self.at))?;

        let exchange = client::exchange_over_tcp(stream, query);
        Ok(self.with_timeout(exchange).await?)
    }

    async fn with_timeout<T>(self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        timeout(self.timeout, step)
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "connection timed out"))?
    }
}

fn parse(reply: &[u8], query: &Message) -> anyhow::Result<Message> {
    Message::from_vec(reply)
        .ok()
        .filter(|reply| {
            reply.metadata.id == query.metadata.id
                && reply.metadata.message_type == MessageType::Response
        })
        .context("the name server's reply is malformed")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(id: u8, record: &[u8]) -> Option<Message> {
        let mut bytes = vec![0, id, 0x85, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
        bytes.extend(b"\x03web\x04weft\x08internal\x00\x00\x0c\x00\x01");
        bytes.extend(record);
        let mut query = Message::query();
        query.metadata.id = 1;
        parse(&bytes, &query).ok()
    }

    #[test]
    fn names_in_replies_are_safe_to_print() {
        let record = b"\xc0\x0c\x00\x0c\x00\x01\x00\x00\x00\x05\x00\x06\x03db\x1b\xc0\x10";
        assert_eq!(
            names_in(&parsed(1, record).unwrap()),
            ["db\\033.weft.internal"]
        );
    }

    #[test]
    fn malformed_replies_are_rejected() {
        let record = b"\xc0\x0c\x00\x01\x00\x01\x00\x00\x00\x05\x00\x04\x0a\x20\x00\x07";
        assert!(parsed(1, record).is_some());
        assert!(parsed(2, record).is_none(), "another id");
        assert!(parsed(1, &record[..15]).is_none(), "cut off");
        let looped = [b"\xc0\x23", &record[2..]].concat();
        assert!(parsed(1, &looped).is_none(), "a pointer to itself");
    }

    #[test]
    fn names_are_completed_and_addresses_reversed() {
        assert_eq!(full_name("web").unwrap(), "web.weft.internal");
        assert_eq!(full_name("debian.org.").unwrap(), "debian.org");
        for bad in ["", ".", "a..b", "a b", &"x".repeat(64)] {
            assert!(full_name(bad).is_err(), "{bad}");
        }
        let reversed = |ip: &str| text_of(&ip.parse::<IpAddr>().unwrap().into());
        assert_eq!(reversed("10.32.0.7"), "7.0.32.10.in-addr.arpa");
        let v6 = reversed("fd00::7");
        assert!(v6.starts_with("7.0.0.0.") && v6.ends_with("0.0.d.f.ip6.arpa"));
    }
}
