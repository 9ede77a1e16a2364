//! `weft config`: shows and changes this host's options.

mod contact;

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use clap::{Args, Subcommand};
use serde::Serialize;
use weft_client::{Client, routes};
use weft_daemon::service::{self, FlagsFile};
use weft_host::config::settings::{self, Key, Setting, Source};
use weft_host::config::{DEFAULT_FILE, FileConfig, Options, UpConfig, edit, kernel_hostname};
use weft_host::system::{saved_text, whole_file};
use weft_model::command;
use weft_model::control::Status;

use super::environment::{Environment, need_root};
use super::lifecycle::{
    check_replaceable, check_restart, confirm_ports, daemon_status, replace_daemon,
};
use super::next_start::{self, FIXED_DIRECTORIES};
use super::{StateArgs, option_notes};
use crate::show;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time in which a new name takes effect if the other members answer.
const RENAME_TIMEOUT: Duration = Duration::from_secs(3);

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
    /// Print the value of one option
    Get {
        /// A key that `weft config` shows
        key: String,
    },
    /// Write an option to the configuration file, and apply it without breaking connections
    Set {
        /// A key that `weft config` shows
        key: String,
        /// The value, or all items of a list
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

/// The running daemon, or the one that starts next.
struct Target {
    client: Client,
    status: Option<Status>,
    flags: Options,
    /// Whether the stored flags belong to a daemon that reads the same file.
    owns_stored_flags: bool,
}

pub(super) fn run(args: &ConfigArgs, environment: &Environment) -> Result<()> {
    need_root("weft config")?;
    let mut target = Target::find(environment)?;

    let (name, value) = match &args.command {
        None | Some(ConfigCommand::Ls) => {
            show::data(args.json, &target.settings()?, |all| table(all));
            note_file(&target);
            return Ok(());
        }
        Some(ConfigCommand::Get { key }) => {
            let setting = target.setting(Key::parse(key.trim_start_matches("publish."))?)?;
            show::data(args.json, &setting, |setting| {
                settings::text(&setting.value)
            });
            return Ok(());
        }
        Some(ConfigCommand::Check) => {
            let config = target.next_config()?;
            if let Some(status) = &target.status {
                check_restart(&config, status)?;
            }
            if let Ok(all) = target.settings() {
                option_notes::overridden(&all, &config.in_file);
            }
            let valid = serde_json::json!({"valid": true});
            show::data(args.json, &valid, |_| {
                "the configuration is valid".to_owned()
            });
            return Ok(());
        }
        Some(ConfigCommand::Set { key, value }) => {
            let (name, value) = assignment(key, value)?;
            (name, Some(value))
        }
        Some(ConfigCommand::Unset { key }) => (key.as_str(), None),
    };

    let name = name.trim_start_matches("publish.");
    let failure = format!("can't change {name} in {}", target.path().display());
    if value.is_none()
        && let Err(unknown) = Key::parse(name)
    {
        remove_unknown(target.path(), name, unknown).context(failure)?;
        let removed = serde_json::json!({"key": name, "changed": true});
        show::data(args.json, &removed, |_| {
            format!("removed the unknown key {name}")
        });
        note_file(&target);
        return Ok(());
    }

    let outcome = change(&mut target, name, value.as_deref()).context(failure)?;
    show::data(args.json, &outcome, |Outcome { setting, changed }| {
        if let Some(name) = waiting_name(setting) {
            return format!(
                "name is still {}: the change to {name} waits for the other hosts",
                value_text(setting)
            );
        }
        let verb = if *changed { "is now" } else { "is already" };
        format!("{} {verb} {}", setting.key, value_text(setting))
    });
    Ok(())
}

/// Reads `KEY VALUE...` and `KEY=VALUE...`.
fn assignment<'a>(key: &'a str, values: &[String]) -> Result<(&'a str, String)> {
    match key.split_once('=') {
        Some((name, first)) => Ok((name, [&[first.to_owned()], values].concat().join(","))),
        None if values.is_empty() => bail!(
            "the value is missing: {}",
            command!("weft config set {} VALUE", key)
        ),
        None => Ok((key, values.join(","))),
    }
}

