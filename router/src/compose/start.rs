//! The commands that may create containers: `up`, `create`, `run`, `scale` and `watch`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_client::{Client, Post, WRITE_TIMEOUT, routes};
use weft_compose::arguments::{Arguments, StartKind};
use weft_compose::definitions::digest;
use weft_compose::dependencies::awaited_at_end;
use weft_compose::findings::Findings;
use weft_compose::model::Model;
use weft_compose::override_file;
use weft_compose::plan::{Plan, Request, Risk};
use weft_compose::rows::rows_of;
use weft_compose::services::examine;
use weft_compose::storage::filled_sources;
use weft_compose::verdict::{Verdict, verdict};
use weft_model::compose::{
    ContainerOwner, EngineState, HeldProject, HoldRequest, Moved, ProjectState,
};

use super::ComposeArgs;
use super::directory;
use super::elsewhere::{missed_restarts, unreachable_dependencies};
use super::exposure;
use super::layout::Settler;
use super::list::project_state;
use super::orphans;
use super::program::Compose;
use super::update::{Prepared, Update};
use super::versions::Versions;
use super::vips;
use super::waiting::{Waiter, whereabouts};
use crate::remote::{LATER_HOSTS_VARIABLE, PREVIEW_VARIABLE, selected_services};
use crate::show;

/// Time that containers may take to stop when they move, besides the usual timeout.
const MOVE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Containers by name.
type Owners<'a> = BTreeMap<&'a str, &'a ContainerOwner>;

#[derive(Clone, Copy)]
struct Start<'a> {
    args: &'a ComposeArgs,
    arguments: &'a Arguments,
    kind: StartKind,
    compose: &'a Compose,
    client: &'a Client,
    model: &'a Model,
    /// The user has accepted `other-file`.
    has_own_file: bool,
}

pub(super) fn start(
    args: &ComposeArgs,
    arguments: &Arguments,
    kind: StartKind,
    compose: &Compose,
    client: &Client,
) -> Result<ExitCode> {
    if let Some(own) = arguments
        .written(&[
            "--dependency-timeout",
            "--move-all",
            "--close-ports",
            "--accept",
        ])
        .first()
    {
        let flag = own.split('=').next().unwrap_or(own);
        bail!("{flag} is weft's own flag, so it must come first: weft compose {flag} ...");
    }

    let operands = arguments.operands.iter();
    // `scale` takes `web=3`.
    let named: Vec<String> = operands
        .map(|word| word.split('=').next().unwrap_or(word).to_owned())
        .collect();
    let mut model = match compose.model(&named)? {
        Ok(model) => model,
        Err(refused) => return Ok(refused.report()),
    };
    if let Some(unknown) = named
        .iter()
        .find(|name| !model.services.contains_key(*name))
    {
        bail!(
            "no such service: {unknown}; if this is the value of a flag, write it as --flag={unknown}"
        );
    }

    let enabled = match compose.enabled_services(&model)? {
        Ok(enabled) => enabled,
        Err(refused) => return Ok(refused.report()),
    };
    model.drop_disabled_dependencies(&enabled, &named);
    model.separate_providers();

    let enabled = selected_services().unwrap_or(enabled);
    let selected = if named.is_empty() {
        model
            .services
            .keys()
            .filter(|name| enabled.contains(name))
            .collect()
    } else {
        named
            .iter()
            .filter(|name| model.services.contains_key(*name))
            .collect()
    };
    let services = model.services.keys();
    let request = Request {
        kind,
        selected,
        is_named: !named.is_empty(),
        with_dependencies: !arguments.has(&["--no-deps"]),
        scales: services
            .filter_map(|name| Some((name, arguments.scale(name)?)))
            .collect(),
        on_bridges: BTreeSet::new(),
        leftovers: BTreeSet::new(),
        filled: BTreeSet::new(),
        taken_ports: BTreeMap::new(),
        other_directory: None,
        later_hosts: std::env::var(LATER_HOSTS_VARIABLE)
            .ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or(0),
        facts: None,
        accepted: args.own.accept.iter().copied().collect(),
        new_id: rand::random(),
    };

    let start = Start {
        args,
        arguments,
        kind,
        compose,
        client,
        model: &model,
        has_own_file: false,
    };
    start.run(request)
}

