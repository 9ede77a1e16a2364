//! weft's tables of rules and services: keeps them up to date, and reads their counters.

pub(crate) mod backend_sets;
pub(crate) mod connection_counters;
mod fingerprint;
pub(crate) mod map_size;
pub mod nft;
pub(crate) mod policy_sets;
pub(crate) mod rules;
pub(crate) mod services;
pub(crate) mod snapshot;
