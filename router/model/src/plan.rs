//! Layout of a cluster's address range.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use crate::ClusterId;

/// Why a range is not valid for a cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RangeError {
    /// The size is not between /8 and /22.
    #[error("the range {0} must be between /8 and /22")]
    Size(Ipv4Net),
    /// The address has host bits.
    #[error("{0} has host bits set; did you mean {1}?")]
    HostBits(Ipv4Net, Ipv4Net),
    /// The range contains addresses that can't be routed, such as loopback or multicast.
    #[error("{0} can't be routed between hosts; use a private range such as 10.32.0.0/12")]
    NotUnicast(Ipv4Net),
}

/// Layout of the cluster's range: networks, virtual IPs, the name server's address, and the IPv6
/// address of each.
///
/// ```text
/// range        10.32.0.0/12   256 blocks of /20; a network's number is its first block
/// default      10.32.0.0/16   the first 1/16, network number 0
/// VIPs         10.47.0.0/16   the last 1/16, network number 240
/// IPv6         fdxx:xxxx:xxxx:NNNN:0:0:AABB:CCDD
///                             ULA /48 of the cluster, network number, IPv4 address
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressPlan {
    pub range: Ipv4Net,
    /// IPv6 prefix of 48 bits (RFC 4193), derived from the cluster id.
    pub ula: [u8; 6],
}

impl AddressPlan {
    /// Default range of a cluster.
    pub const DEFAULT_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 32, 0, 0), 12);

    pub fn new(range: Ipv4Net, cluster: &ClusterId) -> Result<Self, RangeError> {
        check_range(range)?;
        let mut ula = [0xfd, 0, 0, 0, 0, 0];
        ula[1..].copy_from_slice(&cluster.0[..5]);
        Ok(Self { range, ula })
    }

    /// The network `default`: the first sixteenth.
    pub fn default_network(&self) -> Ipv4Net {
        self.sixteenth(0)
    }

    /// Range of the virtual IPs: the last sixteenth.
    pub fn vips(&self) -> Ipv4Net {
        self.sixteenth(15)
    }

    /// Whether a service may have this address.
    pub fn is_vip(&self, ip: Ipv4Addr) -> bool {
        let vips = self.vips();
        vips.contains(&ip) && self.is_usable(ip, &vips)
    }

    /// Whether an endpoint or service may have this address of `net`.
    pub fn is_usable(&self, ip: Ipv4Addr, net: &Ipv4Net) -> bool {
        ![net.network(), net.broadcast(), self.dns4()].contains(&ip)
    }

    /// Address of the name server on every host. A container also sees it as the client when it
    /// reaches itself through a virtual IP.
    pub fn dns4(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.vips().network()) + 1)
    }

    /// Virtual IP for published ports of single containers: the last one, which no service or
    /// endpoint gets. Only the host itself may send packets to it.
    pub fn container_ports4(&self) -> Ipv4Addr {
        self.vips().broadcast()
    }

    /// The IPv6 address of [`Self::dns4`].
    pub fn dns6(&self) -> Ipv6Addr {
        self.v6(self.dns4())
    }

    /// The cluster's IPv6 prefix.
    pub fn range6(&self) -> Ipv6Net {
        let mut bytes = [0u8; 16];
        bytes[..6].copy_from_slice(&self.ula);
        Ipv6Net::new_assert(Ipv6Addr::from(bytes), 48)
    }

    /// Number of the network that contains `ip`: its block of 1/256, or 0 in `default`, and 240 for
    /// virtual IPs.
    pub fn network_number(&self, ip: Ipv4Addr) -> u16 {
        if self.default_network().contains(&ip) {
            return 0;
        }
        if self.vips().contains(&ip) {
            return 240;
        }

        let offset = u32::from(ip).wrapping_sub(u32::from(self.range.network()));
        let block = offset >> (32 - u32::from(self.range.prefix_len()) - 8);
        (block & 0xff) as u16
    }

    /// The IPv6 address for `ip`.
    pub fn v6(&self, ip: Ipv4Addr) -> Ipv6Addr {
        let mut bytes = [0u8; 16];
        bytes[..6].copy_from_slice(&self.ula);
        bytes[6..8].copy_from_slice(&self.network_number(ip).to_be_bytes());
        bytes[12..].copy_from_slice(&ip.octets());
        Ipv6Addr::from(bytes)
    }

    /// The IPv6 prefix for an IPv4 prefix inside one network.
    pub fn v6_net(&self, net: Ipv4Net) -> Ipv6Net {
        Ipv6Net::new_assert(self.v6(net.network()), 96 + net.prefix_len())
    }

    /// The IPv6 prefix with the addresses for all of `net`, which may span several networks.
    ///
    /// Networks start at multiples of 1/256 of the range, and their number is the index of the
    /// first such block. So `2^k` aligned blocks are the `2^k` network numbers with the same first
    /// bits, which is a prefix of `64 - k`. `default` and the virtual IPs take a sixteenth each
    /// with the number of their first block, which such a prefix also covers.
    pub fn v6_cover(&self, net: Ipv4Net) -> Ipv6Net {
        let block = self.range.prefix_len() + 8;
        let in_one_network = self.default_network().contains(&net)
            || self.vips().contains(&net)
            || net.prefix_len() >= block;
        if in_one_network {
            return self.v6_net(net);
        }

        let bits = block - net.prefix_len();
        let mut bytes = self.range6().network().octets();
        let number = self.network_number(net.network());
        bytes[6..8].copy_from_slice(&number.to_be_bytes());
        Ipv6Net::new_assert(bytes.into(), 64 - bits).trunc()
    }

    /// The IPv4 address that an IPv6 address belongs to; `None` if it is not one of this cluster's.
    pub fn v4_of(&self, ip: Ipv6Addr) -> Option<Ipv4Addr> {
        let [.., a, b, c, d] = ip.octets();
        let v4 = Ipv4Addr::new(a, b, c, d);
        (self.range.contains(&v4) && self.v6(v4) == ip).then_some(v4)
    }

    /// Permitted prefix lengths of networks, the largest network first: from a sixteenth to a 256th
    /// of the range.
    pub fn network_sizes(&self) -> std::ops::RangeInclusive<u8> {
        self.range.prefix_len() + 4..=self.range.prefix_len() + 8
    }

    /// Whether `net` may be a network besides `default`: it has a permitted size, and is between
    /// `default` and the virtual IPs.
    pub fn is_network(&self, net: &Ipv4Net) -> bool {
        let fixed = [self.default_network(), self.vips()];
        net.addr() == net.network()
            && self.range.contains(net)
            && self.network_sizes().contains(&net.prefix_len())
            && !fixed.iter().any(|fixed| fixed.contains(net))
    }

    /// The smallest block that a network can have, and that contains `subnet`.
    pub fn enclosing_block(&self, subnet: Ipv4Net) -> Ipv4Net {
        let prefix_len = subnet.prefix_len().min(*self.network_sizes().end());
        Ipv4Net::new_assert(subnet.addr(), prefix_len).trunc()
    }

    /// The blocks of this size that a network can have, and that overlap none of `taken`.
    pub fn free_blocks(&self, prefix_len: u8, taken: &[Ipv4Net]) -> impl Iterator<Item = Ipv4Net> {
        let blocks = self.range.subnets(prefix_len).into_iter().flatten();
        blocks.filter(move |block| {
            let overlaps = |other: &Ipv4Net| other.contains(block) || block.contains(other);
            self.is_network(block) && !taken.iter().any(overlaps)
        })
    }

    fn sixteenth(&self, index: u32) -> Ipv4Net {
        let prefix = self.range.prefix_len() + 4;
        let start = u32::from(self.range.network()) + (index << (32 - u32::from(prefix)));
        Ipv4Net::new_assert(Ipv4Addr::from(start), prefix)
    }
}

