//! `weft compose`: puts a project's networks on weft, and then becomes the real Compose.
//! weft-compose makes the decisions.
//!
//! | file | content |
//! |---|---|
//! | `program.rs` | runs Compose |
//! | `layout.rs`, `turn.rs`, `versions.rs` | states the layout and the versions, in turn with other hosts |
//! | `waiting.rs` | waits for services on other hosts |
//! | `elsewhere.rs` | notes on containers that a command does not reach |
//! | `search.rs` | the file of a command that names none |
//! | `directory.rs` | another directory with the project's name |
//! | `exposure.rs` | notes on ports that open on public hosts |
//! | `update.rs`, `replicas.rs`, `docker.rs` | drains and replaces running containers |
//! | `rollback.rs` | restores the previous version after a failed update |
//! | `restart_policy.rs` | the policy that `weft deploy` adds |
//! | `vips.rs` | virtual IPs for `endpoint_mode: vip` |
//! | `start.rs`, `orphans.rs`, `resume.rs`, `stop.rs`, `vacate.rs`, `release.rs`, `list.rs`, `ps.rs` | the commands |

mod directory;
mod docker;
mod elsewhere;
mod exposure;
mod layout;
mod list;
mod orphans;
mod program;
mod ps;
mod release;
mod replicas;
mod restart_policy;
mod resume;
mod rollback;
pub(crate) mod search;
mod start;
mod stop;
mod turn;
mod update;
mod vacate;
mod versions;
mod vips;
mod waiting;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use weft_client::Client;
use weft_compose::arguments::{Arguments, StartKind, Verb};
use weft_host::config::typed::{self, TimeError};

pub(crate) use program::Compose;
use update::ComposeFailed;
use waiting::Deferred;

#[derive(Debug, Args)]
#[command(after_help = "\
Runs Docker Compose 2.24 or later with the same arguments. Before `up`, `create`, `run`, `scale`
and `watch`, it makes each network of the project a network of the cluster. From then on, plain
`docker compose` keeps the project on weft on this host.

A service belongs to the host that first starts it, or that `deploy.placement` selects. `up` on
other hosts uses it there. Naming a service adds this host. A command that could split or lose
data changes nothing, unless you accept that risk.

`up`, `restart`, `stop` and `down` first drain a container that has another replica.

`ps` and `port` show the project on all hosts. `release` takes it back to bridges on this host.
weft's own flags must come first.

Examples:
  weft compose up -d db redis     on one host
  weft compose up -d web          on another one: it uses the first one's db
  weft compose --dry-run up       what would start where
  weft compose ps                 on any host; with --json for programs
  weft compose release            back to bridges")]
pub(crate) struct ComposeArgs {
    #[command(flatten)]
    own: OwnFlags,
    /// Arguments for Docker Compose
    #[arg(
        required = true,
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "ARGS"
    )]
    pub(crate) words: Vec<OsString>,
}

/// The flags that Compose lacks. `weft deploy` passes them on.
#[derive(Clone, Debug, Args)]
pub(crate) struct OwnFlags {
    /// How long to wait for services on other hosts, and for new replicas to serve
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = parse_timeout)]
    dependency_timeout: Duration,
    /// Also move containers of other projects that are in this project's networks
    #[arg(long)]
    move_all: bool,
    /// Move containers from bridges even if the host's firewall then closes their ports
    #[arg(long)]
    close_ports: bool,
    /// Go on although the command could split or lose data in these ways
    #[arg(long, value_name = "CODE", value_delimiter = ',')]
    pub(crate) accept: Vec<weft_compose::plan::Risk>,
}

impl OwnFlags {
    pub(crate) fn words(&self) -> Vec<String> {
        let mut words = vec![format!(
            "--dependency-timeout={}ms",
            self.dependency_timeout.as_millis()
        )];
        words.extend(self.move_all.then(|| "--move-all".to_owned()));
        words.extend(self.close_ports.then(|| "--close-ports".to_owned()));
        words.extend(self.accept.iter().map(|risk| format!("--accept={risk}")));
        words
    }
}

