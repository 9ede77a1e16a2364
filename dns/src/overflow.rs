//! Counts the datagrams that the kernel has dropped because a socket's queue was full.

use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};

/// Shortest time between two readings, each of which costs a system call.
const READ_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Overflow {
    /// The kernel's counter. `None` until the first reading: the socket may be older than this.
    counted: Option<u32>,
    next_reading: Instant,
}

impl Overflow {
    pub(crate) fn of(socket: &impl AsFd) -> Self {
        // Every supported kernel has this option.
        let _ = setsockopt(socket, sockopt::RxqOvfl, &1);
        Self {
            counted: None,
            next_reading: Instant::now(),
        }
    }

    /// Returns the number of new drops. The kernel reports them with the next queued datagram.
    pub(crate) fn take(&mut self, socket: &impl AsFd) -> u64 {
        let now = Instant::now();
        if now < self.next_reading {
            return 0;
        }
        self.next_reading = now + READ_INTERVAL;

        let Some(counted) = peek_counter(socket) else {
            return 0;
        };
        let before = self.counted.replace(counted).unwrap_or(counted);
        counted.saturating_sub(before).into()
    }
}

fn peek_counter(socket: &impl AsFd) -> Option<u32> {
    let mut control = nix::cmsg_space!(u32);
    let flags = MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT;
    let fd = socket.as_fd().as_raw_fd();
    let message = recvmsg::<()>(fd, &mut [], Some(&mut control), flags).ok()?;

    match message.cmsgs().ok()?.next() {
        Some(ControlMessageOwned::RxqOvfl(counted)) => Some(counted),
        _ => Some(0),
    }
}
