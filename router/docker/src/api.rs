//! A read-only socket that lists the containers of all hosts in Docker's API
//! (`weft up --docker-api`).
//!
//! ```text
//! view + details of other hosts (fetch.rs) --> list (list.rs)
//!     --> routes and events (routes.rs, render.rs) --> readers.rs
//! ```
//!
//! Proxies remove the routes of containers that a list lacks. So no list is served while the daemon
//! ends, nor before all live hosts have answered or `START_TIMEOUT` has passed.

mod fetch;
mod filters;
mod list;
mod readers;
mod render;
mod routes;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use weft_host::containers::Containers;
use weft_host::containers::names_inside::NamesInside;
use weft_host::containers::private_names::{Listing, PrivateNames};
use weft_host::core_thread::Core;
use weft_host::engine::summary::Summary;
use weft_host::system::clients::Clients;
use weft_host::system::deleted::deleted;
use weft_host::warning::stack::StackWarning;
use weft_host::warning::{DaemonWarning, Reported};
use weft_model::EndpointId;
use weft_model::diagnostics::Readers;
use weft_model::objects::Liveness;
use weft_model::view::View;

use fetch::Fetcher;
pub use fetch::details_for_member;
use list::{List, Silence};
use readers::ReaderTable;

/// Directory below the run directory. It is never removed, because containers have mounted it.
const DIRECTORY: &str = "cluster";
const SOCKET: &str = "docker.sock";
const CLIENTS: Clients = Clients::of("socket of --docker-api", 256)
    .for_all_users()
    .with_netns_limit(64);
/// Shortest time between two lists.
const PASS_INTERVAL: Duration = Duration::from_millis(50);
/// Interval for repeating failed questions, and for checking silent hosts.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long the first list waits for a live host that does not answer.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// A client that was quiet for this long has inspected all containers of its list.
const QUIET: Duration = Duration::from_millis(200);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
const NO_RIGHT: &str = "this host may not publish, so it gets no labels of other hosts";

/// Reason why this host does not answer a member's query about its containers or its list.
#[derive(Debug, thiserror::Error)]
pub enum QueryRefusal {
    #[error("only members with the right to publish get labels")]
    NoRight,
    #[error("it has no details of endpoint {0}")]
    NoDetails(EndpointId),
    #[error("it serves no list yet")]
    NoList,
}

#[derive(Clone, Default)]
enum State {
    /// The list would be incomplete, and proxies would remove routes.
    #[default]
    Starting,
    Serving(Arc<List>),
    /// The daemon ends. Clients may finish inspecting the containers of the last list.
    Closed(Option<Arc<List>>),
}

pub struct DockerApi {
    core: Core,
    containers: Arc<Containers>,
    /// All containers of this host's Docker.
    engine: Arc<PrivateNames>,
    state: watch::Sender<State>,
    readers: Mutex<ReaderTable>,
    pub warnings: Reported,
}

impl DockerApi {
    pub fn new(core: Core, containers: Arc<Containers>, names_inside: &NamesInside) -> Self {
        let readers = Mutex::new(ReaderTable::new(Instant::now()));
        Self {
            core,
            containers,
            engine: names_inside.private.clone(),
            state: watch::Sender::default(),
            readers,
            warnings: Reported::default(),
        }
    }

    /// Runs for as long as the daemon lives.
    pub async fn serve(self: Arc<Self>, run_dir: PathBuf) {
        let directory = run_dir.join(DIRECTORY);
        let maintaining = async {
            self.maintain(&directory).await;
            std::future::pending().await
        };
        let error = tokio::select! {
            biased;
            error = self.accept(&directory) => error,
            never = maintaining => never,
        };

        let why = format!(
            "can't listen in {}: {error}; to try again: weft restart",
            directory.display()
        );
        self.report(vec![StackWarning::ListUnavailable { why }]);
    }

    /// Serves clients, on a new socket each time that another program deletes it.
    async fn accept(self: &Arc<Self>, directory: &Path) -> io::Error {
        let socket = directory.join(SOCKET);
        loop {
            let listener = match tokio::task::block_in_place(|| listen(directory)) {
                Ok(listener) => listener,
                Err(error) => return error,
            };
            tokio::select! {
                () = CLIENTS.serve(&listener, routes::router(self.clone())) => {}
                () = deleted(&socket) => {}
            }
        }
    }

    fn report(&self, warnings: Vec<StackWarning>) {
        self.warnings
            .set(warnings.into_iter().map(DaemonWarning::Stack).collect());
    }

