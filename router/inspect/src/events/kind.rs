//! Kinds of events. Warnings are events as well, under their own codes.

use std::fmt;

use serde::Serialize;
use weft_kernel::Part;

/// Kind of an event. Its code is the variant's name in kebab case and never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub enum EventKind {
    /// The daemon is ready.
    Started {
        version: String,
    },
    /// The daemon was asked to stop.
    Stopped,
    NodeJoined {
        peer: String,
    },
    /// A member was removed or left the cluster.
    NodeRemoved {
        peer: String,
    },
    /// Nothing was heard from a member for a second, so new connections avoid it.
    NodeSuspected {
        peer: String,
    },
    /// The cluster declared a member down.
    NodeDown {
        peer: String,
    },
    /// A member is reachable again.
    NodeUp {
        peer: String,
    },
    /// Packets to a member take another path.
    PathChanged {
        peer: String,
        from: String,
        to: String,
        why: String,
    },
    /// Packets to a member are sent by another carrier.
    CarrierChanged {
        peer: String,
        from: String,
        to: String,
        why: String,
    },
    ContainerAttached {
        container: String,
        ip: String,
        host: String,
    },
    ContainerDetached {
        container: String,
        ip: String,
        host: String,
    },
    /// A backend passes its service's health check.
    BackendReady {
        service: String,
        backend: String,
        host: String,
    },
    /// A backend fails its service's health check.
    BackendFailing {
        service: String,
        backend: String,
        host: String,
        why: Option<String>,
    },
    /// A backend gets no new connections.
    BackendDraining {
        service: String,
        backend: String,
        host: String,
    },
    ServiceCreated {
        service: String,
    },
    ServiceChanged {
        service: String,
    },
    ServiceRemoved {
        service: String,
    },
    /// A rule was added or removed, or the mode of a network changed.
    PolicyChanged {
        /// In the words of `weft policy`.
        change: String,
        /// Host that made the change.
        host: String,
    },
    /// A policy refused connections of this host's containers.
    PolicyRefused {
        connections: u64,
        /// Ends of most of them.
        from: String,
        to: String,
    },
    /// Another program changed weft's routes or rules, and weft restored them.
    KernelRestored {
        part: Part,
    },
    /// Somebody captures unencrypted packets with `weft tap`.
    Tapped {
        of: String,
    },
    /// The condition of an earlier warning has ended.
    WarningEnded {
        warning: String,
        text: String,
    },
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EventKind::Started { version } => write!(f, "weft {version} started on this host"),
            EventKind::Stopped => f.write_str("weft is stopping on this host"),
            EventKind::NodeJoined { peer } => write!(f, "{peer} joined the cluster"),
            EventKind::NodeRemoved { peer } => write!(f, "{peer} was removed from the cluster"),
            EventKind::NodeSuspected { peer } => write!(
                f,
                "{peer} is silent: new connections go to containers on other hosts"
            ),
            EventKind::NodeDown { peer } => write!(f, "{peer} is down"),
            EventKind::NodeUp { peer } => write!(f, "{peer} is up"),
            EventKind::PathChanged {
                peer,
                from,
                to,
                why,
            } => {
                // Through another host, or at an address.
                let at = if to.starts_with("through ") {
                    ""
                } else {
                    "at "
                };
                write!(f, "{peer} is reached {at}{to} instead of {from}: {why}")
            }
            EventKind::CarrierChanged {
                peer,
                from,
                to,
                why,
            } => write!(
                f,
                "packets to {peer} are sent by {to} instead of {from}: {why}"
            ),
            EventKind::ContainerAttached {
                container,
                ip,
                host,
            } => write!(f, "{container} joined the network at {ip} on {host}"),
            EventKind::ContainerDetached {
                container,
                ip,
                host,
            } => write!(f, "{container} ({ip} on {host}) left the network"),
            EventKind::BackendReady {
                service,
                backend,
                host,
            } => write!(f, "{backend} on {host} is ready for service {service}"),
            EventKind::BackendFailing {
                service,
                backend,
                host,
                why,
            } => {
                write!(f, "{backend} on {host} is failing in service {service}")?;
                match why {
                    Some(why) => write!(f, ": {why}"),
                    None => Ok(()),
                }
            }
            EventKind::BackendDraining {
                service,
                backend,
                host,
            } => write!(
                f,
                "{backend} on {host} is ending or drained: service {service} sends it no new \
                 connections"
            ),
            EventKind::ServiceCreated { service } => write!(f, "service {service} was created"),
            EventKind::ServiceChanged { service } => write!(f, "service {service} was changed"),
            EventKind::ServiceRemoved { service } => write!(f, "service {service} was removed"),
            EventKind::PolicyChanged { change, host } => {
                write!(f, "{host} changed the policy: {change}")
            }
            EventKind::PolicyRefused {
                connections,
                from,
                to,
            } => write!(
                f,
                "policies refused {connections} connections, most from {from} to {to}; to see \
                 all: weft policy suggest NETWORK"
            ),
            EventKind::KernelRestored { part } => {
                write!(f, "another program changed {part}; weft restored it")
            }
            EventKind::Tapped { of } => write!(f, "packets of {of} are being captured (weft tap)"),
            EventKind::WarningEnded { text, .. } => write!(f, "resolved: {text}"),
        }
    }
}
