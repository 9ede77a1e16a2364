//! A file or directory as it is hashed, sent and stored.
//!
//! A copy has the content, the symbolic links and the permission to execute, but neither owners nor
//! times. Everybody may read it, because a container's user is unknown.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use data_encoding::HEXLOWER;
use ring::digest;
use tar::{EntryType, Header};

/// Path of the file or directory itself in an archive.
pub(super) const ROOT: &str = "copy";
const MAX_SMALL_FILE: u64 = 1 << 20;
/// Maximum number of files in a directory.
const MAX_ENTRIES: usize = 200_000;

enum Entry {
    Directory,
    File {
        path: PathBuf,
        size: u64,
        is_executable: bool,
    },
    Link(PathBuf),
    /// It is executable, because Compose ignores the `mode` of a config that is a file.
    Text(String),
}

/// The entries by their paths in an archive, each directory before its content.
pub(super) struct Tree(Vec<(PathBuf, Entry)>);

struct Hasher(digest::Context);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a text that is equal only for the same directory of the same machine.
pub(super) fn identity(directory: &Path) -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let found = directory.metadata().ok()?;
    Some(format!("{} {} {}", boot.trim(), found.dev(), found.ino()))
}

/// Returns `None` for a directory, and for a file that is too large for a configuration.
pub(super) fn small_file_hash(path: &Path) -> Option<String> {
    path.metadata()
        .ok()
        .filter(|found| found.is_file() && found.len() <= MAX_SMALL_FILE)?;
    Tree::read(path, &BTreeSet::new()).ok()?.hash().ok()
}

/// Returns the name of the copy that has this hash.
pub(super) fn copy_name(salt: &str, hash: &str) -> String {
    weft_deploy::hash(&format!("{salt} {hash}"))
}

impl Tree {
    pub(super) fn of_text(text: String) -> Self {
        Self(vec![(ROOT.into(), Entry::Text(text))])
    }

    /// Follows a symbolic link only at `root`, as a mount does. The `holes`, which are relative to
    /// `root`, are left empty.
    pub(super) fn read(root: &Path, holes: &BTreeSet<PathBuf>) -> Result<Self> {
        let failure = || format!("can't read {}", root.display());
        let mut tree = Self(Vec::new());
        let holes = holes
            .iter()
            .map(|hole| Path::new(ROOT).join(hole))
            .collect();
        tree.add(
            fs::canonicalize(root).with_context(failure)?,
            ROOT.into(),
            &holes,
        )
        .with_context(failure)?;
        Ok(tree)
    }

    fn add(&mut self, path: PathBuf, name: PathBuf, holes: &BTreeSet<PathBuf>) -> Result<()> {
        if self.0.len() >= MAX_ENTRIES {
            bail!("it has more than {MAX_ENTRIES} files; put them into an image");
        }

        // A read-only mount can't get further mount points.
        if holes.contains(&name) {
            let is_file = path.metadata().is_ok_and(|found| found.is_file());
            self.0.push((
                name,
                if is_file {
                    Entry::Text(String::new())
                } else {
                    Entry::Directory
                },
            ));
            return Ok(());
        }
        let inner = holes
            .iter()
            .filter_map(|hole| hole.strip_prefix(&name).ok()?.iter().next());
        let mut children: BTreeSet<_> = inner.map(ToOwned::to_owned).collect();

        match path.symlink_metadata() {
            Ok(found) if found.is_symlink() => {
                self.0.push((name, Entry::Link(path.read_link()?)));
                return Ok(());
            }
            Ok(found) if found.is_file() => {
                let is_executable = found.mode() & 0o100 != 0;
                self.0.push((
                    name,
                    Entry::File {
                        path,
                        size: found.len(),
                        is_executable,
                    },
                ));
                return Ok(());
            }
            Ok(found) if found.is_dir() => {
                for entry in path
                    .read_dir()
                    .with_context(|| path.display().to_string())?
                {
                    children.insert(entry?.file_name());
                }
            }
            Ok(_) => bail!(
                "{} is a socket, a pipe or a device; mount it by its absolute path on the hosts",
                path.display()
            ),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }

        self.0.push((name.clone(), Entry::Directory));
        for child in children {
            self.add(path.join(&child), name.join(&child), holes)?;
        }
        Ok(())
    }

    pub(super) fn has_only_directories(&self) -> bool {
        self.0
            .iter()
            .all(|(_, entry)| matches!(entry, Entry::Directory))
    }

    /// Returns the hash of the archive.
    pub(super) fn hash(&self) -> Result<String> {
        let mut hasher = Hasher(digest::Context::new(&digest::SHA256));
        self.write(&mut hasher)?;
        Ok(HEXLOWER.encode(hasher.0.finish().as_ref()))
    }

    /// Writes a tar archive.
    pub(super) fn write(&self, to: &mut dyn Write) -> Result<()> {
        let mut archive = tar::Builder::new(to);
        for (name, entry) in &self.0 {
            let mut header = Header::new_gnu();
            header.set_mode(0o755);
            header.set_size(0);
            match entry {
                Entry::Directory => {
                    header.set_entry_type(EntryType::Directory);
                    archive.append_data(&mut header, name, io::empty())?;
                }
                Entry::Link(target) => {
                    header.set_entry_type(EntryType::Symlink);
                    match header.set_link_name_literal(target.as_os_str().as_bytes()) {
                        Ok(()) => archive.append_data(&mut header, name, io::empty())?,
                        Err(_) => archive.append_link(&mut header, name, target)?,
                    }
                }
                Entry::Text(text) => {
                    header.set_size(text.len() as u64);
                    archive.append_data(&mut header, name, text.as_bytes())?;
                }
                Entry::File {
                    path,
                    size,
                    is_executable,
                } => {
                    let file = File::open(path)
                        .with_context(|| format!("can't read {}", path.display()))?;
                    header.set_mode(if *is_executable { 0o755 } else { 0o644 });
                    header.set_size(*size);
                    archive.append_data(&mut header, name, file.take(*size))?;
                }
            }
        }
        Ok(archive.finish()?)
    }
}

/// Unpacks the result of [`Tree::write`] as [`ROOT`] in a directory.
pub(super) fn unpack(from: &mut dyn Read, directory: &Path) -> Result<()> {
    let mut archive = tar::Archive::new(from);
    archive.set_preserve_mtime(false);
    Ok(archive.unpack(directory)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_has_the_hash_of_its_original_and_none_of_its_data() {
        let original = tempfile::tempdir().unwrap();
        let at = |path: &str| original.path().join(path);
        let long = "n".repeat(150);
        fs::create_dir(at("data")).unwrap();
        for name in ["data/rows", "a b", &long] {
            fs::write(at(name), name).unwrap();
        }
        std::os::unix::fs::symlink("./data//x", at("link")).unwrap();
        std::os::unix::fs::symlink(&long, at("long")).unwrap();

        let holes = ["data", "new/uploads"].map(PathBuf::from).into();
        let tree = Tree::read(original.path(), &holes).unwrap();
        let (mut bytes, target) = (Vec::new(), tempfile::tempdir().unwrap());
        tree.write(&mut bytes).unwrap();
        unpack(&mut &bytes[..], target.path()).unwrap();

        let copy = target.path().join(ROOT);
        let hash = tree.hash().unwrap();
        assert_eq!(
            Tree::read(&copy, &BTreeSet::new()).unwrap().hash().unwrap(),
            hash
        );
        assert!(copy.join("new/uploads").is_dir() && !copy.join("data/rows").exists());
        fs::write(at("a b"), "a c").unwrap();
        assert_ne!(tree.hash().unwrap(), hash);
    }
}
