//! Resolves what the user typed (names, addresses, hosts, services) to a sender and a receiver. No
//! I/O.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use weft_dns::zone::{Project, Reason, Resolution, Target};
use weft_host::address_owner::{endpoint_at, host_endpoint, service_at};
use weft_model::admissions::own_project;
use weft_model::explain::{Attempt, Facts};
use weft_model::objects::{
    Domain, Endpoint, Liveness, Member, QualifiedName, Role, Selector, Service,
};
use weft_model::ports::predicted;
use weft_model::reach::Traffic;
use weft_model::shared_names::SharedName;
use weft_model::text::plain;
use weft_model::view::{Away, View, node_name};
use weft_model::{Label, refers_to_node};

use super::fault::Fault;
use super::names::SenderNames;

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
    let found = pod_called(view, input).or_else(|| called(view, name).min_by_key(|e| e.is_spare));
    let found = found.or_else(|| by_id(view, input));
    let found = found.or_else(|| host_endpoint(view, host_called(view, name)?));
    // The name of a service stands for any of its backends.
    let found = found.or_else(|| view.selected(service_called(view, name)?).first().copied());
    found
        .map(Sender::Endpoint)
        .ok_or_else(|| unknown(view, input))
}

/// Returns the projects among which [`sender`] had to choose.
pub(super) fn shared_sender(view: &View, input: &str) -> Option<SharedName> {
    SharedName::among(short(input), called(view, short(input)))
}

/// Finds the receiver, first by the name that the `sender` would resolve. Of several addresses, it
/// prefers one that the sender may reach, because clients try them all.
pub(super) fn receiver(
    view: &View,
    facts: &Facts,
    sender: &Sender<'_>,
    project: Option<Arc<Project>>,
    input: &str,
    traffic: Option<Traffic>,
) -> Result<Receiver, Fault> {
    if let Ok(address) = input.parse::<IpAddr>() {
        return Ok(Receiver::at(address, address_in_words(view, address)));
    }

    if let Some(pod) = pod_called(view, input) {
        return Ok(to_endpoint(view, pod, None));
    }

    if input.parse::<QualifiedName>().is_ok() {
        return called(view, input)
            .min_by_key(|to| (to.is_spare, !may_reach(view, facts, sender, to, traffic)))
            .map(|to| to_endpoint(view, to, None))
            .ok_or_else(|| unknown(view, input));
    }

    let names = SenderNames::new(view, facts, sender, project);
    let Some(Resolution { reason, target }) = names.resolve(input) else {
        // The user may mean a container or a host that the sender can't resolve.
        let is_foreign = |to: &Endpoint| {
            names.leaves_project(input, to) || leaves_remote_project(view, sender, input, to)
        };
        return match called(view, short(input)).min_by_key(|to| is_foreign(to)) {
            Some(to) if is_foreign(to) => absent(view, names.project().unwrap_or_default(), input),
            Some(to) => Ok(to_endpoint(view, to, None)),
            None => {
                to_host_called(view, sender, input, traffic).ok_or_else(|| unknown(view, input))
            }
        };
    };

    let name = Some(input.to_owned());
    let at = |ip: Ipv4Addr| Receiver::at(ip.into(), address_in_words(view, ip.into()));
    let found = match target {
        Target::Service(service) => Some(to_service(view, sender, service, name)),
        Target::Endpoints(endpoints) => endpoints
            .into_iter()
            // Names outlast their host by a minute. The trace explains a target's lost gateways.
            .filter(|to| reason == Reason::OutsideTarget || view.endpoint_at(to.ip).is_some())
            .min_by_key(|to| !may_reach(view, facts, sender, to, traffic))
            .map(|to| to_endpoint(view, to, name)),
        Target::Hosts(ips) if reason == Reason::OwnHost => ips.first().copied().map(at),
        Target::Hosts(_) => to_host_called(view, sender, input, traffic),
        Target::NameServer => Some(at(view.plan.dns4())),
        Target::Addresses(ips) => ips.first().map(|ip| Receiver {
            name: Some(short(input).to_owned()),
            is_bound: true,
            ..Receiver::at(*ip, format!("{ip} (weft dns ls)"))
        }),
        Target::Ports => None,
        Target::Absent => return absent(view, names.project().unwrap_or_default(), input),
    };

    let mut receiver = found.ok_or_else(|| unknown(view, input))?;
    if reason == Reason::Project {
        receiver.description += ", of the sender's Compose project";
    }
    Ok(receiver)
}

/// Like [`SenderNames::leaves_project`], by the file that another host has announced.
fn leaves_remote_project(view: &View, sender: &Sender<'_>, input: &str, to: &Endpoint) -> bool {
    let (Sender::Endpoint(from), Ok(name)) = (sender, input.parse::<Selector>()) else {
        return false;
    };
    let projects = own_project(view, from, &name).zip(to.project());
    from.node != view.me && projects.is_some_and(|(own, other)| own != other)
}

