//! VXLAN and IPsec, with which the kernel itself carries packets to other hosts.

pub(crate) mod esp;
pub(crate) mod esp_port;
pub(crate) mod udp_route;
pub(crate) mod vxlan;
