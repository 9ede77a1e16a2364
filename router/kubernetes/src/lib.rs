//! The parts of weft that talk to Kubernetes' API server.
//!
//! ```text
//! API server --watch--> Cluster --compile--> Isolation --> packet filter, state directory
//!                          `--explain--> weft why
//! ```
//!
//! Every host watches by itself, and nothing of it enters weft's replicated records.

pub mod client;
mod cluster;
mod compile;
mod controller;
mod explain;
#[cfg(test)]
mod mock;
mod objects;
pub mod saved;
mod selector;
pub mod services;
mod watch;

pub use controller::Controller;
pub use explain::Decision;
