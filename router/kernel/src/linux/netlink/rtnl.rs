//! Links, addresses, routes, rules and neighbours by rtnetlink, with blocking calls.
//!
//! Only this module uses the crate rtnetlink, whose interface changes every few months. A [`Rtnl`]
//! belongs to the namespace of the thread that opened it. It has its own small tokio runtime, so it
//! must not be used on another runtime's thread.

mod classifier;
mod one_device;
mod route;
mod rule;
mod vxlan;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use ipnet::IpNet;
use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage,
    NetlinkPayload,
};
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressScope, CacheInfo,
};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage, State,
};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::RouteMessage;
use netlink_packet_route::rule::RuleMessage;
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::sys::AsyncSocket;

pub(crate) use self::route::KernelRoute;
use self::route::{deletion_message, read_route, route_message};
use self::rule::{read_rule, rule_message};
pub(crate) use self::vxlan::{ForwardingEntry, Vxlan};
use crate::linux::system::sys;
use crate::state::{Family, Route, RouteKey, Rule};

const ADD: u16 = NLM_F_CREATE | NLM_F_EXCL;
/// Queueing discipline of a new device. It drops all packets until the kernel's link worker
/// replaces it.
const NOOP_QDISC: &str = "noop";
/// Under load, the kernel's link worker runs only once a second.
const CARRIER_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const SET: u16 = NLM_F_CREATE | NLM_F_REPLACE;

/// A network device.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) mac: Vec<u8>,
    /// Whether the device is administratively up.
    pub(crate) up: bool,
    /// Whether the device is up and has carrier.
    pub(crate) carrier: bool,
    /// Whether the device really sends packets. This comes a moment after `carrier`; until then
    /// they are dropped silently.
    pub(crate) running: bool,
    pub(crate) loopback: bool,
    pub(crate) kind: Option<InfoKind>,
    /// Whether the device belongs to a bridge, bond or VRF.
    pub(crate) enslaved: bool,
    /// Settings of a VXLAN device.
    pub(crate) vxlan: Option<Vxlan>,
}

#[derive(Clone, Debug)]
pub(crate) struct Address {
    pub(crate) device: u32,
    pub(crate) net: IpNet,
    /// The same network, with the peer's address on a point-to-point link.
    pub(crate) peer_net: IpNet,
    pub(crate) flags: AddressFlags,
}

/// An entry of the neighbour table (ARP and NDP).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Neighbour {
    pub(crate) device: u32,
    pub(crate) ip: IpAddr,
    pub(crate) mac: [u8; 6],
}

pub(crate) struct VethEnd<'a> {
    pub(crate) name: &'a str,
    pub(crate) mac: [u8; 6],
    /// Namespace in which to create it. `None` for the socket's namespace.
    pub(crate) namespace: Option<BorrowedFd<'a>>,
}

pub(crate) struct Rtnl {
    runtime: tokio::runtime::Runtime,
    handle: rtnetlink::Handle,
}

impl Rtnl {
    /// Opens a socket in the calling thread's namespace.
    pub(crate) fn open() -> io::Result<Self> {
        Self::open_socket(false)
    }

    /// Opens a socket on which the kernel applies the filters of a request for a list.
    pub(crate) fn open_filtering() -> io::Result<Self> {
        Self::open_socket(true)
    }

    fn open_socket(is_strict: bool) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()?;

