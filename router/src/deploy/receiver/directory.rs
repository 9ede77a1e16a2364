//! A project's directory on a host. It has the user's data, so nothing in it is overwritten or
//! deleted, except for the Compose file that weft has written.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use tempfile::NamedTempFile;
use weft_deploy::version::{is_own_text, project_of_text};

use crate::compose::search::DEFAULT_FILES;
use crate::deploy::engine;
use crate::deploy::reader::{DOT_ENV, OVERRIDE_FILES};
use crate::deploy::request::{Findings, Survey};
use crate::deploy::tree::{self, Tree};

const OWN_FILE: &str = DEFAULT_FILES[0];

fn is_own(path: &Path) -> bool {
    path.ends_with(OWN_FILE)
        && path.is_file()
        && fs::read_to_string(path).is_ok_and(|text| is_own_text(&text))
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Fails if another project uses the directory. Both would mount the same data.
fn check_owner(directory: &Path, project: &str) -> Result<()> {
    let text = fs::read_to_string(directory.join(OWN_FILE));
    let deployed = project_of_text(&text.unwrap_or_default());
    let mut users = engine::projects_in(directory)?.into_iter().chain(deployed);
    match users.find(|name| name != project) {
        None => Ok(()),
        Some(other) => bail!(
            "{} belongs to the project {other}, whose files and data {project} would use; nothing \
             was changed. Choose another directory: x-weft: {{ directory: PATH }}. If {other} has \
             ended, remove its containers and its Compose file there",
            directory.display()
        ),
    }
}

pub(super) fn survey(survey: &Survey, project: &str) -> Result<Findings> {
    check_owner(&survey.directory, project)?;

    let mut hashes = BTreeMap::new();
    for (path, holes) in &survey.hashed {
        let whole = survey.directory.join(path);
        if whole.exists() && !is_own(&whole) {
            let tree = Tree::read(&whole, holes)?;
            // Docker creates a directory for a path that is missing.
            if !tree.has_only_directories() {
                hashes.insert(path.clone(), tree.hash()?);
            }
        }
    }

    let existing = survey
        .probed
        .iter()
        .filter(|path| exists(&survey.directory.join(path)));
    Ok(Findings {
        directory: tree::identity(&survey.directory),
        hashes,
        existing: existing
            .map(|path| {
                (
                    path.clone(),
                    tree::small_file_hash(&survey.directory.join(path)),
                )
            })
            .collect(),
    })
}

/// Creates a directory and its parents, which only root may enter.
pub(super) fn create_private(directory: &Path) -> Result<()> {
    let created = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory);
    created.with_context(|| format!("can't create {}", directory.display()))
}

/// Writes a temporary file beside `path`, which only root may read.
pub(super) fn draft_of(path: &Path, content: &mut dyn Read) -> Result<NamedTempFile> {
    let parent = path.parent().unwrap_or(path);
    create_private(parent)?;
    let mut write = || -> io::Result<_> {
        let mut draft = NamedTempFile::new_in(parent)?;
        io::copy(content, &mut draft)?;
        draft.as_file().sync_all()?;
        Ok(draft)
    };
    write().with_context(|| format!("can't write {}", path.display()))
}

pub(super) fn replace(path: &Path, content: &[u8]) -> Result<()> {
    let renamed = draft_of(path, &mut &*content)?.persist(path);
    renamed
        .map(drop)
        .with_context(|| format!("can't write {}", path.display()))
}

/// Gives a draft its path, unless that exists.
pub(super) fn create(
    draft: NamedTempFile,
    path: &Path,
    mode: u32,
    (user, group): (u32, u32),
) -> Result<()> {
    fchown(&draft, Some(user), Some(group))?;
    draft
        .as_file()
        .set_permissions(Permissions::from_mode(mode))?;
    match draft.persist_noclobber(path) {
        Err(error) if error.error.kind() != ErrorKind::AlreadyExists => {
            Err(error).with_context(|| format!("can't write {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Gives a directory without a Compose file this one, so that a failed first deployment can be examined.
pub(super) fn prepare(directory: &Path, text: &str, is_first: bool) -> Result<()> {
    create_private(directory)?;
    let path = directory.join(OWN_FILE);
    let has_file = DEFAULT_FILES
        .iter()
        .any(|name| exists(&directory.join(name)));
    match !has_file || (is_first && is_own(&path)) {
        true => replace(&path, text.as_bytes()),
        false => Ok(()),
    }
}

/// Makes `text` the directory's only Compose file. Returns a note for each one that it has renamed.
pub(super) fn install(
    directory: &Path,
    text: &str,
    others: &BTreeSet<PathBuf>,
) -> Result<Vec<String>> {
    let defaults = DEFAULT_FILES.iter().chain(&OVERRIDE_FILES).map(Path::new);
    // Compose would go on looking for the renamed files. A service may mount this one, though.
    let variables = fs::read_to_string(directory.join(DOT_ENV)).unwrap_or_default();
    let selects_files = variables
        .lines()
        .any(|line| !line.starts_with('#') && line.contains("COMPOSE_FILE"));
    let dot_env = (selects_files && !text.contains(&format!(r#""source": "./{DOT_ENV}""#)))
        .then_some(Path::new(DOT_ENV));

    let mut notes = Vec::new();
    for name in defaults
        .chain(others.iter().map(PathBuf::as_path))
        .chain(dot_env)
    {
        let path = directory.join(name);
        if exists(&path) && !is_own(&path) {
            let mut kept = path.clone().into_os_string();
            while exists(kept.as_ref()) {
                kept.push(".old");
            }
            fs::rename(&path, &kept).with_context(|| format!("can't rename {}", path.display()))?;
            notes.push(format!(
                "the deployed file replaces {}, which is kept as {}",
                name.display(),
                kept.display()
            ));
        }
    }
    replace(&directory.join(OWN_FILE), text.as_bytes())?;
    Ok(notes)
}
