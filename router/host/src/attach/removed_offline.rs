//! Containers that were removed while no daemon ran. Their runtime's plugin saved what to detach.

use std::fs;
use std::path::Path;

use tracing::{info, warn};
use weft_model::control::DEFERRED_DETACH_DIR;
use weft_model::objects::DetachRequest;

use super::Attacher;

impl Attacher {
    /// Detaches the containers that plugins have noted. Must be called before anything is attached.
    pub(super) async fn detach_removed(&self, run_dir: &Path) {
        let notes = fs::read_dir(run_dir.join(DEFERRED_DETACH_DIR))
            .into_iter()
            .flatten();
        for note in notes.flatten().map(|entry| entry.path()) {
            let text = fs::read(&note).unwrap_or_default();
            // Even if detaching fails, because the same container may be attached again later.
            let _ = fs::remove_file(&note);
            let Ok(DetachRequest { which }) = serde_json::from_slice(&text) else {
                warn!(
                    note = %note.display(),
                    "can't read which containers were removed while weft was not running"
                );
                continue;
            };

            match self.detach(which).await {
                Ok(detached) if detached.ids.is_empty() => {}
                Ok(detached) => {
                    info!(endpoints = ?detached.ids, "removed while weft was not running; detached")
                }
                Err(error) => {
                    warn!(
                        error = %error.0,
                        "can't detach a container that was removed while weft was not running"
                    )
                }
            }
        }
    }
}
