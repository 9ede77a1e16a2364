//! HTTP on Unix sockets. By default only root can use them.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError};
use tracing::{debug, warn};
use weft_model::{Now, Quota, TokenBucket};

/// Timeout for the head of a request. A client on an overloaded machine may need seconds.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const WARNING_QUOTA: Quota = Quota::one_per(Duration::from_secs(60), 1);

/// Extension of each request with the client's process id. It is 0 for a process that the daemon
/// can't see.
#[derive(Clone, Copy, Debug)]
pub struct ClientPid(pub i32);

/// How a socket treats its clients.
#[derive(Clone, Copy, Debug)]
pub struct Clients {
    /// Name of the socket in the log.
    socket: &'static str,
    /// Limit for concurrent clients. Others wait.
    limit: usize,
    /// Limit for concurrent clients from one network namespace. Others are disconnected.
    netns_limit: Option<usize>,
    /// Whether a connection remains open after the first answer.
    keep_alive: bool,
    is_for_all_users: bool,
    header_timeout: Duration,
}

impl Clients {
    pub const fn of(socket: &'static str, limit: usize) -> Self {
        Self {
            socket,
            limit,
            netns_limit: None,
            keep_alive: true,
            is_for_all_users: false,
            header_timeout: HEADER_TIMEOUT,
        }
    }

    /// Admits every user who can open the socket. A request ends when its client stops sending, so
    /// that clients which have left don't occupy slots.
    pub const fn for_all_users(self) -> Self {
        Self {
            is_for_all_users: true,
            ..self
        }
    }

    /// Keeps one container from taking all slots.
    pub const fn with_netns_limit(self, limit: usize) -> Self {
        Self {
            netns_limit: Some(limit),
            ..self
        }
    }

    /// Closes each connection after the first answer.
    pub const fn with_one_request_each(self) -> Self {
        Self {
            keep_alive: false,
            ..self
        }
    }

    /// Accepts clients until the future is dropped. Requests that are being answered then continue.
    pub async fn serve(self, listener: &UnixListener, router: Router) {
        let slots = Arc::new(Semaphore::new(self.limit));
        let mut shares = NetnsShares::default();
        let started = Instant::now();
        let mut warnings = TokenBucket::full(Now::default());
        loop {
            let Ok(slot) = slots.clone().acquire_owned().await else {
                return;
            };
            match listener.accept().await {
                Ok((stream, _)) => {
                    let share = self.netns_limit.map(|limit| shares.take(&stream, limit));
                    let Ok(share) = share.transpose() else {
                        // A client that waited for its share would occupy a slot.
                        if warnings.take(WARNING_QUOTA, Now(started.elapsed()), 1) {
                            warn!(
                                "refusing clients of the {}: too many from one network namespace",
                                self.socket
                            );
                        }
                        continue;
                    };

                    let router = router.clone();
                    tokio::spawn(async move {
                        self.answer(stream, router).await;
                        drop(share);
                        drop(slot);
                    });
                }
                Err(error) => {
                    warn!(%error, "can't accept clients of the {}", self.socket);
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    /// Answers a client until the connection is closed.
    pub async fn answer(self, stream: UnixStream, router: Router) {
        if !self.is_for_all_users && !self.admits(&stream) {
            return;
        }

        let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
        let pid = ClientPid(pid.unwrap_or(0));
        let router = TowerToHyperService::new(router);
        let service = hyper::service::service_fn(
            move |mut request: hyper::Request<hyper::body::Incoming>| {
                request.extensions_mut().insert(pid);
                hyper::service::Service::call(&router, request)
            },
        );

        let connection = hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(self.header_timeout)
            .keep_alive(self.keep_alive)
            // A client may close its sending half after the request.
            .half_close(!self.is_for_all_users)
            .max_buf_size(64 * 1024)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();
        if let Err(error) = connection.await {
            debug!(%error, "a client of the {} failed", self.socket);
        }
    }

    /// Whether the client is root. The socket's mode already ensures this, unless somebody has
    /// changed it.
    pub fn admits(self, stream: &UnixStream) -> bool {
        let own = nix::unistd::geteuid().as_raw();
        let is_root = stream
            .peer_cred()
            .is_ok_and(|peer| peer.uid() == 0 || peer.uid() == own);
        if !is_root {
            warn!(
                "refused a client of the {}, because it is not root",
                self.socket
            );
        }
        is_root
    }
}

/// The slots of each network namespace that has clients, by its inode number. Clients whose
/// namespace is unknown have one share together.
#[derive(Default)]
struct NetnsShares(BTreeMap<Option<u64>, Arc<Semaphore>>);

impl NetnsShares {
    fn take(
        &mut self,
        stream: &UnixStream,
        limit: usize,
    ) -> Result<OwnedSemaphorePermit, TryAcquireError> {
        self.0.retain(|_, share| Arc::strong_count(share) > 1);

        // Linux creates an accepted Unix socket in the client's namespace. So this also works for
        // a process that has ended, or that the daemon can't see.
        let netns = weft_kernel::netns_of_socket(stream.as_fd())
            .and_then(|netns| weft_kernel::netns_number(netns.as_fd()));
        let share = self
            .0
            .entry(netns.ok())
            .or_insert_with(|| Arc::new(Semaphore::new(limit)));
        share.clone().try_acquire_owned()
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn ask(path: &std::path::Path) -> String {
        let mut stream = UnixStream::connect(path).await.unwrap();
        let request = b"GET / HTTP/1.1\r\nHost: weft\r\n\r\n";
        stream.write_all(request).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn silent_clients_make_room_for_others() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        let clients = Clients {
            header_timeout: Duration::from_millis(50),
            ..Clients::of("test", 2).with_one_request_each()
        };
        let router = Router::new().route("/", get(async || "answer"));
        let server = tokio::spawn(async move { clients.serve(&listener, router).await });
        let mut silent = Vec::new();
        for _ in 0..5 {
            silent.push(UnixStream::connect(&path).await.unwrap());
        }
        assert!(ask(&path).await.ends_with("answer"));
        server.abort();
    }
}
