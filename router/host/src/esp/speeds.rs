//! Decides from measured speeds whether the kernel should encrypt.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Least speed of the kernel's stream relative to weft's, in percent. Smaller differences are
/// noise, and not worth a second carrier.
const FASTER_STREAM: u64 = 110;
/// The same for requests, whose rates vary more.
const FASTER_REQUESTS: u64 = 120;
/// The part of weft's throughput, in percent, that the kernel must keep for faster requests.
const TOLERABLE_STREAM: u64 = 90;

/// Speeds of TCP connections between two namespaces of this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Speeds {
    /// Bytes per second of a stream that the kernel encrypts.
    pub(super) kernel: u64,
    /// Bytes per second of a stream that weft encrypts.
    pub(super) own: u64,
    /// Absent in files of 0.4.0 and older.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) requests: Option<Requests>,
}

/// Small requests per second, one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Requests {
    pub(super) kernel: u64,
    pub(super) own: u64,
}

impl Speeds {
    /// `link` is the speed of the host's fastest link in bytes per second, if it is known.
    pub(super) fn favour_kernel(self, link: Option<u64>) -> bool {
        let answers_faster = self
            .requests
            .is_some_and(|rates| exceeds(rates.kernel, FASTER_REQUESTS, rates.own));
        let stream_suffices = exceeds(self.kernel, TOLERABLE_STREAM, self.own)
            || link.is_some_and(|link| self.kernel >= link);

        exceeds(self.kernel, FASTER_STREAM, self.own) || (answers_faster && stream_suffices)
    }
}

fn exceeds(speed: u64, percent: u64, other: u64) -> bool {
    speed.saturating_mul(100) > other.saturating_mul(percent)
}

impl fmt::Display for Speeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [kernel, own] = [self.kernel, self.own].map(|bytes| bytes as f64 * 8.0 / 1e9);
        write!(f, "kernel {kernel:.2} Gbit/s, weft {own:.2} Gbit/s")?;
        if let Some(Requests { kernel, own }) = self.requests {
            write!(f, "; kernel {kernel} requests/s, weft {own} requests/s")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel's speeds are in percent of weft's.
    fn favours(stream: u64, requests: u64, link: Option<u64>) -> bool {
        let requests = Requests {
            kernel: requests,
            own: 100,
        };
        let speeds = Speeds {
            kernel: stream,
            own: 100,
            requests: Some(requests),
        };
        speeds.favour_kernel(link)
    }

    #[test]
    fn kernel_must_be_clearly_faster() {
        assert!(!favours(110, 120, None));
        assert!(favours(111, 100, None));
        assert!(favours(100, 121, None));
        assert!(!favours(0, 0, Some(0)));
    }

    #[test]
    fn faster_requests_may_cost_a_tenth_of_a_stream_or_what_the_link_does_not_carry() {
        assert!(favours(91, 150, None));
        assert!(!favours(90, 150, None));
        assert!(favours(40, 150, Some(40)));
        assert!(!favours(40, 150, Some(41)));
        assert!(!favours(40, 100, Some(40)));
    }
}
