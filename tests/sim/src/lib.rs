//! The simulator: hosts, links, disks and faults in virtual time, all from one seed. Equal seeds
//! give identical traces, so a failing seed is a bug report.
//!
//! [`world`] knows only the three functions of a sans-IO machine. [`members`] runs membership alone
//! in it, [`nodes`] whole nodes; [`clusters`] makes them found, join, attach and serve while the
//! [`faults`] of a plan occur. [`watch`] checks each node after each of its steps, and [`promises`]
//! compares the final state of each node with everything it confirmed. [`search`] runs many seeds
//! and minimizes failures. [`ageing`] runs one cluster for a year, and also demands progress and
//! bounded state. [`liars`] has a worker or a removed administrator sign and send anything.

#![allow(
    clippy::from_iter_instead_of_collect,
    reason = "tests may name the collection first"
)]
#![forbid(unsafe_code)]

pub mod ageing;
pub mod clusters;
pub mod disk;
pub mod faults;
pub mod figures;
pub mod liars;
pub mod lockout;
pub mod members;
pub mod net;
pub mod nodes;
pub mod promises;
pub mod search;
pub mod strange;
pub mod watch;
pub mod world;
