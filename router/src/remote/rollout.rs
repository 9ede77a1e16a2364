//! The order in which a command runs on several hosts, and the variables and exit statuses by which
//! `weft compose` takes part in that.

use std::collections::VecDeque;

use anyhow::Result;

/// The services that `up` without names is to take for the enabled ones, with commas between them.
/// Unlike names, they add no host to a service.
pub(crate) const SELECTION_VARIABLE: &str = "WEFT_SELECTION";
/// Makes `up` print its plan instead of running. The value has the plans of earlier hosts.
pub(crate) const PREVIEW_VARIABLE: &str = "WEFT_PREVIEW";
/// Set for a command that may end with [`DEFERRED_STATUS`] instead of waiting for another host.
pub(crate) const MAY_DEFER_VARIABLE: &str = "WEFT_MAY_DEFER";
/// The number of hosts on which the command has not run yet, so that this one leaves them their share.
pub(crate) const LATER_HOSTS_VARIABLE: &str = "WEFT_LATER_HOSTS";
/// Set for a command that must not end before the containers that it has started serve.
pub(crate) const AWAITS_REPLICAS_VARIABLE: &str = "WEFT_AWAITS_REPLICAS";
/// `EX_TEMPFAIL` of sysexits.h: the command is to run again after the other hosts.
pub(crate) const DEFERRED_STATUS: u8 = 75;
/// Number of the stage whose part a command is to do, from 0. A command that ignores it does all.
pub(crate) const STAGE_VARIABLE: &str = "WEFT_STAGE";
/// The command is to run again with the next stage, once all hosts have finished this one.
pub(crate) const NEXT_STAGE_STATUS: u8 = 76;
/// A random number that all runs of one command on several hosts share.
pub(crate) const ROLLOUT_VARIABLE: &str = "WEFT_ROLLOUT";
/// The command has failed, and the hosts that it has changed are to undo that.
pub(crate) const ROLLBACK_STATUS: u8 = 77;
/// Set for a command that is only to undo the changes of its earlier runs.
pub(crate) const ROLLBACK_VARIABLE: &str = "WEFT_ROLLBACK";
/// How often a host may defer before it has to wait. A round starts one level of dependencies.
const MAX_DEFERRALS: usize = 8;

pub(crate) fn selected_services() -> Option<Vec<String>> {
    let names = std::env::var(SELECTION_VARIABLE).ok()?;
    Some(names.split(',').map(str::to_owned).collect())
}

pub(crate) struct Rollout<'a> {
    pub(crate) hosts: &'a [String],
    /// The command understands [`MAY_DEFER_VARIABLE`] and [`STAGE_VARIABLE`].
    pub(crate) can_defer: bool,
    /// The command understands [`AWAITS_REPLICAS_VARIABLE`].
    pub(crate) restarts_replicas: bool,
}

/// One run of the command on one host.
pub(crate) struct Visit {
    /// Index in [`Rollout::hosts`].
    pub(crate) host: usize,
    /// Environment variables, each with its value.
    pub(crate) switches: Vec<String>,
    pub(crate) is_rollback: bool,
}

#[derive(Default)]
pub(crate) struct Outcome {
    /// The hosts on which the command has ended, each with its exit status. Only the last can have failed.
    pub(crate) ended: Vec<(usize, u8)>,
    /// Why the command could not be started on the last one.
    pub(crate) error: Option<String>,
    /// Describes the failure and the hosts that are left.
    pub(crate) failure: Option<String>,
}

impl Rollout<'_> {
    /// `visit` returns the command's exit status.
    pub(crate) fn run(&self, mut visit: impl FnMut(Visit) -> Result<u8>) -> Outcome {
        let rollout = format!("{ROLLOUT_VARIABLE}={}", rand::random::<u64>());
        let mut outcome = Outcome::default();
        let mut queue: VecDeque<_> = (0..self.hosts.len()).map(|host| (host, 0)).collect();
        let mut next_stage = VecDeque::new();
        let mut visited = Vec::new();
        let mut stage = 0;
        loop {
            if queue.is_empty() {
                queue = std::mem::take(&mut next_stage);
                stage += 1;
            }
            let Some((host, deferrals)) = queue.pop_front() else {
                return outcome;
            };

            let may_defer = self.can_defer && !queue.is_empty() && deferrals < MAX_DEFERRALS;
            visited.retain(|other| *other != host);
            visited.push(host);
            let later = self.hosts.len() - visited.len();
            let mut switches = vec![rollout.clone(), format!("{LATER_HOSTS_VARIABLE}={later}")];
            switches.extend(self.awaiting());
            switches.extend(may_defer.then(|| format!("{MAY_DEFER_VARIABLE}=1")));
            switches.extend(self.can_defer.then(|| format!("{STAGE_VARIABLE}={stage}")));

            let result = visit(Visit {
                host,
                switches,
                is_rollback: false,
            });
            let status = match result.as_ref().copied().unwrap_or(1) {
                DEFERRED_STATUS if may_defer => {
                    queue.push_back((host, deferrals + 1));
                    continue;
                }
                NEXT_STAGE_STATUS if self.can_defer => {
                    next_stage.push_back((host, 0));
                    continue;
                }
                ROLLBACK_STATUS if self.can_defer => {
                    self.roll_back(&visited[..visited.len() - 1], &rollout, &mut visit);
                    1
                }
                status => status,
            };
            outcome.ended.push((host, status));
            if status == 0 {
                continue;
            }

            outcome.error = result.err().map(|error| format!("{error:#}"));
            let why = outcome
                .error
                .clone()
                .unwrap_or_else(|| format!("exit status {status}"));
            let has_begun = stage > 0
                || !next_stage.is_empty()
                || queue.iter().any(|(_, deferrals)| *deferrals > 0);
            let verb = if has_begun { "finish" } else { "run" };
            let rest = next_stage.iter().chain(&queue);
            let rest: Vec<&str> = rest.map(|(host, _)| self.hosts[*host].as_str()).collect();
            let name = &self.hosts[host];
            outcome.failure = Some(match rest.join(",").as_str() {
                "" => format!("{name}: {why}"),
                rest => format!("{name}: {why}; the command did not {verb} on {rest}"),
            });
            return outcome;
        }
    }

    /// Returns the switch that makes the command wait until its containers serve.
    pub(super) fn awaiting(&self) -> Option<String> {
        self.restarts_replicas
            .then(|| format!("{AWAITS_REPLICAS_VARIABLE}=1"))
    }

    /// Undoes the command on these hosts, in the opposite order.
    fn roll_back(
        &self,
        hosts: &[usize],
        rollout: &str,
        mut visit: impl FnMut(Visit) -> Result<u8>,
    ) {
        for &host in hosts.iter().rev() {
            let switches = vec![rollout.to_owned(), format!("{ROLLBACK_VARIABLE}=1")];
            let why = match visit(Visit {
                host,
                switches,
                is_rollback: true,
            }) {
                Ok(0) => continue,
                Ok(status) => format!("exit status {status}"),
                Err(error) => format!("{error:#}"),
            };
            eprintln!(
                "weft: warning: {} may still run the new version: {why}",
                self.hosts[host]
            );
        }
    }
}
