//! Compose creates a replacement under a temporary name, removes the old container, and renames the
//! new one. After an interruption between the first two steps, its next run fails on that name.

use anyhow::Result;
use weft_host::engine::summary::SHORT_ID;
use weft_model::compose::Replica;
use weft_model::objects::ServiceState;

use crate::compose::docker;

/// Removes the replacements that have never run, and whose old containers still exist.
pub(super) fn remove(replicas: &mut Vec<Replica>, services: &[&String]) -> Result<()> {
    let temporary = |old: &Replica| format!("{:.SHORT_ID$}_{}", old.id, old.name);
    let names: Vec<String> = replicas.iter().map(temporary).collect();
    let is_left = |one: &mut Replica| {
        one.state == ServiceState::Created
            && services.contains(&&one.service)
            && names.contains(&one.name)
    };

    for one in replicas.extract_if(.., is_left) {
        eprintln!(
            "weft: removing {}, which an interrupted update has left",
            one.name
        );
        docker::remove_stopped(&one.id)?;
    }
    Ok(())
}
