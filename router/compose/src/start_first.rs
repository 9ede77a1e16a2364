//! Decides whether the new container of a service can run beside the old one, as
//! `deploy.update_config.order: start-first` asks. No I/O.

use serde_json::Value;
use weft_model::compose::Replica;
use weft_model::objects::SHARE_MOUNTS_LABEL;

use crate::findings::Findings;
use crate::model::{Model, Service};

#[derive(Debug, PartialEq, Eq)]
pub enum Order {
    StopFirst,
    StartFirst,
    /// The file asks for `start-first`, but the old container must stop first.
    Hindered(Hindrance),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Hindrance {
    #[error("both would have its container_name")]
    ContainerName,
    #[error("both would have its fixed address")]
    FixedAddress,
    #[error("both would use one network namespace")]
    NetworkMode,
    #[error("both would publish its ports outside of weft's networks")]
    OtherNetwork,
    #[error("{0} uses its namespaces or volumes")]
    Companion(String),
    #[error("Compose runs its pre_start hooks only while no container of it runs")]
    Hooks,
    #[error("the new one would lack the data in its anonymous volume")]
    AnonymousVolume,
    #[error(
        "both would write to the same mount; if that is safe, add the label \
         {SHARE_MOUNTS_LABEL}: \"true\""
    )]
    Mount,
}

pub fn is_requested(service: &Service) -> bool {
    service.source["deploy"]["update_config"]["order"] == "start-first"
}

/// Whether the name of a service resolves to a virtual IP. With `start-first`, each update changes
/// the container's address, which a client that resolves the name only once would miss.
pub fn has_vip(service: &Service) -> bool {
    let mode = service.source["deploy"]["endpoint_mode"].as_str();
    mode.map_or_else(|| is_requested(service), |mode| mode == "vip")
}

/// `old` are the running containers that the command replaces. With `renews_volumes`, the user
/// gives up their anonymous volumes.
pub fn order(model: &Model, name: &str, old: &[&Replica], renews_volumes: bool) -> Order {
    let service = &model.services[name];
    // Compose would make the dependents wait for an unhealthy old container too.
    if !old.iter().any(|one| one.is_ready) || !is_requested(service) {
        return Order::StopFirst;
    }

    let source = &service.source;
    let mut attachments = service.networks.values().flatten();
    let has_address = service.mac_address.is_some()
        || attachments.any(|one| {
            one.ipv4_address.is_some() || one.ipv6_address.is_some() || one.mac_address.is_some()
        });
    let mut others = model.services.iter();
    let companion = others.find(|(_, other)| other.companions().any(|used| used == name));
    let has_foreign_ports = service.ports.iter().any(|port| port.published.is_some())
        && old.iter().any(|one| !one.is_on_weft);
    let mut mounts = source["volumes"].as_array().into_iter().flatten();
    let writes = mounts.any(is_shared_and_writable) || !source["volumes_from"].is_null();
    let may_share = service
        .labels
        .get(SHARE_MOUNTS_LABEL)
        .is_some_and(|value| value == "true");

    let hindrance = match companion {
        _ if !source["container_name"].is_null() => Hindrance::ContainerName,
        _ if has_address => Hindrance::FixedAddress,
        _ if service.shares_network() => Hindrance::NetworkMode,
        _ if has_foreign_ports => Hindrance::OtherNetwork,
        Some((other, _)) => Hindrance::Companion(other.clone()),
        _ if !source["pre_start"].is_null() => Hindrance::Hooks,
        _ if !renews_volumes && old.iter().any(|one| one.has_anonymous_volume) => {
            Hindrance::AnonymousVolume
        }
        _ if writes && !may_share => Hindrance::Mount,
        _ => return Order::StartFirst,
    };
    Order::Hindered(hindrance)
}

/// A single file can be a database too. Sockets and devices store nothing.
fn is_shared_and_writable(mount: &Value) -> bool {
    let source = mount["source"].as_str().unwrap_or_default();
    let stores = !source.is_empty() && !source.ends_with(".sock") && !source.starts_with("/dev/");
    stores && mount["read_only"] != true && (mount["type"] == "bind" || mount["type"] == "volume")
}

/// Notes the keys of `update_config` that only Swarm applies.
pub(crate) fn check_keys(name: &str, service: &Service, findings: &mut Findings) {
    let keys = service.source["deploy"]["update_config"].as_object();
    for (key, value) in keys.into_iter().flatten() {
        let is_applied = match key.as_str() {
            "failure_action" => value != "continue",
            key => ["order", "monitor"].contains(&key) || key.starts_with("x-"),
        };
        if !is_applied {
            findings.notes.insert(format!(
                "update_config.{key} of service {name} has no effect on weft: a host replaces its \
                 containers together, and `weft --on` updates one host after the other"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::replicas::tests::web;

    fn order_with(mut service: Value, old: &Replica) -> Order {
        service["deploy"] = json!({"update_config": {"order": "start-first"}});
        let file = json!({"name": "shop", "services": {"web": service}});
        let model = Model::parse(file.to_string().as_bytes()).unwrap();
        order(&model, "web", &[old], false)
    }

    #[test]
    fn containers_overlap_only_if_they_share_nothing_exclusive() {
        let old = web("1", &[80]);
        let volume = json!([{"type": "volume", "source": "data"}]);
        for (service, hindrance) in [
            (json!({"container_name": "web"}), Hindrance::ContainerName),
            (
                json!({"networks": {"a": {"ipv4_address": "10.40.0.9"}}}),
                Hindrance::FixedAddress,
            ),
            (json!({"pre_start": []}), Hindrance::Hooks),
            (json!({"network_mode": "host"}), Hindrance::NetworkMode),
            (json!({"volumes": volume}), Hindrance::Mount),
            (
                json!({"volumes": [{"type": "bind", "source": "/tmp/app.db"}]}),
                Hindrance::Mount,
            ),
            (
                json!({"volumes": volume, "labels": {"weft.replicated": "true"}}),
                Hindrance::Mount,
            ),
        ] {
            assert_eq!(order_with(service, &old), Order::Hindered(hindrance));
        }

        for service in [
            json!({"volumes": [{"type": "bind", "source": "/run/docker.sock"}]}),
            json!({"pre_stop": []}),
            json!({"ports": [{"target": 80, "published": "8080"}]}),
            json!({"volumes": [{"type": "volume", "source": "data", "read_only": true}]}),
            json!({"volumes": volume, "labels": {SHARE_MOUNTS_LABEL: "true"}}),
        ] {
            assert_eq!(order_with(service, &old), Order::StartFirst);
        }
    }

    #[test]
    fn start_first_implies_a_virtual_ip_unless_the_file_says_dnsrr() {
        for (mode, order, wanted) in [
            (None, "start-first", true),
            (Some("dnsrr"), "start-first", false),
            (None, "stop-first", false),
            (Some("vip"), "stop-first", true),
        ] {
            let deploy = json!({"endpoint_mode": mode, "update_config": {"order": order}});
            let file = json!({"services": {"web": {"deploy": deploy}}});
            let model = Model::parse(file.to_string().as_bytes()).unwrap();
            assert_eq!(has_vip(&model.services["web"]), wanted, "{mode:?} {order}");
        }
    }

    #[test]
    fn no_label_gives_up_an_anonymous_volume() {
        let old = Replica {
            has_anonymous_volume: true,
            ..web("1", &[80])
        };
        let order = order_with(json!({"labels": {SHARE_MOUNTS_LABEL: "true"}}), &old);
        assert_eq!(order, Order::Hindered(Hindrance::AnonymousVolume));
    }
}
