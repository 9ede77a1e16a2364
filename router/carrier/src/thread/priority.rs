//! Lets the first sender run before the host's programs while traffic is light. On a busy host, a
//! request would otherwise wait for the end of another program's time slice, four times.
//!
//! INVARIANT: the priority is only raised in single-thread mode, which ends when packets queue
//! up or leave the thread hardly any pause. So a flood can't starve the host's programs.

use std::time::Duration;

use crate::system::sys;

/// Above that of the daemon's control threads, whose work takes much longer than a packet.
const NICE: i32 = -15;
/// The shortest slice that Linux allows. A thread that wakes may preempt those with longer slices.
const SLICE: Duration = Duration::from_micros(100);

/// The priority of one thread.
pub(crate) struct Priority {
    /// The nice value with which the thread was started.
    normal: i32,
}

impl Priority {
    pub(crate) fn of_this_thread() -> Self {
        Self {
            normal: sys::nice(),
        }
    }

    /// Without `CAP_SYS_NICE`, only the slice changes. Failures just cost time on a busy host.
    pub(crate) fn set_raised(&self, is_raised: bool) {
        if !is_raised {
            let _ = sys::set_scheduling(self.normal, Duration::ZERO);
        } else if sys::set_scheduling(NICE.min(self.normal), SLICE).is_err() {
            let _ = sys::set_scheduling(self.normal, SLICE);
        }
    }
}
