//! The life of one host's containers, as a state machine without I/O, clock or locks.
//!
//! A container has a *record* in the cluster, a *row* on this host's disk (its [`Attachment`]), and
//! an interface. Only a *job* creates or removes these. A job follows a plan (`life/plans.rs`), for
//! a [`Request`] or for a repair. Jobs for different endpoints and namespaces run concurrently.
//!
//! The generated stories of `stories.rs` check these promises:
//!
//! * No two interfaces have the same address.
//! * Except for Docker's shortcut, no interface exists before its rules.
//! * Each request gets one answer, unless the daemon dies.
//! * Once faults end, records, rows and interfaces agree, and a stopped container has no names.
//! * A running container keeps its interface.

#![cfg_attr(
    test,
    allow(
        clippy::from_iter_instead_of_collect,
        reason = "tests may name the collection first"
    )
)]

mod attachment;
mod attachments;
mod io;
mod life;
#[cfg(test)]
mod stories;
#[cfg(test)]
#[path = "../../host/src/vectors.rs"]
#[expect(dead_code, reason = "attachments have no format in values.txt")]
mod vectors;

pub use attachment::{Attachment, Namespace, Origin, State};
pub use attachments::Attachments;
pub use io::{Action, JobId, Outcome, Output, Place, Reply, Request};
pub use life::Life;
