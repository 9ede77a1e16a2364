//! `weft config`: shows and changes this host's options.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use serde::Serialize;
use weft_daemon::service;
use weft_host::config::settings::{self, Key, Setting, Source};
use weft_host::config::{DEFAULT_FILE, FileConfig, Options, UpConfig, edit, kernel_hostname};
use weft_host::system::{saved_text, whole_file};
use weft_model::control::Status;

use super::environment::{Environment, need_root};
use super::lifecycle::{check_restart, daemon_status, replace_daemon};
use super::option_notes;
use crate::client::Client;
use crate::show;

#[derive(Debug, Args)]
#[command(after_help = "\
Without a command, it shows each option in force, and where it comes from.

Examples:
  weft config set metrics 127.0.0.1:9783
  weft config set allow-host 5432 53/udp
  weft --on h1,h2,h3 config unset metrics")]
pub(crate) struct ConfigArgs {
    #[command(subcommand)]
    command: Option<ConfigCommand>,
    /// Print JSON instead of text
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Show each option in force, and where it comes from
    #[command(aliases = ["list", "show"])]
    Ls,
    /// Write an option to the configuration file, and apply it without breaking connections
    Set {
        /// A key that `weft config` shows
        key: String,
        /// The value, or all items of a list
        #[arg(required = true)]
        value: Vec<String>,
    },
    /// Reset an option to its default, without breaking connections
    Unset {
        /// A key that `weft config` shows
        key: String,
    },
    /// Check that weft can restart with the configuration file
    Check,
}

/// Result of `set` and `unset`.
#[derive(Serialize)]
struct Outcome {
    #[serde(flatten)]
    setting: Setting,
    changed: bool,
}

/// The running daemon, or the one that `weft up` would start.
struct Target {
    client: Client,
    status: Option<Status>,
    flags: Options,
}

pub(super) fn run(args: &ConfigArgs, environment: &Environment) -> Result<()> {
    need_root("weft config")?;
    let target = Target::find(environment)?;

    let (name, value) = match &args.command {
        None | Some(ConfigCommand::Ls) => {
            show::data(args.json, &target.settings()?, |all| table(all));
            option_notes::unapplied(&target.client);
            return Ok(());
        }
        Some(ConfigCommand::Check) => {
            let config = target.next_config()?;
            if let Some(status) = &target.status {
                check_restart(&config, status)?;
            }
            option_notes::overridden(&settings::in_force(&config, &Options::default(), &[]));
            let valid = serde_json::json!({"valid": true});
            show::data(args.json, &valid, |_| {
                "the configuration is valid".to_owned()
            });
            return Ok(());
        }
        Some(ConfigCommand::Set { key, value }) => (key, Some(value.join(","))),
        Some(ConfigCommand::Unset { key }) => (key, None),
    };

    let name = name.trim_start_matches("publish.");
    let outcome = change(&target, name, value.as_deref())
        .with_context(|| format!("can't change {name} in {}", target.path().display()))?;
    show::data(args.json, &outcome, |Outcome { setting, changed }| {
        let verb = if *changed { "is now" } else { "is already" };
        format!("{} {verb} {}", setting.key, value_text(setting))
    });
    Ok(())
}

impl Target {
    fn find(environment: &Environment) -> Result<Self> {
        let client = environment.client()?;
        let status = daemon_status(&client)?;
        let flags = if status.is_some() {
            client.get("/v1/asked")?
        } else {
            eprintln!("weft: note: weft is not running; the options apply to the next: weft up");
            Options {
                file: environment.file_flag.clone(),
                run_dir: environment.run_dir_flag.clone(),
                ..settings::variables()
            }
        };

        let target = Self {
            client,
            status,
            flags,
        };
        if let Some(named) = &environment.file_flag
            && named != target.path()
        {
            bail!(
                "the daemon reads {}; to use the other file: weft up --config {}",
                target.path().display(),
                named.display()
            );
        }
        Ok(target)
    }

    fn path(&self) -> &Path {
        self.flags
            .file
            .as_deref()
            .unwrap_or(Path::new(DEFAULT_FILE))
    }

    fn next_config(&self) -> Result<UpConfig> {
        let file = FileConfig::load(self.flags.file.as_deref())?;
        self.flags.clone().check(file, &kernel_hostname())
    }

    fn settings(&self) -> Result<Vec<Setting>> {
        match self.status {
            Some(_) => self.client.get_recent("/v1/config"),
            None => Ok(settings::in_force(
                &self.next_config()?,
                &settings::variables(),
                &[],
            )),
        }
    }

    fn setting(&self, key: Key) -> Result<Setting> {
        let found = self
            .settings()?
            .into_iter()
            .find(|row| row.key == key.name());
        found.context("the running daemon does not know this option; first run: weft restart")
    }
}

