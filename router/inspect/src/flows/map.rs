//! The map of applications: who talks to whom in the whole cluster, for `weft ui` and
//! `weft flows --cluster`.
//!
//! ```text
//! each host:        sockets --ends--> pairs --meter--> report      (only while it is asked)
//! the asking host:  all reports and the view --boxes, arrows--> map
//! ```
//!
//! The first `Question::Map` starts a meter on a host, which reads the counters of all sockets
//! every two seconds, or less often if that takes over 2 % of the time. It compares each socket
//! with its own earlier counters, and learns the last counters of short connections from the
//! kernel's notifications. It stops 15 s after the last question.
//!
//! Both ends report a connection. `arrows.rs` counts the client's end, which knows the service or
//! published port that was used. It counts the server's end only if no client's row covers it, as
//! for outside clients and missing hosts.

mod access;
mod arrows;
mod boxes;
pub mod data;
mod destination;
mod ends;
mod meter;
mod report;
#[cfg(test)]
mod tests;
pub mod watch;

use std::collections::BTreeMap;

use tokio::task::spawn_blocking;
use weft_host::error::ApiError;
use weft_host::members::portion;
use weft_model::NodeId;
use weft_model::diagnostics::Question;

use super::Flows;
use data::Map;
use report::{Item, Report};

impl Flows {
    /// Asks all hosts for their traffic.
    pub async fn map(&self) -> Result<Map, ApiError> {
        let view = self.core.current_view()?;
        let members: Vec<NodeId> = view.members.iter().map(|member| member.id).collect();
        let next = |_, last: Option<&Item>| Question::Map {
            after: last.map(Item::number),
        };
        let (answers, own) =
            tokio::join!(self.core.ask_members(&view, &members, next), self.report());

        let others = answers.by.into_iter();
        let mut reports: BTreeMap<NodeId, Report> = others
            .map(|(host, items)| (host, Report::of_items(items)))
            .collect();
        reports.insert(view.me, Report::clone(&*own?));

        // The policy is evaluated for up to a thousand rows of each host.
        let silent = answers.silent;
        let building = spawn_blocking(move || arrows::build(&view, &reports, silent));
        Ok(building.await.map_err(anyhow::Error::from)?)
    }

    /// Answers [`Question::Map`].
    pub async fn map_for_member(&self, after: Option<u64>) -> Result<Vec<u8>, ApiError> {
        Ok(portion(self.report().await?.items_after(after)))
    }
}
