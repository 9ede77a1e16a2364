//! `weft up --on`: makes all given hosts members of one cluster. Steps that are done already are
//! skipped, so that the command can be repeated after a failure.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::bail;
use serde::Serialize;
use weft_host::config::settings::{self, Key, Setting};
use weft_host::config::{Options, Token};
use weft_model::shell::quoted;
use weft_model::{command, succession};

use super::contact::{self, Member};
use super::entrance::{Entrance, Newcomer};
use super::host::{DoctorWarnings, Host, Status};
use super::invitation::Invitations;
use super::program::Program;
use super::ssh::Ssh;
use super::{addresses, connect, report};
use crate::show;

/// Arguments of the command.
pub(crate) struct UpRequest {
    pub(crate) on: Vec<String>,
    /// Flags for all hosts.
    pub(crate) flags: Options,
    /// Invitation to the cluster that all hosts shall be in.
    pub(crate) token: Option<Token>,
    /// Addresses of any of the hosts, besides those of their SSH connections.
    pub(crate) via: Vec<String>,
    /// The IP addresses of `--advertise`.
    pub(crate) advertised: Vec<SocketAddr>,
    /// Program to install instead of this one.
    pub(crate) program: Option<PathBuf>,
    pub(crate) json: bool,
}

/// Result for one host.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    /// As given on the command line.
    pub(crate) host: String,
    /// Name of the node.
    pub(crate) name: Option<String>,
    /// Address in the cluster.
    pub(crate) address: Option<std::net::Ipv4Addr>,
    /// The result, or the error. Programs compare it, so the words for success never change.
    pub(crate) done: String,
    /// The host is a member, and weft runs.
    pub(crate) up: bool,
    /// Texts of the findings that are new after an upgrade, by code.
    #[serde(skip_serializing_if = "DoctorWarnings::is_empty")]
    pub(crate) warnings: DoctorWarnings,
}

