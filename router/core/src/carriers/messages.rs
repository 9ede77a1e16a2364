//! Messages between two hosts about carriers, inside their session.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

use super::Ends;
use weft_model::carrier::Seal;
#[cfg(feature = "fuzz")]
use weft_model::wire;

/// An offer to accept VXLAN packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Opening<A> {
    pub(super) yours: A,
    pub(super) mine: A,
    pub(super) spi: Option<u32>,
    /// The sender knows the recipient's offer.
    pub(super) confirmed: bool,
    /// SPI in the recipient's offer.
    pub(super) knows: Option<u32>,
}

impl<A> Opening<A> {
    /// The same offer with addresses of another type.
    pub(super) fn between<B>(self, yours: B, mine: B) -> Opening<B> {
        Opening {
            yours,
            mine,
            spi: self.spi,
            confirmed: self.confirmed,
            knows: self.knows,
        }
    }
}

impl<A: Copy + Into<IpAddr>> Opening<A> {
    pub(super) fn any(self) -> Opening<IpAddr> {
        self.between(self.yours.into(), self.mine.into())
    }
}

impl Opening<IpAddr> {
    /// The two addresses, from the recipient's point of view.
    pub(super) fn ends(&self) -> Ends {
        Ends {
            mine: self.yours,
            theirs: self.mine,
            seal: self.spi.map_or(Seal::Plain, |_| Seal::Esp),
        }
    }
}

/// A message about carriers. Versions that don't know a message ignore it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The sender accepts VXLAN packets between these IPv4 addresses, unencrypted or with this SPI.
    Open(Opening<Ipv4Addr>),
    /// The sender accepts no VXLAN packets from the recipient.
    Shut,
    /// Asks whether this probe arrived over VXLAN.
    Sent(u64),
    /// This probe arrived.
    Came(u64),
    /// This probe did not arrive.
    Missed(u64),
    /// [`Message::Open`] for IPv6 addresses.
    Open6(Opening<Ipv6Addr>),
}

impl Message {
    pub(super) fn open(opening: Opening<IpAddr>) -> Self {
        match (opening.yours, opening.mine) {
            (IpAddr::V4(yours), IpAddr::V4(mine)) => Message::Open(opening.between(yours, mine)),
            (yours, mine) => Message::Open6(opening.between(v6(yours), v6(mine))),
        }
    }
}

/// Decodes a message and encodes it again.
#[cfg(feature = "fuzz")]
pub(crate) fn reencode(bytes: &[u8]) -> Option<Vec<u8>> {
    let message: Message = wire::decode(bytes).ok()?;
    Some(wire::encode(&message))
}

fn v6(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}
