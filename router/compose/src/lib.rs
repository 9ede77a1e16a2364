//! Decisions about Compose projects, for `weft compose` and for the daemon.
//!
//! | file | content |
//! |---|---|
//! | `arguments.rs`, `model.rs` | Compose's command line, and the project as Compose understands it |
//! | `networks.rs`, `services.rs` | what the project needs, and what can't span hosts |
//! | `keys.rs`, `templates.rs` | keys and templates of the file that have no effect |
//! | `findings.rs`, `renumber.rs`, `override_file.rs` | the report, with an override file that would work |
//! | `plan.rs`, `leaving.rs` | what a command changes in the layout, and which services start here |
//! | `preview.rs` | a plan that changes nothing, for `weft deploy` |
//! | `constraints.rs`, `definitions.rs`, `storage.rs`, `volumes.rs`, `mounts.rs` | what the file says about hosts and data |
//! | `dependencies.rs`, `verdict.rs` | which services on other hosts to wait for, and until when |
//! | `replicas.rs`, `start_first.rs` | which containers to drain, and whether a new one may run beside the old one |
//! | `stages.rs`, `steps.rs`, `watch.rs` | the order of an update, and whether a new container works |
//! | `versions.rs` | which hosts and jobs have an earlier version |
//! | `rollback.rs` | which versions to restore after a failed update |
//! | `health.rs`, `remedies.rs` | whether each service works, and what to do if not |
//! | `state.rs`, `rows.rs`, `warning.rs` | a project's services on all hosts |

#![cfg_attr(
    test,
    allow(
        clippy::from_iter_instead_of_collect,
        reason = "tests may name the collection first"
    )
)]

pub mod arguments;
pub mod constraints;
pub mod definitions;
pub mod dependencies;
pub mod findings;
pub mod health;
mod keys;
pub mod leaving;
pub mod model;
pub mod mounts;
pub mod networks;
pub mod override_file;
pub mod plan;
pub mod preview;
pub mod remedies;
mod renumber;
pub mod replicas;
pub mod rollback;
pub mod rows;
pub mod services;
pub mod stages;
pub mod start_first;
pub mod state;
pub mod steps;
pub mod storage;
mod templates;
pub mod verdict;
pub mod versions;
mod volumes;
pub mod warning;
pub mod watch;
