//! Removes the containers that an interrupted update has left.

use anyhow::Result;
use weft_compose::replicas::take_leftovers;
use weft_model::compose::Replica;

use crate::compose::docker;

pub(super) fn remove(replicas: &mut Vec<Replica>, services: &[&String]) -> Result<()> {
    for one in take_leftovers(replicas, services) {
        eprintln!(
            "weft: removing {}, which an interrupted update has left",
            one.name
        );
        docker::remove_stopped(&[&one.id])?;
    }
    Ok(())
}
