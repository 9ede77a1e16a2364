//! Corrects the container's own entry in its `/etc/hosts`. Docker 28 writes an address from a
//! network driver as `::ffff:10.32.0.3`, so that musl finds no IPv4 address for the hostname.

use std::fs::{self, OpenOptions};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tracing::warn;
use weft_host::error::ApiError;

use super::Driver;
use super::messages::EndpointRequest;

/// The engine has written the file just before its request. Older files are not read.
const MAX_AGE: Duration = Duration::from_secs(60);
/// Containers can write to the file. A longer one is not read.
const MAX_BYTES: u64 = 1 << 20;

impl Driver {
    /// Answers the engine's last request before the container's first process runs.
    pub(super) async fn endpoint_info(&self, request: EndpointRequest) -> Result<Value, ApiError> {
        let id = self.endpoint_of(&request.endpoint);
        if let Some(endpoint) = id.and_then(|id| self.endpoint(&id).ok()) {
            self.restore_ipv6_sysctl(&request, endpoint.id, endpoint.ip)
                .await;
            let files = self.container_files();
            let correct = move || correct_all(&files.directory(), endpoint.ip);
            let _ = tokio::task::spawn_blocking(correct).await;
        }
        Ok(json!({"Value": {}}))
    }
}

/// The request doesn't name the container, but only its own file has the address.
fn correct_all(directory: &Path, ip: Ipv4Addr) {
    let containers = fs::read_dir(directory);
    for container in containers.into_iter().flatten().flatten() {
        let path = container.path().join("hosts");
        let is_new = fs::symlink_metadata(&path).is_ok_and(|file| {
            let age = file.modified().ok().and_then(|time| time.elapsed().ok());
            file.is_file() && file.len() <= MAX_BYTES && age.is_none_or(|age| age <= MAX_AGE)
        });
        if is_new && let Err(error) = correct(&path, ip) {
            warn!(path = %path.display(), %error, "can't correct a container's own address");
        }
    }
}

/// Changes the file in place, because it is mounted in the container.
fn correct(path: &Path, ip: Ipv4Addr) -> io::Result<()> {
    let Ok(text) = fs::read_to_string(path) else {
        return Ok(());
    };
    let corrected = text.replace(&format!("\n::ffff:{ip}\t"), &format!("\n{ip}\t"));
    if corrected == text {
        return Ok(());
    }

    let file = OpenOptions::new().write(true).open(path)?;
    file.write_all_at(corrected.as_bytes(), 0)?;
    file.set_len(corrected.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_address_is_corrected() {
        let root = tempfile::tempdir().unwrap();
        let hosts = root.path().join("9a0b/hosts");
        fs::create_dir_all(hosts.parent().unwrap()).unwrap();
        fs::write(
            &hosts,
            "::1\tlocalhost\n::ffff:10.32.0.3\tweb\n::ffff:10.32.0.30\tdb\n",
        )
        .unwrap();

        correct_all(root.path(), [10, 32, 0, 3].into());
        let text = fs::read_to_string(hosts).unwrap();
        assert_eq!(
            text,
            "::1\tlocalhost\n10.32.0.3\tweb\n::ffff:10.32.0.30\tdb\n"
        );
    }
}
