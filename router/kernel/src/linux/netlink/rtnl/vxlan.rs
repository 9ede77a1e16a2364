//! VXLAN devices and their forwarding databases.

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::{AsRawFd, BorrowedFd};

use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkInfo, LinkMessage, VxlanDf,
};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::{ADD, Rtnl, SET};
use crate::linux::netlink::raw::ip_address;
use crate::state::Family;

/// Settings of a VXLAN device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Vxlan {
    /// VXLAN network identifier.
    pub(crate) vni: u32,
    /// Source and destination UDP port.
    pub(crate) port: u16,
    /// Whether the device learns MACs from received packets.
    pub(crate) learns: bool,
    /// Whether the device accepts IPv6 packets without a UDP checksum. IPv4 always allows them.
    pub(crate) accepts_zero_checksum: bool,
}

/// An entry of a VXLAN device's forwarding database: frames for `mac` are sent to the host with
/// address `to`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ForwardingEntry {
    pub(crate) device: u32,
    pub(crate) mac: [u8; 6],
    pub(crate) to: IpAddr,
}

impl Rtnl {
    /// Creates a VXLAN device in `namespace`, with its UDP socket in the namespace of this netlink
    /// socket. Name and MAC are set from the start. The device has no forwarding entries and learns
    /// none. `outer` is the IP version of the outer packets, which are never fragmented. The kernel
    /// does not report this version, but it refuses a second device of the same version and
    /// network.
    pub(crate) fn add_vxlan(
        &self,
        name: &str,
        mac: [u8; 6],
        mtu: u32,
        vxlan: Vxlan,
        outer: Family,
        namespace: BorrowedFd<'_>,
    ) -> io::Result<()> {
        let mut data = vec![
            InfoVxlan::Id(vxlan.vni),
            InfoVxlan::Port(vxlan.port),
            InfoVxlan::Learning(vxlan.learns),
            InfoVxlan::Df(VxlanDf::Set),
        ];
        if outer == Family::V6 {
            data.push(InfoVxlan::Local6(Ipv6Addr::UNSPECIFIED));
            data.push(InfoVxlan::UDPZeroCsumRX(vxlan.accepts_zero_checksum));
        }

        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::IfName(name.to_owned()),
            LinkAttribute::Address(mac.to_vec()),
            LinkAttribute::Mtu(mtu),
            LinkAttribute::NetNsFd(namespace.as_raw_fd()),
            LinkAttribute::LinkInfo(vec![
                LinkInfo::Kind(InfoKind::Vxlan),
                LinkInfo::Data(InfoData::Vxlan(data)),
            ]),
        ];
        self.change(RouteNetlinkMessage::NewLink(message), ADD)
    }

    /// Returns the forwarding entries of VXLAN devices that have a remote address.
    pub(crate) fn forwarding(&self) -> io::Result<Vec<ForwardingEntry>> {
        let mut message = NeighbourMessage::default();
        message.header.family = AddressFamily::Bridge;
        self.dump(RouteNetlinkMessage::GetNeighbour(message), |m| match m {
            RouteNetlinkMessage::NewNeighbour(entry) => read_entry(&entry),
            _ => None,
        })
    }

    pub(crate) fn set_forwarding(&self, device: u32, mac: [u8; 6], to: IpAddr) -> io::Result<()> {
        let mut message = entry(device, mac);
        message.header.state = NeighbourState::Permanent;
        let to = match to {
            IpAddr::V4(to) => NeighbourAddress::Inet(to),
            IpAddr::V6(to) => NeighbourAddress::Inet6(to),
        };
        message.attributes.push(NeighbourAttribute::Destination(to));
        self.change(RouteNetlinkMessage::NewNeighbour(message), SET)
    }

    pub(crate) fn delete_forwarding(&self, device: u32, mac: [u8; 6]) -> io::Result<()> {
        let message = entry(device, mac);
        self.ensure(RouteNetlinkMessage::DelNeighbour(message), 0, libc::ENOENT)
    }
}

fn entry(device: u32, mac: [u8; 6]) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = device;
    message.header.flags = NeighbourFlags::Own;
    message
        .attributes
        .push(NeighbourAttribute::LinkLayerAddress(mac.to_vec()));
    message
}

fn read_entry(message: &NeighbourMessage) -> Option<ForwardingEntry> {
    let mut mac = None;
    let mut to = None;
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.as_slice().try_into().ok(),
            NeighbourAttribute::Destination(address) => to = ip(address),
            _ => {}
        }
    }

    Some(ForwardingEntry {
        device: message.header.ifindex,
        mac: mac?,
        to: to?,
    })
}

/// Converts an address. For this address family, the library does not parse them.
fn ip(address: &NeighbourAddress) -> Option<IpAddr> {
    match address {
        NeighbourAddress::Inet(ip) => Some((*ip).into()),
        NeighbourAddress::Inet6(ip) => Some((*ip).into()),
        NeighbourAddress::Other(bytes) => ip_address(bytes),
        _ => None,
    }
}

pub(super) fn read_vxlan(info: &[InfoVxlan]) -> Vxlan {
    let mut vxlan = Vxlan {
        vni: 0,
        port: 0,
        learns: false,
        accepts_zero_checksum: false,
    };
    for attribute in info {
        match attribute {
            InfoVxlan::Id(vni) => vxlan.vni = *vni,
            InfoVxlan::Port(port) => vxlan.port = *port,
            InfoVxlan::Learning(learns) => vxlan.learns = *learns,
            InfoVxlan::UDPZeroCsumRX(accepts) => vxlan.accepts_zero_checksum = *accepts,
            _ => {}
        }
    }
    vxlan
}
