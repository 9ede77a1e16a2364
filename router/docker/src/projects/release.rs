//! Decides which networks of a project go back to bridges, and whether Docker can publish its ports
//! there. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_host::engine::summary::Summary;
use weft_model::compose::{BridgeSpec, HeldNetwork, HeldProject, LeaveRequest};
use weft_model::objects::{ContainerPorts, Endpoint, Published};
use weft_model::ports::PortTable;
use weft_model::view::{View, node_name};

use super::moving::strangers;

pub(super) struct Release<'a> {
    /// Networks that leave weft, each with the bridge that replaces it now. Compose creates its
    /// own networks when it needs them.
    pub(super) bridges: BTreeMap<&'a str, Option<BridgeSpec>>,
    /// Networks that stay on weft, with the reason.
    pub(super) kept: BTreeMap<String, String>,
    /// The project with the networks that it must still hold.
    pub(super) remaining: HeldProject,
}

impl<'a> Release<'a> {
    pub(super) fn of(
        request: &LeaveRequest,
        held: &'a BTreeMap<String, HeldProject>,
        containers: &[Arc<Summary>],
    ) -> Self {
        let mut release = Self {
            bridges: BTreeMap::new(),
            kept: BTreeMap::new(),
            remaining: HeldProject {
                name: request.project.clone(),
                is_released: true,
                ..HeldProject::default()
            },
        };

        let project = held.get(&request.project);
        if let Some(project) = project {
            // These still apply in the networks that stay on weft.
            release.remaining.links.clone_from(&project.links);
            release
                .remaining
                .local_ports
                .clone_from(&project.local_ports);
        }

        for network in project.iter().flat_map(|project| &project.networks) {
            let name = &network.name;
            let mut others = held.values().filter(|other| other.name != request.project);
            let other = others.find(|other| other.networks.iter().any(|n| n.name == *name));
            let strangers = strangers(name, &request.project, containers).join(", ");

            if let Some(other) = other {
                let why = format!("project {} uses it on this host", other.name);
                release.kept.insert(name.clone(), why);
            } else if !strangers.is_empty() && !request.move_all {
                let why = format!(
                    "other containers use it: {strangers}; to move them too: weft compose \
                     --move-all release"
                );
                release.kept.insert(name.clone(), why);
                release.remaining.networks.push(network.clone());
            } else {
                let is_used = containers.iter().any(|c| c.networks.contains_key(name));
                let bridge = (network.is_external || is_used).then(|| bridge(request, network));
                release.bridges.insert(name, bridge);
            }
        }
        release
    }
}

/// A port that Docker could not bind for a container on a bridge.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PortConflict {
    #[error(
        "nothing was moved: {0} and {1} both publish {2}, which a bridge does not permit; stop one \
         of them"
    )]
    Shared(String, String, Published),
    #[error(
        "nothing was moved: on a bridge, {container} can't publish {port}, because weft also \
         publishes it for {holder}; stop one of them"
    )]
    Served {
        container: String,
        port: Published,
        holder: String,
    },
}

