//! The name servers on real sockets on loopback.

// Helpers may panic as tests do; clippy exempts only `#[test]` functions.
#![allow(clippy::unwrap_used)]

mod changes;
mod container;
mod loopback;
mod outage;
mod server;
