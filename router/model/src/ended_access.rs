//! Finds the paths that 0.7.0 opens and 0.8.0 closes, each with the way to keep it. `weft upgrade`
//! lists them beforehand, and `weft status` afterwards.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

use crate::admissions::{admissions_of, declared_clients, meant_client};
use crate::objects::{
    ALLOW_FROM_LABEL, Binding, BoundName, Endpoint, PolicyMode, REPLICATED_LABEL, Rule, Selector,
    Servers, Span,
};
use crate::rule_advice::selector_of;
use crate::shell::ShellCommand;
use crate::view::View;
use crate::{Label, NetworkName, command};

/// The code of its warning, and the value of `weft upgrade --accept`.
pub const CODE: &str = "access-ended";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(untagged)]
pub enum EndedAccess {
    /// Containers with this name no longer get each other's clients.
    SharedPort {
        container: Label,
        ports: String,
        /// Otherwise they are in different networks.
        has_data: bool,
    },
    /// Programs of other hosts no longer reach its containers.
    InternalNetwork { network: NetworkName },
    /// A bare name in a container's label no longer admits the clients of this rule.
    DeclaredClient { container: Label, rule: Rule },
}

/// Returns the paths to these containers that end. The cluster has `hosts` members.
pub fn ended_access<'a>(
    view: &View,
    hosts: usize,
    containers: impl Iterator<Item = &'a Endpoint>,
) -> BTreeSet<EndedAccess> {
    let mut all = BTreeSet::new();
    for container in containers.filter(|container| container.is_workload()) {
        if !container.published_ports().is_empty() && !container.is_replicated() {
            let others = view.known_endpoints();
            all.extend(others.filter_map(|other| shared_port(container, other)));
        }
        all.extend(declared_namesakes(view, container));
        if hosts > 1 && is_closed_to_hosts(view, container) {
            let network = container.network.clone();
            all.insert(EndedAccess::InternalNetwork { network });
        }
    }
    all
}

fn shared_port(container: &Endpoint, other: &Endpoint) -> Option<EndedAccess> {
    if !container.is_replica_of(other) || container.shares_ports_with(other) {
        return None;
    }

    let shared = container.published_ports().iter().find(|own| {
        let mut others = other.published_ports().iter();
        !own.stay_on_host_of(container) && others.any(|ports| own.overlaps(ports))
    })?;
    let names = container.names.iter();
    Some(EndedAccess::SharedPort {
        container: names
            .filter(|name| other.names.contains(name))
            .min()?
            .clone(),
        ports: shared.span().to_string(),
        has_data: container.has_data() || other.has_data(),
    })
}

/// Returns the clients that only a bare name in the label has admitted, and that are outside of the
/// application which it means now.
fn declared_namesakes(view: &View, to: &Endpoint) -> Vec<EndedAccess> {
    let mut ended = Vec::new();
    for (client, ports) in declared_clients(to) {
        let Some(name) = client.bare_name() else {
            continue;
        };

        let namesakes = view.containers_of(client).into_iter();
        for from in namesakes.filter(|from| !is_admitted(view, from, to, *ports)) {
            let server = match selector_of(view, to) {
                Selector::Name(own) => stored_end(&own, to),
                other => other.widened(),
            };
            ended.push(EndedAccess::DeclaredClient {
                container: to.called(),
                rule: Rule {
                    from: stored_end(name, from),
                    to: Servers {
                        at: server,
                        ports: *ports,
                    },
                },
            });
        }
    }
    ended
}

/// Selects a name in a container's application, in a form that 0.7.0 accepts.
fn stored_end(name: &BoundName, container: &Endpoint) -> Selector {
    let application = match Binding::of(container) {
        Binding::Network(_) => Binding::Network(container.network.clone()),
        project => project,
    };
    application.selector(name).widened()
}

/// Whether a client reaches these ports within its network, by a rule, or by the container's label.
fn is_admitted(view: &View, from: &Endpoint, to: &Endpoint, ports: Option<Span>) -> bool {
    let network = view.network(to.network.as_str());
    let is_enforced = network.is_some_and(|network| network.policy == PolicyMode::Enforce);
    if from.id == to.id || (from.network == to.network && !is_enforced) {
        return true;
    }

    let rules = view
        .rules
        .iter()
        .filter(|rule| view.selects(&rule.to.at, to));
    let rules = rules.map(|rule| (rule.from.clone(), rule.to.ports));
    let declared = declared_clients(to).iter();
    let declared = declared.map(|(client, ports)| (meant_client(view, to, client), *ports));
    let covers = |all: Span| {
        ports.is_some_and(|one| all.has(one.proto, one.first) && all.has(one.proto, one.last))
    };
    rules
        .chain(declared)
        .any(|(client, allowed)| allowed.is_none_or(covers) && view.selects(&client, from))
}

/// With a rule for any host, the user has decided.
fn is_closed_to_hosts(view: &View, container: &Endpoint) -> bool {
    let is_host = |condition: &&Selector| matches!(condition, Selector::FromHost(_));
    view.internal_network(container.ip).is_some()
        && !admissions_of(view, container)
            .iter()
            .any(|admission| admission.from.conditions().iter().any(is_host))
}

impl EndedAccess {
    /// Returns the command that keeps the path, in a form that 0.7.0 accepts too.
    pub fn keeping_rule(&self) -> Option<ShellCommand> {
        match self {
            Self::SharedPort { .. } => None,
            Self::InternalNetwork { network } => {
                let (from, to) = (Selector::FromHost(None), Selector::Network(network.clone()));
                Some(command!("weft policy allow {} {}", from.stored(), to))
            }
            Self::DeclaredClient { rule, .. } => Some(rule.command("allow")),
        }
    }
}

impl fmt::Display for EndedAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SharedPort {
                container,
                ports,
                has_data,
            } => {
                let why = match has_data {
                    true => "one of them has data of its own",
                    false => "they are in different networks",
                };
                write!(
                    f,
                    "the containers called {container} no longer share port {ports}, because \
                     {why}; to keep sharing it, recreate each with the label \
                     {REPLICATED_LABEL}=true"
                )
            }
            Self::InternalNetwork { network } => write!(
                f,
                "a host's programs no longer reach other hosts' containers in the internal network \
                 {network}"
            ),
            Self::DeclaredClient { container, rule } => write!(
                f,
                "{ALLOW_FROM_LABEL} of {container} no longer admits {}, because the container's own \
                 application has that name",
                rule.from
            ),
        }?;
        self.keeping_rule()
            .map_or(Ok(()), |rule| write!(f, "; to keep that: {rule}"))
    }
}
