//! The commands that may create containers: `up`, `create`, `run`, `scale` and `watch`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_model::compose::{
    ContainerOwner, EngineState, HeldProject, HoldRequest, Moved, PlanRequest, ProjectState,
};
use weft_model::objects::{REPLICATED_LABEL, ServiceState};

use super::ComposeArgs;
use super::arguments::{Arguments, StartKind};
use super::elsewhere::missed_restarts;
use super::exposure;
use super::findings::Findings;
use super::list::project_state;
use super::model::Model;
use super::override_file;
use super::placement::{Placement, Request, awaited, awaited_at_end, rows_of};
use super::program::Compose;
use super::services::examine;
use super::waiting::{Verdict, Waiter, verdict, whereabouts};
use crate::client::Client;
use crate::show;

/// How long a command that another host runs at the same moment may take to announce its services.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(400);
/// Time that containers may take to stop when they move, besides the usual timeout.
const MOVE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Containers by name.
type Owners<'a> = BTreeMap<&'a str, &'a ContainerOwner>;

struct Start<'a> {
    args: &'a ComposeArgs,
    arguments: &'a Arguments,
    kind: StartKind,
    compose: &'a Compose,
    client: &'a Client,
    model: &'a Model,
}

pub(super) fn start(
    args: &ComposeArgs,
    arguments: &Arguments,
    kind: StartKind,
    compose: &Compose,
    client: &Client,
) -> Result<ExitCode> {
    if let Some(own) = arguments
        .written(&["--dependency-timeout", "--move-all"])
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

    let request = if named.is_empty() {
        Request::all(
            &model,
            model
                .services
                .keys()
                .filter(|name| enabled.contains(name))
                .collect(),
        )
    } else {
        Request::named(named.iter().collect())
    };

    let start = Start {
        args,
        arguments,
        kind,
        compose,
        client,
        model: &model,
    };
    start.run(&request)
}

impl<'a> Start<'a> {
    fn run(&self, request: &Request<'a>) -> Result<ExitCode> {
        let engine: EngineState = self.client.get("/v1/compose/engine")?;
        self.compose.check_engine(&engine.id)?;
        let candidates = request.candidates(self.model);
        let (project, _) = examine(self.model, &engine, &candidates);
        let moved = containers_on_bridges(&project, &engine);

        // Containers that move must be able to start on weft too.
        let is_moved = |name: &&String| moved.values().any(|owner| self.owns(owner, &[name]));
        let checked = self.model.services.keys().filter(is_moved);
        let checked: Vec<&String> = checked.chain(candidates.iter().copied()).collect();
        let (project, findings) = examine(self.model, &engine, &checked);
        report(&findings, self.arguments)?;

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
        }

        let announced = Instant::now();
        if !self.arguments.is_dry_run() {
            if self.kind != StartKind::Run {
                self.plan(&request.wanted)?;
            }
            self.hold(project, &moved, request)?;
        }

        let (placement, state) = self.place(request, announced)?;
        let lasting = self.lasting(request, &placement);
        self.warn_of_copies(&lasting, &state);
        exposed.retain(|name, _| lasting.contains(name) || is_moved(name));
        let notes = exposed.into_values().flatten();
        for note in notes.chain(missed_restarts(self.model, &state, &lasting)) {
            eprintln!("weft: note: {note}");
        }

