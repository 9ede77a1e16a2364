//! Explains why the connections of a row are allowed or refused, and writes the commands for them.
//! No I/O.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use weft_host::address_owner::called;
use weft_model::objects::{Endpoint, POD_NAMESPACE_LABEL, PolicyMode, QualifiedName, Selector};
use weft_model::reach::{Closed, Open, Traffic, admitted, reach};
use weft_model::rule_advice::{allowing, service_selector};
use weft_model::text::plain;
use weft_model::view::View;
use weft_model::{Proto, command};

use super::boxes::{BoxId, Boxes};
use super::destination::{Destination, entrance};
use super::report::{End, Row};

/// A row with its parties.
pub(super) struct Connection<'a> {
    pub(super) row: &'a Row,
    /// Absent for outside clients, and for containers that have ended.
    pub(super) client: Option<&'a Endpoint>,
    pub(super) destination: Destination<'a>,
    pub(super) to: BoxId,
    /// The server's own port.
    pub(super) port: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Allowed by this rule.
    Rule(String),
    /// Needs no rule, for this reason.
    Open(String),
    /// Passes only because this network's policy is not enforced yet.
    Watched(String),
    /// Refused for this reason. A rule would allow it.
    NeedsRule(String),
    /// Refused for this reason, whatever the rules.
    Closed(String),
    /// Allowed or not, the server is missing for this reason.
    Unavailable(String),
}

