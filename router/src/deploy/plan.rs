//! Asks each host's planner what it would run, and gets the user's consent. Nothing changes yet.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use weft_compose::plan::{Refusal, Risk};
use weft_compose::preview::{Earlier, Preview};
use weft_compose::storage::has_files;
use weft_deploy::history::History;
use weft_deploy::paths::{bound, dotted};
use weft_deploy::refusals::{Site, absent_hosts, of_selected_files, of_source, of_variables};
use weft_deploy::settings::{Settings, Targets};
use weft_model::NodeName;

use super::DeployArgs;
use super::draft::Draft;
use super::fleet::Fleet;
use super::link::Link;
use super::progress::Progress;
use super::request::{Findings, Request, Survey, UpCommand};
use super::tree;
use crate::compose::OwnFlags;
use crate::compose::search::has_compose_file;
use crate::consent::accept;
use crate::remote::{LATER_HOSTS_VARIABLE, PREVIEW_VARIABLE, SELECTION_VARIABLE};

const REMOVE_ORPHANS: &str = "--remove-orphans";

pub(super) struct Plan {
    /// In the order of the fleet.
    pub(super) hosts: Vec<HostPlan>,
    pub(super) command: UpCommand,
    /// The project's hosts that the user has left out.
    pub(super) absent: BTreeSet<NodeName>,
    flags: OwnFlags,
    has_stated_directory: bool,
    is_dry_run: bool,
}

pub(super) struct HostPlan {
    pub(super) directory: PathBuf,
    pub(super) preview: Preview,
    /// Hashes of the host's own files that the deployment supersedes.
    pub(super) files: BTreeMap<PathBuf, String>,
    /// As in [`Findings`].
    pub(super) existing: BTreeMap<PathBuf, Option<String>>,
}

/// Returns the services that have containers, but that the version lacks.
fn orphans<'a>(draft: &Draft<'_>, fleet: &'a Fleet<'_>) -> BTreeSet<&'a String> {
    let all = fleet.containers().map(|one| &one.service);
    all.filter(|name| !draft.version.has_service(name))
        .collect()
}

fn up_command(args: &DeployArgs, draft: &Draft<'_>, fleet: &Fleet<'_>) -> UpCommand {
    let mut command = UpCommand {
        flags: args.own.words(),
        words: Vec::new(),
        switches: Vec::new(),
    };
    // Going back removes the services that were added since, unless that would remove others too.
    let history = fleet.history();
    let is_added = |name: &&String| {
        let mut all = history.all().filter(|version| version.has_service(name));
        all.next()
            .is_some_and(|first| first.number > draft.version.number)
    };
    let orphans = orphans(draft, fleet);
    let has_own_orphans = args.back && !orphans.is_empty() && orphans.iter().all(is_added);
    if (args.remove_orphans && !orphans.is_empty()) || has_own_orphans {
        command.words.push(REMOVE_ORPHANS.to_owned());
    }
    if args.back {
        command.words.push("--no-deps".to_owned());
    }

    if args.place {
        command.words.extend(args.services.iter().cloned());
    } else {
        let names: Vec<&str> = draft.services.iter().map(String::as_str).collect();
        command
            .switches
            .push(format!("{SELECTION_VARIABLE}={}", names.join(",")));
    }
    command
}

/// Returns the file for a preview. The planner would take a single file that is not there yet for a
/// directory with data.
fn previewed_file(draft: &Draft<'_>) -> Value {
    let mut file = draft.version.pinned();
    for (_, service) in file["services"].as_object_mut().into_iter().flatten() {
        if let Some(mounts) = service.get_mut("volumes").and_then(Value::as_array_mut) {
            mounts.retain(|mount| {
                bound(mount).is_none_or(|path| !draft.paths.initial.contains(&path))
            });
        }
    }
    file
}

fn survey(draft: &Draft<'_>, directory: PathBuf, link: &mut Link<'_>) -> Result<Findings> {
    let hashed = draft
        .inputs
        .keys()
        .map(|path| (path.clone(), draft.paths.holes(path)));
    let findings: Findings = link.call(&Request::Survey(Survey {
        directory,
        hashed: hashed.collect(),
        probed: draft
            .paths
            .writable
            .iter()
            .chain(draft.version.needed.keys())
            .cloned()
            .collect(),
    }))?;

    let own = draft
        .project
        .and_then(|project| tree::identity(&project.reader.directory));
    if own.is_some() && own == findings.directory {
        bail!(
            "the project runs from this very directory, whose files a deployment would replace; \
             instead run: weft compose up -d --build"
        );
    }
    Ok(findings)
}

impl HostPlan {
    /// Whether the deployment gives this host containers of a service.
    pub(super) fn runs(&self, service: &str) -> bool {
        let part = self.preview.here.get(service);
        part.is_some_and(|part| part.count > 0)
    }
}

