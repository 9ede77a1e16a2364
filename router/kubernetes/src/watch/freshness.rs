//! Decides whether the copy of a collection may be out of date. The copy counts as current only
//! while a watch runs within its time, so every other state leads to a warning.

use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::end::End;

pub(super) struct Freshness {
    /// Path of the collection.
    path: &'static str,
    /// When the running watch must end, or else when the last one has ended.
    current_until: Instant,
    /// The last failure, until a watch is complete. A server that accepts a watch may still hang.
    failure: Option<String>,
    /// A watch was cut since the last complete one.
    was_cut: bool,
    /// The running watch has missed a change.
    has_missed: bool,
}

impl Freshness {
    pub(super) fn new(path: &'static str, now: Instant) -> Self {
        Self {
            path,
            current_until: now,
            failure: None,
            was_cut: false,
            has_missed: false,
        }
    }

    /// The server has accepted a watch that lasts until `end`.
    pub(super) fn on_watch(&mut self, end: Instant) {
        self.current_until = end;
    }

    pub(super) fn on_end(&mut self, end: &End, now: Instant) {
        self.current_until = self.current_until.min(now);
        match end {
            End::Complete => {
                self.was_cut = false;
                if !self.has_missed && self.failure.take().is_some() {
                    info!(path = self.path, "watching Kubernetes again");
                }
            }
            // A proxy may accept each watch for a server that hangs, and close it when it is idle.
            End::Cut if !self.was_cut => self.was_cut = true,
            End::Cut | End::TooShort => {
                self.fail("the API server or a proxy ends watches early".to_owned());
            }
            End::Expired => {}
            End::NotStarted(error) | End::Broken(error) => self.fail(error.to_string()),
        }
    }

    pub(super) fn on_missed_change(&mut self) {
        self.has_missed = true;
        if !self.has_failed() {
            let name = self.name();
            self.fail(format!(
                "the API server's watch of {name} has missed a change"
            ));
        }
    }

    /// Returns whether the collection must be listed again.
    pub(super) fn take_missed(&mut self) -> bool {
        std::mem::take(&mut self.has_missed)
    }

    /// Whether the next watch must show soon that watches work.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.was_cut || self.has_failed()
    }

    fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    pub(super) fn staleness(&self, now: Instant, tolerance: Duration) -> Option<String> {
        if self.has_failed() || now <= self.current_until + tolerance {
            return self.failure.clone();
        }
        Some(format!(
            "the API server's answer about {} is overdue; the server or the path to it is slow or \
             hangs",
            self.name()
        ))
    }

    fn fail(&mut self, error: String) {
        if !self.has_failed() {
            warn!(
                path = self.path,
                error, "can't watch Kubernetes; trying again"
            );
        }
        self.failure = Some(error);
    }

    fn name(&self) -> &'static str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}
