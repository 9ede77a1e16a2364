//! Ports of services, on their virtual addresses and on the hosts.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use super::{ContainerPorts, Span};
use crate::Proto;

/// Most ports of a range that is forwarded to other port numbers: each port needs rules of its own.
pub(crate) const MAX_MOVED: u16 = 256;
/// Most ports that one container may publish. A range that keeps its numbers counts as one.
pub(super) const MAX_PER_CONTAINER: usize = 256;

/// A port or a port range of a service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServicePort {
    pub proto: Proto,
    /// (First) port on the virtual address.
    pub port: u16,
    /// (First) port on the backends.
    pub target: u16,
    /// Number of ports.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub count: u16,
    /// Where the hosts publish it.
    pub publish: Vec<Publish>,
}

fn one() -> u16 {
    1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "required by serde")]
fn is_one(count: &u16) -> bool {
    *count == 1
}

/// A published port: where every node listens.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Publish {
    /// Address of the host; `None` for all.
    pub addr: Option<IpAddr>,
    /// (First) port on the hosts.
    pub port: u16,
}

impl ServicePort {
    /// An unpublished port with the same number on the backends.
    pub fn new(proto: Proto, port: u16) -> Self {
        Self {
            proto,
            port,
            target: port,
            count: 1,
            publish: Vec::new(),
        }
    }

    /// Sets the (first) port on the backends.
    pub fn to(self, target: u16) -> Self {
        Self { target, ..self }
    }

    /// Makes it a range of `count` ports.
    pub fn times(self, count: u16) -> Self {
        Self { count, ..self }
    }

    /// Publishes it on this port of the hosts; on all their addresses if `addr` is `None`.
    pub fn published(mut self, addr: Option<IpAddr>, port: u16) -> Self {
        self.publish.push(Publish { addr, port });
        self
    }

    /// Part of the range with `count` ports from `first` on, as published by the whole range.
    fn part(&self, first: u16, count: u16) -> Self {
        let nth = first.saturating_sub(self.port);
        let publish = self.publish.iter().map(|at| Publish {
            addr: at.addr,
            port: at.port.saturating_add(nth),
        });
        Self {
            proto: self.proto,
            port: first,
            target: self.target.saturating_add(nth),
            count,
            publish: publish.collect(),
        }
    }

    /// Its ports on the virtual address.
    pub fn span(&self) -> Span {
        Span::new(self.proto, self.port, self.count)
    }

    /// Whether ports have the same numbers on all sides, so that one rule is enough for the whole
    /// range.
    pub(super) fn keeps_numbers(&self) -> bool {
        self.target == self.port && self.publish.iter().all(|at| at.port == self.port)
    }

    /// Whether the range would need a rule for each of too many ports.
    pub(super) fn needs_too_many_rules(&self) -> bool {
        self.count > MAX_MOVED && !self.keeps_numbers()
    }

    /// Ports forwarded by one rule: the whole range or each port.
    pub fn forwarded_ports(&self) -> impl Iterator<Item = ForwardedPorts> + '_ {
        self.steps().map(|(nth, count)| ForwardedPorts {
            proto: self.proto,
            port: self.port.saturating_add(nth),
            target: self.target.saturating_add(nth),
            count,
        })
    }

    /// Offset of each forwarded part in the range, and its number of ports.
    fn steps(&self) -> impl Iterator<Item = (u16, u16)> + use<> {
        let step = if self.keeps_numbers() {
            self.count.max(1)
        } else {
            1
        };
        (0..self.count)
            .step_by(usize::from(step))
            .map(move |nth| (nth, step))
    }

    /// Limits the range to valid port numbers, because other members may have written anything.
    pub(super) fn within_bounds(self) -> Self {
        let sides = [self.port, self.target].into_iter();
        let sides = sides.chain(self.publish.iter().map(|at| at.port));
        let room = sides.map(|first| u16::MAX - first).min().unwrap_or(0);
        let max = if self.keeps_numbers() {
            u16::MAX
        } else {
            MAX_MOVED
        };
        let count = self.count.clamp(1, max).min(room.saturating_add(1));
        Self { count, ..self }
    }
}

/// Ports of a virtual address that one rule forwards to the backends: a single port, or a range
/// with the same numbers on all sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardedPorts {
    pub proto: Proto,
    /// First port on the virtual address.
    pub port: u16,
    /// First port on the backends.
    pub target: u16,
    /// Number of ports.
    pub count: u16,
}

/// Ports where hosts listen for a service: a single port or a range. In the order of this type,
/// single ports come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Published {
    /// Number of ports.
    pub count: u16,
    pub proto: Proto,
    /// Address of the host; `None` for all.
    pub addr: Option<IpAddr>,
    /// First port on the host.
    pub port: u16,
}

impl Published {
    /// Whether a host can get traffic that is for both this and `addr`. `None` is all addresses.
    pub fn shares_address(&self, addr: Option<IpAddr>) -> bool {
        self.addr.is_none() || addr.is_none() || self.addr == addr
    }

    pub fn one(proto: Proto, addr: Option<IpAddr>, port: u16) -> Self {
        Self {
            count: 1,
            proto,
            addr,
            port,
        }
    }