/// Fails with `unknown` if the file lacks the key too.
fn remove_unknown(path: &Path, name: &str, unknown: anyhow::Error) -> Result<()> {
    let saved = SavedFile::read(path)?;
    let edited = edit::without_unknown(&saved.text()?, name)?.ok_or(unknown)?;
    Ok(saved.replace(&edited)?)
}

/// Names a mistake in the file, or else its unapplied keys.
fn note_file(target: &Target) {
    match FileConfig::load(target.flags.file.as_deref()) {
        Ok(_) => option_notes::unapplied(&target.client),
        Err(error) => eprintln!("weft: note: {error:#}"),
    }
}

impl Target {
    fn find(environment: &Environment) -> Result<Self> {
        let client = environment.client()?;
        let status = daemon_status(&client)?;
        let target = match status {
            Some(_) => Self {
                flags: client.get(&routes::GIVEN_OPTIONS)?,
                client,
                status,
                owns_stored_flags: true,
            },
            // The unit's daemon runs, but with another run directory.
            None if next_start::is_reload() => bail!(FIXED_DIRECTORIES),
            None => Self::stopped(client, environment)?,
        };

        if let Some(named) = &environment.file_flag
            && named != target.path()
        {
            bail!(
                "the daemon reads {}; to use the other file: {}",
                target.path().display(),
                command!("weft up --config {}", named.display())
            );
        }
        Ok(target)
    }

    fn stopped(client: Client, environment: &Environment) -> Result<Self> {
        eprintln!("weft: note: weft is not running; the options apply to its next start");
        let given = Options {
            file: environment.file_flag.clone(),
            run_dir: environment.run_dir_flag.clone(),
            ..settings::variables()?
        };
        let state_dir = environment.state_dir(&StateArgs {
            state_dir: given.state_dir.clone(),
        })?;

        let (flags, stored) = match service::boot_flags(&environment.run_dir()?, &state_dir) {
            Some(stored) => (given.over(&stored), stored),
            None => (given, service::last_flags(&state_dir)),
        };
        Ok(Self {
            client,
            status: None,
            owns_stored_flags: file_of(&stored) == file_of(&flags),
            flags,
        })
    }

    fn path(&self) -> &Path {
        file_of(&self.flags)
    }

    fn next_flags(&self) -> Result<Options> {
        match &self.status {
            Some(status) => next_start::flags(&self.client, &self.flags, status),
            None => Ok(self.flags.clone()),
        }
    }

    fn next_config(&self) -> Result<UpConfig> {
        with_file(self.next_flags()?)
    }

