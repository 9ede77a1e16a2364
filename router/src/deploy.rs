//! `weft deploy`: brings a Compose project from this machine to its hosts. weft-deploy makes the
//! decisions, and each host's `weft compose` plans and runs its part.
//!
//! ```text
//! read the project --> lock the hosts --> plan --> build and pull --> send --> roll out --> clean up
//! ```
//!
//! | file | content |
//! |---|---|
//! | `reader.rs`, `project.rs`, `tree.rs` | the project and its files on this machine |
//! | `channel.rs`, `request.rs`, `link.rs`, `fleet.rs` | the connections to the hosts |
//! | `receiver.rs` | the other end of a connection |
//! | `draft.rs`, `plan.rs`, `images.rs` | the version to deploy, its hosts, and its images |
//! | `engine.rs`, `archive.rs`, `send.rs` | moves images and files |
//! | `progress.rs`, `report.rs` | the output |
//! | `laptop.rs` | `weft compose` for a deployed project |

mod archive;
mod channel;
mod draft;
mod engine;
mod fleet;
mod images;
mod laptop;
mod link;
mod plan;
mod progress;
mod project;
mod reader;
mod receiver;
mod report;
mod request;
mod send;
mod tree;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, anyhow};
use clap::{Args, ValueEnum};
use weft_deploy::history::History;
use weft_deploy::settings::Settings;

pub(crate) use laptop::{compose, merged, project_flag};
pub(crate) use receiver::receive;
pub(crate) use request::RECEIVER;

use crate::compose::OwnFlags;
use crate::remote::{Rollout, Ssh};
use crate::show::JsonFlag;
use draft::Draft;
use fleet::Fleet;
use plan::Plan;
use progress::Progress;
use project::Project;
use report::{Outcome, Report};
use request::Request;

#[derive(Debug, Args)]
#[command(after_help = "\
Runs on the machine that has the project's files, with Docker and Compose, but without root or a
daemon of weft. It takes the hosts from --on, or from the Compose file:

  x-weft: { hosts: [root@h1, root@h2, root@h3] }

It builds each image once, and sends each host the layers and files that it lacks. Then it runs the
jobs, and updates one host after the other, as `weft compose up -d` does. It never changes data.
After a failure or Ctrl-C, the same command completes the work.

Examples:
  weft deploy                   build, send, migrate and roll out
  weft deploy --dry-run         what would change
  weft deploy web               only web and its dependencies
  weft deploy --pull always db  a newer image under the same tag
  weft deploy --back            the previous version
  weft compose logs -f web      afterwards, in the project's directory")]
