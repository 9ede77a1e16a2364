//! Recognizes the timeouts of blocking sockets.

use std::io::{self, ErrorKind};

/// Whether an operation ended without a result. On a socket with a timeout, any signal can end it
/// early: signal(7).
pub fn is_timeout(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted
    )
}
