//! Policy rules as they apply to single containers.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use crate::objects::{
    ALLOW_FROM_LABEL, Endpoint, PROJECT_LABEL, Rule, Selector, Service, Span, query_name,
};
use crate::outside::named_addresses;
use crate::view::View;

/// Clients that may connect to a container, and the container's ports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Admission {
    pub from: Selector,
    /// `None` for all traffic.
    pub ports: Option<Span>,
    /// The rule's text, or the container's label.
    pub rule: String,
}

impl From<&Rule> for Admission {
    fn from(rule: &Rule) -> Self {
        Self {
            from: rule.from.clone(),
            ports: rule.to.ports,
            rule: rule.shown().to_string(),
        }
    }
}

/// Clients that rules and the container's own label admit.
pub fn admissions_of(view: &View, to: &Endpoint) -> Vec<Admission> {
    let to = view.first_of(to).unwrap_or(to);
    let rules = view.rules.iter();
    let rules = rules.filter(|rule| view.selects(&rule.to.at, to));
    let published = of_published_ports(view).into_iter();
    let published = published.filter_map(|(service, rule)| service.selects(to).then_some(rule));
    let all = rules.map(Admission::from).chain(published);
    all.chain(declared(view, to)).collect()
}

/// Whether the programs of this host can't reach a container at any port.
pub fn is_closed_to_own_host(view: &View, to: &Endpoint) -> bool {
    if to.node == view.me || view.internal_network(to.ip).is_none() {
        return false;
    }

    let host = view.own_endpoints().find(|e| e.is_host());
    let mut admissions = admissions_of(view, to).into_iter();
    !admissions.any(|one| host.is_some_and(|host| view.selects(&one.from, host)))
}

/// Rules for each container that admits clients. Containers with the same rules share them.
pub type Admissions = BTreeMap<Ipv4Addr, Vec<Arc<Admission>>>;

/// Like [`admissions_of`], for all containers that admit clients.
pub fn admissions(view: &View) -> Admissions {
    let mut admissions = Admissions::new();
    for rule in &view.rules {
        let admission = Arc::new(Admission::from(rule));
        for to in view.containers_of(&rule.to.at) {
            admissions.entry(to.ip).or_default().push(admission.clone());
        }
    }

    for (service, admission) in of_published_ports(view) {
        let admission = Arc::new(admission);
        for to in view.selected(service) {
            admissions.entry(to.ip).or_default().push(admission.clone());
        }
    }

    for to in &view.endpoints {
        for admission in declared(view, to) {
            admissions
                .entry(to.ip)
                .or_default()
                .push(Arc::new(admission));
        }
    }

    for (first, second) in view.seconds() {
        match admissions.get(&first.ip).cloned() {
            Some(of_first) => admissions.insert(second.ip, of_first),
            None => admissions.remove(&second.ip),
        };
    }
    admissions
}

/// The containers that these rules admit as clients, by the rules' selectors.
pub fn clients<'a>(
    view: &'a View,
    admissions: &'a Admissions,
) -> BTreeMap<&'a Selector, Vec<&'a Endpoint>> {
    let mut clients = BTreeMap::new();
    for Admission { from, .. } in admissions.values().flatten().map(Arc::as_ref) {
        clients
            .entry(from)
            .or_insert_with(|| view.endpoints_of(from));
    }
    clients
}

/// A rule that names a member's own address admits its clients to the services that are published
/// there. So it has the same effect through every host.
fn of_published_ports(view: &View) -> Vec<(&Service, Admission)> {
    let mut found = Vec::new();
    for rule in &view.rules {
        let named = named_addresses(view, &rule.to.at);
        for ip in named.into_iter().filter(|ip| view.is_member_address(*ip)) {
            for service in view.publishing() {
                for ports in backend_ports(service, ip, rule.to.ports) {
                    let admission = Admission {
                        ports: Some(ports),
                        ..rule.into()
                    };
                    found.push((service, admission));
                }
            }
        }
    }
    found
}

/// Returns the backends' ports behind the allowed published ports at a host's address. `None`
/// allows all.
fn backend_ports(service: &Service, host: IpAddr, allowed: Option<Span>) -> Vec<Span> {
    let mut ports = Vec::new();
    for (published, forwarded) in service.spec.published() {
        if published.addr.is_some_and(|only| only != host) {
            continue;
        }
        let on_host = published.span();
        let allowed = allowed.unwrap_or(on_host);
        let Some(first) = on_host.meets(&allowed) else {
            continue;
        };

        let count = on_host.last.min(allowed.last) - first + 1;
        let target = forwarded.target + (first - on_host.first);
        ports.push(Span::new(on_host.proto, target, count));
    }
    ports
}

/// Whether a container's declaration leaves the restrictions of its clients in force, because its
/// host may not change the policy.
pub fn is_limited(view: &View, to: &Endpoint) -> bool {
    !view.may_publish(&to.node)
}

/// Clients that the container's own label names. An invalid label names nobody.
pub fn declared_clients(to: &Endpoint) -> &[(Selector, Option<Span>)] {
    &to.declaration().clients
}

/// Returns the meaning of a client in a container's label. A bare name means the container's own
/// application, if that has the name.
pub fn meant_client(view: &View, to: &Endpoint, client: &Selector) -> Selector {
    let (None, Some(name)) = (to.project(), client.bare_name()) else {
        return within_project(client.clone(), own_project(view, to, client));
    };

    let networks = [&to.network].into_iter().chain(to.networks());
    let mut own = networks.map(|network| Selector::InNetwork(name.clone(), network.clone()));
    let has_name = |own: &Selector| {
        let mut down = view.away.iter().filter(|away| !away.is_removed);
        !view.containers_of(own).is_empty() || down.any(|away| view.selects(own, &away.endpoint))
    };
    own.find(has_name).unwrap_or_else(|| client.clone())
}

/// Returns the client's Compose project if the destination is one of that project's bare names.
pub fn own_project<'a>(view: &View, client: &'a Endpoint, to: &Selector) -> Option<&'a str> {
    let (Selector::Name(name), Some(project)) = (to, client.project()) else {
        return None;
    };
    let name = name.as_str();

    let files = view
        .files
        .iter()
        .filter(|(_, file)| file.project == project);
    let mut defined = files.flat_map(|(_, file)| &file.services);
    let parts = view
        .projects
        .iter()
        .filter(|(_, part)| part.project == project);
    let mut created = parts.flat_map(|(_, part)| &part.services);
    let mut running = view.containers_of(to).into_iter();
    let is_own = running.any(|e| e.project() == Some(project) && e.has_name(name))
        || created.any(|service| query_name(&service.name) == name)
        || defined.any(|service| query_name(&service.name) == name);
    is_own.then_some(project)
}

/// Adds the Compose project as a condition, because another project may get the same name later.
pub(crate) fn within_project(selector: Selector, project: Option<&str>) -> Selector {
    let Some(project) = project else {
        return selector;
    };
    format!("{selector},{PROJECT_LABEL}={project}")
        .parse()
        .unwrap_or(selector)
}

fn declared(view: &View, to: &Endpoint) -> impl Iterator<Item = Admission> {
    let clients = declared_clients(to).iter();
    let clients = clients.map(|(from, ports)| (meant_client(view, to, from), *ports));
    clients.map(|(from, ports)| Admission {
        from: if is_limited(view, to) {
            Selector::All([from, Selector::Unrestricted].into())
        } else {
            from
        },
        ports,
        rule: format!("{ALLOW_FROM_LABEL} of {}", to.called()),
    })
}
