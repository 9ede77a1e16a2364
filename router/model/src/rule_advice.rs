//! Tells users why a rule has no effect, and which rule would allow a connection.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::NodeName;
use crate::objects::{
    BoundName, Domain, Endpoint, EndpointKind, Guest, MAX_LABEL_PART, OpenPort, Rule, Selector,
    Servers, Span, default_network, host_ports,
};
use crate::outside::named_addresses;
use crate::reach::{Traffic, behind_host, is_never_routed};
use crate::view::View;

/// Returns why the rule can never match, with the form that would.
pub fn objection(view: &View, rule: &Rule) -> Option<String> {
    let ends = [&rule.from, &rule.to.at].into_iter();
    ends.flat_map(Selector::conditions).find_map(|condition| {
        let why = flaw(view, condition)?;
        // Containers and added names may have such a name or label after all.
        let is_unused =
            view.containers_of(condition).is_empty() && named_addresses(view, condition).is_empty();
        (is_unused || matches!(condition, Selector::Outside(_)))
            .then(|| format!("{condition} {why}"))
    })
}

fn flaw(view: &View, condition: &Selector) -> Option<String> {
    match condition {
        Selector::Name(name) => flaw_of_name(view, name),
        Selector::Domain(name) => flaw_of_name(view, &name.in_cluster()?),
        Selector::Label(key, value)
            if key.ends_with(['!', '<', '>']) || value.starts_with(['=', '~']) =>
        {
            Some("is no label: conditions are KEY=VALUE, and can't be negated".to_owned())
        }
        Selector::Label(key, value) if key.len().max(value.len()) > MAX_LABEL_PART => Some(
            format!("is longer than a label can be: {MAX_LABEL_PART} bytes before and after the ="),
        ),
        Selector::Outside(net) => flaw_of_range(view, net).map(str::to_owned),
        Selector::Host(name) if !view.members.iter().any(|m| m.name == *name) => {
            Some("is no host of the cluster; see: weft node ls".to_owned())
        }
        _ => None,
    }
}

/// Whether all of these addresses are the cluster's. A wide range, such as 0.0.0.0/0, is outside
/// apart from the cluster.
pub fn is_in_cluster(view: &View, net: &IpNet) -> bool {
    let ranges = [IpNet::from(view.plan.range), view.plan.range6().into()];
    ranges.iter().any(|range| range.contains(net))
}

fn flaw_of_range(view: &View, net: &IpNet) -> Option<&'static str> {
    if is_in_cluster(view, net) {
        return Some(
            "is in the cluster; select its containers by name or label, because addresses change",
        );
    }
    let is_unrouted = net.prefix_len() > 0
        && [net.addr(), net.broadcast()]
            .into_iter()
            .all(is_never_routed);
    is_unrouted.then_some("is never routed; for multicast, allow the containers that receive it")
}

fn flaw_of_name(view: &View, name: &BoundName) -> Option<String> {
    let (first, last) = name.as_str().rsplit_once('.')?;
    if last.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some("is no valid address; use one such as 198.51.100.7, or a range".to_owned());
    }
    let containers = |name: &str| {
        let name = name.parse().map(Selector::Name);
        name.map_or_else(|_| Vec::new(), |name| view.containers_of(&name))
    };
    let exists = |name: &str| view.service(name).is_some() || !containers(name).is_empty();
    let (what, form) = match (first, last) {
        _ if first.contains('.') => return None,
        (host, "node") => ("a host", format!("@host/{host}")),
        ("all" | "tasks" | "nearest", name) if exists(name) => ("containers", name.to_owned()),
        (name, "default" | "weft") => (
            "containers",
            format!("{name},network={}", default_network()),
        ),
        (name, network)
            if containers(name)
                .iter()
                .any(|e| e.network.as_str() == network) =>
        {
            ("containers", format!("{name},network={network}"))
        }
        _ => return None,
    };
    Some(format!(
        "is a DNS name of {what}, which rules don't use; write: {form}"
    ))
}

/// Returns what the rule still lacks to take effect.
pub fn notes(view: &View, rule: &Rule) -> Vec<String> {
    let unselected = |at: &Selector| {
        let is_empty = view.containers_of(at).is_empty();
        is_empty.then(|| match likely_mistake(view, at) {
            Some(mistake) => format!("{at} selects no container yet; {mistake}"),
            None => format!("{at} selects no container yet"),
        })
    };
    let at = &rule.to.at;
    let of_servers = match (at, at.domain()) {
        (Selector::Host(name), _) => closed_port(view, name, rule.to.ports),
        (Selector::Outside(_) | Selector::Internet, _) => None,
        _ if !named_addresses(view, at).is_empty() => None,
        (_, Some(name)) => unselected(at).and_then(|_| ambiguity(view, &name)),
        (_, None) => unselected(at),
    };
    let selects_only = |at, is_so: fn(&Endpoint) -> bool| {
        view.containers_of(at).into_iter().map(is_so).min() == Some(true)
    };
    let of_target = selects_only(&rule.from, Endpoint::is_outside).then(|| {
        format!(
            "{} is an outside target, which begins no connections",
            rule.from
        )
    });
    let of_lan = selects_only(at, Endpoint::is_lan).then(|| {
        format!("{at} is a LAN, which accepts no connections; see: weft attach --outside")
    });
    unselected(&rule.from)
        .into_iter()
        .chain(of_servers)
        .chain(of_target)
        .chain(of_lan)
        .collect()
}

