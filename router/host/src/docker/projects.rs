//! Compose projects.
//!
//! | file | content |
//! |---|---|
//! | `announce.rs`, `parts.rs` | tells the other hosts which services this host has |
//! | `hold.rs` | keeps a project's networks on weft, or takes them back to bridges |
//! | `release.rs` | decides which networks go back to bridges |
//! | `blocks.rs` | addresses for a project's networks and containers |
//! | `moving.rs`, `order.rs` | stops and starts containers around a change of their networks |
//! | `snapshot.rs` | undoes a move that has failed |
//! | `rows.rs` | a project's services on all hosts |

mod announce;
mod blocks;
mod hold;
mod moving;
mod order;
mod parts;
mod release;
mod rows;
mod snapshot;

pub use rows::second_copies;
