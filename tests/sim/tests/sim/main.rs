//! Whole clusters in virtual time, from fixed seeds.

// Helpers may panic as tests do; clippy exempts only `#[test]` functions.
#![allow(clippy::unwrap_used)]

mod ageing;
mod approvals;
mod clocks;
mod clusters;
mod health;
mod large;
mod members;
mod mixed;
mod mutations;
mod networks;
mod outages;
mod overload;
mod records;
mod removal;
mod store;
mod turnover;
