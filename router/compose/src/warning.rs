//! Warnings about the data of Compose projects. Names come from other hosts, and can be any text.

mod of_health;
mod of_view;

use std::fmt::{self, Display};

use serde::Serialize;
use weft_model::NodeName;
use weft_model::compose::ProjectState;
use weft_model::control::SubjectKind;
use weft_model::shell::shown;
use weft_model::text::plain;
use weft_model::warning::{Class, Classified};

use crate::remedies::{removing, starting};
use crate::versions::outdated;
use crate::volumes::SplitVolume;
pub use of_health::HealthWarning;
pub use of_view::of_view;

/// The code of a warning is the variant's name in kebab case and never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub enum ProjectWarning {
    /// A service has a spare copy, or several copies with data.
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
    /// Running containers have an earlier version than those on the host `latest`.
    ReplicaOutdated {
        project: String,
        service: String,
        nodes: Vec<NodeName>,
        latest: NodeName,
        has_same_settings: bool,
    },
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
    let remove = removing(service);
    let service = shown(service);
    format!(
        "{service} is stopped on {hosts}, while clients write to its copy on another host. If \
         the stopped copy starts again, clients will use it too, although it lacks their \
         newer data. To take it out of the layout, run on {hosts}: {remove}"
    )
}

impl ProjectWarning {
    /// Returns the warning about a service that runs in several versions.
    pub fn of_versions(project: &str, service: &str, state: &ProjectState) -> Option<Self> {
        let found = outdated(state, service)?;
        Some(Self::ReplicaOutdated {
            project: project.to_owned(),
            service: plain(service.to_owned()),
            nodes: found.nodes,
            latest: found.latest,
            has_same_settings: found.has_same_settings,
        })
    }
}

impl Classified for ProjectWarning {
    fn class(&self) -> Class {
        match self {
            Self::HomeLost { project, .. } => Class::ERROR.about(SubjectKind::Project, project),
            Self::SecondCopy { project, .. }
            | Self::ReplicaOutdated { project, .. }
            | Self::VolumeSplit { project, .. } => {
                Class::WARNING.about(SubjectKind::Project, project)
            }
            Self::CopyStopped { project, .. } => Class::NOTE.about(SubjectKind::Project, project),
        }
    }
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
                let up = starting(service);
                let remove = removing(service);

                write!(
                    f,
                    "service {} of project {} has ",
                    shown(service),
                    shown(project)
                )?;
                if *divided {
                    write!(
                        f,
                        "separate data on {homes}, and different clients write to each copy. Choose the copy \
                      to keep, and stop the service on the other hosts. Then run on the host of the chosen \
                      copy: {up}"
                    )
                } else if spare.is_empty() {
                    write!(
                        f,
                        "containers with separate data on {homes}, and clients alternate between all running \
                      copies. If clients can use any copy, give the service the label \
                      weft.replicated=true. Otherwise choose the copy to keep, and run on each other host: \
                      {remove}"
                    )
                } else if homes.is_empty() {
                    write!(
                        f,
                        "no host, only a spare copy on {}, which no client uses. To use its data, \
                         run there: {up}",
                        joined(spare)
                    )
                } else {
                    write!(
                        f,
                        "a spare copy on {0}, which no client uses. Clients use the copy on {homes}. To \
                      remove the spare, run on {0}: {remove}. To use the spare instead, stop the service \
                      on {homes}, and then run on {0}: {up}",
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
                    "in project {}, {}",
                    shown(project),
                    paused_text(service, &joined(nodes))
                )
            }
            Self::HomeLost { project, service } => write!(
                f,
                "the data of service {service} of project {project} is on a host that was removed \
                 from the cluster; run on the host that has this data or its backup: {up}",
                service = shown(service),
                project = shown(project),
                up = starting(service)
            ),
            Self::ReplicaOutdated {
                project,
                service,
                nodes,
                latest,
                has_same_settings,
            } => {
                let (what, remedy) = match has_same_settings {
                    true => ("an older image", "pull or load the newer image"),
                    false => ("an earlier version", "update the project's files"),
                };
                write!(
                    f,
                    "{1}/{0} runs {what} on {2} than on {latest}. On {2}, {remedy}, \
                     and then run: weft compose up -d. If you deploy the project from another machine, \
                     run on that machine instead: weft deploy",
                    shown(service),
                    shown(project),
                    joined(nodes)
                )
            }
            Self::VolumeSplit { project, split } => {
                write!(f, "in project {}, {split}", shown(project))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn another_host_s_names_appear_only_in_quotes(name in "[ -&(-Z]{0,6}; echo MARK") {
            let nodes: Vec<NodeName> = vec!["h1".parse().unwrap(), "h2".parse().unwrap()];
            let copies = |spares: usize, divided| ProjectWarning::SecondCopy {
                project: name.clone(),
                service: name.clone(),
                nodes: nodes.clone(),
                spare: nodes[..spares].to_vec(),
                divided,
            };
            let lost = ProjectWarning::HomeLost { project: name.clone(), service: name.clone() };
            let all = [copies(0, true), copies(0, false), copies(1, false), copies(2, false), lost];

            let texts = all.iter().map(ToString::to_string);
            for text in texts.chain([paused_text(&name, "h1")]) {
                let quoted = format!("'{name}'");
                prop_assert!(text.ends_with(&quoted), "{text}");
                prop_assert!(!text.replace(&quoted, "").contains("MARK"), "{text}");
            }
        }
    }
}