impl<'a> Start<'a> {
    fn run(&self, mut request: Request<'a>) -> Result<ExitCode> {
        // A daemon that has just started asks the engine only once it may write.
        let engine: EngineState = self
            .client
            .get_within(WRITE_TIMEOUT, &routes::COMPOSE_ENGINE)?;
        self.compose.check_engine(&engine.id)?;
        let candidates = request.candidates(self.model);
        let (project, _) = examine(self.model, &engine, &candidates);
        let moved = containers_on_bridges(&project, &engine);

        let disconnected = self.services_of(engine.disconnected.values());
        let running = self.services_of(moved.values().copied().filter(|owner| !owner.is_stopped));
        request.on_bridges = &self.services_of(moved.values().copied()) | &disconnected;
        request.leftovers = &request.on_bridges - &running;
        let before = project_state(self.client, &self.model.name)?;
        request.other_directory =
            directory::with_other_variables(&self.model.name, Some(&before), self.arguments)?;
        request.filled = filled_sources(self.model, &engine.volumes);

        // Containers that move must be able to start on weft too.
        let checked = request.on_bridges.iter().copied();
        let checked: Vec<&String> = checked.chain(candidates.iter().copied()).collect();
        let (mut project, findings) = examine(self.model, &engine, &checked);
        report(&findings, self.arguments)?;

        if !self.args.own.close_ports {
            let moving = self.services_of(moved.values().copied());
            exposure::check_move(self.client, self.model, &engine, moving)?;
        }

        // Before a move opens the ports. Only services on weft have an entry for local ports.
        let mut exposed = BTreeMap::new();
        for &name in checked
            .iter()
            .filter(|name| project.local_ports.contains_key(**name))
        {
            exposed.insert(
                name,
                exposure::notes(self.client, self.model, &engine, name)?,
            );
            let taken = exposure::taken(self.client, self.model, &engine, name)?;
            request.taken_ports.insert(name, taken);
        }

        if let Ok(earlier) = std::env::var(PREVIEW_VARIABLE) {
            let preview = self
                .settler()
                .preview(&mut request, &serde_json::from_str(&earlier)?)?;
            show::line(&serde_json::to_string(&preview)?);
            return Ok(ExitCode::SUCCESS);
        }

        let (plan, state) = self.settler().settle(&mut request)?;
        if !self.arguments.is_dry_run() {
            project.digest = Some(digest(self.model));
            let own = directory::of_command(self.arguments);
            project.directory = own
                .and_then(|path| path.into_os_string().into_string().ok())
                .or(before.directory);
            self.hold(project, &moved, &request)?;
            vips::reconcile(self.client, self.model, &plan.lasting())?;
        }

        let lasting = plan.lasting();
        exposed.retain(|name, _| lasting.contains(name) || request.on_bridges.contains(name));
        let notes = exposed.into_values().flatten();
        for note in notes.chain(missed_restarts(self.model, &state, &lasting)) {
            eprintln!("weft: note: {note}");
        }
        for warning in unreachable_dependencies(self.model, &state, &plan.here) {
            eprintln!("weft: warning: {warning}");
        }

        for name in lasting.iter().filter(|name| disconnected.contains(**name)) {
            if let Some(code) = self.reconnect(name)? {
                return Ok(code);
            }
        }

        let counts = lasting.iter().map(|name| (*name, plan.steps[name].count));
        let mut counts: Vec<(&String, usize)> = counts.collect();
        counts.retain(|(name, count)| *count != self.arguments.wanted_count(self.model, name));
        let arguments = &self.arguments.with_scales(&counts);
        let scaled = Start {
            arguments,
            has_own_file: request.accepted.contains(&Risk::OtherFile),
            ..*self
        };

        let all = match request.with_dependencies {
            true => &candidates,
            false => &request.selected,
        };
        let done = scaled.update(&plan).run_stage(all, &request.selected)?;
        let is_whole = plan.elsewhere.is_empty() && selected_services().is_none();
        match is_whole && done.is_empty() && counts.is_empty() {
            true => scaled.start_alone(&request, &plan),
            false => scaled.start_beside_others(&request, &plan, &state, &done),
        }
    }

    fn update(&self, plan: &Plan<'a>) -> Update<'a> {
        Update {
            arguments: self.arguments,
            kind: self.kind,
            compose: self.compose,
            client: self.client,
            model: self.model,
            here: plan.lasting(),
            timeout: self
                .wait_timeout()
                .unwrap_or(self.args.own.dependency_timeout),
            versions: Versions {
                client: self.client,
                model: self.model,
                here: plan.lasting(),
                awaits_jobs: !self.arguments.has(&["--no-deps", "--no-recreate"]),
                has_own_file: self.has_own_file,
            },
        }
    }

    fn wait_timeout(&self) -> Option<Duration> {
        let seconds = self.arguments.values(&["--wait-timeout"]).last()?;
        let seconds = seconds.parse().ok().filter(|seconds| *seconds > 0);
        seconds.map(Duration::from_secs)
    }

    fn settler(&self) -> Settler<'a> {
        Settler {
            arguments: self.arguments,
            client: self.client,
            model: self.model,
        }
    }

