//! `weft policy explain`: whether all clients of a rule reach all of its destinations, decided as
//! the packet filter does.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::admissions::declared_clients;
use crate::admissions::{own_project, within_project};
use crate::objects::{DETAILS_LABEL, Domain, Endpoint, Explanation, Rule, Selector, Servers, Span};
use crate::outside::{Outside, has_rule_for_name, may_look_up_all, named_addresses};
use crate::reach::{
    Closed, Open, Reach, Traffic, closed_by, is_never_routed, reach_with, to_container,
};
use crate::routing::Routing;
use crate::rule_advice::{
    Objection, allowing, for_all_namesakes, in_common_project, objection, selector_of,
};
use crate::shared_names::SharedName;
use crate::view::View;

/// Limit of the combinations of client, destination and port that are checked.
const MAX_CHECKS: usize = 20_000;
/// Stands for the internet, and for a name without known addresses. No machine has it (RFC 7526).
const ANY_PUBLIC: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 88, 99, 1));

/// Facts besides the view.
#[derive(Debug, Default)]
pub struct Facts {
    /// Routes of the clients.
    pub routing: Routing,
    /// Networks of this host's interfaces, and the addresses that lookups of its containers have
    /// opened.
    pub local: Outside,
    /// Addresses of the destination, if it is an outside name.
    pub resolved: BTreeSet<IpAddr>,
}

/// One connection of a container.
#[derive(Clone, Copy, Debug)]
pub struct Attempt<'a> {
    pub from: &'a Endpoint,
    pub to: IpAddr,
    /// Outside name that the container looks up first.
    pub name: Option<&'a Domain>,
    pub traffic: Traffic,
}

impl<'a> Attempt<'a> {
    /// Returns the endpoint that the container uses, and the decision. `None` if the traffic leaves
    /// by another network, where no policy applies.
    pub fn decide(&self, view: &'a View, facts: &Facts) -> Option<(&'a Endpoint, Reach)> {
        let from = facts.routing.source(view, self.from, self.to)?;

        let mut outside = self.name.map_or_else(Outside::default, |name| {
            Outside::after_lookup(name, [self.to].into())
        });
        if from.node == view.me {
            outside.lans.clone_from(&facts.local.lans);
            for (name, ips) in &facts.local.names {
                outside.names.entry(name.clone()).or_default().extend(ips);
            }
        }

        let decision = match view.closed_network(from.ip) {
            Some(network)
                if self
                    .name
                    .is_some_and(|name| !may_look_up(view, facts, from, name)) =>
            {
                Err(closed_by(network))
            }
            _ => reach_with(view, &outside, from.ip.into(), self.to, self.traffic),
        };
        Some((from, decision))
    }

    /// Returns the commands that lift the policy's refusal.
    pub fn repair(&self, view: &View, from: &Endpoint) -> Option<String> {
        let rule = allowing(view, from, self.to, self.name, self.traffic)?;
        let mut command = rule.command("allow");

        // The name of a member's address needs a rule of its own, or the container can't look it
        // up.
        if let Some(name) = self.name
            && rule.to.at.domain().as_ref() != Some(name)
            && view.closed_network(from.ip).is_some()
            && !has_rule_for_name(view, from, name)
        {
            let to = Servers {
                at: name.clone().into(),
                ..rule.to
            };
            command = command.and(Rule { to, ..rule }.command("allow"));
        }
        Some(command.to_string())
    }
}

/// Whether any endpoint of the client's container may resolve this outside name.
fn may_look_up(view: &View, facts: &Facts, client: &Endpoint, name: &Domain) -> bool {
    facts.routing.endpoints(view, client).iter().any(|e| {
        view.closed_network(e.ip).is_none()
            || has_rule_for_name(view, e, name)
            || may_look_up_all(view, e)
    })
}

/// Returns the outside name that the question is about, which the caller should resolve.
pub fn outside_name(view: &View, question: &Rule) -> Option<Domain> {
    let at = &question.to.at;
    let is_inside = !view.containers_of(at).is_empty() || !named_addresses(view, at).is_empty();
    at.domain().filter(|name| name.is_wildcard() || !is_inside)
}

/// Reason why a question has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExplainError {
    #[error("no container matches \"{0}\"; see: weft ps")]
    NoMatch(Selector),
    #[error(transparent)]
    NeverMatches(#[from] Objection),
}

impl ExplainError {
    /// The error for an end of the question that selects nothing.
    fn unmatched(view: &View, question: &Rule, end: &Selector) -> Self {
        objection(view, question).map_or_else(|| Self::NoMatch(end.clone()), Self::NeverMatches)
    }
}