        if placement.elsewhere.is_empty() {
            return Err(self.compose.exec(&self.arguments.command));
        }
        self.start_beside_others(request, &placement, &state)
    }

    /// Whether a container belongs to one of these services.
    fn owns(&self, owner: &ContainerOwner, services: &[&String]) -> bool {
        owner.project.as_ref() == Some(&self.model.name)
            && owner
                .service
                .as_ref()
                .is_some_and(|name| services.contains(&name))
    }

    /// Returns the hashes that containers need for this command not to recreate them, by service.
    fn config_hashes(&self, request: &Request<'a>) -> Result<BTreeMap<String, String>> {
        let selected = [&request.wanted[..], &request.optional[..]].concat();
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
        self.kind == StartKind::Run && request.wanted.contains(&service)
    }

    fn hold(&self, project: HeldProject, moved: &Owners<'_>, services: &Request<'a>) -> Result<()> {
        let basic = HoldRequest {
            project,
            config_hashes: BTreeMap::new(),
            dependencies: BTreeMap::new(),
            move_all: self.args.move_all,
        };
        let mut request = basic.clone();
        if !moved.is_empty() {
            let names: Vec<&str> = moved.keys().copied().collect();
            eprintln!(
                "weft: moving from bridges to weft, with a restart: {}",
                names.join(", ")
            );
            request.dependencies = self.model.all_dependencies();
            request.config_hashes = self.config_hashes(services)?;
        }

        let answer: Moved = request_move(self.client, "/v1/compose/hold", &request, &basic)?;
        for (container, why) in &answer.failed {
            eprintln!("weft: note: {container} can't start until it is recreated: {why}");
        }
        Ok(())
    }

    /// Tells the other hosts that these services are about to be created here.
    fn plan(&self, services: &[&String]) -> Result<()> {
        let is_created = |name: &str| {
            let scales = self.arguments.values(&["--scale"]);
            let mut scales = scales.chain(self.arguments.operands.iter().map(String::as_str));
            !self.model.services[name].is_scaled_to_zero()
                && !scales.any(|scale| scale == format!("{name}=0"))
        };
        let plan = PlanRequest {
            project: self.model.name.clone(),
            services: services
                .iter()
                .copied()
                .filter(|name| is_created(name))
                .cloned()
                .collect(),
            pid: std::process::id(),
        };
        let _: serde_json::Value = self.client.post("/v1/compose/plan", &plan)?;
        Ok(())
    }

    fn place(
        &self,
        request: &Request<'a>,
        announced: Instant,
    ) -> Result<(Placement<'a>, ProjectState)> {
        let mut state = project_state(self.client, &self.model.name)?;
        if self.arguments.has(&["--no-deps"]) && request.optional.is_empty() {
            let placement = Placement {
                here: request.wanted.clone(),
                elsewhere: Default::default(),
            };
            return Ok((placement, state));
        }

        let mut placement = request.place(self.model, &state)?;
        let is_new = |name: &&String| {
            rows_of(&state, name).next().is_none() && !request.wanted.contains(name)
        };
        if !placement.here.iter().any(is_new) || self.arguments.is_dry_run() {
            return Ok((placement, state));
        }

        if state.has_other_hosts {
            std::thread::sleep(ANNOUNCEMENT_DELAY.saturating_sub(announced.elapsed()));
            state = project_state(self.client, &self.model.name)?;
            placement = request.place(self.model, &state)?;
        }
        self.plan(&self.lasting(request, &placement))?;
        Ok((placement, state))
    }

    /// Returns the services that get containers here, without the one of `run`.
    fn lasting(&self, request: &Request<'a>, placement: &Placement<'a>) -> Vec<&'a String> {
        placement
            .here
            .iter()
            .copied()
            .filter(|name| !self.is_one_off(request, name))
            .collect()
    }

    fn warn_of_copies(&self, services: &[&String], state: &ProjectState) {
        for name in services {
            let mut rows = rows_of(state, name);
            let is_replicated = self.model.services[*name]
                .labels
                .get(REPLICATED_LABEL)
                .is_some_and(|v| v == "true");
            if let Some(row) = rows
                .find(|row| !row.local && (row.has_volume || row.state == ServiceState::Removed))
                && !is_replicated
            {
                eprintln!(
                    "weft: warning: {name} is on {} already, with a volume; the copy here has its own \
                     data. If that is intended, give it the label {REPLICATED_LABEL}=true",
                    row.node
                );
            }
        }
    }

    /// Runs Compose for the services here only, once those on other hosts are ready.
    fn start_beside_others(
        &self,
        request: &Request<'a>,
        placement: &Placement<'a>,
        state: &ProjectState,
    ) -> Result<ExitCode> {
        for name in &placement.elsewhere {
            eprintln!("weft: using {}", whereabouts(state, name));
            if state
                .services
                .iter()
                .any(|row| row.local && row.service == **name)
            {
                eprintln!(
                    "weft: warning: this host still has earlier data of {name}, which is not used"
                );
            }
        }
        if self.kind == StartKind::Watch {
            bail!("watch would start them here too; instead use: weft compose up --watch");
        }

        let waits = self.kind != StartKind::Create
            && !self.arguments.has(&["--no-start", "--no-deps"])
            && !self.arguments.is_dry_run();
        let mut last = placement.here.clone();
        if waits {
            let waiter = Waiter {
                client: self.client,
                project: &self.model.name,
                timeout: self.args.dependency_timeout,
            };

            let first = self.first(request, placement, state);
            for name in &first {
                waiter.wait(awaited(self.model, &[name]))?;
                let flags = self.flags_for_dependencies();
                let words = ["up", "--detach", "--no-deps"]
                    .into_iter()
                    .chain(flags.iter().map(String::as_str));
                let words: Vec<&str> = words.chain([name.as_str()]).collect();
                if let Some(code) = self.compose.prepare(&words)? {
                    return Ok(code);
                }
                self.plan(&self.lasting(request, placement))?;
            }

            let is_named = |name: &&String| {
                self.arguments.operands.is_empty() || request.wanted.contains(name)
            };
            last.retain(|name| is_named(name) || !first.contains(name));
            waiter.wait(awaited(self.model, &last))?;
        }

        let words = self.without_dependencies(request, &last);
        if waits && self.arguments.has(&["--wait"]) {
            return self.run_and_wait(&words, placement, state);
        }
        Err(self.compose.exec(&words))
    }

    /// Runs `up --wait`, and then waits for the services that Compose can't see.
    fn run_and_wait(
        &self,
        words: &[OsString],
        placement: &Placement<'a>,
        state: &ProjectState,
    ) -> Result<ExitCode> {
        let began = Instant::now();
        if let Some(code) = self.compose.run(words)? {
            return Ok(code);
        }

        let seconds = self.arguments.values(&["--wait-timeout"]).last();
        let seconds = seconds
            .and_then(|text| text.parse().ok())
            .filter(|seconds| *seconds > 0);
        let waiter = Waiter {
            client: self.client,
            project: &self.model.name,
            timeout: seconds.map_or(self.args.dependency_timeout, Duration::from_secs),
        };
        // Compose has used a part of `--wait-timeout`.
        let since = seconds.map_or_else(Instant::now, |_| began);
        waiter.wait_at_end(awaited_at_end(self.model, placement, state), since)?;
        Ok(ExitCode::SUCCESS)
    }

    /// Returns those of the user's flags that Compose applies to dependencies too.
    fn flags_for_dependencies(&self) -> Vec<String> {
        let mut flags = self.arguments.written(&[
            "--build",
            "--no-build",
            "--pull",
            "--quiet-pull",
            "--no-recreate",
        ]);
        // In `run`, `-t` asks for a terminal.
        if self.kind == StartKind::Up {
            flags.extend(self.arguments.written(&["--scale", "-t", "--timeout"]));
        }
        if self.arguments.has(&["--always-recreate-deps"]) {
            flags.push("--force-recreate".to_owned());
        }
        flags
    }

    /// Returns the services that start by commands of their own, before the user's.
    fn first(
        &self,
        request: &Request<'a>,
        placement: &Placement<'a>,
        state: &ProjectState,
    ) -> Vec<&'a String> {
        let pending = awaited(self.model, &placement.here).into_iter();
        let pending =
            pending.filter(|(name, wanted)| verdict(state, name, *wanted) != Verdict::Met);
        let needed = placement.needed_by(self.model, pending.map(|(name, _)| name));

        // Compose applies these to all services that it is given, but the user has not named all.
        let affects_named = ["--force-recreate", "--renew-anon-volumes", "-V"];
        let is_separate = !self.arguments.operands.is_empty()
            && (self.kind != StartKind::Up || self.arguments.has(&affects_named));
        let here = placement.here.iter().copied();
        here.filter(|name| needed.contains(name) || (is_separate && !request.wanted.contains(name)))
            .collect()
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
        let added = services
            .iter()
            .filter(|name| !names_some || !request.wanted.contains(name));
        let added: Vec<&String> = added.copied().collect();
        let attaches = [
            "--attach",
            "--attach-dependencies",
            "--detach",
            "-d",
            "--wait",
            "--no-start",
        ];
        if self.kind == StartKind::Up && names_some && !self.arguments.has(&attaches) {
            words.extend(
                added
                    .iter()
                    .map(|name| format!("--no-attach={name}").into()),
            );
        }

        words.extend(self.arguments.command[1..].iter().cloned());
        if matches!(self.kind, StartKind::Up | StartKind::Create) {
            words.extend(added.into_iter().map(OsString::from));
        }
        words
    }
}

/// Asks the daemon for a move. `basic` is the request without the fields that 0.5.0 refuses.
pub(super) fn request_move<R: Serialize, T: DeserializeOwned>(
    client: &Client,
    path: &str,
    request: &R,
    basic: &R,
) -> Result<T> {
    match client.post_for(MOVE_TIMEOUT, path, request) {
        Err(error) if error.is_unknown_field() => Ok(client.post_for(MOVE_TIMEOUT, path, basic)?),
        answer => Ok(answer?),
    }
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
