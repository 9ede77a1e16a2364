//! `weft export` and `weft apply`: the cluster's networks, services, names and rules as one file.

mod batch;
mod export;
mod file;
mod plan;
mod publications;
mod step;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use serde::Serialize;
use weft_client::{Client, routes};
use weft_host::services::objects::{Objects, Refusal};
use weft_model::objects::{PolicyChange, PolicyView};

use self::file::ClusterFile;
use self::plan::Plan;
use self::step::Step;
use super::environment::read_input;
use super::policy::file::PolicyFile;
use super::{JsonFlag, policy};
use crate::show;

/// Time for the changes of a run on another host to arrive.
const REPLAN_DELAY: Duration = Duration::from_millis(300);

#[derive(Debug, Args)]
#[command(after_help = "\
Checks the whole file, makes the changes and prints them. If the cluster refuses a change, those
already made remain. Objects that the file lacks are listed. --prune deletes them, except those
of an absent section, of containers and of Compose projects.

Examples:
  weft export >cluster.toml
  weft apply cluster.toml --dry-run
  weft --on h1 apply cluster.toml --prune")]
pub(crate) struct ApplyArgs {
    /// The file, or - for standard input
    pub(super) file: PathBuf,
    /// Has no effect: users of kubectl write it before the file
    #[arg(short = 'f', hide = true)]
    _file_follows: bool,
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

/// A run that has ended before its last step.
#[derive(Debug, thiserror::Error)]
#[error("{}: {}", failed[0].step, failed[0].cause)]
struct Stopped {
    applied: Vec<String>,
    /// Never empty.
    failed: Vec<Failure>,
    /// The steps that were not tried.
    remaining: Vec<String>,
}

#[derive(Debug)]
struct Failure {
    step: String,
    cause: String,
}

pub(super) fn export(client: &Client) -> Result<()> {
    let objects = client.get(&routes::OBJECTS)?;
    let policy = PolicyFile::of(client.get(&routes::POLICY)?);
    show::line(export::text(&objects, &policy).trim_end());
    if let Some(note) = export::omissions(&objects) {
        eprintln!("weft: note: {note}");
    }
    Ok(())
}

pub(super) fn apply(args: &ApplyArgs, client: &Client) -> Result<()> {
    let text = read_input(&args.file)?;
    let plan = checked_plan(&text, args, client)
        .with_context(|| format!("nothing was changed: {}", args.file.display()))?;
    for note in &plan.notes {
        eprintln!("weft: note: {note}");
    }

    let replan = || {
        std::thread::sleep(REPLAN_DELAY);
        let file = ClusterFile::parse(&text)?;
        let policy = PolicyFile::of(client.get(&routes::POLICY)?);
        Ok(Plan::new(&file, &client.get(&routes::OBJECTS)?, &policy, args.prune)?.steps)
    };
    let changes = match args.dry_run {
        true => plan.steps.iter().flat_map(Step::describe).collect(),
        false => execute(plan.steps, |steps| batch::send(steps, client), replan)
            .inspect_err(|stopped| eprint!("{}", progress_text(stopped)))?,
    };

    let report = Report {
        changes,
        surplus: plan.surplus,
        dry_run: args.dry_run,
    };
    show::data(args.json.json, &report, report_text);
    if !args.dry_run && !report.changes.is_empty() {
        super::service::note_shared_names(client, |_| true);
    }
    Ok(())
}

fn checked_plan(text: &str, args: &ApplyArgs, client: &Client) -> Result<Plan> {
    let file = ClusterFile::parse(text)?;

    // A refusal can mean that another run was faster. Then the next plan is shorter.
    let mut refused_length = usize::MAX;
    loop {
        let objects: Objects = client.get(&routes::OBJECTS)?;
        let policy: PolicyView = client.get(&routes::POLICY)?;
        let plan = Plan::new(&file, &objects, &PolicyFile::of(policy.clone()), args.prune)?;

        let changes: Vec<_> = plan.steps.iter().map(Step::change).collect();
        let Some(Refusal { index, error }) = client.post(&routes::CHECK_CHANGES, &changes)? else {
            check_rules(&plan, &objects, &policy, args, client)?;
            return Ok(plan);
        };
        if changes.len() >= refused_length {
            let step = plan.steps.get(index).context("unexpected answer")?;
            bail!("{}: {error}", step.origin(&file));
        }
        refused_length = changes.len();
        std::thread::sleep(REPLAN_DELAY);
    }
}

/// Checks and warns as `weft policy apply` does.
fn check_rules(
    plan: &Plan,
    objects: &Objects,
    policy: &PolicyView,
    args: &ApplyArgs,
    client: &Client,
) -> Result<()> {
    for step in &plan.steps {
        let Step::Policy(changes) = step else {
            continue;
        };
        // The daemon would refuse the mode of a network that does not exist yet.
        let mut changes = changes.clone();
        changes.retain(|change| {
            !matches!(change, PolicyChange::Mode(set) if objects.network(&set.network).is_none())
        });

        let rules = policy::submit(&changes, true, client).context("[policy]")?;
        policy::note_weakening(policy, &changes);
        if args.dry_run {
            policy::warn_of(rules);
        }
    }
    Ok(())
}

/// Returns the changes that this run has made.
///
/// A step can fail because another run was faster, so a failure leads to a new plan. A step that
/// has failed twice and is still needed ends the run. Nothing is undone, because another run may rely on it.
fn execute(
    mut steps: Vec<Step>,
    send: impl Fn(&[Step]) -> Result<Vec<Refusal>>,
    replan: impl Fn() -> Result<Vec<Step>>,
) -> Result<Vec<String>, Stopped> {
    let mut applied = Vec::new();
    let mut failed_before = BTreeSet::new();

    while !steps.is_empty() {
        let sent: Vec<Step> = steps.drain(..batch::length(&steps)).collect();
        let answer = send(&sent);

        let mut failed = Vec::new();
        for (index, step) in sent.iter().enumerate() {
            match cause_of_failure(&answer, index) {
                None => applied.extend(step.describe()),
                Some(cause) => failed.push(Failure {
                    step: step.summary(),
                    cause,
                }),
            }
        }
        if failed.is_empty() {
            continue;
        }

        let next = replan().ok();
        let needed: BTreeSet<String> = next.iter().flatten().map(Step::summary).collect();
        let mut repeated = failed
            .iter()
            .filter(|one| failed_before.contains(&one.step));
        let is_stuck = repeated.any(|one| needed.contains(&one.step));
        let Some(next) = next.filter(|_| !is_stuck) else {
            let remaining = steps.iter().flat_map(Step::describe).collect();
            return Err(Stopped {
                applied,
                failed,
                remaining,
            });
        };

        // A request can also fail after the daemon has stored its change.
        for Failure { step, cause } in failed {
            if !needed.contains(&step) {
                eprintln!("weft: note: {step} is no longer needed; the answer was: {cause}");
            }
            failed_before.insert(step);
        }
        steps = next;
    }
    Ok(applied)
}

fn cause_of_failure(answer: &Result<Vec<Refusal>>, index: usize) -> Option<String> {
    match answer {
        Ok(refusals) => Some(
            refusals
                .iter()
                .find(|one| one.index == index)?
                .error
                .clone(),
        ),
        Err(error) => Some(format!("{error:#}")),
    }
}

fn progress_text(stopped: &Stopped) -> String {
    let mut text = String::new();
    for change in &stopped.applied {
        text += &format!("applied: {change}\n");
    }
    for failure in &stopped.failed {
        text += &format!("failed: {}\n", failure.step);
    }
    for change in &stopped.remaining {
        text += &format!("not applied: {change}\n");
    }
    text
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