impl Plan {
    pub(super) fn make(
        args: &DeployArgs,
        draft: &Draft<'_>,
        settings: &Settings,
        fleet: &mut Fleet<'_>,
        progress: &Progress,
    ) -> Result<Self> {
        let command = up_command(args, draft, fleet);
        let file = previewed_file(draft);
        let project = file["name"].as_str().unwrap_or_default();
        let count = fleet.links.len();
        let preview = |at: usize,
                       link: &mut Link<'_>,
                       directory: &PathBuf,
                       earlier: &Earlier|
         -> Result<Preview> {
            let mut command = command.clone();
            command.switches.push(format!(
                "{PREVIEW_VARIABLE}={}",
                serde_json::to_string(earlier)?
            ));
            command
                .switches
                .push(format!("{LATER_HOSTS_VARIABLE}={}", count - at - 1));
            link.call(&Request::Preview {
                directory: directory.clone(),
                file: file.clone(),
                command,
            })
        };

        let mut hosts = fleet.each(|at, link| {
            progress.status(&link.name, "planning");
            let directory = link
                .inventory
                .directory(project, settings.directory.as_deref())?;
            let findings = survey(draft, directory.clone(), link)?;
            Ok(HostPlan {
                preview: preview(at, link, &directory, &Earlier::new())?,
                directory,
                files: findings.hashes,
                existing: findings.existing,
            })
        })?;

        // Once a host changes the layout, the later ones have to plan again.
        let mut earlier = Earlier::new();
        for (at, (host, link)) in hosts.iter_mut().zip(&mut fleet.links).enumerate() {
            if !earlier.is_empty() {
                host.preview = preview(at, link, &host.directory, &earlier)
                    .with_context(|| link.name.clone())?;
            }
            if !host.preview.placements.is_empty() {
                earlier.insert(host.preview.node.clone(), host.preview.placements.clone());
            }
        }
        progress.clear();
        Ok(Self {
            hosts,
            command,
            absent: BTreeSet::new(),
            flags: args.own.clone(),
            has_stated_directory: settings.directory.is_some(),
            is_dry_run: args.dry_run,
        })
    }

    /// Fails unless the deployment is complete, and the user accepts its risks.
    pub(super) fn check(
        &mut self,
        draft: &Draft<'_>,
        history: &History,
        targets: &Targets,
        fleet: &Fleet<'_>,
        progress: &Progress,
    ) -> Result<()> {
        let previews: Vec<&Preview> = self.hosts.iter().map(|host| &host.preview).collect();
        self.absent = absent_hosts(&previews, targets)?;
        for node in &self.absent {
            progress.note(&format!(
                "{node} is left out, and keeps its present version until the next deployment"
            ));
        }

        let mut refusals = self.refusals(draft, history, fleet)?;
        refusals.retain(|one| !self.flags.accept.contains(&one.risk));
        if !refusals.is_empty() {
            accept(&refusals, "weft deploy", self.is_dry_run)?;
            self.flags
                .accept
                .extend(refusals.iter().map(|one| one.risk));
            self.command.flags = self.flags.words();
        }

        for note in self.notes(draft, fleet) {
            progress.note(&note);
        }
        Ok(())
    }

    pub(super) fn removes_orphans(&self) -> bool {
        self.command.words.iter().any(|word| word == REMOVE_ORPHANS)
    }

    fn notes(&self, draft: &Draft<'_>, fleet: &Fleet<'_>) -> Vec<String> {
        let orphans = orphans(draft, fleet)
            .into_iter()
            .map(|name| match self.removes_orphans() {
                true => format!(
                    "this version lacks {name}, so its containers are removed; its volumes \
                 stay"
                ),
                false => format!(
                    "this version lacks {name}, but its containers stay; to remove them, add \
                 {REMOVE_ORPHANS}"
                ),
            });
        let mut notes: Vec<String> = orphans.collect();
        let Some(project) = draft.project else {
            return notes;
        };

        let unset = draft.version.unset.iter();
        notes.extend(unset.map(|name| format!("the variable {name} is not set, so it is blank")));
        for path in &draft.paths.writable {
            let own = project.reader.directory.join(path);
            let of_hosts = self.hosts.iter().map(|host| host.existing.get(path));
            let is_withheld = match draft.paths.initial.contains(path) {
                true => of_hosts
                    .flatten()
                    .any(|hash| *hash != tree::small_file_hash(&own)),
                false => {
                    has_files(&own)
                        && (path.as_os_str().is_empty() || of_hosts.flatten().count() == 0)
                }
            };
            if is_withheld {
                notes.push(format!(
                    "{} is writable, so each host keeps its own, and this machine's is not sent; \
                     to send it, mount it with :ro",
                    dotted(path)
                ));
            }
        }
        notes
    }

    fn refusals(
        &self,
        draft: &Draft<'_>,
        history: &History,
        fleet: &Fleet<'_>,
    ) -> Result<Vec<Refusal>> {
        // The hosts that have the project get the new file before any other one joins.
        let has_present_host = fleet.containers().next().is_some();
        let mut refusals = Vec::new();
        if draft.project.is_some() {
            refusals.extend(of_variables(&draft.version, history));
            refusals.extend(of_selected_files(&draft.version, history));
            refusals.extend(of_source(&draft.version, history, has_compose_file));
        }
        for (host, link) in self.hosts.iter().zip(&fleet.links) {
            let site = Site {
                name: &link.name,
                directory: &host.directory,
                inventory: &link.inventory,
                preview: &host.preview,
                version: &draft.version,
            };
            if let Some(path) = site
                .missing_paths(|path| host.existing.contains_key(path))
                .first()
            {
                bail!(
                    "{} exists neither here nor on {} in {}; nothing was changed",
                    dotted(path),
                    link.name,
                    host.directory.display()
                );
            }

            let of_layout = host
                .preview
                .refusals
                .iter()
                .filter(|one| one.risk != Risk::OtherFile || !has_present_host);
            refusals.extend(
                of_layout.map(|one| one.risk.because(format!("{}: {}", link.name, one.text))),
            );
            refusals.extend(site.of_files(&draft.inputs, &host.files));
            refusals.extend(site.of_data_paths(self.has_stated_directory));
            if draft.project.is_none() {
                refusals.extend(site.of_old_images());
            }
        }
        Ok(refusals)
    }

    /// Returns the indices of the hosts that run a service.
    pub(super) fn hosts_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = usize> {
        let all = self.hosts.iter().enumerate();
        all.filter(move |(_, host)| host.runs(service))
            .map(|(at, _)| at)
    }
}
