//! The versions that the hosts keep. Each deployment writes the same history to all its hosts, and
//! the next one continues the latest that it finds.

use serde::{Deserialize, Serialize};

use crate::version::Version;

/// Number of complete versions that are kept.
const KEPT: usize = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// Grows with each change.
    pub serial: u64,
    /// Secret that goes into the names of copies, so that a name can't confirm a guessed password.
    pub salt: String,
    /// The highest number that a version has had.
    pub last_number: u64,
    /// The versions that were deployed completely, the present one last.
    pub versions: Vec<Version>,
    /// The version whose deployment has begun, but has failed or was interrupted.
    pub attempt: Option<Version>,
}

impl History {
    /// Returns the history that a deployment continues. One that has completed on only some hosts
    /// counts as unfinished.
    pub fn of_hosts<'a>(all: impl Iterator<Item = &'a Self> + Clone) -> Self {
        let latest = all
            .clone()
            .max_by_key(|one| one.serial)
            .cloned()
            .unwrap_or_default();
        let mut unfinished = all.filter(|one| one.attempt.is_some() && one.completed() == latest);
        unfinished.next().map_or_else(
            || latest.clone(),
            |one| Self {
                serial: latest.serial,
                ..one.clone()
            },
        )
    }

    /// Returns the version of a service that runs, as far as the images of its containers show.
    pub fn running<'a>(
        &self,
        service: &str,
        mut images: impl Iterator<Item = &'a String>,
    ) -> Option<&Version> {
        let name = |version: &Version| version.pins.get(service).map(|pin| pin.name.clone());
        let last = self
            .versions
            .last()
            .filter(|last| last.has_service(service));
        let attempt = self.attempt.as_ref().filter(|one| one.has_service(service));
        match (last, attempt) {
            (Some(last), Some(new))
                if name(last) != name(new)
                    && images.any(|image| Some(image) == name(new).as_ref()) =>
            {
                attempt
            }
            _ => last.or(attempt),
        }
    }

    /// Returns the version that the last deployment has aimed at.
    pub fn latest(&self) -> Option<&Version> {
        self.attempt.as_ref().or(self.versions.last())
    }

    /// Returns all versions, the latest last.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = &Version> + Clone {
        self.versions.iter().chain(&self.attempt)
    }

    /// Returns the version for `--back`. After a failure, it is the last complete one.
    pub fn previous(&self) -> Option<&Version> {
        self.versions
            .iter()
            .rev()
            .nth(usize::from(self.attempt.is_none()))
    }

    /// Returns the number for a version, which is new unless the last deployment had that version.
    pub fn number_for(&self, version: &Version) -> u64 {
        let mut recent = self.versions.last().into_iter().chain(&self.attempt);
        let same = recent.find(|one| one.pinned() == version.pinned());
        same.map_or(self.last_number + 1, |one| one.number)
    }

    /// Returns the history during the deployment of a version. Going back to an earlier version
    /// drops the later ones, so that a repeated `--back` completes the same work.
    #[must_use]
    pub fn begun(&self, version: &Version) -> Self {
        let mut next = self.clone();
        next.serial += 1;
        next.last_number = self.last_number.max(version.number);
        next.versions.retain(|one| one.number <= version.number);
        next.attempt = Some(version.clone());
        next
    }

    /// Returns the history after the success of its attempt.
    #[must_use]
    pub fn completed(&self) -> Self {
        let mut next = self.clone();
        next.serial += 1;
        if let Some(version) = next.attempt.take() {
            next.versions.retain(|one| one.number < version.number);
            next.versions.push(version);
        }
        next.versions
            .drain(..next.versions.len().saturating_sub(KEPT));
        next
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn begin(history: &History, name: &str) -> History {
        let mut version = Version {
            file: json!({"name": name}),
            ..Version::default()
        };
        version.number = history.number_for(&version);
        history.begun(&version)
    }

    fn after(names: &str) -> History {
        let deploy = |history, name| begin(&history, name).completed();
        names.split(' ').fold(History::default(), deploy)
    }

    fn numbers(history: &History) -> Vec<u64> {
        history.versions.iter().map(|one| one.number).collect()
    }

    #[test]
    fn three_different_versions_are_kept() {
        assert_eq!(numbers(&after("a b c d d d")), [2, 3, 4]);
        assert_eq!(after("a").previous(), None);
    }

    #[test]
    fn back_undoes_one_deployment_even_if_it_is_repeated_after_a_failure() {
        let back = |history: &History| history.begun(history.previous().unwrap());
        let failed = begin(&begin(&after("a b c"), "d"), "e");
        assert_eq!(numbers(&back(&failed).completed()), [1, 2, 3]);

        let interrupted = back(&after("a b c"));
        let restored = back(&interrupted).completed();
        assert_eq!(numbers(&restored), [1, 2]);
        let half = History::of_hosts([&interrupted.completed(), &interrupted].into_iter());
        assert_eq!(numbers(&back(&half).completed()), [1, 2]);
        assert_eq!(numbers(&back(&restored).completed()), [1]);
        assert_eq!(numbers(&begin(&restored, "c").completed()), [1, 2, 4]);
    }
}