    /// Returns the services of the file that these containers belong to.
    fn services_of<'e>(
        &self,
        owners: impl Iterator<Item = &'e ContainerOwner>,
    ) -> BTreeSet<&'a String> {
        let own = owners.filter(|owner| owner.project.as_ref() == Some(&self.model.name));
        let services =
            own.filter_map(|owner| self.model.services.get_key_value(owner.service.as_ref()?));
        services.map(|(name, _)| name).collect()
    }

    /// Recreates containers that have left their network. Older versions of Compose don't notice
    /// that, and only Compose knows their aliases there.
    fn reconnect(&self, service: &str) -> Result<Option<ExitCode>> {
        if self.kind != StartKind::Up || self.arguments.has(&["--no-recreate"]) {
            eprintln!(
                "weft: warning: {service} has lost its network; to repair it: weft compose up -d"
            );
            return Ok(None);
        }

        eprintln!("weft: recreating {service}, which has lost its network");
        if self.arguments.is_dry_run() {
            return Ok(None);
        }
        self.up_alone(service, &["--no-start", "--force-recreate"])
    }

    /// Runs `up` for one service, before the user's command. Returns the exit status if it fails.
    fn up_alone(&self, service: &str, flags: &[&str]) -> Result<Option<ExitCode>> {
        let of_user = self.flags_for_dependency(service);
        let of_user: Vec<&str> = of_user.iter().map(String::as_str).collect();
        let providers = self.model.providers_of(&[&service.to_owned()]);
        let providers: Vec<&str> = providers.into_iter().map(String::as_str).collect();
        self.compose.prepare(
            &[
                &["up", "--no-deps"],
                flags,
                &of_user,
                &providers,
                &[service],
            ]
            .concat(),
        )
    }

    /// Returns the hashes that containers need for this command not to recreate them, by service.
    fn config_hashes(&self, request: &Request<'a>) -> Result<BTreeMap<String, String>> {
        let selected = request.selected.clone();
        let mut services = if self.arguments.has(&["--no-deps"]) {
            selected.clone()
        } else {
            request.candidates(self.model)
        };
        services.retain(|name| !self.is_one_off(request, name));
        if services.is_empty() || self.arguments.has(&["--no-recreate"]) {
            return Ok(BTreeMap::new());
        }

        let mut hashes = self.compose.config_hashes(&services)?;
        if self.arguments.has(&["--force-recreate"]) {
            // No container has an empty hash.
            hashes.extend(
                selected
                    .into_iter()
                    .map(|name| (name.clone(), String::new())),
            );
        }
        Ok(hashes)
    }

    fn is_one_off(&self, request: &Request<'a>, service: &String) -> bool {
        self.kind == StartKind::Run && request.names(service)
    }

    fn hold(&self, project: HeldProject, moved: &Owners<'_>, services: &Request<'a>) -> Result<()> {
        let mut request = HoldRequest {
            project,
            config_hashes: BTreeMap::new(),
            dependencies: BTreeMap::new(),
            move_all: self.args.own.move_all,
        };
        if !moved.is_empty() {
            let names: Vec<&str> = moved.keys().copied().collect();
            eprintln!(
                "weft: moving from bridges to weft, with a restart: {}",
                names.join(", ")
            );
            request.dependencies = self.model.all_dependencies();
            request.config_hashes = self.config_hashes(services)?;
        }

        let answer: Moved = request_move(self.client, &routes::COMPOSE_HOLD, &request)?;
        for container in &answer.repaired {
            eprintln!("weft: restarted {container}, which had lost its network");
        }
        for (container, why) in &answer.failed {
            eprintln!("weft: note: {container} can't start until it is recreated: {why}");
        }
        Ok(())
    }

    /// Runs a command that needs no service of another host.
    fn start_alone(&self, request: &Request<'a>, plan: &Plan<'a>) -> Result<ExitCode> {
        let update = self.update(plan);
        let prepared = update.prepare(&plan.lasting(), &request.selected)?;
        let words = match prepared.is_current {
            true => self.without_dependencies(request, &plan.here),
            false => self.arguments.command.clone(),
        };
        update.finish(&prepared, &words)
    }

    /// Runs Compose for the services here only, once those on other hosts are ready. Earlier stages
    /// have started the services in `done`.
    fn start_beside_others(
        &self,
        request: &Request<'a>,
        plan: &Plan<'a>,
        state: &ProjectState,
        done: &[&String],
    ) -> Result<ExitCode> {
        for name in &plan.elsewhere {
            match rows_of(state, name).next() {
                Some(_) => eprintln!("weft: using {}", whereabouts(state, name)),
                None => eprintln!(
                    "weft: {name} is meant to run on {}, but has no container there",
                    plan.steps[name].other_hosts()
                ),
            }
        }
        // Without names, Compose would start all services.
        if plan.here.is_empty() {
            eprintln!(
                "weft: no service of the project belongs to this host; to add one: weft compose up -d SERVICE"
            );
            return orphans::remove(self.arguments, self.compose, self.model, state);
        }
        if self.kind == StartKind::Watch {
            bail!(
                "`weft compose watch` would also start the services of other hosts on this host. Use \
                   this command instead: weft compose up --watch"
            );
        }

        let waits = self.kind != StartKind::Create
            && !self.arguments.has(&["--no-start", "--no-deps"])
            && !self.arguments.is_dry_run();
        let mut last = plan.here.clone();
        last.retain(|name| !done.contains(name));
        if last.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        let mut earliest = None;
        if waits {
            let update = self.update(plan);
            update.get_images_of_twins()?;
            let waiter = Waiter {
                client: self.client,
                project: &self.model.name,
                timeout: self.args.own.dependency_timeout,
                versions: Some(&update.versions),
            };

            let wait_before = |group: &[&String]| {
                let mut awaited = update.versions.awaited(group)?;
                awaited.retain(|name, _| !request.creates_nothing(plan, name));
                waiter.wait(awaited)
            };

            let first = self.first(request, plan, state, &last)?;
            for name in &first {
                wait_before(&[name])?;
                let mut prepared = self.update(plan).prepare(&[name], &[])?;
                if prepared.is_current {
                    self.update(plan).start(name)?;
                } else if let Some(code) = self.up_alone(name, &["--detach"])? {
                    return Ok(code);
                }
                prepared.end_turns();
                earliest.get_or_insert(prepared);
                self.settler().announce(plan)?;
            }

            // Compose would run a job a second time.
            let is_named = |name: &&String| {
                (self.arguments.operands.is_empty() && !self.model.is_job(name))
                    || request.names(name)
            };
            last.retain(|name| is_named(name) || !first.contains(name));
            wait_before(&last)?;
        }

        let mut prepared = self.update(plan).prepare(&last, &request.selected)?;
        prepared.leave_out(done);
        if let Some(first) = earliest {
            prepared.continue_from(first);
        }

        let words = self.without_dependencies(request, &last);
        if waits && self.arguments.has(&["--wait"]) {
            return self.run_and_wait(&prepared, &words, plan, state);
        }
        self.update(plan).finish(&prepared, &words)
    }

    /// Runs `up --wait`, and then waits for the services that Compose can't see.
    fn run_and_wait(
        &self,
        prepared: &Prepared<'_>,
        words: &[OsString],
        plan: &Plan<'a>,
        state: &ProjectState,
    ) -> Result<ExitCode> {
        let began = Instant::now();
        if let Some(code) = self.update(plan).run_command(prepared, words)? {
            return Ok(code);
        }

        let timeout = self.wait_timeout();
        let waiter = Waiter {
            client: self.client,
            project: &self.model.name,
            timeout: timeout.unwrap_or(self.args.own.dependency_timeout),
            versions: None,
        };
        // Compose has used a part of `--wait-timeout`.
        let since = timeout.map_or_else(Instant::now, |_| began);
        waiter.wait_at_end(awaited_at_end(self.model, &plan.here, state), since)?;
        Ok(ExitCode::SUCCESS)
    }

    /// Returns those of the user's flags that Compose applies to dependencies too.
    fn flags_for_dependency(&self, service: &str) -> Vec<String> {
        let mut flags = self.arguments.written(&[
            "--build",
            "--no-build",
            "--pull",
            "--quiet-pull",
            "--no-recreate",
        ]);
        // In `run`, `-t` asks for a terminal.
        if self.kind == StartKind::Up {
            flags.extend(
                self.arguments
                    .written(&["-t", "--timeout", "--remove-orphans"]),
            );
        }
        flags.extend(self.arguments.scale_flag(service));
        if self.arguments.has(&["--always-recreate-deps"]) {
            flags.push("--force-recreate".to_owned());
        }
        flags
    }

    /// Returns those of `services` that start by commands of their own, before the user's.
    fn first(
        &self,
        request: &Request<'a>,
        plan: &Plan<'a>,
        state: &ProjectState,
        services: &[&'a String],
    ) -> Result<Vec<&'a String>> {
        // While this host waits, the other hosts may be waiting too.
        let versions = self.update(plan).versions;
        let mut must_wait = false;
        for (name, wanted) in versions.awaited(services)? {
            must_wait |= verdict(state, name, wanted) != Verdict::Met
                || versions.host_of_old_run(name)?.is_some();
        }
        let needed = if must_wait {
            plan.needed_elsewhere(self.model)
        } else {
            Vec::new()
        };

        // Compose applies these to all services that it is given, but the user has not named all.
        let affects_named = ["--force-recreate", "--renew-anon-volumes", "-V"];
        let is_separate = !self.arguments.operands.is_empty()
            && (self.kind != StartKind::Up || self.arguments.has(&affects_named));
        let mut first = services.to_vec();
        first.retain(|name| needed.contains(name) || (is_separate && !request.names(name)));
        self.model.sort_by_depth(&mut first);
        if first.len() == services.len() {
            // Without a service, the user's command would start all.
            first.pop();
        }
        Ok(first)
    }

    /// Returns the user's command for exactly these services.
    fn without_dependencies(&self, request: &Request<'a>, services: &[&String]) -> Vec<OsString> {
        let mut words: Vec<OsString> = match self.kind {
            // `create` has no `--no-deps`, and `up` has all of its flags.
            StartKind::Create => ["up", "--no-start"].map(OsString::from).into(),
            _ => self.arguments.command[..1].to_vec(),
        };
        words.push("--no-deps".into());

        let names_some = !self.arguments.operands.is_empty();
        let added = services.iter().filter(|name| !request.names(name));
        let added: Vec<&String> = added.copied().collect();
        let attaches = [
            "--attach",
            "--attach-dependencies",
            "--detach",
            "-d",
            "--wait",
            "--no-start",
        ];
        let mut providers = self.model.providers_of(services);
        if !names_some {
            providers.extend(self.model.unused_providers());
        }
        if self.kind == StartKind::Up && names_some && !self.arguments.has(&attaches) {
            words.extend(
                added
                    .iter()
                    .map(|name| format!("--no-attach={name}").into()),
            );
        }

        words.extend(self.arguments.command[1..].iter().cloned());
        if matches!(self.kind, StartKind::Up | StartKind::Create) {
            let scales = services
                .iter()
                .filter_map(|name| self.arguments.scale_flag(name));
            let at = words
                .iter()
                .position(|word| word == "--")
                .unwrap_or(words.len());
            words.splice(at..at, scales.map(OsString::from));
            words.extend(added.into_iter().chain(providers).map(OsString::from));
        }
        words
    }
}