    pub fn is_range(&self) -> bool {
        self.count > 1
    }

    pub fn span(&self) -> Span {
        Span::new(self.proto, self.port, self.count)
    }
}

/// Text such as `80/tcp` or `[2001:db8::1]:80/tcp`.
impl fmt::Display for Published {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", address_prefix(self.addr), self.span())
    }
}

/// Parses `[ADDR:]PORT[-LAST][/udp]`.
impl std::str::FromStr for Published {
    type Err = PortError;

    fn from_str(text: &str) -> Result<Self, PortError> {
        if let Some((addr, ports)) = text.rsplit_once(':')
            && let Ok(addr) = parse_addr(addr)
        {
            return Ok(parse_ports(ports)?.span().at(Some(addr)));
        }
        Ok(parse_ports(text)?.span().at(None))
    }
}

/// Returns the text before a port at this address.
pub(super) fn address_prefix(addr: Option<IpAddr>) -> String {
    match addr {
        Some(IpAddr::V6(ip)) => format!("[{ip}]:"),
        Some(IpAddr::V4(ip)) => format!("{ip}:"),
        None => String::new(),
    }
}

/// A single published port, as in messages between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPort {
    pub proto: Proto,
    /// Address of the host; `None` for all.
    pub addr: Option<IpAddr>,
    pub port: u16,
}

impl From<Published> for PublishedPort {
    fn from(place: Published) -> Self {
        Self {
            proto: place.proto,
            addr: place.addr,
            port: place.port,
        }
    }
}

/// A published port at one address of the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublishedAt {
    pub ip: IpAddr,
    pub proto: Proto,
    pub port: u16,
}

/// A port of a service at its virtual IPv4 address. The IPv6 address is derived from that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceKey {
    pub vip: Ipv4Addr,
    pub proto: Proto,
    pub port: u16,
}

/// Host ports where these are published, each with the ports that it is forwarded to.
pub(super) fn published(
    ports: &[ServicePort],
) -> impl Iterator<Item = (Published, ForwardedPorts)> + '_ {
    ports.iter().flat_map(|port| {
        port.publish.iter().flat_map(move |publish| {
            let places = port.steps().map(|(nth, count)| Published {
                count,
                proto: port.proto,
                addr: publish.addr,
                port: publish.port.saturating_add(nth),
            });
            places.zip(port.forwarded_ports())
        })
    })
}

/// Publishes a container's ports that are part of these. A range is split if only a part of it is
/// published. Returns false if `ports` doesn't contain all of them.
pub fn publish_at(ports: &mut Vec<ServicePort>, requested: ContainerPorts) -> bool {
    let wanted = Span::new(requested.proto, requested.target, requested.count);
    let mut found = 0;
    let mut next = Vec::new();
    for port in &*ports {
        let span = port.span();
        let Some(first) = wanted.meets(&span) else {
            next.push(port.clone());
            continue;
        };

        let last = wanted.last.min(span.last);
        if span.first < first {
            next.push(port.part(span.first, first - span.first));
        }
        let count = last - first + 1;
        let at = requested.port.saturating_add(first - wanted.first);
        next.push(port.part(first, count).published(requested.addr, at));
        if last < span.last {
            next.push(port.part(last + 1, span.last - last));
        }
        found += u32::from(count);
    }

    let has_all = found == u32::from(requested.count);
    if has_all {
        *ports = next;
    }
    has_all
}

/// Error for ports that a user wrote.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PortError {
    #[error("\"{text}\": {fault}")]
    Invalid { text: String, fault: PortFault },
    #[error("a container can publish at most {MAX_PER_CONTAINER} host ports, not {0}")]
    TooMany(usize),
}

/// Reason why the text of one port or range is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PortFault {
    #[error("\"{0}\" is not a port from 1 to 65535")]
    Number(String),
    #[error("\"{0}\" is neither tcp nor udp")]
    Protocol(String),
    #[error("\"{0}\" is not an IP address")]
    Address(String),
    #[error("{last} is less than {first}")]
    Reversed { first: u16, last: u16 },
    #[error("{ports} ports can't be forwarded to {targets} ports of the backends")]
    BackendCount { ports: u16, targets: u16 },
    #[error("{ports} host ports can't be forwarded to {targets} container ports")]
    ContainerCount { ports: u16, targets: u16 },
    #[error(
        "a range of more than {MAX_MOVED} ports must have the same numbers on both sides, such as \
         10000-20000:10000-20000"
    )]
    TooManyRules,
    #[error("use a single port, such as 80")]
    NotSingle,
    #[error("use [ADDR:]HOSTPORT:PORT[/udp], such as 8080:80")]
    NotAMapping,
    #[error("use a single port, such as 5432, 53/udp or 2377@hosts")]
    NotAHostPort,
}

impl PortFault {
    pub(in crate::objects) fn in_text(self, text: &str) -> PortError {
        PortError::Invalid {
            text: text.to_owned(),
            fault: self,
        }
    }
}

