//! The facts about each of Docker's containers that weft keeps, in whichever network it is.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use weft_compose::mounts::is_anonymous;
use weft_model::Proto;
use weft_model::objects::{
    COMPOSE_SERVICE_LABEL, Condition, ContainerPorts, Details, ONE_OFF_LABEL, PROJECT_LABEL,
    REPLICATED_LABEL, ServiceState, query_name,
};

/// Label with a service's dependencies, such as `db:service_healthy:false,cache:service_started:true`.
pub const DEPENDS_ON_LABEL: &str = "com.docker.compose.depends_on";
/// Label with a hash of the service's settings.
pub const CONFIG_HASH_LABEL: &str = "com.docker.compose.config-hash";
const COMPOSE_VERSION_LABEL: &str = "com.docker.compose.version";
/// Length of the shortened id that engines add to a container's names.
pub const SHORT_ID: usize = 12;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub details: Details,
    pub state: ServiceState,
    /// Also set if a start has failed, although the state stays [`ServiceState::Created`].
    pub exit_code: i32,
    /// Time of the last start, as the engine writes it.
    pub started: String,
    /// Name of the first network, `host`, or `container:ID`.
    pub network_mode: String,
    /// By the network's name in Docker.
    pub networks: BTreeMap<String, Membership>,
    /// Ports to publish. `None` if the engine derives them from the image.
    pub requested_ports: Option<BTreeSet<RequestedPort>>,
    /// The engine's default address applies to one of the ports to publish.
    pub has_port_without_address: bool,
    /// Ports that the engine itself publishes.
    pub published: BTreeSet<ContainerPorts>,
    /// Where it stores data on this host.
    pub data: Vec<DataMount>,
    /// Paths of the host that it has mounted and that end in `.sock`.
    pub sockets: Vec<String>,
    /// The engine removes it when it stops.
    pub is_temporary: bool,
    /// It has exited, and the engine will start it again.
    pub is_restarting: bool,
    pub ending: Ending,
    /// It runs in one of weft's networks, but weft has no endpoint for it, as after `weft reset`.
    pub lacks_endpoint: bool,
    /// As the image or the user has written it. Empty for `SIGTERM`.
    pub stop_signal: String,
    /// Time from that signal until the engine kills the container.
    pub stop_timeout: Duration,
}

/// The engine's facts about a container's last end, and its restart policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ending {
    /// Seconds since 1970. `None` if it has never ended.
    pub time: Option<u64>,
    /// The kernel has killed one of its processes for lack of memory.
    pub lacked_memory: bool,
    /// The last start has failed.
    pub has_error: bool,
    /// Restarts by the policy since a user last started it.
    pub restarts: u32,
    pub has_policy: bool,
    /// The policy restarts it after any end, unless a user has stopped it.
    pub always_restarts: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataMount {
    /// Directory of the host.
    pub path: String,
    /// Name of the volume; `None` for a bind.
    pub volume: Option<String>,
}

impl DataMount {
    /// Whether a new container of its service would get it again.
    pub fn is_lasting(&self) -> bool {
        !self.volume.as_deref().is_some_and(is_anonymous)
    }
}

/// A container in one of the engine's networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub network_id: String,
    pub is_on_weft: bool,
    pub ip: Option<Ipv4Addr>,
    pub prefix_len: u8,
    pub ip6: Option<Ipv6Addr>,
    /// Its names there, as by [`query_name`].
    pub names: BTreeSet<String>,
    /// The names of linked containers, by their aliases as by [`query_name`].
    pub links: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestedPort {
    pub proto: Proto,
    /// Port of the container.
    pub target: u16,
    /// First port of the host; 0 for any.
    pub port: u16,
}

impl Summary {
    fn label(&self, key: &str) -> Option<&str> {
        self.details.labels.get(key).map(String::as_str)
    }

    pub fn project(&self) -> Option<&str> {
        self.label(PROJECT_LABEL)
    }

    pub fn service(&self) -> Option<&str> {
        self.label(COMPOSE_SERVICE_LABEL)
    }

    /// Returns the services of its project that it depends on, each with the condition.
    pub fn dependencies(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let entries = self
            .label(DEPENDS_ON_LABEL)
            .unwrap_or_default()
            .split_terminator(',');
        entries.filter_map(|entry| {
            let mut fields = entry.split(':');
            Some((fields.next()?, fields.next()))
        })
    }

    /// Whether Compose recreates it. `hashes` are those of its project's file, by service.
    pub fn is_outdated(&self, hashes: &BTreeMap<String, String>) -> bool {
        let wanted = self.service().and_then(|service| hashes.get(service));
        wanted.is_some_and(|hash| self.label(CONFIG_HASH_LABEL) != Some(hash))
    }

