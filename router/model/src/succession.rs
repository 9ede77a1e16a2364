//! Decides whether this release may follow a running daemon.

use crate::objects::{Level, UPGRADE_STOPPED};
use crate::{Label, command};

/// Returns why not, with the steps that help. `held_back_by` is that of the daemon's status.
///
/// The previous release keeps older rules for addresses and ports while an older member is merely
/// listed, and this one would disagree with it.
pub fn obstacle(version: &str, held_back_by: &[Label]) -> Option<String> {
    let (level, previous) = (Level::of_version(version)?, Level::PREVIOUS);
    if level < previous {
        return Some(format!(
            "weft {} does not work together with {version}. First upgrade all hosts to {previous}. \
             Or accept an outage until the last host is done: for each one, {UPGRADE_STOPPED}",
            Level::OURS
        ));
    }

    let first = held_back_by.first().filter(|_| level == previous)?;
    let names: Vec<&str> = held_back_by.iter().map(Label::as_str).collect();
    Some(format!(
        "{} has a weft before {previous}, or has never started. Upgrade it to {previous}, or run: {}",
        names.join(", "),
        command!("weft node rm {}", first)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_of_the_previous_release_is_upgraded() {
        let h3 = [Label::parse("h3").unwrap()];
        assert_eq!(obstacle("0.7.2", &[]), None);
        assert_eq!(obstacle("0.8.0", &h3), None);
        assert!(obstacle("0.7.0", &h3).unwrap().ends_with("weft node rm h3"));
        assert!(
            obstacle("0.6.0", &[])
                .unwrap()
                .contains("all hosts to 0.7.0")
        );
    }
}
