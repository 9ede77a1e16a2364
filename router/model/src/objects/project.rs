//! The services and networks that one host has of a Compose project. Endpoints can't say this: a
//! stopped container has no names, and some containers have no endpoint at all.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::digest::sha256;
use crate::{Label, NetworkName, wire};

/// Label with the container's service in its Compose project.
pub const COMPOSE_SERVICE_LABEL: &str = "com.docker.compose.service";
/// Label that is `True` for the containers of `docker compose run`, and `False` for the others.
pub const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";
/// Label of a service with a volume that is meant to run on several hosts.
pub const REPLICATED_LABEL: &str = "weft.replicated";
/// Label of a Compose service whose old and new container may use one writable mount together.
pub const SHARE_MOUNTS_LABEL: &str = "weft.share-mounts";

/// Most bytes in the value of one record. A record has 1,000 bytes with its header and signature.
pub(super) const MAX_PART: usize = 800;
/// Bytes of a hash that tell networks with similar names apart.
const NAME_HASH: usize = 4;

/// Part of one host's list of a project (kind 132). Most lists fit into one part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectPart {
    pub project: String,
    /// Position among the host's parts of this project.
    pub index: u8,
    /// Networks that the host keeps for the project, even while it has no containers.
    pub networks: Vec<NetworkName>,
    pub services: Vec<ProjectService>,
}

/// The containers that one host has of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectService {
    pub name: String,
    /// Further names that a container of another project may have too, as by [`query_name`].
    pub aliases: Vec<String>,
    pub state: ServiceState,
    /// The containers store data on their host, and are not marked with [`REPLICATED_LABEL`].
    pub has_volume: bool,
}

/// State of a service on one host. No variant can be added: older versions would ignore the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServiceState {
    /// The host is down, or its engine does not answer.
    Unknown,
    /// `weft compose` is about to create the containers, and may be pulling their image.
    Planned,
    Created,
    /// Running without a health check.
    Running,
    /// Running, but the health check has not passed yet.
    Starting,
    Healthy,
    Unhealthy,
    Paused,
    /// Contains the exit status.
    Exited(i32),
    /// The containers are gone, but the host still has their data.
    Removed,
}

impl ServiceState {
    pub fn is_running(self) -> bool {
        matches!(
            self,
            Self::Running | Self::Starting | Self::Healthy | Self::Unhealthy | Self::Paused
        )
    }
}

impl fmt::Display for ServiceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "unknown",
            Self::Planned => "being created",
            Self::Created => "created",
            Self::Running => "running",
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Paused => "paused",
            Self::Removed => "removed, data kept",
            Self::Exited(status) => return write!(f, "exited ({status})"),
        })
    }
}

impl ProjectService {
    /// Names under which the project's containers look the service up.
    pub fn query_names(&self) -> impl Iterator<Item = String> {
        std::iter::once(query_name(&self.name)).chain(self.aliases.iter().cloned())
    }
}

impl ProjectPart {
    /// Distributes a host's list of a project among as few parts as necessary.
    pub fn split(
        project: &str,
        networks: impl IntoIterator<Item = NetworkName>,
        services: impl IntoIterator<Item = ProjectService>,
    ) -> Vec<Self> {
        let mut parts = Parts {
            full: Vec::new(),
            open: Self {
                project: project.to_owned(),
                ..Self::default()
            },
        };
        for network in networks {
            parts.with_room_for(&network).networks.push(network);
        }
        for service in services {
            parts.with_room_for(&service).services.push(service);
        }

        parts.full.push(parts.open);
        parts.full
    }

    pub(super) fn key(&self) -> Vec<u8> {
        part_key(&self.project, self.index)
    }
}

/// Returns the key of a record. The name of a project may be longer than a key.
pub(super) fn part_key(project: &str, index: u8) -> Vec<u8> {
    [&sha256(project.as_bytes())[..8], &[index]].concat()
}

struct Parts {
    full: Vec<ProjectPart>,
    open: ProjectPart,
}

