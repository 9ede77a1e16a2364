//! Podman binds the ports of its containers itself, but never reads from these sockets. So the
//! placeholder of such a port listens on another one, to which the host's rules redirect the host's
//! own processes only.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::Path;

use socket2::Socket;
use weft_life::Attachments;
use weft_model::Proto;
use weft_model::objects::{ContainerPorts, Endpoint, Published, Span};
use weft_model::view::View;

use super::sockets::bind;

/// The program that monitors a container of podman and holds its ports.
pub(super) const PODMAN_MONITOR: &str = "conmon";

/// The programs that hold a port shortly before weft is notified of a container, and after its end.
pub(super) const PODMAN_PROGRAMS: [&str; 2] = ["podman", PODMAN_MONITOR];

/// Paths of weft's network driver for podman.
const PODMAN_DRIVERS: [&str; 4] = [
    "/usr/local/libexec/netavark/weft",
    "/usr/libexec/netavark/weft",
    "/usr/local/lib/netavark/weft",
    "/usr/lib/netavark/weft",
];

const PODMAN: [&str; 2] = ["/usr/bin/podman", "/usr/local/bin/podman"];

/// Published ports that container runtimes bind, or may bind at any time.
#[derive(Default)]
pub struct RuntimePorts {
    /// The addresses at which a runtime has bound each port.
    single: BTreeMap<(Proto, u16), Vec<Option<IpAddr>>>,
    ranges: Vec<Span>,
}

impl RuntimePorts {
    pub fn of(view: &View, attachments: &Attachments) -> Self {
        let mut found = Self::default();
        if any_exists(&PODMAN_DRIVERS) && any_exists(&PODMAN) {
            // podman binds the port of a new container before weft is notified of it.
            let ports = view.container_ports.iter().flat_map(|s| s.spec.published());
            for (port, _) in ports.filter(|(port, _)| !port.is_range()) {
                found.single.entry((port.proto, port.port)).or_default();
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
                found.ranges.push(port.span());
            } else {
                found
                    .single
                    .entry((port.proto, port.port))
                    .or_default()
                    .push(port.addr);
            }
        }
        found
    }

    /// Whether placeholders must leave this single port to a runtime.
    pub(super) fn needs(&self, port: Span) -> bool {
        self.single.contains_key(&(port.proto, port.first)) || self.has_range(port)
    }

    /// Whether a runtime has bound this single port for a container of the cluster.
    pub(super) fn holds(&self, port: Published) -> bool {
        let mut bound = self
            .single
            .get(&(port.proto, port.port))
            .into_iter()
            .flatten();
        self.has_range(port.span()) || bound.any(|addr| port.shares_address(*addr))
    }

    pub(super) fn has_range(&self, ports: Span) -> bool {
        self.ranges
            .iter()
            .any(|range| range.meets(&ports).is_some())
    }

    /// Binds the socket of a placeholder.
    pub(super) fn bind(&self, port: Published) -> io::Result<Socket> {
        if !self.needs(port.span()) {
            return bind(port);
        }

        let mut bound = self
            .single
            .get(&(port.proto, port.port))
            .into_iter()
            .flatten();
        if !self.has_range(port.span()) && !bound.any(|addr| addr.is_none() || *addr == port.addr) {
            // Fails if a program has the port.
            bind(port)?;
        }
        // The host's rules keep other traffic away from it.
        bind(Published::one(port.proto, None, 0))
    }
}

/// Returns the names of podman's programs and of weft's daemons. They hold a port only for a
/// container of the cluster.
pub(super) fn runtime_names() -> BTreeSet<String> {
    let own_name = std::fs::read_to_string("/proc/self/comm").unwrap_or_default();
    PODMAN_PROGRAMS
        .into_iter()
        .chain([own_name.trim_end()])
        .map(str::to_owned)
        .collect()
}

fn any_exists(paths: &[&str]) -> bool {
    paths.iter().any(|path| Path::new(path).exists())
}
