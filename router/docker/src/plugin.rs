//! Socket of the network driver, to which Docker's engine connects.
//!
//! An engine holds locks while it waits for an answer, so each call has a timeout. Afterwards, the
//! operation continues. What it creates is undone by the engine's next requests, or expires.

use std::fs;
use std::future::Future;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path as UrlPath, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use hyper::{StatusCode, header};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tracing::{debug, warn};
use weft_host::error::ApiError;
use weft_host::system::clients::Clients;
use weft_model::ErrorKind;

use super::messages::{AddressRequest, NetworkRequest, PoolRequest};
use super::{Driver, selinux};

/// Directory in which engines look for drivers. The name of the file is the driver's.
const DIRECTORY: &str = "/run/docker/plugins";
const SOCKET: &str = "weft.sock";
/// A bridge also waits for a busy kernel or disk, so this is near Docker's own limit of 30 s.
const LONG_TIMEOUT: Duration = Duration::from_secs(20);
const SHORT_TIMEOUT: Duration = Duration::from_millis(1_900);
/// Calls that succeed after the short timeout, so that a stop does not wait for a disk that hangs.
const REMOVING: [&str; 4] = [
    "NetworkDriver.RevokeExternalConnectivity",
    "NetworkDriver.Leave",
    "NetworkDriver.DeleteEndpoint",
    "IpamDriver.ReleaseAddress",
];

/// Maximum size of a call, in bytes. Engines list each port of a range, with a hundred bytes for
/// each.
const MAX_CALL: usize = 32 << 20;

/// An engine sends a request for each container that it starts. It uses a new connection each time,
/// because it could send a request just when the daemon closes an idle one.
pub(super) const CLIENTS: Clients =
    Clients::of("socket of Docker's network driver", MAX_CLIENTS).with_one_request_each();
pub(super) const MAX_CLIENTS: usize = 256;

/// The listening socket. Its file is removed when this is dropped.
pub struct DriverSocket {
    path: PathBuf,
    inode: u64,
    listener: UnixListener,
}

/// Returns the path at which engines look first.
pub(super) fn path() -> PathBuf {
    Path::new(DIRECTORY).join(SOCKET)
}

impl DriverSocket {
    /// Creates the socket, and replaces one that an earlier daemon left. Returns an error if
    /// another process serves it.
    pub(crate) fn open() -> Result<Self> {
        let path = path();
        if std::os::unix::net::UnixStream::connect(&path).is_ok() {
            bail!("another weft daemon already serves {}", path.display());
        }

        selinux::create_directory(Path::new(DIRECTORY))
            .with_context(|| format!("can't create {DIRECTORY}"))?;
        // Renamed into place, so that engines always find a socket.
        let new = path.with_extension(format!("{}.new", std::process::id()));
        let _ = fs::remove_file(&new);
        let listener = UnixListener::bind(&new)
            .with_context(|| format!("can't listen on {}", new.display()))?;
        fs::set_permissions(&new, fs::Permissions::from_mode(0o600))?;
        let inode = fs::metadata(&new)?.ino();
        fs::rename(&new, &path).with_context(|| format!("can't create {}", path.display()))?;

        Ok(Self {
            path,
            inode,
            listener,
        })
    }

    /// Accepts connections until the future is dropped.
    pub(crate) async fn serve(&self, router: Router) {
        CLIENTS.serve(&self.listener, router).await;
    }

    /// Whether the socket's file still exists and has not been replaced.
    pub(super) fn is_in_place(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|found| found.ino() == self.inode)
    }
}

