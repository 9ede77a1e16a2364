//! Containers, networks and events as Docker's API has them. Environment and command line are never
//! known here.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Map, Value, json};
use weft_host::engine::derived_id;
use weft_model::objects::NetworkView;
use weft_model::{NetworkName, NodeId};

use super::list::{ClientNetworks, Container};

/// Label with the name of the container's host.
pub(super) const HOST_LABEL: &str = "weft.node";
/// Most published ports that are shown for a container. Docker's format lists each port of a range.
const MAX_PORTS: usize = 1024;
/// End of the year 9999, the last that RFC 3339 has.
const MAX_TIME: u64 = 253_402_300_799;

/// The networks of a client.
#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) networks: ClientNetworks,
    /// Names of its networks that only this host's Docker has.
    pub(super) local_networks: BTreeSet<String>,
    /// Names that this host's Compose projects have for the cluster's networks.
    pub(super) compose_names: BTreeMap<NetworkName, String>,
}

impl Client {
    pub(super) fn name_of<'a>(&'a self, network: &'a NetworkName) -> &'a str {
        let own = self.compose_names.get(network).map(String::as_str);
        own.unwrap_or(network_name(network))
    }
}

pub(super) fn network_name(network: &NetworkName) -> &str {
    match network.as_str() {
        "default" => "weft",
        name => name,
    }
}

pub(super) fn network_id(network: &NetworkName) -> String {
    derived_id(&NodeId([0; 32]), network.as_str())
}

pub(super) fn network(network: &NetworkView, client: &Client) -> Value {
    json!({
        "Id": network_id(&network.name),
        "Name": client.name_of(&network.name),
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

/// Returns the container's networks that the client is in. If there is none, returns those that
/// [`Container::networks_for`] selects, or else all.
fn networks(container: &Container, client: &Client) -> Map<String, Value> {
    let mut of_cluster = container.networks_for(&client.networks);
    let mut local: Vec<_> = container.local_networks.iter().collect();
    if let Some(own) = &client.networks {
        let is_shared = |name: &String| client.local_networks.contains(name);
        if local.iter().any(|(name, _)| is_shared(name)) {
            local.retain(|(name, _)| is_shared(name));
            of_cluster.retain(|network| own.contains(*network));
        } else if !of_cluster.is_empty() {
            local.clear();
        }
    }

    let local = local.into_iter().map(|(name, member)| {
        let settings = json!({
            "NetworkID": member.network_id,
            "IPAddress": member.ip.map(|ip| ip.to_string()).unwrap_or_default(),
            "IPPrefixLen": member.prefix_len,
            "GlobalIPv6Address": member.ip6.map(|ip| ip.to_string()).unwrap_or_default(),
        });
        (name.clone(), settings)
    });
    let networks = of_cluster.into_iter().map(|network| {
        let (ip, ip6) = container.addresses[network];
        let settings = json!({
            "NetworkID": network_id(network),
            "IPAddress": ip,
            "IPPrefixLen": 32,
            "GlobalIPv6Address": ip6,
            "GlobalIPv6PrefixLen": 128,
        });
        (client.name_of(network).to_owned(), settings)
    });
    networks.chain(local).collect()
}

/// Returns the container's ports and protocols, each with the addresses and ports at which hosts
/// publish it.
pub(super) fn ports(container: &Container) -> BTreeMap<(u16, String), Vec<(IpAddr, u16)>> {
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
pub(super) fn summary(container: &Container, client: &Client) -> Value {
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

    let remark = match container.health() {
        _ if details.is_paused => "Paused",
        "starting" => "health: starting",
        health => health,
    };
    json!({
        "Id": container.id,
        "Names": [format!("/{}", container.name())],
        "Image": details.image,
        "ImageID": container.image_id(),
        "Command": "",
        "Created": details.created.min(MAX_TIME),
        "Labels": labels(container),
        "Ports": rows,
        "State": container.state(),
        "Status": format!("Up on {} ({remark})", container.host),
        "HostConfig": {"NetworkMode": networks.keys().next()},
        "NetworkSettings": {"Networks": networks},
        "Mounts": [],
    })
}

/// The answer to `GET /containers/ID/json`.
pub(super) fn inspection(container: &Container, client: &Client) -> Value {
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
        "Image": container.image_id(),
        "State": {
            "Status": container.state(),
            "Running": true,
            "Paused": details.is_paused,
            "Restarting": false,
            "OOMKilled": false,
            "Dead": false,
            "ExitCode": 0,
            "Error": "",
            "Health": {"Status": container.health()},
        },
        "Config": {"Image": details.image, "Labels": labels(container), "ExposedPorts": exposed},
        "HostConfig": {"NetworkMode": networks.keys().next()},
        "NetworkSettings": {"Networks": networks, "Ports": ports},
        "Mounts": [],
    })
}

/// The answer to `GET /images/ID/json` for the image of a container.
pub(super) fn image(container: &Container) -> Value {
    let name = &container.details.image;
    let last_part = name.rsplit('/').next().unwrap_or_default();
    let tags = match last_part {
        "" => Vec::new(),
        _ if last_part.contains('@') || name.starts_with("sha256:") => Vec::new(),
        _ if last_part.contains(':') => vec![name.clone()],
        _ => vec![format!("{name}:latest")],
    };
    json!({"Id": container.image_id(), "RepoTags": tags, "RepoDigests": [], "Config": {"Labels": {}}})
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
