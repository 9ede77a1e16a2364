//! Tests of the adapters with the real kernel. Each test creates its own host, a network namespace
//! with weft's namespace and containers, and removes it in any case. The tests need root and fail
//! without it.

#![allow(
    clippy::from_iter_instead_of_collect,
    reason = "tests may name the collection first"
)]
// The lint knows test functions, but not their helpers.
#![allow(clippy::unwrap_used)]

mod balance;
mod conversations;
mod dns_turn;
mod filter;
mod gather;
mod host;
mod isolation;
mod lab;
mod limits;
mod looked_up;
mod names;
mod reach;
mod routes;
mod rules;
mod services;
mod sockets;
mod vxlan;
mod weft_netns;