impl Connection<'_> {
    pub(super) fn access(&self, view: &View) -> Access {
        let pair = &self.row.pair;
        let Some(client) = self.client else {
            return match pair.end {
                End::ServerOfOutside => {
                    Access::Open("clients of a published port need no rule".into())
                }
                End::Client | End::Server => Access::Unavailable("the client has ended".into()),
            };
        };
        if let Some(rule) = &self.row.rule
            && pair.end == End::Client
            && view.overlay_ip(pair.to).is_none()
        {
            return Access::Rule(plain(rule.clone()));
        }

        let traffic = Traffic::Port(pair.proto, pair.port);
        match reach(view, client.ip.into(), pair.to, traffic) {
            Ok(Open::Rule { rule, .. }) => Access::Rule(rule),
            Ok(open) => self.without_rule(view, client, &open),
            // The server's end does not show that the client has used a service.
            Err(Closed::OtherNetwork { .. }) if !self.row.figures.has_failures() => {
                Access::Open("a service connects their networks".to_owned())
            }
            Err(closed) => {
                let reason = plain(closed.describe(view));
                match closed {
                    Closed::Policy { .. }
                    | Closed::Internal { .. }
                    | Closed::OtherNetwork { .. } => Access::NeedsRule(reason),
                    Closed::Nobody { .. } | Closed::NodeDown { .. } | Closed::NoBackend { .. } => {
                        Access::Unavailable(reason)
                    }
                    _ => Access::Closed(reason),
                }
            }
        }
    }

    /// The decision names no rule for services, for hosts and for networks that are only watched.
    fn without_rule(&self, view: &View, client: &Endpoint, open: &Open) -> Access {
        let traffic = Traffic::Port(self.row.pair.proto, self.port);
        let server = match (open, self.destination) {
            (
                Open::Service { backends, .. } | Open::Published { backends, .. },
                Destination::Service(service, _) | Destination::Published(service, _),
            ) => {
                // The service may choose any backend, so a backend without a rule decides.
                let backends: BTreeSet<_> = backends.iter().copied().collect();
                let mut selected = view.selected(service);
                selected.retain(|backend| backends.contains(&backend.id));
                let mut all = selected.iter().copied();
                all.find(|backend| admitted(view, client, backend, traffic).is_none())
                    .or(selected.first().copied())
            }
            (_, Destination::Endpoint(server)) if server.is_workload() => Some(server),
            _ => None,
        };
        let needs_rule = match (open, self.destination) {
            (Open::Itself, _) => false,
            // A container needs no rule for its own host's address in the cluster.
            (Open::HostPort { node }, Destination::Endpoint(_)) => *node != client.node,
            (Open::HostPort { .. } | Open::Outside, _) => true,
            _ => server.is_some(),
        };
        if !client.is_workload() || !needs_rule {
            return Access::Open(open.describe(view));
        }

        if let Some(admission) = server.and_then(|to| admitted(view, client, to, traffic)) {
            return Access::Rule(plain(admission.rule));
        }
        if let Some(rule) = self.host_rule(view, client) {
            return Access::Rule(plain(rule));
        }

        let ends = [Some(client), server].into_iter().flatten();
        let mut networks = ends.filter_map(|end| view.network(end.network.as_str()));
        match networks.find(|network| network.policy == PolicyMode::Watch) {
            Some(network) => Access::Watched(format!(
                "no rule allows this; network \"{}\" will refuse it once its policy is enforced",
                network.name
            )),
            None => Access::Open(open.describe(view)),
        }
    }

    /// Returns the `@host/` rule that allows a connection to a host's address in the cluster.
    fn host_rule(&self, view: &View, client: &Endpoint) -> Option<String> {
        let host = match self.destination {
            Destination::Endpoint(server) if server.is_host() => view.member(&server.node)?,
            _ => return None,
        };

        let at = Selector::Host(host.name.clone());
        let proto = self.row.pair.proto;
        let rule = view.rules.iter().find(|rule| {
            rule.to.at == at
                && rule.to.ports.is_none_or(|span| span.has(proto, self.port))
                && view.selects(&rule.from, client)
        });
        rule.map(|rule| rule.shown().to_string())
    }

    /// Returns the command for a rule that allows the connection.
    pub(super) fn allow_command(&self, view: &View, boxes: &Boxes<'_>) -> Option<String> {
        let pair = &self.row.pair;
        let traffic = Traffic::Port(pair.proto, pair.port);
        let mut rule = allowing(view, self.client?, pair.to, None, traffic)?;

        // The kernel records the backend that a service has chosen, but it may choose another one
        // next time.
        if let Destination::Endpoint(server) = self.destination {
            let services = boxes.get(self.to).services.iter();
            let mut services = services.filter_map(|name| view.service(name));
            if let Some(service) = services.find(|service| service.selects(server)) {
                rule.to.at = service_selector(view, service);
            }
        }

        Some(rule.command("allow").to_string())
    }

    /// Returns the `weft why` command. It has addresses where a name may mean something else.
    pub(super) fn why_command(&self, view: &View, boxes: &Boxes<'_>) -> Option<String> {
        let pair = &self.row.pair;
        let from = match self.client {
            Some(client) => unique_name(view, boxes, client).unwrap_or(client.ip.to_string()),
            None if pair.end == End::ServerOfOutside => pair.from.to_string(),
            None => return None,
        };

        let mut at = SocketAddr::new(pair.to, pair.port);
        let name = match self.destination {
            Destination::Unused => return None,
            Destination::Endpoint(server) if self.client.is_none() => {
                at = entrance(view, server, pair).unwrap_or(at);
                None
            }
            Destination::Endpoint(server) => unique_name(view, boxes, server),
            Destination::Service(service, _) => {
                // The client's Compose project may have a container of this name.
                let name = &service.spec.name;
                let backends = view.selected(service).into_iter();
                let named = backends.filter(|backend| backend.names.contains(name));
                let is_unique = named.count() == boxes.namesakes(name);
                (is_unique && service.spec.project_vip().is_none()).then(|| name.to_string())
            }
            Destination::Published(..) | Destination::Host(_) | Destination::Outside => None,
        };

        let mut to = name.map_or_else(|| at.to_string(), |name| format!("{name}:{}", at.port()));
        if pair.proto == Proto::Udp {
            to += "/udp";
        }
        Some(command!("weft why {} {}", from, to).to_string())
    }

    /// Names the service, the published port or the outside address that the connection uses.
    pub(super) fn through(&self, view: &View) -> Option<String> {
        let pair = &self.row.pair;
        let address = |ip: IpAddr| SocketAddr::new(ip, pair.port);
        match self.destination {
            Destination::Service(service, _) => Some(format!(
                "service {}:{}",
                service.spec.shown_name(),
                pair.port
            )),
            Destination::Published(..) => Some(format!("published port {}", pair.port)),
            Destination::Endpoint(server) if pair.end == End::ServerOfOutside => Some(format!(
                "published port {}",
                entrance(view, server, pair)?.port()
            )),
            Destination::Outside | Destination::Unused => Some(address(pair.to).to_string()),
            Destination::Endpoint(_) | Destination::Host(_) => None,
        }
    }
}

/// Returns a name that means only this endpoint.
fn unique_name(view: &View, boxes: &Boxes<'_>, endpoint: &Endpoint) -> Option<String> {
    let name = called(view, endpoint);
    if endpoint.is_pod() {
        let namespace = endpoint.labels.get(POD_NAMESPACE_LABEL)?;
        return Some(format!("{namespace}/{name}"));
    }

    let hosts = view.members.iter().filter(|m| m.name.as_str() == name);
    let others = hosts.count() + usize::from(view.service(&name).is_some());
    let containers = boxes.namesakes(&name.parse().ok()?);
    if containers + others == 1 {
        return Some(name);
    }

    let qualified = QualifiedName::new(endpoint.project()?, &name)?;
    let namesakes = view.containers_of(&qualified.to_string().parse().ok()?);
    (namesakes == [endpoint]).then(|| qualified.to_string())
}
