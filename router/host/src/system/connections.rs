//! Waits for the connections of a container that is about to be removed.

use std::io;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

/// Polling interval. The kernel doesn't report when the last connection ends.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for peers that stopped reading, and for processes that don't end.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until all data that was sent in the namespace is acknowledged.
pub(crate) fn let_finish(netns: BorrowedFd<'_>) {
    wait_while(|| weft_kernel::tcp_is_finishing(netns));
}

/// Also waits until all connections are closed. Workers often end a moment after their parent, and
/// without an interface their clients would not notice it.
pub fn let_close(netns: BorrowedFd<'_>) {
    wait_while(|| weft_kernel::tcp_is_open(netns));
}

fn wait_while(is_busy: impl Fn() -> io::Result<bool>) {
    let end = Instant::now() + TIMEOUT;
    // If the namespace can't be examined, it is gone.
    while is_busy().unwrap_or_default() && Instant::now() < end {
        std::thread::sleep(POLL_INTERVAL);
    }
}
