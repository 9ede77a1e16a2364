//! `weft export` and `weft apply`: the cluster's networks, services, names and rules as one file.

mod export;
mod file;
mod plan;
mod step;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use anyhow::{Context, Result, anyhow};
use clap::Args;
use serde::Serialize;
use weft_host::services::objects::Objects;
use weft_model::objects::{PolicyChange, PolicyView};

use self::file::ClusterFile;
use self::plan::Plan;
use self::step::Step;
use super::environment::read_input;
use super::policy::file::PolicyFile;
use super::{JsonFlag, policy};
use crate::client::Client;
use crate::show;

#[derive(Debug, Args)]
#[command(after_help = "\
Checks the whole file, makes the changes and prints them. If the cluster refuses a change, the
earlier ones are undone. Objects that the file lacks are listed. --prune deletes them, except those
of an absent section, of containers and of Compose projects.

Examples:
  weft export >cluster.toml
  weft apply cluster.toml --dry-run
  weft --on h1 apply cluster.toml --prune")]
pub(crate) struct ApplyArgs {
    /// The file, or - for standard input
    pub(super) file: PathBuf,
    /// Only check the file and print the changes
    #[arg(long)]
    dry_run: bool,
    /// Delete the objects that the file's sections lack
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    json: JsonFlag,
}

#[derive(Serialize)]
struct Report {
    changes: Vec<String>,
    /// Objects that `--prune` would delete.
    surplus: Vec<String>,
    dry_run: bool,
}

pub(super) fn export(client: &Client) -> Result<()> {
    let objects = client.get_recent("/v1/objects")?;
    let policy = PolicyFile::of(client.get("/v1/policy")?);
    show::line(export::text(&objects, &policy).trim_end());
    Ok(())
}

pub(super) fn apply(args: &ApplyArgs, client: &Client) -> Result<()> {
    let text = read_input(&args.file)?;
    let plan = checked_plan(&text, args, client)
        .with_context(|| format!("nothing was changed: {}", args.file.display()))?;
    for note in &plan.notes {
        eprintln!("weft: note: {note}");
    }
    if !args.dry_run {
        let is_done = |step: &Step| {
            let policy = PolicyFile::of(client.get("/v1/policy")?);
            Ok(step.is_done(&client.get("/v1/objects")?, &policy))
        };
        execute(&plan.steps, |step| step.execute(client), is_done)?;
    }

    let report = Report {
        changes: plan.steps.iter().flat_map(Step::describe).collect(),
        surplus: plan.surplus,
        dry_run: args.dry_run,
    };
    show::data(args.json.json, &report, report_text);
    Ok(())
}

fn checked_plan(text: &str, args: &ApplyArgs, client: &Client) -> Result<Plan> {
    let file = ClusterFile::parse(text)?;
    let objects: Objects = client.get_recent("/v1/objects")?;
    let policy: PolicyView = client.get("/v1/policy")?;
    let plan = Plan::new(&file, &objects, &PolicyFile::of(policy.clone()), args.prune)?;

    for (line, spec) in file.services.iter().flatten() {
        if objects.service(&spec.name) != Some(spec) {
            let checked = client.post::<serde_json::Value>("/v1/objects/check", spec);
            checked.with_context(|| format!("line {line}"))?;
        }
    }

    for step in &plan.steps {
        let Step::Policy { changes, .. } = step else {
            continue;
        };
        // The daemon would refuse the mode of a network that does not exist yet.
        let mut changes = changes.clone();
        changes.retain(|change| {
            !matches!(change, PolicyChange::Mode(set) if objects.network(&set.network).is_none())
        });

        let rules = policy::submit(&changes, true, client).context("[policy]")?;
        policy::note_weakening(&policy, &changes);
        if args.dry_run {
            policy::warn_of(rules);
        }
    }
    Ok(plan)
}

/// Only a write shows some obstacles, such as a program on a port of another host.
///
/// A request can fail after the daemon has stored its change, so `is_done` reads the result.
fn execute(
    steps: &[Step],
    send: impl Fn(&Step) -> Result<()>,
    is_done: impl Fn(&Step) -> Result<bool>,
) -> Result<()> {
    for (index, step) in steps.iter().enumerate() {
        let Err(error) = send(step) else {
            continue;
        };

        let may_be_done = is_done(step).unwrap_or(true);
        let mut remaining = Vec::new();
        for done in steps[..index]
            .iter()
            .chain(may_be_done.then_some(step))
            .rev()
        {
            let undo = done.reversed();
            let Err(error) = send(&undo) else {
                continue;
            };
            if !is_done(&undo).unwrap_or(false) {
                remaining.push(format!("{} ({error:#})", done.describe().join(", ")));
            }
        }

        let outcome = match remaining.is_empty() {
            true => "all earlier changes were undone".to_owned(),
            false => format!(
                "these changes could not be undone: {}",
                remaining.join("; ")
            ),
        };
        return Err(anyhow!(
            "{}: {error:#}; {outcome}",
            step.describe().join(", ")
        ));
    }
    Ok(())
}

fn report_text(report: &Report) -> String {
    let mut lines = report.changes.clone();
    if lines.is_empty() {
        lines.push("nothing to change".to_owned());
    } else if report.dry_run {
        lines.push("nothing was changed, because of --dry-run".to_owned());
    }

    if !report.surplus.is_empty() {
        lines.push("not in the file; --prune deletes them:".to_owned());
        lines.extend(report.surplus.iter().map(|object| format!("  {object}")));
    }
    lines.join("\n")
}
