//! Compose projects.
//!
//! | file | content |
//! |---|---|
//! | `announce.rs`, `parts.rs` | tells the other hosts which services this host has |
//! | `ledger.rs`, `homes.rs` | which services belong to this host, and which copies its clients use |
//! | `claims.rs` | agrees on new homes with the other hosts |
//! | `hold.rs` | keeps a project's networks on weft, or takes them back to bridges |
//! | `release.rs` | decides which networks go back to bridges |
//! | `blocks.rs` | addresses for a project's networks and containers |
//! | `moving.rs`, `order.rs` | stops and starts containers around a change of their networks |
//! | `snapshot.rs` | undoes a move that has failed |
//! | `rows.rs`, `warnings.rs` | a project's services on all hosts |

mod announce;
mod blocks;
mod claims;
mod hold;
mod homes;
pub mod ledger;
mod moving;
mod order;
mod parts;
mod release;
mod rows;
mod snapshot;
mod warnings;

pub(super) use homes::Homes;
pub use rows::project_state;
pub use warnings::warnings;
