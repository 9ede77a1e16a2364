//! Decides whether the cluster's protocol level permits an upgrade or the way back.

use weft_model::objects::{Level, UPGRADE_STOPPED};
use weft_model::{command, succession};

use crate::remote::host::Status;

/// Returns why a host with this daemon must not be upgraded. Another program than this one decides
/// by itself, at the restart, whether it can follow the daemon.
pub(super) fn against_upgrade(status: &Status, is_this_program: bool) -> Option<String> {
    match status.too_old.first() {
        Some(first) => Some(format!(
            "weft is too old on {}. To upgrade it, {UPGRADE_STOPPED}. If it will never return: {}",
            status.too_old.join(", "),
            command!("weft node rm {}", first)
        )),
        None if is_this_program => succession::obstacle(&status.version, &status.held_back_by),
        None => None,
    }
}

/// Returns why a host with this daemon must not go back to `version`.
pub(super) fn against_return(status: &Status, version: &str) -> Option<String> {
    let (level, running) = (
        Level::of_version(version)?,
        Level::of_version(&status.version)?,
    );
    if level < running && status.converted {
        Some(format!(
            "weft {version} can't read the cluster's data since it has grown, or since a host was \
             left behind"
        ))
    } else if level.0 + 1 < running.0 && status.nodes_alive > 1 {
        Some(format!(
            "weft {version} would be cut off from the other hosts"
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(version: &str, nodes_alive: usize, converted: bool) -> Status {
        let status = serde_json::json!({
            "node": "n", "name": "h1", "cluster": "c", "port": 1, "pid": 1,
            "version": version, "nodes_alive": nodes_alive, "converted": converted,
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn way_back_is_closed_only_to_a_program_that_could_not_work() {
        let is_open = |status, version| against_return(&status, version).is_none();
        assert!(is_open(status("0.8.0", 3, false), "0.7.0"));
        assert!(!is_open(status("0.8.0", 3, true), "0.7.0"));
        assert!(is_open(status("0.8.1", 3, true), "0.8.0"));
        assert!(!is_open(status("0.8.0", 3, false), "0.6.0"));
        assert!(is_open(status("0.8.0", 1, false), "0.6.0"));
    }

    #[test]
    fn another_program_may_take_a_host_to_the_previous_release() {
        assert!(against_upgrade(&status("0.6.0", 3, false), true).is_some());
        assert_eq!(against_upgrade(&status("0.6.0", 3, false), false), None);
    }
}
