//! Gives the containers of `weft deploy` a restart policy. It is not in the file, because only
//! the watch shows whether a service is meant to keep running.

use anyhow::Result;
use weft_compose::watch::Container;

use super::docker;

/// Makes those of these watched containers that still run return after a crash or a reboot.
pub(super) fn add(ids: &[String]) -> Result<()> {
    let containers = docker::inspect(ids)?;
    let lacks = |one: &&Container| one.started().is_some() && !one.has_restart_policy();
    let ids: Vec<&str> = containers
        .iter()
        .filter(lacks)
        .map(|one| one.id.as_str())
        .collect();
    match ids.is_empty() {
        true => Ok(()),
        false => docker::set_restart_policy(&ids, "unless-stopped"),
    }
}