/// Asks the daemon for a move.
pub(super) fn request_move<R: Serialize, T: DeserializeOwned>(
    client: &Client,
    route: &Post<R, T>,
    request: &R,
) -> Result<T> {
    let answer = client.post_for(MOVE_TIMEOUT, route, request);
    answer.map_err(|error| client.with_remedy(error))
}

/// Returns the containers in the bridges that weft replaces.
fn containers_on_bridges<'e>(project: &HeldProject, engine: &'e EngineState) -> Owners<'e> {
    let found = project
        .networks
        .iter()
        .filter_map(|held| engine.networks.get(&held.name));
    let bridges = found.filter(|found| found.cluster_name.is_none());
    let containers = bridges.flat_map(|bridge| &bridge.containers);
    containers
        .map(|(name, owner)| (name.as_str(), owner))
        .collect()
}

/// Prints the findings. Fails if the project can't start.
fn report(findings: &Findings, arguments: &Arguments) -> Result<()> {
    if findings.problems.is_empty() {
        for note in &findings.notes {
            eprintln!("weft: note: {note}");
        }
        return Ok(());
    }

    for problem in &findings.problems {
        eprintln!("weft: {problem}");
    }
    let file = findings.override_file();
    if file.is_empty() {
        bail!("nothing was started");
    }
    show::line(file.trim_end());
    eprintln!(
        "weft: note: the override has the present values of variables, so check it for passwords"
    );
    bail!(
        "nothing was started. With the override above, the project works; on each host, {}",
        override_file::advice(arguments)
    )
}