        let entered = runtime.enter();
        let (mut connection, handle, _) = rtnetlink::new_connection()?;
        if is_strict {
            let socket = connection.socket_mut().socket_mut();
            socket.set_netlink_get_strict_chk(true)?;
        }
        drop(entered);
        runtime.spawn(connection);
        Ok(Self { runtime, handle })
    }

    fn send(
        &self,
        message: RouteNetlinkMessage,
        flags: u16,
    ) -> io::Result<Vec<RouteNetlinkMessage>> {
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | flags;

        let mut handle = self.handle.clone();
        self.runtime.block_on(async move {
            let mut answers = handle.request(request).map_err(io::Error::other)?;
            let mut found = Vec::new();
            while let Some(answer) = answers.next().await {
                match answer.payload {
                    NetlinkPayload::InnerMessage(message) => found.push(message),
                    NetlinkPayload::Error(error) if error.code.is_some() => {
                        return Err(error.to_io());
                    }
                    _ => {}
                }
            }
            Ok(found)
        })
    }

    pub(crate) fn change(&self, message: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
        self.send(message, NLM_F_ACK | flags).map(drop)
    }

    /// Like [`Self::change`], but succeeds on the error `errno`, which means that the state is
    /// already as wanted.
    fn ensure(&self, message: RouteNetlinkMessage, flags: u16, errno: i32) -> io::Result<()> {
        match self.change(message, flags) {
            Err(error) if error.raw_os_error() == Some(errno) => Ok(()),
            other => other,
        }
    }

    /// Lists all objects of a kind, and returns those that `read` accepts.
    fn dump<T>(
        &self,
        message: RouteNetlinkMessage,
        read: impl FnMut(RouteNetlinkMessage) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let answers = self.send(message, NLM_F_DUMP)?;
        Ok(answers.into_iter().filter_map(read).collect())
    }

    // Links

    pub(crate) fn links(&self) -> io::Result<Vec<Link>> {
        let message = RouteNetlinkMessage::GetLink(LinkMessage::default());
        self.dump(message, |m| match m {
            RouteNetlinkMessage::NewLink(link) => read_link(link),
            _ => None,
        })
    }

    /// Returns one device. Since Linux 6.8, the kernel first processes pending carrier changes for
    /// this request, unlike for [`Self::links`].
    pub(crate) fn link(&self, name: &str) -> io::Result<Option<Link>> {
        let mut message = LinkMessage::default();
        message
            .attributes
            .push(LinkAttribute::IfName(name.to_owned()));
        self.find_link(message)
    }

    fn find_link(&self, message: LinkMessage) -> io::Result<Option<Link>> {
        let answers = match self.send(RouteNetlinkMessage::GetLink(message), NLM_F_ACK) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => return Ok(None),
            other => other?,
        };
        Ok(answers.into_iter().find_map(|m| match m {
            RouteNetlinkMessage::NewLink(link) => read_link(link),
            _ => None,
        }))
    }

    /// Creates a veth pair. Names, MACs and MTU are set from the start, because udev would
    /// overwrite a MAC that is set later.
    pub(crate) fn add_veth(
        &self,
        near: &VethEnd<'_>,
        far: &VethEnd<'_>,
        mtu: u32,
    ) -> io::Result<()> {
        let mut message = veth_end(near, mtu);
        let data = InfoData::Veth(InfoVeth::Peer(veth_end(far, mtu)));
        message.attributes.push(LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(data),
        ]));
        self.change(RouteNetlinkMessage::NewLink(message), ADD)
    }

    /// Creates a device that returns packets which are redirected to it, after its queue (`ifb`).
    /// Succeeds if it exists.
    pub(crate) fn add_ifb(&self, name: &str) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::IfName(name.to_owned()),
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Ifb)]),
        ];
        self.ensure(RouteNetlinkMessage::NewLink(message), ADD, libc::EEXIST)
    }

    pub(crate) fn set_up(&self, index: u32) -> io::Result<()> {
        self.set_flags(index, LinkFlags::Up)
    }

    pub(crate) fn set_down(&self, index: u32) -> io::Result<()> {
        self.set_flags(index, LinkFlags::empty())
    }

    pub(crate) fn set_mac(&self, index: u32, mac: [u8; 6]) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        message
            .attributes
            .push(LinkAttribute::Address(mac.to_vec()));
        self.change(RouteNetlinkMessage::SetLink(message), 0)
    }

    fn set_flags(&self, index: u32, flags: LinkFlags) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        message.header.flags = flags;
        message.header.change_mask = LinkFlags::Up;
        self.change(RouteNetlinkMessage::SetLink(message), 0)
    }

    /// Waits until a device that was just set up at both ends sends packets. The kernel enables
    /// this on a separate worker, a moment after it has answered.
    pub(crate) fn wait_running(&self, name: &str) -> io::Result<()> {
        let deadline = Instant::now() + CARRIER_TIMEOUT;
        while !self.link(name)?.is_some_and(|l| l.running) {
            if Instant::now() >= deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            sys::readable(&[], Some(Duration::from_millis(1)))?;
        }
        Ok(())
    }

    /// Deletes a device by name. Succeeds if it no longer exists.
    pub(crate) fn delete_link(&self, name: &str) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message
            .attributes
            .push(LinkAttribute::IfName(name.to_owned()));
        self.ensure(RouteNetlinkMessage::DelLink(message), 0, libc::ENODEV)
    }

    // Addresses

    pub(crate) fn addresses(&self) -> io::Result<Vec<Address>> {
        let message = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        self.dump(message, |m| match m {
            RouteNetlinkMessage::NewAddress(address) => read_address(&address),
            _ => None,
        })
    }

    /// Adds an address that can be used at once. IPv6 duplicate address detection is skipped,
    /// because each address has only one owner.
    pub(crate) fn add_address(&self, device: u32, net: IpNet) -> io::Result<()> {
        let mut message = address_message(device, net);
        if matches!(net, IpNet::V6(_)) {
            message.header.flags = AddressHeaderFlags::Nodad;
        }
        self.ensure(RouteNetlinkMessage::NewAddress(message), ADD, libc::EEXIST)
    }

    /// Marks an existing address as deprecated, permanently.
    pub(crate) fn deprecate_address(&self, device: u32, net: IpNet) -> io::Result<()> {
        let mut message = address_message(device, net);
        let mut lifetimes = CacheInfo::default();
        lifetimes.ifa_valid = u32::MAX;
        message
            .attributes
            .push(AddressAttribute::CacheInfo(lifetimes));
        self.change(RouteNetlinkMessage::NewAddress(message), NLM_F_REPLACE)
    }

    pub(crate) fn delete_address(&self, device: u32, net: IpNet) -> io::Result<()> {
        let message = address_message(device, net);
        self.ensure(
            RouteNetlinkMessage::DelAddress(message),
            0,
            libc::EADDRNOTAVAIL,
        )
    }

    /// Adds a point-to-point address that is valid only on this host, without a route to the peer.
    pub(crate) fn add_peer_address(
        &self,
        device: u32,
        local: Ipv4Addr,
        peer: Ipv4Addr,
    ) -> io::Result<()> {
        let mut message = peer_address_message(device, local, peer);
        message.header.scope = AddressScope::Host;
        let flags = AddressAttribute::Flags(AddressFlags::Noprefixroute);
        message.attributes.push(flags);
        self.ensure(RouteNetlinkMessage::NewAddress(message), ADD, libc::EEXIST)
    }

    pub(crate) fn delete_peer_address(
        &self,
        device: u32,
        local: Ipv4Addr,
        peer: Ipv4Addr,
    ) -> io::Result<()> {
        let message = RouteNetlinkMessage::DelAddress(peer_address_message(device, local, peer));
        self.ensure(message, 0, libc::EADDRNOTAVAIL)
    }

    // Neighbours

    /// Returns the permanent neighbours.
    pub(crate) fn neighbours(&self) -> io::Result<Vec<Neighbour>> {
        let all = self.all_neighbours()?.into_iter();
        let permanent = all.filter(|n| n.header.state == NeighbourState::Permanent);
        Ok(permanent.filter_map(|n| read_neighbour(&n)).collect())
    }

    /// Returns the neighbours that have answered.
    pub(crate) fn seen_neighbours(&self) -> io::Result<Vec<Neighbour>> {
        let all = self.all_neighbours()?.into_iter();
        let silent = [NeighbourState::Incomplete, NeighbourState::Failed];
        let seen = all.filter(|n| !silent.contains(&n.header.state));
        Ok(seen.filter_map(|n| read_neighbour(&n)).collect())
    }

    fn all_neighbours(&self) -> io::Result<Vec<NeighbourMessage>> {
        let message = RouteNetlinkMessage::GetNeighbour(NeighbourMessage::default());
        self.dump(message, |m| match m {
            RouteNetlinkMessage::NewNeighbour(neighbour) => Some(neighbour),
            _ => None,
        })
    }

    pub(crate) fn set_neighbour(&self, device: u32, ip: IpAddr, mac: [u8; 6]) -> io::Result<()> {
        let mut message = neighbour_message(device, ip);
        message.header.state = NeighbourState::Permanent;
        message
            .attributes
            .push(NeighbourAttribute::LinkLayerAddress(mac.to_vec()));
        self.change(RouteNetlinkMessage::NewNeighbour(message), SET)
    }

    pub(crate) fn delete_neighbour(&self, device: u32, ip: IpAddr) -> io::Result<()> {
        let message = neighbour_message(device, ip);
        self.ensure(RouteNetlinkMessage::DelNeighbour(message), 0, libc::ENOENT)
    }

    // Routes

    pub(crate) fn routes(&self, family: Family) -> io::Result<Vec<KernelRoute>> {
        let mut message = RouteMessage::default();
        message.header.address_family = address_family(family);
        self.dump(RouteNetlinkMessage::GetRoute(message), |m| match m {
            RouteNetlinkMessage::NewRoute(route) => read_route(route),
            _ => None,
        })
    }

    /// Adds or replaces a route. `device` is the index of the device in `route`.
    pub(crate) fn set_route(
        &self,
        key: &RouteKey,
        route: &Route,
        device: Option<u32>,
    ) -> io::Result<()> {
        self.change(
            RouteNetlinkMessage::NewRoute(route_message(key, route, device)),
            SET,
        )
    }

    pub(crate) fn delete_route(&self, key: &RouteKey) -> io::Result<()> {
        let message = RouteNetlinkMessage::DelRoute(deletion_message(key));
        self.ensure(message, 0, libc::ESRCH)
    }

    // Rules

    pub(crate) fn rules(&self, family: Family) -> io::Result<Vec<Rule>> {
        let found = self.all_rules(family)?;
        Ok(found.iter().filter_map(|r| read_rule(family, r)).collect())
    }

    /// Whether other programs have added ip rules.
    pub(crate) fn others_have_rules(&self, family: Family) -> io::Result<bool> {
        Ok(self.all_rules(family)?.iter().any(rule::is_foreign))
    }

    fn all_rules(&self, family: Family) -> io::Result<Vec<RuleMessage>> {
        let mut message = RuleMessage::default();
        message.header.family = address_family(family);
        self.dump(RouteNetlinkMessage::GetRule(message), |m| match m {
            RouteNetlinkMessage::NewRule(rule) => Some(rule),
            _ => None,
        })
    }

    pub(crate) fn add_rule(&self, rule: &Rule) -> io::Result<()> {
        self.ensure(
            RouteNetlinkMessage::NewRule(rule_message(rule)),
            ADD,
            libc::EEXIST,
        )
    }

    pub(crate) fn delete_rule(&self, rule: &Rule) -> io::Result<()> {
        self.ensure(
            RouteNetlinkMessage::DelRule(rule_message(rule)),
            0,
            libc::ENOENT,
        )
    }
}

