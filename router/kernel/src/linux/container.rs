//! Interfaces of containers, and their routes.

pub(crate) mod address_order;
pub(crate) mod dns_redirect;
pub(crate) mod engine_resolver;
pub(crate) mod engine_veth;
pub(crate) mod group_socket;
pub(crate) mod half_open;
pub(crate) mod handshakes;
pub(crate) mod limits;
pub mod pseudo_clients;
pub(crate) mod routes;
pub(crate) mod segment;
pub(crate) mod stale_tcp;
pub(crate) mod veth;
