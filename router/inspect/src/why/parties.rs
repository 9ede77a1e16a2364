//! Resolves what the user typed (names, addresses, hosts, services) to a sender and a receiver. No
//! I/O.

use std::net::{IpAddr, Ipv4Addr};

use weft_host::address_owner::{endpoint_at, host_endpoint, node_name, service_at};
use weft_model::explain::{Attempt, Facts};
use weft_model::objects::{BoundName, Domain, Endpoint, Liveness, Member, Role, Service};
use weft_model::ports::predicted;
use weft_model::reach::Traffic;
use weft_model::view::{Away, View};
use weft_model::{Label, refers_to_node};

use super::fault::Fault;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sender<'a> {
    /// A container, or the processes of a host.
    Endpoint(&'a Endpoint),
    /// A client outside the cluster.
    Outside(IpAddr),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Receiver {
    /// Name under which the sender can resolve the receiver.
    pub(crate) name: Option<String>,
    /// Name outside of the cluster.
    pub(super) outside_name: Option<Domain>,
    /// Destination address of packets.
    pub(crate) address: IpAddr,
    /// Description for the user.
    pub(crate) description: String,
    /// The name was bound to the address with `weft dns add`.
    pub(super) is_bound: bool,
}

impl Receiver {
    pub(super) fn at(address: IpAddr, description: String) -> Self {
        Self {
            name: None,
            outside_name: None,
            address,
            description,
            is_bound: false,
        }
    }
}

/// Finds the sender by a name, an id or an address.
pub(super) fn sender<'a>(view: &'a View, input: &str) -> Result<Sender<'a>, Fault> {
    if let Ok(ip) = input.parse::<IpAddr>() {
        let found = endpoint_at(view, ip).or_else(|| host_endpoint(view, host_at(view, ip)?));
        return match found {
            Some(endpoint) => Ok(Sender::Endpoint(endpoint)),
            None if (ip.is_ipv4() && view.overlay_ip(ip).is_some())
                || host_at(view, ip).is_some() =>
            {
                Err(unknown(view, input))
            }
            None => Ok(Sender::Outside(ip)),
        };
    }

    let name = short(input);
    let found = pod_called(view, input).or_else(|| called(view, name).next());
    let found = found.or_else(|| by_id(view, input));
    let found = found.or_else(|| host_endpoint(view, host_called(view, name)?));
    // The name of a service stands for any of its backends.
    let found = found.or_else(|| view.selected(service_called(view, name)?).first().copied());
    found
        .map(Sender::Endpoint)
        .ok_or_else(|| unknown(view, input))
}

/// Finds the receiver, first by the name that the `sender` would resolve. Of several addresses, it
/// prefers one that the sender may reach, because clients try them all.
pub(super) fn receiver(
    view: &View,
    facts: &Facts,
    sender: &Sender<'_>,
    input: &str,
    traffic: Option<Traffic>,
) -> Result<Receiver, Fault> {
    if let Ok(address) = input.parse::<IpAddr>() {
        return Ok(Receiver::at(address, address_in_words(view, address)));
    }

    if let Some(pod) = pod_called(view, input) {
        return Ok(to_endpoint(view, pod, None));
    }

    let is_open = |to: &Endpoint| may_reach(view, facts, sender, to, traffic);
    let name = short(input);
    if let Some(service) = service_called(view, name) {
        let name = Some(service.spec.name.to_string());
        // The name resolves to backends in internal networks, which no virtual IP leads to, if the
        // client may reach them.
        let is_only_way =
            view.backends(service).is_empty() && matches!(sender, Sender::Endpoint(_));
        if let Some(backend) = view
            .internal_backends(service, |to| is_only_way || is_open(to))
            .first()
        {
            return Ok(to_endpoint(view, backend, name));
        }

        let vip = resolved(view, service.vip, &view.backends(service));
        let description = format!("service {} at {vip}", service.spec.name);
        return Ok(Receiver {
            name,
            ..Receiver::at(vip, description)
        });
    }

    let own = match sender {
        Sender::Endpoint(from) if from.is_workload() => Some(facts.routing.endpoints(view, from)),
        Sender::Endpoint(_) | Sender::Outside(_) => None,
    };
    let mut named: Vec<&Endpoint> = called(view, name).collect();
    if let Sender::Endpoint(from) = sender
        && Domain::of_query(name).is_some()
    {
        let targets = view.outside_targets();
        let mut meant: Vec<&Endpoint> = targets.filter(|e| has_dns_name(e, name)).collect();
        View::keep_one_site(&mut meant, from.node);
        named.retain(|e| !has_dns_name(e, name) || meant.contains(e));
        // While their gateways are down, targets keep their DNS name.
        if named.is_empty() {
            named = meant;
        }
    }

    let seen = named
        .iter()
        .copied()
        .filter(|to| {
            own.as_ref()
                .is_none_or(|own| own.iter().any(|e| e.network == to.network))
        })
        .min_by_key(|to| !is_open(to));
    // A rule makes the name of a container in another network visible.
    if let Some(endpoint) = seen.or_else(|| named.iter().copied().find(|to| is_open(to))) {
        let queried = if is_qualified(input) { input } else { name };
        return Ok(to_endpoint(view, endpoint, Some(queried.to_owned())));
    }

    if let Ok(wanted) = name.parse::<BoundName>()
        && let Some(bound) = view.names.iter().find(|known| known.name == wanted)
    {
        return Ok(Receiver {
            name: Some(name.to_owned()),
            is_bound: true,
            ..Receiver::at(bound.ip, format!("{} (weft dns ls)", bound.ip))
        });
    }

    // The sender can't resolve these by name, but the user may mean them.
    let endpoint = named.first().copied().or_else(|| by_id(view, input));
    if let Some(endpoint) = endpoint {
        return Ok(to_endpoint(view, endpoint, None));
    }

    let host = host_called(view, name).ok_or_else(|| unknown(view, input))?;
    let is_ipv6 = matches!(sender, Sender::Outside(IpAddr::V6(_)));
    to_host(view, host, traffic, is_ipv6).ok_or_else(|| unknown(view, input))
}

