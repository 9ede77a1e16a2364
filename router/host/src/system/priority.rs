//! Scheduling priority of the daemon's threads.

use rustix::process::{getpriority_process, setpriority_process};

/// Nice value, as for other system services. The minimum is -20 (setpriority(2)).
const PREFERRED: i32 = -10;

/// Raises the priority of the calling thread. Its work is short, and others wait for it, such as an
/// engine that starts a hundred containers. Threads that carry packets set their own priority.
/// Failure is ignored, for example without privileges.
pub fn prefer_this_thread() {
    // On Linux, no process means the calling thread. Threads that it starts inherit the priority.
    let nice = getpriority_process(None).map_or(PREFERRED, |nice| nice.min(PREFERRED));
    let _ = setpriority_process(None, nice);
}