impl ComposeArgs {
    /// Whether the command waits for other hosts, can be repeated, and never ends with the status
    /// of a container.
    pub(crate) fn can_defer(&self) -> bool {
        let arguments = Arguments::read(&self.words);
        match arguments.verb() {
            Verb::Start(StartKind::Up) => arguments.has(&["-d", "--detach", "--wait"]),
            verb => verb == Verb::Resume,
        }
    }

    /// Whether the command prints lines about a host's containers, and perhaps never ends.
    pub(crate) fn only_prints(&self) -> bool {
        let arguments = Arguments::read(&self.words);
        arguments.verb() == Verb::Local
            && ["logs", "events"]
                .iter()
                .any(|verb| arguments.command[0] == *verb)
            && !arguments.has(&["--json"])
    }

    /// Whether the command can restart replicas, and then ends.
    pub(crate) fn restarts_replicas(&self) -> bool {
        let arguments = Arguments::read(&self.words);
        match arguments.verb() {
            Verb::Start(StartKind::Up) => self.can_defer(),
            verb => verb == Verb::Local && arguments.command[0] == "restart",
        }
    }
}

fn parse_timeout(text: &str) -> Result<Duration, TimeError> {
    typed::time(text, "30s or 10m")
}

/// Returns only if Compose is not to run, or can't.
pub(crate) fn run(args: &ComposeArgs, client: &Client) -> anyhow::Result<ExitCode> {
    match run_verb(args, client) {
        Err(error) if error.is::<Deferred>() => {
            let deferred = error.downcast::<Deferred>()?;
            if matches!(deferred, Deferred::Needs(_)) {
                eprintln!("weft: {deferred}");
            }
            Ok(deferred.status().into())
        }
        result => result.or_else(|error| Ok(error.downcast::<ComposeFailed>()?.0)),
    }
}

fn run_verb(args: &ComposeArgs, client: &Client) -> anyhow::Result<ExitCode> {
    let arguments = Arguments::read(&args.words);
    arguments.check_global_flags()?;
    let compose = Compose::find(&arguments)?;
    // weft reads the project first, so Compose would get empty variables.
    let must_read = matches!(
        arguments.verb(),
        Verb::Start(_) | Verb::Resume | Verb::Release
    );
    if (must_read || arguments.deletes_volumes()) && program::has_piped_variables(&arguments) {
        anyhow::bail!("the --env-file is a pipe, which Compose can't read twice; use a file");
    }

    if matches!(arguments.verb(), Verb::Resume | Verb::Local)
        && let Some((project, state)) = elsewhere::report(&arguments, &compose, client)?
    {
        let timeout = args.own.dependency_timeout;
        directory::check_removal(&project, state.as_ref(), &arguments, &args.own.accept)?;
        if let Some(state) = &state {
            elsewhere::check_reach(client, &project, &arguments, state)?;
        }
        if let Some(state) = state
            && let Some(code) = stop::run(&project, &state, &arguments, &compose, client, timeout)?
        {
            return Ok(code);
        }
        if let Some(code) = vacate::run(project, &arguments, &compose, client)? {
            return Ok(code);
        }
    }

    let done = match arguments.verb() {
        Verb::Start(kind) if args.can_defer() => {
            let up = || start::start(args, &arguments, kind, &compose, client);
            return rollback::guard(&arguments, &compose, up);
        }
        Verb::Start(kind) => return start::start(args, &arguments, kind, &compose, client),
        Verb::Release => Some(release::release(
            &arguments,
            args.own.move_all,
            &compose,
            client,
        )?),
        Verb::Resume => resume::resume(args, &arguments, &compose, client)?,
        Verb::Ps => list::ps(&arguments, &compose, client)?,
        Verb::Port => list::port(&arguments, &compose, client)?,
        Verb::Local | Verb::Other => None,
    };
    match done {
        Some(code) => Ok(code),
        None => Err(compose.exec(&arguments.command)),
    }
}
