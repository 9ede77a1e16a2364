//! BPF programs that carry packets past parts of the network stack.

pub(crate) mod fastpath;
pub(crate) mod gro;
pub(crate) mod ingress;
pub(crate) mod published;

use std::time::Duration;

/// Interval at which each device is checked for its program.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
