//! The parts of the daemon that observe: `weft why`, `bench`, `events`, `peers` and `flows`. They
//! change no configuration.

pub mod bench;
pub mod events;
pub mod findings;
pub mod flows;
pub mod hosts;
mod loss;
mod own_names;
pub mod peers;
pub mod uplinks;
pub mod why;
