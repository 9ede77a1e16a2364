//! Health checks: each host checks its own containers, and reports changes to the cluster.
//!
//! When the result changes, the host writes it into the label `weft.health` of the endpoint, such
//! as `web=failing@1766230000:port 80: connection refused`. Every version of weft keeps labels, so
//! older nodes pass the result on. In the same label, `ipv4-only` removes the container's IPv6
//! address from DNS, and `*=draining@…` removes a container from all services. On a host's own
//! endpoint, it does so for all containers of the host.

mod check;
pub mod engine;
mod failure;
mod schedule;
mod tls;

use std::time::Instant;

use tokio::task::JoinSet;
use tracing::{info, warn};
use weft_core::node::Command;
use weft_model::view::View;

use super::Services;
use failure::Failure;
use schedule::{DueCheck, Schedule};

/// Checks this host's backends for as long as the daemon lives.
pub async fn watch(services: Services) {
    let mut passes = services.core.passes();
    let mut schedule = Schedule::default();
    let mut running: JoinSet<(DueCheck, Result<(), Failure>)> = JoinSet::new();
    loop {
        let recorded = async {
            let (due, answer) = running.join_next().await?.ok()?;
            schedule.record(Instant::now(), &due, answer);
            Some(())
        };
        let Some(view) = passes.next_or(recorded).await else {
            return;
        };

        schedule.update(Instant::now(), &view);
        report(&services, &schedule, &view).await;
        for due in schedule.due_checks(Instant::now()) {
            running.spawn(perform(services.clone(), due));
        }
        if let Some(next) = schedule.deadline() {
            passes.repeat_at(next);
        }
    }
}

async fn perform(services: Services, due: DueCheck) -> (DueCheck, Result<(), Failure>) {
    let answer = check::perform(&services, &due).await;
    (due, answer)
}

/// Reports changes. The view includes them before it is compared again, so nothing is reported
/// twice.
async fn report(services: &Services, schedule: &Schedule, view: &View) {
    for (id, found) in schedule.changes(view) {
        for (service, result) in &found {
            let state = result.condition.word();
            let why = result.why.as_deref();
            info!(endpoint = %id, %service, state, why, "health");
        }

        // If the endpoint is gone, the next view won't have it. If the disk is full, the next
        // result tries again.
        if let Err(error) = services
            .core
            .command(Command::SetHealth { id, found })
            .await
        {
            warn!(
                endpoint = %id, %error,
                "can't report the result of its health check to the cluster"
            );
        }
    }
}
