//! The host's own network namespace, and properties of the machine.

pub(crate) mod addresses;
pub(crate) mod first_packet;
pub(crate) mod forwarding;
pub(crate) mod host;
pub(crate) mod host_veth;
pub(crate) mod in_use;
pub(crate) mod preflight;
pub(crate) mod testbed;
pub(crate) mod vm;