    async fn maintain(&self, directory: &Path) {
        let mut passes = self
            .core
            .passes()
            .also_on(self.containers.changes())
            .also_on(self.engine.changes())
            .with_pause(PASS_INTERVAL);
        let mut fetcher = Fetcher::new(self.core.clone(), self.containers.clone());
        let mut silence = Silence::default();
        let started = Instant::now();

        while let Some(view) = passes.next_or(fetcher.next()).await {
            if !view.may_publish(&view.me) {
                return self.report(vec![StackWarning::ListUnavailable {
                    why: NO_RIGHT.to_owned(),
                }]);
            }

            let is_fetched = fetcher.update(&view);
            let unreachable = silence.update(&view, Instant::now());
            let is_known =
                is_fetched && knows_all_hosts(&view) && self.engine.listing() != Listing::Pending;
            let is_complete = is_known || started.elapsed() > START_TIMEOUT;
            let local = self.engine.summaries();
            let next = |before: Option<&List>| {
                Arc::new(List::new(
                    &view,
                    &fetcher.details,
                    &local,
                    &unreachable,
                    before,
                ))
            };
            self.state.send_modify(|state| match state {
                State::Starting if is_complete => *state = State::Serving(next(None)),
                State::Serving(list) => *list = next(Some(list)),
                State::Starting | State::Closed(_) => {}
            });
            let mounts = mounted_sockets(&local, directory);
            self.report([fetcher.warnings(&view), mounts].concat());

            if !is_fetched || !is_complete || !silence.is_empty() {
                passes.repeat_in(RETRY_INTERVAL);
            }
        }
    }

    /// Waits until the list includes the current view. Returns `None` if there is none in time.
    async fn current(&self, limit: Duration) -> Option<Arc<List>> {
        let revision = self.core.view()?.revision;
        let mut states = self.state.subscribe();
        let decided = states.wait_for(|state| match state {
            State::Starting => false,
            State::Serving(list) => list.view_revision >= revision,
            State::Closed(_) => true,
        });

        match &*timeout(limit, decided).await.ok()?.ok()? {
            State::Serving(list) => Some(list.clone()),
            State::Starting | State::Closed(_) => None,
        }
    }

    /// Answers [`Question::Readers`](weft_model::diagnostics::Question::Readers).
    pub async fn readers(&self) -> Result<Readers, QueryRefusal> {
        let list = self
            .current(Duration::from_secs(1))
            .await
            .ok_or(QueryRefusal::NoList)?;
        Ok(self.readers.lock().progress(list.revision, Instant::now()))
    }

    /// Refuses further lists, and waits for clients that are inspecting containers. Traefik removes
    /// the route of a container that it can't inspect, but keeps all if it gets no list.
    pub async fn close(&self) {
        self.state.send_modify(|state| {
            *state = State::Closed(match state {
                State::Serving(list) => Some(list.clone()),
                State::Starting | State::Closed(_) => None,
            });
        });

        let end = Instant::now() + CLOSE_TIMEOUT;
        while self
            .readers
            .lock()
            .last_request
            .is_some_and(|at| at.elapsed() < QUIET)
            && Instant::now() < end
        {
            sleep(QUIET / 4).await;
        }
    }
}

/// Warns of running containers that have mounted the socket instead of its directory.
fn mounted_sockets(containers: &[Arc<Summary>], directory: &Path) -> Vec<StackWarning> {
    let socket = directory.join(SOCKET);
    let is_socket = |path: &String| {
        // /var/run is a link to /run.
        Path::new(path) == socket || path.strip_prefix("/var").map(Path::new) == Some(&socket)
    };
    let running = containers.iter().filter(|one| one.state.is_running());
    running
        .filter(|one| one.sockets.iter().any(is_socket))
        .map(|one| StackWarning::SocketMounted {
            container: one.details.name.clone(),
            directory: directory.to_owned(),
        })
        .collect()
}

fn knows_all_hosts(view: &View) -> bool {
    view.starting.is_none()
        && view
            .members
            .iter()
            .all(|member| member.liveness != Liveness::Unheard)
}

/// Creates the socket for all users. On the host, the run directory keeps others than root out.
fn listen(directory: &Path) -> io::Result<UnixListener> {
    fs::create_dir_all(directory)?;
    // Docker creates the run directory for all users if a container mounts the socket before weft
    // starts.
    fs::set_permissions(directory.join(".."), fs::Permissions::from_mode(0o700))?;
    fs::set_permissions(directory, fs::Permissions::from_mode(0o755))?;

    let new = directory.join("new.sock");
    let _ = fs::remove_file(&new);
    let listener = UnixListener::bind(&new)?;
    fs::set_permissions(&new, fs::Permissions::from_mode(0o666))?;
    fs::rename(new, directory.join(SOCKET))?;
    Ok(listener)
}
