//! Detaches containers that end while the daemon is not running. The runtime must not get an error
//! then: some repeat the request forever, others keep the remains of the container. So the request
//! is written to a file beside the socket, and the next daemon processes it first.

use std::fs;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use weft_model::control::DEFERRED_DETACH_DIR;
use weft_model::objects::{DetachRequest, Detached, Which};

use crate::socket::{self, Failure, Unavailable};

/// Detaches a container, immediately or when the daemon starts.
pub(crate) fn detach(socket: &Path, which: Which) -> Result<(), Failure> {
    let request = DetachRequest { which };
    let unavailable = match send(socket, &request) {
        Err(Failure::Unavailable(cause)) => cause,
        result => return result,
    };

    // If the directory is missing, no daemon has run since the host booted, so nothing is attached.
    let Some(folder) = socket.parent().filter(|folder| folder.is_dir()) else {
        return Ok(());
    };
    let file = write(&folder.join(DEFERRED_DETACH_DIR), &request)
        .map_err(|error| Unavailable::NotDeferred(Box::new(unavailable), error))?;
    if UnixStream::connect(socket).is_err() {
        return Ok(());
    }

    // A daemon that has just started may have read the directory before this file was written. The
    // file is deleted first, because the container may be attached again before another daemon
    // reads it.
    let _ = fs::remove_file(file);
    send(socket, &request)
}

fn send(socket: &Path, request: &DetachRequest) -> Result<(), Failure> {
    socket::post::<Detached>(socket, "/v1/detach", request).map(drop)
}

fn write(folder: &Path, request: &DetachRequest) -> io::Result<PathBuf> {
    if let Err(error) = fs::create_dir(folder)
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        return Err(error);
    }

    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let name = format!(
        "{}-{}",
        now.unwrap_or_default().as_nanos(),
        std::process::id()
    );
    let unfinished = folder.join(&name);
    let finished = folder.join(format!("{name}.json"));

    fs::write(&unfinished, serde_json::to_vec(request)?)?;
    fs::rename(unfinished, &finished)?;
    Ok(finished)
}
