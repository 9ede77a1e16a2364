//! Decides which traffic is permitted. [`reach`] decides about the first packet of a connection,
//! with the reason, and equally on every node.
//!
//! The packet filter and the fast path enforce the same rules in the kernel. They take
//! [`networks_apart`] from here, and the tests of `weft-kernel` compare their decisions with
//! [`reach`]. A new rule needs a line in `permit`, and one in each of them.
//!
//! ```text
//! from, to, traffic --Party::of()--> client --translate()--> destination --permit()--> decision
//! ```
//!
//! Replies that connection tracking knows, and errors about them, are always permitted.

mod reasons;

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::admissions::{Admission, admissions_of};
use crate::objects::{
    ClosedPorts, Endpoint, Guest, Liveness, Member, NetworkView, Obstacle, OpenPort, Role,
    Selector, Service, ServicePort, Span,
};
use crate::outside::Outside;
use crate::ports::{self, Claim};
pub use crate::traffic::Traffic;
use crate::traffic::has;
use crate::view::View;
use crate::{EndpointId, NetworkName, NodeId, ServiceName};

/// Why traffic is permitted. The codes in JSON never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub enum Open {
    /// Both addresses are the same.
    Itself,
    /// Both are in the same network.
    SameNetwork {
        network: NetworkName,
        endpoint: EndpointId,
    },
    /// A policy rule allows it.
    Rule {
        /// The rule's text.
        rule: String,
        endpoint: EndpointId,
    },
    /// A host's own processes reach its containers, and those of networks that are not internal.
    FromHost { endpoint: EndpointId },
    /// Through a service's virtual IP.
    Service {
        service: ServiceName,
        /// One of these gets the connection.
        backends: Vec<EndpointId>,
    },
    /// Through a port that a service publishes on the hosts.
    Published {
        service: ServiceName,
        /// The host whose address is used.
        node: NodeId,
        /// One of these gets the connection.
        backends: Vec<EndpointId>,
    },
    /// Hosts answer echo requests.
    Host { node: NodeId },
    /// A program on a host, at a port that the host opens to containers (`weft up --allow-host`).
    HostPort { node: NodeId },
    /// The name server, which every host has.
    Dns,
    /// The traffic leaves the cluster through the client's host, with that host's address.
    Outside,
}

/// Why traffic is blocked. The codes in JSON never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub enum Closed {
    /// Containers in different networks reach each other only through services.
    OtherNetwork {
        /// The client's network; `None` if its address is in no network.
        from: Option<NetworkName>,
        /// The destination's network.
        to: Option<NetworkName>,
        endpoint: EndpointId,
    },
    /// One of the addresses belongs to the cluster, but no endpoint has it.
    Nobody { address: IpAddr },
    /// The host of one of the addresses is down.
    NodeDown { node: NodeId },
    /// The layout of the container's Compose project does not list its host.
    Spare { endpoint: EndpointId },
    /// The service has no backend.
    NoBackend { service: ServiceName },
    /// The service doesn't have this port. Services never answer echo requests.
    NoSuchPort { service: ServiceName },
    /// That host can't serve the published port.
    PortTaken {
        service: ServiceName,
        node: NodeId,
        #[serde(serialize_with = "ClosedPorts::serialize_owner")]
        owner: Box<ClosedPorts>,
    },
    /// Hosts accept connections from the cluster only to published ports and to those that they
    /// open to containers.
    Host { node: NodeId },
    /// A LAN or a WireGuard device can't send this traffic, a LAN can't receive it, or an outside
    /// target can't begin it.
    External { why: String },
    /// The name server's address serves only DNS.
    DnsAlone,
    /// From outside of the cluster only published ports are reachable.
    FromOutside,
    /// The address is never routed: loopback, multicast, or link-local in IPv6.
    NeverRouted,
    /// One of them is in an internal network, the other one is not, and no rule allows it.
    Internal { network: NetworkName },
    /// The network of one of them enforces its policy, and no rule allows it.
    Policy { network: NetworkName },
    /// The service publishes its ports only for other addresses (`--publish-from`).
    SourceNotListed { service: ServiceName },
}

/// The decision, with its reason.
pub type Reach = Result<Open, Closed>;

/// Decides about traffic from `from` to `to`. Both may be IPv4 or IPv6: an endpoint's two addresses
/// are equivalent.
pub fn reach(view: &View, from: IpAddr, to: IpAddr, traffic: Traffic) -> Reach {
    reach_with(view, &Outside::default(), from, to, traffic)
}