/// Explains a name of the sender's project that resolves to nothing.
fn absent(view: &View, project: &str, input: &str) -> Result<Receiver, Fault> {
    let is_own = |endpoint: &Endpoint| endpoint.project() == Some(project);
    // The container runs in another network.
    if let Some(endpoint) = called(view, short(input)).find(|endpoint| is_own(endpoint)) {
        return Ok(to_endpoint(view, endpoint, None));
    }

    let mut away = view.away.iter();
    match away.find(|away| is_own(&away.endpoint) && refers_to_away(input, away)) {
        Some(away) => Err(host_fault(away)),
        None => Err(Fault::ProjectNameAbsent {
            name: input.to_owned(),
            project: plain(project.to_owned()),
        }),
    }
}

fn to_service(
    view: &View,
    sender: &Sender<'_>,
    service: &Service,
    name: Option<String>,
) -> Receiver {
    let backends = view.backends(service);
    // No virtual IP is forwarded into an internal network, so the sender needs a rule for the
    // backend itself.
    if backends.is_empty()
        && matches!(sender, Sender::Endpoint(_))
        && let Some(backend) = view.internal_backends(service, |_| true).first()
    {
        return to_endpoint(view, backend, name);
    }

    let vip = resolved(view, service.vip, &backends);
    Receiver {
        name,
        ..Receiver::at(
            vip,
            format!("service {} at {vip}", service.spec.shown_name()),
        )
    }
}

fn to_host_called(
    view: &View,
    sender: &Sender<'_>,
    input: &str,
    traffic: Option<Traffic>,
) -> Option<Receiver> {
    let is_ipv6 = matches!(sender, Sender::Outside(IpAddr::V6(_)));
    to_host(view, host_called(view, short(input))?, traffic, is_ipv6)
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
                view.first_of(endpoint).unwrap_or(endpoint).called(),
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
            format!(
                "{} on {host}",
                view.first_of(endpoint).unwrap_or(endpoint).called()
            )
        }
    }
}

pub(super) fn address_in_words(view: &View, address: IpAddr) -> String {
    if let Some(endpoint) = endpoint_at(view, address) {
        return in_words(view, endpoint);
    }
    if let Some(service) = service_at(view, address) {
        return format!("service {} at {address}", service.spec.shown_name());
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
pub(super) fn short(input: &str) -> &str {
    let input = input.trim_end_matches('.');
    let input = input.strip_suffix(".weft.internal").unwrap_or(input);
    input.strip_suffix(".node").unwrap_or(input)
}

fn called<'a>(view: &'a View, name: &str) -> impl Iterator<Item = &'a Endpoint> {
    let full = Domain::of_query(name);
    // As in a rule, `shop/front` also means the project's backends of the service `front`.
    let qualified = name
        .parse::<Selector>()
        .ok()
        .filter(|_| name.parse::<QualifiedName>().is_ok());
    let containers = view.endpoints.iter();
    containers.filter(move |e| {
        e.is_called(name)
            || qualified
                .as_ref()
                .is_some_and(|selector| view.selects(selector, e))
            || (full.is_some() && e.outside_name() == full.as_ref())
    })
}

/// Finds a pod by `NAMESPACE/NAME`.
fn pod_called<'a>(view: &'a View, input: &str) -> Option<&'a Endpoint> {
    let (namespace, name) = input.split_once('/')?;
    let mut endpoints = view.endpoints.iter();
    endpoints.find(|e| e.is_pod_called(namespace, name))
}

fn by_id<'a>(view: &'a View, input: &str) -> Option<&'a Endpoint> {
    view.endpoints.iter().find(|e| e.id.to_string() == input)
}

fn service_called<'a>(view: &'a View, name: &str) -> Option<&'a Service> {
    // `shop/web` is not the service `shop-web`.
    if name.contains('/') {
        return None;
    }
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
        is_host || endpoint.is_called(short(input))
    });
    let pod = input.split_once('/');
    let is_pod = pod.is_some_and(|(namespace, name)| endpoint.is_pod_called(namespace, name));
    is_named || is_pod || endpoint.ip.to_string() == input || endpoint.has_name(input)
}

fn host_fault(away: &Away) -> Fault {
    let host = away.host.clone();
    if away.is_removed {
        Fault::HostRemoved { host }
    } else {
        Fault::HostDown {
            host,
            tried: Vec::new(),
        }
    }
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
        return host_fault(away);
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
    let in_projects = view.endpoints.iter().flat_map(|e| {
        let names = e.names.iter();
        names.filter_map(|name| QualifiedName::new(e.project()?, name.as_str()))
    });
    let in_projects: Vec<String> = in_projects.map(|name| name.to_string()).collect();
    let all = services.chain(containers).chain(bound).chain(hosts);
    let all = all.chain(in_projects.iter().map(String::as_str));

    let name = name.to_ascii_lowercase();
    let near = all.map(|known| (strsim::damerau_levenshtein(known, &name), known));
    let near = near.filter(|(by, known)| *by <= known.len().max(3) / 3);
    near.min().map(|(_, known)| known.to_string())
}

#[cfg(test)]
pub(super) mod tests {
    use weft_model::objects::{ManualName, ServicePort, ServiceSpec};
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
        let found = receiver(
            view,
            &Facts::default(),
            &sender(view, from)?,
            None,
            to,
            None,
        )?;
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
            receiver(&view, &Facts::default(), &sender, None, "old", None)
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
            let receiver =
                receiver(&view, &Facts::default(), &sender, None, "h2", traffic).unwrap();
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