fn may_reach(
    view: &View,
    facts: &Facts,
    sender: &Sender<'_>,
    to: &Endpoint,
    traffic: Option<Traffic>,
) -> bool {
    let Sender::Endpoint(from) = sender else {
        return false;
    };

    let attempt = Attempt {
        from,
        to: to.ip.into(),
        name: None,
        traffic: traffic.unwrap_or(Traffic::Echo),
    };
    attempt
        .decide(view, facts)
        .is_some_and(|(_, decision)| decision.is_ok())
}

fn to_endpoint(view: &View, endpoint: &Endpoint, name: Option<String>) -> Receiver {
    Receiver {
        name,
        ..Receiver::at(
            resolved(view, endpoint.ip, &[endpoint]),
            in_words(view, endpoint),
        )
    }
}

/// Returns `ip`, or its IPv6 address if the name of these servers resolves only to that.
fn resolved(view: &View, ip: Ipv4Addr, servers: &[&Endpoint]) -> IpAddr {
    if !servers.is_empty() && servers.iter().all(|server| server.is_ipv6_only()) {
        view.plan.v6(ip).into()
    } else {
        ip.into()
    }
}

/// Published ports are reached at the host's own address, all others at its address in the cluster.
fn to_host(
    view: &View,
    host: &Member,
    traffic: Option<Traffic>,
    is_ipv6: bool,
) -> Option<Receiver> {
    let table = predicted(view, host.id);
    let own = host
        .host_addrs
        .iter()
        .min_by_key(|ip| ip.is_ipv6() != is_ipv6);
    let address = if let Some(Traffic::Port(proto, port)) = traffic
        && let Some(&first) = own
        && table
            .at(first, proto, port)
            .or(table.withheld_at(first, proto, port))
            .is_some()
    {
        first
    } else {
        host_endpoint(view, host)?.ip.into()
    };

    let description = format!("host {} at {address}", host.name);
    Some(Receiver::at(address, description))
}

/// Describes an endpoint and its location.
#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn in_words(view: &View, endpoint: &Endpoint) -> String {
    let ip = endpoint.ip;
    let host = node_name(view, &endpoint.node);
    match endpoint.role() {
        Role::Host => format!("host {host} at {ip}"),
        Role::Container | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => {
            format!(
                "{} {} at {ip}, on {host}, in network {}",
                endpoint.noun(),
                endpoint.called(),
                endpoint.network
            )
        }
    }
}

/// Short form of an endpoint's location, for the place of a fault.
#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn place(view: &View, endpoint: &Endpoint) -> String {
    let host = node_name(view, &endpoint.node);
    match endpoint.role() {
        Role::Host => host.to_string(),
        Role::Container | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => {
            format!("{} on {host}", endpoint.called())
        }
    }
}

pub(super) fn address_in_words(view: &View, address: IpAddr) -> String {
    if let Some(endpoint) = endpoint_at(view, address) {
        return in_words(view, endpoint);
    }
    if let Some(service) = service_at(view, address) {
        return format!("service {} at {address}", service.spec.name);
    }
    match host_at(view, address) {
        Some(host) => format!("host {} at {address}", host.name),
        None => address.to_string(),
    }
}

fn host_at(view: &View, ip: IpAddr) -> Option<&Member> {
    view.members.iter().find(|m| m.host_addrs.contains(&ip))
}

/// Returns whether a name ends with the cluster's domain.
pub(super) fn is_qualified(name: &str) -> bool {
    name.trim_end_matches('.').ends_with(".weft.internal")
}

