//! Amounts from which a node deletes obsolete records or saves addresses. The simulator lowers
//! most of them, so that runs of a minute reach the code that real clusters reach after months.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct Thresholds {
    /// Number of tombstones from which a sweep does not wait for the next minute.
    pub(crate) sweep_tombstones: usize,
    /// Use of a log's limit from which the cleanup is urgent.
    pub(crate) urgent_percent: u64,
    /// Number of tombstones above which a node writes a checkpoint.
    pub(crate) checkpoint_tombstones: usize,
    /// Minimum age of a cluster-wide tombstone that is deleted without a sweep.
    pub(crate) tombstone_age: Duration,
    /// Number of removed nodes above which their records are deleted.
    pub(crate) removed_nodes: usize,
    /// Number of hosts that are removed or down from which grants are small.
    pub(crate) turnover_hosts: usize,
}

impl Thresholds {
    pub const REAL: Self = Self {
        sweep_tombstones: 64,
        urgent_percent: 50,
        checkpoint_tombstones: 512,
        tombstone_age: Duration::from_secs(3600),
        removed_nodes: 32,
        turnover_hosts: 5,
    };

    #[cfg(not(feature = "deviations"))]
    pub(crate) const fn current() -> Self {
        Self::REAL
    }
}

#[cfg(feature = "deviations")]
thread_local! {
    static SELECTED: std::cell::Cell<Thresholds> = const { std::cell::Cell::new(Thresholds::REAL) };
}

#[cfg(feature = "deviations")]
impl Thresholds {
    pub const LOW: Self = Self {
        sweep_tombstones: 2,
        urgent_percent: 0,
        checkpoint_tombstones: 3,
        tombstone_age: Duration::ZERO,
        removed_nodes: 0,
        ..Self::REAL
    };

    /// Applies these thresholds to all nodes of this thread.
    pub fn select(self) {
        SELECTED.set(self);
    }

    pub(crate) fn current() -> Self {
        SELECTED.get()
    }
}
