//! The version that a command deploys, before its images are known.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use weft_compose::model::Model;
use weft_deploy::history::History;
use weft_deploy::paths::{Found, Paths, Source, dotted, misuse_of_pwd};
use weft_deploy::refusals::Inputs;
use weft_deploy::version::{Version, for_hosts};

use super::DeployArgs;
use super::fleet::Fleet;
use super::progress::Progress;
use super::project::Project;
use super::reader::DOT_ENV;
use super::tree::{Tree, copy_name};

pub(super) struct Draft<'a> {
    /// `None` for `--back`.
    pub(super) project: Option<&'a Project>,
    pub(super) version: Version,
    /// The services to deploy, with their dependencies.
    pub(super) services: BTreeSet<String>,
    /// As in [`History::salt`].
    pub(super) salt: String,
    pub(super) paths: Paths,
    /// The files to send, by the names of their copies. Each has a description.
    pub(super) trees: BTreeMap<String, (String, Tree)>,
    pub(super) inputs: Inputs,
}

fn check_names(names: &[String], model: &Model) -> Result<()> {
    match names
        .iter()
        .find(|name| !model.services.contains_key(*name))
    {
        Some(name) => bail!("no such service: {name}"),
        None => Ok(()),
    }
}

impl<'a> Draft<'a> {
    pub(super) fn of_project(
        args: &DeployArgs,
        project: &'a Project,
        history: &History,
        fleet: &Fleet<'_>,
        progress: &Progress,
    ) -> Result<Self> {
        let model = &project.model;
        check_names(&args.services, model)?;
        let all = model.services.keys();
        let named = all.filter(|name| args.services.is_empty() || args.services.contains(name));
        let services: BTreeSet<String> = model
            .closure(named, &|_| false)
            .into_iter()
            .cloned()
            .collect();
        if services.is_empty() {
            bail!("the project has no service to deploy; enable one by --profile");
        }

        let directory = &project.reader.directory;
        let find = |path: &Path| match directory.join(path).metadata() {
            Ok(found) if found.is_file() => Found::File,
            Ok(_) => Found::Directory,
            Err(_) => Found::Nothing,
        };
        let mut draft = Self {
            project: Some(project),
            version: Version::default(),
            salt: match history.salt.as_str() {
                "" => format!("{:032x}", rand::random::<u128>()),
                salt => salt.to_owned(),
            },
            services,
            paths: Paths::of(&project.file, find),
            trees: BTreeMap::new(),
            inputs: Inputs::new(),
        };
        for path in &draft.paths.withheld {
            progress.note(&format!(
                "{} is not sent, because it lies in a writable directory, which belongs \
                 to each host",
                dotted(path)
            ));
        }

        let names = draft.read_files(project)?;
        let mut file = project.file.clone();
        draft.paths.rewrite(&mut file, &names, find);
        for_hosts(&mut file);
        if let Some(name) = misuse_of_pwd(&file) {
            bail!(
                "{name} uses ${{PWD}} for more than the source of a mount, but the hosts lack \
                 this directory; write its path there instead"
            );
        }

        // They stay unless the deployment resolves them again.
        let mut pins: BTreeMap<_, _> = history.all().flat_map(|one| one.pins.clone()).collect();
        pins.retain(|name, pin| {
            draft.services.contains(name) && pin.source == model.image_of(name)
        });
        draft.version = Version {
            number: 0,
            file,
            copies: names.into_values().collect(),
            pins,
            unset: project.unset.clone(),
            selected: project.selected.clone(),
            source: project.reader.directory.clone(),
            needed: draft.paths.needed.clone(),
        };

        // Without names, only a profile that is not enabled leaves a service alone.
        let mut others = draft.others(history);
        if args.services.is_empty() {
            others.retain(|name| fleet.containers().any(|one| one.service == *name));
            if !others.is_empty() {
                others = &others
                    & &project
                        .reader
                        .all_services()
                        .unwrap_or_else(|_| others.clone());
            }
        }
        for name in others.iter().filter(|_| args.services.is_empty()) {
            progress.note(&format!(
                "{name} is not updated, because its profile is not enabled"
            ));
        }
        draft.carry_over(&others, history, fleet);
        Ok(draft)
    }

    /// Returns the services of the last deployments that this one does not deploy.
    fn others(&self, history: &History) -> BTreeSet<String> {
        let recent = history.versions.last().into_iter().chain(&history.attempt);
        let names = recent.flat_map(|version| version.pins.keys());
        names
            .filter(|name| !self.services.contains(*name))
            .cloned()
            .collect()
    }

