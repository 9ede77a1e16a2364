//! DNS for containers. `weft.internal`, short names and the reverse zones of the cluster's
//! addresses are answered from the [`View`](weft_model::view::View) in memory; all other names are
//! forwarded to the host's own resolvers.
//!
//! Every query takes the same path (`pipeline.rs`), which is a `RequestHandler` of hickory-server.
//! The sockets, limits and prepared answers in front of it are weft's own.
//!
//! Names under `weft.internal`, short names, and reverse names inside the cluster's range are never
//! forwarded. This crate opens no listening socket: the caller makes them inside weft's network
//! namespace ([`Sockets::bind`]).

#![forbid(unsafe_code)]

mod arpa;
mod cache;
pub mod client;
mod client_sockets;
#[cfg_attr(not(feature = "fuzz"), allow(unreachable_pub))] // Exported by `fuzz`.
mod cluster_space;
pub mod container;
mod counters;
mod datagrams;
mod fair_queue;
mod forward;
mod framing;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod limits;
mod names;
mod openings;
mod overflow;
mod pairs;
mod pending;
mod pipeline;
mod prepared;
#[cfg_attr(not(feature = "fuzz"), allow(unreachable_pub))] // Exported by `fuzz`.
mod rebinding;
mod reply;
mod resolv_conf;
mod resolve;
mod server;
mod server_order;
mod tcp;
mod udp;
mod upstreams;
pub mod zone;

pub use client_sockets::{SocketSource, unbound_socket};
pub use counters::{Counters, Snapshot};
pub use limits::Limits;
pub use names::ViewSource;
pub use openings::{Addresses, Answerer, Lookup, Opener, no_filter};
pub use pending::PendingQueries;
pub use resolv_conf::ResolvConf;
pub use server::{Config, Handle, ServeError, Sockets, serve};
pub use upstreams::Upstreams;
