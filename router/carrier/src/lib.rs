//! The `udp` carrier: moves packets between the TAP in weft's network namespace and the other
//! hosts, on threads of its own.
//!
//! ```text
//! weft's namespace                                                  host's namespace
//! TAP wu0 ─> segment ──> bundle small packets ─> seal ─> batches (GSO) ─> UDP
//! TAP wu0 <─ coalesce <─ check the source <───── open <─ batches (GRO) <─ UDP
//! ```
//!
//! Where UDP is blocked, the same datagrams travel in TCP connections.
//!
//! On the TAP, each peer has a MAC address ([`weft_model::layout::peer_mac`]). The core provides a
//! [`PeerTable`], which maps this address to a session and an underlay address. The core also
//! handles handshakes, key renewal and membership: it receives everything that is not a packet as a
//! [`CarrierEvent`].
//!
//! The carrier never answers anything by itself, and reads a datagram's content only after
//! authenticating it. It counts dropped packets ([`Dropped`]) and logs nothing per packet. No
//! virtio header is ever received from the network: the one before each frame is built from checked
//! values.
//!
//! From the bottom up, the layers are `system` and `packet`, `socket`, `path`, `thread` and
//! `carrier`.

mod carrier;
mod counters;
mod error;
mod load;
#[cfg(any(test, feature = "measure"))]
#[doc(hidden)]
pub mod measure;
mod packet;
mod path;
mod probe;
mod socket;
mod system;
mod thread;
mod thread_mode;
pub mod wireguard;

pub use carrier::{Carrier, CarrierConfig, MAX_QUEUES};
pub use counters::{Counters, Dropped, PeerTraffic};
pub use error::CarrierError;
pub use path::shared::CarrierEvent;
pub use path::shared::GroupFrame;
pub use path::table::{PeerEntry, PeerTable};
pub use probe::VxlanProbes;
pub use socket::source_ports::MAX_SOURCE_PORTS;
pub use system::descriptors::Descriptors;
pub use thread::tap::create_marker;
