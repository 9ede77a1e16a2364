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

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};

/// Local addresses of the sockets. Unspecified means all.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BindAddresses {
    pub(crate) v4: Ipv4Addr,
    pub(crate) v6: Ipv6Addr,
}

/// Whether opening an IPv6 socket failed because the host has no IPv6.
fn has_no_ipv6(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL)
    )
}
