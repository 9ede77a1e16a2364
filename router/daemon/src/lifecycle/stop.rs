//! Stops a daemon: either removes everything (`weft down`), or leaves it for the next daemon.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, bail};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use weft_host::core_thread::Core;
use weft_host::reconcile::thread::Kernel;
use weft_host::warning::{DaemonWarning, Lost};
use weft_kernel::{Host, HostState};

use super::state::{HOST_STATE, IDENTITY, PENDING, StateDir};
use crate::handover::Successor;

/// How long to wait until the peers are notified.
pub(crate) const FAREWELL: Duration = Duration::from_secs(1);

/// Requests to stop a running daemon.
#[derive(Default)]
pub(crate) struct Stop {
    /// Receiver for the result of `weft down`.
    down: Mutex<Option<oneshot::Sender<Vec<String>>>>,
    successor: Mutex<Option<Successor>>,
    requested: Notify,
}

impl Stop {
    /// Requests that everything is removed. The answer lists what could not be removed.
    pub(crate) fn take_down(&self) -> oneshot::Receiver<Vec<String>> {
        let (sender, done) = oneshot::channel();
        *self.down.lock() = Some(sender);
        self.requested.notify_one();
        done
    }

    /// Requests a handover to another daemon.
    pub(crate) fn hand_over(&self, successor: Successor) {
        *self.successor.lock() = Some(successor);
        self.requested.notify_one();
    }

    /// Waits for a request.
    pub(super) async fn requested(&self) {
        self.requested.notified().await;
    }

    /// Returns the successor, unless everything is to be removed.
    pub(super) fn take_successor(&self) -> Option<Successor> {
        let is_down = self.down.lock().is_some();
        let successor = self.successor.lock().take();
        if is_down { None } else { successor }
    }

    /// Returns the client that waits until everything is removed.
    pub(super) fn take_waiting(&self) -> Option<oneshot::Sender<Vec<String>>> {
        self.down.lock().take()
    }
}

/// Threads and files of a daemon that must be stopped and removed explicitly.
#[derive(Default)]
pub(crate) struct Underway {
    pub(crate) core: Option<(Core, JoinHandle<()>)>,
    pub(crate) kernel: Option<(Kernel, JoinHandle<HostState>)>,
    pub(crate) socket: Option<PathBuf>,
}

impl Underway {
    /// Removes the control socket, so that no new client connects.
    pub(crate) fn remove_socket(&mut self) {
        if let Some(socket) = self.socket.take() {
            let _ = fs::remove_file(socket);
        }
    }

    /// Stops all threads and waits until none of them can change the kernel any more. Returns the
    /// host's original settings.
    pub(crate) async fn end(mut self) -> Option<HostState> {
        self.remove_socket();
        if let Some((kernel, _)) = &self.kernel {
            kernel.stop();
        }
        if let Some((core, _)) = &self.core {
            core.stop();
        }

        let wait = tokio::task::spawn_blocking(move || {
            if let Some((_, thread)) = self.core {
                let _ = thread.join();
            }
            self.kernel.and_then(|(_, thread)| thread.join().ok())
        });
        wait.await.ok().flatten()
    }
}

/// Result of cleaning up after a daemon that no longer runs.
#[derive(Debug, Default)]
pub struct Leftovers {
    pub found: bool,
    /// Message if the host's original settings could not be read.
    pub assumed: Option<String>,
}

/// Removes what a daemon left that no longer runs, for example after `kill -9`.
pub fn remove_leftovers(state_dir: &Path, run_dir: &Path) -> Result<Leftovers> {
    if !has_identity(state_dir) {
        return Ok(Leftovers::default());
    }

    let state = StateDir::open(state_dir)?;
    let _ = fs::remove_file(run_dir.join(weft_model::control::SOCKET));
    let id = match state.identity_id() {
        Ok(id) => id,
        // Without a readable key, no daemon can have started since.
        Err(error) => {
            return Ok(Leftovers {
                found: false,
                assumed: Some(format!("{error:#}")),
            });
        }
    };

    let name = weft_netns_name(&id);
    let found = Path::new(weft_kernel::NETNS_DIR).join(&name).exists()
        || state_dir.join(HOST_STATE).exists();
    let (mut host_state, assumed) = load_host_state(state_dir);
    let errors = Host::current()?.teardown(&name, &mut host_state);
    if errors.is_empty() {
        let _ = fs::remove_file(state_dir.join(HOST_STATE));
        let assumed = assumed.map(|cause| cause.to_string());
        return Ok(Leftovers { found, assumed });
    }

    let lines: Vec<String> = errors.iter().map(ToString::to_string).collect();
    bail!("can't remove everything: {}", lines.join("; "))
}

/// Whether there is a state directory. Opening it would create one.
fn has_identity(state_dir: &Path) -> bool {
    state_dir.join(IDENTITY).exists() || state_dir.join(PENDING).exists()
}

/// Deletes the node's identity and data.
pub fn forget(state_dir: &Path) -> Result<()> {
    if state_dir.exists() {
        StateDir::open(state_dir)?.forget()
    } else {
        Ok(())
    }
}

/// Returns the name of the network namespace for the node in this state directory, whether or not
/// the namespace exists.
pub fn weft_netns_of(state_dir: &Path) -> Option<String> {
    if !has_identity(state_dir) {
        return None;
    }
    let id = StateDir::open(state_dir).ok()?.identity_id().ok()?;
    Some(weft_netns_name(&id))
}

/// Name of weft's network namespace for a node.
pub(crate) fn weft_netns_name(node: &weft_model::NodeId) -> String {
    format!("weft-{}", node.short())
}

/// Returns the host's original settings from the stopped kernel thread, or else from disk.
pub(crate) fn known_host_state(known: Option<HostState>, state_dir: &Path) -> HostState {
    known.unwrap_or_else(|| load_host_state(state_dir).0)
}

/// Reads the host's original settings. Without the file, nothing was changed. If it is damaged, the
/// same is assumed, with a warning: the cause is mostly a power cut, which also reset the kernel's
/// settings.
pub(crate) fn load_host_state(state_dir: &Path) -> (HostState, Option<DaemonWarning>) {
    let file = state_dir.join(HOST_STATE);
    let stored = match fs::read(&file) {
        Ok(bytes) => serde_json::from_slice(&bytes).ok(),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Some(HostState::default()),
        Err(_) => None,
    };

    let lost = Lost::HostState;
    match stored {
        Some(state) => (state, None),
        None => (
            HostState::default(),
            Some(DaemonWarning::FileLost { file, lost }),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_saved_by_an_older_weft_are_read() {
        let states = crate::vectors::unchanged::<HostState>("host-state.json");
        assert!(!states.contains(&HostState::default()));
    }
}
