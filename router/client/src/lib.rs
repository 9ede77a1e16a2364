//! HTTP client for the daemon's control socket. Each request has its own connection.

mod route;
pub mod routes;
pub mod stuck;

use std::io::ErrorKind as Io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper::body::Bytes;
use hyper::{Method, Request};
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect, getsockopt, socket};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::runtime::Runtime;
use weft_host::system::http::{self, Response};
use weft_host::system::starting;
use weft_model::ErrorKind;
use weft_model::control::{ErrorBody, SOCKET, Status};

pub use route::{Delete, Empty, Get, HttpMethod, Post, Put, Route};

/// Limit for the size of an answer, in bytes: a hundred thousand connections need half of it,
/// 10,000 services a tenth.
const MAX_ANSWER: usize = 64 << 20;
/// Timeout of requests that only read.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of requests that change something. Other nodes may have to agree or release addresses,
/// and a daemon that has just started may wait half a minute for them before it writes anything.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which the user is told what a request waits for.
const NOTICE_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The socket doesn't exist or refuses connections.
    #[error("weft is not running on this host (no answer on {0}); start it with: weft up")]
    NotRunning(PathBuf),
    /// A daemon is starting.
    #[error("weft is starting on this host (pid {pid}): {step}")]
    Starting { pid: u32, step: String },
    /// The caller is not root.
    #[error("permission denied on {0}: run this command as root, for example with sudo")]
    Denied(PathBuf),
    /// The daemon accepted the connection, but didn't answer in time.
    #[error(
        "weft{process} did not answer within {seconds} s, for an unknown reason; see weft.log in \
         the run directory"
    )]
    Timeout { process: String, seconds: f64 },
    /// The daemon can't answer, for this reason.
    #[error("{0}")]
    Stuck(stuck::Cause),
    /// The daemon refused the request.
    #[error("{}", .0.error)]
    Remote(ErrorBody),
    /// The answer can't be parsed.
    #[error("this version of the command can't read weft's answer to {request}: {detail}")]
    Answer { request: String, detail: String },
    #[error("lost the connection to weft at {socket}: {source}")]
    Lost {
        socket: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

impl ClientError {
    /// Whether the error may disappear while a daemon starts or is replaced.
    pub fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::NotRunning(_) | Self::Starting { .. } | Self::Lost { .. }
        )
    }

    pub fn is_not_running(&self) -> bool {
        matches!(self, Self::NotRunning(_))
    }
}

/// Client for the daemon of one run directory.
#[derive(Clone, Debug)]
pub struct Client {
    socket: PathBuf,
}

impl Client {
    /// Creates a client for the socket in `run_dir`, without connecting yet.
    pub fn new(run_dir: &Path) -> Self {
        Self {
            socket: run_dir.join(SOCKET),
        }
    }

    /// Whether this machine certainly has no socket of a daemon.
    pub fn has_no_socket(&self) -> bool {
        self.socket.try_exists().is_ok_and(|exists| !exists)
    }

    pub fn get<T: DeserializeOwned>(&self, route: &Get<T>) -> Result<T, ClientError> {
        self.call(Method::GET, &route.path, Bytes::new())
    }

    /// Adds the remedy to a refusal by a daemon of another version, which may not know the path or
    /// a field of the request.
    pub fn with_remedy(&self, error: ClientError) -> anyhow::Error {
        let may_be_unknown = matches!(&error, ClientError::Remote(body)
            if matches!(body.kind, ErrorKind::Invalid | ErrorKind::NotFound));
        let status = may_be_unknown.then(|| self.get(&routes::STATUS).ok());
        match status
            .flatten()
            .filter(|status| status.version != env!("CARGO_PKG_VERSION"))
        {
            Some(Status { version, .. }) => anyhow::anyhow!(
                "{error}; the running daemon is weft {version}, so first run: weft restart"
            ),
            None => error.into(),
        }
    }

    pub fn get_within<T: DeserializeOwned>(
        &self,
        timeout: Duration,
        route: &Get<T>,
    ) -> Result<T, ClientError> {
        self.call_within(timeout, Method::GET, &route.path, Bytes::new())
    }