/// The same with the facts that only the client's host has.
pub fn reach_with(
    view: &View,
    outside: &Outside,
    from: IpAddr,
    to: IpAddr,
    traffic: Traffic,
) -> Reach {
    // The machines of a LAN use its route only for the cluster's addresses.
    let is_entering = view.overlay_ip(to).is_some() && view.overlay_ip(from).is_none();
    let from = if is_entering && let Some(lan) = view.lan_at(from) {
        Party::Endpoint(lan)
    } else {
        Party::of(view, from)?
    };
    let destination = translate(view, &from, to, traffic)?;

    if let Some(why) = external_limit(&from, &destination) {
        return Err(Closed::External {
            why: why.to_owned(),
        });
    }
    if let Party::Endpoint(from) = from
        && from.is_workload()
        && let Some(network) = view.closed_network(from.ip)
        && !may_leave(view, outside, from, to, traffic, &destination)
    {
        return Err(closed_by(network));
    }
    permit(view, &from, destination)
}

/// Returns why an external endpoint can't be this end of a connection.
fn external_limit(from: &Party<'_>, destination: &Destination<'_>) -> Option<&'static str> {
    let Party::Endpoint(from) = from else {
        return None;
    };

    match (from.role(), destination) {
        (Role::Outside(_), _) => {
            Some("an outside target only answers; to let its machines connect: weft attach --lan")
        }
        (_, Destination::Endpoint(to, _)) if to.is_lan() => {
            Some("a LAN gets only replies; to reach one of its machines: weft attach --outside")
        }
        (Role::Lan(_), Destination::Endpoint(to, _)) if to.is_host() => {
            Some("a LAN reaches hosts only at their own addresses")
        }
        (
            Role::Lan(_) | Role::Device(_),
            Destination::Host(..) | Destination::Outside | Destination::Published(..),
        ) => Some("LANs and WireGuard devices reach only the cluster's addresses through weft"),
        (Role::Host | Role::Container | Role::Lan(_) | Role::Device(_), _) => None,
    }
}

/// The client.
enum Party<'a> {
    /// A container, or a host's own processes.
    Endpoint(&'a Endpoint),
    Outside(IpAddr),
}

impl<'a> Party<'a> {
    fn of(view: &'a View, ip: IpAddr) -> Result<Self, Closed> {
        match Place::of(view, ip) {
            Place::Outside => Ok(Self::Outside(ip)),
            Place::Inside(inside) => endpoint(view, inside).map(Self::Endpoint),
            Place::Unused => Err(Closed::Nobody { address: ip }),
        }
    }

    fn is_host(&self) -> bool {
        matches!(self, Self::Endpoint(endpoint) if endpoint.is_host())
    }

    /// The client's host in the cluster, if it has one.
    fn node(&self) -> Option<NodeId> {
        match self {
            Self::Endpoint(endpoint) => Some(endpoint.node),
            Self::Outside(_) => None,
        }
    }
}

/// Location of an address.
enum Place {
    Inside(Ipv4Addr),
    /// An IPv6 address in the cluster's prefix without an IPv4 address.
    Unused,
    Outside,
}

impl Place {
    fn of(view: &View, ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(ip) if view.claims(ip) => Self::Inside(ip),
            IpAddr::V6(ip) if view.plan.range6().contains(&ip) => {
                view.plan.v4_of(ip).map_or(Self::Unused, Self::Inside)
            }
            _ => Self::Outside,
        }
    }
}

/// The host and its address at which a client uses a published port.
#[derive(Clone, Copy)]
struct Entrance<'a> {
    host: &'a Member,
    address: IpAddr,
}

