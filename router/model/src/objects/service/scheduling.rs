//! A service's scheduler and slow start. Labels of its backends set what the service leaves open, so
//! they also apply to published ports and to the virtual IPs of Compose.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Service;
use crate::objects::Endpoint;

pub const SCHEDULER_LABEL: &str = "weft.scheduler";
pub const SLOW_START_LABEL: &str = "weft.slow-start";
const MAX_SLOW_START_SECS: u32 = 3600;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scheduler {
    #[default]
    Hash,
    RoundRobin,
    LeastConnections,
    Source,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchedulingError {
    #[error("the scheduler must be hash, round-robin, least-connections or source")]
    UnknownScheduler,
    #[error("a slow start must be a time from 1s to 1h, such as 30s, or 0 for none")]
    SlowStart,
    #[error(
        "the scheduler source has no slow start, because all hosts must choose alike; use \
         --affinity with another scheduler, or remove the slow start"
    )]
    SlowSource,
}

impl fmt::Display for Scheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Also accepts the names of ipvsadm(8).
impl FromStr for Scheduler {
    type Err = SchedulingError;

    fn from_str(text: &str) -> Result<Self, SchedulingError> {
        match text.trim().to_lowercase().as_str() {
            "hash" => Ok(Self::Hash),
            "round-robin" | "rr" | "wrr" => Ok(Self::RoundRobin),
            "least-connections" | "lc" | "wlc" => Ok(Self::LeastConnections),
            "source" | "sh" | "mh" => Ok(Self::Source),
            _ => Err(SchedulingError::UnknownScheduler),
        }
    }
}

/// Parses a time such as `30s`, and returns its seconds.
pub fn parse_slow_start(text: &str) -> Result<u32, SchedulingError> {
    let time = humantime::parse_duration(&text.trim().to_lowercase()).ok();
    let time = time.filter(|time| time.is_zero() || time.as_secs() > 0);
    time.and_then(|time| u32::try_from(time.as_secs()).ok())
        .filter(|secs| *secs <= MAX_SLOW_START_SECS)
        .ok_or(SchedulingError::SlowStart)
}

/// The settings of a service, or the labels of a backend. `None` leaves a setting open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Scheduling {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduler: Option<Scheduler>,
    /// Time until a newly ready backend has its full share; 0 for no slow start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_start_secs: Option<u32>,
}

impl Scheduling {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Takes the open settings from `other`.
    pub fn or(self, other: Self) -> Self {
        Self {
            scheduler: self.scheduler.or(other.scheduler),
            slow_start_secs: self.slow_start_secs.or(other.slow_start_secs),
        }
    }

    pub fn check(&self) -> Result<(), SchedulingError> {
        match self.slow_start_secs.unwrap_or(0) {
            secs if secs > MAX_SLOW_START_SECS => Err(SchedulingError::SlowStart),
            1.. if self.scheduler == Some(Scheduler::Source) => Err(SchedulingError::SlowSource),
            _ => Ok(()),
        }
    }
}

impl Service {
    /// Returns the settings in force with these backends. If their labels differ, as during an
    /// update, the newest container wins.
    pub fn scheduling(&self, backends: &[&Endpoint]) -> Scheduling {
        let labels = |endpoint: &Endpoint| endpoint.declaration().scheduling;
        let labelled = backends.iter().filter(|e| !labels(e).is_empty());
        let newest = labelled.max_by_key(|e| (e.details_revision(), e.id));

        let own = self.spec.scheduling.unwrap_or_default();
        let merged = own.or(newest.map(|e| labels(e)).unwrap_or_default());
        // A label that contradicts the service gives way. So does one of two contradicting labels.
        let without_slow_start = Scheduling {
            slow_start_secs: own.slow_start_secs,
            ..merged
        };
        let mut choices = [merged, without_slow_start, own].into_iter();
        choices.find(|one| one.check().is_ok()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::ServiceSpec;
    use crate::{EndpointId, Label, NodeId};

    fn settings([scheduler, slow_start]: [&str; 2]) -> Scheduling {
        Scheduling {
            scheduler: scheduler.parse().ok(),
            slow_start_secs: parse_slow_start(slow_start).ok(),
        }
    }

    fn in_force(own: [&str; 2], labels: &[[&str; 2]]) -> Scheduling {
        let mut spec = ServiceSpec::new(Label::parse("web").unwrap(), Vec::new());
        spec.scheduling = Some(settings(own));
        let backends: Vec<_> = labels
            .iter()
            .zip(1..)
            .map(|([scheduler, slow_start], n)| {
                let mut one = Endpoint::new(
                    EndpointId([9 - n; 8]),
                    NodeId([1; 32]),
                    [10, 32, 0, n].into(),
                );
                let labels = [(SCHEDULER_LABEL, scheduler), (SLOW_START_LABEL, slow_start)];
                one.labels = labels
                    .map(|(key, value)| (key.to_owned(), value.to_string()))
                    .into();
                one.set_details_revision(n.into());
                one
            })
            .collect();
        spec.at([10, 47, 0, 2].into())
            .scheduling(&backends.iter().collect::<Vec<_>>())
    }

    #[test]
    fn service_comes_before_the_newest_label() {
        let labels = [["rr", "5s"], ["lc", "9s"], ["", ""]];
        assert_eq!(in_force(["", ""], &labels), settings(["lc", "9s"]));
        assert_eq!(in_force(["hash", ""], &labels), settings(["hash", "9s"]));
        assert_eq!(in_force(["", "0"], &labels), settings(["lc", "0"]));
    }

    #[test]
    fn source_never_starts_slowly() {
        assert_eq!(in_force(["sh", ""], &[["", "5s"]]), settings(["sh", ""]));
        assert_eq!(in_force(["", ""], &[["sh", "5s"]]), settings(["sh", ""]));
        assert_eq!(in_force(["", "5s"], &[["sh", ""]]), settings(["", "5s"]));
    }

    #[test]
    fn values_are_read_as_people_type_them() {
        assert_eq!(
            " WLC".parse::<Scheduler>().unwrap().to_string(),
            "least-connections"
        );
        let times = ["0", " 2M ", "1m 30s", "1h"].map(parse_slow_start);
        assert_eq!(times, [0, 120, 90, 3600].map(Ok));
        for wrong in ["", "30", "-1s", "500ms", "61m", "9999999999999999999999s"] {
            assert!(parse_slow_start(wrong).is_err(), "{wrong}");
        }
    }
}