pub(crate) struct DeployArgs {
    /// Compose file (may be repeated)
    #[arg(long, short, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Name of the project
    #[arg(long, short, value_name = "NAME")]
    project_name: Option<String>,
    /// Directory from which relative paths start [default: that of the first file]
    #[arg(long, value_name = "DIR")]
    project_directory: Option<PathBuf>,
    /// File with variables for the Compose file, instead of .env (may be repeated)
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Also deploy the services of this profile (may be repeated)
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// Build and plan, but change no host
    #[arg(long)]
    dry_run: bool,
    /// Restore the images and files of the previous version. Data stays as it is
    #[arg(long, conflicts_with_all = ["pull", "place"])]
    back: bool,
    /// Whether to look for newer images under the same tags
    #[arg(long, value_name = "POLICY", num_args = 0..=1, default_missing_value = "always")]
    pull: Option<Pull>,
    /// Leave out these hosts, which then count as outdated
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    without: Vec<String>,
    /// Add or move the named services to these hosts, as `weft compose up NAME` does
    #[arg(long, requires = "services")]
    place: bool,
    /// Remove the containers of services that the file no longer has
    #[arg(long)]
    remove_orphans: bool,
    #[command(flatten)]
    own: OwnFlags,
    #[command(flatten)]
    json: JsonFlag,
    /// Deploy only these services and their dependencies
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Pull {
    /// Pull the images of the named services, or of all
    Always,
    /// Keep the images that are deployed, unless the file says otherwise
    Missing,
}

pub(crate) fn run(args: &DeployArgs, on: &[String]) -> Result<ExitCode> {
    let (name, project) = match &args.project_name {
        // Going back must also work without the files, or with broken ones.
        Some(name) if args.back && !on.is_empty() => (name.clone(), None),
        _ => {
            let project = Project::read(
                &args.location(),
                &args.profile,
                if args.back { &[] } else { &args.services },
            )?;
            (project.model.name.clone(), Some(project))
        }
    };
    let settings = project
        .as_ref()
        .map_or_else(Settings::default, |one| one.settings.clone());
    let targets = settings.targets(on, &args.without)?;

    let progress = Progress::new();
    let ssh = Ssh::new()?;
    let mut fleet = Fleet::open(&ssh, &targets.hosts, &name, &progress)?;
    let history = fleet.history();
    let mut draft = match project.as_ref().filter(|_| !args.back) {
        Some(project) => Draft::of_project(args, project, &history, &fleet, &progress)?,
        None => Draft::going_back(args, &name, &history, &fleet, &progress)?,
    };

    let mut plan = Plan::make(args, &draft, &settings, &mut fleet, &progress)?;
    plan.check(&draft, &history, &targets, &fleet, &progress)?;
    let local = images::resolve(args, &mut draft, &history, &plan, &mut fleet, &progress)?;
    if !args.back {
        draft.version.number = history.number_for(&draft.version);
    }

    let mut report = Report::new(&name, &draft, &plan, &fleet);
    if !args.back && report.is_current(&history, &plan, &fleet) {
        report.outcome = Outcome::Unchanged;
    } else {
        report.add_runs_and_removals(&draft, &plan, &fleet);
        if !args.dry_run {
            send::send(&draft, &local, &plan, &mut fleet, &progress)?;
            let rolled = roll_out(&draft, &history, &plan, &mut fleet, &progress);
            report.end(args.back, &history, &plan, &fleet, rolled);
        }
    }
    progress.clear();
    Ok(report.print(args.json.json))
}

impl DeployArgs {
    fn location(&self) -> reader::Location {
        reader::Location {
            files: self.file.clone(),
            env_files: self.env_file.clone(),
            directory: self.project_directory.clone(),
            name: self.project_name.clone(),
        }
    }
}

/// Runs `weft compose up -d` with the new file on all hosts, which have all that it needs.
fn roll_out(
    draft: &Draft<'_>,
    history: &History,
    plan: &Plan,
    fleet: &mut Fleet<'_>,
    progress: &Progress,
) -> Result<()> {
    let begun = History {
        salt: draft.salt.clone(),
        ..history.begun(&draft.version)
    };
    fleet.each(|at, link| {
        link.call::<()>(&Request::Begin {
            directory: plan.hosts[at].directory.clone(),
            history: begun.clone(),
        })
    })?;

    let names: Vec<String> = fleet.links.iter().map(|link| link.name.clone()).collect();
    let rollout = Rollout {
        hosts: &names,
        can_defer: true,
        restarts_replicas: true,
    };
    let outcome = rollout.run(|visit| {
        let link = &mut fleet.links[visit.host];
        match visit.is_rollback {
            true => progress.step(&link.name, "rolling back"),
            false => progress.status(&link.name, "checking its services"),
        }
        let mut command = plan.command.clone();
        command.switches.extend(visit.switches);
        let status = link.up(command);
        progress.status(
            &link.name,
            if matches!(status, Ok(0)) {
                "done"
            } else {
                "waiting for the other hosts"
            },
        );
        status
    });
    if let Some(failure) = outcome.failure {
        return Err(anyhow!(failure));
    }

    let history = begun.completed();
    let finished = fleet.each(|at, link| {
        let host = &plan.hosts[at];
        link.call::<()>(&Request::Finish {
            history: history.clone(),
            services: host.preview.here.keys().cloned().collect(),
            superseded: host.files.clone(),
            compose_files: draft
                .project
                .map(|project| project.compose_files.clone())
                .unwrap_or_default(),
        })
    });
    finished.map(drop)
}
