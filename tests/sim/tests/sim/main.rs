//! Whole clusters in virtual time, from fixed seeds.

#![allow(
    clippy::from_iter_instead_of_collect,
    reason = "tests may name the collection first"
)]
// Helpers may panic as tests do; clippy exempts only `#[test]` functions.
#![allow(clippy::unwrap_used)]

mod ageing;
mod approvals;
mod clocks;
mod clusters;
mod detours;
mod health;
mod heirs;
mod large;
mod levels;
mod liars;
mod lockout;
mod manual;
mod members;
mod mutations;
mod networks;
mod outages;
mod overload;
mod records;
mod removal;
mod rights;
mod store;
mod theft;
mod turnover;
