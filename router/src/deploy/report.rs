//! The result of a deployment, as a table or as JSON.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::Result;
use serde::Serialize;
use weft_deploy::history::History;
use weft_deploy::host::Change;
use weft_model::command;
use weft_model::shell::ShellCommand;

use super::draft::Draft;
use super::fleet::Fleet;
use super::plan::Plan;
use crate::show;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Outcome {
    /// Of a dry run.
    Planned,
    Unchanged,
    Deployed,
    Restored,
    Failed,
}

#[derive(Serialize)]
pub(super) struct Report {
    project: String,
    version: u64,
    #[serde(rename = "result")]
    pub(super) outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    hosts: Vec<HostRow>,
}

#[derive(Serialize)]
struct HostRow {
    host: String,
    node: String,
    directory: String,
    sent_bytes: u64,
    services: Vec<ServiceRow>,
}

#[derive(Serialize)]
struct ServiceRow {
    name: String,
    containers: usize,
    change: Change,
    /// Its name on the hosts.
    image: Option<String>,
}

/// Returns the command that undoes this one.
fn going_back(project: &str, plan: &Plan, fleet: &Fleet<'_>) -> ShellCommand {
    let hosts: Vec<&str> = fleet.links.iter().map(|link| link.name.as_str()).collect();
    let command = command!("weft deploy --back -p {} --on {}", project, hosts.join(","));
    let absent = plan.absent.iter();
    absent.fold(command, |command, node| {
        command.option("--without", node.as_str())
    })
}

impl Report {
    pub(super) fn new(project: &str, draft: &Draft<'_>, plan: &Plan, fleet: &Fleet<'_>) -> Self {
        let definitions = draft.version.definitions();
        let hosts = plan.hosts.iter().zip(&fleet.links).map(|(host, link)| {
            let services = host.preview.here.iter().map(|(name, part)| ServiceRow {
                name: name.clone(),
                containers: part.count,
                change: link.inventory.change(
                    name,
                    definitions.get(name).map_or("", String::as_str),
                    part.count,
                ),
                image: draft.version.pins.get(name).map(|pin| pin.name.clone()),
            });
            HostRow {
                host: link.name.clone(),
                node: link.identity.node.clone(),
                directory: host.directory.display().to_string(),
                sent_bytes: 0,
                services: services.collect(),
            }
        });
        Self {
            project: project.to_owned(),
            version: draft.version.number,
            outcome: Outcome::Planned,
            error: None,
            hosts: hosts.collect(),
        }
    }

    /// Whether all hosts have completed this version, and still run it as it was left.
    pub(super) fn is_current(&self, history: &History, plan: &Plan, fleet: &Fleet<'_>) -> bool {
        let is_complete = history.attempt.is_none()
            && history
                .versions
                .last()
                .is_some_and(|last| last.number == self.version);
        let has_nothing_to_do = plan.hosts.iter().zip(&fleet.links).all(|(host, link)| {
            let record = &link.inventory.record;
            record.history == *history
                && record.directory.as_ref() == Some(&host.directory)
                && host.preview.placements.is_empty()
                && host
                    .files
                    .iter()
                    .all(|(path, hash)| record.superseded.get(path) == Some(hash))
        });
        let mut services = self.hosts.iter().flat_map(|host| &host.services);
        is_complete
            && has_nothing_to_do
            && !plan.removes_orphans()
            && services.all(|one| one.change == Change::None)
    }

    /// Adds what a rollout does besides the changed services.
    pub(super) fn add_runs_and_removals(
        &mut self,
        draft: &Draft<'_>,
        plan: &Plan,
        fleet: &Fleet<'_>,
    ) {
        for (row, link) in self.hosts.iter_mut().zip(&fleet.links) {
            for service in &mut row.services {
                if service.change == Change::None && link.inventory.has_finished(&service.name) {
                    service.change = Change::Run;
                }
            }

            let all = link.inventory.containers.iter().map(|one| &one.service);
            let removed =
                all.filter(|name| plan.removes_orphans() && !draft.version.has_service(name));
            for name in removed.collect::<BTreeSet<_>>() {
                row.services.push(ServiceRow {
                    name: name.clone(),
                    containers: 0,
                    change: Change::Remove,
                    image: None,
                });
            }
        }
    }

    /// Adds the result of the rollout. `history` is the one before it.
    pub(super) fn end(
        &mut self,
        is_back: bool,
        history: &History,
        plan: &Plan,
        fleet: &Fleet<'_>,
        result: Result<()>,
    ) {
        for (row, link) in self.hosts.iter_mut().zip(&fleet.links) {
            row.sent_bytes = link.sent;
        }
        self.outcome = match result {
            Ok(()) if is_back => Outcome::Restored,
            Ok(()) => Outcome::Deployed,
            Err(error) => {
                let mut text = format!("{error:#}. Repair the cause, and repeat the command");
                if let Some(last) = history
                    .versions
                    .last()
                    .filter(|last| !is_back && last.number != self.version)
                {
                    text += &format!(
                        "; or return to version {}: {}",
                        last.number,
                        going_back(&self.project, plan, fleet)
                    );
                }
                self.error = Some(text);
                Outcome::Failed
            }
        };
    }

    pub(super) fn print(&self, json: bool) -> ExitCode {
        if json || self.error.is_none() {
            show::data(json, self, Self::text);
        }
        match &self.error {
            Some(error) => {
                eprintln!("weft: {error}");
                ExitCode::FAILURE
            }
            None => ExitCode::SUCCESS,
        }
    }

    fn text(&self) -> String {
        let rows = self.hosts.iter().flat_map(|host| {
            host.services.iter().map(|service| {
                let change = match service.change {
                    Change::None => "none",
                    Change::Create => "create",
                    Change::Update => "update",
                    Change::Start => "start",
                    Change::Run => "run",
                    Change::Remove => "remove",
                };
                vec![
                    host.host.clone(),
                    service.name.clone(),
                    service.containers.to_string(),
                    change.to_owned(),
                ]
            })
        });
        let table =
            show::table(&["HOST", "SERVICE", "CONTAINERS", "CHANGE"], rows).unwrap_or_default();

        let Self {
            project, version, ..
        } = self;
        let sent = show::bytes(self.hosts.iter().map(|host| host.sent_bytes).sum());
        let summary = match self.outcome {
            Outcome::Planned => {
                format!("{project} would get version {version}; no host was changed")
            }
            Outcome::Unchanged => format!("{project} already runs version {version}"),
            Outcome::Deployed => format!("{project} runs version {version}; {sent} were sent"),
            Outcome::Restored => format!(
                "{project} runs version {version} again; no job has run, and all data stays as \
                 it is"
            ),
            Outcome::Failed => String::new(),
        };
        format!("{}\n\n{summary}", table.trim_end())
    }
}