    /// POST whose answer is a file.
    pub fn download(&self, route: &Post<Empty, Bytes>) -> Result<Bytes, ClientError> {
        self.exchange(WRITE_TIMEOUT, Method::POST, &route.path, Bytes::new())
    }

    pub fn post<B: Serialize, T: DeserializeOwned>(
        &self,
        route: &Post<B, T>,
        body: &B,
    ) -> Result<T, ClientError> {
        let body = encode(body);
        self.call(Method::POST, &route.path, body)
    }

    pub fn post_within<B: Serialize, T: DeserializeOwned>(
        &self,
        timeout: Duration,
        route: &Post<B, T>,
        body: &B,
    ) -> Result<T, ClientError> {
        self.call_within(timeout, Method::POST, &route.path, encode(body))
    }

    /// POST with a timeout that is extended by `longer`.
    pub fn post_for<B: Serialize, T: DeserializeOwned>(
        &self,
        longer: Duration,
        route: &Post<B, T>,
        body: &B,
    ) -> Result<T, ClientError> {
        self.post_within(WRITE_TIMEOUT + longer, route, body)
    }

    pub fn put<B: Serialize, T: DeserializeOwned>(
        &self,
        route: &Put<B, T>,
        body: &B,
    ) -> Result<T, ClientError> {
        let body = encode(body);
        self.call(Method::PUT, &route.path, body)
    }

    pub fn delete(&self, route: &Delete) -> Result<(), ClientError> {
        let _: serde_json::Value = self.call(Method::DELETE, &route.path, Bytes::new())?;
        Ok(())
    }

    /// POST whose answer is a stream of JSON lines. Passes them to `each` until it returns false.
    pub fn stream<B: Serialize, T: DeserializeOwned>(
        &self,
        every: Duration,
        route: &Post<B, T>,
        body: &B,
        mut each: impl FnMut(T) -> bool,
    ) -> Result<(), ClientError> {
        let timeout = every + WRITE_TIMEOUT;
        self.runtime()?.block_on(async {
            let begun = self.begin(Method::POST, &route.path, encode(body));
            let answer = tokio::time::timeout(timeout, begun)
                .await
                .map_err(|_| self.timed_out(timeout))??;
            let request = format!("POST {}", route.path);
            if !answer.status().is_success() {
                return read_body(&request, answer).await.map(drop);
            }

            let mut lines = answer.lines(usize::MAX);
            loop {
                let line = tokio::time::timeout(timeout, lines.next())
                    .await
                    .map_err(|_| self.timed_out(timeout))?
                    .map_err(|e| self.lost(std::io::Error::other(e)))?
                    .ok_or_else(|| self.lost(Io::UnexpectedEof.into()))?;
                let line = serde_json::from_slice(&line).map_err(|e| ClientError::Answer {
                    request: request.clone(),
                    detail: e.to_string(),
                })?;
                if !each(line) {
                    return Ok(());
                }
            }
        })
    }

    fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T, ClientError> {
        let timeout = match method {
            Method::GET => READ_TIMEOUT,
            _ => WRITE_TIMEOUT,
        };
        self.call_within(timeout, method, path, body)
    }

    fn call_within<T: DeserializeOwned>(
        &self,
        timeout: Duration,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T, ClientError> {
        let request = format!("{method} {path}");
        let answer = self.exchange(timeout, method, path, body)?;
        serde_json::from_slice(&answer).map_err(|e| ClientError::Answer {
            request,
            detail: e.to_string(),
        })
    }

    /// Creates a runtime for one request. The commands stay single-threaded, because some of them
    /// change their namespaces later.
    fn runtime(&self) -> Result<Runtime, ClientError> {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|source| self.lost(source))
    }