/// Returns the probable reason why a selector selects nothing.
fn likely_mistake(view: &View, selector: &Selector) -> Option<String> {
    let mut conditions = selector.conditions().into_iter();
    let text = conditions
        .find(|condition| view.containers_of(condition).is_empty())?
        .to_string();

    if text.contains(['"', '\'', '\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}']) {
        return Some("quotes count as part of a label, so remove them".to_owned());
    }
    if let Some(odd) = text.chars().find(|c| !c.is_ascii() && !c.is_alphanumeric()) {
        let code = u32::from(odd);
        return Some(format!(
            "it contains the invisible or unusual character U+{code:04X}"
        ));
    }

    let mut known: Vec<String> = view
        .services
        .iter()
        .map(|s| s.spec.name.to_string())
        .collect();
    known.extend(
        view.networks
            .iter()
            .map(|network| format!("network={}", network.name)),
    );
    for endpoint in &view.endpoints {
        known.extend(endpoint.names.iter().map(ToString::to_string));
        known.extend(
            endpoint
                .labels
                .iter()
                .map(|(key, value)| format!("{key}={value}")),
        );
    }
    if known.contains(&text) {
        return None;
    }
    let similar = known.iter().find(|known| {
        let is_typo =
            known.len().abs_diff(text.len()) <= 1 && strsim::osa_distance(known, &text) == 1;
        is_typo || known.eq_ignore_ascii_case(&text)
    })?;
    Some(format!("did you mean {}?", similar.escape_debug()))
}

fn ambiguity(view: &View, name: &Domain) -> Option<String> {
    let (first, network) = name.as_str().split_once('.')?;
    view.network(network).filter(|_| !name.is_wildcard())?;
    Some(format!(
        "{name} means a name outside of the cluster; for containers, write: {first},network={network}"
    ))
}

fn closed_port(view: &View, name: &NodeName, ports: Option<Span>) -> Option<String> {
    let (open, ports) = (host_ports(view.hosts_named(name).next()?), ports?);
    let (guest, proto) = (Guest::Containers, ports.proto);
    let mut numbers = ports.first..=ports.last;
    let port = numbers.find(|port| {
        !open.contains(&OpenPort {
            guest,
            proto,
            port: *port,
        })
    })?;
    Some(format!(
        "{name} does not open port {port}/{proto} to containers yet; add it there to: weft up --allow-host"
    ))
}

/// Selects a container by the name that most containers share, which replicas have in common. Of
/// several, the shortest one. A container without a name can only be selected with its whole
/// network.
pub fn selector_of(view: &View, container: &Endpoint) -> Selector {
    let names = container.names.iter();
    let names = names.map(|name| Selector::Name(name.clone().into()));
    let shared = names.max_by_key(|name| {
        let shared = view.containers_of(name).len();
        (shared, std::cmp::Reverse(name.to_string().len()))
    });
    shared.unwrap_or_else(|| Selector::Network(container.network.clone()))
}

/// Returns the destination of a rule for traffic to this address. `None` for unused addresses of
/// the cluster.
pub fn servers_at(view: &View, to: IpAddr, traffic: Traffic) -> Option<Servers> {
    let port = match traffic {
        Traffic::Port(proto, port) => Some((proto, port)),
        Traffic::Echo => None,
    };
    let servers = |at, port: Option<_>| Servers {
        at,
        ports: port.map(|(proto, port)| Span::new(proto, port, 1)),
    };
    let ip = view.overlay_ip(to);
    let of_vip = view.services.iter().find(|service| Some(service.vip) == ip);
    let of_vip = of_vip.map(|service| (&**service, port));
    let published = || {
        let host = view.member(view.member_addresses().get(&to)?)?;
        behind_host(view, (host, to), traffic).map(|(service, port)| (service, Some(port)))
    };
    if let Some((service, port)) = of_vip.or_else(published) {
        let target = port.map(|(proto, port)| (proto, service.spec.target(proto, port)));
        return Some(servers(
            Selector::Name(service.spec.name.clone().into()),
            target,
        ));
    }
    let at = match ip.map(|ip| view.endpoint_at(ip)) {
        None => Selector::Outside(to.into()),
        Some(endpoint) => match endpoint? {
            host if host.kind == EndpointKind::Host => {
                Selector::Host(view.member(&host.node)?.name.clone())
            }
            container => selector_of(view, container),
        },
    };
    Some(servers(at, port))
}

/// Returns a rule that allows the container this traffic. `name`: the name by which it found an
/// outside address.
pub fn allowing(
    view: &View,
    from: &Endpoint,
    (to, name): (IpAddr, Option<&Domain>),
    traffic: Traffic,
) -> Option<Rule> {
    let mut servers = servers_at(view, to, traffic)?;
    if let (Selector::Outside(_), Some(name)) = (&servers.at, name)
        && !view.is_member_address(to)
    {
        servers.at = name.clone().into();
    }
    Some(Rule {
        from: selector_of(view, from),
        to: servers,
    })
}