    /// Gives these services the definitions that they run with.
    fn carry_over(&mut self, services: &BTreeSet<String>, history: &History, fleet: &Fleet<'_>) {
        for name in services {
            let containers = fleet.containers().filter(|one| one.service == *name);
            if let Some(running) = history.running(name, containers.map(|one| &one.image)) {
                self.version.carry_over(name, running);
            }
        }
        self.version.tidy();
    }

    /// Fills `trees` and `inputs`. Returns the names of the copies.
    fn read_files(&mut self, project: &Project) -> Result<BTreeMap<Source, String>> {
        let directory = &project.reader.directory;
        let variables = self.paths.sent.iter().filter_map(|source| match source {
            Source::Variable(name) => Some(name.as_str()),
            Source::Path(_) | Source::Text(_) => None,
        });
        let variables: Vec<&str> = variables.collect();
        let values = match variables.is_empty() {
            true => BTreeMap::new(),
            false => project.reader.location.variables(directory, &variables)?,
        };

        let mut names = BTreeMap::new();
        for source in &self.paths.sent {
            let (what, tree) = match source {
                Source::Path(path) => (
                    dotted(path),
                    Tree::read(&directory.join(path), &self.paths.holes(path))?,
                ),
                Source::Text(text) => ("a config".to_owned(), Tree::of_text(text.clone())),
                Source::Variable(name) => {
                    let value = values[name].clone().with_context(|| {
                        format!("a secret or config needs the variable {name}, which is not set")
                    })?;
                    (format!("${name}"), Tree::of_text(value))
                }
            };
            let hash = tree.hash()?;
            let name = copy_name(&self.salt, &hash);
            // The project's own directory on a host has weft's file.
            if let Source::Path(path) = source
                && path.file_name().is_some()
            {
                self.inputs.insert(path.clone(), [hash].into());
            }
            names.insert(source.clone(), name.clone());
            self.trees.insert(name, (what, tree));
        }

        let hash = |path: &Path| {
            let tree = path
                .is_file()
                .then(|| Tree::read(path, &BTreeSet::new())?.hash());
            tree.transpose()
        };
        let dot_env = PathBuf::from(DOT_ENV);
        for path in project
            .compose_files
            .iter()
            .chain(&project.service_env_files)
            .chain([&dot_env])
        {
            self.inputs
                .entry(path.clone())
                .or_default()
                .extend(hash(&directory.join(path))?);
        }
        // With `--env-file`, the project does not use this machine's `.env`.
        if !project.reader.location.env_files.is_empty() {
            let all = project
                .reader
                .location
                .env_files
                .iter()
                .filter_map(|path| hash(path).transpose());
            self.inputs.insert(dot_env, all.collect::<Result<_>>()?);
        }
        Ok(names)
    }

    pub(super) fn going_back(
        args: &DeployArgs,
        project: &str,
        history: &History,
        fleet: &Fleet<'_>,
        progress: &Progress,
    ) -> Result<Self> {
        let previous = history.previous().with_context(|| {
            format!(
                "the hosts have no earlier version of {project}; to return to one, check \
                 out its files, and run: weft deploy"
            )
        })?;
        let model = Model::parse(previous.file.to_string().as_bytes())?;
        check_names(&args.services, &model)?;
        if let Some(name) = args.services.iter().find(|name| model.is_job(name)) {
            bail!("{name} is a job, and --back runs none");
        }

        let is_job = |name: &String| {
            let service = &model.services[name];
            let restart = service.source["restart"].as_str().unwrap_or_default();
            let may_end =
                !service.is_server() && (restart == "no" || restart.starts_with("on-failure"));
            let mut hosts = fleet.links.iter().map(|link| &link.inventory);
            model.is_job(name)
                || hosts.any(|host| host.has_finished(name) || (may_end && host.has_ended(name)))
        };
        // A service without an image was in the file, but not deployed.
        let mut services: BTreeSet<String> = previous.pins.keys().cloned().collect();
        if args.services.is_empty() {
            let jobs: BTreeSet<String> = services
                .iter()
                .filter(|name| is_job(name))
                .cloned()
                .collect();
            for name in jobs.iter().filter(|name| !model.is_job(name)) {
                progress.note(&format!(
                    "{name} is not restored, because it has ended and so counts as a job. To run its \
                     earlier version, add its name to the command"
                ));
            }
            services = &services - &jobs;
        } else {
            services.retain(|name| args.services.contains(name));
        }
        if services.is_empty() {
            bail!(
                "version {} has no such service to restore, and --back runs no job",
                previous.number
            );
        }

        let mut draft = Self {
            project: None,
            version: previous.clone(),
            services,
            salt: history.salt.clone(),
            paths: Paths::default(),
            trees: BTreeMap::new(),
            inputs: Inputs::new(),
        };
        if !args.services.is_empty() {
            draft.carry_over(&draft.others(history), history, fleet);
        }
        Ok(draft)
    }
}