fn address_family(family: Family) -> AddressFamily {
    match family {
        Family::V4 => AddressFamily::Inet,
        Family::V6 => AddressFamily::Inet6,
    }
}

fn read_link(message: LinkMessage) -> Option<Link> {
    let flags = message.header.flags;
    let mut link = Link {
        index: message.header.index,
        name: String::new(),
        mac: Vec::new(),
        up: flags.contains(LinkFlags::Up),
        carrier: flags.contains(LinkFlags::Up | LinkFlags::LowerUp),
        running: false,
        loopback: flags.contains(LinkFlags::Loopback),
        kind: None,
        enslaved: false,
        vxlan: None,
    };

    let mut operational = false;
    let mut queue = String::new();
    for attribute in message.attributes {
        match attribute {
            LinkAttribute::OperState(state) => operational = state == State::Up,
            LinkAttribute::Qdisc(name) => queue = name,
            LinkAttribute::IfName(name) => link.name = name,
            LinkAttribute::Address(mac) => link.mac = mac,
            LinkAttribute::Controller(index) => link.enslaved = index != 0,
            LinkAttribute::LinkInfo(infos) => {
                for info in infos {
                    match info {
                        LinkInfo::Kind(kind) => link.kind = Some(kind),
                        LinkInfo::Data(InfoData::Vxlan(data)) => {
                            link.vxlan = Some(vxlan::read_vxlan(&data));
                        }
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }

    // IFF_RUNNING is also set while the operational state is unknown.
    link.running = link.carrier && operational && queue != NOOP_QDISC;
    (!link.name.is_empty()).then_some(link)
}

fn veth_end(end: &VethEnd<'_>, mtu: u32) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.attributes = vec![
        LinkAttribute::IfName(end.name.to_owned()),
        LinkAttribute::Address(end.mac.to_vec()),
        LinkAttribute::Mtu(mtu),
    ];
    if let Some(namespace) = end.namespace {
        message
            .attributes
            .push(LinkAttribute::NetNsFd(namespace.as_raw_fd()));
    }
    message
}

fn peer_address_message(device: u32, local: Ipv4Addr, peer: Ipv4Addr) -> AddressMessage {
    let mut message = address_message(device, IpAddr::V4(local).into());
    message.attributes = vec![
        AddressAttribute::Local(local.into()),
        AddressAttribute::Address(peer.into()),
    ];
    message
}

fn address_message(device: u32, net: IpNet) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = address_family(Family::of_net(&net));
    message.header.index = device;
    message.header.prefix_len = net.prefix_len();
    message.header.scope = match net.addr() {
        IpAddr::V4(ip) if ip.is_link_local() => AddressScope::Link,
        IpAddr::V6(ip) if ip.is_unicast_link_local() => AddressScope::Link,
        _ => AddressScope::Universe,
    };
    message.attributes = vec![
        AddressAttribute::Address(net.addr()),
        AddressAttribute::Local(net.addr()),
    ];
    message
}

fn read_address(message: &AddressMessage) -> Option<Address> {
    let mut flags = AddressFlags::from_bits_retain(u32::from(message.header.flags.bits()));
    let mut local = None;
    let mut address = None;
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(ip) => local = Some(*ip),
            AddressAttribute::Address(ip) => address = Some(*ip),
            AddressAttribute::Flags(wide) => flags |= *wide,
            _ => {}
        }
    }

    // On point-to-point links, the attribute `Address` is the peer's.
    let ip = local.or(address)?;
    let prefix_len = message.header.prefix_len;
    Some(Address {
        device: message.header.index,
        net: IpNet::new(ip, prefix_len).ok()?,
        peer_net: IpNet::new(address.unwrap_or(ip), prefix_len).ok()?,
        flags,
    })
}

fn neighbour_message(device: u32, ip: IpAddr) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = address_family(Family::of(&ip));
    message.header.ifindex = device;
    let address = match ip {
        IpAddr::V4(ip) => NeighbourAddress::Inet(ip),
        IpAddr::V6(ip) => NeighbourAddress::Inet6(ip),
    };
    message
        .attributes
        .push(NeighbourAttribute::Destination(address));
    message
}

fn read_neighbour(message: &NeighbourMessage) -> Option<Neighbour> {
    let mut ip = None;
    let mut mac = None;
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(v4)) => ip = Some((*v4).into()),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(v6)) => ip = Some((*v6).into()),
            NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.as_slice().try_into().ok(),
            _ => {}
        }
    }

    Some(Neighbour {
        device: message.header.ifindex,
        ip: ip?,
        mac: mac?,
    })
}
