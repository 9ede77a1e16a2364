//! The lab: hosts as network namespaces, in which the real programs run and send real packets.
//!
//! ```text
//!           router namespace (forwards between subnets; the only connection)
//!  br-a ──┬── p-h1 ── eth0 | h1      a host: namespace, addresses, default routes through the router,
//!         └── p-h2 ── eth0 | h2      its own run and state directory, its own resolv.conf
//!  br-b ───── p-h3 ── eth0 | h3
//! ```
//!
//! All names contain the id of the process that made them. Everything is removed when the [`Lab`]
//! is dropped, also after a failed test; what a killed test left behind is removed by the next one.
//! The library is part of the tests: errors panic with the reason. It requires root and fails
//! without; it never skips.

mod capture;
mod clock;
mod cloud;
mod command;
mod comparison;
mod container;
mod containerd;
mod conversation;
mod disk;
mod engine;
mod esp;
mod faults;
mod firewall;
mod forged;
mod groups;
mod host;
mod lab;
mod link;
mod machine;
mod managed;
mod netns;
mod pool;
mod profile;
mod quota;
mod server;
mod snapshot;
mod stalled;
mod unprivileged;
mod uplinks;
mod wireguard;

pub use capture::{Capture, Frame};
pub use cloud::{Cloud, SecurityGroup};
pub use command::{Out, Spawned, run_command, signal};
pub use comparison::{Comparison, Side, Site};
pub use container::Container;
pub use containerd::Containerd;
pub use conversation::{
    MARKER, answers, by_carrier, capture_conversation, converse, has_marker, hold, wait_for_answers,
};
pub use disk::Disk;
pub use engine::Engine;
pub use esp::is_over_esp;
pub use firewall::Firewall;
pub use forged::{Forged, TIMES, forged_file, vxlan_mac};
pub use host::{Host, Release, assert_no_warning};
pub use lab::{Lab, Subnet};
pub use link::{Link, LongLink};
pub use netns::{Names, Netns};
pub use pool::{Pool, shares};
pub use profile::Profile;
pub use quota::{CpuQuota, cpu_time};
pub use server::Server;
pub use snapshot::Snapshot;
pub use stalled::Stalled;
pub use uplinks::{Loses, Uplink};
pub use wireguard::WireGuardDaemon;

/// Makes owned strings: `words(["ping", "-c1", &ip])`.
pub fn words<const N: usize>(words: [&str; N]) -> Vec<String> {
    words.iter().map(|w| (*w).to_owned()).collect()
}
