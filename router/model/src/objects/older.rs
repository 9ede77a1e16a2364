//! Simulates an older version that knows fewer kinds of records. In the simulator such nodes must
//! agree with current ones.
//!
//! Unknown kinds are treated as in the first release, by rules that are repeated here and don't
//! depend on the current ones: such a record counts in its writer's digest, no checkpoint voids it,
//! and a writer may have at most 64 KiB of them. They are neither decoded nor written.
//!
//! Without the feature `deviations`, which no shipped build has, every node knows all kinds.

use crate::objects::Kind;

#[cfg(feature = "deviations")]
mod selected {
    use std::cell::Cell;

    use super::Kind;

    thread_local! {
        static LAST: Cell<Option<Kind>> = const { Cell::new(None) };
    }

    /// Highest kind of record that the first release knows.
    pub const FIRST_RELEASE: Kind = Kind::VOTE;

    /// Runs `work` as a version that knows kinds up to `last`, or as the current one for `None`.
    pub fn knowing<T>(last: Option<Kind>, work: impl FnOnce() -> T) -> T {
        struct Before(Option<Kind>);
        impl Drop for Before {
            fn drop(&mut self) {
                LAST.set(self.0);
            }
        }
        let _before = Before(LAST.replace(last));
        work()
    }

    pub fn is_known(kind: Kind) -> bool {
        LAST.get().is_none_or(|last| kind <= last)
    }

    /// Whether this node acts as the current version.
    pub fn is_current() -> bool {
        LAST.get().is_none()
    }
}

#[cfg(feature = "deviations")]
pub use selected::{FIRST_RELEASE, is_current, is_known, knowing};

#[cfg(not(feature = "deviations"))]
pub const fn is_known(_: Kind) -> bool {
    true
}

#[cfg(not(feature = "deviations"))]
pub const fn is_current() -> bool {
    true
}
