//! weft's cluster core: state machines without I/O. They take the current time and an input, and
//! return outputs.
//!
//! This crate never opens a socket or a file, and never reads a clock or the environment. Its only
//! source of randomness is the seed that the caller provides. `clippy.toml` beside this crate and
//! `tests/run` enforce this.

#![cfg_attr(
    test,
    allow(
        clippy::from_iter_instead_of_collect,
        reason = "tests may name the collection first"
    )
)]
#![forbid(unsafe_code)]

pub mod carriers;
pub mod catalog;
mod clocks;
pub mod crypto;
mod former;
#[cfg(feature = "fuzz")]
#[doc(hidden)]
pub mod fuzz;
pub mod hlc;
pub mod identity;
pub mod ipam;
pub mod membership;
pub mod mutation;
pub mod node;
pub mod path;
pub mod record;
mod rights;
pub mod roster;
pub mod secrets;
pub mod session;
pub mod store;
pub mod sync;
pub mod thresholds;
pub mod token;
#[cfg(test)]
mod vectors;
pub mod vm;
pub mod voters;