/// Checks the ports of containers that leave weft's `networks`. `table` has this host's ports.
pub(super) fn check_ports<'a>(
    containers: impl Iterator<Item = &'a Summary>,
    networks: &BTreeSet<&str>,
    view: &View,
    table: &PortTable<'_>,
) -> Result<(), PortConflict> {
    let mut leaving = BTreeSet::new();
    let mut wanted: BTreeMap<Published, &String> = BTreeMap::new();
    for container in containers {
        let mut joined = container.networks.iter();
        // weft may still publish the ports of a container that stays in one of its networks.
        if joined.any(|(name, member)| member.is_on_weft && !networks.contains(name.as_str())) {
            continue;
        }

        let name = &container.details.name;
        let ips = container.on_weft().filter_map(|member| member.ip);
        for endpoint in ips.filter_map(|ip| view.endpoint_at(ip)) {
            leaving.insert(endpoint.id);
            for port in fixed_ports(container, endpoint) {
                if let Some(other) = wanted.insert(port, name)
                    && other != name
                {
                    return Err(PortConflict::Shared(other.clone(), name.clone(), port));
                }
            }
        }
    }

    // weft has no sockets for ranges.
    for (port, claim) in table.served().filter(|(port, _)| !port.is_range()) {
        let Some(container) = wanted.get(&port) else {
            continue;
        };
        let mut backends = claim.by.containers().iter();
        let holder = match backends.find(|e| !leaving.contains(&e.id)) {
            _ if claim.by.service.is_created() => claim.by.to_string(),
            Some(other) if other.node != view.me => {
                format!("{} on {}", other.called(), node_name(view, &other.node))
            }
            // A container of this host can have a second address, which leaves with it.
            _ => continue,
        };
        return Err(PortConflict::Served {
            container: (*container).clone(),
            port,
            holder,
        });
    }
    Ok(())
}

/// Returns the ports of an endpoint that its container has asked for by number.
fn fixed_ports(container: &Summary, endpoint: &Endpoint) -> Vec<Published> {
    let is_fixed = |ports: &&ContainerPorts| {
        let mut requested = container.requested_ports.iter().flatten();
        requested.any(|r| (r.proto, r.port, r.target) == (ports.proto, ports.port, ports.target))
    };
    let fixed = endpoint.published_ports().iter().filter(is_fixed);
    fixed.flat_map(|ports| ports.host_ports()).collect()
}

/// Returns the file's bridge, or the one that the network has replaced, or a plain one.
fn bridge(request: &LeaveRequest, network: &HeldNetwork) -> BridgeSpec {
    let known = request.bridges.get(&network.name);
    let known = known.or(network.bridge.as_ref());
    known.cloned().unwrap_or_else(|| BridgeSpec {
        internal: network.internal,
        labels: network.labels.clone(),
        ..BridgeSpec::default()
    })
}

#[cfg(test)]
mod tests {
    use weft_model::objects::ServiceState;

    use super::*;

    fn held(projects: &[(&str, &[&str])]) -> BTreeMap<String, HeldProject> {
        let mut held = BTreeMap::new();
        for (name, networks) in projects {
            let networks = networks.iter().map(|name| HeldNetwork {
                name: (*name).to_owned(),
                ..HeldNetwork::default()
            });
            let project = HeldProject {
                name: (*name).to_owned(),
                networks: networks.collect(),
                ..HeldProject::default()
            };
            held.insert(project.name.clone(), project);
        }
        held
    }

    fn leave_shop(move_all: bool) -> LeaveRequest {
        LeaveRequest {
            project: "shop".to_owned(),
            bridges: BTreeMap::new(),
            dependencies: BTreeMap::new(),
            move_all,
        }
    }

    #[test]
    fn network_of_another_held_project_stays() {
        let held = held(&[("shop", &["proxy", "shop_default"]), ("blog", &["proxy"])]);
        let release = Release::of(&leave_shop(true), &held, &[]);

        assert_eq!(release.bridges, BTreeMap::from([("shop_default", None)]));
        assert_eq!(release.kept["proxy"], "project blog uses it on this host");
        assert!(release.remaining.networks.is_empty());
    }

    #[test]
    fn containers_of_others_move_only_on_request() {
        let stranger = Summary::of_service("blog", "web", ServiceState::Running);
        let network = stranger.networks.keys().next().unwrap().clone();
        let held = held(&[("shop", &[&network])]);
        let containers = [Arc::new(stranger)];

        let release = Release::of(&leave_shop(false), &held, &containers);
        assert!(release.bridges.is_empty());
        assert_eq!(release.remaining.networks.len(), 1);
        assert!(release.remaining.is_released);

        let release = Release::of(&leave_shop(true), &held, &containers);
        assert!(release.bridges[network.as_str()].is_some());
    }
}
