//! Client for the parts of the Docker Engine API that weft needs. Each request has its own
//! connection.

mod events;
mod process;
mod stop_timeout;

use std::collections::BTreeSet;
use std::io::ErrorKind::{ConnectionRefused, NotFound};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use hyper::{Method, Request, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::task::spawn_blocking;
use weft_compose::storage::has_files;
use weft_host::engine::presence::{self, Listener};
use weft_host::system::http::{self, Response};

pub(crate) use events::Events;

/// While an engine starts a container, it does not answer requests about it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Limit for the size of an answer. A list of a thousand containers has some MiB.
const MAX_ANSWER: usize = 64 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Engine {
    socket: &'static Path,
    listener: Listener,
    /// Path prefix with the engine's own API version. All versions have the fields that weft reads.
    version: String,
}

#[derive(Deserialize)]
struct Version {
    #[serde(rename = "ApiVersion")]
    api: String,
    #[serde(rename = "Components", default)]
    components: Vec<Component>,
}

#[derive(Deserialize)]
struct Component {
    #[serde(rename = "Name")]
    name: String,
}

impl Version {
    /// Podman has the same API, but its own network driver.
    fn is_podman(&self) -> bool {
        let mut components = self.components.iter();
        components.any(|component| component.name == "Podman Engine")
    }
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Info {
    #[serde(rename = "ID")]
    pub(super) id: String,
    #[serde(rename = "DockerRootDir")]
    pub(super) root: PathBuf,
    #[serde(rename = "ServerVersion", default)]
    version: String,
}

impl Info {
    pub(super) fn major_version(&self) -> Option<u32> {
        self.version.split('.').next()?.parse().ok()
    }
}

#[derive(Deserialize)]
struct Refusal {
    message: String,
}

/// The engine does not listen on its socket.
#[derive(Debug, thiserror::Error)]
#[error("Docker has stopped")]
pub(super) struct Stopped;

impl Engine {
    /// Finds the engine that runs on this host. Returns `None` if none answers.
    pub(crate) async fn find() -> Option<Self> {
        for socket in presence::sockets() {
            if let Some(engine) = Self::at(socket).await {
                return Some(engine);
            }
        }
        None
    }

    async fn at(socket: &'static Path) -> Option<Self> {
        let listener = async || spawn_blocking(|| Listener::find(socket)).await.ok()?;
        let starting = Self {
            socket,
            listener: listener().await?,
            version: String::new(),
        };
        let version: Version = starting.get("/version").await.ok()?;
        if version.is_podman() {
            return None;
        }
        Some(Self {
            socket,
            // An engine moves the socket to another descriptor while it starts.
            listener: listener().await?,
            version: format!("/v{}", version.api),
        })
    }

    /// Compares the engine's API version.
    pub(super) fn is_older_than(&self, version: (u32, u32)) -> bool {
        let own = self.version.trim_start_matches("/v").split_once('.');
        let own = own.and_then(|(major, minor)| major.parse().ok().zip(minor.parse().ok()));
        own.is_some_and(|own| own < version)
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.call(Method::GET, path, None).await
    }

    pub(super) async fn info(&self) -> Result<Info> {
        self.get("/info").await
    }

    pub(super) async fn start(&self, container: &str) -> Result<()> {
        let path = format!("/containers/{container}/start");
        self.post(&path, &serde_json::json!({})).await?;
        Ok(())
    }

    /// Stops a container, however long its grace period is.
    pub(super) async fn stop(&self, container: &str) -> Result<()> {
        let path = format!("/containers/{container}/stop");
        let status = self.exchange(Method::POST, &path, None).await?.status();
        if !status.is_success() && status != StatusCode::NOT_MODIFIED {
            bail!("Docker answers with HTTP status {status}");
        }
        Ok(())
    }

    pub(crate) async fn post(&self, path: &str, body: &Value) -> Result<Value> {
        self.call(Method::POST, path, Some(body)).await
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<Value> {
        self.call(Method::DELETE, path, None).await
    }

    /// Subscribes to events of containers and networks.
    pub(crate) async fn events(&self) -> Result<Events> {
        Events::subscribe(self.clone(), events::MAX_SILENCE).await
    }

    /// Returns the names of the volumes that may have files. Docker leaves out those of a broken driver.
    pub(super) async fn filled_volumes(&self) -> Result<BTreeSet<String>> {
        let listed: Value = self.get("/volumes").await?;
        let all = listed["Volumes"].as_array().into_iter().flatten();
        // A plugin's volume, or one on a file server, has files that the host sees only while it is mounted.
        let is_local =
            |volume: &Value| volume["Driver"] == "local" && volume["Options"]["type"].is_null();
        let is_filled = |volume: &Value| {
            volume["Mountpoint"]
                .as_str()
                .is_some_and(|path| has_files(path.as_ref()))
        };
        Ok(all
            .filter(|volume| !is_local(volume) || is_filled(volume))
            .filter_map(|volume| Some(volume["Name"].as_str()?.to_owned()))
            .collect())
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<T> {
        let request = format!("{method} {path}");
        let exchange = async {
            let mut answer = self.exchange(method, path, body).await?;
            let status = answer.status();
            let body = answer.read_body(MAX_ANSWER).await;
            let body = body.map_err(|error| anyhow!("{error}"))?.to_bytes();
            Ok::<_, anyhow::Error>((status, body))
        };
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        let (status, body) = answer
            .with_context(|| format!("{request}: no answer from Docker"))?
            .with_context(|| request.clone())?;

        if !status.is_success() && status != StatusCode::NOT_MODIFIED {
            let refusal: Option<Refusal> = serde_json::from_slice(&body).ok();
            bail!(
                refusal.map_or_else(|| format!("{request}: HTTP status {status}"), |r| r.message)
            );
        }

        let body: &[u8] = if body.is_empty() { b"null" } else { &body };
        serde_json::from_slice(body)
            .with_context(|| format!("{request}: can't read Docker's answer"))
    }

    async fn exchange(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Response> {
        if self.listener.has_left() {
            bail!(Stopped);
        }
        let stream = match UnixStream::connect(self.socket).await {
            Err(error) if matches!(error.kind(), NotFound | ConnectionRefused) => bail!(Stopped),
            stream => stream?,
        };
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.version))
            .header("host", "docker")
            .header("content-type", "application/json")
            .body(body.into())?;
        Ok(http::send(stream, request).await?)
    }
}

/// Encodes filters for a URL.
pub(super) fn encoded(filters: &Value) -> String {
    escaped(&filters.to_string())
}

/// Encodes a user's text for a URL.
pub(super) fn escaped(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Event of a container, a network, a volume or the engine itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Event {
    pub(super) r#type: String,
    pub(super) action: String,
    pub(super) actor: Actor,
    /// Nanoseconds since 1970.
    #[serde(rename = "timeNano")]
    time: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Actor {
    #[serde(rename = "ID")]
    pub(crate) id: String,
    pub(super) attributes: std::collections::BTreeMap<String, String>,
}

impl Event {
    /// Whether a network was created or removed.
    pub(super) fn changes_networks(&self) -> bool {
        self.r#type == "network" && ["create", "destroy"].contains(&self.action.as_str())
    }

    /// Returns the number of the signal in the event `kill`.
    pub(super) fn signal(&self) -> Option<i32> {
        self.actor.attributes.get("signal")?.parse().ok()
    }

    /// Returns the exit status in the event `die`.
    pub(super) fn exit_status(&self) -> Option<i32> {
        self.actor.attributes.get("exitCode")?.parse().ok()
    }

    /// Seconds since 1970.
    pub(super) fn seconds(&self) -> u64 {
        Duration::from_nanos(self.time).as_secs()
    }

    pub(super) fn is_of_engine(&self) -> bool {
        self.r#type == "daemon"
    }

    pub(super) fn is_of_volume(&self) -> bool {
        self.r#type == "volume"
    }

    /// Returns the id of the event's container.
    pub(crate) fn container(&self) -> &str {
        match self.r#type.as_str() {
            "network" => self
                .actor
                .attributes
                .get("container")
                .map_or("", String::as_str),
            _ => &self.actor.id,
        }
    }
}