/// Destination after the translation of virtual IPs and published ports.
enum Destination<'a> {
    Endpoint(&'a Endpoint, Traffic),
    /// The traffic has the port of the virtual IP.
    Service(&'a Service, Traffic),
    /// A service through a published port at this address of a host. The traffic has the port of
    /// the virtual IP.
    Published(&'a Service, Entrance<'a>, Traffic),
    /// A host by its underlay address.
    Host(NodeId, Traffic),
    Dns,
    Outside,
}

fn translate<'a>(
    view: &'a View,
    from: &Party<'_>,
    to: IpAddr,
    traffic: Traffic,
) -> Result<Destination<'a>, Closed> {
    match Place::of(view, to) {
        Place::Inside(ip) if ip == view.plan.dns4() => match traffic {
            Traffic::Echo | Traffic::Port(_, 53) => Ok(Destination::Dns),
            Traffic::Port(..) => Err(Closed::DnsAlone),
        },
        Place::Inside(ip) if ip == view.plan.container_ports4() && !from.is_host() => {
            Err(Closed::Nobody { address: to })
        }
        Place::Inside(ip) if view.plan.vips().contains(&ip) => {
            let service = behind_vip(view, ip, traffic)?;
            Ok(Destination::Service(service, traffic))
        }
        Place::Inside(ip) => {
            if let Some(published) = at_own_host(view, from, ip, to, traffic) {
                return published;
            }

            let to = endpoint(view, ip);
            let may_fail_over = to.as_ref().ok().is_none_or(|to| to.is_outside());
            if may_fail_over && let Some(replacement) = view.failovers().remove(&ip) {
                return Ok(Destination::Endpoint(replacement, traffic));
            }
            Ok(Destination::Endpoint(to?, traffic))
        }
        Place::Unused => Err(Closed::Nobody { address: to }),
        Place::Outside => outside(view, from, to, traffic),
    }
}

/// Translates a container's connection to a published port at its own host's address in the
/// cluster, which `host.docker.internal` resolves to. `ip` is the IPv4 address for `to`.
fn at_own_host<'a>(
    view: &'a View,
    from: &Party<'_>,
    ip: Ipv4Addr,
    to: IpAddr,
    traffic: Traffic,
) -> Option<Result<Destination<'a>, Closed>> {
    let Party::Endpoint(from) = from else {
        return None;
    };
    let target = view.endpoint_at(ip)?;
    if !target.is_host() || target.node != from.node || !from.has_own_interface() {
        return None;
    }

    let host = view.member(&from.node)?;
    let (claim, at_vip) = behind_host(view, host, to, traffic)?;
    // A program of the host that has the port gets the connection.
    check_entrance(view, host, &claim, to, traffic).ok()?;

    let entrance = Entrance { host, address: to };
    let service = behind_vip(view, claim.by.service.vip, at_vip);
    Some(service.map(|service| Destination::Published(service, entrance, at_vip)))
}

fn endpoint(view: &View, ip: Ipv4Addr) -> Result<&Endpoint, Closed> {
    view.endpoint_at(ip).ok_or_else(|| {
        let mut members = view.members.iter();
        match members.find(|member| member.prefixes.iter().any(|net| net.contains(&ip))) {
            Some(owner) if owner.liveness == Liveness::Down => Closed::NodeDown { node: owner.id },
            _ => Closed::Nobody { address: ip.into() },
        }
    })
}

/// Selects the service at a virtual IP. After a split two services may share one. Then the first
/// one by name with a backend gets each port.
fn behind_vip(view: &View, vip: Ipv4Addr, traffic: Traffic) -> Result<&Service, Closed> {
    let at_vip: Vec<&Service> = view
        .balanced()
        .filter(|service| service.vip == vip)
        .collect();
    let Some(first) = at_vip.first() else {
        return Err(Closed::Nobody {
            address: vip.into(),
        });
    };

    let mut with_port = at_vip
        .iter()
        .copied()
        .filter(|service| has_port(service, traffic))
        .peekable();
    let Some(&preferred) = with_port.peek() else {
        return Err(Closed::NoSuchPort {
            service: first.spec.name.clone(),
        });
    };
    if let Some(service) = with_port.find(|service| !view.backends(service).is_empty()) {
        return Ok(service);
    }

    Err(match view.internal_backends(preferred, |_| true).first() {
        Some(backend) => Closed::Internal {
            network: backend.network.clone(),
        },
        None => Closed::NoBackend {
            service: preferred.spec.name.clone(),
        },
    })
}

fn has_port(service: &Service, traffic: Traffic) -> bool {
    let mut ports = service.spec.ports.iter().map(ServicePort::span);
    match traffic {
        Traffic::Port(proto, number) => ports.any(|span| span.has(proto, number)),
        Traffic::Echo => false,
    }
}

