//! Replaces small files atomically: after a power cut, either the old or the new content exists.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Replaces a file. Errors name it.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let new = beside(path);
    let replaced = write_new(&new, bytes, mode).and_then(|()| put_in_place(&new, path));
    replaced.map_err(|error| {
        // Frees the space on a full disk.
        let _ = fs::remove_file(&new);
        io::Error::new(error.kind(), format!("{}: {error}", path.display()))
    })
}

/// Creates a directory and its missing parents so that all users can read them, whatever the umask.
pub fn create_readable_directory(path: &Path) -> io::Result<()> {
    let is_missing = |directory: &&Path| directory.file_name().is_some() && !directory.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(path)?;

    for directory in missing {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// Path of the temporary file for a new version.
pub fn beside(path: &Path) -> PathBuf {
    path.with_extension("new")
}

/// Renames `new`, which must be synced, to `path`, and syncs the directory.
pub fn put_in_place(new: &Path, path: &Path) -> io::Result<()> {
    match fs::rename(new, path) {
        // Container engines create an empty directory where a file to mount doesn't exist.
        Err(error) if error.kind() == io::ErrorKind::IsADirectory => {
            fs::remove_dir(path)?;
            fs::rename(new, path)?;
        }
        other => other?,
    }

    let directory = path.parent().filter(|parent| *parent != Path::new(""));
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

fn write_new(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    // A temporary file of an earlier attempt may have another mode.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    // Independent of the umask.
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Whether a file survived a power cut: an incomplete one is shorter, or ends with zeros.
pub fn is_whole(bytes: &[u8], length: usize) -> bool {
    bytes.len() == length && bytes.iter().any(|byte| *byte != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_file_or_empty_directory_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kept.json");
        let put = |bytes: &[u8]| {
            replace(&path, bytes, 0o600).unwrap();
            assert_eq!(fs::read(&path).unwrap(), bytes);
            let mode = fs::metadata(&path).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        };
        put(b"first");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        fs::write(beside(&path), b"left by a crash").unwrap();
        put(b"");
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        put(b"second");
    }

    #[test]
    fn failure_names_the_file_and_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kept.json");
        fs::create_dir_all(path.join("of somebody")).unwrap();
        let error = replace(&path, b"", 0o600).unwrap_err().to_string();
        assert!(error.contains("kept.json"), "{error}");
        assert!(path.join("of somebody").exists());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
