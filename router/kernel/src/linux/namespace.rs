//! weft's network namespace, and changes inside any namespace.

pub(crate) mod apply;
pub(crate) mod fast_counters;
pub(crate) mod lists;
pub(crate) mod mirror;
pub(crate) mod prefer_ipv4;
pub(crate) mod simulated;
pub(crate) mod weft_netns;
