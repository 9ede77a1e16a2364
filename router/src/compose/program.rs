//! Runs the real Compose.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Seek};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Output, Stdio};
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, bail};
use nix::sys::memfd::{MFdFlags, memfd_create};
use weft_compose::arguments::Arguments;
use weft_compose::model::Model;

/// Directories in which Docker's command line finds its plugins, besides the user's own.
const PLUGIN_DIRECTORIES: [&str; 5] = [
    "/usr/local/lib/docker/cli-plugins",
    "/usr/local/libexec/docker/cli-plugins",
    "/usr/lib/docker/cli-plugins",
    "/usr/libexec/docker/cli-plugins",
    "/snap/docker/current/usr/libexec/docker/cli-plugins",
];
const STANDALONE: &str = "docker-compose";
const INSTALL: &str =
    "install Docker's package docker-compose-plugin, or docker-compose of Debian 13";

/// Compose with the user's flags for the project.
pub(crate) struct Compose {
    /// `docker compose` or `docker-compose`.
    program: &'static [&'static str],
    global: Vec<OsString>,
    /// Copy of standard input if the file is read from there, because Compose runs several times.
    input: Option<File>,
    /// The project with all profiles, once Compose has read it.
    complete_model: OnceLock<Model>,
}

/// Compose has refused a command, and has said why.
pub(super) struct Refused(Output);

impl Refused {
    /// Passes Compose's message and exit status on.
    pub(super) fn report(&self) -> ExitCode {
        eprint!("{}", String::from_utf8_lossy(&self.0.stderr));
        exit_code(self.0.status)
    }
}

fn exit_code(status: std::process::ExitStatus) -> ExitCode {
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    code.map_or(ExitCode::FAILURE, ExitCode::from)
}

fn failure_of(command: &mut Command) -> Result<Option<ExitCode>> {
    let status = command.status().context("can't run Compose")?;
    Ok((!status.success()).then(|| exit_code(status)))
}

/// Finds the names in lines of progress such as `Container shop-web-1  Recreate`.
fn ending_in(progress: &str) -> BTreeSet<String> {
    let words: Vec<&str> = progress.split_whitespace().collect();
    let names = words.windows(3).filter_map(|words| match words {
        ["Container", name, "Recreate" | "Stopping" | "Removing"] => Some((*name).to_owned()),
        _ => None,
    });
    names.collect()
}

/// Returns the directory of the user's settings for Docker's command line.
pub(super) fn docker_config() -> PathBuf {
    let home = || Path::new(&std::env::var_os("HOME").unwrap_or_default()).join(".docker");
    std::env::var_os("DOCKER_CONFIG").map_or_else(home, PathBuf::from)
}

fn is_pipe(file: &str) -> bool {
    fs::metadata(file).is_ok_and(|found| found.file_type().is_fifo())
}

pub(super) fn has_piped_variables(arguments: &Arguments) -> bool {
    let inherited = std::env::var("COMPOSE_ENV_FILES").unwrap_or_default();
    let mut files = arguments.env_files().chain(inherited.split(','));
    files.any(is_pipe)
}

fn is_in_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

fn succeeds(words: &[&str]) -> bool {
    let output = Command::new(words[0])
        .args(&words[1..])
        .stdin(Stdio::null())
        .output();
    output.is_ok_and(|output| output.status.success())
}

