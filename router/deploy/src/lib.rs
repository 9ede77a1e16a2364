//! Decisions of `weft deploy`. No I/O. Which services run where is decided by weft-compose.
//!
//! | file | content |
//! |---|---|
//! | `settings.rs` | the key `x-weft`, and the hosts of a deployment |
//! | `paths.rs` | which files are sent, and which belong to the hosts |
//! | `origins.rs`, `images.rs` | where the image of a service comes from, and which layers a host lacks |
//! | `version.rs`, `history.rs` | the file that the hosts get, and the versions that they keep |
//! | `host.rs` | a host's directory and containers, and what changes there |
//! | `refusals.rs` | deployments that could lose data, or leave a host behind |

pub mod history;
pub mod host;
pub mod images;
pub mod origins;
pub mod paths;
pub mod refusals;
pub mod settings;
pub mod version;

use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use weft_model::digest::sha256;

/// Returns the directory in which a host stores a project's versions and files. It is outside of
/// the state directory, because containers still need the files after `weft reset`.
pub fn store_of(project: &str) -> PathBuf {
    Path::new("/var/lib/weft-deploy").join(project)
}

/// Returns 128 bits of the SHA-256 hash, in hexadecimal digits.
pub fn hash(text: &str) -> String {
    HEXLOWER.encode(&sha256(text.as_bytes())[..16])
}
