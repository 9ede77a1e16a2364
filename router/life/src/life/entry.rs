//! The part of an endpoint's state that ends with the daemon.

use std::time::Duration;

use weft_model::objects::Endpoint;
use weft_model::{Backoff, Now};

use crate::{Attachment, State};

/// How long an address stays reserved. A Docker that was killed never returns it.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(120);
/// How long Docker can take to start a container. It needs up to half a second, but minutes while a
/// hundred containers start on a busy host.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(600);
/// Delays before a repair is repeated.
const RETRIES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// See the drawing in `docs/internals/architecture.md`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Docker has the address, but no interface yet.
    Reserved,
    /// Docker is moving the interface into the container.
    Starting,
    /// A job creates or replaces the interface.
    #[default]
    Connecting,
    Running,
    /// Like `Stopped`, but the interface may still exist.
    Stopping,
    /// The address is kept for the container's next start.
    Stopped,
    /// Lasts until interface, row and record are gone.
    Leaving,
}

impl Phase {
    pub(super) fn has_interface(self) -> bool {
        matches!(self, Self::Starting | Self::Running)
    }

    pub(super) fn has_ended(self) -> bool {
        matches!(self, Self::Stopping | Self::Stopped | Self::Leaving)
    }
}

#[derive(Debug, Default)]
pub(super) struct Entry {
    pub(super) phase: Phase,
    /// When weft stops waiting for Docker.
    pub(super) expires: Option<Now>,
    /// Docker's id of the endpoint, for one run of a container.
    pub(super) docker_id: Option<String>,
    /// The row of a kept address, while it is not known whether its container's start succeeds.
    pub(super) lent_row: Option<Attachment>,

    /// The record as it was last wanted. The view may be older.
    pub(super) description: Option<Endpoint>,
    /// The core has not confirmed `description`.
    pub(super) must_describe: bool,

    /// The interface may have disappeared since it was last listed.
    pub(super) is_doubted: bool,
    pub(super) is_missing: bool,
    /// The interface has ended with weft's own namespace, so the container may still run.
    pub(super) was_cut_off: bool,

    /// Number of jobs in a row that have left work undone.
    pub(super) failures: u32,
    pub(super) retry_at: Option<Now>,
}

impl Entry {
    /// Returns the entry for a stored row, which is `None` if it can't be read. Rows don't show
    /// every stop, so the first list of interfaces decides.
    pub(super) fn restore(row: Option<&Attachment>, now: Now) -> Self {
        let mut entry = Self {
            docker_id: row.and_then(Attachment::docker_endpoint).map(str::to_owned),
            is_doubted: true,
            ..Self::default()
        };
        let phase = match row.map(|row| &row.state) {
            Some(State::Starting) => Phase::Starting,
            Some(State::Stopped) => Phase::Stopping,
            Some(State::Inside(_) | State::Unidentified) | None => Phase::Running,
        };
        entry.enter(phase, now);
        entry
    }

    pub(super) fn enter(&mut self, phase: Phase, now: Now) {
        self.phase = phase;
        self.expires = match phase {
            Phase::Reserved => Some(now.plus(RESERVATION_TIMEOUT)),
            Phase::Starting => Some(now.plus(START_TIMEOUT)),
            _ => None,
        };

        if !phase.has_interface() {
            self.is_missing = false;
            self.was_cut_off = false;
        }
        if phase == Phase::Stopping {
            self.docker_id = None;
        }
    }

    pub(super) fn has_expired(&self, now: Now) -> bool {
        self.expires.is_some_and(|time| time <= now)
    }

    /// Delays the next repair after a job that has left work undone.
    pub(super) fn end_job(&mut self, has_failed: bool, now: Now) {
        if has_failed || self.phase == Phase::Leaving {
            self.retry_at = Some(now.plus(RETRIES.delay(self.failures)));
            self.failures = self.failures.saturating_add(1);
        } else {
            self.retry_at = None;
            self.failures = 0;
        }
    }
}