fn check_range(range: Ipv4Net) -> Result<(), RangeError> {
    if range.addr() != range.network() {
        return Err(RangeError::HostBits(range, range.trunc()));
    }
    if !(8..=22).contains(&range.prefix_len()) {
        return Err(RangeError::Size(range));
    }

    let ip = range.network();
    let unusable =
        ip.is_loopback() || ip.is_link_local() || ip.octets()[0] == 0 || ip.octets()[0] >= 224;
    if unusable {
        Err(RangeError::NotUnicast(range))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> AddressPlan {
        AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([7; 16])).unwrap()
    }

    #[test]
    fn the_default_range_has_the_documented_layout() {
        let plan = plan();
        assert_eq!(plan.default_network().to_string(), "10.32.0.0/16");
        assert_eq!(plan.vips().to_string(), "10.47.0.0/16");
        assert_eq!(plan.dns4().to_string(), "10.47.0.1");
    }

    #[test]
    fn derived_ipv6_addresses_lead_back_to_their_ipv4() {
        let plan = plan();
        for ip in ["10.32.0.1", "10.33.7.9", "10.47.0.1"] {
            let v4: Ipv4Addr = ip.parse().unwrap();
            assert_eq!(plan.v4_of(plan.v6(v4)), Some(v4));
            assert!(plan.range6().contains(&plan.v6(v4)));
        }
        assert_eq!(plan.v4_of("fe80::1".parse().unwrap()), None);
    }

    #[test]
    fn an_ipv4_prefix_and_its_ipv6_prefix_contain_the_same_addresses() {
        let plan = plan();
        let net: Ipv4Net = "10.32.4.0/22".parse().unwrap();
        assert!(
            plan.v6_net(net)
                .contains(&plan.v6("10.32.7.255".parse().unwrap()))
        );
        assert!(
            !plan
                .v6_net(net)
                .contains(&plan.v6("10.32.8.0".parse().unwrap()))
        );
    }

    #[test]
    fn networks_have_permitted_sizes_and_positions() {
        let plan = plan();
        for net in [
            "10.33.0.0/16",
            "10.33.0.0/20",
            "10.46.240.0/20",
            "10.40.128.0/17",
        ] {
            assert!(plan.is_network(&net.parse().unwrap()), "{net}");
        }
        for net in [
            "10.32.0.0/16",
            "10.32.16.0/20",
            "10.47.0.0/20",
            "10.33.0.0/21",
            "10.36.0.0/15",
            "10.48.0.0/20",
            "10.33.0.1/20",
        ] {
            assert!(!plan.is_network(&net.parse().unwrap()), "{net}");
        }
    }

    #[test]
    fn invalid_ranges_are_refused() {
        for range in [
            "10.32.0.1/12",
            "10.0.0.0/24",
            "127.0.0.0/8",
            "224.0.0.0/8",
            "169.254.0.0/16",
        ] {
            assert!(
                AddressPlan::new(range.parse().unwrap(), &ClusterId([0; 16])).is_err(),
                "{range}"
            );
        }
    }
}
