//! The gateways through which [copies of first packets](crate::filter::first_packet) return to their
//! devices.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

/// Addresses of the gateways, which never appear in a packet. They are reserved (RFC 1112 §4), and
/// for discarded traffic (RFC 6666).
const GATEWAYS4: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(254, 0, 0, 0), 8);
const GATEWAYS6: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0x100, 0, 0, 0, 0x77, 0, 0, 0), 96);

/// The gateway for the copies of one device's packets, by the device's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Gateway(pub(crate) u32);

impl Gateway {
    /// Returns `None` for an index that has no address.
    pub(crate) fn of(index: u32) -> Option<Self> {
        (index <= GATEWAYS4.hostmask().to_bits()).then_some(Self(index))
    }

    pub(crate) fn address(self, is_v6: bool) -> IpAddr {
        match is_v6 {
            false => Ipv4Addr::from_bits(GATEWAYS4.addr().to_bits() | self.0).into(),
            true => Ipv6Addr::from_bits(GATEWAYS6.addr().to_bits() | u128::from(self.0)).into(),
        }
    }

    /// Returns the network of all gateways.
    pub(crate) fn network(is_v6: bool) -> IpNet {
        match is_v6 {
            false => GATEWAYS4.into(),
            true => GATEWAYS6.into(),
        }
    }

    /// Its last four bytes are the index.
    pub(crate) fn mac(self) -> [u8; 6] {
        let [a, b, c, d] = self.0.to_be_bytes();
        [0x02, 0x79, a, b, c, d]
    }
}
