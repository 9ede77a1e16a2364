//! Derives a container's [`Summary`] from the engine's details of it. No requests.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use weft_host::engine::summary::{DataMount, Ending, Membership, RequestedPort, Summary};
use weft_model::Proto;
use weft_model::objects::{ContainerPorts, ServiceState, query_name};

use super::inspected::{HostConfig, HostPort, Inspected, PortMap};
use super::ports::DYNAMIC;
use super::scopes::Binding;

/// Docker's default.
const STOP_TIMEOUT_SECS: i64 = 10;
/// Stands for a timeout without a limit.
const MAX_STOP_TIMEOUT_SECS: u64 = 86_400;

/// `is_ours` gets a network's name and id.
pub(super) fn summarize(
    container: &Inspected,
    data: Vec<DataMount>,
    default_stop_timeout: Option<i64>,
    is_ours: impl Fn(&str, &str) -> bool,
) -> Summary {
    let settings = &container.network_settings;
    let networks = settings.networks.iter().flatten().map(|(name, joined)| {
        let links = joined
            .links
            .iter()
            .flatten()
            .filter_map(|link| link.split_once(':'));
        let member = Membership {
            network_id: joined.network.clone(),
            is_on_weft: is_ours(name, &joined.network),
            ip: joined.ip.parse().ok(),
            prefix_len: joined.prefix_len,
            ip6: joined.ip6.parse().ok(),
            names: container.aliases(joined).map(query_name).collect(),
            links: links
                .map(|(target, alias)| (query_name(alias), target.to_owned()))
                .collect(),
        };
        (name.clone(), member)
    });

    let mounted = container.mounts.iter().flatten().map(|mount| &mount.source);
    let sockets = mounted.filter(|path| Path::new(path).extension().is_some_and(|e| e == "sock"));

    let mut details = container.common_details();
    details.limit_labels();
    let host_config = &container.host_config;
    let config = &container.config;
    let stop_timeout = config.stop_timeout.or(default_stop_timeout);
    let stop_timeout = u64::try_from(stop_timeout.unwrap_or(STOP_TIMEOUT_SECS));
    let stop_timeout = stop_timeout.unwrap_or(u64::MAX).min(MAX_STOP_TIMEOUT_SECS);
    Summary {
        details,
        state: state(container),
        exit_code: container.state.exit_code,
        started: container.state.started_at.clone(),
        network_mode: host_config.network_mode.clone(),
        networks: networks.collect(),
        requested_ports: requested_ports(host_config),
        has_port_without_address: port_bindings(container).iter().any(|b| b.address.is_none()),
        published: published(settings.ports.as_ref()),
        data,
        sockets: sockets.cloned().collect(),
        is_temporary: host_config.auto_remove,
        is_restarting: container.state.status == "restarting",
        ending: ending(container),
        lacks_endpoint: false,
        stop_signal: config.stop_signal.as_str().unwrap_or_default().to_owned(),
        stop_timeout: Duration::from_secs(stop_timeout),
    }
}

fn ending(container: &Inspected) -> Ending {
    let state = &container.state;
    let policy = container.host_config.restart_policy.name.as_str();
    let time = humantime::parse_rfc3339(&state.finished_at).ok();
    Ending {
        time: time.and_then(|time| Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs())),
        lacked_memory: state.oom_killed,
        has_error: !state.error.is_empty(),
        restarts: container.restart_count,
        has_policy: !["", "no"].contains(&policy),
        always_restarts: ["always", "unless-stopped"].contains(&policy),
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

/// Returns protocol and port of the container with each binding. Skips SCTP.
fn bindings(ports: Option<&PortMap>) -> impl Iterator<Item = (Proto, u16, &HostPort)> {
    let ports = ports.into_iter().flatten().filter_map(|(key, bindings)| {
        let (proto, target) = container_port(key)?;
        Some((proto, target, bindings))
    });
    ports.flat_map(|(proto, target, bindings)| {
        let bindings = bindings.iter().flatten();
        bindings.map(move |binding| (proto, target, binding))
    })
}

/// Parses a key such as `80/tcp`.
fn container_port(key: &str) -> Option<(Proto, u16)> {
    let (target, proto) = match key.split_once('/') {
        None => (key, Proto::Tcp),
        Some((target, "tcp")) => (target, Proto::Tcp),
        Some((target, "udp")) => (target, Proto::Udp),
        Some(_) => return None,
    };
    Some((proto, target.parse().ok()?))
}

/// Parses a port or a range. `None` if the user leaves the choice to the engine.
fn host_ports(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = first.parse().ok().filter(|port| *port != 0)?;
    Some(first..=last.parse().ok()?)
}

/// Returns the bindings of `-p` and `-P`.
pub(super) fn port_bindings(container: &Inspected) -> Vec<Binding> {
    let listed = bindings(container.host_config.port_bindings.as_ref());
    let listed = listed.map(|(proto, target, binding)| Binding {
        proto,
        target,
        host_ports: host_ports(&binding.host_port).unwrap_or(DYNAMIC),
        address: binding.host_ip.parse().ok(),
    });
    let mut all: Vec<Binding> = listed.collect();
    if !container.host_config.publish_all_ports {
        return all;
    }

    let exposed = container.config.exposed_ports.iter().flatten();
    for (proto, target) in exposed.filter_map(|(key, _)| container_port(key)) {
        if !all.iter().any(|b| (b.proto, b.target) == (proto, target)) {
            all.push(Binding {
                proto,
                target,
                host_ports: DYNAMIC,
                address: None,
            });
        }
    }
    all
}

/// Returns `None` if the engine derives the ports from the image.
pub(super) fn requested_ports(config: &HostConfig) -> Option<BTreeSet<RequestedPort>> {
    let ports = config.port_bindings.as_ref();
    let requested = bindings(ports).map(|(proto, target, binding)| RequestedPort {
        proto,
        target,
        port: host_ports(&binding.host_port).map_or(0, |ports| *ports.start()),
    });
    (!config.publish_all_ports).then(|| requested.collect())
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
        summarize(
            &serde_json::from_value(inspected).unwrap(),
            Vec::new(),
            None,
            |_, _| true,
        )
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