/// Selects the destination outside of the overlay. Distant hosts may have the same private address,
/// so the client's own host comes first.
fn outside<'a>(
    view: &'a View,
    from: &Party<'_>,
    to: IpAddr,
    traffic: Traffic,
) -> Result<Destination<'a>, Closed> {
    if is_never_routed(to) {
        return Err(Closed::NeverRouted);
    }

    let here = from.node();
    let owners = view.members.iter().filter(|m| m.host_addrs.contains(&to));
    let owner = owners.min_by_key(|member| Some(member.id) != here);
    let Some(host) = owner.or_else(|| view.member(view.advertised.get(&to)?.last()?)) else {
        return Ok(Destination::Outside);
    };

    if let Some((claim, at_vip)) = behind_host(view, host, to, traffic) {
        check_entrance(view, host, &claim, to, traffic)?;
        let service = match claim.by.service {
            routed if routed.is_routed() => behind_vip(view, routed.vip, at_vip)?,
            // That host has other ports on its virtual address than this one.
            unrouted => unrouted,
        };
        let entrance = Entrance { host, address: to };
        return Ok(Destination::Published(service, entrance, at_vip));
    }

    check_reservation(view, from, host, to, traffic)?;
    if owner.is_none() || here.is_some_and(|here| here != host.id) {
        Ok(Destination::Outside)
    } else {
        Ok(Destination::Host(host.id, traffic))
    }
}

/// Returns the claim that has this port of a host, and the traffic with the port of its virtual IP.
pub fn behind_host<'a>(
    view: &'a View,
    host: &Member,
    to: IpAddr,
    traffic: Traffic,
) -> Option<(Claim<'a>, Traffic)> {
    let Traffic::Port(proto, port) = traffic else {
        return None;
    };

    let claim = ports::predicted(view, host.id).at(to, proto, port)?.clone();
    let inside = claim.behind(Span::new(proto, port, 1)).port;
    Some((claim, Traffic::Port(proto, inside)))
}

/// Checks that the host can serve this published port.
fn check_entrance(
    view: &View,
    host: &Member,
    claim: &Claim<'_>,
    to: IpAddr,
    traffic: Traffic,
) -> Result<(), Closed> {
    if host.liveness == Liveness::Down {
        return Err(Closed::NodeDown { node: host.id });
    }

    let closed = view.closed_ports_of(host.id).find(|closed| {
        has(Some(closed.ports), traffic) && closed.at.covers(claim.place.addr, Some(to))
    });
    match closed {
        Some(closed) => Err(Closed::PortTaken {
            service: claim.by.service.spec.name.clone(),
            node: host.id,
            owner: Box::new(closed.clone()),
        }),
        None => Ok(()),
    }
}

/// Checks that the host does not withhold this port from an application that publishes it.
fn check_reservation(
    view: &View,
    from: &Party<'_>,
    host: &Member,
    to: IpAddr,
    traffic: Traffic,
) -> Result<(), Closed> {
    let Traffic::Port(proto, port) = traffic else {
        return Ok(());
    };
    // The cluster's own clients may be meant to reach a program that has the port.
    let is_relevant = |closed: &ClosedPorts| {
        closed.ports.has(proto, port)
            && (from.node().is_none() || matches!(closed.obstacle, Obstacle::Reserved(_)))
    };
    if !view.closed_ports_of(host.id).any(is_relevant) {
        return Ok(());
    }

    match ports::predicted(view, host.id).withheld_at(to, proto, port) {
        Some(claim) => check_entrance(view, host, claim, to, traffic),
        None => Ok(()),
    }
}

/// Linux forwards link-local IPv4 packets, such as those to a cloud's metadata service.
pub(crate) fn is_never_routed(ip: IpAddr) -> bool {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    is_link_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast()
}

/// Applies the policy. All traffic passes through here, so new rules belong here.
#[deny(clippy::wildcard_enum_match_arm)]
fn permit(view: &View, from: &Party<'_>, destination: Destination<'_>) -> Reach {
    match (from, destination) {
        (_, Destination::Published(service, entrance, traffic)) => {
            to_published(view, from, service, entrance, traffic)
        }
        (Party::Outside(_), _) => Err(Closed::FromOutside),
        (Party::Endpoint(from), Destination::Service(service, traffic)) => {
            to_service(view, from, service, traffic)
        }
        (_, Destination::Dns) => Ok(Open::Dns),
        (_, Destination::Outside) => Ok(Open::Outside),
        (Party::Endpoint(from), Destination::Host(node, Traffic::Port(..))) if from.is_pod() => {
            Ok(Open::HostPort { node })
        }
        (Party::Endpoint(from), Destination::Host(node, traffic)) => {
            to_host(view, from, node, traffic)
        }
        (Party::Endpoint(from), Destination::Endpoint(to, traffic)) => match to.role() {
            Role::Host => to_host(view, from, to.node, traffic),
            Role::Container | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => {
                let is_own_host = from.is_host() && from.node == to.node;
                if from.ip == to.ip {
                    Ok(Open::Itself)
                } else if to.is_spare && !is_own_host {
                    Err(Closed::Spare { endpoint: to.id })
                } else {
                    to_container(view, from, to, traffic)
                }
            }
        },
    }
}

