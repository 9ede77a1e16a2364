//! The Docker engine of the machine on which this program runs.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use weft_compose::watch::DIRECTORY_LABEL;
use weft_deploy::host::Container;
use weft_deploy::images::Image;
use weft_model::objects::{ONE_OFF_LABEL, PROJECT_LABEL};

use crate::remote::last_words;

/// Maximum number of ids in one command line.
const BATCH: usize = 500;

fn command(words: &[&str]) -> Command {
    let mut command = Command::new("docker");
    command.args(words).stdin(Stdio::null());
    command
}

/// Returns the standard output, unless `command` has redirected it.
fn finish(mut command: Command) -> Result<String> {
    let output = command.output().context("can't run docker")?;
    if !output.status.success() {
        bail!("{}", last_words(&String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(super) fn run(words: &[&str]) -> Result<String> {
    finish(command(words))
}

/// Inspects the objects whose ids a command lists. One that vanishes meanwhile is left out.
fn inspect_all(kind: &str, listing: &[&str]) -> Result<Vec<Value>> {
    let listed = run(&[&[kind, "ls", "--quiet", "--no-trunc"], listing].concat())?;
    let ids: Vec<&str> = listed
        .lines()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect();
    let mut all = Vec::new();
    for batch in ids.chunks(BATCH) {
        let output = command(&[&[kind, "inspect"], batch].concat()).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        if let Some(error) = errors
            .lines()
            .find(|line| !output.status.success() && !line.contains("No such"))
        {
            bail!("{error}");
        }
        all.extend(serde_json::from_slice::<Vec<Value>>(&output.stdout)?);
    }
    Ok(all)
}

/// Returns the engine's own platform, such as `linux/amd64`.
pub(super) fn platform() -> Result<String> {
    let printed = run(&["version", "--format={{.Server.Os}}/{{.Server.Arch}}"]);
    Ok(printed.context("Docker does not answer")?.trim().to_owned())
}

/// Whether the images are in containerd's store instead of Docker's classic one.
pub(super) fn uses_containerd() -> Result<bool> {
    Ok(run(&["info", "--format={{json .DriverStatus}}"])?.contains("io.containerd.snapshotter"))
}

/// Returns the containers of a project's services.
pub(super) fn containers_of(project: &str) -> Result<Vec<Container>> {
    let filters = [
        format!("--filter=label={PROJECT_LABEL}={project}"),
        format!("--filter=label={ONE_OFF_LABEL}=False"),
    ];
    let all = inspect_all("container", &["--all", &filters[0], &filters[1]])?;
    Ok(all.iter().map(Container::of).collect())
}

/// Returns the Compose projects that have containers and run from this directory.
pub(super) fn projects_in(directory: &Path) -> Result<BTreeSet<String>> {
    let directory: PathBuf = directory.components().collect();
    let filter = format!("--filter=label={DIRECTORY_LABEL}={}", directory.display());
    let format = format!("--format={{{{.Label {PROJECT_LABEL:?}}}}}");
    let listed = run(&["container", "ls", "--all", &filter, &format])?;
    Ok(listed.lines().map(str::to_owned).collect())
}

pub(super) fn all_containers() -> Result<Vec<Container>> {
    Ok(inspect_all("container", &["--all"])?
        .iter()
        .map(Container::of)
        .collect())
}

pub(super) fn images() -> Result<Vec<Image>> {
    Ok(inspect_all("image", &["--all"])?
        .iter()
        .map(Image::of)
        .collect())
}

/// Returns the names of images that begin with `prefix`.
pub(super) fn names(prefix: &str) -> Result<BTreeSet<String>> {
    let listed = run(&[
        "image",
        "ls",
        "--format={{.Repository}}:{{.Tag}}",
        &format!("--filter=reference={prefix}*"),
    ])?;
    Ok(listed
        .lines()
        .filter(|name| name.starts_with(prefix))
        .map(str::to_owned)
        .collect())
}

/// An image of this engine for one platform.
#[derive(Clone)]
pub(super) struct Variant {
    pub(super) image: Image,
    /// Selects the platform, if containerd's store has several under the image's id.
    flag: Option<String>,
}

impl Variant {
    /// Returns `None` if the engine lacks the image for this platform, whose variant is ignored.
    pub(super) fn find(name: &str, platform: &str) -> Option<Self> {
        let read = |flag: Option<String>| {
            let words: Vec<&str> = ["image", "inspect"]
                .into_iter()
                .chain(flag.as_deref())
                .chain(["--", name])
                .collect();
            let all: Value = serde_json::from_str(&run(&words).ok()?).ok()?;
            Some(Self {
                image: Image::of(&all[0]),
                flag,
            })
        };
        let fits =
            |one: &Self| format!("{platform}/").starts_with(&format!("{}/", one.image.platform));

        let own = read(None)?;
        if fits(&own) {
            return Some(own);
        }
        let mut other = read(Some(format!("--platform={platform}"))).filter(fits)?;
        other.image.id = own.image.id;
        Some(other)
    }

    pub(super) fn save(&self) -> Result<std::fs::File> {
        save(&self.image.id, self.flag.as_deref(), tempfile::tempfile()?)
    }
}

/// Writes the output of `docker save` to a file.
pub(super) fn save(id: &str, flag: Option<&str>, file: std::fs::File) -> Result<std::fs::File> {
    let mut command = command(&["save"]);
    command
        .args(flag)
        .args(["--", id])
        .stdout(file.try_clone()?);
    finish(command).context("docker save has failed")?;
    Ok(file)
}

/// Runs `docker load` with the archive that `produce` writes.
pub(super) fn load(produce: impl FnOnce(&mut dyn Write) -> Result<()>) -> Result<()> {
    let (mut reader, writer) = std::io::pipe()?;
    let mut child = command(&["load", "--quiet"])
        .stdin(Stdio::piped())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()
        .context("can't run docker")?;
    let produced = produce(&mut child.stdin.take().context("docker has no input")?);

    let mut output = String::new();
    reader.read_to_string(&mut output)?;
    // With containerd's store, this is only a line of the output.
    if !child.wait()?.success() || output.contains("Error unpacking") {
        bail!("docker load has failed: {}", last_words(&output));
    }
    produced
}
