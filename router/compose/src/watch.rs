//! Decides which containers a command watches, and whether one of them works. No I/O.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use serde::Deserialize;
use weft_model::compose::Replica;

use crate::model::Service;
use crate::replicas::lack;

/// Label with the directory of a container's project.
pub const DIRECTORY_LABEL: &str = "com.docker.compose.project.working_dir";
/// Swarm's default for `monitor`.
const DEFAULT_MONITOR: Duration = Duration::from_secs(5);

/// The output of `docker container inspect`. The daemon's state can be that of an earlier run.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Container {
    pub id: String,
    name: String,
    /// Id of the image.
    pub image: String,
    config: Config,
    host_config: serde_json::Value,
    restart_count: u64,
    pub state: State,
    pub mounts: Vec<Mounted>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Mounted {
    pub source: PathBuf,
    pub destination: PathBuf,
}

/// How a running container's file relates to the host's file that it was mounted from.
#[derive(Clone, Copy, Debug)]
pub enum MountedFile {
    /// The host's path leads to another file now.
    Replaced { has_same_content: bool },
    /// It is the same file, or the container's file can't be read.
    Changed(SystemTime),
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct State {
    status: String,
    pub pid: u32,
    exit_code: i32,
    started_at: String,
    health: Option<Health>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Config {
    labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Health {
    status: String,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    Serving,
    /// It has ended as a job does.
    Finished,
    /// Contains what it still lacks.
    Pending(String),
    /// Contains the reason.
    Failed(String),
}

/// Returns the time `monitor`, if the file sets it.
pub fn stated_monitor(service: &Service) -> Option<Duration> {
    let text = service.source["deploy"]["update_config"]["monitor"].as_str()?;
    humantime::parse_duration(text).ok()
}

/// Returns how long a container must serve until it is known to work.
pub fn monitor(service: &Service) -> Duration {
    stated_monitor(service).unwrap_or(DEFAULT_MONITOR)
}

impl Container {
    pub fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    pub fn project_directory(&self) -> &str {
        let label = self.config.labels.get(DIRECTORY_LABEL);
        label.map_or(".", String::as_str)
    }

    pub fn has_restart_policy(&self) -> bool {
        let name = self.host_config["RestartPolicy"]["Name"].as_str();
        name.is_some_and(|name| !["", "no"].contains(&name))
    }

    /// Returns the time of its last start, if it runs.
    pub fn started(&self) -> Option<SystemTime> {
        let started = humantime::parse_rfc3339(&self.state.started_at).ok();
        started.filter(|_| self.state.status == "running")
    }

    /// Returns zero unless it runs.
    pub fn uptime(&self, now: SystemTime) -> Duration {
        let uptime = self.started().and_then(|at| now.duration_since(at).ok());
        uptime.unwrap_or_default()
    }

    /// Whether it has crashed, and has not run for the time `monitor` since then.
    pub fn is_unproven(&self, monitor: Duration, now: SystemTime) -> bool {
        self.restart_count > 0 && self.uptime(now) < monitor
    }

    /// Whether it has started with another content of this file.
    pub fn has_outdated(&self, file: MountedFile) -> bool {
        match file {
            MountedFile::Replaced { has_same_content } => !has_same_content,
            MountedFile::Changed(at) => self.started().is_some_and(|started| started < at),
        }
    }

    /// `first` is this container when the watch began, and `replica` the daemon's view of it.
    /// `before` are the project's containers before the command.
    pub fn progress(
        &self,
        first: &Self,
        replica: Option<&Replica>,
        before: &[Replica],
    ) -> Progress {
        let service = replica.map(|one| &one.service);
        let mut earlier = before.iter().filter(|one| Some(&one.service) == service);
        let succeeds_server =
            earlier.any(|one| one.is_ready && (one.id != self.id || !one.open_ports.is_empty()));
        let health = self.state.health.as_ref();

        match (self.state.status.as_str(), self.state.exit_code) {
            ("exited", 0) if replica.is_none() => Progress::Pending("has ended".to_owned()),
            ("exited", 0) if !succeeds_server => Progress::Finished,
            ("exited" | "restarting" | "dead", status) => {
                Progress::Failed(format!("has exited with status {status}"))
            }
            _ if self.restart_count > first.restart_count => {
                Progress::Failed("keeps exiting".to_owned())
            }
            _ if health.is_some_and(|health| health.status == "unhealthy") => {
                Progress::Failed("is unhealthy".to_owned())
            }
            _ => lack(replica, before).map_or(Progress::Serving, Progress::Pending),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::replicas::tests::web;

    fn container(status: &str, exit_code: i32, restarts: u64) -> Container {
        let started = "1970-01-01T00:01:00.123456789Z";
        let state = json!({"Status": status, "ExitCode": exit_code, "StartedAt": started});
        Container::deserialize(json!({"Id": "2", "RestartCount": restarts, "State": state}))
            .unwrap()
    }

    #[test]
    fn container_that_listens_fails_if_it_exits_during_the_watch() {
        let first = container("running", 0, 1);
        let progress = |now: Container| now.progress(&first, Some(&web("2", &[80])), &[]);
        assert_eq!(progress(first.clone()), Progress::Serving);
        for now in [("running", 0, 2), ("restarting", 0, 1), ("exited", 3, 1)] {
            let progress = progress(container(now.0, now.1, now.2));
            assert!(matches!(progress, Progress::Failed(_)), "{now:?}");
        }
    }

    #[test]
    fn status_0_is_a_success_unless_the_container_replaces_a_server() {
        let ended = container("exited", 0, 0);
        let progress = |before: &[Replica]| ended.progress(&ended, Some(&web("2", &[])), before);
        assert_eq!(progress(&[]), Progress::Finished);
        assert_eq!(progress(&[web("2", &[])]), Progress::Finished);
        assert!(matches!(progress(&[web("1", &[])]), Progress::Failed(_)));
    }

    #[test]
    fn file_is_outdated_if_it_has_changed_since_the_start() {
        let is_outdated = |file| container("running", 0, 0).has_outdated(file);
        let changed =
            |secs| MountedFile::Changed(SystemTime::UNIX_EPOCH + Duration::from_secs(secs));
        let replaced = |has_same_content| MountedFile::Replaced { has_same_content };
        let files = [changed(59), changed(61), replaced(true), replaced(false)];
        assert_eq!(files.map(is_outdated), [false, true, false, true]);
    }

    #[test]
    fn only_a_running_container_has_an_uptime() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(71);
        let seconds = |status| container(status, 0, 0).uptime(now).as_secs();
        assert_eq!(["running", "exited"].map(seconds), [10, 0]);
    }
}
