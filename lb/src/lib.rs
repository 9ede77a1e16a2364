//! Renders weft's virtual IPs and published ports as nftables rules. The crate only computes; it
//! never runs anything.
//!
//! ```text
//! View + LocalFacts --plan()--> LbPlan --netns_fragment()--> part of `inet weft` in weft's netns
//!                                      \--service_map()----> the table of ordinary services
//!                                      \--host_fragment()--> part of `inet weft` on the host
//! ```
//!
//! Both fragments share a table with the base filter. So all chains, maps and sets here begin with
//! `lb_`, except [`PUBLISHED4`], [`PUBLISHED6`] and [`PUBLISHED_RANGES`], which the base filter
//! refers to. Its chain `base_judge` holds back new connections. The rules only contain
//! numbers and addresses, never names chosen by users.

#![forbid(unsafe_code)]

mod accept_queue;
mod addresses;
mod balance;
mod destinations;
mod frontend;
mod near;
mod plan;
mod render;
mod retry;
mod retry_plan;
mod scheduler;
mod shares;
mod slow_start;
mod sources;
mod stale;
mod suspects;

pub use accept_queue::{AcceptQueue, QueueReading};
pub use balance::Balance;
pub use destinations::Destinations;
pub use frontend::Frontend;
pub use plan::{LbPlan, PreviousPlan, next_plan, plan};
pub use render::counters::{COUNTED_CONNECTIONS, COUNTED_REFUSALS, MAX_COUNTED};
pub use render::host::host_fragment;
pub use render::netns::{
    ASKS_HOST, ASKS_VIP, PUBLISHED_RANGES, PUBLISHED4, PUBLISHED6, netns_fragment,
};
pub use render::service_map;
pub use render::turns::{CatchUps, host_catch_ups, netns_catch_ups};
pub use retry::{Next, Retrier};
pub use retry_plan::RetryPlan;
pub use scheduler::hash::CONNECTION_HASH;
pub use scheduler::least_connections::{CatchUp, Gaps, Load};
pub use scheduler::{Pick, Schedule};
pub use slow_start::Moment;
pub use sources::{Sources, Target};
pub use stale::{CurrentRules, may_move_flows};
