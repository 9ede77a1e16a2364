//! A separate route to one address of a peer. Measurements use it to test the `udp` carrier while
//! containers' packets stay on the carrier that both hosts agreed on.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use netlink_packet_route::route::{
    RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteMetric, RouteProtocol, RouteType,
    RouteVia,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::net::if_::if_nametoindex;
use weft_model::PeerNumber;
use weft_model::layout::{UDP_CARRIER, peer_link_local};

use crate::error::{Doing, Result};
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::rtnl::{Rtnl, SET};
use crate::linux::system::sysctl::ipv6_available;
use crate::plan::peer_link_local4;

/// Protocol number of this route. It differs from that of weft's other routes, because
/// reconciliation deletes those that are not in the plan.
const PROTOCOL: u8 = 0x78;

/// The route, which exists until this value is dropped.
pub struct UdpRoute {
    netns: Arc<WeftNetns>,
    to: Ipv4Addr,
}

impl UdpRoute {
    /// Routes packets for one address of a peer through the `udp` carrier. `mtu` is the route's MTU
    /// in bytes.
    ///
    /// # Errors
    /// The kernel refuses the route.
    pub fn add(
        netns: Arc<WeftNetns>,
        to: Ipv4Addr,
        peer: PeerNumber,
        mtu: Option<u16>,
    ) -> Result<Self> {
        netns
            .run(|| set_route(to, peer, mtu))?
            .doing(|| format!("route {to} through {UDP_CARRIER}"))?;
        Ok(Self { netns, to })
    }
}

impl Drop for UdpRoute {
    fn drop(&mut self) {
        let request = RouteNetlinkMessage::DelRoute(route(self.to));
        // This fails if the namespace or the device is gone, but then the route is, too.
        let _ = self.netns.run(|| Rtnl::open()?.change(request, 0));
    }
}

fn set_route(to: Ipv4Addr, peer: PeerNumber, mtu: Option<u16>) -> io::Result<()> {
    let mut route = route(to);
    route.header.flags = RouteFlags::Onlink;
    let device = RouteAttribute::Oif(if_nametoindex(UDP_CARRIER)?);
    route.attributes.extend([device, gateway(peer)]);
    if let Some(mtu) = mtu {
        let metrics = vec![RouteMetric::Mtu(mtu.into())];
        route.attributes.push(RouteAttribute::Metrics(metrics));
    }

    Rtnl::open()?.change(RouteNetlinkMessage::NewRoute(route), SET)
}

fn gateway(peer: PeerNumber) -> RouteAttribute {
    if ipv6_available() {
        RouteAttribute::Via(RouteVia::Inet6(peer_link_local(peer)))
    } else {
        RouteAttribute::Gateway(peer_link_local4(peer).into())
    }
}

fn route(to: Ipv4Addr) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = AddressFamily::Inet;
    route.header.destination_prefix_length = 32;
    route.header.table = RouteHeader::RT_TABLE_MAIN;
    route.header.protocol = RouteProtocol::Other(PROTOCOL);
    route.header.kind = RouteType::Unicast;
    route.attributes = vec![RouteAttribute::Destination(to.into())];
    route
}
