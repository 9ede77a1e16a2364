//! Warnings about parts of the policy that have no effect.

use std::fmt;

use serde::Serialize;
use weft_model::admissions::{declared_clients, is_limited};
use weft_model::control::SubjectKind;
use weft_model::objects::{Abilities, Endpoint, Kind, QualifiedName};
use weft_model::rule_advice::objection;
use weft_model::shell::ShellCommand;
use weft_model::view::View;
use weft_model::warning::{Class, Classified};
use weft_model::{Label, NetworkName, NodeName, ServiceName};

/// Limit of the warnings of one kind, which `weft policy ls` has in full.
const MAX_LISTED: usize = 10;

/// Its code is the variant's name in kebab case and never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub enum PolicyWarning {
    /// These hosts don't enforce the policy of a network, because their version does not know
    /// policies.
    PolicyIgnored {
        network: NetworkName,
        on: Vec<NodeName>,
    },
    /// These hosts refuse the traffic that rules in newer forms allow.
    RulesIgnored { on: Vec<NodeName> },
    /// These hosts publish a service's ports for all clients.
    PublishFromIgnored {
        service: ServiceName,
        on: Vec<NodeName>,
    },
    /// These hosts can't read a container's declaration, because it has a name such as `shop/web`.
    DeclarationIgnored { container: Label, on: Vec<NodeName> },
    /// A stored rule can never match.
    RuleUseless {
        rule: String,
        why: String,
        #[serde(skip)]
        remove: ShellCommand,
    },
    /// A container of this host declares a client that needs a rule nevertheless.
    DeclarationLimited { container: Label, client: Label },
    /// A container of this host has a default route through another network.
    PolicyBypassed {
        container: Label,
        network: NetworkName,
    },
    /// Docker's name server can't be blocked in a container.
    LookupsUnrestricted { container: Label, why: String },
}

/// Returns the warnings that follow from the view.
pub(crate) fn of_view(view: &View) -> Vec<PolicyWarning> {
    let mut all = Vec::new();
    let on = hosts_lacking(view, Abilities::POLICY);
    let closed = view
        .networks
        .iter()
        .filter(|network| network.is_closed() && !on.is_empty());
    all.extend(closed.map(|network| PolicyWarning::PolicyIgnored {
        network: network.name.clone(),
        on: on.clone(),
    }));

    let on = hosts_lacking(view, Abilities::EXTENDED_POLICY);
    if !on.is_empty() {
        let restricted = view
            .services
            .iter()
            .filter(|s| s.spec.publish_from.is_some());
        all.extend(restricted.map(|service| PolicyWarning::PublishFromIgnored {
            service: service.spec.name.clone(),
            on: on.clone(),
        }));
        let is_extended = view
            .rules
            .iter()
            .any(|rule| rule.kind() == Kind::EXTENDED_RULE);
        if is_extended {
            all.push(PolicyWarning::RulesIgnored { on });
        }
    }

    all.extend(ignored_qualified_names(view));

    let useless = view.rules.iter().filter_map(|rule| {
        Some(PolicyWarning::RuleUseless {
            why: objection(view, rule)?.to_string(),
            rule: rule.to_string(),
            remove: rule.command("rm"),
        })
    });
    all.extend(useless.take(MAX_LISTED));

    let own = view
        .endpoints
        .iter()
        .filter(|e| e.node == view.me && is_limited(view, e));
    all.extend(own.filter_map(|e| limited(view, e)).take(MAX_LISTED));
    all
}

/// Finds the uses of names such as `shop/web` that have no form for 0.6.0.
fn ignored_qualified_names(view: &View) -> Vec<PolicyWarning> {
    let on = hosts_lacking(view, Abilities::QUALIFIED_NAMES);
    if on.is_empty() {
        return Vec::new();
    }

    let declaring = view.endpoints.iter().filter(|e| {
        let mut clients = declared_clients(e).iter();
        clients.any(|(client, _)| QualifiedName::in_selector(client).is_some())
    });
    let declarations = declaring.map(|e| PolicyWarning::DeclarationIgnored {
        container: e.called(),
        on: on.clone(),
    });
    declarations.take(MAX_LISTED).collect()
}

fn hosts_lacking(view: &View, ability: Abilities) -> Vec<NodeName> {
    view.lacking(ability)
        .map(|member| member.name.clone())
        .collect()
}

fn list(hosts: &[NodeName]) -> String {
    let names: Vec<&str> = hosts.iter().map(NodeName::as_str).collect();
    names.join(", ")
}

fn limited(view: &View, container: &Endpoint) -> Option<PolicyWarning> {
    let declared = declared_clients(container);
    let mut clients = declared
        .iter()
        .flat_map(|(from, _)| view.containers_of(from));
    let client = clients.find(|client| view.closed_network(client.ip).is_some())?;
    Some(PolicyWarning::DeclarationLimited {
        container: container.called(),
        client: client.called(),
    })
}

impl Classified for PolicyWarning {
    fn class(&self) -> Class {
        match self {
            Self::PolicyBypassed { container, .. } => {
                Class::ERROR.about(SubjectKind::Container, container)
            }
            Self::PolicyIgnored { network, .. } => {
                Class::ERROR.about(SubjectKind::Network, network)
            }
            Self::PublishFromIgnored { service, .. } => {
                Class::ERROR.about(SubjectKind::Service, service)
            }
            Self::DeclarationIgnored { container, .. }
            | Self::DeclarationLimited { container, .. }
            | Self::LookupsUnrestricted { container, .. } => {
                Class::WARNING.about(SubjectKind::Container, container)
            }
            Self::RuleUseless { rule, .. } => Class::WARNING.about(SubjectKind::Rule, rule),
            Self::RulesIgnored { .. } => Class::WARNING,
        }
    }

    fn remedy(&self) -> Option<ShellCommand> {
        match self {
            Self::RuleUseless { remove, .. } => Some(remove.clone()),
            _ => None,
        }
    }
}

impl fmt::Display for PolicyWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PolicyIgnored { network, on } => write!(
                f,
                "network {network} lets only allowed traffic in and out, but weft on {} can't \
                 enforce that; upgrade weft there",
                list(on)
            ),
            Self::RulesIgnored { on } => write!(
                f,
                "weft on {} ignores rules with wildcards, several conditions, @internet or \
                 @host/, and refuses their traffic; \
                 upgrade weft there",
                list(on)
            ),
            Self::PublishFromIgnored { service, on } => write!(
                f,
                "weft on {} ignores --publish-from of service {service}, so all clients reach its \
                 backends there; upgrade weft \
                 there",
                list(on)
            ),
            Self::DeclarationIgnored { container, on } => write!(
                f,
                "weft on {} ignores weft.allow-from of {container}, because it names a project; \
                 upgrade weft there, or add a rule instead",
                list(on)
            ),
            Self::RuleUseless { rule, why, remove } => {
                write!(
                    f,
                    "the rule \"{rule}\" never matches: {why}; to remove it: {remove}"
                )
            }
            Self::DeclarationLimited { container, client } => write!(
                f,
                "weft.allow-from of {container} does not lift the restrictions of {client}, \
                 because this host may not change the \
                 policy; add a rule on another host, or leave {client} out of the label"
            ),
            Self::PolicyBypassed { container, network } => write!(
                f,
                "container {container} reaches the outside through another of its networks, which \
                 bypasses the policy of network \
                 {network}; disconnect it from that network, or make that network internal"
            ),
            Self::LookupsUnrestricted { container, why } => write!(
                f,
                "container {container} can look up any name through Docker's name server, which \
                 can't be blocked: {why}"
            ),
        }
    }
}
