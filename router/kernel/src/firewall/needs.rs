//! The traffic that weft needs from the host's firewall, and the devices that carry it.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_model::objects::{HostPorts, Span};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Needs {
    /// Whether the host forwards for containers or published ports.
    pub(crate) forwards: bool,
    /// Whether rules can change packets. In a user namespace they can't.
    pub(crate) changes_packets: bool,
    pub(crate) published: Vec<Forwarded>,
    /// Whether kube-proxy forwards NodePorts to the cluster.
    pub(crate) has_node_ports: bool,
    /// The cluster's IPv4 and IPv6 range.
    pub(crate) ranges: [IpNet; 2],
    /// Subnets of the LANs that this host serves.
    pub(crate) lans: Vec<IpNet>,
    /// Ports of the host's programs that containers may reach.
    pub(crate) open: HostPorts,
    /// Ports to which this host sends its tunnels' packets.
    pub(crate) tunnels: HostPorts,
    pub(crate) name_server: Option<IpAddr>,
}

impl Needs {
    /// Whether the rules for incoming traffic must decide about some clients.
    pub(crate) fn judges(&self) -> bool {
        self.published
            .iter()
            .any(|port| port.input == Input::Judged)
    }
}

/// A published port or range in one IP version. A range has the same numbers on all sides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forwarded {
    pub published: Span,
    /// The host's address, unless the port is published at all addresses.
    pub address: Option<IpAddr>,
    /// Destination after the host's translation.
    pub vip: IpAddr,
    pub vip_port: u16,
    /// Port of the containers.
    pub target: u16,
    pub input: Input,
}

/// Whether the rules for incoming traffic decide about the clients of a published port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    Judged,
    /// The port has an exception.
    Excepted,
    Bypassed,
}

/// A device of the host that has a default route, or an address that is not link-local.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Device {
    pub(crate) name: String,
    pub(crate) index: u32,
    pub(crate) is_uplink: bool,
    pub(crate) is_loopback: bool,
    pub(crate) addresses: Vec<IpNet>,
}

impl Device {
    pub(super) fn ips(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.addresses.iter().map(IpNet::addr)
    }
}

/// Returns the uplinks, or one unknown device if there are none.
pub(super) fn uplinks(devices: &[Device]) -> Vec<Option<&Device>> {
    let found: Vec<_> = devices
        .iter()
        .filter(|device| device.is_uplink)
        .map(Some)
        .collect();
    if found.is_empty() { vec![None] } else { found }
}
