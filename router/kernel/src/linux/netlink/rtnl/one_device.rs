//! Lists the objects of one device. The kernel leaves out the others if the socket is from
//! [`Rtnl::open_filtering`]; otherwise they are dropped here.

use std::io;

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::link::LinkMessage;
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::route::{RouteAttribute, RouteMessage};

use super::route::read_route;
use super::{
    Address, KernelRoute, Link, Neighbour, Rtnl, address_family, read_address, read_neighbour,
};
use crate::state::Family;

impl Rtnl {
    /// Like [`Self::link`], by the device's index.
    pub(crate) fn link_at(&self, device: u32) -> io::Result<Option<Link>> {
        let mut message = LinkMessage::default();
        message.header.index = device;
        self.find_link(message)
    }

    pub(crate) fn routes_of(&self, device: u32, family: Family) -> io::Result<Vec<KernelRoute>> {
        let mut message = RouteMessage::default();
        message.header.address_family = address_family(family);
        message.attributes.push(RouteAttribute::Oif(device));
        self.dump(RouteNetlinkMessage::GetRoute(message), |m| match m {
            RouteNetlinkMessage::NewRoute(route) => {
                read_route(route).filter(|route| route.device == Some(device))
            }
            _ => None,
        })
    }

    pub(crate) fn addresses_of(&self, device: u32, family: Family) -> io::Result<Vec<Address>> {
        let mut message = AddressMessage::default();
        message.header.family = address_family(family);
        message.header.index = device;
        self.dump(RouteNetlinkMessage::GetAddress(message), |m| match m {
            RouteNetlinkMessage::NewAddress(address) if address.header.index == device => {
                read_address(&address)
            }
            _ => None,
        })
    }

    /// Returns the permanent neighbours.
    pub(crate) fn neighbours_of(&self, device: u32) -> io::Result<Vec<Neighbour>> {
        let mut message = NeighbourMessage::default();
        message.attributes.push(NeighbourAttribute::IfIndex(device));
        self.dump(RouteNetlinkMessage::GetNeighbour(message), |m| match m {
            RouteNetlinkMessage::NewNeighbour(entry)
                if entry.header.ifindex == device
                    && entry.header.state == NeighbourState::Permanent =>
            {
                read_neighbour(&entry)
            }
            _ => None,
        })
    }
}
