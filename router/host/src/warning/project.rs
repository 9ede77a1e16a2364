//! Warnings about the data of Compose projects.

use std::fmt::{self, Display};

use serde::Serialize;
use weft_model::NodeName;
use weft_model::homes::SplitVolume;

/// The code of a warning is the variant's name in kebab case and never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub enum ProjectWarning {
    /// A service with data has several copies, or only a spare one.
    SecondCopy {
        project: String,
        service: String,
        nodes: Vec<NodeName>,
        /// Those of `nodes` whose copy no client uses.
        spare: Vec<NodeName>,
        /// The other copies each have their own clients.
        divided: bool,
    },
    /// Copies with data are stopped while clients use another one.
    CopyStopped {
        project: String,
        service: String,
        nodes: Vec<NodeName>,
    },
    /// The host with the data of a service was removed from the cluster.
    HomeLost { project: String, service: String },
    VolumeSplit {
        project: String,
        #[serde(flatten)]
        split: SplitVolume,
    },
}

/// Returns a text such as `h1 and h2`.
pub fn joined<'a>(nodes: impl IntoIterator<Item = &'a NodeName>) -> String {
    let names: Vec<&str> = nodes.into_iter().map(NodeName::as_str).collect();
    names.join(" and ")
}

/// Describes what becomes of copies that are stopped beside a running one.
pub fn paused_text(service: &str, hosts: &str) -> String {
    format!(
        "{service} on {hosts} gets clients again whenever it starts, without the data that they \
         write to the other copy. To retire it, run on {hosts}: weft compose rm --stop {service}"
    )
}

/// Describes the problem and its remedies.
pub fn split_text(split: &SplitVolume) -> String {
    let SplitVolume {
        volume,
        service,
        node,
        other,
        other_node,
    } = split;
    format!(
        "{service} on {node} and {other} on {other_node} share volume {volume}, but each host has \
         its own; run both on one host"
    )
}

impl Display for ProjectWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SecondCopy {
                project,
                service,
                nodes,
                spare,
                divided,
            } => {
                let homes = joined(nodes.iter().filter(|node| !spare.contains(node)));
                write!(f, "service {service} of project {project} has ")?;
                if *divided {
                    write!(
                        f,
                        "separate data on {homes}, and each copy keeps its clients; choose one. \
                         Stop the other copy, and then run on the host of the right one: weft \
                         compose up -d {service}"
                    )
                } else if spare.is_empty() {
                    write!(
                        f,
                        "containers on {homes}, each with its own data, and clients use all that \
                         run. If that is intended, give it the label weft.replicated=true. \
                         Otherwise run on the wrong host: weft compose rm --stop {service}"
                    )
                } else if homes.is_empty() {
                    write!(
                        f,
                        "no home, only a spare copy on {}, which no client uses. To use its data, \
                         run there: weft compose up -d {service}",
                        joined(spare)
                    )
                } else {
                    write!(
                        f,
                        "a spare copy on {}, which no client uses; its home is {homes}. To give the \
                         spare clients, run there: weft compose up -d {service}; stop the home first, \
                         unless both are to serve. If all copies are to serve, set the label \
                         weft.replicated=true. To remove the spare: weft compose rm --stop {service}",
                        joined(spare)
                    )
                }
            }
            Self::CopyStopped {
                project,
                service,
                nodes,
            } => {
                write!(
                    f,
                    "in project {project}, {}",
                    paused_text(service, &joined(nodes))
                )
            }
            Self::HomeLost { project, service } => write!(
                f,
                "the data of service {service} of project {project} is on a host that was removed \
                 from the cluster; run on the host that has this data or its backup: weft compose \
                 up -d {service}"
            ),
            Self::VolumeSplit { project, split } => {
                write!(f, "in project {project}, {}", split_text(split))
            }
        }
    }
}
