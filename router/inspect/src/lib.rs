//! The parts of the daemon that observe: `weft why`, `bench`, `events`, `peers` and `flows`. They
//! change no configuration.

pub mod bench;
pub mod events;
pub mod flows;
pub mod hosts;
mod loss;
pub mod peers;
pub mod uplinks;
pub mod why;
