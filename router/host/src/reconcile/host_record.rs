//! The host's settings before weft changed them. A setting changes only once its old value is on
//! disk. The kernel thread does not wait for that write: it leaves the setting to a later pass.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weft_kernel::{HostState, KernelError};

use crate::system::spool::Spool;
use crate::system::whole_file;

/// How long callers that wait for a pass also wait for a setting that the pass has left out.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

pub struct HostRecord {
    pub state: HostState,
    pub file: PathBuf,
}

/// Replaces the file. Blocks.
pub fn write(file: &Path, state: &HostState) -> io::Result<()> {
    let bytes = serde_json::to_vec(state).map_err(io::Error::other)?;
    whole_file::replace(file, &bytes, 0o600)
}

#[derive(Default)]
struct Progress {
    is_writing: bool,
    /// The file's content, or the error of the last write.
    outcome: Option<Result<HostState, String>>,
}

pub(super) struct Saver {
    spool: Spool<HostState>,
    progress: Arc<Mutex<Progress>>,
    /// Since when each pass has left out a setting.
    deferring_since: Option<Instant>,
    /// The present pass has left out a setting.
    has_deferred: bool,
}

impl Saver {
    /// `trigger` requests another pass.
    pub(super) fn start(file: PathBuf, trigger: impl Fn() + Send + 'static) -> io::Result<Self> {
        let progress = Arc::new(Mutex::new(Progress::default()));
        let shared = progress.clone();
        let spool = Spool::start(file.clone(), 1, move |state, _| {
            let written = write(&file, &state).map_err(|error| error.to_string());

            let mut progress = shared.lock();
            let fails_again = written.is_err() && matches!(progress.outcome, Some(Err(_)));
            progress.is_writing = false;
            progress.outcome = Some(written.map(|()| state));
            if !fails_again {
                trigger();
            }
        })?;

        Ok(Self {
            spool,
            progress,
            deferring_since: None,
            has_deferred: false,
        })
    }

    /// Succeeds if this state is on disk. Otherwise starts to write it.
    pub(super) fn save(&mut self, state: &HostState) -> io::Result<()> {
        let mut progress = self.progress.lock();
        // One write per pass: a second one would replace a state that no pass has used yet.
        if !progress.is_writing && !self.has_deferred {
            if matches!(&progress.outcome, Some(Ok(stored)) if stored == state) {
                return Ok(());
            }
            progress.is_writing = true;
            self.spool.push(state.clone());
        }

        self.has_deferred = true;
        match &progress.outcome {
            Some(Err(error)) => Err(io::Error::other(error.clone())),
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Ends a pass. Returns whether its callers should wait for the next pass.
    pub(super) fn end_pass(&mut self) -> bool {
        if !self.has_deferred {
            self.deferring_since = None;
            return false;
        }

        self.has_deferred = false;
        let since = self.deferring_since.get_or_insert_with(Instant::now);
        since.elapsed() < WRITE_TIMEOUT
    }

    pub(super) fn flush(&self) {
        self.spool.flush();
    }
}

/// Whether a step has not failed, but waits for [`Saver::save`].
pub(super) fn is_deferred(error: &KernelError) -> bool {
    matches!(error, KernelError::Save(cause) if cause.kind() == io::ErrorKind::WouldBlock)
}
