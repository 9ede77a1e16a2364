//! Serves the control socket, and creates it again if another program deletes the run directory.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use tracing::{debug, warn};
use weft_host::system::deleted::deleted;
use weft_model::control::SOCKET;

use super::routes;
use crate::Daemon;
use crate::background::prepare_run_dir;

/// Creates the socket, replacing that of a dead daemon, or takes over the listener of a previous
/// daemon (`given`).
pub(crate) fn listen(path: &Path, given: Option<OwnedFd>) -> Result<UnixListener> {
    if let Some(given) = given {
        // Clients see the process that called listen(2) last as their peer, and name it if it does
        // not answer.
        let _ = nix::sys::socket::listen(&given, nix::sys::socket::Backlog::MAXCONN);
        return Ok(given.into());
    }

    if path.exists() {
        if UnixStream::connect(path).is_ok() {
            bail!(
                "another weft daemon uses {}; see: weft status",
                path.display()
            );
        }
        fs::remove_file(path).with_context(|| format!("can't replace {}", path.display()))?;
    }

    let listener =
        UnixListener::bind(path).with_context(|| format!("can't listen on {}", path.display()))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

pub(crate) struct ControlSocket {
    run_dir: PathBuf,
    /// `None` once the daemon stops.
    listener: Mutex<Option<UnixListener>>,
}

impl ControlSocket {
    pub(crate) fn new(run_dir: PathBuf, listener: UnixListener) -> Arc<Self> {
        Arc::new(Self {
            run_dir,
            listener: Mutex::new(Some(listener)),
        })
    }

    /// Serves clients until the task is dropped. `acceptor` is a duplicate of the listener.
    pub(crate) async fn serve(
        self: Arc<Self>,
        mut acceptor: tokio::net::UnixListener,
        daemon: Arc<Daemon>,
    ) {
        loop {
            acceptor = tokio::select! {
                () = routes::serve(acceptor, daemon.clone()) => return,
                next = self.replacement() => next,
            };
            warn!("another program deleted the control socket; created it again");
        }
    }

    async fn replacement(&self) -> tokio::net::UnixListener {
        loop {
            deleted(&self.run_dir.join(SOCKET)).await;
            match tokio::task::block_in_place(|| self.create()) {
                Ok(acceptor) => return acceptor,
                Err(error) => debug!(%error, "can't create the control socket again"),
            }
        }
    }

    fn create(&self) -> Result<tokio::net::UnixListener> {
        let mut listener = self.listener.lock();
        let listener = listener.as_mut().context("the daemon is stopping")?;

        prepare_run_dir(&self.run_dir)?;
        *listener = listen(&self.run_dir.join(SOCKET), None)?;
        Ok(tokio::net::UnixListener::from_std(listener.try_clone()?)?)
    }

    pub(crate) fn duplicate(&self) -> Result<OwnedFd> {
        let listener = self.listener.lock();
        let listener = listener.as_ref().context("the daemon is stopping")?;
        Ok(listener.try_clone()?.into())
    }

    /// From now on, a deleted socket stays deleted.
    pub(crate) fn release(&self) {
        *self.listener.lock() = None;
    }
}
