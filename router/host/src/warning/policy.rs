//! Warnings about parts of the policy that have no effect.

use std::fmt;

use serde::Serialize;
use weft_model::admissions::{declared_clients, is_limited, meant_client};
use weft_model::binding::left_out;
use weft_model::control::SubjectKind;
use weft_model::objects::Endpoint;
use weft_model::rule_advice::objection;
use weft_model::shell::ShellCommand;
use weft_model::view::View;
use weft_model::warning::{Class, Classified};
use weft_model::{Label, NetworkName};

/// Limit of the warnings of one kind, which `weft policy ls` has in full.
const MAX_LISTED: usize = 10;

/// Its code is the variant's name in kebab case and never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub enum PolicyWarning {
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
    /// Another application has the name that a service or rule is bound to.
    NameBound {
        name: String,
        bound_to: String,
        other: String,
        /// Command that extends a service to all applications. `None` for rules.
        #[serde(skip)]
        extend: Option<ShellCommand>,
    },
}

/// Returns the warnings that follow from the view.
pub(crate) fn of_view(view: &View) -> Vec<PolicyWarning> {
    let mut all = Vec::new();

    let useless = view.rules.iter().filter_map(|rule| {
        Some(PolicyWarning::RuleUseless {
            why: objection(view, rule)?.to_string(),
            rule: rule.shown().to_string(),
            remove: rule.shown().command("rm"),
        })
    });
    all.extend(useless.take(MAX_LISTED));

    let bound = left_out(view)
        .into_iter()
        .map(|one| PolicyWarning::NameBound {
            name: one.name.to_string(),
            bound_to: one.bound_to.to_string(),
            other: one.other.to_string(),
            extend: one.extend,
        });
    all.extend(bound.take(MAX_LISTED));

    let own = view
        .endpoints
        .iter()
        .filter(|e| e.node == view.me && is_limited(view, e));
    all.extend(own.filter_map(|e| limited(view, e)).take(MAX_LISTED));
    all
}

fn limited(view: &View, container: &Endpoint) -> Option<PolicyWarning> {
    let declared = declared_clients(container);
    let mut clients = declared
        .iter()
        .flat_map(|(from, _)| view.containers_of(&meant_client(view, container, from)));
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
            Self::DeclarationLimited { container, .. }
            | Self::LookupsUnrestricted { container, .. } => {
                Class::WARNING.about(SubjectKind::Container, container)
            }
            Self::RuleUseless { rule, .. } => Class::WARNING.about(SubjectKind::Rule, rule),
            Self::NameBound { name, .. } => Class::NOTE.about(SubjectKind::Name, name),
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
            Self::RuleUseless { rule, why, remove } => {
                write!(
                    f,
                    "the rule \"{rule}\" never matches: {why}; to remove it: {remove}"
                )
            }
            Self::NameBound {
                name,
                bound_to,
                other,
                extend: Some(extend),
            } => write!(
                f,
                "service {name} is bound to {bound_to}, so {name} of {other} is no backend; to use \
                 all containers with the name: {extend}"
            ),
            Self::NameBound {
                name,
                bound_to,
                other,
                extend: None,
            } => write!(
                f,
                "the rules for {name} are bound to {bound_to}, so none applies to {name} of \
                 {other}; see: weft policy ls"
            ),
            Self::DeclarationLimited { container, client } => write!(
                f,
                "weft.allow-from of {container} does not lift the restrictions of {client}, \
                 because this host may not change the \
                 policy; add a rule on another host, or leave {client} out of the label"
            ),
            Self::PolicyBypassed { container, network } => write!(
                f,
                "container {container} bypasses the policy of network {network}, because it reaches \
                 the outside through a second network. Disconnect the container from the second \
                 network, or make the second network internal"
            ),
            Self::LookupsUnrestricted { container, why } => write!(
                f,
                "container {container} can look up any name through Docker's name server, which \
                 can't be blocked: {why}"
            ),
        }
    }
}
