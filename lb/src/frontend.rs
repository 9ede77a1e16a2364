//! The address and ports at which a service takes connections.

use std::net::Ipv4Addr;

use weft_model::Proto;
use weft_model::objects::Span;

/// A port of a VIP, or a range of ports that keep their numbers. Single ports are sorted before
/// ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Frontend {
    /// Number of ports in the range.
    pub count: u16,
    /// IPv4 address. The IPv6 address is derived from it.
    pub vip: Ipv4Addr,
    pub proto: Proto,
    /// The port, or the first one of the range.
    pub port: u16,
}

impl Frontend {
    /// Creates a frontend for a single port.
    pub fn one(vip: Ipv4Addr, proto: Proto, port: u16) -> Self {
        Self {
            count: 1,
            vip,
            proto,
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