    pub fn has_ever_started(&self) -> bool {
        // The engine writes Go's zero time.
        !self.started.starts_with("0001-")
    }

    /// Whether the engine has disconnected it from the network that it was created in, as it does
    /// when weft is uninstalled.
    pub fn has_left_its_network(&self) -> bool {
        let mode = self.network_mode.as_str();
        let is_network =
            self.parent().is_none() && !["", "default", "host", "none"].contains(&mode);
        let mut joined = self.networks.iter();
        // Before the first start, the engine does not list the ids of networks.
        is_network
            && self.has_ever_started()
            && joined.all(|(name, network)| name != mode && network.network_id != mode)
    }

    pub fn is_replicated(&self) -> bool {
        self.label(REPLICATED_LABEL) == Some("true")
    }

    /// Whether it is no replica of its service, but a container of `run` or of a hook.
    pub fn is_one_off(&self) -> bool {
        self.label(ONE_OFF_LABEL) == Some("True") || is_unmanaged(&self.details.labels)
    }

    /// Returns the id or name of the container whose network namespace it shares.
    pub fn parent(&self) -> Option<&str> {
        self.network_mode.strip_prefix("container:")
    }

    /// Whether `reference` is its id or name.
    pub fn is(&self, reference: &str) -> bool {
        self.details.id == reference || self.details.name == reference
    }

    pub fn on_weft(&self) -> impl Iterator<Item = &Membership> {
        self.networks.values().filter(|member| member.is_on_weft)
    }

    /// Returns its names in weft's networks that a container of another project may have too.
    pub fn ambiguous_names(&self) -> impl Iterator<Item = &String> {
        let project = self.project().unwrap_or_default();
        let names = self.on_weft().flat_map(|member| &member.names);
        names.filter(move |name| is_ambiguous(project, name))
    }

    /// Result of the engine's health check; `None` while the container is ready.
    pub fn condition(&self) -> Option<Condition> {
        match self.state {
            ServiceState::Starting => Some(Condition::Starting),
            ServiceState::Unhealthy | ServiceState::Paused => Some(Condition::Failing),
            _ => None,
        }
    }
}

/// Whether a container has a service's labels, although Compose does not count it as one of the
/// service. That is so for a hook, and for `docker run` with an image that Compose has built.
pub fn is_unmanaged(labels: &BTreeMap<String, String>) -> bool {
    labels.contains_key(COMPOSE_VERSION_LABEL) && !labels.contains_key(ONE_OFF_LABEL)
}

/// Whether a container of another project may have this name too. That is not so for ids, and for
/// the names that Compose generates, such as `shop-db-1`.
pub fn is_ambiguous(project: &str, name: &str) -> bool {
    let is_id = name.len() == SHORT_ID && name.bytes().all(|b| b.is_ascii_hexdigit());
    let rest = name.strip_prefix(&query_name(project));
    let is_generated = rest.is_some_and(|rest| {
        let last = rest.rsplit('-').next().unwrap_or_default();
        let is_numbered = !last.is_empty() && last.bytes().all(|b| b.is_ascii_hexdigit());
        rest.starts_with('-') && rest.matches('-').count() > 1 && is_numbered
    });
    !is_id && !is_generated
}

impl Summary {
    /// A container of a service in the network `weft`, for the tests of this and other crates.
    pub fn of_service(project: &str, service: &str, state: ServiceState) -> Self {
        let name = format!("{project}-{service}-1");
        let labels = [(PROJECT_LABEL, project), (COMPOSE_SERVICE_LABEL, service)];
        let member = Membership {
            is_on_weft: true,
            names: [name.clone(), service.to_owned()].into(),
            ..Membership::default()
        };
        Self {
            details: Details {
                id: name.clone(),
                name,
                labels: labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
                ..Details::default()
            },
            state,
            exit_code: 0,
            started: "noon".to_owned(),
            network_mode: "weft".to_owned(),
            networks: [("weft".to_owned(), member)].into(),
            requested_ports: None,
            has_port_without_address: false,
            published: BTreeSet::new(),
            data: Vec::new(),
            sockets: Vec::new(),
            is_temporary: false,
            is_restarting: false,
            ending: Ending::default(),
            lacks_endpoint: false,
            stop_signal: String::new(),
            stop_timeout: Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_names_and_ids_are_unique_to_a_project() {
        for name in ["db", "shop", "shop-db", "shop-old-cache", "shopping-db-1"] {
            assert!(is_ambiguous("shop", name), "{name}");
        }
        for name in ["shop-db-1", "shop-web-run-9a0b1c2d3e4f", "9a0b1c2d3e4f"] {
            assert!(!is_ambiguous("shop", name), "{name}");
        }
    }
}
