//! Queries container engines with their command-line programs.

pub mod mounts;
pub mod presence;
pub mod summary;

use std::collections::BTreeMap;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail};
use serde::Deserialize;
use weft_model::NodeId;
use weft_model::digest::sha256_parts;
use weft_model::objects::{Details, Engine, Labels};

use self::mounts::Mount;

/// State of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspected {
    /// Full id.
    pub id: String,
    pub name: String,
    /// Process id, while the container runs.
    pub pid: Option<u32>,
    pub details: Details,
    pub mounts: Vec<Mount>,
}

/// Event of a container, with its id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Started(String),
    /// The container was removed.
    Removed(String),
}

#[derive(Deserialize)]
struct Answer {
    #[serde(rename = "Id")]
    id: String,
    #[serde(rename = "Name", default)]
    name: String,
    #[serde(rename = "State")]
    state: State,
    #[serde(rename = "Config", default)]
    config: Config,
    #[serde(rename = "Mounts", default)]
    mounts: Option<Vec<Mount>>,
}

#[derive(Deserialize)]
struct State {
    #[serde(rename = "Pid", default)]
    pid: u32,
}

/// The part of a container's configuration that weft reads. Docker and podman have the same fields.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Config {
    /// The beginning of the container's id unless `--hostname` sets it.
    pub hostname: String,
    image: String,
    pub labels: Option<Labels>,
    /// Such as `80/tcp`.
    pub exposed_ports: Option<BTreeMap<String, serde_json::Value>>,
    /// Absent for `SIGTERM`. Older versions of podman write a number.
    pub stop_signal: serde_json::Value,
    /// Seconds. Negative for no limit.
    pub stop_timeout: Option<i64>,
}

impl Config {
    pub fn details(&self, id: &str, name: &str) -> Details {
        // Engines list each port of a range. Proxies use the lowest one.
        const MAX_EXPOSED: usize = 256;
        let exposed = self.exposed_ports.iter().flat_map(BTreeMap::keys);
        // Compose passes `expose: ["80"]` on as it is.
        let exposed = exposed.map(|port| match port.split_once('/') {
            Some(_) => port.clone(),
            None => format!("{port}/tcp"),
        });
        let mut exposed: Vec<String> = exposed.collect();
        exposed.sort_by_key(|port| port.len());

        Details {
            id: id.to_owned(),
            name: name.trim_start_matches('/').to_owned(),
            image: self.image.clone(),
            exposed: exposed.into_iter().take(MAX_EXPOSED).collect(),
            labels: self.labels.clone().unwrap_or_default(),
            ..Details::default()
        }
    }
}

/// Returns an id in the engines' format for something that has none.
pub fn derived_id(node: &NodeId, identity: &str) -> String {
    let hash = sha256_parts(&[&node.0, identity.as_bytes()]);
    hash.map(|byte| format!("{byte:02x}")).concat()
}

pub fn command(engine: Engine, args: &[&str]) -> Command {
    let mut command = Command::new(engine.program());
    command.args(args).stdin(Stdio::null());
    command
}

/// Command that inspects a container. `container` must be valid ([`is_container`]).
pub fn inspect(engine: Engine, container: &str) -> Command {
    command(engine, &["container", "inspect", container])
}

/// Whether the text is a valid container id or name by the engines' own rule, which also excludes
/// flags.
pub fn is_container(text: &str) -> bool {
    text.len() <= 128
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b))
}

/// Parses the output of [`inspect`].
pub fn inspected(output: &Output) -> anyhow::Result<Inspected> {
    refuse_failure(output)?;
    read_inspected(&output.stdout)?
        .pop()
        .context("no such container")
}

/// Parses the standard output of `container inspect`, for any number of containers.
pub fn read_inspected(stdout: &[u8]) -> anyhow::Result<Vec<Inspected>> {
    let all: Vec<Answer> = serde_json::from_slice(stdout).context("can't parse its answer")?;
    Ok(all.into_iter().map(from_answer).collect())
}

fn from_answer(answer: Answer) -> Inspected {
    let Answer {
        id,
        name,
        state,
        config,
        mounts,
    } = answer;

    Inspected {
        details: config.details(&id, &name),
        id,
        name: name.trim_start_matches('/').to_owned(),
        mounts: mounts.unwrap_or_default(),
        pid: (state.pid != 0).then_some(state.pid),
    }
}

/// Command that lists the ids of all containers, including stopped ones.
pub(crate) fn list(engine: Engine) -> Command {
    command(
        engine,
        &["container", "ls", "--all", "--quiet", "--no-trunc"],
    )
}

/// Parses the output of [`list`].
pub(crate) fn listed(output: &Output) -> anyhow::Result<Vec<String>> {
    refuse_failure(output)?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.split_whitespace().map(str::to_owned).collect())
}

fn refuse_failure(output: &Output) -> anyhow::Result<()> {
    if !output.status.success() {
        let answer = String::from_utf8_lossy(&output.stderr);
        bail!("{}", answer.lines().next().unwrap_or("failed").trim());
    }
    Ok(())
}

/// Command that prints an [`Event`] per line, from a second ago on, and never ends.
pub fn events(engine: Engine) -> Command {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let since = now
        .unwrap_or_default()
        .saturating_sub(Duration::from_secs(1));

    let (removed, format) = match engine {
        Engine::Docker => ("event=destroy", "{{.Action}} {{.Actor.ID}}"),
        Engine::Podman => ("event=remove", "{{.Status}} {{.ID}}"),
    };
    let since = since.as_secs().to_string();
    let filters = ["type=container", "event=start", removed];
    let mut command = command(engine, &["events", "--since", &since, "--format", format]);
    command.args(filters.iter().flat_map(|filter| ["--filter", filter]));
    command
}

/// Parses a line of [`events`]. Returns `None` for other events.
pub(crate) fn event(line: &str) -> Option<Event> {
    let (action, id) = line.trim().split_once(' ')?;
    match action {
        "start" => Some(Event::Started(id.to_owned())),
        "destroy" | "remove" => Some(Event::Removed(id.to_owned())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    fn output(code: i32, stdout: &str, stderr: &str) -> Output {
        Output {
            status: ExitStatus::from_raw(code << 8),
            stdout: stdout.into(),
            stderr: stderr.into(),
        }
    }

    #[test]
    fn running_container_has_a_process() {
        let answer = |pid| format!(r#"[{{"Id":"abc","Name":"/web-1","State":{{"Pid":{pid}}}}}]"#);
        let running = inspected(&output(0, &answer(42), "")).unwrap();
        assert_eq!((running.name.as_str(), running.pid), ("web-1", Some(42)));
        assert_eq!(inspected(&output(0, &answer(0), "")).unwrap().pid, None);
        let error = inspected(&output(1, "[]", "Error: no such container x\nmore")).unwrap_err();
        assert_eq!(error.to_string(), "Error: no such container x");
        assert!(inspected(&output(0, "[]", "")).is_err());
    }

    #[test]
    fn events_are_parsed_line_by_line() {
        assert_eq!(event("start abc\n"), Some(Event::Started("abc".into())));
        assert_eq!(event("destroy abc"), Some(Event::Removed("abc".into())));
        assert_eq!(event("remove abc"), Some(Event::Removed("abc".into())));
        for other in ["", "start", "died abc"] {
            assert_eq!(event(other), None);
        }
    }
}
