//! The parts of weft that talk to Kubernetes' API server.

pub mod client;
