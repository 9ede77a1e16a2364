//! The flags and variables that the successor of a running daemon gets.

use anyhow::{Result, bail};
use weft_client::{Client, routes};
use weft_daemon::service;
use weft_host::config::settings::{self, Key, Setting, Source};
use weft_host::config::{DEFAULT_RUN_DIR, DEFAULT_STATE_DIR, FileConfig, Options, directory};
use weft_model::control::Status;

pub(super) const FIXED_DIRECTORIES: &str = "weft's directories can't change while it uses them: run weft down, move the directory, and \
     edit the file";

/// Whether `systemctl reload weft` runs this process, which then has the next start's variables.
pub(super) fn is_reload() -> bool {
    let main = std::env::var("MAINPID").ok();
    main.and_then(|pid| pid.parse().ok())
        .is_some_and(service::runs)
}

/// A handover passes the `current` flags on. systemd starts from the unit and the stored flags.
pub(super) fn flags(client: &Client, current: &Options, status: &Status) -> Result<Options> {
    if !current.foreground || !service::runs(status.pid) {
        return Ok(current.clone());
    }

    let in_force: Vec<Setting> = client.get(&routes::CONFIG)?;
    let variables = is_reload().then(settings::variables).transpose()?;
    let mut given = of_unit(current, &in_force, variables);
    let state_dir = directory(current.state_dir.clone(), DEFAULT_STATE_DIR)?;
    let stored = service::stored_flags(&state_dir);

    // The unit's process chooses its directories before it can read the stored flags.
    given
        .file
        .take_if(|file| stored.file.as_ref() == Some(file));
    let file = FileConfig::directories(given.file.as_deref());
    let chosen = given.clone().over(&file.options);
    if directory(chosen.state_dir, DEFAULT_STATE_DIR)? != state_dir
        || Some(directory(chosen.run_dir, DEFAULT_RUN_DIR)?) != current.run_dir
    {
        bail!(FIXED_DIRECTORIES);
    }
    Ok(given.over(&stored))
}

/// Returns the unit's command line over its `variables`, or else over those of the running daemon.
fn of_unit(current: &Options, in_force: &[Setting], variables: Option<Options>) -> Options {
    let others = in_force.iter().filter(|setting| match setting.source {
        Source::CommandLine => false,
        Source::Variable => variables.is_some(),
        Source::Default | Source::State | Source::File | Source::Flag => true,
    });
    let keys = others.filter_map(|setting| Key::parse(&setting.key).ok());
    let flags: Vec<String> = keys.map(Key::flag).collect();
    current.without(&flags).over(&variables.unwrap_or_default())
}
