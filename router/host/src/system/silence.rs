//! Notices streams that hang. A peer that has stopped sending may keep its connection open, and a
//! proxy before it still answers TCP's keepalives. A slow stream is no fault, however long it takes.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

/// A limit for the time in which a stream delivers nothing.
#[derive(Clone, Copy, Debug)]
pub struct Silence {
    limit: Duration,
    /// Time from which the limit counts.
    since: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("nothing has arrived for {} s", .0.as_secs())]
pub struct Silent(Duration);

impl Silence {
    pub fn new(limit: Duration) -> Self {
        Self::after(Duration::ZERO, limit)
    }

    /// For a stream that owes nothing before `due` has passed.
    pub fn after(due: Duration, limit: Duration) -> Self {
        let since = Instant::now() + due;
        Self { limit, since }
    }

    /// Waits for a read of the stream. Each completed read restarts the limit.
    ///
    /// Cancel safety: a cancelled call does not restart the limit.
    pub async fn read<T>(&mut self, read: impl Future<Output = T>) -> Result<T, Silent> {
        let outcome = timeout_at(self.since + self.limit, read).await;
        let value = outcome.map_err(|_| Silent(self.limit))?;
        self.since = self.since.max(Instant::now());
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    const LIMIT: Duration = Duration::from_millis(50);

    #[tokio::test]
    async fn a_read_restarts_the_limit_but_does_not_shorten_it() {
        let start = Instant::now();
        let mut silence = Silence::after(LIMIT, LIMIT);
        for limits in [2, 3] {
            assert_eq!(silence.read(ready(7)).await, Ok(7));
            assert_eq!(silence.read(pending::<()>()).await, Err(Silent(LIMIT)));
            assert!(start.elapsed() >= LIMIT * limits);
        }
    }

    #[tokio::test]
    async fn cancelled_reads_do_not_hide_a_silence() {
        let mut silence = Silence::new(LIMIT);
        let interrupted = async {
            while tokio::time::timeout(LIMIT / 10, silence.read(pending::<()>()))
                .await
                .is_err()
            {}
        };
        let outcome = tokio::time::timeout(Duration::from_secs(30), interrupted).await;
        assert!(outcome.is_ok());
    }
}