impl Parts {
    fn with_room_for(&mut self, entry: &impl Serialize) -> &mut ProjectPart {
        if wire::encode(&self.open).len() + wire::encode(entry).len() > MAX_PART {
            let next = ProjectPart {
                project: self.open.project.clone(),
                index: self.open.index.saturating_add(1),
                ..ProjectPart::default()
            };
            self.full.push(std::mem::replace(&mut self.open, next));
        }
        &mut self.open
    }
}

/// Returns a name in the form in which DNS queries are compared with it: in lower case, and with
/// hyphens for underscores unless it has dots.
pub fn query_name(name: &str) -> String {
    let lower = name.to_ascii_lowercase();
    if lower.contains('.') {
        lower
    } else {
        lower.replace('_', "-")
    }
}

/// Returns the cluster's name for a Docker network of a Compose project.
///
/// All hosts list each network of the cluster in Docker. Because of the hash, that name is not one
/// that a Compose file on such a host uses. The result must never change: hosts of all versions
/// meet in the network by this name.
pub fn compose_network(docker_name: &str) -> NetworkName {
    let lower = docker_name.to_ascii_lowercase();
    let hash: String = sha256(lower.as_bytes())[..NAME_HASH]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();

    let readable = lower.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let readable = &readable[..readable.len().min(63 - 1 - hash.len())];
    Label::near(&format!("{readable}-{hash}")).expect("the hash alone is a label")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn similar_docker_names_get_different_networks() {
        let names = ["shop_default", "shop-default", "meet.jitsi", "_"];
        let names = names.map(|name| compose_network(name).to_string());
        assert_eq!(
            names,
            [
                "shop-default-4aececf0",
                "shop-default-a5cc3755",
                "meet-jitsi-36458617",
                "d2e2adf7"
            ]
        );
    }

    #[test]
    fn records_of_projects_and_reservations_keep_their_bytes() {
        use crate::objects::{Application, Lineage, Object, PortReservation, Span};

        let db = ProjectService {
            name: "db".to_owned(),
            aliases: vec!["sql".to_owned()],
            state: ServiceState::Exited(137),
            has_volume: true,
        };
        let part = ProjectPart::split("shop", [compose_network("a")], [db]).remove(0);
        let reservation = PortReservation {
            ports: Span::new(crate::Proto::Udp, 53, 2),
            addr: Some([192, 0, 2, 1].into()),
            holder: Application::Project("shop".to_owned()),
        };

        let golden = include_str!("../../../../tests/vectors/0.5.0/values.txt");
        let hex = |bytes: &[u8]| data_encoding::HEXLOWER.encode(bytes);
        let objects = [
            Object::ProjectPart(part),
            Object::PortReservation(reservation),
        ];
        let texts = objects.map(|object| {
            let value = object.encode(Lineage::default());
            format!(
                "record {} {}\n    {}\n",
                object.kind().0,
                hex(&object.key()),
                hex(&value)
            )
        });
        assert!(
            texts.iter().all(|text| golden.contains(text)),
            "{}",
            texts.concat()
        );
    }

    #[test]
    fn large_project_is_split_without_losing_a_service() {
        let services: Vec<ProjectService> = (0..200)
            .map(|n| ProjectService {
                name: format!("service-{n}"),
                aliases: vec![format!("alias-{n}.example.com")],
                state: ServiceState::Exited(-1),
                has_volume: true,
            })
            .collect();
        let parts = ProjectPart::split("shop", [compose_network("a")], services.clone());

        assert!(parts.iter().all(|p| wire::encode(p).len() <= MAX_PART));
        assert!(
            parts
                .iter()
                .map(|p| usize::from(p.index))
                .eq(0..parts.len())
        );
        let joined: Vec<_> = parts.into_iter().flat_map(|p| p.services).collect();
        assert_eq!(joined, services);
    }

    proptest! {
        #[test]
        fn any_docker_name_has_a_network(name in ".{0,200}") {
            prop_assert!(compose_network(&name).as_str().len() <= 63);
        }
    }
}
