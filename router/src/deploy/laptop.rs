//! `weft compose` for a deployed project: in its directory on a machine without a daemon, and by its
//! name on one of its hosts.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use weft_client::Client;
use weft_compose::arguments::{Arguments, StartKind, Verb};
use weft_deploy::settings::Settings;
use weft_model::command;
use weft_model::compose::ServiceOnHost;
use weft_model::objects::ServiceState;
use weft_model::shell::quoted;

use super::reader::{Location, Reader};
use super::receiver::directory_of;
use crate::compose::search::nearest_directory;
use crate::compose::{self, ComposeArgs};
use crate::remote::{self, Host, RunRequest, Ssh};

/// Commands that print facts about the containers of one host.
const PRINTING: [&str; 5] = ["ps", "logs", "events", "top", "images"];

/// Returns the name and the hosts of the project here, if its file has hosts.
fn with_hosts(arguments: &Arguments) -> Result<Option<(String, Vec<String>)>> {
    let location = Location {
        files: arguments.files().map(PathBuf::from).collect(),
        env_files: arguments.env_files().map(PathBuf::from).collect(),
        directory: arguments.project_directory().map(PathBuf::from),
        name: arguments.project_name().map(str::to_owned),
    };
    // Compose must get to read a pipe itself, and reports a file that it can't read.
    let is_repeatable = location
        .files
        .iter()
        .chain(&location.env_files)
        .all(|path| path.is_file());
    let file = is_repeatable
        .then(|| Reader::new(&location, &[])?.file(&[]))
        .and_then(Result::ok);
    let Some((file, _)) = file.filter(|(file, _)| !file["x-weft"]["hosts"].is_null()) else {
        return Ok(None);
    };
    let hosts = Settings::of(&file)?.targets(&[], &[])?.hosts;
    Ok(Some((
        file["name"].as_str().unwrap_or_default().to_owned(),
        hosts,
    )))
}

/// Returns the flag that tells other hosts which project `weft --on HOSTS compose` means here.
pub(crate) fn project_flag(args: &ComposeArgs) -> Option<OsString> {
    let arguments = Arguments::read(&args.words);
    let is_stated = arguments.files().next().is_some()
        || arguments.project_name().is_some()
        || arguments.project_directory().is_some();
    let (name, _) = (!is_stated)
        .then(|| with_hosts(&arguments).ok()?)
        .flatten()?;
    Some(format!("--project-name={name}").into())
}

pub(crate) fn compose(args: &ComposeArgs, client: &Client) -> Result<ExitCode> {
    let arguments = Arguments::read(&args.words);
    if client.has_no_socket()
        && arguments.verb() != Verb::Other
        && let Some((project, hosts)) = with_hosts(&arguments)?
    {
        return on_hosts(&arguments, &project, &hosts);
    }

    // The directory in which `--on` starts can have the file of another project.
    let names_file = arguments.files().next().is_some() || arguments.project_directory().is_some();
    if let Some(directory) = arguments
        .project_name()
        .filter(|_| !names_file)
        .and_then(directory_of)
    {
        if matches!(arguments.verb(), Verb::Start(_))
            && nearest_directory().is_some_and(|here| here != directory)
        {
            eprintln!(
                "weft: note: using the deployed file in {}; for another one, pass -f",
                directory.display()
            );
        }
        std::env::set_current_dir(&directory)
            .with_context(|| format!("can't enter {}", directory.display()))?;
    }
    compose::run(args, client)
}

/// Runs a command that only prints on all these hosts at once.
pub(crate) fn merged(names: &[String], words: &[OsString]) -> Result<ExitCode> {
    let ssh = Ssh::new()?;
    let (hosts, silent) = remote::connect(&ssh, names)?;
    let is_ok = remote::merge(&hosts.iter().collect::<Vec<_>>(), words)?;
    Ok(u8::from(!is_ok || !silent.is_empty()).into())
}

/// Returns a host's own rows of `weft compose ps`.
fn own_rows(host: &Host<'_>, project: &str) -> Result<Vec<ServiceOnHost>> {
    let printed = host.weft(
        &format!("compose --project-name={} ps --json", quoted(project)),
        &[],
    )?;
    let mut rows: Vec<ServiceOnHost> = serde_json::from_str(&printed)?;
    rows.retain(|row| row.local && !row.spare && row.state != ServiceState::Removed);
    Ok(rows)
}

fn on_hosts(arguments: &Arguments, project: &str, names: &[String]) -> Result<ExitCode> {
    let verb = arguments.command[0].to_string_lossy();
    let mut words: Vec<OsString> =
        vec!["compose".into(), format!("--project-name={project}").into()];
    words.extend(arguments.command.iter().cloned());

    let is_shared =
        verb == "port" || (verb == "ps" && arguments.has_only(&["-a", "--all", "--json"]));
    let rest = words[1..]
        .iter()
        .map(|word| word.to_string_lossy().into_owned());
    let rest: Vec<String> = rest.collect();
    let with_hosts = |hosts: &str| command!("weft --on {} compose", hosts).args(&rest);
    match arguments.verb() {
        Verb::Start(StartKind::Up) => {
            bail!("this machine is no host of {project}; to update its hosts, run: weft deploy")
        }
        Verb::Start(StartKind::Run) => {}
        _ if is_shared || verb == "exec" || PRINTING.contains(&&*verb) => {}
        _ => bail!(
            "this command changes {project}, so name its hosts, as in: {}",
            with_hosts(&names.join(","))
        ),
    }

    let wanted = |row: &ServiceOnHost| {
        arguments.operands.is_empty() || arguments.operands.contains(&row.service)
    };
    let ssh = Ssh::new()?;
    let mut hosts = Vec::new();
    let mut is_complete = true;
    for name in names {
        let found =
            Host::connect(&ssh, name).and_then(|host| Ok((own_rows(&host, project)?, host)));
        match found {
            // It is to run once, and where its image is.
            Ok((rows, _)) if verb == "run" && rows.iter().any(wanted) => {
                bail!(
                    "this command starts a container, so name its host, as in: {}",
                    with_hosts(name)
                )
            }
            Ok((rows, _))
                if is_shared
                    || (verb == "exec"
                        && rows.iter().any(|row| wanted(row) && row.state.is_running())) =>
            {
                drop(ssh);
                let request = RunRequest {
                    hosts: vec![name.clone()],
                    words,
                    input: None,
                    json: false,
                    can_defer: false,
                    restarts_replicas: false,
                };
                return remote::run(&request);
            }
            Ok((rows, host)) => {
                hosts.extend((verb != "exec" && rows.iter().any(wanted)).then_some(host))
            }
            Err(error) => {
                eprintln!("weft: {name}: {error:#}");
                is_complete = false;
            }
        }
    }

    if hosts.is_empty() {
        let what = if arguments.operands.is_empty() {
            project.to_owned()
        } else {
            arguments.operands.join(", ")
        };
        let state = if verb == "exec" { "running " } else { "" };
        bail!("no host that answers has a {state}container of {what}; see: weft compose ps");
    }
    let is_ok = remote::merge(&hosts.iter().collect::<Vec<_>>(), &words)?;
    Ok(u8::from(!is_ok || !is_complete).into())
}
