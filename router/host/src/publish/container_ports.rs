//! Ports that containers publish.

use std::collections::BTreeMap;
use std::path::Path;

use weft_model::objects::{
    ContainerPorts, Endpoint, PROJECT_LABEL, PUBLISH_LABEL, Published, Span, is_declared,
    read_container_ports,
};
use weft_model::view::View;
use weft_model::{ErrorKind, Label, reach};

use super::Publisher;
use super::placeholders::{self, ListenPort, RuntimePorts};
use crate::containers::attachments::Attachments;
use crate::error::ApiError;

/// Paths of weft's network driver for podman.
const PODMAN_DRIVERS: [&str; 4] = [
    "/usr/local/libexec/netavark/weft",
    "/usr/libexec/netavark/weft",
    "/usr/local/lib/netavark/weft",
    "/usr/lib/netavark/weft",
];

/// The program that monitors a container of podman and holds its ports.
const PODMAN_MONITOR: &str = "conmon";

const PODMAN: [&str; 2] = ["/usr/bin/podman", "/usr/local/bin/podman"];

/// Published ports on this host that container runtimes bind themselves, such as podman.
pub fn runtime_ports(view: &View, attachments: &Attachments) -> RuntimePorts {
    let mut found = RuntimePorts::default();
    let has = |programs: &[&str]| programs.iter().any(|path| Path::new(path).exists());
    if has(&PODMAN_DRIVERS) && has(&PODMAN) {
        // podman binds the port of a new container before weft is notified of it.
        let services = view.container_ports.iter();
        let places = services.flat_map(|service| service.spec.published());
        let places = places.map(|(place, _)| place).filter(|p| !p.is_range());
        found
            .single
            .extend(places.map(|place| (place, ListenPort::AnyIfFree)));
    }
    let is_taken = |endpoint: &&Endpoint| attachments.is_of_plugin(&endpoint.id);
    let endpoints = view.endpoints.iter().filter(is_taken);
    let ports = endpoints.flat_map(Endpoint::published_ports).copied();
    for place in ports.flat_map(ContainerPorts::host_ports) {
        if place.is_range() {
            found.ranges.insert(place);
        } else {
            found.single.insert(place, ListenPort::Any);
        }
    }
    found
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
        let places = self.wanted_ports(names, labels)?;
        self.check_programs(places, |_| false).await
    }

    /// Like [`Self::check_container_ports`] for a container of a CNI runtime. Podman binds the
    /// ports of a container by itself, and keeps them when it sets up the container's network
    /// again.
    pub(crate) async fn check_runtime_ports(
        &self,
        names: &[Label],
        labels: &BTreeMap<String, String>,
    ) -> Result<(), ApiError> {
        let places = self.wanted_ports(Some(names), labels)?;
        let is_podman = |owner: &str| owner.split(' ').next() == Some(PODMAN_MONITOR);
        self.check_programs(places, is_podman).await
    }

    /// Returns an error if another program uses one of these ports. `may_have`: whether its owner
    /// may have it.
    async fn check_programs(
        &self,
        places: Vec<Published>,
        may_have: impl Fn(&str) -> bool,
    ) -> Result<(), ApiError> {
        for place in places {
            let found = self.placeholders.lock().await.owner_of([place]);
            if let Some((_, owner)) = found.filter(|(_, owner)| !may_have(owner)) {
                let Published { proto, port, .. } = place;
                let text = format!(
                    "can't publish {port}/{proto}: in use on this host by {owner}; choose another port, or stop that program"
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
        let Some(label) = labels.get(PUBLISH_LABEL) else {
            return Ok(Vec::new());
        };
        let invalid = |error| ApiError::new(ErrorKind::Invalid, error);
        let ports = read_container_ports(label).map_err(|error| invalid(error.to_string()))?;
        let wanted = ports.into_iter().flat_map(ContainerPorts::host_ports);
        let wanted: Vec<Published> = wanted.collect();
        let spans: Vec<Span> = wanted.iter().map(Published::span).collect();
        let (port, tcp_port) = self.own_ports;
        placeholders::refuse_reserved(&spans, port, tcp_port).map_err(invalid)?;
        let project = labels.get(PROJECT_LABEL);
        if let Some((place, holder)) = self.holder_here(&wanted, names, project)? {
            let Published { proto, port, .. } = place;
            let text = format!(
                "can't publish {port}/{proto}: already published by {holder}; choose another port, or stop publishing it there"
            );
            return Err(ApiError::new(ErrorKind::Conflict, text));
        }
        // Within a range, ports that other programs use are left to them.
        let single = wanted.into_iter().filter(|place| !place.is_range());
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
        let holder = |place: &Published| {
            let meets = |other: &Published| {
                other.addr == place.addr && other.span().meets(&place.span()).is_some()
            };
            let (service, _) = match taken.get(place) {
                Some(holder) => holder,
                None => taken.iter().find(|(other, _)| meets(other))?.1,
            };
            let called = &service.spec.name;
            // This may become another container of a declared service, which the engine reports
            // later.
            if is_declared(&service.spec) {
                return None;
            }
            if !service.is_of_containers() {
                return Some((*place, format!("service \"{called}\"")));
            }
            let shares = |other: &Endpoint| {
                let is_called = |name: &Label| other.names.contains(name);
                // Docker reports the names of a container once it runs.
                if other.names.is_empty() && self.containers.driver.awaits(&other.id) {
                    return true;
                }
                let is_same = names.is_none_or(|names| names.iter().any(is_called));
                is_same && (names.is_none() || other.project() == project.map(String::as_str))
            };
            let mut here = view.endpoints.iter().filter(|e| e.node == view.me);
            let is_other = here.any(|e| service.selects(e) && !shares(e));
            is_other.then(|| (*place, format!("container \"{called}\"")))
        };
        Ok(wanted.iter().find_map(holder))
    }
}
