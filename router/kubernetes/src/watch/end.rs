//! The ways in which a watch ends, and what follows from each. No I/O.

use std::time::Duration;

use hyper::StatusCode;
use weft_model::Backoff;

use crate::client::{MAX_RETRY_AFTER, RequestError};

#[derive(Debug)]
pub(super) enum End {
    /// The server has ended the watch.
    Complete,
    /// The connection was closed, as load balancers do with idle ones.
    Cut,
    /// The server no longer has the changes since the last resource version.
    Expired,
    /// The watch has ended at once.
    TooShort,
    /// The list or the request for the watch has failed.
    NotStarted(RequestError),
    /// The running watch has failed.
    Broken(RequestError),
}

impl End {
    /// Classifies the end of a watch that the server had accepted.
    pub(super) fn of_watch(outcome: Result<(), RequestError>, is_short: bool) -> Self {
        match outcome {
            Ok(()) | Err(RequestError::Lost { .. }) if is_short => Self::TooShort,
            Ok(()) => Self::Complete,
            Err(RequestError::Lost { .. }) => Self::Cut,
            Err(error) if error.is(StatusCode::GONE) => Self::Expired,
            Err(error) => Self::Broken(error),
        }
    }

    /// Whether the next watch continues at the last resource version, without a list.
    pub(super) fn can_resume(&self) -> bool {
        match self {
            Self::Complete | Self::Cut | Self::Broken(RequestError::Silent(_)) => true,
            Self::Expired | Self::TooShort => false,
            // A list would add to the load of a server that throttles. client-go also resumes after
            // a refused connection. But the server may return from a backup, and would then wait
            // silently until it reaches that version.
            Self::NotStarted(error) | Self::Broken(error) => {
                error.is(StatusCode::TOO_MANY_REQUESTS)
            }
        }
    }

    /// Returns the pause before the next attempt. `random` is from 0 to 1, and keeps the nodes from
    /// returning all at once.
    pub(super) fn delay(&self, backoff: Backoff, retries: u32, random: f64) -> Duration {
        let demanded = match self {
            Self::NotStarted(error) | Self::Broken(error) => error.retry_after(),
            _ => None,
        };
        let own = backoff.delay(retries).mul_f64(0.5 + random / 2.0);
        demanded.unwrap_or_default().min(MAX_RETRY_AFTER) + own
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Timing;

    #[test]
    fn pauses_grow_vary_and_obey_the_server_up_to_a_limit() {
        let millis = |end: &End, retries, random| {
            let delay = end.delay(Timing::DEFAULT.retries, retries, random);
            delay.as_millis()
        };
        let growing = [0, 1, 2, u32::MAX].map(|retries| millis(&End::TooShort, retries, 1.0));
        assert_eq!(growing, [500, 1000, 2000, 5000]);
        assert_eq!(millis(&End::Expired, 9, 0.0), 2500);

        let throttled = |seconds| {
            End::NotStarted(RequestError::Refused {
                status: StatusCode::TOO_MANY_REQUESTS,
                message: String::new(),
                retry_after: Some(Duration::from_secs(seconds)),
            })
        };
        assert_eq!(millis(&throttled(8), 0, 1.0), 8500);
        assert_eq!(millis(&throttled(3600), 0, 1.0), 30_500);
    }
}
