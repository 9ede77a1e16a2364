//! Runs Docker's own command line, for single containers that Compose can't address.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use weft_compose::watch::{Container, DIRECTORY_LABEL};
use weft_model::objects::{COMPOSE_SERVICE_LABEL, ONE_OFF_LABEL, PROJECT_LABEL};

/// Number of lines that are shown from the log of a container that has failed.
const LOG_LINES: &str = "20";

fn output(words: &[&str]) -> Result<String> {
    let mut command = Command::new("docker");
    let output = command.args(words).stdin(Stdio::null()).output();
    let output = output.context("can't run docker")?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        bail!("docker {} has failed: {}", words[0], why.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the ids of a service's containers. The daemon learns of new ones a moment later.
pub(super) fn containers(project: &str, service: &str) -> Result<Vec<String>> {
    let filters = [
        (PROJECT_LABEL, project),
        (COMPOSE_SERVICE_LABEL, service),
        (ONE_OFF_LABEL, "False"),
    ];
    let filters = filters.map(|(key, value)| format!("--filter=label={key}={value}"));
    let mut words = vec!["ps", "--all", "--quiet", "--no-trunc"];
    words.extend(filters.iter().map(String::as_str));
    Ok(output(&words)?.lines().map(str::to_owned).collect())
}

/// Returns the directory from which each container of a project was created.
pub(super) fn project_directories(project: &str) -> Result<Vec<String>> {
    let filter = format!("--filter=label={PROJECT_LABEL}={project}");
    let format = format!("--format={{{{.Label \"{DIRECTORY_LABEL}\"}}}}");
    let listed = output(&["ps", "--all", &filter, &format])?;
    let known = listed.lines().filter(|line| !line.is_empty());
    Ok(known.map(str::to_owned).collect())
}

pub(super) fn set_restart_policy(ids: &[&str], policy: &str) -> Result<()> {
    output(&[&["update", "--restart", policy], ids].concat()).map(drop)
}

/// Fails if a container runs.
pub(super) fn remove_stopped(ids: &[&str]) -> Result<()> {
    output(&[&["rm"], ids].concat()).map(drop)
}

pub(super) fn has_image(name: &str) -> bool {
    output(&["image", "inspect", "--format={{.Id}}", "--", name]).is_ok()
}

pub(super) fn inspect(ids: &[String]) -> Result<Vec<Container>> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }

    let mut words = vec!["container", "inspect"];
    words.extend(ids.iter().map(String::as_str));
    serde_json::from_str(&output(&words)?).context("can't read the output of: docker inspect")
}

/// Waits for the end of a container, and returns its exit status.
pub(super) fn wait(id: &str) -> Result<i32> {
    let status = output(&["wait", id])?.trim().parse();
    status.context("can't read the output of: docker wait")
}

/// Prints the end of a container's log on standard error.
pub(super) fn show_log(id: &str) {
    let mut command = Command::new("docker");
    command.args(["logs", "--tail", LOG_LINES, id]);
    // Docker says itself if its log driver can't be read.
    let _ = command
        .stdin(Stdio::null())
        .stdout(std::io::stderr())
        .status();
}

/// Stops and removes containers. `timeout` replaces their `stop_grace_period`.
pub(super) fn remove(ids: &BTreeSet<&str>, timeout: Option<&str>) -> Result<()> {
    if ids.is_empty() {
        return Ok(());
    }

    let ids: Vec<&str> = ids.iter().copied().collect();
    let flags: Vec<&str> = timeout.into_iter().flat_map(|time| ["-t", time]).collect();
    output(&[&["stop"], &flags[..], &ids].concat())?;
    remove_stopped(&ids)
}