/// Removes the cluster's domain from a name.
fn short(input: &str) -> &str {
    let input = input.trim_end_matches('.');
    let input = input.strip_suffix(".weft.internal").unwrap_or(input);
    input.strip_suffix(".node").unwrap_or(input)
}

fn called<'a>(view: &'a View, name: &str) -> impl Iterator<Item = &'a Endpoint> {
    let full = Domain::of_query(name);
    let name = Label::near(name).ok();
    let containers = view.endpoints.iter();
    containers.filter(move |e| {
        name.as_ref().is_some_and(|name| e.names.contains(name))
            || (full.is_some() && e.outside_name() == full.as_ref())
    })
}

/// Finds a pod by `NAMESPACE/NAME`.
fn pod_called<'a>(view: &'a View, input: &str) -> Option<&'a Endpoint> {
    let (namespace, name) = input.split_once('/')?;
    let mut endpoints = view.endpoints.iter();
    endpoints.find(|e| e.is_pod_called(namespace, name))
}

fn has_dns_name(target: &Endpoint, name: &str) -> bool {
    let name = Domain::of_query(name);
    name.is_some() && target.outside_name() == name.as_ref()
}

fn by_id<'a>(view: &'a View, input: &str) -> Option<&'a Endpoint> {
    view.endpoints.iter().find(|e| e.id.to_string() == input)
}

fn service_called<'a>(view: &'a View, name: &str) -> Option<&'a Service> {
    let service = view.service(Label::near(name).ok()?.as_str())?;
    Some(service)
}

fn host_called<'a>(view: &'a View, name: &str) -> Option<&'a Member> {
    let mut members = view.members.iter();
    members.find(|m| refers_to_node(name, &m.name, &m.id.short()))
}

/// Whether the input means this endpoint of a host that is down or removed.
fn refers_to_away(input: &str, away: &Away) -> bool {
    let Away { endpoint, host, .. } = away;
    let is_named = Label::near(short(input)).is_ok_and(|name| {
        let is_host = endpoint.is_host() && Label::near(host).is_ok_and(|host| host == name);
        is_host || endpoint.names.contains(&name)
    });
    let pod = input.split_once('/');
    let is_pod = pod.is_some_and(|(namespace, name)| endpoint.is_pod_called(namespace, name));
    is_named || is_pod || endpoint.ip.to_string() == input || endpoint.has_name(input)
}

fn unknown(view: &View, input: &str) -> Fault {
    // A host that is down has no endpoint, and a removed host is no member.
    let address = input.parse().ok();
    let host = address.map_or_else(|| host_called(view, short(input)), |ip| host_at(view, ip));
    if let Some(host) = host.filter(|host| host.liveness == Liveness::Down) {
        return Fault::HostDown {
            host: host.name.to_string(),
            tried: Vec::new(),
        };
    }

    if let Some(away) = view.away.iter().find(|away| refers_to_away(input, away)) {
        let host = away.host.clone();
        return if away.is_removed {
            Fault::HostRemoved { host }
        } else {
            Fault::HostDown {
                host,
                tried: Vec::new(),
            }
        };
    }

    match input.parse() {
        Ok(address) => Fault::AddressUnused { address },
        Err(_) => Fault::NameUnknown {
            name: input.to_owned(),
            nearest: nearest(view, short(input)),
        },
    }
}

/// Returns the most similar name, if at most a third of its letters differ.
fn nearest(view: &View, name: &str) -> Option<String> {
    let containers = view.endpoints.iter().flat_map(|e| &e.names);
    let containers = containers.map(Label::as_str);
    let services = view.services.iter().map(|s| s.spec.name.as_str());
    let bound = view.names.iter().map(|bound| bound.name.as_str());
    let hosts = view.members.iter().map(|m| m.name.as_str());
    let all = services.chain(containers).chain(bound).chain(hosts);

    let name = name.to_ascii_lowercase();
    let near = all.map(|known| (strsim::damerau_levenshtein(known, &name), known));
    let near = near.filter(|(by, known)| *by <= known.len().max(3) / 3);
    near.min().map(|(_, known)| known.to_string())
}

#[cfg(test)]
pub(super) mod tests {
    use weft_model::objects::{Abilities, ManualName, ServicePort, ServiceSpec};
    use weft_model::{AddressPlan, ClusterId, EndpointId, NodeId, Proto};

    use super::*;
    use weft_model::objects::EndpointKind;

    const NODES: [NodeId; 2] = [NodeId([1; 32]), NodeId([2; 32])];

    pub(crate) fn label(text: &str) -> Label {
        Label::parse(text).unwrap()
    }

