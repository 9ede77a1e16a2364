//! Tells users why a rule has no effect, and which rule would allow a connection.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::admissions::within_project;
use crate::binding::{applications, is_defined};
use crate::claims;
use crate::objects::{
    Binding, BoundName, Domain, Endpoint, Guest, MAX_LABEL_PART, NetworkView, OpenPort,
    POD_NAMESPACE_LABEL, Role, Rule, Selector, Servers, Service, Span, default_network,
};
use crate::outside::named_addresses;
use crate::reach::{Traffic, behind_host, is_never_routed};
use crate::shared_names::SharedName;
use crate::view::{View, node_name};
use crate::{NetworkName, NodeName};

/// A condition of a rule that can never match.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{condition} {flaw}")]
pub struct Objection {
    condition: Selector,
    flaw: Flaw,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Flaw {
    #[error("is no label: conditions are KEY=VALUE, and can't be negated")]
    Operator,
    #[error("is longer than a label can be: {MAX_LABEL_PART} bytes before and after the =")]
    LongLabel,
    #[error("is no host of the cluster; see: weft node ls")]
    UnknownHost,
    #[error("is in the cluster; select its containers by name or label, because addresses change")]
    InCluster,
    #[error("is never routed; for multicast, allow the containers that receive it")]
    NeverRouted,
    #[error("is no valid address; use one such as 198.51.100.7, or a range")]
    InvalidAddress,
    #[error("is a DNS name of a host, which rules don't use; write: @host/{host}")]
    HostDnsName { host: String },
    #[error("is a DNS name of containers, which rules don't use; write: {selector}")]
    ContainerDnsName { selector: String },
}

/// Returns why the rule can never match, with the form that would.
pub fn objection(view: &View, rule: &Rule) -> Option<Objection> {
    let ends = [&rule.from, &rule.to.at].into_iter();
    for condition in ends.flat_map(Selector::conditions) {
        let Some(flaw) = flaw(view, condition) else {
            continue;
        };

        // Containers and added names may have such a name or label after all.
        let is_unused =
            view.containers_of(condition).is_empty() && named_addresses(view, condition).is_empty();
        if is_unused || matches!(condition, Selector::Outside(_)) {
            return Some(Objection {
                condition: condition.clone(),
                flaw,
            });
        }
    }
    None
}

fn flaw(view: &View, condition: &Selector) -> Option<Flaw> {
    match condition {
        Selector::Name(name) => flaw_of_name(view, name),
        Selector::Domain(name) => flaw_of_name(view, &name.in_cluster()?),
        Selector::Label(key, value)
            if key.ends_with(['!', '<', '>']) || value.starts_with(['=', '~']) =>
        {
            Some(Flaw::Operator)
        }
        Selector::Label(key, value) if key.len().max(value.len()) > MAX_LABEL_PART => {
            Some(Flaw::LongLabel)
        }
        Selector::Outside(net) => flaw_of_range(view, net),
        Selector::Host(name) | Selector::FromHost(Some(name))
            if !view.members.iter().any(|m| m.name == *name) =>
        {
            Some(Flaw::UnknownHost)
        }
        _ => None,
    }
}

/// Whether all of these addresses are the cluster's. A wide range, such as 0.0.0.0/0, is outside
/// apart from the cluster.
pub fn is_in_cluster(view: &View, net: &IpNet) -> bool {
    match net {
        IpNet::V4(net) => claims::cover(&claims::claimed(view), net),
        IpNet::V6(net) => view.plan.range6().contains(net),
    }
}

fn flaw_of_range(view: &View, net: &IpNet) -> Option<Flaw> {
    if is_in_cluster(view, net) {
        return Some(Flaw::InCluster);
    }
    let is_unrouted = net.prefix_len() > 0
        && [net.addr(), net.broadcast()]
            .into_iter()
            .all(is_never_routed);
    is_unrouted.then_some(Flaw::NeverRouted)
}

fn flaw_of_name(view: &View, name: &BoundName) -> Option<Flaw> {
    let (first, last) = name.as_str().rsplit_once('.')?;
    if last.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(Flaw::InvalidAddress);
    }
    if first.contains('.') {
        return None;
    }

    let selector = match (first, last) {
        (host, "node") => {
            return Some(Flaw::HostDnsName {
                host: host.to_owned(),
            });
        }
        ("all" | "tasks" | "nearest", name)
            if view.service(name).is_some() || !containers_named(view, name).is_empty() =>
        {
            name.to_owned()
        }
        (name, "default" | "weft") => format!("{name},network={}", default_network()),
        (name, network)
            if containers_named(view, name)
                .iter()
                .any(|e| e.network.as_str() == network) =>
        {
            format!("{name},network={network}")
        }
        _ => return None,
    };
    Some(Flaw::ContainerDnsName { selector })
}

