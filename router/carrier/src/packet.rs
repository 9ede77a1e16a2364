//! Processing of packets and frames, without I/O.

pub(crate) mod bundle;
pub(crate) mod coalesce;
pub(crate) mod ecn;
pub(crate) mod fragments;
pub(crate) mod inner;
pub(crate) mod offload;
pub(crate) mod parity;
pub(crate) mod parts;
pub(crate) mod run;
pub(crate) mod segment;
pub(crate) mod vnet;
