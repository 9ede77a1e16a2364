//! `weft backup` and `weft restore`.

use std::fs::File;
use std::io::{IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::json;
use weft_client::{Client, routes};
use weft_host::config::{DEFAULT_FILE, Options};
use weft_host::system::whole_file;

use super::environment::Environment;
use super::{JsonFlag, StateArgs};
use crate::show;

#[derive(Debug, Args)]
#[command(after_help = "\
The backup is a tar archive with this host's key and the cluster's secret. Only root can read it.

Examples:
  weft backup weft.tar
  weft backup - | age -r RECIPIENT > weft.tar.age")]
pub(crate) struct BackupArgs {
    /// File to create or replace, or - for standard output
    pub(super) file: PathBuf,
    #[command(flatten)]
    json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The daemon must be stopped. At its next start, it fetches newer records from the other hosts.
Never restore one backup on two hosts.

Examples:
  weft down && weft restore weft.tar && weft up")]
pub(crate) struct RestoreArgs {
    /// File of `weft backup`, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    state: StateArgs,
    #[command(flatten)]
    json: JsonFlag,
}

pub(super) fn backup(args: &BackupArgs, client: &Client) -> anyhow::Result<()> {
    let is_output = args.file == Path::new("-");
    ensure!(
        !is_output || !std::io::stdout().is_terminal(),
        "the backup is binary, and contains secrets; give a file, or redirect the output"
    );

    let archive = client.download(&routes::BACKUP);
    let archive = archive.map_err(|error| client.with_remedy(error))?;
    if is_output {
        std::io::stdout().write_all(&archive)?;
    } else {
        let file = args.file.display();
        save(&args.file, &archive).with_context(|| format!("can't write {file}"))?;
        let saved = json!({ "file": file.to_string(), "bytes": archive.len() });
        show::data(args.json.json, &saved, |_| {
            format!("saved this node in {file}; it contains secret keys")
        });
    }

    // The backup is complete, so a failure here is not the command's.
    if client
        .get(&routes::STATUS)
        .is_ok_and(|status| status.nodes == 1)
    {
        eprintln!("weft: note: this backup knows no other host; replace it when one has joined");
    }
    let flags: Options = client.get(&routes::GIVEN_OPTIONS).unwrap_or_default();
    let configuration = flags.file.as_deref().unwrap_or(Path::new(DEFAULT_FILE));
    if configuration.exists() {
        eprintln!(
            "weft: note: the backup lacks the configuration; also save {}",
            configuration.display()
        );
    }
    Ok(())
}

/// Replaces the file only with a complete backup.
fn save(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let is_special = std::fs::metadata(path).is_ok_and(|file| !file.is_file());
    ensure!(!is_special, "it is no regular file");

    let mut new = path.as_os_str().to_owned();
    new.push(format!(".{}.part", std::process::id()));
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&new)?;

    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    let saved = written.and_then(|()| whole_file::put_in_place(new.as_ref(), path));
    if saved.is_err() {
        let _ = std::fs::remove_file(&new);
    }
    Ok(saved?)
}

pub(super) fn restore(args: &RestoreArgs, environment: &Environment) -> anyhow::Result<()> {
    // A daemon whose state directory was deleted has no lock there.
    match environment.client()?.get(&routes::STATUS.untyped()) {
        Err(error) if error.is_not_running() => {}
        _ => bail!("weft is running on this host; first run: weft down"),
    }

    let file = match args.file == Path::new("-") {
        true => Path::new("/dev/stdin"),
        false => &args.file,
    };
    let state_dir = environment.state_dir(&args.state)?;
    let node = weft_daemon::restore_backup(file, &state_dir)?.short();

    let flags = weft_daemon::restored_options(&state_dir)
        .unwrap_or_default()
        .flags();
    let options = match flags.as_slice() {
        [] => String::new(),
        flags => format!(" with {}", flags.join(" ")),
    };
    show::data(
        args.json.json,
        &json!({ "node": node, "flags": flags }),
        |_| format!("restored node {node}{options}; to start it: weft up"),
    );
    eprintln!(
        "weft: note: containers that were attached after the backup lose their network; restart \
         them after weft up. If hosts have joined since, wait until weft node ls shows them before \
         you invite or remove any"
    );
    Ok(())
}