fn containers_named<'a>(view: &'a View, name: &str) -> Vec<&'a Endpoint> {
    match name.parse() {
        Ok(name) => view.containers_of(&Selector::Name(name)),
        Err(_) => Vec::new(),
    }
}

/// Returns what the rule still lacks to take effect.
pub fn notes(view: &View, rule: &Rule) -> Vec<String> {
    let from = &rule.from;
    let at = &rule.to.at;

    let is_from_lan = selects_only(view, from, Endpoint::is_lan);

    let mut notes = Vec::new();
    notes.extend(
        [from, at]
            .into_iter()
            .filter_map(|end| note_if_pod_name(view, end)),
    );
    let shared = [from, at].map(|end| SharedName::of_selector(view, end));
    notes.extend(shared.iter().flatten().map(SharedName::advice));
    notes.extend(note_if_empty(view, from));
    notes.extend(match (at, at.domain()) {
        (Selector::Host(name), _) if is_from_lan => Some(format!(
            "{from} is a LAN, which reaches hosts only at their own addresses, so this rule has no \
             effect; the firewall of {name} decides there"
        )),
        (Selector::Host(name), _) => closed_port(view, name, rule.to.ports),
        (Selector::Outside(_) | Selector::Internet, _) => None,
        _ if !named_addresses(view, at).is_empty() => None,
        (_, Some(name)) if view.containers_of(at).is_empty() => ambiguity(view, &name),
        _ => note_if_empty(view, at),
    });

    if selects_only(view, from, Endpoint::is_outside) {
        notes.push(format!(
            "{from} is an outside target, which begins no connections"
        ));
    }
    if selects_only(view, at, Endpoint::is_lan) {
        notes.push(format!(
            "{at} is a LAN, which accepts no connections; see: weft attach --outside"
        ));
    }

    let is_outside_name = at.domain().is_some()
        && view.containers_of(at).is_empty()
        && named_addresses(view, at).is_empty();
    let is_outside = is_outside_name || matches!(at, Selector::Outside(_) | Selector::Internet);
    if is_outside && selects_only(view, from, |e| e.is_lan() || e.is_device()) {
        notes.push(format!(
            "{from} reaches only the cluster's addresses through weft; see: weft attach --outside"
        ));
    }
    notes
}

/// Returns the networks in which these containers accept clients without a rule. Before any network
/// enforces the policy, nobody expects protection.
pub fn unenforced_networks(view: &View, servers: &[&Endpoint]) -> BTreeSet<NetworkName> {
    if !view.networks.iter().any(NetworkView::enforces) {
        return BTreeSet::new();
    }
    let containers = servers
        .iter()
        .filter(|one| matches!(one.role(), Role::Container));
    let networks = containers.filter_map(|one| view.network(one.network.as_str()));
    let open = networks.filter(|network| !network.enforces());
    open.map(|network| network.name.clone()).collect()
}

fn note_if_pod_name(view: &View, selector: &Selector) -> Option<String> {
    let (name, _) = Binding::in_selector(selector)?;
    let selected = view.containers_of(selector);
    let is_named = |e: &&Endpoint| e.is_pod() && e.called().as_str() == name.as_str();
    let pod = pod_selector(selected.into_iter().find(is_named)?)?;
    Some(format!(
        "{name} selects the pods of this name in all namespaces; for one of them, write: {pod}"
    ))
}

fn selects_only(view: &View, selector: &Selector, has_role: fn(&Endpoint) -> bool) -> bool {
    let selected = view.containers_of(selector);
    !selected.is_empty() && selected.into_iter().all(has_role)
}

fn note_if_empty(view: &View, selector: &Selector) -> Option<String> {
    if !view.containers_of(selector).is_empty() {
        return None;
    }
    Some(match likely_mistake(view, selector) {
        Some(mistake) => format!("{selector} selects no container yet; {mistake}"),
        None => format!("{selector} selects no container yet"),
    })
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
    if name.is_wildcard() || view.network(network).is_none() {
        return None;
    }
    Some(format!(
        "{name} means a name outside of the cluster; for containers, write: \
         {first},network={network}"
    ))
}

fn closed_port(view: &View, name: &NodeName, ports: Option<Span>) -> Option<String> {
    let open = &view.hosts_named(name).next()?.host_settings().open_ports;
    let ports = ports?;
    let proto = ports.proto;

    let mut numbers = ports.first..=ports.last;
    let port = numbers.find(|port| {
        !open.contains(&OpenPort {
            guest: Guest::Containers,
            proto,
            port: *port,
        })
    })?;
    Some(format!(
        "{name} does not open port {port}/{proto} to containers yet; add it there to: weft up \
         --allow-host"
    ))
}