pub(crate) fn up(request: &UpRequest) -> anyhow::Result<ExitCode> {
    let ssh = Ssh::new()?;
    let program = Program::read(request.program.as_deref())?;
    let invitations = Invitations::new(request.token.as_ref())?;
    let (hosts, missing) = connect(&ssh, &request.on)?;

    let mut rows = Vec::new();
    let mut members = Vec::new();
    let mut newcomers = Vec::new();
    for host in hosts {
        let login = addresses::of_login(&host);
        match restart_member(&host) {
            // The host's own weft decides whether it can move without a loss.
            Ok(Some(status)) if invitations.is_for_another_cluster(&status) => {
                newcomers.push(Newcomer::new(host, login));
            }
            Ok(Some(status)) => {
                note_unapplied(&host, &request.flags);
                rows.push(row(&host, &status, "was up"));
                members.push(Member {
                    host,
                    status,
                    login,
                });
            }
            Ok(None) => newcomers.push(Newcomer::new(host, login)),
            Err(error) => rows.push(reported_failure(&host.name, &error)),
        }
    }
    check_same_cluster(&members)?;
    if !newcomers.is_empty() {
        for Member { host, status, .. } in &members {
            if let Some(why) = succession::obstacle(&status.version, &status.held_back_by) {
                bail!("{}: no host was added, because {why}", host.name);
            }
        }
    }

    let is_new = members.is_empty() && request.token.is_none();
    if is_new && let Some(broken) = rows.first() {
        bail!(
            "weft does not work on {}, which may already be in a cluster: nothing was changed",
            broken.host
        );
    }
    if is_new && !missing.is_empty() {
        bail!(
            "can't reach {}, which may already be in a cluster: nothing was changed",
            missing.join(", ")
        );
    }

    let entrance = Entrance {
        request,
        program: &program,
        invitations: &invitations,
    };
    rows.extend(entrance.admit_all(newcomers, &mut members)?);
    for (host, error) in contact::connect(&members, &request.via) {
        let failure = reported_failure(&host, &error);
        if let Some(row) = rows.iter_mut().find(|row| row.host == host) {
            (row.done, row.up) = (failure.done, false);
        }
    }
    note_namesakes(&members);

    rows.extend(
        missing
            .iter()
            .map(|name| failed(name, "can't be reached".to_owned())),
    );
    rows.sort_by_key(|row| request.on.iter().position(|name| *name == row.host));
    show::data(request.json, &rows, |rows| super::table_of(rows));

    if rows.iter().all(|row| row.up) {
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("weft: not all hosts are up; to retry the others, run the same command again");
    Ok(ExitCode::FAILURE)
}

/// Returns a member's status, after starting weft if necessary.
fn restart_member(host: &Host<'_>) -> anyhow::Result<Option<Status>> {
    let status = member_status(host)?;
    if status.is_some() || host.weft.is_none() || !host.has_state() {
        return Ok(status);
    }

    report(&host.name, "starting weft");
    host.weft("up", &[])?;
    member_status(host)
}

/// Returns `None` if weft is not running, and fails if the cluster no longer accepts the host.
pub(super) fn member_status(host: &Host<'_>) -> anyhow::Result<Option<Status>> {
    let status = host.status()?;
    if let Some(exclusion) = status.as_ref().and_then(|status| status.exclusion.as_ref()) {
        bail!("{exclusion}");
    }
    Ok(status)
}

/// Names the flags that a member does not get, because members keep their options.
fn note_unapplied(host: &Host<'_>, flags: &Options) {
    let given = Key::all().filter_map(|key| Some((key, key.given_in(flags)?)));
    let given: Vec<_> = given.collect();
    if given.is_empty() && flags.unset.is_empty() {
        return;
    }

    let listed = host.weft("config --json", &[]).unwrap_or_default();
    let in_force: Vec<Setting> = serde_json::from_str(&listed).unwrap_or_default();
    let note = |flag: String, change: String| {
        let advice = match in_force.is_empty() {
            true => "give it to weft up on that host".to_owned(),
            false => format!("weft --on {} config {change}", quoted(&host.name)),
        };
        report(
            &host.name,
            &format!("is a member already, so --{flag} was not applied; to apply it: {advice}"),
        );
    };

    for (key, value) in given {
        let name = key.name();
        if in_force
            .iter()
            .any(|setting| setting.key == name && setting.value == value)
        {
            continue;
        }
        match key.is_fixed() {
            true => report(
                &host.name,
                &format!("is a member already, and keeps its {name}"),
            ),
            false => note(
                key.flag(),
                format!("set {name} {}", quoted(&settings::text(&value))),
            ),
        }
    }
    for flag in &flags.unset {
        note(format!("unset {flag}"), format!("unset {flag}"));
    }
}

/// Names the members that have the name of an earlier one.
fn note_namesakes(members: &[Member<'_>]) {
    for (index, Member { host, status, .. }) in members.iter().enumerate() {
        let mut earlier = members[..index].iter();
        let is_namesake = |other: &&Member<'_>| {
            other.status.name == status.name && other.status.node != status.node
        };
        if let Some(other) = earlier.find(is_namesake) {
            let rename = command!("weft --on {} config set name NAME", host.name);
            report(
                &host.name,
                &format!(
                    "has the same name as {}; to rename it: {rename}",
                    other.host.name
                ),
            );
        }
    }
}

fn check_same_cluster(members: &[Member<'_>]) -> anyhow::Result<()> {
    let Some(first) = members.first() else {
        return Ok(());
    };
    let other = members
        .iter()
        .find(|other| other.status.cluster != first.status.cluster);
    if let Some(other) = other {
        let (first, other) = (&first.host.name, &other.host.name);
        bail!(
            "{first} and {other} are in different clusters; to move {other}, first run there: \
             weft reset"
        );
    }
    Ok(())
}

pub(super) fn row(host: &Host<'_>, status: &Status, done: &str) -> Row {
    Row {
        host: host.name.clone(),
        name: Some(status.name.clone()),
        address: status.host_ip,
        done: done.to_owned(),
        up: true,
        warnings: DoctorWarnings::new(),
    }
}

pub(super) fn reported_failure(host: &str, error: &anyhow::Error) -> Row {
    let text = format!("{error:#}");
    report(host, &text);
    failed(host, text)
}

fn failed(host: &str, why: String) -> Row {
    Row {
        host: host.to_owned(),
        name: None,
        address: None,
        done: why,
        up: false,
        warnings: DoctorWarnings::new(),
    }
}