impl Compose {
    pub(crate) fn find(arguments: &Arguments) -> Result<Self> {
        let own = docker_config().join("cli-plugins");
        let mut directories = PLUGIN_DIRECTORIES
            .iter()
            .map(Path::new)
            .chain([own.as_path()]);
        let has_plugin = directories.any(|dir| dir.join(STANDALONE).is_file());

        // Asking Docker takes a tenth of a second, so the usual places come first.
        let program: &[&str] = if (has_plugin && is_in_path("docker"))
            || succeeds(&["docker", "compose", "version"])
        {
            &["docker", "compose"]
        } else if is_in_path(STANDALONE) {
            &[STANDALONE]
        } else {
            bail!("Docker Compose is not installed; {INSTALL}");
        };

        if let Some(pipe) = arguments.files().find(|file| is_pipe(file)) {
            bail!("{pipe} is a pipe, which Compose can't read twice; use a file, or: -f -");
        }
        let mut input = None;
        if arguments.files().any(|file| file == "-") {
            let mut copy = File::from(memfd_create("compose.yaml", MFdFlags::MFD_CLOEXEC)?);
            io::copy(&mut io::stdin(), &mut copy).context("can't read standard input")?;
            input = Some(copy);
        }

        Ok(Self {
            program,
            global: arguments.global.clone(),
            input,
            complete_model: OnceLock::new(),
        })
    }

    /// `otherwise` is standard input unless that has the file.
    pub(crate) fn command(
        &self,
        words: &[impl AsRef<OsStr>],
        otherwise: Stdio,
    ) -> io::Result<Command> {
        let mut command = Command::new(self.program[0]);
        command
            .args(&self.program[1..])
            .args(&self.global)
            .args(words);
        match self.input.as_ref() {
            Some(mut file) => {
                file.rewind()?;
                command.stdin(file.try_clone()?)
            }
            None => command.stdin(otherwise),
        };
        Ok(command)
    }

    /// Replaces this process, so that input, output, signals and exit status are Compose's.
    pub(super) fn exec(&self, words: &[OsString]) -> anyhow::Error {
        let error = match self.command(words, Stdio::inherit()) {
            Ok(mut command) => command.exec(),
            Err(error) => error,
        };
        anyhow!("can't run {}: {error}", self.program.join(" "))
    }

    /// Runs a command whose output is progress. Returns the exit status if it fails.
    pub(super) fn prepare(&self, words: &[&str]) -> Result<Option<ExitCode>> {
        failure_of(self.command(words, Stdio::null())?.stdout(io::stderr()))
    }

    /// Runs the user's command. Returns the exit status if it fails.
    pub(super) fn run(&self, words: &[OsString]) -> Result<Option<ExitCode>> {
        failure_of(&mut self.command(words, Stdio::inherit())?)
    }

    /// Stops and removes the containers of services that the file lacks. Returns the exit status if
    /// that fails.
    pub(super) fn remove(&self, project: &str, services: &[&str]) -> Result<Option<ExitCode>> {
        // With a name and without a file, Compose goes by the containers' labels.
        let mut command = Command::new(self.program[0]);
        command.args(&self.program[1..]);
        command.args(["--project-name", project, "rm", "--stop", "--force", "--"]);
        failure_of(
            command
                .args(services)
                .stdin(Stdio::null())
                .stdout(io::stderr()),
        )
    }

    /// Whether [`Self::model`] has returned the services of all profiles.
    pub(super) fn has_read_all_profiles(&self) -> bool {
        self.complete_model.get().is_some()
    }

    fn output(&self, words: &[&str]) -> Result<Result<Vec<u8>, Refused>> {
        let output = self
            .command(words, Stdio::null())?
            .output()
            .context("can't run Compose")?;
        if output.status.success() {
            return Ok(Ok(output.stdout));
        }
        if self.program == [STANDALONE] && !succeeds(&[STANDALONE, "ls", "--help"]) {
            bail!(
                "weft compose needs Docker Compose 2.24 or later, but this is version 1; {INSTALL}"
            );
        }
        Ok(Err(Refused(output)))
    }

