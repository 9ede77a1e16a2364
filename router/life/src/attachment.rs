//! One attachment, and its stored form.

use serde::{Deserialize, Serialize};
use weft_model::EndpointId;
use weft_model::objects::{Attached, Engine, Labels, Target, Which};

/// Prefix of the keys of Docker's network driver.
const OF_DOCKER: &str = "docker/";
/// Length of a container id of an engine, in characters.
const ENGINE_ID_LENGTH: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Row", into = "Row")]
pub struct Attachment {
    /// Answer to the request.
    pub attached: Attached,
    /// Namespace as given in the request.
    pub target: Target,
    pub origin: Origin,
    pub state: State,
    /// The container has its own name servers, beside which weft's names must be resolved.
    pub own_name_servers: bool,
}

/// The program that has requested an attachment, and that ends it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A command for a process or a namespace.
    Command,
    /// A container runtime, which detaches it by this key.
    Runtime { key: String },
    /// `weft attach`, for a container that its engine can start again.
    Engine {
        engine: Engine,
        container: String,
        labels: Labels,
    },
    /// Docker, for one run of a container.
    DockerEndpoint {
        /// Docker's id of the endpoint.
        id: String,
        /// The container that gets this address back when it starts again.
        owner: Option<String>,
    },
    /// The address of an earlier run of Docker's container.
    DockerKept { container: String, labels: Labels },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// The interface was put into this namespace, which may have ended since.
    Inside(Namespace),
    /// Docker has not moved the interface into the container yet.
    Starting,
    /// Docker's container has ended, and the address has no interface.
    Stopped,
    /// The namespace could not be identified, or an old weft has not stored it.
    Unidentified,
}

impl Origin {
    /// Reads the fields of a request or of a row.
    pub fn of(key: Option<&str>, engine: Option<Engine>, labels: Labels) -> Self {
        let Some(key) = key else {
            return Self::Command;
        };
        match (key.strip_prefix(OF_DOCKER).map(str::to_owned), engine) {
            (Some(id), None) => Self::DockerEndpoint { id, owner: None },
            (Some(container), Some(Engine::Docker)) => Self::DockerKept { container, labels },
            (_, Some(engine)) => Self::Engine {
                engine,
                container: key.to_owned(),
                labels,
            },
            (None, None) => Self::Runtime {
                key: key.to_owned(),
            },
        }
    }

    /// Returns the field `container_id` of a request or of a row.
    pub fn key(&self) -> Option<String> {
        match self {
            Self::Command => None,
            Self::Runtime { key } | Self::Engine { container: key, .. } => Some(key.clone()),
            Self::DockerEndpoint { id, .. } | Self::DockerKept { container: id, .. } => {
                Some(format!("{OF_DOCKER}{id}"))
            }
        }
    }

    /// Returns the labels for the container's next start.
    pub fn labels(&self) -> Labels {
        match self {
            Self::Engine { labels, .. } | Self::DockerKept { labels, .. } => labels.clone(),
            _ => Labels::new(),
        }
    }
}

impl State {
    pub fn inside(namespace: Option<Namespace>) -> Self {
        namespace.map_or(Self::Unidentified, Self::Inside)
    }
}

impl Attachment {
    pub fn namespace(&self) -> Option<&Namespace> {
        match &self.state {
            State::Inside(namespace) => Some(namespace),
            State::Starting | State::Stopped | State::Unidentified => None,
        }
    }

    /// The container's process, if it was attached by process id.
    pub fn pid(&self) -> Option<u32> {
        match self.target {
            Target::Pid(pid) => Some(pid),
            Target::Netns(_) => None,
        }
    }

    /// The engine's id for the container. Runtimes may add a prefix to it.
    pub fn engine_id(&self) -> Option<String> {
        let id = match &self.origin {
            Origin::Command => return None,
            Origin::DockerEndpoint { owner, .. } => return owner.clone(),
            Origin::Runtime { key } => key,
            Origin::Engine { container, .. } | Origin::DockerKept { container, .. } => container,
        };
        let mut parts = id.split(|c: char| !c.is_ascii_hexdigit());
        let id = parts.find(|part| part.len() == ENGINE_ID_LENGTH);
        id.map(str::to_owned)
    }

    /// Docker's id of the endpoint.
    pub fn docker_endpoint(&self) -> Option<&str> {
        match &self.origin {
            Origin::DockerEndpoint { id, .. } => Some(id),
            _ => None,
        }
    }

    /// Id of Docker's container that had this address in an earlier run.
    pub fn kept_for(&self) -> Option<&str> {
        match &self.origin {
            Origin::DockerKept { container, .. } => Some(container),
            _ => None,
        }
    }

