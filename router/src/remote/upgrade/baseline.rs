//! Decides which findings of `weft doctor` stop an upgrade. No I/O.
//!
//! Each version examines the host and its containers in its own way. So a new finding does not show
//! that anything has changed, unless it says that a part of weft has stopped working.

use anyhow::bail;

use crate::remote::host::DoctorWarnings;

/// Codes that report a failure of weft itself.
///
/// INVARIANT: each release that has the feature reports its failure with this code.
pub(super) const FAILURES: [&str; 21] = [
    "addresses-missing",
    "attachment-unreadable",
    "configuration-invalid",
    "cut-off",
    "disk-refuses",
    "docker-network",
    "host-lacks",
    "kernel-refuses",
    "kubernetes-unreachable",
    "left-out",
    "let-in-by-removed",
    "list-unavailable",
    "metrics-refused",
    "names-silent",
    "no-answer",
    "no-backend-ready",
    "peer-deaf",
    "peer-down",
    "removed",
    "starting",
    "state-unusable",
];

pub(super) struct Baseline<'a> {
    /// Findings of the program that is replaced.
    pub(super) findings: DoctorWarnings,
    /// Codes of `--accept`.
    pub(super) accepted: &'a [String],
}

impl Baseline<'_> {
    /// Fails if weft has a new failure. Otherwise returns the texts of the new findings.
    pub(super) fn compare(&self, mut found: DoctorWarnings) -> anyhow::Result<Vec<String>> {
        found.retain(|code, _| !self.findings.contains_key(code));
        for (code, text) in &found {
            if FAILURES.contains(&code.as_str()) && !self.accepted.contains(code) {
                bail!("{text}; to continue despite this, add: --accept {code}");
            }
        }
        Ok(found.into_values().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_codes_of_the_manual() {
        let manual = include_str!("../../../../docs/warnings.md");
        for code in FAILURES {
            assert!(manual.contains(&format!("`{code}`")), "{code}");
        }
    }
}
