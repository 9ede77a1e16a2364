//! Answers Docker while no daemon runs.
//!
//! When Docker starts, it connects to the drivers of its networks. For each missing driver, it
//! waits 15 seconds several times. So systemd listens for this program (`weft-docker.socket`), and
//! starts it for the first request.
//!
//! ```text
//! If the daemon runs when Docker starts:
//! Docker --/run/docker/plugins/weft.sock--> daemon
//!
//! Otherwise, until Docker ends:
//! Docker --weft.spec--> weft-docker.socket --> this program --> daemon
//!                                                          \--> refuses while no daemon runs
//! ```

use std::time::Duration;

use anyhow::{Context, Result};
use axum::Router;
use axum::extract::Path;
use axum::response::Response;
use axum::routing::post;
use serde_json::json;
use tokio::io::copy_bidirectional;
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::sleep;
use weft_host::system::service_manager;

use super::AWAY;
use super::engine::Engine;
use super::networks::{Disconnected, remove_all};
use super::plugin::{self, CLIENTS, DriverSocket, MAX_CLIENTS, as_json, capabilities, error_key};

/// Hidden command that systemd starts.
pub const COMMAND: &str = "docker-door";
/// Hidden command that removes weft's networks from Docker, for the package.
pub const FORGET: &str = "docker-forget";
/// How long the program waits for another connection before it ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Requests that create something. They fail without a daemon. All others remove something, and
/// succeed.
const CREATING: [&str; 6] = [
    "IpamDriver.RequestPool",
    "IpamDriver.RequestAddress",
    "NetworkDriver.CreateNetwork",
    "NetworkDriver.CreateEndpoint",
    "NetworkDriver.Join",
    "NetworkDriver.ProgramExternalConnectivity",
];

/// Serves the socket that systemd passed to this process.
pub fn serve() -> Result<()> {
    runtime()?.block_on(async {
        let listener =
            service_manager::listener().context("only systemd can start this command")?;
        listener.set_nonblocking(true)?;
        let listener = UnixListener::from_std(listener)?;

        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < MAX_CLIENTS => {
                    drop(connections.spawn(answer(accepted?.0)));
                }
                Some(_) = connections.join_next() => {}
                () = sleep(IDLE_TIMEOUT), if connections.is_empty() => return Ok(()),
            }
        }
    })
}

/// Forwards a connection to the daemon, or refuses its requests if none runs.
async fn answer(mut engine: UnixStream) {
    if !CLIENTS.admits(&engine) {
        return;
    }

    match UnixStream::connect(plugin::path()).await {
        // Either end may close the connection at any time.
        Ok(mut daemon) => drop(copy_bidirectional(&mut engine, &mut daemon).await),
        Err(_) => CLIENTS.answer(engine, without_daemon()).await,
    }
}

/// Removes weft's networks from Docker, before weft itself is removed. Containers are disconnected
/// from them, and passed to `report`.
pub fn forget_networks(report: impl Fn(Disconnected)) -> Result<()> {
    runtime()?.block_on(async {
        let Some(engine) = Engine::find().await else {
            return Ok(());
        };

        let socket = DriverSocket::open()?;
        tokio::select! {
            () = socket.serve(without_daemon()) => Ok(()),
            removed = remove_all(&engine, report) => {
                removed.context("can't remove weft's networks from Docker")
            }
        }
    })
}

fn runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// Routes of a driver that creates nothing, and has nothing to remove.
fn without_daemon() -> Router {
    Router::new().route("/{request}", post(answer_without_daemon))
}

async fn answer_without_daemon(Path(request): Path<String>) -> Response {
    let answer = if CREATING.contains(&request.as_str()) {
        json!({ error_key(&request): format!("weft: {AWAY}") })
    } else {
        capabilities(&request).unwrap_or_else(|| json!({}))
    };
    as_json(&answer)
}
