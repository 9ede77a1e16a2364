//! The life of a daemon: how it starts, serves, hands over and stops, and what it keeps on disk.

pub(crate) mod backup;
mod capabilities;
mod choice;
#[cfg(test)]
mod damage;
mod machine;
mod membership;
pub mod run;
pub(crate) mod saved_node;
mod serve;
mod start;
mod state;
pub(crate) mod stop;
pub(crate) mod stored;
mod upgraded;
mod watchdog;

pub use choice::other_cluster;
pub use run::run;
pub use start::examine_range;
pub use state::examine as examine_state;
