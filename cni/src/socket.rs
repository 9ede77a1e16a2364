//! Sends an HTTP/JSON request to the daemon's socket. The call blocks, because the plugin has
//! nothing else to do.

use std::io::{ErrorKind as Io, Read, Write};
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
const STARTING: Duration = Duration::from_secs(10);
/// Interval between two attempts to connect.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum length of a response's header.
const MAX_HEAD: usize = 16 * 1024;

/// Reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The daemon does not answer. It may do so later.
    Unavailable(String),
    /// The daemon returned an error.
    Refused(ErrorBody),
    /// The response is not understood by this version of the plugin.
    Incompatible(String),
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unavailable(text) => f.write_str(text),
            Self::Refused(body) => f.write_str(&body.error),
            Self::Incompatible(detail) => write!(
                f,
                "the response from weft is not understood by this version of the plugin: {detail}"
            ),
        }
    }
}

/// Returns the daemon's default socket path.
pub(crate) fn default_path() -> PathBuf {
    let dir = std::env::var_os("WEFT_RUN_DIR").unwrap_or_else(|| "/run/weft".into());
    PathBuf::from(dir).join(SOCKET)
}

/// Sends a POST request. Waits up to [`STARTING`] for the daemon.
pub(crate) fn post_when_up<T: DeserializeOwned>(
    socket: &Path,
    path: &str,
    body: &impl Serialize,
) -> Result<T, Failure> {
    let body = encoded(body);
    call(connect(socket, STARTING)?, "POST", path, &body)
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

fn connect(socket: &Path, timeout: Duration) -> Result<UnixStream, Failure> {
    let begun = Instant::now();
    loop {
        match UnixStream::connect(socket) {
            Ok(stream) => return Ok(stream),
            Err(e) if e.kind() == Io::PermissionDenied || is_rootless() => {
                return Err(Failure::Unavailable(
                    "weft's networks need root, but this container engine runs without it: start the container with another \
                    network, then run: sudo weft attach --pid PID --name NAME"
                        .to_owned(),
                ));
            }
            Err(_) if begun.elapsed() < timeout => std::thread::sleep(POLL_INTERVAL),
            Err(e) => {
                return Err(Failure::Unavailable(format!(
                    "weft is not running on this host (can't connect to {}: {e}); to start it: weft up",
                    socket.display()
                )));
            }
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
        "{method} {path} HTTP/1.0\r\nhost: weft\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let answer = exchange(&mut stream, &[head.as_bytes(), body].concat())?;
    let (status, body) = split(&answer).ok_or_else(|| incompatible("it is not HTTP"))?;
    if (200..300).contains(&status) {
        return serde_json::from_slice(body).map_err(|e| incompatible(&e.to_string()));
    }
    match serde_json::from_slice(body) {
        Ok(error) => Err(Failure::Refused(error)),
        Err(_) => Err(incompatible(&format!("HTTP status {status}"))),
    }
}

fn exchange(stream: &mut UnixStream, request: &[u8]) -> Result<Vec<u8>, Failure> {
    let lost = |e: std::io::Error| match e.kind() {
        Io::WouldBlock | Io::TimedOut => Failure::Unavailable(format!(
            "weft did not answer within {} s",
            TIMEOUT.as_secs()
        )),
        _ => Failure::Unavailable(format!("lost the connection to weft: {e}")),
    };
    let deadline = Instant::now() + TIMEOUT;
    stream.set_write_timeout(Some(TIMEOUT)).map_err(lost)?;
    stream.write_all(request).map_err(lost)?;
    let (mut answer, mut piece) = (Vec::new(), [0; 8192]);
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
            return Err(incompatible("it is too long"));
        }
    }
}

/// Splits a response into status and body.
fn split(answer: &[u8]) -> Option<(u16, &[u8])> {
    let end = answer.windows(4).position(|four| four == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&answer[..end]).ok()?;
    let mut words = head.lines().next()?.split(' ');
    words.next().filter(|word| word.starts_with("HTTP/1."))?;
    Some((words.next()?.parse().ok()?, &answer[end + 4..]))
}

fn incompatible(detail: &str) -> Failure {
    Failure::Incompatible(detail.to_owned())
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
