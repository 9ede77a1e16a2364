//! BPF programs that carry packets past parts of the network stack.

pub(crate) mod fastpath;
pub(crate) mod gro;
pub(crate) mod ingress;
pub(crate) mod published;

use std::time::Duration;

const MIN_POLL_INTERVAL: Duration = Duration::from_secs(3);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(30);
const POLL_INTERVAL_PER_DEVICE: Duration = Duration::from_millis(100);

/// Returns the interval at which each of so many devices is checked for its program.
fn poll_interval(devices: usize) -> Duration {
    (POLL_INTERVAL_PER_DEVICE * devices as u32).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
}
