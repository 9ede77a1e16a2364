//! The application that a bare name means in a service. A rule has it among its conditions instead.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{BoundName, Endpoint, PROJECT_LABEL, Selector, is_plain_label};
use crate::NetworkName;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Binding {
    /// All containers with the name, written as `*/web`. Services before 0.8.0 have this meaning.
    All,
    /// No container has had the name yet.
    Unbound,
    /// The containers of a Compose project.
    Project(String),
    /// The containers of a network that belong to no project.
    Network(NetworkName),
}

/// A label can have any text, which must not become a part of a rule.
pub(crate) fn is_valid_project(project: &str) -> bool {
    !project.is_empty() && is_plain_label(project)
}

fn project_of(container: &Endpoint) -> Option<&str> {
    container.project().filter(|name| is_valid_project(name))
}

/// Whether a container belongs to the application of a network.
pub(crate) fn is_of_network(container: &Endpoint, network: &NetworkName) -> bool {
    container.networks().contains(network) && project_of(container).is_none()
}

impl Binding {
    /// Returns the application of a container. One in several networks also belongs to those of its
    /// other networks.
    pub fn of(container: &Endpoint) -> Self {
        match project_of(container) {
            Some(project) => Self::Project(project.to_owned()),
            None => Self::Network(container.networks()[0].clone()),
        }
    }

    pub fn includes(&self, container: &Endpoint) -> bool {
        match self {
            Self::All => true,
            Self::Unbound => false,
            Self::Project(project) => project_of(container) == Some(project),
            Self::Network(network) => is_of_network(container, network),
        }
    }

    pub fn is_application(&self) -> bool {
        matches!(self, Self::Project(_) | Self::Network(_))
    }

    /// Returns the stored end of a rule for a name with this binding.
    pub fn selector(&self, name: &BoundName) -> Selector {
        match self {
            Self::All => Selector::Name(name.clone()),
            Self::Unbound => Selector::Unbound(name.clone()),
            Self::Project(project) => {
                let project = Selector::Label(PROJECT_LABEL.to_owned(), project.clone());
                Selector::All([Selector::Name(name.clone()), project].into())
            }
            Self::Network(network) => Selector::InNetwork(name.clone(), network.clone()),
        }
    }

    /// Returns the name and the binding for which [`Self::selector`] gives this end of a rule.
    pub fn in_selector(selector: &Selector) -> Option<(&BoundName, Self)> {
        match selector.conditions()[..] {
            [Selector::Unbound(name)] => Some((name, Self::Unbound)),
            [Selector::InNetwork(name, network)] => Some((name, Self::Network(network.clone()))),
            [name] => Some((name.bare_name()?, Self::All)),
            [name, project] => {
                let project = project.project()?.to_owned();
                Some((name.bare_name()?, Self::Project(project)))
            }
            _ => None,
        }
    }

    /// Returns the value of `--select` for a service with this name. An unbound name needs none.
    pub fn word(&self, name: impl fmt::Display) -> Option<String> {
        match self {
            Self::All => Some(format!("*/{name}")),
            Self::Unbound => None,
            Self::Project(project) => Some(format!("{name},project={project}")),
            Self::Network(network) => Some(format!("{name},network={network}")),
        }
    }

    /// Reads a text of [`Self::word`], and returns the name in it too.
    pub fn from_word(word: &str) -> Option<(&str, Self)> {
        if let Some(name) = word.strip_prefix("*/") {
            return Some((name, Self::All));
        }

        let (name, condition) = word.split_once(',')?;
        let binding = match condition.split_once('=')? {
            ("project", project) if is_valid_project(project) => Self::Project(project.to_owned()),
            ("network", network) => Self::Network(network.parse().ok()?),
            _ => return None,
        };
        Some((name, binding))
    }
}

/// Text such as `project shop`.
impl fmt::Display for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all projects and networks"),
            Self::Unbound => f.write_str("the first project or network that gets one"),
            Self::Project(project) => write!(f, "project {}", project.escape_debug()),
            Self::Network(network) => write!(f, "network {network}"),
        }
    }
}
