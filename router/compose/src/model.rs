//! The parts of `docker compose config --format json` that weft needs. Compose has merged the
//! files, and replaced variables and short forms.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use anyhow::Context;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_model::compose::Dependencies;
use weft_model::objects::REPLICATED_LABEL;

use crate::mounts::is_data_directory;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Model {
    pub name: String,
    pub services: BTreeMap<String, Service>,
    /// By their keys in the file.
    pub networks: BTreeMap<String, Network>,
    /// By their keys in the file.
    volumes: BTreeMap<String, Value>,
    secrets: BTreeMap<String, Value>,
    configs: BTreeMap<String, Value>,
    /// See [`Self::separate_providers`].
    #[serde(skip)]
    pub providers: BTreeMap<String, Service>,
    /// All keys, as Compose wrote them.
    #[serde(skip)]
    pub(crate) source: Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Network {
    /// Name in Docker.
    pub name: String,
    pub(crate) driver: Option<String>,
    pub(crate) driver_opts: BTreeMap<String, String>,
    pub(crate) ipam: Ipam,
    /// Compose before 2.24 writes an object for some forms.
    external: Value,
    pub(crate) internal: bool,
    pub(crate) attachable: bool,
    pub(crate) enable_ipv6: Option<bool>,
    pub(crate) labels: BTreeMap<String, String>,
    /// All keys, as Compose wrote them.
    #[serde(skip)]
    pub source: Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Ipam {
    pub(crate) driver: Option<String>,
    pub config: Vec<Pool>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Pool {
    pub(crate) subnet: Option<IpNet>,
    pub(crate) ip_range: Option<IpNet>,
    pub(crate) gateway: Option<IpAddr>,
    pub(crate) aux_addresses: BTreeMap<String, IpAddr>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Service {
    pub profiles: Vec<String>,
    /// Neither a flag nor the environment enables any of its profiles.
    #[serde(skip)]
    pub(crate) is_disabled: bool,
    pub(crate) depends_on: BTreeMap<String, Dependency>,
    pub networks: BTreeMap<String, Option<Attachment>>,
    pub ports: Vec<Port>,
    /// Only those that can hold data.
    pub volumes: Vec<Mount>,
    /// Such as `db:database`.
    pub(crate) links: Vec<String>,
    pub(crate) external_links: Vec<String>,
    pub(crate) mac_address: Option<String>,
    pub(crate) labels: BTreeMap<String, String>,
    volumes_from: Vec<String>,
    network_mode: Option<String>,
    ipc: Option<String>,
    pid: Option<String>,
    /// All keys, as Compose wrote them.
    #[serde(skip)]
    pub source: Value,
    /// All other keys.
    #[serde(flatten)]
    pub rest: BTreeMap<String, Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Mount {
    r#type: String,
    /// The key of a volume, or an absolute path. Empty for an anonymous volume.
    pub source: String,
    pub(crate) read_only: bool,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Dependency {
    #[serde(default)]
    pub condition: Condition,
    #[serde(default = "yes")]
    pub required: bool,
    /// Compose restarts the service with this dependency.
    #[serde(default)]
    pub restart: bool,
}

fn yes() -> bool {
    true
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Condition {
    #[serde(rename = "service_healthy")]
    Healthy,
    #[serde(rename = "service_completed_successfully")]
    Completed,
    #[default]
    #[serde(other)]
    Started,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Attachment {
    pub(crate) ipv4_address: Option<Ipv4Addr>,
    pub(crate) ipv6_address: Option<String>,
    pub(crate) mac_address: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Port {
    pub target: u16,
    /// A port or a range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub published: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_ip: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
}

impl Model {
    pub fn parse(json: &[u8]) -> anyhow::Result<Self> {
        let failure = "can't read the output of: docker compose config";
        let source: Value = serde_json::from_slice(json).context(failure)?;
        let mut model = Self::deserialize(&source).context(failure)?;

        // Compose's output lacks the project's directory. The daemon reads it from the containers.
        let directory = std::env::current_dir().unwrap_or_default();
        for (name, service) in &mut model.services {
            service.source = source["services"][name].clone();
            service.volumes.retain(|mount| match mount.r#type.as_str() {
                "bind" => is_data_directory(mount.source.as_ref(), &directory),
                kind => kind == "volume",
            });
        }
        for (key, network) in &mut model.networks {
            network.source = source["networks"][key].clone();
        }
        model.source = source;
        Ok(model)
    }

    /// Returns the services that are in the network with this key, each with its settings there.
    pub fn members(&self, key: &str) -> impl Iterator<Item = (&String, Attachment)> {
        self.services.iter().filter_map(move |(name, service)| {
            Some((name, service.networks.get(key)?.clone().unwrap_or_default()))
        })
    }

    /// Returns Docker's name of a named volume.
    pub(crate) fn volume_name(&self, mount: &Mount) -> Option<&str> {
        self.volumes.get(&mount.source)?["name"].as_str()
    }

    /// Returns the writable mounts of a service, and of the services in its network namespace. An
    /// image can have further volumes.
    pub(crate) fn data_mounts(&self, name: &str) -> impl Iterator<Item = &Mount> + Clone {
        let mode = Some(format!("service:{name}"));
        let sidecars = self
            .services
            .values()
            .filter(move |other| other.network_mode == mode && !other.is_replicated());
        let mounts = sidecars
            .chain([&self.services[name]])
            .flat_map(|service| &service.volumes);
        mounts.filter(|mount| !mount.read_only)
    }

    /// Whether the file shows that the copies of a service would differ.
    pub(crate) fn has_data(&self, name: &str) -> bool {
        !self.services[name].is_replicated() && self.data_mounts(name).next().is_some()
    }

    /// Whether all hosts see the same files in a volume.
    pub(crate) fn is_on_file_server(&self, mount: &Mount) -> bool {
        let volume = self.volumes.get(&mount.source);
        let kind = volume.and_then(|volume| volume["driver_opts"]["type"].as_str());
        matches!(
            kind,
            Some("nfs" | "nfs4" | "cifs" | "smb3" | "ceph" | "glusterfs")
        )
    }

    /// Moves the services with a `provider` out of `services`. They have no containers, so no host
    /// has them. Compose must run them wherever it creates a dependent, to get its variables.
    pub fn separate_providers(&mut self) {
        let all = std::mem::take(&mut self.services).into_iter();
        (self.providers, self.services) =
            all.partition(|(_, one)| !one.source["provider"].is_null());
    }

    /// Returns the providers that these services depend on.
    pub fn providers_of(&self, services: &[&String]) -> Vec<&String> {
        let services = services.iter().filter_map(|name| self.services.get(*name));
        let needed: Vec<&String> = services.flat_map(|one| one.depends_on.keys()).collect();
        self.providers
            .keys()
            .filter(|name| needed.contains(name))
            .collect()
    }

    /// Returns the enabled providers that no service depends on.
    pub fn unused_providers(&self) -> Vec<&String> {
        let used = self.providers_of(&self.services.keys().collect::<Vec<_>>());
        let enabled = self.providers.iter().filter(|(_, one)| !one.is_disabled);
        enabled
            .map(|(name, _)| name)
            .filter(|name| !used.contains(name))
            .collect()
    }

    /// Returns the host's files that a service gets as secrets or configs.
    pub fn files_of(&self, name: &str) -> Vec<&Path> {
        let kinds = [("secrets", &self.secrets), ("configs", &self.configs)];
        let files = kinds.into_iter().flat_map(|(kind, defined)| {
            let used = self.services[name].source[kind]
                .as_array()
                .into_iter()
                .flatten();
            used.filter_map(move |one| defined.get(one["source"].as_str()?)?["file"].as_str())
        });
        files.map(Path::new).collect()
    }

    /// Returns the dependencies of a service that the project has.
    pub fn dependencies(&self, name: &str) -> impl Iterator<Item = (&String, &Dependency)> {
        let service = self.services.get(name).into_iter();
        let all = service.flat_map(|service| &service.depends_on);
        all.filter(|(name, _)| self.services.contains_key(*name))
    }

    /// Whether another service waits for the end of this one.
    pub fn is_job(&self, name: &str) -> bool {
        let mut needs = self
            .services
            .values()
            .filter_map(|other| other.depends_on.get(name));
        needs.any(|dependency| dependency.condition == Condition::Completed)
    }

    /// Whether a service lacks a restart policy, and is to get one once it is known to keep running.
    /// Only the files of `weft deploy` ask for that.
    pub fn needs_restart_policy(&self, name: &str) -> bool {
        let service = &self.services[name].source;
        self.source["x-weft"]["deployed"] == true
            && service["restart"].is_null()
            && service["deploy"]["restart_policy"].is_null()
            && !self.is_job(name)
    }

    /// Returns the name of a service's image. Compose names a built one after the service.
    pub fn image_of(&self, name: &str) -> String {
        let image = self.services[name].source["image"].as_str();
        image.map_or_else(|| format!("{}-{name}", self.name), str::to_owned)
    }

    /// Whether a service or another one builds its image.
    pub fn has_built_image(&self, name: &str) -> bool {
        let mut built = self.services.iter().filter(|(_, one)| one.is_built());
        built.any(|(other, _)| self.have_same_source(name, other))
    }

    /// Whether the images of two services come from the same name or the same `build`.
    pub fn have_same_source(&self, one: &str, other: &str) -> bool {
        ["image", "build"].iter().any(|key| {
            let own = &self.services[one].source[key];
            !own.is_null() && *own == self.services[other].source[key]
        })
    }

    /// Sorts services by the length of their longest chain of dependencies. Hosts that start their
    /// services in this order never wait for each other in a circle.
    pub fn sort_by_depth(&self, names: &mut [&String]) {
        let mut depths: BTreeMap<&String, usize> = BTreeMap::new();
        for name in self.closure(self.services.keys(), &|_| false) {
            let below = self
                .dependencies(name)
                .filter_map(|(needed, _)| depths.get(needed));
            let depth = below.max().map_or(0, |depth| depth + 1);
            depths.insert(name, depth);
        }
        names.sort_by_key(|name| depths.get(*name).copied());
    }

    /// Returns all that each service depends on, also through services of other hosts.
    pub fn all_dependencies(&self) -> Dependencies {
        let all = self.services.keys().filter_map(|name| {
            let direct = self.dependencies(name).map(|(needed, _)| needed);
            let needed = self.closure(direct, &|_| false);
            (!needed.is_empty()).then(|| (name.clone(), needed.into_iter().cloned().collect()))
        });
        all.collect()
    }

    /// Removes optional dependencies on services of disabled profiles, as Compose does. A service
    /// that the command names enables its profiles. Also sets `Service::is_disabled`.
    pub fn drop_disabled_dependencies(&mut self, enabled: &[String], named: &[String]) {
        let named = named.iter().filter_map(|name| self.services.get(name));
        let profiles: BTreeSet<&String> = named.flat_map(|service| &service.profiles).collect();
        let active = self.services.iter().filter(|(name, service)| {
            enabled.contains(name) || service.profiles.iter().any(|own| profiles.contains(own))
        });
        let active: BTreeSet<String> = active.map(|(name, _)| name.clone()).collect();

        for (name, service) in &mut self.services {
            service.is_disabled = !enabled.contains(name);
            service
                .depends_on
                .retain(|name, dependency| dependency.required || active.contains(name));
        }
    }

    /// Returns these services and all that they depend on, each after its dependencies. It does not
    /// follow services that `is_end` accepts, and leaves them out.
    pub fn closure<'a>(
        &'a self,
        names: impl IntoIterator<Item = &'a String>,
        is_end: &impl Fn(&str) -> bool,
    ) -> Vec<&'a String> {
        let mut order = Vec::new();
        let mut visited = BTreeSet::new();
        // A name is on the stack twice: to visit its dependencies, and then to be added.
        let mut stack: Vec<(&String, bool)> = names.into_iter().map(|name| (name, false)).collect();
        stack.reverse();
        while let Some((name, is_expanded)) = stack.pop() {
            if is_expanded {
                order.push(name);
            } else if !is_end(name) && visited.insert(name) {
                stack.push((name, true));
                stack.extend(self.dependencies(name).map(|(name, _)| (name, false)));
            }
        }
        order
    }
}

impl Mount {
    pub(crate) fn directory(&self) -> Option<&Path> {
        (self.r#type == "bind").then_some(self.source.as_ref())
    }
}

impl Network {
    pub fn is_external(&self) -> bool {
        self.external == true || self.external.is_object()
    }
}

impl Service {
    /// Returns the services whose containers must be on the same host, because it shares their
    /// namespaces or volumes.
    pub fn companions(&self) -> impl Iterator<Item = &str> {
        let modes = [&self.network_mode, &self.ipc, &self.pid]
            .into_iter()
            .flatten();
        let shared = modes.filter_map(|mode| mode.strip_prefix("service:"));
        let volumes = self
            .volumes_from
            .iter()
            .filter(|from| !from.starts_with("container:"));
        shared.chain(volumes.filter_map(|from| from.split(':').next()))
    }

    /// Whether the file shows that the service is no job. The state of its containers does not say
    /// whether they have finished or were stopped.
    pub fn is_server(&self) -> bool {
        let restart = self.rest.get("restart").and_then(Value::as_str);
        let policy = self.source["deploy"]["restart_policy"].as_object();
        let always_restarts = matches!(restart, Some("always" | "unless-stopped"))
            || policy
                .is_some_and(|policy| policy.get("condition").is_none_or(|when| when == "any"));
        let has_check = self
            .rest
            .get("healthcheck")
            .is_some_and(|check| check["disable"] != true);
        always_restarts || has_check || !self.ports.is_empty() || self.rest.contains_key("expose")
    }

    /// Whether its `pull_policy` depends on the time, as `daily` does. Unknown policies count too.
    pub fn pulls_periodically(&self) -> bool {
        let fixed = ["always", "never", "build", "missing", "if_not_present"];
        let policy = self.source["pull_policy"].as_str();
        policy.is_some_and(|policy| !fixed.contains(&policy))
    }

    pub fn is_built(&self) -> bool {
        !self.source["build"].is_null()
    }

    pub fn is_in_host_network(&self) -> bool {
        self.network_mode.as_deref() == Some("host")
    }

    /// Whether it has no network namespace of its own.
    pub(crate) fn shares_network(&self) -> bool {
        let mode = self.network_mode.as_deref().unwrap_or_default();
        self.is_in_host_network() || mode.starts_with("service:") || mode.starts_with("container:")
    }

    pub(crate) fn is_replicated(&self) -> bool {
        self.labels
            .get(REPLICATED_LABEL)
            .is_some_and(|value| value == "true")
    }

    /// Returns the number of containers that the file asks for.
    pub(crate) fn count(&self) -> usize {
        let replicas = self.source["deploy"]["replicas"].as_u64();
        replicas.or(self.source["scale"].as_u64()).unwrap_or(1) as usize
    }
}
