//! Decides which findings of `weft doctor` stop an upgrade. No I/O.
//!
//! Each version examines the host and its containers in its own way. So a new finding does not show
//! that anything has changed, unless it says that a part of weft has stopped working.

use anyhow::bail;

use crate::remote::host::DoctorWarnings;

/// Codes that report a failure of weft itself.
///
/// INVARIANT: each release that has the feature reports its failure with this code.
pub(super) const FAILURES: [&str; 27] = [
    "addresses-missing",
    "attachment-unreadable",
    "configuration-invalid",
    "cut-off",
    "disk-refuses",
    "docker-network",
    "external-impaired",
    "firewall-unsupported",
    "host-lacks",
    "kernel-refuses",
    "kubernetes-unreachable",
    "left-out",
    "let-in-by-removed",
    "list-unavailable",
    "loop-dropped",
    "metrics-refused",
    "names-silent",
    "no-answer",
    "no-backend-ready",
    "peer-deaf",
    "peer-down",
    "port-held",
    "port-lost",
    "published-port-dropped",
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
    /// Fails if weft has a new failure. Otherwise returns the new findings.
    pub(super) fn compare(&self, mut found: DoctorWarnings) -> anyhow::Result<DoctorWarnings> {
        // Without an answer, the health is unknown, whatever it was before.
        found.retain(|code, _| code == "no-answer" || !self.findings.contains_key(code));
        for (code, text) in &found {
            if FAILURES.contains(&code.as_str()) && !self.accepted.contains(code) {
                bail!("{text}; to continue despite this, add: --accept {code}");
            }
        }
        Ok(found)
    }

    /// Fails if the daemon sees fewer nodes than its predecessor, unless the user accepts that.
    pub(super) fn compare_nodes(&self, before: usize, now: usize) -> anyhow::Result<()> {
        if now < before && !self.accepted.iter().any(|code| code == "peer-down") {
            bail!(
                "it sees {now} nodes, {before} before the upgrade; to continue despite this, add: \
                 --accept peer-down"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_failure_of_weft_stops_an_upgrade() {
        let found = |code: &str| DoctorWarnings::from([(code.to_owned(), String::new())]);
        let known = Baseline {
            findings: found("port-held"),
            accepted: &[],
        };
        assert!(known.compare(found("port-lost")).is_err());
        assert!(known.compare(found("port-held")).unwrap().is_empty());
        assert_eq!(known.compare(found("of-a-later-check")).unwrap().len(), 1);
    }

    #[test]
    fn missing_nodes_are_a_failure_that_the_advised_flag_accepts() {
        let mut known = Baseline {
            findings: DoctorWarnings::new(),
            accepted: &[],
        };
        assert!(known.compare_nodes(3, 3).is_ok());

        let error = known.compare_nodes(3, 2).unwrap_err().to_string();
        let (_, code) = error.split_once("--accept ").unwrap();
        assert!(FAILURES.contains(&code));

        let accepted = [code.to_owned()];
        known.accepted = &accepted;
        assert!(known.compare_nodes(3, 2).is_ok());
    }

    #[test]
    fn failures_are_codes_of_the_manual() {
        let manual = include_str!("../../../../docs/warnings.md");
        for code in FAILURES {
            assert!(manual.contains(&format!("`{code}`")), "{code}");
        }
    }
}
