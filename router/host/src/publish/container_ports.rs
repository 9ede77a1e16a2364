//! Ports that containers publish.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use weft_model::objects::{
    ContainerPorts, Endpoint, PROJECT_LABEL, Published, Span, is_declared, published_ports_text,
    read_container_ports,
};
use weft_model::view::View;
use weft_model::{ErrorKind, Label, reach};

use super::placeholders::{self, ListenPort, PODMAN_MONITOR, RuntimePorts};
use super::{Publisher, is_here};
use crate::containers::attachments::Attachments;
use crate::error::ApiError;

/// Paths of weft's network driver for podman.
const PODMAN_DRIVERS: [&str; 4] = [
    "/usr/local/libexec/netavark/weft",
    "/usr/libexec/netavark/weft",
    "/usr/local/lib/netavark/weft",
    "/usr/lib/netavark/weft",
];

const PODMAN: [&str; 2] = ["/usr/bin/podman", "/usr/local/bin/podman"];

fn any_exists(paths: &[&str]) -> bool {
    paths.iter().any(|path| Path::new(path).exists())
}

/// Published ports on this host that container runtimes bind themselves, such as podman.
pub fn runtime_ports(view: &View, attachments: &Attachments) -> RuntimePorts {
    let mut found = RuntimePorts::default();
    if any_exists(&PODMAN_DRIVERS) && any_exists(&PODMAN) {
        // podman binds the port of a new container before weft is notified of it.
        for service in &view.container_ports {
            for (port, _) in service.spec.published() {
                if !port.is_range() {
                    found.single.insert(port, ListenPort::AnyIfFree);
                }
            }
        }
    }

    let ports = view
        .endpoints
        .iter()
        .filter(|endpoint| attachments.is_of_plugin(&endpoint.id))
        .flat_map(Endpoint::published_ports)
        .copied()
        .flat_map(ContainerPorts::host_ports);
    for port in ports {
        if port.is_range() {
            found.ranges.insert(port);
        } else {
            found.single.insert(port, ListenPort::Any);
        }
    }
    found
}

/// Whether a port that is `held` at an address prevents publishing it at `wanted`. `None` is all
/// addresses of all hosts. A port at another host's address leaves this host's addresses free.
fn blocks(held: Option<IpAddr>, wanted: Option<IpAddr>) -> bool {
    match (held, wanted) {
        (None, _) => true,
        (Some(addr), None) => is_here(addr),
        (Some(_), Some(_)) => held == wanted,
    }
}

impl Publisher {
    /// Returns an error if a port can't be published on this host, because weft, another program or
    /// another container uses it. Other hosts publish what they can. `names`: `None` if the engine
    /// will report them later.
    pub(crate) async fn check_container_ports(
        &self,
        names: Option<&[Label]>,
        labels: &BTreeMap<String, String>,
    ) -> Result<(), ApiError> {
        let ports = self.wanted_ports(names, labels)?;
        self.check_programs(ports, |_| false).await
    }

    /// Like [`Self::check_container_ports`] for a container of a CNI runtime. Podman binds the
    /// ports of a container by itself, and keeps them when it sets up the container's network
    /// again.
    pub(crate) async fn check_runtime_ports(
        &self,
        names: &[Label],
        labels: &BTreeMap<String, String>,
    ) -> Result<(), ApiError> {
        let ports = self.wanted_ports(Some(names), labels)?;
        let is_podman = |owner: &str| owner.split(' ').next() == Some(PODMAN_MONITOR);
        self.check_programs(ports, is_podman).await
    }

    /// Returns an error if a program uses one of these ports, unless `is_exempt` accepts its name.
    async fn check_programs(
        &self,
        ports: Vec<Published>,
        is_exempt: impl Fn(&str) -> bool,
    ) -> Result<(), ApiError> {
        for published in ports {
            let found = self.placeholders.lock().await.owner_of([published]);
            if let Some((_, owner)) = found
                && !is_exempt(&owner)
            {
                let Published { proto, port, .. } = published;
                let text = format!(
                    "can't publish {port}/{proto}: in use on this host by {owner}; choose another \
                     port, or stop that program"
                );
                return Err(ApiError::new(ErrorKind::Conflict, text));
            }
        }
        Ok(())
    }

    /// Like [`Self::check_container_ports`], without checking other programs. Returns the requested
    /// ports.
    pub(crate) fn wanted_ports(
        &self,
        names: Option<&[Label]>,
        labels: &BTreeMap<String, String>,
    ) -> Result<Vec<Published>, ApiError> {
        let Some(label) = published_ports_text(labels) else {
            return Ok(Vec::new());
        };
        let invalid = |error| ApiError::new(ErrorKind::Invalid, error);
        let ports = read_container_ports(label).map_err(|error| invalid(error.to_string()))?;
        let wanted = ports.into_iter().flat_map(ContainerPorts::host_ports);
        let wanted: Vec<Published> = wanted.collect();

        let spans: Vec<Span> = wanted.iter().map(Published::span).collect();
        let (port, tcp_port) = self.own_ports;
        placeholders::refuse_reserved(&spans, port, tcp_port)
            .map_err(|error| invalid(error.to_string()))?;

        let project = labels.get(PROJECT_LABEL);
        if let Some((published, holder)) = self.holder_here(&wanted, names, project)? {
            let Published { proto, port, .. } = published;
            let text = format!(
                "can't publish {port}/{proto}: already published by {holder}; choose another \
                 port, or stop publishing it there"
            );
            return Err(ApiError::new(ErrorKind::Conflict, text));
        }

        // Within a range, ports that other programs use are left to them.
        let single = wanted.into_iter().filter(|port| !port.is_range());
        Ok(single.collect())
    }

    /// Returns the service or container of this host that already publishes one of these ports
    /// exclusively.
    fn holder_here(
        &self,
        wanted: &[Published],
        names: Option<&[Label]>,
        project: Option<&String>,
    ) -> Result<Option<(Published, String)>, ApiError> {
        let view = self.core.current_view()?;
        let taken = reach::published(&view);
        let holders = wanted.iter().flat_map(|&ports| {
            let holders = reach::holders_of(&taken, ports).into_iter();
            holders.filter(move |(held, _)| blocks(held.addr, ports.addr))
        });
        for (port, service) in holders {
            // This may become another container of a declared service, which the engine reports
            // later.
            if is_declared(&service.spec) {
                continue;
            }

            let name = &service.spec.name;
            if service.is_created() {
                return Ok(Some((port, format!("service \"{name}\""))));
            }
            if view
                .own_endpoints()
                .any(|e| service.selects(e) && !self.may_be_replica(e, names, project))
            {
                return Ok(Some((port, format!("container \"{name}\""))));
            }
        }
        Ok(None)
    }

    /// Whether `other` may share its ports with a new container of these names and this project.
    fn may_be_replica(
        &self,
        other: &Endpoint,
        names: Option<&[Label]>,
        project: Option<&String>,
    ) -> bool {
        // Docker reports the names of a container once it runs.
        if other.names.is_empty() && self.containers.driver.awaits(&other.id) {
            return true;
        }
        let Some(names) = names else {
            return true;
        };

        names.iter().any(|name| other.names.contains(name))
            && other.project() == project.map(String::as_str)
    }
}
