//! Facts about a host besides the [`View`]. The state of its kernel is planned from both.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::{IpNet, Ipv4Net};

use crate::claims;
use crate::objects::{ClosedPorts, Limits, OpenPorts, Published};
use crate::outside::Outside;
use crate::owner::Via;
use crate::ports::exceptions::Exception;
use crate::ports::{self, HostFacts, PortTable, Starts};
use crate::view::View;
use crate::{EndpointId, Proto};

/// An attachment on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalVeth {
    pub id: EndpointId,
    /// IPv4 address. The MAC and the IPv6 address follow from it.
    pub ip: Ipv4Addr,
}

/// A flow in the kernel's connection tracking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tracked {
    pub proto: Proto,
    /// Source address of the client.
    pub client: SocketAddr,
    /// Destination address that the client uses.
    pub to: SocketAddr,
    /// Address that the destination is translated to.
    pub translated_to: SocketAddr,
    /// Source address that the server sees.
    pub translated_from: SocketAddr,
    /// `None` for UDP, and for a connection that has ended.
    pub phase: Option<TcpPhase>,
    /// Has a meaning only in weft's namespace, because the host's marks are those of other programs.
    pub via: Via,
}

impl Tracked {
    /// Whether it is a TCP connection whose handshake is complete, and that has not ended.
    pub fn is_open(&self) -> bool {
        self.phase
            .is_some_and(|phase| phase != TcpPhase::Unanswered)
    }

    /// Whether it is an established connection of an outside client that this host balances to
    /// another host. Neither end has a socket here.
    pub fn passes_through(&self, view: &View) -> bool {
        let backend = view.overlay_ip(self.translated_to.ip());
        let backend = backend.and_then(|ip| view.endpoint_at(ip));
        self.phase == Some(TcpPhase::Established)
            && self.translated_to != self.to
            && view.overlay_ip(self.client.ip()).is_none()
            && backend.is_some_and(|backend| backend.node != view.me)
    }

    /// Whether an end may know of no close. A policy can drop a FIN, as that of a pod whose object
    /// is deleted.
    pub fn has_unaware_end(&self) -> bool {
        matches!(
            self.phase,
            Some(TcpPhase::Established | TcpPhase::CloseUnanswered)
        )
    }
}

/// State of a TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TcpPhase {
    /// The server has not answered the client's SYN.
    Unanswered,
    Established,
    /// One end has closed the connection, and the other has not acknowledged that.
    CloseUnanswered,
    /// One end has closed the connection, and the other knows it.
    Closing,
}

/// How a host serves the cluster's published ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Publishing {
    /// Claimed ports that this host serves, at least in part.
    pub ports: BTreeSet<Published>,
    /// Addresses of the host at which they are served. `None` for all.
    pub at: Option<BTreeSet<IpAddr>>,
    /// The host's rules for incoming traffic decide about outside clients.
    pub respects_firewall: bool,
    pub exceptions: Vec<Exception>,
    /// Ports that a container runtime binds itself, such as podman, each with the port on which
    /// weft serves the host's own processes instead.
    pub redirected: BTreeMap<Published, u16>,
    /// See [`HostFacts::closed`].
    pub closed: Vec<ClosedPorts>,
    pub starts: Starts,
    /// Addresses of the host that claims or reservations name.
    pub here: BTreeSet<IpAddr>,
}

/// Why the clients of a published port don't meet the rules for incoming traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bypass {
    /// A pod's `hostPort`.
    HostPort,
    /// An [`Exception`], which is only for IPv4.
    Exception,
}

impl Publishing {
    /// Returns this host's facts.
    pub fn facts(&self, view: &View) -> HostFacts {
        let mut facts = HostFacts::of(view, view.me);
        facts.closed.extend(self.closed.iter().cloned());
        facts.addrs.extend(&self.here);
        facts.starts = self.starts.clone();
        facts
    }

    /// Returns this host's table. The view may be newer than these facts. Its new claims stay
    /// closed until the host has checked that no program uses their ports.
    pub fn table<'a>(&self, view: &'a View) -> PortTable<'a> {
        let mut table = ports::assign(&ports::claims(view), &self.facts(view));
        for route in table.routes.values_mut() {
            route.take_if(|claim| !self.has_checked(claim.place));
        }
        table
    }

    /// Returns the served ports whose clients bypass the rules for incoming traffic, each with the
    /// reason.
    pub fn bypassing(&self, table: &PortTable<'_>) -> BTreeMap<Published, Bypass> {
        let mut found = BTreeMap::new();
        for (place, claim) in table.served() {
            if claim.by.is_host_port_of_pod() {
                found.insert(place, Bypass::HostPort);
            }
            let parts = self.exceptions.iter();
            let parts = parts.filter_map(|exception| exception.part_of(place.into(), claim));
            found.extend(parts.map(|part| (part.at(place.addr), Bypass::Exception)));
        }
        found
    }

    /// A range stays checked when another container's port cuts it anew.
    fn has_checked(&self, place: Published) -> bool {
        if self.ports.contains(&place) {
            return true;
        }
        let at_address = self
            .ports
            .iter()
            .filter(|checked| checked.addr == place.addr);
        place.is_range()
            && place
                .span()
                .without(at_address.map(Published::span).collect())
                .is_empty()
    }
}