    /// Hosts `h1` and `h2`; container `client` on the first; `db`, and `vault` in network blue, on
    /// the second.
    pub(crate) fn view() -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        let mut view = View::empty(NODES[0], cluster, plan);
        for (number, (node, name)) in (1u8..).zip(NODES.into_iter().zip(["h1", "h2"])) {
            let mut member = Member::new(node, label(name));
            member.host_addrs = vec![[192, 0, 2, number].into()];
            view.members.push(member);
            view.abilities.insert(node, Abilities::OURS);
            let host_endpoint =
                Endpoint::new(EndpointId([number; 8]), node, [10, 32, 0, number].into());
            view.endpoints.push(Endpoint {
                kind: EndpointKind::Host,
                ..host_endpoint
            });
        }
        let network = |name: &str, net: &str| {
            weft_model::objects::NetworkView::new(label(name), net.parse().unwrap())
        };
        view.networks = vec![
            network("default", "10.32.0.0/16"),
            network("blue", "10.33.0.0/20"),
        ];
        let containers = [
            ("client", NODES[0], [10, 32, 0, 11], "default"),
            ("db", NODES[1], [10, 32, 0, 12], "default"),
            ("vault", NODES[1], [10, 33, 0, 13], "blue"),
        ];
        for (name, node, ip, network) in containers {
            let mut endpoint = Endpoint::new(EndpointId([ip[3]; 8]), node, ip.into());
            endpoint.names = vec![label(name)];
            endpoint.network = label(network);
            view.endpoints.push(endpoint);
        }
        view
    }

    pub(crate) fn add_service(view: &mut View, name: &str, port: ServicePort) {
        let spec = ServiceSpec::new(label(name), vec![port]);
        view.services.push(spec.at([10, 47, 0, 9].into()).into());
    }

    fn destination(view: &View, from: &str, to: &str) -> Result<(Option<String>, String), Fault> {
        let found = receiver(view, &Facts::default(), &sender(view, from)?, to, None)?;
        Ok((found.name, found.address.to_string()))
    }

    #[test]
    fn names_addresses_hosts_and_services_are_found() {
        let mut view = view();
        let db = (Some("db".to_owned()), "10.32.0.12".to_owned());
        assert_eq!(destination(&view, "client", "db"), Ok(db.clone()));
        assert_eq!(
            destination(&view, "10.32.0.11", "DB.weft.internal."),
            Ok(("DB.weft.internal.".to_owned().into(), db.1))
        );
        assert_eq!(destination(&view, "h1", "h2").unwrap().1, "10.32.0.2");
        assert_eq!(
            destination(&view, "192.0.2.1", "h2.node.weft.internal")
                .unwrap()
                .1,
            "10.32.0.2"
        );
        // A container of another network is found, but can't be resolved by name.
        assert_eq!(
            destination(&view, "client", "vault").unwrap(),
            (None, "10.33.0.13".to_owned())
        );
        assert_eq!(
            destination(&view, "h1", "vault").unwrap().0.as_deref(),
            Some("vault")
        );
        add_service(&mut view, "db", ServicePort::new(Proto::Tcp, 80));
        assert_eq!(destination(&view, "client", "db").unwrap().1, "10.47.0.9");
        view.names.push(ManualName {
            name: label("old").into(),
            ip: [10, 32, 0, 99].into(),
        });
        let sender = sender(&view, "client").unwrap();
        assert!(
            receiver(&view, &Facts::default(), &sender, "old", None)
                .unwrap()
                .is_bound
        );
        assert!(matches!(
            super::sender(&view, "198.51.100.7"),
            Ok(Sender::Outside(_))
        ));
    }

    #[test]
    fn published_port_is_reached_at_the_hosts_own_address() {
        let mut view = view();
        let port = ServicePort::new(Proto::Tcp, 80).published(None, 8080);
        add_service(&mut view, "db", port);
        let sender = sender(&view, "h1").unwrap();
        let at = |port| {
            let traffic = Some(Traffic::Port(Proto::Tcp, port));
            let receiver = receiver(&view, &Facts::default(), &sender, "h2", traffic).unwrap();
            receiver.address.to_string()
        };
        assert_eq!(at(8080), "192.0.2.2");
        assert_eq!(at(22), "10.32.0.2");
    }

    #[test]
    fn nearest_name_is_proposed_for_an_unknown_one() {
        let view = view();
        let proposed = |input: &str| match destination(&view, "client", input) {
            Err(Fault::NameUnknown { nearest, .. }) => nearest,
            other => panic!("{other:?}"),
        };
        assert_eq!(proposed("valut").as_deref(), Some("vault"));
        assert_eq!(proposed("bd").as_deref(), Some("db"));
        assert_eq!(proposed("printer"), None);
        assert_eq!(
            destination(&view, "clinet", "db"),
            Err(Fault::NameUnknown {
                name: "clinet".to_owned(),
                nearest: Some("client".to_owned())
            })
        );
    }
}
