//! The underlay: UDP sockets and TCP connections.

pub(crate) mod backlog;
pub(crate) mod control;
pub(crate) mod id;
pub(crate) mod overflow;
pub(crate) mod peer_sockets;
pub(crate) mod readiness;
pub(crate) mod route_sources;
pub(crate) mod source_ports;
pub(crate) mod tcp;
pub(crate) mod udp;
pub(crate) mod underlay;
#[cfg(test)]
pub(crate) mod unused_port;