/// Whether a container of an internal or enforced network may send this traffic. For containers and
/// services, their own rules decide afterwards.
fn may_leave(
    view: &View,
    outside: &Outside,
    from: &Endpoint,
    to: IpAddr,
    traffic: Traffic,
    destination: &Destination<'_>,
) -> bool {
    match destination {
        Destination::Endpoint(to, _) if to.is_host() && to.node != from.node => {
            let name = view.member(&to.node).map(|host| &host.name);
            view.rules.iter().any(|rule| {
                matches!(&rule.to.at, Selector::Host(host) if Some(host) == name)
                    && has(rule.to.ports, traffic)
                    && view.selects(&rule.from, from)
            })
        }
        Destination::Host(..) | Destination::Outside => {
            outside.rule_for(view, from, to, traffic).is_some()
        }
        _ => true,
    }
}

/// A container needs the same rules as for the virtual IP. Another host sees only the address of
/// the client's host, so the client's host decides, and requires a rule for every backend that the
/// other one may select.
fn to_published(
    view: &View,
    from: &Party<'_>,
    service: &Service,
    entrance: Entrance<'_>,
    traffic: Traffic,
) -> Reach {
    let Entrance { host, address: to } = entrance;
    let chosen = view.backends_for(service, traffic);
    let mut backends: Vec<EndpointId> = chosen.iter().map(|e| e.id).collect();

    let is_own_address = host.host_addrs.contains(&to) || view.overlay_ip(to).is_some();

    let is_listed = match from {
        Party::Outside(ip) => service.is_published_for(*ip),
        Party::Endpoint(from) if from.node == host.id && is_own_address => {
            if let Open::Service { backends: open, .. } = to_service(view, from, service, traffic)?
            {
                backends = open;
            }
            true
        }
        Party::Endpoint(from) => {
            let all = published_backends(view, service).into_iter();
            let mut refusals = all.filter_map(|to| refusal(view, from, service, to, traffic));
            if let Some(closed) = refusals.next() {
                return Err(closed);
            }

            let own = view.member(&from.node).into_iter();
            let mut sources = own
                .flat_map(|m| m.host_addrs.iter().copied())
                .chain(view.advertised_by(from.node));
            service.spec.publish_from.is_none()
                || sources.any(|ip| ip.is_ipv4() == to.is_ipv4() && service.is_published_for(ip))
        }
    };

    let service = service.spec.name.clone();
    if !is_listed {
        return Err(Closed::SourceNotListed { service });
    }
    Ok(Open::Published {
        service,
        node: host.id,
        backends,
    })
}

/// All containers that a published port of the service may be forwarded to, whatever their health.
pub fn published_backends<'a>(view: &'a View, service: &Service) -> Vec<&'a Endpoint> {
    let mut backends = view.selected(service);
    backends.retain(|backend| view.internal_network(backend.ip).is_none());
    backends
}

/// Returns why the client can't reach a backend through its service. The traffic has the port of
/// the virtual IP.
fn refusal(
    view: &View,
    from: &Endpoint,
    service: &Service,
    to: &Endpoint,
    traffic: Traffic,
) -> Option<Closed> {
    if service.spec.project_vip().is_some() && !from.is_host() && from.network != to.network {
        return Some(Closed::OtherNetwork {
            from: Some(from.network.clone()),
            to: Some(to.network.clone()),
            endpoint: to.id,
        });
    }
    if view.closed_network(from.ip).is_none() && view.closed_network(to.ip).is_none() {
        return None;
    }

    let inside = match traffic {
        Traffic::Port(proto, port) => Traffic::Port(proto, service.spec.target(proto, port)),
        Traffic::Echo => traffic,
    };
    to_container(view, from, to, inside).err()
}

pub(crate) fn closed_by(network: &NetworkView) -> Closed {
    let name = network.name.clone();
    if network.enforces() {
        Closed::Policy { network: name }
    } else {
        Closed::Internal { network: name }
    }
}

/// Selects the backends that the client may reach. The load balancer may select another one, whose
/// host then refuses the connection.
fn to_service(view: &View, from: &Endpoint, service: &Service, traffic: Traffic) -> Reach {
    let mut first_refusal = None;
    let mut backends = Vec::new();
    for to in view.backends_for(service, traffic) {
        match refusal(view, from, service, to, traffic) {
            Some(closed) => first_refusal = first_refusal.or(Some(closed)),
            None => backends.push(to.id),
        }
    }

    match first_refusal {
        Some(closed) if backends.is_empty() => Err(closed),
        _ => Ok(Open::Service {
            service: service.spec.name.clone(),
            backends,
        }),
    }
}