    /// Id of the engine's container that `weft attach` was run for.
    pub(crate) fn attached_container(&self) -> Option<&str> {
        match &self.origin {
            Origin::Engine { container, .. } => Some(container),
            _ => None,
        }
    }

    /// Whether Docker's engine requested the attachment.
    pub fn is_of_docker(&self) -> bool {
        matches!(
            self.origin,
            Origin::DockerEndpoint { .. } | Origin::DockerKept { .. }
        )
    }

    /// The engine that may start the container again.
    pub fn engine(&self) -> Option<Engine> {
        match self.origin {
            Origin::Engine { engine, .. } => Some(engine),
            Origin::DockerKept { .. } => Some(Engine::Docker),
            _ => None,
        }
    }

    pub(crate) fn matches(&self, which: &Which) -> bool {
        let Attached { id, ifname, .. } = &self.attached;
        is_selected(
            which,
            Some(*id),
            &self.target,
            ifname,
            self.origin.key().as_deref(),
        )
    }
}

/// Whether `which` means an attachment. One that is being created may have no id yet.
pub(crate) fn is_selected(
    which: &Which,
    id: Option<EndpointId>,
    target: &Target,
    ifname: &str,
    key: Option<&str>,
) -> bool {
    let is_called = |other: &str, name: &str| key == Some(other) && ifname == name;
    match which {
        Which::Id(wanted) => id == Some(*wanted),
        Which::Target(wanted, name) => target == wanted && ifname == name,
        Which::Container(wanted, name) => is_called(wanted, name),
        Which::AllContainersBut(scope, valid) => {
            key.is_some_and(|key| key.starts_with(scope.as_str()))
                && !valid.iter().any(|(known, name)| is_called(known, name))
        }
    }
}

/// Identifies a network namespace during one boot of the kernel. Paths and process ids may be
/// reused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    boot: String,
    inode: u64,
}

impl Namespace {
    pub fn new(boot: String, inode: u64) -> Self {
        Self { boot, inode }
    }

    /// Inode number of the namespace.
    pub fn number(&self) -> u64 {
        self.inode
    }
}

/// The form that all versions store.
#[derive(Debug, Serialize, Deserialize)]
struct Row {
    attached: Attached,
    target: Target,
    container_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    namespace: Option<Namespace>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    own_name_servers: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    again: Option<Restartable>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kept_for: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Restartable {
    engine: Engine,
    labels: Labels,
}

impl From<Row> for Attachment {
    fn from(row: Row) -> Self {
        let engine = row.again.as_ref().map(|again| again.engine);
        let labels = row.again.map(|again| again.labels).unwrap_or_default();
        let mut origin = Origin::of(row.container_id.as_deref(), engine, labels);
        if let Origin::DockerEndpoint { owner, .. } = &mut origin {
            *owner = row.kept_for;
        }

        let state = match (row.namespace, &origin) {
            (None, Origin::DockerEndpoint { .. }) => State::Starting,
            (None, Origin::DockerKept { .. }) => State::Stopped,
            (namespace, _) => State::inside(namespace),
        };
        Self {
            attached: row.attached,
            target: row.target,
            origin,
            state,
            own_name_servers: row.own_name_servers,
        }
    }
}

impl From<Attachment> for Row {
    fn from(attachment: Attachment) -> Self {
        let labels = attachment.origin.labels();
        Self {
            container_id: attachment.origin.key(),
            namespace: attachment.namespace().cloned(),
            again: attachment
                .engine()
                .map(|engine| Restartable { engine, labels }),
            kept_for: match attachment.origin {
                Origin::DockerEndpoint { owner, .. } => owner,
                _ => None,
            },
            own_name_servers: attachment.own_name_servers,
            attached: attachment.attached,
            target: attachment.target,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rows_of_older_versions_are_written_unchanged() {
        for row in crate::vectors::unchanged::<Row>("attachment.json") {
            // A sample has all fields at once. Only Docker's endpoints ever had `kept_for`.
            let without = |field: &str, key: &str| {
                let mut row = json!(row);
                row.as_object_mut().unwrap().remove(field);
                row["container_id"] = json!(key);
                row
            };
            let own = row.container_id.as_deref().unwrap();
            let mut kept = without("kept_for", "docker/c1");
            kept["again"] = json!({"engine": "docker", "labels": {"a": "b"}});

            for row in [
                without("kept_for", own),
                without("again", "docker/e1"),
                kept,
            ] {
                assert_eq!(json!(Attachment::deserialize(&row).unwrap()), row);
            }
        }
    }
}
