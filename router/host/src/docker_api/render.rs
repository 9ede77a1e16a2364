//! Containers, networks and events as Docker's API has them. Environment and command line are never
//! known here.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Map, Value, json};
use weft_model::objects::NetworkView;
use weft_model::{NetworkName, NodeId};

use super::list::{ClientNetworks, Container};
use crate::engine::derived_id;

/// Label with the name of the container's host.
pub(super) const HOST_LABEL: &str = "weft.node";
/// Most published ports that are shown for a container. Docker's format lists each port of a range.
const MAX_PORTS: usize = 1024;
/// End of the year 9999, the last that RFC 3339 has.
const MAX_TIME: u64 = 253_402_300_799;

pub(super) fn network_name(network: &NetworkName) -> &str {
    match network.as_str() {
        "default" => "weft",
        name => name,
    }
}

pub(super) fn network_id(network: &NetworkName) -> String {
    derived_id(&NodeId([0; 32]), network.as_str())
}

pub(super) fn network(network: &NetworkView) -> Value {
    json!({
        "Id": network_id(&network.name),
        "Name": network_name(&network.name),
        "Driver": "weft",
        "Scope": "global",
        "Internal": network.internal,
        "Labels": {},
        "IPAM": {"Driver": "weft", "Config": [{"Subnet": network.net}]},
    })
}

fn labels(container: &Container) -> Value {
    let mut labels = json!(container.details.labels);
    labels[HOST_LABEL] = json!(container.host);
    labels
}

fn networks(container: &Container, client: &ClientNetworks) -> Map<String, Value> {
    let networks = container.networks_for(client).into_iter().map(|network| {
        let (ip, ip6) = container.addresses[network];
        let settings = json!({
            "NetworkID": network_id(network),
            "IPAddress": ip,
            "IPPrefixLen": 32,
            "GlobalIPv6Address": ip6,
            "GlobalIPv6PrefixLen": 128,
        });
        (network_name(network).to_owned(), settings)
    });
    networks.collect()
}

/// Returns the container's ports and protocols, each with the addresses and ports at which hosts
/// publish it.
fn ports(container: &Container) -> BTreeMap<(u16, String), Vec<(IpAddr, u16)>> {
    let exposed = container.details.exposed.iter().filter_map(|text| {
        let (port, proto) = text.split_once('/')?;
        Some(((port.parse().ok()?, proto.to_owned()), Vec::new()))
    });
    let mut ports: BTreeMap<_, _> = exposed.collect();

    let published = container
        .published
        .iter()
        .flat_map(|range| (0..range.count).map(move |nth| (range, nth)));
    for (range, nth) in published.take(MAX_PORTS) {
        let binding = (
            range.addr.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
            range.port.saturating_add(nth),
        );
        ports
            .entry((range.target.saturating_add(nth), range.proto.to_string()))
            .or_default()
            .push(binding);
    }
    ports
}

/// A row of `GET /containers/json`.
pub(super) fn summary(container: &Container, client: &ClientNetworks) -> Value {
    let details = &container.details;
    let networks = networks(container, client);

    let mut rows = Vec::new();
    for ((port, proto), bindings) in ports(container) {
        if bindings.is_empty() {
            rows.push(json!({"PrivatePort": port, "Type": proto}));
        }
        for (ip, public) in bindings {
            rows.push(json!({"PrivatePort": port, "Type": proto, "IP": ip, "PublicPort": public}));
        }
    }

    json!({
        "Id": container.id,
        "Names": [format!("/{}", container.name())],
        "Image": details.image,
        "Command": "",
        "Created": details.created.min(MAX_TIME),
        "Labels": labels(container),
        "Ports": rows,
        "State": "running",
        "Status": format!("Up on {} ({})", container.host, container.health()),
        "HostConfig": {"NetworkMode": networks.keys().next()},
        "NetworkSettings": {"Networks": networks},
        "Mounts": [],
    })
}

/// The answer to `GET /containers/ID/json`.
pub(super) fn inspection(container: &Container, client: &ClientNetworks) -> Value {
    let details = &container.details;
    let networks = networks(container, client);

    let ports: Map<String, Value> = ports(container)
        .into_iter()
        .map(|((port, proto), bindings)| {
            let bindings = if bindings.is_empty() {
                Value::Null
            } else {
                bindings
                    .iter()
                    .map(|(ip, public)| json!({"HostIp": ip, "HostPort": public.to_string()}))
                    .collect()
            };
            (format!("{port}/{proto}"), bindings)
        })
        .collect();
    let exposed: Map<String, Value> = ports.keys().map(|port| (port.clone(), json!({}))).collect();
    let created = humantime::format_rfc3339_seconds(
        UNIX_EPOCH + Duration::from_secs(details.created.min(MAX_TIME)),
    );

    json!({
        "Id": container.id,
        "Name": format!("/{}", container.name()),
        "Created": created.to_string(),
        "State": {"Status": "running", "Running": true, "Health": {"Status": container.health()}},
        "Config": {"Image": details.image, "Labels": labels(container), "ExposedPorts": exposed},
        "HostConfig": {"NetworkMode": networks.keys().next()},
        "NetworkSettings": {"Networks": networks, "Ports": ports},
        "Mounts": [],
    })
}

/// A line of `GET /events`. `time` is in microseconds since 1970.
pub(super) fn event(action: &str, container: &Container, time: u64) -> Value {
    let mut attributes = labels(container);
    attributes["name"] = json!(container.name());
    attributes["image"] = json!(container.details.image);

    json!({
        "Type": "container",
        "Action": action,
        "Actor": {"ID": container.id, "Attributes": attributes},
        "status": action,
        "id": container.id,
        "scope": "local",
        "time": time / 1_000_000,
        "timeNano": time.saturating_mul(1000),
    })
}
