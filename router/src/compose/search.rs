//! Compose's search for the file of a command that names none.

use std::path::{Path, PathBuf};

pub(crate) const DEFAULT_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];

/// Returns the nearest directory with a Compose file, as Compose searches for it.
pub(crate) fn nearest_directory() -> Option<PathBuf> {
    let start = std::env::current_dir().ok()?;
    let mut all = start.ancestors();
    all.find(|one| has_compose_file(one)).map(Path::to_owned)
}

pub(crate) fn has_compose_file(directory: &Path) -> bool {
    DEFAULT_FILES
        .iter()
        .any(|name| directory.join(name).exists())
}