/// Hosts answer echo requests. Their other ports are only for their own processes, unless they open
/// them.
#[deny(clippy::wildcard_enum_match_arm)]
fn to_host(view: &View, from: &Endpoint, node: NodeId, traffic: Traffic) -> Reach {
    match traffic {
        _ if from.is_host() && from.node == node => Ok(Open::Itself),
        Traffic::Echo => Ok(Open::Host { node }),
        Traffic::Port(proto, port) => {
            let guest = match from.role() {
                Role::Container | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => {
                    Guest::Containers
                }
                Role::Host => Guest::Hosts,
            };
            let port = OpenPort { guest, proto, port };

            let mut on_node = view.endpoints.iter().filter(|e| e.node == node);
            if on_node.any(|e| e.host_settings().open_ports.contains(&port)) {
                Ok(Open::HostPort { node })
            } else {
                Err(Closed::Host { node })
            }
        }
    }
}

/// Decides about traffic that passes the host. That includes a container's traffic to itself
/// through a service.
pub(crate) fn to_container(view: &View, from: &Endpoint, to: &Endpoint, traffic: Traffic) -> Reach {
    let endpoint = to.id;
    if from.is_host() {
        // As on a bridge, an internal network is open only to the container's own host.
        let Some(network) = view
            .internal_network(to.ip)
            .filter(|_| from.node != to.node)
        else {
            return Ok(Open::FromHost { endpoint });
        };
        let rule = admitted(view, from, to, traffic).map(|admission| admission.rule);
        let network = network.name.clone();
        return rule
            .map(|rule| Open::Rule { rule, endpoint })
            .ok_or(Closed::Internal { network });
    }

    let networks = networks_apart(view);
    let from_network = network_at(&networks, from.ip);
    let to_network = network_at(&networks, to.ip);
    if let (Some(one), Some(other)) = (from_network, to_network)
        && one.name == other.name
        && !one.enforces()
    {
        let network = one.name.clone();
        return Ok(Open::SameNetwork { network, endpoint });
    }

    if let Some(Admission { rule, .. }) = admitted(view, from, to, traffic) {
        return Ok(Open::Rule { rule, endpoint });
    }

    let mut ends = [to.ip, from.ip].into_iter();
    Err(match ends.find_map(|ip| view.closed_network(ip)) {
        Some(network) => closed_by(network),
        None => Closed::OtherNetwork {
            from: from_network.map(|network| network.name.clone()),
            to: to_network.map(|network| network.name.clone()),
            endpoint,
        },
    })
}

fn network_at<'a>(
    networks: &[(&'a NetworkView, Vec<Ipv4Net>)],
    ip: Ipv4Addr,
) -> Option<&'a NetworkView> {
    let (network, _) = networks
        .iter()
        .find(|(_, blocks)| blocks.iter().any(|block| block.contains(&ip)))?;
    Some(network)
}

/// Returns a rule that allows the traffic between two containers.
pub fn admitted(
    view: &View,
    from: &Endpoint,
    to: &Endpoint,
    traffic: Traffic,
) -> Option<Admission> {
    let mut admissions = admissions_of(view, to).into_iter();
    admissions
        .find(|admission| has(admission.ports, traffic) && view.selects(&admission.from, from))
}

/// The address blocks of each network without overlaps: a block that an earlier network has is left
/// out of later ones. Only misbehaving nodes create overlapping networks.
pub fn networks_apart(view: &View) -> Vec<(&NetworkView, Vec<Ipv4Net>)> {
    let mut seen: Vec<Ipv4Net> = Vec::new();
    let mut networks = Vec::new();
    for network in &view.networks {
        let mut blocks: Vec<Ipv4Net> = network
            .blocks()
            .filter(|block| {
                !seen
                    .iter()
                    .any(|net| net.contains(block) || block.contains(net))
            })
            .collect();

        // Of a network's own blocks the wider ones cover the narrower ones.
        blocks.sort_by_key(Ipv4Net::prefix_len);
        let mut widest: Vec<Ipv4Net> = Vec::new();
        for block in blocks {
            if !widest.iter().any(|wide| wide.contains(&block)) {
                widest.push(block);
            }
        }

        seen.extend(&widest);
        networks.push((network, widest));
    }
    networks
}

#[cfg(test)]
mod tests;