    /// Returns the project with the services of all profiles. If one that is not enabled has an
    /// error, returns the enabled ones and `named`.
    pub(super) fn model(&self, named: &[String]) -> Result<Result<Model, Refused>> {
        if let Some(model) = self.complete_model.get() {
            return Ok(Ok(model.clone()));
        }

        let config = ["config", "--format", "json"];
        if let Ok(json) = self.output(&[&["--profile", "*"], &config[..]].concat())? {
            let model = Model::parse(&json)?;
            return Ok(Ok(self.complete_model.get_or_init(|| model).clone()));
        }

        let mut model = match self.output(&config)? {
            Ok(json) => Model::parse(&json)?,
            Err(refused) => return Ok(Err(refused)),
        };
        for name in named {
            if !model.services.contains_key(name)
                && let Ok(json) = self.output(&[&config[..], &[name]].concat())?
            {
                let mut more = Model::parse(&json)?;
                model.services.append(&mut more.services);
                model.networks.append(&mut more.networks);
            }
        }
        Ok(Ok(model))
    }

    /// Returns the services without a profile, and those whose profile is enabled.
    pub(super) fn enabled_services(&self, model: &Model) -> Result<Result<Vec<String>, Refused>> {
        if model
            .services
            .values()
            .all(|service| service.profiles.is_empty())
        {
            return Ok(Ok(model.services.keys().cloned().collect()));
        }
        let output = self.output(&["config", "--services"])?;
        Ok(output.map(|text| {
            String::from_utf8_lossy(&text)
                .lines()
                .map(str::to_owned)
                .collect()
        }))
    }

    /// Returns the hashes by which Compose decides whether to recreate the containers of these
    /// services. Empty if Compose refuses, so that all containers count as current.
    pub(super) fn config_hashes(&self, services: &[&String]) -> Result<BTreeMap<String, String>> {
        let names: Vec<&str> = services.iter().map(|name| name.as_str()).collect();
        let config = ["config", "--hash", &names.join(",")];
        let output = match self.output(&[&["--profile", "*"], &config[..]].concat())? {
            Ok(output) => output,
            // A profile that is not enabled can have an error.
            Err(_) => self.output(&config)?.unwrap_or_default(),
        };

        let text = String::from_utf8_lossy(&output);
        let pairs = text.lines().filter_map(|line| line.split_once(' '));
        Ok(pairs
            .map(|(name, hash)| (name.to_owned(), hash.to_owned()))
            .collect())
    }

    /// Returns the names of the containers that `up` with these arguments would replace or remove.
    /// Only a dry run agrees with Compose on that: `config --hash` differs from the containers'
    /// hashes for some files, and knows neither images nor dependents.
    pub(super) fn ending_containers(&self, selection: &[String]) -> Result<BTreeSet<String>> {
        let mut words = vec!["--ansi=never", "--progress=plain", "--dry-run"];
        words.extend(["up", "--no-start", "--no-build", "--pull=never"]);
        words.extend(selection.iter().map(String::as_str));

        let mut command = self.command(&words, Stdio::null())?;
        let output = command.output().context("can't run Compose")?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if !output.status.success() {
            eprintln!(
                "weft: warning: containers may stop without a drain or a successor, because \
                 Compose's dry run has failed: {}",
                text.trim().lines().last().unwrap_or_default()
            );
        }
        Ok(ending_in(&text))
    }

    /// Fails if Compose would use another engine than the one with this id, which weft serves.
    pub(super) fn check_engine(&self, id: &str) -> Result<()> {
        let settings = fs::read_to_string(docker_config().join("config.json")).unwrap_or_default();
        let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        if !is_set("DOCKER_HOST")
            && !is_set("DOCKER_CONTEXT")
            && !settings.contains("currentContext")
        {
            return Ok(());
        }

        let info = Command::new("docker")
            .args(["info", "--format", "{{.ID}}"])
            .stdin(Stdio::null())
            .output();
        let info = info.context("can't ask Docker which engine it uses")?;
        if String::from_utf8_lossy(&info.stdout).trim() != id {
            bail!(
                "Compose would use another Docker engine than this host's; unset DOCKER_HOST and \
                 DOCKER_CONTEXT, and run: docker context use default"
            );
        }
        Ok(())
    }
}
