//! The node's database.

pub mod database;
pub mod disk;
pub mod witness;
