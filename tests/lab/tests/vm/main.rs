//! Scenarios that need special kernel features. They run in the virtual machine of `tests/vm/run`
//! and fail elsewhere.

// The whole file is test code, but the lint recognizes only functions marked as tests.
#![allow(clippy::unwrap_used)]

mod comparison;
mod connections;
mod esp;
mod ipvs;
mod limits;
mod pair;
mod sealed;
mod without_ipv6;
