//! The parts of the daemon that change this host: containers, services, published ports, policy and
//! the kernel's state.
//!
//! ```text
//! external > attach, services > publish, multicast, policy
//!     > containers, reconcile > core_thread > store > warning > config > system
//! ```
//!
//! Each part gets only the handles that it uses. weft-daemon creates and connects them.

#![cfg_attr(
    test,
    allow(
        clippy::from_iter_instead_of_collect,
        reason = "tests may name the collection first"
    )
)]

pub mod address_owner;
pub mod attach;
pub mod config;
pub mod containers;
pub mod core_thread;
pub mod engine;
pub mod error;
pub mod esp;
pub mod external;
pub mod host_names;
pub mod lost;
pub mod members;
pub mod multicast;
pub mod name_server;
pub mod packets;
pub mod policy;
mod portions;
pub mod publish;
pub mod reconcile;
pub mod resolved;
pub mod rows;
pub mod services;
pub mod store;
pub mod system;
#[cfg(test)]
mod vectors;
pub mod warning;