/// Checks each client against each destination and port, up to the first refusal.
pub fn explain(view: &View, facts: &Facts, question: &Rule) -> Result<Explanation, ExplainError> {
    let question = &question.with_ends(question.ends().map(|end| end.clone().without_star()));
    let clients = view.containers_of(&question.from);
    if clients.is_empty() {
        return Err(ExplainError::unmatched(view, question, &question.from));
    }
    let name = outside_name(view, question);
    if name.is_some()
        && let Some(objection) = objection(view, question)
    {
        return Err(objection.into());
    }

    let shared = [&question.from, &question.to.at].map(|end| SharedName::of_selector(view, end));
    let shared: Vec<String> = shared.iter().flatten().map(SharedName::advice).collect();
    let mut notes = shared.clone();
    let servers = view.containers_of(&question.to.at);
    let addresses = addresses(view, facts, question, &mut notes);
    let traffic = distinct_traffic(view, question.to.ports);
    let is_by_name = server_name(question).is_some_and(|name| view.service(name).is_none());
    let checks = clients.iter().flat_map(|&from| {
        let mut servers = servers.clone();
        let project = own_project(view, from, &question.to.at);
        let is_own = |to: &&Endpoint| project.is_some() && to.project() == project;
        if servers.iter().any(is_own) {
            servers.retain(is_own);
        }
        if is_by_name {
            prefer_own_networks(view, facts, from, &mut servers);
        }
        let all = by_container(&servers)
            .into_iter()
            .chain(addresses.iter().map(|ip| vec![*ip]));
        let traffic = &traffic;
        all.flat_map(move |to| {
            traffic
                .iter()
                .map(move |&traffic| (from, to.clone(), traffic))
        })
    });

    let mut reason = None;
    for (count, (from, addresses, traffic)) in checks.enumerate() {
        if count == MAX_CHECKS {
            notes.push(format!(
                "only the first {MAX_CHECKS} combinations of containers and ports were checked"
            ));
            break;
        }

        let attempts = addresses.into_iter().map(|to| Attempt {
            from,
            to,
            name: name.as_ref(),
            traffic,
        });
        let decisions = attempts.map(|attempt| (decide(view, facts, question, &attempt), attempt));
        // A client tries each address of a server.
        match decisions.min_by_key(|(decision, _)| decision.is_err()) {
            Some((Ok(text), _)) => reason = reason.or(Some(text)),
            Some((Err((from, closed)), attempt)) => {
                let mut refusal = refused(view, question, from, &attempt, &closed);
                refusal.notes.extend(shared);
                return Ok(refusal);
            }
            None => {}
        }
    }

    Ok(Explanation {
        allowed: true,
        text: reason.ok_or_else(|| ExplainError::unmatched(view, question, &question.to.at))?,
        repair: None,
        notes,
    })
}

/// Returns the name that clients look up: `db` for `db` and for `shop/db`.
fn server_name(question: &Rule) -> Option<&str> {
    match question.to.at.conditions()[..] {
        [Selector::Name(name) | Selector::InNetwork(name, _)] => Some(name.as_str()),
        [Selector::Name(name), other] if other.project().is_some() => Some(name.as_str()),
        _ => None,
    }
}

/// Returns the reason why the attempt is allowed, or the endpoint that is refused.
fn decide<'a>(
    view: &'a View,
    facts: &Facts,
    question: &Rule,
    attempt: &Attempt<'a>,
) -> Result<String, (&'a Endpoint, Closed)> {
    let decided = through_service(view, facts, question, attempt);
    match decided.or_else(|| attempt.decide(view, facts)) {
        Some((_, Ok(open))) => Ok(open.describe(view)),
        Some((from, Err(closed))) => Err((from, closed)),
        None => Ok(bypass(attempt.from)),
    }
}

/// Describes traffic that does not pass weft.
pub fn bypass(from: &Endpoint) -> String {
    format!(
        "{} leaves the cluster through another of its networks, such as a Docker bridge, where no \
         policy applies",
        from.called()
    )
}

/// The name of a service resolves to its virtual IP, which connects networks without a policy.
/// Returns `None` if the server is reached directly.
fn through_service<'a>(
    view: &'a View,
    facts: &Facts,
    question: &Rule,
    attempt: &Attempt<'a>,
) -> Option<(&'a Endpoint, Reach)> {
    let Traffic::Port(proto, port) = attempt.traffic else {
        return None;
    };

    let service = view.service(server_name(question)?)?;
    let to = view.endpoint_at(view.overlay_ip(attempt.to)?)?;
    let from = facts
        .routing
        .source(view, attempt.from, service.vip.into())?;

    let mut ports = service.spec.ports.iter();
    let is_served = ports.any(|p| Span::new(p.proto, p.target, p.count).has(proto, port))
        && service.selects(to)
        && view.internal_network(to.ip).is_none();
    if !is_served {
        return None;
    }

    let decision = match to_container(view, from, to, attempt.traffic) {
        Err(Closed::OtherNetwork { .. }) => Ok(Open::Service {
            service: service.spec.name.clone(),
            backends: vec![to.id],
        }),
        decision => decision,
    };
    Some((from, decision))
}

