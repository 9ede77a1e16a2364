//! Reads sets of the policy's rules ([`crate::filter`]).

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use weft_model::Proto;
use weft_model::layout::NFT_TABLE;
use weft_model::objects::Domain;
use weft_model::view::View;

use crate::error::{Doing, Result};
use crate::filter::outside::REQUESTED;
use crate::filter::{UNMATCHED, name_set};
use crate::linux::machine::host::Host;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::nfnetlink;
use crate::linux::netlink::raw::{ip_address, protocol};
use crate::linux::nftables::command::feed;
use crate::linux::tables::nft::{Where, read_sets};

/// Client, server and port of connections that no rule allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnmatchedFlow {
    pub from: IpAddr,
    pub to: IpAddr,
    pub proto: Proto,
    pub port: u16,
}

impl<'a> Where<'a> {
    /// Returns the namespaces that record unmatched flows. The host records only for its LANs.
    pub fn recording(view: &View, netns: &'a WeftNetns, host: &'a Host) -> Vec<Self> {
        let mut places = vec![Self::Netns(netns)];
        if view.own_externals().any(|endpoint| endpoint.is_lan()) {
            places.push(Self::Host(host));
        }
        places
    }

    /// Returns the unmatched flows of this host's clients, with the number of their first
    /// packets. The numbers restart when the table is replaced.
    pub fn unmatched(self) -> Result<Vec<(UnmatchedFlow, u64)>> {
        let counted = self.run(|| read_sets(&UNMATCHED, nfnetlink::counted))?;
        let counted = counted.doing(|| "read which connections no policy rule allows".into())?;
        Ok(counted
            .into_iter()
            .filter_map(|(key, counted)| Some((parse(&key)?, counted.packets)))
            .collect())
    }

    /// Removes flows that [`Self::unmatched`] has returned, to make room for others.
    pub fn forget_unmatched(self, flows: &[UnmatchedFlow]) -> Result<()> {
        // In a user namespace, nft can't enlarge its socket for a long transaction.
        for flows in flows.chunks(512) {
            let mut text = String::new();
            for flow in flows {
                let UnmatchedFlow {
                    from,
                    to,
                    proto,
                    port,
                } = flow;
                let set = UNMATCHED[usize::from(from.is_ipv6())];
                let element = format!("{from} . {to} . {proto} . {port}");
                text += &format!("delete element inet {NFT_TABLE} {set} {{ {element} }}\n");
            }
            self.run(|| feed(&text))??;
        }
        Ok(())
    }
}

impl WeftNetns {
    /// Returns the cluster addresses and TCP ports of recent connections to this host's outside
    /// targets.
    pub fn requested_ports(&self) -> Result<Vec<SocketAddr>> {
        let keys = self.run(|| read_sets(&REQUESTED, nfnetlink::keys))?;
        let keys = keys.doing(|| "read the ports of outside targets".into())?;
        Ok(keys.iter().filter_map(|key| socket_address(key)).collect())
    }

    /// Returns the addresses to which containers may connect by this name outside of the cluster.
    /// An earlier daemon left them.
    pub fn addresses_of(&self, name: &Domain) -> Result<BTreeSet<IpAddr>> {
        let sets = [4, 6].map(|version| format!("{}{version}", name_set(name)));
        let keys = self.run(|| read_sets(&sets, nfnetlink::keys))?;
        let keys = keys.doing(|| format!("read the addresses of {name}"))?;
        Ok(keys
            .into_iter()
            .filter_map(|key| ip_address(&key))
            .collect())
    }
}

/// Parses a key that consists of an address and a port, which is padded to four bytes.
pub(super) fn socket_address(key: &[u8]) -> Option<SocketAddr> {
    let (ip, [high, low, _, _]) = key.split_last_chunk()?;
    let port = u16::from_be_bytes([*high, *low]);
    Some(SocketAddr::new(ip_address(ip)?, port))
}

/// Parses the concatenated key. Each part is padded to a multiple of four bytes.
fn parse(key: &[u8]) -> Option<UnmatchedFlow> {
    let (ends, transport) = key.split_at_checked(key.len().checked_sub(8)?)?;
    let (from, to) = ends.split_at(ends.len() / 2);
    Some(UnmatchedFlow {
        from: ip_address(from)?,
        to: ip_address(to)?,
        proto: protocol(transport)?,
        port: u16::from_be_bytes([transport[4], transport[5]]),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_both_addresses_the_protocol_and_the_port() {
        let key = [10, 32, 0, 2, 10, 32, 0, 3, 6, 0, 0, 0, 0x15, 0x38, 0, 0];
        let expected = UnmatchedFlow {
            from: [10, 32, 0, 2].into(),
            to: [10, 32, 0, 3].into(),
            proto: Proto::Tcp,
            port: 5432,
        };
        assert_eq!(parse(&key), Some(expected));
        assert_eq!(parse(&key[..7]), None);
    }
}
