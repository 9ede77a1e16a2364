//! Tells the cluster which of this host's containers are about to stop (`containers/stops.rs`).

use std::time::{Duration, Instant};

use tracing::debug;
use weft_core::node::Command;
use weft_model::EndpointId;

use super::Services;
use crate::containers::stops::Until;
use crate::system::process::is_running;

/// Interval for checking whether a mark has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The records change within milliseconds, unless the disk is full or a record has no room.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the records in line with the marks for as long as the daemon lives.
pub async fn watch(services: Services) {
    let Services {
        core, containers, ..
    } = services;
    core.may_write().await;
    let mut passes = core.passes().also_on(containers.stops.changes());
    while let Some(view) = passes.next().await {
        let now = Instant::now();
        containers.stops.end(|id, _, until| {
            let is_removed = view.own_endpoints().all(|e| e.id != id);
            is_removed
                || match until {
                    Until::Time(end) => end <= now,
                    Until::EndOfProcess(pid) => !is_running(pid),
                }
        });
        let marked = containers.stops.marked();

        // All requests are sent before the first answer, so that they share a write to the disk.
        let mut answers = Vec::new();
        for endpoint in view.own_endpoints() {
            let id = endpoint.id;
            let is_stopping = marked.contains(&endpoint.id);
            if is_stopping != endpoint.health().stopping.is_some() {
                answers.push((id, core.ask(Command::SetStopping { id, is_stopping })));
            }
        }
        for (id, answer) in answers {
            if let Err(error) = answer.await {
                debug!(endpoint = %id, %error, "can't report whether it is stopping; trying again");
                passes.retry();
            }
        }

        if !marked.is_empty() {
            passes.repeat_in(POLL_INTERVAL);
        }
    }
}

impl Services {
    /// Waits until the records of these endpoints agree with their marks. Returns false if they
    /// don't in time.
    pub(super) async fn stops_recorded(&self, ids: &[EndpointId]) -> bool {
        let mut views = self.core.watch();
        let agree = views.wait_for(|view| {
            let marked = self.containers.stops.marked();
            let own = view.iter().flat_map(|view| view.own_endpoints());
            let mut selected = own.filter(|e| ids.contains(&e.id));
            selected.all(|e| marked.contains(&e.id) == e.health().stopping.is_some())
        });
        let agreed = tokio::time::timeout(RECORD_TIMEOUT, agree).await;
        agreed.is_ok()
    }
}