    fn exchange(
        &self,
        timeout: Duration,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, ClientError> {
        self.runtime()?.block_on(async {
            tokio::time::timeout(timeout, self.fetch_with_notice(method, path, body))
                .await
                .unwrap_or_else(|_| Err(self.timed_out(timeout)))
        })
    }

    /// Sends a request. If the answer takes long, prints what the daemon is waiting for.
    async fn fetch_with_notice(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, ClientError> {
        let only_reads = method == Method::GET;
        let answer = self.fetch(method, path, body);
        tokio::pin!(answer);
        if let Ok(answer) = tokio::time::timeout(NOTICE_AFTER, &mut answer).await {
            return answer;
        }

        let route = routes::STATUS;
        let status = self.fetch(Method::GET, &route.path, Bytes::new());
        let status = tokio::time::timeout(NOTICE_AFTER, status).await;
        if status.is_err()
            && let Some(cause) = self.pid().and_then(stuck::cause)
        {
            // A request for a change waits in the socket and takes effect later, so it must not
            // fail early.
            if only_reads {
                return Err(ClientError::Stuck(cause));
            }
            eprintln!("weft: {cause}");
        }

        if let Ok(Ok(body)) = status
            && let Ok(status) = serde_json::from_slice::<Status>(&body)
            && let Some(starting) = status.starting
        {
            eprintln!("weft: {}", starting.text);
        }
        answer.await
    }

    async fn fetch(&self, method: Method, path: &str, body: Bytes) -> Result<Bytes, ClientError> {
        let request = format!("{method} {path}");
        let answer = self.begin(method, path, body).await?;
        read_body(&request, answer).await
    }

    /// Sends a request and waits for the answer's head.
    async fn begin(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response, ClientError> {
        let stream = UnixStream::connect(&self.socket)
            .await
            .map_err(|source| self.refused(source))?;

        let request_line = format!("{method} {path}");
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "weft")
            .header("content-type", "application/json")
            .body(body)
            .map_err(|e| ClientError::Answer {
                request: request_line,
                detail: e.to_string(),
            })?;

        http::send(stream, request)
            .await
            .map_err(|e| self.lost(std::io::Error::other(e)))
    }

    /// Returns the process that listens on the socket.
    fn pid(&self) -> Option<i32> {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let probe = socket(AddressFamily::Unix, SockType::Stream, flags, None).ok()?;
        connect(probe.as_raw_fd(), &UnixAddr::new(&self.socket).ok()?).ok()?;
        Some(getsockopt(&probe, PeerCredentials).ok()?.pid()).filter(|pid| *pid > 0)
    }

    fn timed_out(&self, after: Duration) -> ClientError {
        let pid = self.pid();
        match pid.and_then(stuck::cause) {
            Some(cause) => ClientError::Stuck(cause),
            None => ClientError::Timeout {
                process: pid.map_or(String::new(), |pid| format!(" (pid {pid})")),
                seconds: (after.as_secs_f64() * 10.0).round() / 10.0,
            },
        }
    }

    fn refused(&self, source: std::io::Error) -> ClientError {
        match source.kind() {
            Io::NotFound | Io::ConnectionRefused => {
                match self.socket.parent().and_then(starting::read) {
                    Some((pid, step)) => ClientError::Starting { pid, step },
                    None => ClientError::NotRunning(self.socket.clone()),
                }
            }
            Io::PermissionDenied => ClientError::Denied(self.socket.clone()),
            _ => self.lost(source),
        }
    }

    fn lost(&self, source: std::io::Error) -> ClientError {
        ClientError::Lost {
            socket: self.socket.clone(),
            source,
        }
    }
}

/// Reads the body of an answer, or returns the daemon's error.
async fn read_body(request: &str, mut answer: Response) -> Result<Bytes, ClientError> {
    let unreadable = |detail| ClientError::Answer {
        request: request.to_owned(),
        detail,
    };
    let status = answer.status();
    let body = answer.read_body(MAX_ANSWER).await;
    let body = body.map_err(|e| unreadable(e.to_string()))?.to_bytes();
    if status.is_success() {
        return Ok(body);
    }

    Err(match serde_json::from_slice::<ErrorBody>(&body) {
        Ok(error) => ClientError::Remote(error),
        Err(_) => unreadable(format!("HTTP status {status}")),
    })
}

fn encode(body: &impl Serialize) -> Bytes {
    Bytes::from(
        serde_json::to_vec(body)
            .expect("the API's bodies are plain structs whose maps have string keys"),
    )
}