/// Selects a container by the name that most containers share, which replicas have in common. Of
/// several, the shortest one. A container without a name can only be selected with its whole
/// network. A pod's name alone would also select its namesakes in other namespaces.
pub fn selector_of(view: &View, container: &Endpoint) -> Selector {
    let container = view.first_of(container).unwrap_or(container);
    if container.is_host() {
        return Selector::FromHost(Some(node_name(view, &container.node)));
    }
    if let Some(pod) = pod_selector(container) {
        return pod;
    }

    let names = container.names.iter();
    let names = names.map(|name| Selector::Name(name.clone().into()));
    let shared = names.max_by_key(|name| {
        let shared = view.containers_of(name).len();
        (shared, std::cmp::Reverse(name.to_string().len()))
    });
    let shared = shared.unwrap_or_else(|| Selector::Network(container.network.clone()));
    match (container.project(), shared.bare_name()) {
        (None, Some(name)) if is_ambiguous(view, name) => {
            Binding::Network(container.network.clone()).selector(name)
        }
        (project, _) => within_project(shared, project),
    }
}

/// Whether several running applications have the name.
fn is_ambiguous(view: &View, name: &BoundName) -> bool {
    let all = view.containers_of(&Selector::Name(name.clone()));
    let first = all.first().map(|first| Binding::of(first));
    first.is_some_and(|first| !all.iter().all(|other| first.includes(other)))
}

/// Turns `web` into `*/web` if a command would refuse the bare name.
pub(crate) fn for_all_namesakes(view: &View, end: &Selector) -> Selector {
    match end.bare_name() {
        Some(name) if !is_defined(view, name) && applications(view, name).len() > 1 => {
            Selector::Everywhere(name.clone())
        }
        _ => end.clone(),
    }
}

/// Selects the backends of a service.
pub fn service_selector(view: &View, service: &Service) -> Selector {
    let name = Selector::Name(service.spec.name.clone().into());
    within_project(name, common_project(&view.selected(service)))
}

/// Turns `web` into `shop/web` if all containers of that name belong to this project.
pub(crate) fn in_common_project(view: &View, selector: Selector) -> Selector {
    let project = match selector {
        Selector::Name(_) => common_project(&view.containers_of(&selector)),
        _ => None,
    };
    within_project(selector, project)
}

pub(crate) fn common_project<'a>(containers: &[&'a Endpoint]) -> Option<&'a str> {
    let first = containers.first()?.project();
    first.filter(|_| containers.iter().all(|one| one.project() == first))
}

fn pod_selector(pod: &Endpoint) -> Option<Selector> {
    let namespace = pod
        .labels
        .get(POD_NAMESPACE_LABEL)
        .filter(|_| pod.is_pod())?;
    // Pods that 0.4.0 has attached have no full name.
    let text = match pod.full_names().next() {
        Some(name) => name.to_owned(),
        None => format!("{},{POD_NAMESPACE_LABEL}={namespace}", pod.called()),
    };
    text.parse().ok()
}

/// Returns the destination of a rule for traffic to this address. `None` for unused addresses of
/// the cluster.
#[deny(clippy::wildcard_enum_match_arm)]
pub fn servers_at(view: &View, to: IpAddr, traffic: Traffic) -> Option<Servers> {
    if let Some((service, at_vip)) = service_at(view, to, traffic) {
        let ports = match at_vip {
            Traffic::Port(proto, port) => {
                Some(Span::new(proto, service.spec.target(proto, port), 1))
            }
            Traffic::Echo => None,
        };
        let at = service_selector(view, service);
        return Some(Servers { at, ports });
    }

    let at = match view.overlay_ip(to) {
        None => Selector::Outside(to.into()),
        Some(ip) => {
            let endpoint = view.endpoint_at(ip)?;
            match endpoint.role() {
                Role::Host => Selector::Host(view.member(&endpoint.node)?.name.clone()),
                Role::Container | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => {
                    selector_of(view, endpoint)
                }
            }
        }
    };
    let ports = match traffic {
        Traffic::Port(proto, port) => Some(Span::new(proto, port, 1)),
        Traffic::Echo => None,
    };
    Some(Servers { at, ports })
}

/// Returns the service at a virtual IP or a published port, and the traffic with the port of its
/// virtual IP.
fn service_at(view: &View, to: IpAddr, traffic: Traffic) -> Option<(&Service, Traffic)> {
    let ip = view.overlay_ip(to);
    if let Some(service) = view.services.iter().find(|service| Some(service.vip) == ip) {
        return Some((service, traffic));
    }

    let host = view.member(view.member_addresses().get(&to)?)?;
    let (claim, at_vip) = behind_host(view, host, to, traffic)?;
    Some((claim.by.service, at_vip))
}

/// Returns a rule that allows the container this traffic. `name`: the name by which it found an
/// outside address.
pub fn allowing(
    view: &View,
    from: &Endpoint,
    to: IpAddr,
    name: Option<&Domain>,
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
