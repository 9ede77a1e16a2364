//! Notices that another program has deleted a socket's file.

use std::path::Path;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns once the file does not exist, but never at once.
pub async fn deleted(path: &Path) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if matches!(path.try_exists(), Ok(false)) {
            return;
        }
    }
}
