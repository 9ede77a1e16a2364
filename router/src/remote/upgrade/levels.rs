//! Decides whether the cluster's protocol level permits an upgrade or the way back.

use weft_model::objects::UPGRADE_STOPPED;
use weft_model::{command, succession};

use crate::remote::host::Status;

/// Returns why the program of a host with this daemon must not be replaced.
pub(super) fn obstacle(status: &Status, goes_back: bool) -> Option<String> {
    if goes_back {
        let why = "the cluster has data that the previous version can't read";
        return status.converted.then(|| why.to_owned());
    }

    match status.too_old.first() {
        Some(first) => Some(format!(
            "weft is too old on {}. To upgrade it, {UPGRADE_STOPPED}. If it will never return: {}",
            status.too_old.join(", "),
            command!("weft node rm {}", first)
        )),
        None => succession::obstacle(&status.version, &status.held_back_by),
    }
}
