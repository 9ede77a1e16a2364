//! Holds back warnings whose conditions also arise for a moment in each deployment.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_compose::warning::ProjectWarning;

use super::DaemonWarning;

/// A deployment takes about this long to go from one host to the next.
const NEXT_HOST: Duration = Duration::from_secs(8);

/// When each present condition was first seen.
#[derive(Debug, Default)]
pub struct Patience(BTreeMap<String, Instant>);

fn condition(warning: &DaemonWarning) -> Option<(String, Duration)> {
    match warning {
        DaemonWarning::Health(warning) => Some(warning.patience()),
        DaemonWarning::Project(ProjectWarning::ReplicaOutdated {
            project, service, ..
        }) => Some((format!("{project}/{service}"), NEXT_HOST)),
        _ => None,
    }
}

impl Patience {
    /// Removes the warnings that have not lasted long enough. Must be called after each change.
    pub fn retain_lasting(&mut self, warnings: &mut Vec<DaemonWarning>, now: Instant) {
        let before = std::mem::take(&mut self.0);
        warnings.retain(|warning| {
            let Some((name, time)) = condition(warning) else {
                return true;
            };
            let since = before.get(&name).copied().unwrap_or(now);
            self.0.insert(name, since);
            now >= since + time
        });
    }
}