    fn settings(&self) -> Result<Vec<Setting>> {
        match self.status {
            Some(_) => Ok(self.client.get(&routes::CONFIG)?),
            None => Ok(settings::in_force(
                &self.next_config()?,
                &settings::variables()?,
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

fn file_of(flags: &Options) -> &Path {
    flags.file.as_deref().unwrap_or(Path::new(DEFAULT_FILE))
}

fn with_file(flags: Options) -> Result<UpConfig> {
    let file = FileConfig::load(flags.file.as_deref())?;
    flags.check(file, &kernel_hostname())
}

fn change(target: &mut Target, name: &str, value: Option<&str>) -> Result<Outcome> {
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
        .removed_from(&target.next_flags()?)
        .check(file, &kernel_hostname())?;
    weft_daemon::logfile::parse_filter(&next.log)?;
    let needs_restart = running.as_ref().is_some_and(|setting| {
        key.given_in(&target.flags).is_some()
            || setting.in_file.as_ref() != next.in_file.get(key.name())
    });
    let replaced = if needs_restart {
        target.status.as_ref()
    } else {
        None
    };
    if let Some(status) = replaced {
        check_replaceable(&target.flags, status)?;
        check_only_change(key, &target.settings()?, &next)?;
        check_restart(&next, status)?;
        confirm_ports(&target.client, &next)?;
    }

    let stored = FlagsFile::read(&next.state_dir);
    if !is_in_file {
        saved.replace(&edited)?;
    }
    let applied = match replaced {
        Some(status) => restart(target, key, &next, status).map(|()| true),
        None if target.status.is_none() && target.owns_stored_flags => {
            service::forget_flag(&next, key)
        }
        None => Ok(false),
    };
    let has_effect = applied.map_err(|error| {
        let flags = stored.restore(&next.state_dir);
        let daemon = running.map_or(Ok(()), |setting| restore_daemon(target, &saved, &setting));
        let file = saved.restore().context("can't restore the file");
        match flags.and(daemon).and(file) {
            Ok(()) => error.context("the file and the daemon are as before"),
            Err(second) => anyhow!("{error:#}; going back failed too: {second:#}"),
        }
    })?;

    target.flags = key.removed_from(&target.flags);
    Ok(Outcome {
        setting: settled(target, key)?,
        changed: !is_in_file || has_effect,
    })
}

/// Returns the file's name for this host, if the cluster does not have it yet.
fn waiting_name(setting: &Setting) -> Option<String> {
    let wanted = setting.in_file.as_ref()?;
    (setting.key == "name" && setting.source == Source::State).then(|| settings::text(wanted))
}

/// Reads a setting, and gives a new name time to take effect.
fn settled(target: &Target, key: Key) -> Result<Setting> {
    let deadline = Instant::now() + RENAME_TIMEOUT;
    loop {
        let setting = target.setting(key)?;
        if waiting_name(&setting).is_none() || Instant::now() > deadline {
            return Ok(setting);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Fails if a restart would also apply edits of other keys.
fn check_only_change(key: Key, in_force: &[Setting], next: &UpConfig) -> Result<()> {
    let mut others = option_notes::pending(in_force, &next.in_file);
    others.retain(|other| *other != key.name());
    if !others.is_empty() {
        bail!(
            "the file has unapplied changes of {}; undo them, or first apply them: weft restart",
            others.join(", ")
        );
    }
    Ok(())
}

fn check_changeable(key: Key, source: Option<Source>) -> Result<()> {
    if key.name() == "range" {
        bail!("a cluster keeps its range; for a new cluster: weft up --range CIDR");
    }
    if key.is_fixed() {
        bail!(FIXED_DIRECTORIES);
    }

    if source == Some(Source::Variable) || key.given_in(&settings::variables()?).is_some() {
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

/// Replaces the daemon, waits for the other members, and prints the warnings that are new.
fn restart(target: &Target, key: Key, next: &UpConfig, status: &Status) -> Result<()> {
    // A name affects no path, and the cluster would keep it if this host went back.
    let members = (key.name() != "name")
        .then(|| contact::answering(&target.client))
        .transpose()?;

    if target.flags.foreground {
        // `next` has the unit's variables, which must not become stored flags.
        service::forget_flag(next, key)?;
        service::restart(None)?;
    } else {
        replace_daemon(&target.client, next.clone(), status)?;
    }
    contact::wait_for(members.unwrap_or_default(), &target.client)?;

    // The summary of the start lacks the warnings of the daemon's tasks.
    let warnings = target.client.get(&routes::STATUS)?.warnings;
    for warning in warnings
        .iter()
        .filter(|text| !status.warnings.contains(text))
    {
        eprintln!("weft: warning: {warning}");
    }
    Ok(())
}

/// Starts a daemon with the setting as it was `before`, unless the old daemon still runs.
fn restore_daemon(target: &Target, saved: &SavedFile, before: &Setting) -> Result<()> {
    // systemd stops the old daemon before it starts the new one. In a handover it continues.
    let running = match target.flags.foreground {
        true => None,
        false => daemon_status(&target.client)?,
    };
    if let Some(now) = &running
        && let Some(old) = &target.status
        && now.pid == old.pid
    {
        return Ok(());
    }

    // The saved file may have an unapplied value for this key, with which no daemon starts.
    let value = before.in_file.as_ref().map(settings::text);
    saved.replace(&edit::with(&saved.text()?, &before.key, value.as_deref())?)?;
    if target.flags.foreground {
        return service::restart(None);
    }

    let config = with_file(target.flags.clone())?;
    match running {
        Some(status) => replace_daemon(&target.client, config, &status).map(drop),
        None => service::start_in_background(&config).map(drop),
    }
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
        whole_file::create_readable_directory(directory)?;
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
