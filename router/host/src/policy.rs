//! The policy on this host: its commands, and the facts that only this host has.
//! [`weft_model::reach`] makes the decisions.

pub mod bindings;
pub mod commands;
pub mod confinement;
pub mod routes;
