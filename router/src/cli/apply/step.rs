//! One request to the daemon, with enough data to describe it and to undo it.

use serde_json::Value;
use weft_host::services::objects::Objects;
use weft_model::objects::{
    Check, HealthCheck, MulticastSpec, NameSpec, NetworkSpec, PolicyChange, PolicyMode, ServiceSpec,
};

use super::export::service_fields;
use crate::cli::policy::{self, file::PolicyFile};
use crate::client::Client;

#[derive(Clone, Debug)]
pub(super) enum Step {
    CreateNetwork(NetworkSpec),
    RemoveNetwork(NetworkSpec),
    SetMulticast(MulticastSpec),
    CreateService(ServiceSpec),
    UpdateService {
        old: Box<ServiceSpec>,
        new: Box<ServiceSpec>,
    },
    RemoveService(ServiceSpec),
    AddName(NameSpec),
    RemoveName(NameSpec),
    Policy {
        changes: Vec<PolicyChange>,
        undo: Vec<PolicyChange>,
    },
}

impl Step {
    pub(super) fn execute(&self, client: &Client) -> anyhow::Result<()> {
        match self {
            Self::CreateNetwork(spec) => _ = client.post::<Value>("/v1/networks", spec)?,
            Self::RemoveNetwork(spec) => client.delete(&format!("/v1/networks/{}", spec.name))?,
            Self::SetMulticast(spec) => _ = client.post::<Value>("/v1/multicast", spec)?,
            Self::CreateService(spec) => _ = client.post::<Value>("/v1/services", spec)?,
            Self::UpdateService { new, .. } => {
                client.put::<Value>(&format!("/v1/services/{}", new.name), &explicit(new))?;
            }
            Self::RemoveService(spec) => client.delete(&format!("/v1/services/{}", spec.name))?,
            Self::AddName(spec) => _ = client.post::<Value>("/v1/names", spec)?,
            Self::RemoveName(NameSpec { name, ip }) => {
                client.delete(&format!("/v1/names/{name}?ip={ip}"))?
            }
            Self::Policy { changes, .. } => {
                policy::warn_of(policy::submit(changes, false, client)?)
            }
        }
        Ok(())
    }

    /// Whether the cluster shows the result of this step.
    pub(super) fn is_done(&self, now: &Objects, policy: &PolicyFile) -> bool {
        let has_service = |spec: &ServiceSpec| {
            now.service(&spec.name).map(service_fields) == Some(service_fields(spec))
        };
        match self {
            Self::CreateNetwork(spec) => now.network(&spec.name).is_some(),
            Self::RemoveNetwork(spec) => now.network(&spec.name).is_none(),
            Self::SetMulticast(spec) => now
                .network(&spec.network)
                .is_some_and(|network| network.multicast == spec.multicast),
            Self::CreateService(spec) => has_service(spec),
            Self::UpdateService { new, .. } => has_service(new),
            Self::RemoveService(spec) => now.service(&spec.name).is_none(),
            Self::AddName(spec) => now.names.contains(spec),
            Self::RemoveName(spec) => !now.names.contains(spec),
            Self::Policy { changes, .. } => changes.iter().all(|change| match change {
                PolicyChange::Allow(rule) => policy.rules.contains(rule),
                PolicyChange::Remove(rule) => !policy.rules.contains(rule),
                PolicyChange::Mode(wanted) => {
                    let set = policy
                        .modes
                        .iter()
                        .find(|set| set.network == wanted.network);
                    set.map_or(PolicyMode::Off, |set| set.mode) == wanted.mode
                }
            }),
        }
    }

    pub(super) fn reversed(&self) -> Self {
        match self.clone() {
            Self::CreateNetwork(spec) => Self::RemoveNetwork(spec),
            Self::RemoveNetwork(spec) => Self::CreateNetwork(spec),
            Self::SetMulticast(spec) => Self::SetMulticast(MulticastSpec {
                multicast: !spec.multicast,
                ..spec
            }),
            Self::CreateService(spec) => Self::RemoveService(spec),
            Self::UpdateService { old, new } => Self::UpdateService { old: new, new: old },
            Self::RemoveService(spec) => Self::CreateService(spec),
            Self::AddName(spec) => Self::RemoveName(spec),
            Self::RemoveName(spec) => Self::AddName(spec),
            Self::Policy { changes, undo } => Self::Policy {
                changes: undo,
                undo: changes,
            },
        }
    }

    /// Returns a line for each difference.
    pub(super) fn describe(&self) -> Vec<String> {
        let line = match self {
            Self::CreateNetwork(spec) => format!("network create {}", spec.name),
            Self::RemoveNetwork(spec) => format!("network rm {}", spec.name),
            Self::SetMulticast(MulticastSpec { network, multicast }) => {
                format!(
                    "network set {network}: multicast {} -> {multicast}",
                    !multicast
                )
            }
            Self::CreateService(spec) => {
                let fields = service_fields(spec).into_iter();
                let fields: Vec<_> = fields
                    .map(|(key, value)| format!("{key} {value}"))
                    .collect();
                format!("service create {}: {}", spec.name, fields.join(", "))
            }
            Self::UpdateService { old, new } => return differences(old, new),
            Self::RemoveService(spec) => format!("service rm {}", spec.name),
            Self::AddName(NameSpec { name, ip }) => format!("dns add {name} {ip}"),
            Self::RemoveName(NameSpec { name, ip }) => format!("dns rm {name} {ip}"),
            Self::Policy { changes, .. } => {
                return changes
                    .iter()
                    .map(|change| format!("policy {change}"))
                    .collect();
            }
        };
        vec![line]
    }
}

fn differences(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let mut values = std::collections::BTreeMap::<_, [Option<String>; 2]>::new();
    for (side, spec) in [old, new].into_iter().enumerate() {
        for (key, value) in service_fields(spec) {
            values.entry(key).or_default()[side] = Some(value);
        }
    }

    values.retain(|_, [before, after]| before != after);
    let lines = values.into_iter().map(|(key, sides)| {
        let [before, after] = sides.map(|value| value.unwrap_or_else(|| "none".to_owned()));
        format!("service update {}: {key} {before} -> {after}", new.name)
    });
    lines.collect()
}

/// An update keeps the settings that it omits, so it must state the defaults.
fn explicit(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.description.get_or_insert_default();
    spec.health.get_or_insert(HealthCheck::new(Check::None));
    spec.choice.get_or_insert_default();
    spec.proxy_protocol.get_or_insert_default();
    spec.when_unready.get_or_insert_default();
    spec.publish_from.get_or_insert_default();
    spec
}
