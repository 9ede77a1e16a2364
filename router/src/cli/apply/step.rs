//! One change, with enough data to describe it.

use weft_host::services::objects::Change;
use weft_model::NetworkName;
use weft_model::objects::{
    Check, HealthCheck, MulticastSpec, NameSpec, NetworkSpec, PolicyChange, ServiceSpec,
};

use super::export::service_fields;
use super::file::{ClusterFile, Listed};

#[derive(Clone, Debug)]
pub(super) enum Step {
    CreateNetwork(NetworkSpec),
    RemoveNetwork(NetworkName),
    SetMulticast(MulticastSpec),
    CreateService(ServiceSpec),
    UpdateService {
        old: Box<ServiceSpec>,
        new: Box<ServiceSpec>,
    },
    RemoveService(ServiceSpec),
    AddName(NameSpec),
    RemoveName(NameSpec),
    Policy(Vec<PolicyChange>),
}

impl Step {
    pub(super) fn change(&self) -> Change {
        match self.clone() {
            Self::CreateNetwork(spec) => Change::CreateNetwork(spec),
            Self::RemoveNetwork(name) => Change::RemoveNetwork(name),
            Self::SetMulticast(spec) => Change::SetMulticast(spec),
            Self::CreateService(spec) => Change::CreateService(spec),
            Self::UpdateService { new, .. } => Change::UpdateService(explicit(&new)),
            Self::RemoveService(spec) => Change::RemoveService(spec.name),
            Self::AddName(spec) => Change::AddName(spec),
            Self::RemoveName(spec) => Change::RemoveName(spec),
            Self::Policy(changes) => Change::Policy(changes),
        }
    }

    /// Names the part of the file that causes this step.
    pub(super) fn origin(&self, file: &ClusterFile) -> String {
        let line = match self {
            Self::CreateNetwork(NetworkSpec { name, .. })
            | Self::SetMulticast(MulticastSpec { network: name, .. }) => {
                line_of(&file.networks, |spec| spec.name == *name)
            }
            Self::CreateService(new) => line_of(&file.services, |spec| spec.name == new.name),
            Self::UpdateService { new, .. } => {
                line_of(&file.services, |spec| spec.name == new.name)
            }
            Self::AddName(spec) | Self::RemoveName(spec) => {
                line_of(&file.names, |bound| bound.name == spec.name)
            }
            Self::RemoveNetwork(_) | Self::RemoveService(_) => None,
            Self::Policy(_) => return "[policy]".to_owned(),
        };
        line.map_or("--prune".to_owned(), |line| format!("line {line}"))
    }

    pub(super) fn summary(&self) -> String {
        self.describe().join(", ")
    }

    /// Returns a line for each difference.
    pub(super) fn describe(&self) -> Vec<String> {
        let line = match self {
            Self::CreateNetwork(spec) => format!("network create {}", spec.name),
            Self::RemoveNetwork(name) => format!("network rm {name}"),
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
            Self::Policy(changes) => {
                return changes
                    .iter()
                    .map(|change| format!("policy {change}"))
                    .collect();
            }
        };
        vec![line]
    }
}

fn line_of<T>(section: &Option<Listed<T>>, is_wanted: impl Fn(&T) -> bool) -> Option<usize> {
    let mut objects = section.iter().flatten();
    let (line, _) = objects.find(|(_, object)| is_wanted(object))?;
    Some(*line)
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
fn explicit(new: &ServiceSpec) -> ServiceSpec {
    let mut spec = new.clone();
    spec.description.get_or_insert_default();
    spec.health.get_or_insert(HealthCheck::new(Check::None));
    spec.choice.get_or_insert_default();
    spec.proxy_protocol.get_or_insert_default();
    spec.when_unready.get_or_insert_default();
    spec.publish_from.get_or_insert_default();
    spec.scheduling.get_or_insert_default();
    spec
}