/// Parses `P[-LAST][:TARGET[-LAST]][/udp]`, the value of `weft service create --port`.
pub fn parse_ports(text: &str) -> Result<ServicePort, PortError> {
    parse_service_port(text).map_err(|fault| fault.in_text(text))
}

/// Like [`parse_ports`], for a single port.
pub(in crate::objects) fn parse_port(text: &str) -> Result<ServicePort, PortError> {
    let port = parse_ports(text)?;
    if port.count != 1 {
        return Err(PortFault::NotSingle.in_text(text));
    }
    Ok(port)
}

fn parse_service_port(text: &str) -> Result<ServicePort, PortFault> {
    let (numbers, proto) = split_proto(text)?;
    let (port, target) = numbers.split_once(':').unwrap_or((numbers, numbers));
    let (port, ports) = parse_span(port)?;
    let (target, targets) = parse_span(target)?;
    if ports != targets {
        return Err(PortFault::BackendCount { ports, targets });
    }

    let port = ServicePort::new(proto, port).to(target).times(ports);
    if port.needs_too_many_rules() {
        return Err(PortFault::TooManyRules);
    }
    Ok(port)
}

/// Parses `8000` or `8000-8010` to the first port and the number of ports.
pub(super) fn parse_span(text: &str) -> Result<(u16, u16), PortFault> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = parse_number(first)?;
    let last = parse_number(last)?;
    match last.checked_sub(first) {
        Some(more) => Ok((first, more.saturating_add(1))),
        None => Err(PortFault::Reversed { first, last }),
    }
}

pub(super) fn parse_addr(text: &str) -> Result<IpAddr, PortFault> {
    let bare = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .unwrap_or(text);
    bare.parse()
        .map_err(|_| PortFault::Address(text.to_owned()))
}

pub(super) fn split_proto(text: &str) -> Result<(&str, Proto), PortFault> {
    let Some((rest, proto)) = text.split_once('/') else {
        return Ok((text, Proto::Tcp));
    };
    match proto.to_ascii_lowercase().as_str() {
        "tcp" => Ok((rest, Proto::Tcp)),
        "udp" => Ok((rest, Proto::Udp)),
        _ => Err(PortFault::Protocol(proto.to_owned())),
    }
}

fn parse_number(text: &str) -> Result<u16, PortFault> {
    match text.parse::<u16>() {
        Ok(0) | Err(_) => Err(PortFault::Number(text.to_owned())),
        Ok(number) => Ok(number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_ports_are_parsed() {
        assert_eq!(parse_port("80"), Ok(ServicePort::new(Proto::Tcp, 80)));
        let port = ServicePort::new(Proto::Udp, 80).to(8000);
        assert_eq!(parse_port("80:8000/udp"), Ok(port));
        for bad in ["", "0", "70000", "80/sctp", "a:b", "80:", "80-81"] {
            assert!(parse_port(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_range_with_unchanged_numbers_needs_one_rule() {
        let rtp = parse_ports("10000-20000/udp").unwrap();
        assert_eq!(rtp.span().to_string(), "10000-20000/udp");
        assert_eq!(rtp.forwarded_ports().count(), 1);
        let even = rtp.clone().published(None, 10_000);
        let places: Vec<_> = published(std::slice::from_ref(&even)).collect();
        assert_eq!((places.len(), places[0].0.count), (1, 10_001));
        let moved = parse_ports("80-82:8080-8082").unwrap();
        let targets: Vec<u16> = moved
            .forwarded_ports()
            .map(|forwarded| forwarded.target)
            .collect();
        assert_eq!(targets, [8080, 8081, 8082]);
        for bad in [
            "2-1",
            "1-3:1-2",
            "1-3:1",
            "1000-2000:3000-4000",
            "1-",
            "0-9",
        ] {
            assert!(parse_ports(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_part_of_a_range_can_be_published() {
        let mut ports = vec![parse_ports("10000-20000/udp").unwrap()];
        assert!(publish_at(
            &mut ports,
            "10100-10200:10100-10200/udp".parse().unwrap()
        ));
        let rows = ports
            .iter()
            .map(|p| (p.span().to_string(), p.publish.len()));
        let rows: Vec<(String, usize)> = rows.collect();
        let wanted = [
            ("10000-10099/udp", 0),
            ("10100-10200/udp", 1),
            ("10201-20000/udp", 0),
        ];
        assert_eq!(rows, wanted.map(|(span, places)| (span.to_owned(), places)));
        let before = ports.clone();
        for beyond in ["1:9999/udp", "1:10000", "19999-20001:19999-20001/udp"] {
            assert!(!publish_at(&mut ports, beyond.parse().unwrap()), "{beyond}");
        }
        assert_eq!(ports, before);
    }

    #[test]
    fn a_range_of_another_member_ends_at_the_last_valid_port() {
        let far = ServicePort::new(Proto::Udp, 65_000).times(u16::MAX);
        assert_eq!(far.within_bounds().span().last, 65_535);
        let moved = ServicePort::new(Proto::Udp, 1).to(2).times(u16::MAX);
        assert_eq!(moved.within_bounds().count, MAX_MOVED);
        let none = ServicePort::new(Proto::Udp, 1).times(0);
        assert_eq!(none.within_bounds().count, 1);
    }
}