fn refused(
    view: &View,
    question: &Rule,
    from: &Endpoint,
    attempt: &Attempt<'_>,
    closed: &Closed,
) -> Explanation {
    let needs_rule = matches!(
        closed,
        Closed::Policy { .. } | Closed::Internal { .. } | Closed::OtherNetwork { .. }
    );

    let mut rule = question.clone();
    if !view.selects(&rule.from, from) {
        rule.from = selector_of(view, from);
    }
    let server = view
        .overlay_ip(attempt.to)
        .and_then(|ip| view.endpoint_at(ip));
    let mut note = None;
    if let Some(found) = server.and_then(Endpoint::project)
        && let Some(own) = own_project(view, from, &question.to.at)
    {
        let name = &question.to.at;
        note = (found != own).then(|| {
            format!("{own}/{name} does not run; for another project's, write: PROJECT/{name}")
        });
        rule.to.at = within_project(rule.to.at, Some(own));
        if matches!(rule.from, Selector::Name(_)) {
            rule.from = within_project(rule.from, Some(own));
        }
    }
    rule.from = in_common_project(view, rule.from);
    rule.to.at = in_common_project(view, rule.to.at);
    let rule = rule.with_ends(rule.ends().map(|end| for_all_namesakes(view, end)));
    let is_overlay_address =
        matches!(rule.to.at, Selector::Outside(_)) && view.overlay_ip(attempt.to).is_some();
    let repair = if !needs_rule {
        None
    } else if view.is_member_address(attempt.to) || is_overlay_address {
        attempt.repair(view, from)
    } else {
        Some(rule.command("allow").to_string())
    };

    let port = match attempt.traffic {
        Traffic::Port(proto, port) => format!(" port {port}/{proto}"),
        Traffic::Echo => String::new(),
    };
    let to = match attempt.to {
        ANY_PUBLIC => question.to.at.to_string(),
        to => to.to_string(),
    };
    let first = format!(
        "the first refusal is from {} ({}) to {to}{port}",
        from.called(),
        from.ip
    );
    Explanation {
        allowed: false,
        text: closed.describe(view),
        repair,
        notes: [first].into_iter().chain(note).collect(),
    }
}

/// A name resolves to the containers in the client's own networks, if there are any.
fn prefer_own_networks(view: &View, facts: &Facts, from: &Endpoint, servers: &mut Vec<&Endpoint>) {
    let own = facts.routing.endpoints(view, from);
    let is_beside = |to: &&Endpoint| own.iter().any(|e| e.network == to.network);
    if servers.iter().any(is_beside) {
        servers.retain(is_beside);
    }
}

/// Groups the addresses by container. The endpoints of a container in several networks have the
/// same host, names and labels.
fn by_container(servers: &[&Endpoint]) -> Vec<Vec<IpAddr>> {
    let mut containers: BTreeMap<_, Vec<IpAddr>> = BTreeMap::new();
    for server in servers {
        let labels = server
            .labels
            .iter()
            .filter(|(key, _)| *key != DETAILS_LABEL);
        let key = (server.node, &server.names, labels.collect::<Vec<_>>());
        containers.entry(key).or_default().push(server.ip.into());
    }
    containers.into_values().collect()
}

/// Returns the destinations that are not containers.
fn addresses(view: &View, facts: &Facts, question: &Rule, notes: &mut Vec<String>) -> Vec<IpAddr> {
    let at = &question.to.at;
    match (at, outside_name(view, question)) {
        (Selector::Host(name), _) => view.hosts_named(name).map(|e| e.ip.into()).collect(),
        (Selector::Outside(net), _) if net.prefix_len() < net.max_prefix_len() => {
            notes.push(format!(
                "only the first and the last address of {net} were checked"
            ));
            let ends = [net.network(), net.broadcast()];
            ends.map(|ip| if is_never_routed(ip) { ANY_PUBLIC } else { ip })
                .into()
        }
        (Selector::Internet, _) => {
            notes.push("only one public address was checked".to_owned());
            vec![ANY_PUBLIC]
        }
        (_, Some(name)) if facts.resolved.is_empty() => {
            notes.push(format!(
                "{name} has no known address, so only rules for names were checked"
            ));
            vec![ANY_PUBLIC]
        }
        (_, Some(_)) => facts.resolved.iter().copied().collect(),
        (_, None) => named_addresses(view, at),
    }
}

/// Returns one port of each part of the range in which no decision can differ.
fn distinct_traffic(view: &View, ports: Option<Span>) -> Vec<Traffic> {
    let Some(ports) = ports else {
        return vec![Traffic::Echo];
    };
    let of_rules = view.rules.iter().filter_map(|rule| rule.to.ports);
    let of_endpoints = view.endpoints.iter().flat_map(|e| {
        let declared = declared_clients(e).iter().filter_map(|(_, ports)| *ports);
        let open = e.host_settings().open_ports.iter();
        declared.chain(open.map(|open| Span::new(open.proto, open.port, 1)))
    });
    let of_services = view.balanced().flat_map(|service| {
        let targets = service
            .spec
            .ports
            .iter()
            .map(|p| Span::new(p.proto, p.target, p.count));
        targets.chain(service.spec.published().map(|(place, _)| place.span()))
    });

    let spans = of_rules
        .chain(of_endpoints)
        .chain(of_services)
        .chain([ports]);
    let edges = spans.flat_map(|span| [span.first, span.last.saturating_add(1)]);
    let edges: BTreeSet<u16> = edges.filter(|port| ports.has(ports.proto, *port)).collect();
    edges
        .into_iter()
        .map(|port| Traffic::Port(ports.proto, port))
        .collect()
}
