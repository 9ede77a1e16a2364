//! Where the listeners of published ports lead, and whom they serve.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::sockets::is_here;

/// Virtual IPs and ports behind one port, by the host's address; the key `None` stands for all
/// others. The value `None` closes the port at an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Targets(pub(super) BTreeMap<Option<IpAddr>, Option<SocketAddr>>);

impl Targets {
    pub(super) fn only(target: SocketAddr) -> Self {
        Self([(None, Some(target))].into())
    }

    pub(super) fn at(&self, addr: Option<IpAddr>) -> Option<SocketAddr> {
        *self.0.get(&addr).or_else(|| self.0.get(&None))?
    }
}

/// Whether a listener serves this client. The rules forward all but the host's own programs. Others
/// arrive only while these rules are missing, and would get the host's rights.
pub(super) fn is_own_program(client: IpAddr) -> bool {
    let client = client.to_canonical();
    let is_link_local = matches!(client, IpAddr::V6(ip) if ip.is_unicast_link_local());
    client.is_loopback() || (!is_link_local && is_here(client))
}