impl Drop for DriverSocket {
    fn drop(&mut self) {
        if self.is_in_place() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Routes of the running daemon's network driver.
pub(super) fn router(driver: Arc<Driver>) -> Router {
    Router::new()
        .route("/{call}", post(answer))
        .layer(DefaultBodyLimit::max(MAX_CALL))
        .with_state(driver)
}

fn timeout_of(call: &str, is_starting: bool) -> Duration {
    // A daemon without peers assigns no address for 30 s, which would delay the engine's own start.
    // Afterwards, weft starts the failed containers that have a restart policy.
    let needs_address = matches!(
        call,
        "IpamDriver.RequestAddress" | "NetworkDriver.CreateEndpoint"
    );
    if REMOVING.contains(&call) || (is_starting && needs_address) {
        SHORT_TIMEOUT
    } else {
        LONG_TIMEOUT
    }
}

/// Answers a request. Engines expect a JSON object even if it is empty.
async fn answer(
    State(driver): State<Arc<Driver>>,
    UrlPath(call): UrlPath<String>,
    body: Bytes,
) -> Response {
    let key = error_key(&call);
    let view = driver.core.view();
    let timeout = timeout_of(&call, view.is_none_or(|view| view.starting.is_some()));
    let work = tokio::spawn(dispatch(driver, call.clone(), body));
    let answer = match tokio::time::timeout(timeout, work).await {
        Ok(Ok(Ok(Some(answer)))) => answer,
        Ok(Ok(Ok(None))) => return StatusCode::NOT_FOUND.into_response(),
        Ok(Ok(Err(error))) => {
            debug!(call, error = %error.0, "refused a request of Docker to the network driver");
            json!({ key: format!("weft: {}", error.0) })
        }
        Err(_) if REMOVING.contains(&call.as_str()) => {
            warn!(
                call,
                "a removal for Docker is slow; it continues in the background"
            );
            json!({})
        }
        Ok(Err(_)) | Err(_) => {
            warn!(
                call,
                "can't answer a request of Docker to the network driver in time"
            );
            json!({ key: format!("weft: {}", super::NO_ANSWER) })
        }
    };
    as_json(&answer)
}

/// Returns the field of an answer in which engines expect an error.
pub(super) fn error_key(call: &str) -> &'static str {
    if call.starts_with("IpamDriver.") {
        "Error"
    } else {
        "Err"
    }
}

pub(super) fn as_json(answer: &Value) -> Response {
    let kind = (header::CONTENT_TYPE, "application/json");
    ([kind], answer.to_string()).into_response()
}

/// Answers requests whose answer is always the same. Returns `None` for others.
pub(super) fn capabilities(call: &str) -> Option<Value> {
    Some(match call {
        "Plugin.Activate" => json!({"Implements": ["NetworkDriver", "IpamDriver"]}),
        // Networks are local to each engine. weft creates the same ones on all hosts.
        "NetworkDriver.GetCapabilities" => {
            json!({"Scope": "local", "ConnectivityScope": "global", "GwAllocChecker": true})
        }
        "NetworkDriver.GwAllocCheck" => json!({"SkipIPv4": true, "SkipIPv6": true}),
        "IpamDriver.GetCapabilities" => {
            json!({"RequiresMACAddress": false, "RequiresRequestReplay": false})
        }
        "IpamDriver.GetDefaultAddressSpaces" => json!({
            "LocalDefaultAddressSpace": super::ADDRESS_SPACE,
            "GlobalDefaultAddressSpace": super::ADDRESS_SPACE,
        }),
        _ => return None,
    })
}

/// Returns `None` for unknown requests.
async fn dispatch(
    driver: Arc<Driver>,
    call: String,
    body: Bytes,
) -> Result<Option<Value>, ApiError> {
    if let Some(answer) = capabilities(&call) {
        return Ok(Some(answer));
    }

    let answer = match call.as_str() {
        "NetworkDriver.CreateNetwork" => {
            with(&body, |n: NetworkRequest| driver.create_network(n)).await?
        }
        "NetworkDriver.DeleteNetwork" => {
            with(&body, |n: NetworkRequest| driver.delete_network(n)).await?
        }
        "NetworkDriver.CreateEndpoint" => with(&body, |e| driver.create_endpoint(e)).await?,
        "NetworkDriver.Join" => with(&body, |e| driver.join(e)).await?,
        "NetworkDriver.ProgramExternalConnectivity" => with(&body, |e| driver.publish(e)).await?,
        "NetworkDriver.RevokeExternalConnectivity" | "NetworkDriver.Leave" => {
            with(&body, |e| driver.withdraw(e)).await?
        }
        "NetworkDriver.DeleteEndpoint" => with(&body, |e| driver.delete_endpoint(e)).await?,
        "NetworkDriver.EndpointOperInfo" => with(&body, |e| driver.endpoint_info(e)).await?,
        "NetworkDriver.DiscoverNew" | "NetworkDriver.DiscoverDelete" | "IpamDriver.ReleasePool" => {
            json!({})
        }
        "IpamDriver.RequestPool" => with(&body, |p: PoolRequest| driver.request_pool(p)).await?,
        "IpamDriver.RequestAddress" => {
            with(&body, |a: AddressRequest| driver.request_address(a)).await?
        }
        "IpamDriver.ReleaseAddress" => {
            with(&body, |a: AddressRequest| driver.release_address(a)).await?
        }
        _ => return Ok(None),
    };
    Ok(Some(answer))
}

/// Parses the body, and calls `work`. Returns an error if the body is missing, which happens when
/// an engine repeats a request after a broken connection.
async fn with<T: DeserializeOwned, F: Future<Output = Result<Value, ApiError>>>(
    body: &Bytes,
    work: impl FnOnce(T) -> F,
) -> Result<Value, ApiError> {
    let message = serde_json::from_slice(body).map_err(|error| {
        ApiError::new(
            ErrorKind::Invalid,
            format!("can't read Docker's request: {error}"),
        )
    })?;
    work(message).await
}
