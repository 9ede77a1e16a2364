//! The keys of `deploy` that say on which hosts a service runs. No I/O.

use std::collections::BTreeSet;

use serde_json::Value;
use weft_model::NodeName;

use crate::model::{Model, Service};

/// Keys of `deploy` that Compose or weft applies. Swarm alone applies the others.
const APPLIED: [&str; 7] = [
    "endpoint_mode",
    "update_config",
    "mode",
    "placement",
    "replicas",
    "resources",
    "restart_policy",
];

#[derive(Debug, PartialEq, Eq)]
enum Constraint {
    On(NodeName),
    NotOn(NodeName),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Unusable {
    #[error("weft applies only node.hostname with == or !=")]
    Syntax,
    #[error("the cluster has no such host; see: weft node ls")]
    UnknownHost,
}

/// Like Swarm, ignores case and spaces.
fn parse(text: &str, members: &BTreeSet<NodeName>) -> Result<Constraint, Unusable> {
    let equal = text.split_once("==");
    let (key, value) = equal.or(text.split_once("!=")).ok_or(Unusable::Syntax)?;
    if !key.trim().eq_ignore_ascii_case("node.hostname") {
        return Err(Unusable::Syntax);
    }

    let host = NodeName::near(value.trim())
        .ok()
        .filter(|name| members.contains(name));
    let host = host.ok_or(Unusable::UnknownHost)?;
    Ok(match equal {
        Some(_) => Constraint::On(host),
        None => Constraint::NotOn(host),
    })
}

fn texts(service: &Service) -> impl Iterator<Item = &str> {
    let listed = service.source["deploy"]["placement"]["constraints"].as_array();
    listed.into_iter().flatten().filter_map(Value::as_str)
}

pub(crate) fn is_global(service: &Service) -> bool {
    service.source["deploy"]["mode"] == "global"
}

/// Returns the number of containers that the file asks for in the whole cluster.
pub(crate) fn replicas(service: &Service) -> Option<u16> {
    let replicas = service.source["deploy"]["replicas"]
        .as_u64()
        .filter(|_| !is_global(service))?;
    Some(u16::try_from(replicas).unwrap_or(u16::MAX))
}

/// Whether a constraint puts the service on one host.
pub(crate) fn names_host(service: &Service, members: &BTreeSet<NodeName>) -> bool {
    texts(service).any(|text| matches!(parse(text, members), Ok(Constraint::On(_))))
}

/// Returns a constraint that puts the service on a host that the cluster lacks.
pub(crate) fn on_unknown_host<'a>(
    service: &'a Service,
    members: &BTreeSet<NodeName>,
) -> Option<&'a str> {
    texts(service)
        .find(|text| text.contains("==") && parse(text, members) == Err(Unusable::UnknownHost))
}

/// Returns the hosts that the file permits for a service; `None` without a constraint. A service
/// must also meet the constraints of those that share its namespaces or volumes.
pub(crate) fn allowed_hosts(
    model: &Model,
    name: &str,
    members: &BTreeSet<NodeName>,
) -> Option<BTreeSet<NodeName>> {
    let is_shared_by = |service: &Service| {
        !is_global(&model.services[name]) && service.companions().any(|other| other == name)
    };
    let bound = model
        .services
        .iter()
        .filter(|(own, service)| *own == name || is_shared_by(service));
    let all = bound.flat_map(|(_, service)| texts(service));
    let constraints: Vec<Constraint> = all.flat_map(|text| parse(text, members)).collect();

    let allowed = members.iter().filter(|host| {
        constraints.iter().all(|constraint| match constraint {
            Constraint::On(wanted) => *host == wanted,
            Constraint::NotOn(excluded) => *host != excluded,
        })
    });
    (!constraints.is_empty()).then(|| allowed.cloned().collect())
}

/// Returns a note for each part of `deploy` that has no effect.
pub fn notes(name: &str, service: &Service, members: &BTreeSet<NodeName>) -> Vec<String> {
    let mut notes = Vec::new();
    for text in texts(service) {
        if let Err(why) = parse(text, members) {
            notes.push(format!(
                "constraint {text:?} of service {name} has no effect: {why}"
            ));
        }
    }

    let keys = |mapping: &Value| -> Vec<String> {
        let entries = mapping.as_object().into_iter().flatten();
        entries.map(|(key, _)| key.clone()).collect()
    };
    let deploy = &service.source["deploy"];
    let mut ignored = keys(deploy);
    ignored.retain(|key| !APPLIED.contains(&key.as_str()) && !key.starts_with("x-"));
    for key in keys(&deploy["placement"]) {
        if key != "constraints" && !key.starts_with("x-") {
            ignored.push(format!("placement.{key}"));
        }
    }
    if deploy["mode"]
        .as_str()
        .is_some_and(|mode| !["global", "replicated"].contains(&mode))
    {
        ignored.push("mode".to_owned());
    }

    let of_keys = ignored
        .iter()
        .map(|key| format!("deploy.{key} of service {name} has no effect without Swarm"));
    notes.extend(of_keys);
    notes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn constraints_are_read_as_people_write_them() {
        let store: NodeName = "store".parse().unwrap();
        let members = [store.clone()].into();
        for (text, wanted) in [
            ("node.hostname == store", Ok(Constraint::On(store.clone()))),
            ("Node.Hostname==Store ", Ok(Constraint::On(store.clone()))),
            ("node.hostname != store", Ok(Constraint::NotOn(store))),
            ("node.hostname == shore", Err(Unusable::UnknownHost)),
            ("node.hostname = store", Err(Unusable::Syntax)),
            ("node.role == manager", Err(Unusable::Syntax)),
        ] {
            assert_eq!(parse(text, &members), wanted, "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_text_selects_a_stranger(text in "(node.hostname)?[ =!]{0,4}.{0,80}") {
            prop_assert!(parse(&text, &BTreeSet::new()).is_err());
        }
    }
}