/// A TCP port of a backend.
pub type BackendAddr = std::net::SocketAddrV4;

/// State that a host keeps for a few seconds, to send failed connections to other backends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retries {
    /// Backends at which several clients of this host have just failed.
    pub suspected: BTreeSet<BackendAddr>,
    /// Backends that have had an alternative in the last rules. The kernel's tables change one after
    /// the other, and a refusal can still be on its way when its backend has left them.
    pub recent: BTreeSet<BackendAddr>,
}

/// Facts about one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalFacts {
    /// All attachments, including those in preparation: the filter must know an address before its
    /// veth is up.
    pub veths: Vec<LocalVeth>,
    /// External endpoints of this host. WireGuard devices are among `veths`, but their interfaces
    /// are TAPs, which no fast path supports.
    pub externals: BTreeSet<EndpointId>,
    /// Bandwidth limits of the attachments that have any.
    pub limits: BTreeMap<EndpointId, Limits>,
    /// Overlay address of the host, once it has one.
    pub host_ip: Option<Ipv4Addr>,
    /// Underlay addresses of the host, where its containers may use published ports.
    pub host_addrs: Vec<IpAddr>,
    /// Address of Docker's default bridge, for which `host-gateway` stands in `--add-host`.
    pub docker_bridge: Option<Ipv4Addr>,
    /// Pairs of addresses that one container has: one that it may connect from, and one that its
    /// ports may lead to.
    pub second_addresses: BTreeSet<(Ipv4Addr, Ipv4Addr)>,
    /// Addresses outside of the cluster, with their networks. They are not routed to the cluster,
    /// even if it claims them.
    pub own_networks: Vec<Ipv4Net>,
    /// The kernel supports IPv6.
    pub ipv6: bool,
    /// The host's resolvers. Containers' queries to them are redirected to weft's name server,
    /// because container engines write them into `resolv.conf`, and musl asks all of them.
    pub resolvers: Vec<IpAddr>,
    pub publishing: Publishing,
    /// The host's rules may forward a published port directly to a local container, because replies
    /// find their way back.
    pub forwards_directly: bool,
    pub retries: Retries,
    /// Ports of the host's own programs that the cluster may use, and for whom.
    pub host_ports: OpenPorts,
    /// kube-proxy translates addresses in the host's namespace (`--kube-proxy`).
    pub kube_proxy: bool,
    /// This host is a container in a user namespace, where the kernel permits no rules that rewrite
    /// packets.
    pub in_user_namespace: bool,
    /// Addresses on this host for the rules whose destinations are outside of the cluster.
    pub outside: Outside,
    /// Devices of the `vxlan` carrier that are up behind their filter. Others are not used.
    pub vxlan: BTreeSet<&'static str>,
}

impl LocalFacts {
    /// Sets the networks of the host's interfaces.
    pub fn set_own_networks(&mut self, networks: &[IpNet]) {
        let v4 = networks.iter().filter_map(|net| match net {
            IpNet::V4(net) => Some(*net),
            IpNet::V6(_) => None,
        });
        self.own_networks = v4.collect();
        self.outside.lans = networks.iter().map(IpNet::trunc).collect();
    }

    /// Networks that this host routes to the cluster, in order.
    pub fn routed_networks(&self, view: &View) -> Vec<Ipv4Net> {
        claims::beside(&claims::claimed(view), &self.own_networks)
    }

    /// Derives the facts from the view alone: this node's endpoints and addresses, and the
    /// published ports.
    pub fn from_view(view: &View) -> Self {
        let claimed = view.publishing().flat_map(|s| s.spec.published());
        let host = view.own_endpoints().find(|e| e.is_host());
        let limits = view.own_endpoints().map(|e| (e.id, e.limits()));
        LocalFacts {
            limits: limits.filter(|(_, limits)| !limits.is_none()).collect(),
            veths: view
                .own_endpoints()
                .filter(|e| e.has_own_interface())
                .map(|e| LocalVeth { id: e.id, ip: e.ip })
                .collect(),
            externals: view.own_externals().map(|e| e.id).collect(),
            host_ip: host.map(|e| e.ip),
            host_ports: host
                .map(|host| host.host_settings().open_ports.clone())
                .unwrap_or_default(),
            host_addrs: view
                .me()
                .map(|me| me.host_addrs.clone())
                .unwrap_or_default(),
            publishing: Publishing {
                ports: claimed.map(|(place, _)| place).collect(),
                closed: view.closed_ports_of(view.me).cloned().collect(),
                ..Publishing::default()
            },
            ..LocalFacts::default()
        }
    }
}
