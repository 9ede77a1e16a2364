//! Keeps the kernel's state as it should be.

pub(crate) mod balance;
mod bandwidth;
mod connection_limits;
mod external_rules;
mod fair_share;
mod fast_path;
mod flows;
pub mod history;
pub mod host_facts;
pub mod host_record;
mod isolation;
pub(crate) mod jobs;
pub(crate) mod lookups;
pub(crate) mod namespaces;
mod old_connections;
pub mod pace;
mod published_path;
mod retries;
mod routed;
pub mod thread;
pub mod unmatched;
pub mod vxlan;
