//! Derives a container's [`Summary`] from the engine's details of it. No requests.

use std::collections::BTreeSet;
use std::path::Path;

use weft_model::Proto;
use weft_model::objects::{ContainerPorts, ServiceState, query_name};

use super::inspected::{HostPort, Inspected, Mount, PortMap};
use crate::engine::summary::{Membership, RequestedPort, Summary};

/// Directories of the host that containers mount for other purposes than to store data.
const SYSTEM_DIRECTORIES: [&str; 9] = [
    "/dev", "/etc", "/lib", "/proc", "/run", "/sys", "/tmp", "/usr", "/var/run",
];

/// `is_ours` gets a network's name and id.
pub(super) fn summarize(container: &Inspected, is_ours: impl Fn(&str, &str) -> bool) -> Summary {
    let settings = &container.network_settings;
    let networks = settings.networks.iter().flatten().map(|(name, joined)| {
        let member = Membership {
            network_id: joined.network.clone(),
            is_on_weft: is_ours(name, &joined.network),
            ip: joined.ip.parse().ok(),
            prefix_len: joined.prefix_len,
            ip6: joined.ip6.parse().ok(),
            names: container.aliases(joined).map(query_name).collect(),
        };
        (name.clone(), member)
    });

    let mut details = container.common_details();
    details.limit_labels();
    let host_config = &container.host_config;
    let mounts = container.mounts.iter().flatten();
    let lasting = mounts.filter(|mount| stores_data(mount) && !is_anonymous(mount));
    Summary {
        details,
        state: state(container),
        started: container.state.started_at.clone(),
        network_mode: host_config.network_mode.clone(),
        networks: networks.collect(),
        requested_ports: (!host_config.publish_all_ports)
            .then(|| requested(host_config.port_bindings.as_ref())),
        has_port_without_address: host_config.publish_all_ports
            || bindings(host_config.port_bindings.as_ref())
                .any(|(.., port)| port.host_ip.is_empty()),
        published: published(settings.ports.as_ref()),
        has_volume: container.mounts.iter().flatten().any(stores_data),
        lasting_data: lasting.map(|mount| mount.source.clone()).collect(),
        is_temporary: host_config.auto_remove,
        is_restarting: container.state.status == "restarting",
    }
}

fn state(container: &Inspected) -> ServiceState {
    let state = &container.state;
    let health = state.health.as_ref().map(|health| health.status.as_str());
    match (state.status.as_str(), health) {
        ("created", _) => ServiceState::Created,
        ("paused", _) => ServiceState::Paused,
        ("running", Some("starting")) => ServiceState::Starting,
        ("running", Some("healthy")) => ServiceState::Healthy,
        ("running", Some("unhealthy")) => ServiceState::Unhealthy,
        ("running", _) => ServiceState::Running,
        _ => ServiceState::Exited(state.exit_code),
    }
}

/// The engine names such a volume by a random id.
fn is_anonymous(mount: &Mount) -> bool {
    mount.name.len() == 64 && mount.name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn stores_data(mount: &Mount) -> bool {
    let source = Path::new(&mount.source);
    let is_of_system = SYSTEM_DIRECTORIES.iter().any(|dir| source.starts_with(dir));
    match mount.r#type.as_str() {
        "volume" => mount.is_writable,
        "bind" => mount.is_writable && !is_of_system && source != Path::new("/"),
        _ => false,
    }
}

/// Returns protocol and port of the container with each binding. Skips SCTP.
fn bindings(ports: Option<&PortMap>) -> impl Iterator<Item = (Proto, u16, &HostPort)> {
    let ports = ports.into_iter().flatten().filter_map(|(key, bindings)| {
        let (target, proto) = match key.split_once('/') {
            None => (key.as_str(), Proto::Tcp),
            Some((target, "tcp")) => (target, Proto::Tcp),
            Some((target, "udp")) => (target, Proto::Udp),
            Some(_) => return None,
        };
        Some((proto, target.parse().ok()?, bindings))
    });
    ports.flat_map(|(proto, target, bindings)| {
        let bindings = bindings.iter().flatten();
        bindings.map(move |binding| (proto, target, binding))
    })
}

fn requested(ports: Option<&PortMap>) -> BTreeSet<RequestedPort> {
    let requested = bindings(ports).map(|(proto, target, binding)| {
        let first = binding.host_port.split('-').next().unwrap_or_default();
        RequestedPort {
            proto,
            target,
            port: first.parse().unwrap_or(0),
        }
    });
    requested.collect()
}

fn published(ports: Option<&PortMap>) -> BTreeSet<ContainerPorts> {
    let published = bindings(ports).filter_map(|(proto, target, binding)| {
        let port = binding.host_port.parse().ok()?;
        let addr = binding.host_ip.parse().ok();
        Some(ContainerPorts::one(proto, addr, port, target))
    });
    published.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn summary(inspected: serde_json::Value) -> Summary {
        summarize(&serde_json::from_value(inspected).unwrap(), |_, _| true)
    }

    #[test]
    fn only_writable_mounts_for_data_are_volumes() {
        for (kind, source, is_writable, is_volume) in [
            ("volume", "/var/lib/docker/volumes/db/_data", true, true),
            ("bind", "/srv/immich/postgres", true, true),
            ("bind", "/srv/immich/nginx.conf", false, false),
            ("bind", "/var/run/docker.sock", true, false),
            ("tmpfs", "", true, false),
        ] {
            let mount = json!({"Type": kind, "Source": source, "RW": is_writable});
            let has_volume = summary(json!({"Mounts": [mount]})).has_volume;
            assert_eq!(has_volume, is_volume, "{source}");
        }
    }

    #[test]
    fn requested_ports_have_the_first_port_of_a_range() {
        let bindings = json!({
            "80/tcp": [{"HostPort": "8000-8010"}],
            "53/udp": [{"HostPort": ""}],
            "90/tcp": null,
        });
        let summary = summary(json!({"HostConfig": {"PortBindings": bindings}}));
        let ports = summary.requested_ports.unwrap();
        let ports = Vec::from_iter(ports.iter().map(|p| (p.proto, p.target, p.port)));
        assert_eq!(ports, [(Proto::Tcp, 80, 8000), (Proto::Udp, 53, 0)]);
    }
}
