//! Sends an HTTP/JSON request to the daemon's socket. The call blocks, because the plugin has
//! nothing else to do.

use std::io::{self, ErrorKind as Io, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_model::control::{ErrorBody, MAX_BODY, SOCKET};

/// Maximum time for a request. Attaching may have to wait for an address from another node and,
/// after a start, up to half a minute for the other nodes. Runtimes have longer timeouts.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long ADD waits for a daemon. When the host boots, the runtime may start first.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two attempts to connect.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum length of a response's header.
const MAX_HEAD: usize = 16 * 1024;

/// Reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The daemon returned an error.
    #[error("{}", .0.error)]
    Refused(ErrorBody),
    #[error("the response from weft is not understood by this version of the plugin: {0}")]
    Incompatible(#[from] Incompatible),
}

/// Reason why the daemon does not answer. It may do so later.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unavailable {
    #[error(
        "weft's networks need root, but this container engine runs without it: start the \
         container with another network, then run: sudo weft attach --pid PID --name NAME"
    )]
    Rootless,
    #[error("weft is not running on this host (can't connect to {0}: {1}); to start it: weft up")]
    NotRunning(PathBuf, io::Error),
    #[error("weft did not answer within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("lost the connection to weft: {0}")]
    Lost(io::Error),
    #[error("{0} (and the request can't be saved for later: {1})")]
    NotDeferred(Box<Unavailable>, io::Error),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Incompatible {
    #[error("it is not HTTP")]
    NotHttp,
    #[error("it is too long")]
    TooLong,
    #[error("HTTP status {0}")]
    Status(u16),
    #[error(transparent)]
    Json(serde_json::Error),
}

/// Returns the daemon's default socket path.
pub(crate) fn default_path() -> PathBuf {
    let dir = std::env::var_os("WEFT_RUN_DIR").unwrap_or_else(|| "/run/weft".into());
    PathBuf::from(dir).join(SOCKET)
}

/// Sends a POST request. Waits up to [`START_TIMEOUT`] for the daemon.
pub(crate) fn post_when_up<T: DeserializeOwned>(
    socket: &Path,
    path: &str,
    body: &impl Serialize,
) -> Result<T, Failure> {
    let body = encoded(body);
    call(connect(socket, START_TIMEOUT)?, "POST", path, &body)
}

/// Sends a POST request.
pub(crate) fn post<T: DeserializeOwned>(
    socket: &Path,
    path: &str,
    body: &impl Serialize,
) -> Result<T, Failure> {
    let body = encoded(body);
    call(connect(socket, Duration::ZERO)?, "POST", path, &body)
}

/// Sends a GET request.
pub(crate) fn get<T: DeserializeOwned>(socket: &Path, path: &str) -> Result<T, Failure> {
    call(connect(socket, Duration::ZERO)?, "GET", path, &[])
}

fn encoded(body: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(body).expect("requests are plain data, which always encodes")
}

fn connect(socket: &Path, timeout: Duration) -> Result<UnixStream, Unavailable> {
    let begun = Instant::now();
    loop {
        match UnixStream::connect(socket) {
            Ok(stream) => return Ok(stream),
            Err(e) if e.kind() == Io::PermissionDenied || is_rootless() => {
                return Err(Unavailable::Rootless);
            }
            Err(_) if begun.elapsed() < timeout => std::thread::sleep(POLL_INTERVAL),
            Err(error) => return Err(Unavailable::NotRunning(socket.to_owned(), error)),
        }
    }
}

/// Whether podman runs without root. It sets this variable for its child processes, which may have
/// a private `/run`.
fn is_rootless() -> bool {
    std::env::var_os("_CONTAINERS_ROOTLESS_UID").is_some_and(|uid| !uid.is_empty() && uid != "0")
}

fn call<T: DeserializeOwned>(
    mut stream: UnixStream,
    method: &str,
    path: &str,
    body: &[u8],
) -> Result<T, Failure> {
    // HTTP/1.0: the response ends with the connection.
    let head = format!(
        "{method} {path} HTTP/1.0\r\n\
         host: weft\r\n\
         content-type: application/json\r\n\
         content-length: {}\r\n\r\n",
        body.len()
    );
    let answer = exchange(&mut stream, &[head.as_bytes(), body].concat())?;

    let (status, body) = split(&answer).ok_or(Incompatible::NotHttp)?;
    if (200..300).contains(&status) {
        return Ok(serde_json::from_slice(body).map_err(Incompatible::Json)?);
    }
    match serde_json::from_slice(body) {
        Ok(error) => Err(Failure::Refused(error)),
        Err(_) => Err(Incompatible::Status(status).into()),
    }
}

fn exchange(stream: &mut UnixStream, request: &[u8]) -> Result<Vec<u8>, Failure> {
    let deadline = Instant::now() + TIMEOUT;
    stream.set_write_timeout(Some(TIMEOUT)).map_err(lost)?;
    stream.write_all(request).map_err(lost)?;

    let mut answer = Vec::new();
    let mut piece = [0; 8192];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        // A timeout of zero would mean no timeout.
        let left = left.max(Duration::from_millis(1));
        stream.set_read_timeout(Some(left)).map_err(lost)?;

        match stream.read(&mut piece) {
            Ok(0) if answer.is_empty() => {
                return Err(lost(std::io::ErrorKind::UnexpectedEof.into()));
            }
            Ok(0) => return Ok(answer),
            Ok(length) => answer.extend_from_slice(&piece[..length]),
            Err(e) if e.kind() == Io::Interrupted => {}
            Err(e) => return Err(lost(e)),
        }
        if answer.len() > MAX_HEAD + MAX_BODY {
            return Err(Incompatible::TooLong.into());
        }
    }
}

/// Splits a response into status and body.
fn split(answer: &[u8]) -> Option<(u16, &[u8])> {
    let end = answer.windows(4).position(|four| four == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&answer[..end]).ok()?;
    let mut words = head.lines().next()?.split(' ');
    let version = words.next()?;
    if !version.starts_with("HTTP/1.") {
        return None;
    }

    Some((words.next()?.parse().ok()?, &answer[end + 4..]))
}

fn lost(error: io::Error) -> Failure {
    match error.kind() {
        Io::WouldBlock | Io::TimedOut => Unavailable::Timeout.into(),
        _ => Unavailable::Lost(error).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_split_into_status_and_body() {
        let answer = b"HTTP/1.0 404 Not Found\r\ncontent-length: 2\r\n\r\n{}";
        assert_eq!(split(answer), Some((404, &b"{}"[..])));
        for bad in [
            "",
            "HTTP/1.1 200 OK\r\n",
            "SSH-2.0 200\r\n\r\n",
            "HTTP/1.1\r\n\r\n",
        ] {
            assert_eq!(split(bad.as_bytes()), None, "{bad}");
        }
    }
}
