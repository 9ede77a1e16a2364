//! Types and rules that all parts of weft share: identities, names, addresses, objects of the
//! catalog, a node's view of its cluster, and which traffic is permitted. Everything is plain data
//! or a pure function. The state machines are in weft-core.

#![forbid(unsafe_code)]

pub mod admissions;
mod backoff;
pub mod binding;
pub mod carrier;
pub mod checksum;
pub mod claims;
pub mod compose;
pub mod control;
pub mod diagnostics;
pub mod digest;
pub mod ended_access;
mod error_kind;
pub mod events;
pub mod explain;
pub mod flows;
pub mod handshake;
pub mod health;
pub mod host;
mod id;
pub mod in_use;
pub mod isolation;
pub mod labels;
pub mod layout;
pub mod multicast;
mod name;
pub mod nftables;
pub mod objects;
pub mod outside;
pub mod owner;
pub mod path;
pub mod placement;
mod plan;
pub mod ports;
mod proto;
pub mod public;
pub mod reach;
pub mod refusals;
pub mod repair;
pub mod routing;
pub mod rule_advice;
mod secret;
pub mod service_map;
pub mod shared_names;
pub mod shell;
pub mod sorted_diff;
pub mod succession;
pub mod suggestions;
pub mod tap;
pub mod text;
mod time;
mod token_bucket;
mod traffic;
pub mod underlay;
pub mod view;
pub mod waits;
pub mod warning;
pub mod wire;

pub use backoff::Backoff;
pub use error_kind::ErrorKind;
pub use id::{ClusterId, EndpointId, Generation, NodeId, PeerNumber, PodId};
pub use name::{
    EndpointName, Label, NameError, NetworkName, NodeName, ServiceName, refers_to_node,
};
pub use plan::{AddressPlan, RangeError};
pub use proto::Proto;
pub use secret::{Secret, same};
pub use time::{Now, Stamp, WallMicros};
pub use token_bucket::{Quota, TokenBucket};