fn change(target: &Target, name: &str, value: Option<&str>) -> Result<Outcome> {
    let key = Key::parse(name)?;
    let running = target
        .status
        .as_ref()
        .map(|_| target.setting(key))
        .transpose()?;
    check_changeable(key, running.as_ref().map(|setting| setting.source))?;

    let saved = SavedFile::read(target.path())?;
    let text = saved.text()?;
    let edited = edit::with(&text, name, value)?;
    let file = FileConfig::parse(&edited)?;
    let is_in_file = FileConfig::parse(&text).is_ok_and(|before| before == file);

    let next = key
        .removed_from(&target.flags)
        .check(file, &kernel_hostname())?;
    weft_daemon::logfile::parse_filter(&next.log)?;
    let needs_restart = running.is_some_and(|setting| {
        key.given_in(&target.flags).is_some()
            || setting.in_file.as_ref() != next.in_file.get(key.name())
    });
    let replaced = target.status.as_ref().filter(|_| needs_restart);
    if let Some(status) = replaced {
        check_restart(&next, status)?;
    }

    if !is_in_file {
        saved.replace(&edited)?;
    }
    let applied = match replaced {
        Some(status) => restart(target, next, status),
        None if target.status.is_none() => service::forget_flag(&next, key),
        None => Ok(()),
    };
    if let Err(error) = applied {
        return match go_back(target, &saved) {
            Ok(()) => Err(error.context("the file and the daemon are as before")),
            Err(second) => bail!("{error:#}; going back failed too: {second:#}"),
        };
    }

    Ok(Outcome {
        setting: target.setting(key)?,
        changed: !is_in_file || needs_restart,
    })
}

fn check_changeable(key: Key, source: Option<Source>) -> Result<()> {
    match key.name() {
        "range" => bail!("a cluster keeps its range; for a new cluster: weft up --range CIDR"),
        "state-dir" | "run-dir" => {
            bail!(
                "weft's directories can't change while it uses them: run weft down, move the \
                   directory, and edit the file"
            )
        }
        _ => {}
    }

    if source == Some(Source::Variable) || key.given_in(&settings::variables()).is_some() {
        bail!(
            "the variable {} overrides the file; remove it from the shell or service that starts \
             weft, and run: weft restart",
            key.variable()
        );
    }
    if source == Some(Source::CommandLine) {
        bail!(
            "--{} in the command that starts the daemon overrides the file; change it there",
            key.flag()
        );
    }
    Ok(())
}

/// Replaces the daemon, and prints the warnings that are new.
fn restart(target: &Target, next: UpConfig, status: &Status) -> Result<()> {
    let summary = replace_daemon(&target.client, next, status)?;
    for warning in summary
        .warnings
        .iter()
        .filter(|text| !status.warnings.contains(text))
    {
        eprintln!("weft: warning: {warning}");
    }
    Ok(())
}

fn go_back(target: &Target, saved: &SavedFile) -> Result<()> {
    saved.restore()?;

    // systemd stops the old daemon before it starts the new one. In a handover it continues.
    if target.flags.foreground {
        service::restart(Some(&target.next_config()?))?;
    } else if target.status.is_some() && daemon_status(&target.client)?.is_none() {
        service::start_in_background(&target.next_config()?)?;
    }
    Ok(())
}

/// The configuration file before a change.
struct SavedFile {
    /// Without symbolic links, so that a link into a repository stays one.
    path: PathBuf,
    /// `None` if there was no file.
    bytes: Option<Vec<u8>>,
    mode: u32,
    /// Keeps a second `weft config set` from undoing this one.
    _lock: nix::fcntl::Flock<fs::File>,
}

impl SavedFile {
    fn read(path: &Path) -> Result<Self> {
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let directory = path.parent().context("it is a directory")?;
        fs::create_dir_all(directory)?;
        let lock = nix::fcntl::Flock::lock(
            fs::File::open(directory)?,
            nix::fcntl::FlockArg::LockExclusiveNonblock,
        );
        let lock = lock
            .ok()
            .context("another command is changing it; try again")?;

        let (bytes, mode) = match fs::metadata(&path) {
            Ok(found) if found.is_file() => (Some(fs::read(&path)?), found.permissions().mode()),
            Ok(_) => bail!("it is not a regular file"),
            Err(error) if error.kind() == ErrorKind::NotFound => (None, 0o644),
            Err(error) => return Err(error.into()),
        };
        Ok(Self {
            path,
            bytes,
            mode,
            _lock: lock,
        })
    }

    fn text(&self) -> Result<String> {
        saved_text::read_from(self.bytes.as_deref().unwrap_or_default())
    }

    fn replace(&self, text: &str) -> std::io::Result<()> {
        let has_crlf = self.bytes.iter().flatten().any(|byte| *byte == b'\r');
        let text = text.replace('\n', if has_crlf { "\r\n" } else { "\n" });
        whole_file::replace(&self.path, text.as_bytes(), self.mode)
    }

    fn restore(&self) -> std::io::Result<()> {
        match &self.bytes {
            Some(bytes) => whole_file::replace(&self.path, bytes, self.mode),
            None if self.path.exists() => fs::remove_file(&self.path),
            None => Ok(()),
        }
    }
}

fn value_text(setting: &Setting) -> String {
    match settings::text(&setting.value) {
        _ if setting.value.is_null() => "not set".to_owned(),
        text if text.is_empty() => "none".to_owned(),
        text => text,
    }
}

fn table(all: &[Setting]) -> String {
    let rows = all.iter().map(|setting| {
        vec![
            setting.key.clone(),
            value_text(setting),
            option_notes::source_text(setting),
        ]
    });
    show::table(&["KEY", "VALUE", "FROM"], rows).unwrap_or_default()
}
