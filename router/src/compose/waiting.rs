//! Waits for the conditions of `depends_on` that Compose can't see, because the services are on
//! other hosts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use weft_client::Client;
use weft_compose::dependencies::{Awaited, Goal};
use weft_compose::rows::rows_of;
use weft_compose::verdict::{Verdict, verdict};
use weft_model::command;
use weft_model::compose::ProjectState;

use super::list::project_state;
use super::versions::Versions;
use crate::remote::{DEFERRED_STATUS, MAY_DEFER_VARIABLE, NEXT_STAGE_STATUS, ROLLOUT_VARIABLE};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval for repeating what the command waits for.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
const OLD_RUN_HINT: &str = ". The job last ran with an earlier version. Give the job's host the same files and \
     image as this host, and run on the job's host: weft compose up -d";

/// Describes where a service is and in which state, such as `db on h1 (starting)`.
pub(super) fn whereabouts(state: &ProjectState, service: &str) -> String {
    let places = rows_of(state, service).map(|row| format!("{} ({})", row.node, row.state));
    match places.collect::<Vec<_>>().join(" and ").as_str() {
        "" => format!("{service}, which has no containers on any host,"),
        places => format!("{service} on {places}"),
    }
}

fn goal_text(goal: Goal) -> &'static str {
    match goal {
        Goal::Running => "run",
        Goal::Healthy | Goal::Ready => "be healthy",
        Goal::Completed => "complete successfully",
    }
}

/// The command has ended early, so that `weft --on` can first run it on the other hosts.
#[derive(Debug, thiserror::Error)]
pub(super) enum Deferred {
    #[error("the other hosts go first, because this one needs {0}")]
    Needs(String),
    #[error("the other services follow once all hosts have come this far")]
    Stage,
}

impl Deferred {
    pub(super) fn status(&self) -> u8 {
        match self {
            Self::Needs(_) => DEFERRED_STATUS,
            Self::Stage => NEXT_STAGE_STATUS,
        }
    }
}

pub(super) fn may_defer() -> bool {
    std::env::var_os(MAY_DEFER_VARIABLE).is_some()
}

/// Whether waiting can't help a dependency that is not met.
fn needs_command(state: &ProjectState, service: &str, verdict: Verdict) -> bool {
    verdict == Verdict::Failed || !rows_of(state, service).any(|row| row.state.is_running())
}

pub(super) struct Waiter<'a> {
    pub(super) client: &'a Client,
    pub(super) project: &'a str,
    pub(super) timeout: Duration,
    /// The versions that jobs must have run with, if the command creates containers.
    pub(super) versions: Option<&'a Versions<'a>>,
}

impl Waiter<'_> {
    /// Waits before the services here start.
    pub(super) fn wait(&self, awaited: BTreeMap<&String, Awaited>) -> Result<()> {
        self.poll(awaited, Instant::now(), |_| {
            "start it on its own host, or go on without it by --no-deps".to_owned()
        })
    }

    /// Waits after the services here have started. The timeout counts from `start`.
    pub(super) fn wait_at_end(
        &self,
        awaited: BTreeMap<&String, Awaited>,
        start: Instant,
    ) -> Result<()> {
        self.poll(awaited, start, |service| {
            format!(
                "to see why, run there: {}",
                command!("weft compose logs").operand(service)
            )
        })
    }

    fn poll(
        &self,
        mut awaited: BTreeMap<&String, Awaited>,
        start: Instant,
        advice: fn(&str) -> String,
    ) -> Result<()> {
        let mut reported: BTreeMap<&String, (String, Instant)> = BTreeMap::new();
        while !awaited.is_empty() {
            for (service, dependency) in awaited.clone() {
                // A job gets its version when it starts, so its state is read afterwards.
                let old_run = self.versions.map(|all| all.host_of_old_run(service));
                let old_run = old_run.transpose()?.flatten();
                let state = project_state(self.client, self.project)?;
                let (text, verdict) = match &old_run {
                    Some(host) => (
                        format!("{service} on {host} to run with this host's version"),
                        Verdict::Pending,
                    ),
                    None => (
                        format!(
                            "{} to {}",
                            whereabouts(&state, service),
                            goal_text(dependency.goal)
                        ),
                        verdict(&state, service, dependency),
                    ),
                };
                let cause = match verdict {
                    Verdict::Met => {
                        awaited.remove(service);
                        continue;
                    }
                    verdict if may_defer() && needs_command(&state, service, verdict) => {
                        return Err(Deferred::Needs(text).into());
                    }
                    Verdict::Failed
                        if dependency.required && dependency.goal == Goal::Completed =>
                    {
                        bail!(
                            "the job {} has failed; to see why, run there: {}",
                            whereabouts(&state, service),
                            command!("weft compose logs").operand(service)
                        )
                    }
                    Verdict::Failed => format!("can't wait for {text}, because it has failed"),
                    // `--on` has run the jobs of its hosts before.
                    Verdict::Pending
                        if old_run.is_some() && std::env::var_os(ROLLOUT_VARIABLE).is_some() =>
                    {
                        format!("can't wait for {text}")
                    }
                    Verdict::Pending if start.elapsed() >= self.timeout => {
                        format!(
                            "waited {} for {text}",
                            humantime::format_duration(self.timeout)
                        )
                    }
                    Verdict::Pending => {
                        let last = reported.get(service);
                        if last.is_none_or(|(old, at)| {
                            *old != text || at.elapsed() >= PROGRESS_INTERVAL
                        }) {
                            let hint = old_run.as_ref().map_or("", |_| OLD_RUN_HINT);
                            eprintln!("weft: waiting for {text}{hint}");
                            reported.insert(service, (text, Instant::now()));
                        }
                        continue;
                    }
                };

                if dependency.required && old_run.is_some() {
                    bail!(
                        "{cause}{OLD_RUN_HINT}. If the hosts are meant to differ: \
                         weft compose --accept other-file ..."
                    );
                }
                if dependency.required {
                    bail!("{cause}; {}", advice(service));
                }
                eprintln!("weft: {cause}; going on, because it is not required");
                awaited.remove(service);
            }

            if !awaited.is_empty() {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }
}
