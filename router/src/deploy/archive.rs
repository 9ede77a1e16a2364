//! The output of `docker save`, and the smaller archives that are made of it.
//!
//! Docker's classic store loads an archive that lacks the layers it has (moby#18727). containerd's
//! store needs all of them, so there the host adds them from an image of its own.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::json;
use tar::{Builder, Header};
use weft_deploy::paths::relative;

const MANIFEST: &str = "manifest.json";
const CONFIG: &str = "config.json";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Manifest {
    config: PathBuf,
    layers: Vec<PathBuf>,
}

/// One image. Several threads can read it at the same time.
pub(super) struct Archive {
    file: File,
    config: Range<u64>,
    layers: Vec<Range<u64>>,
}

/// Reader of a part of a file, which leaves the file's position alone.
pub(super) struct Section<'a>(pub(super) &'a File, pub(super) Range<u64>);

impl Read for Section<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.1.end - self.1.start).unwrap_or(usize::MAX);
        let wanted = left.min(buffer.len());
        let count = self.0.read_at(&mut buffer[..wanted], self.1.start)?;
        self.1.start += count as u64;
        Ok(count)
    }
}

fn layer_name(index: usize) -> String {
    format!("{index}.tar")
}

fn append(
    to: &mut Builder<impl Write>,
    name: impl AsRef<Path>,
    size: u64,
    content: impl Read,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_mode(0o644);
    header.set_size(size);
    to.append_data(&mut header, name, content)
}

impl Archive {
    /// `layers` are those of the image that the file should have.
    pub(super) fn read(mut file: File, layers: &[String]) -> Result<Self> {
        file.rewind()?;
        let mut places = BTreeMap::new();
        let mut links = BTreeMap::new();
        for entry in tar::Archive::new(&file).entries_with_seek()? {
            let entry = entry?;
            let path = entry.path()?.into_owned();
            // Before Docker 25, a repeated layer is a link.
            if let Some(target) = entry.link_name()? {
                links.extend(
                    relative(&path.with_file_name(target.as_os_str()).to_string_lossy())
                        .map(|target| (path, target)),
                );
            } else {
                places.insert(
                    path,
                    entry.raw_file_position()..entry.raw_file_position() + entry.size(),
                );
            }
        }

        let place = |path: &Path| {
            let found = places
                .get(links.get(path).map_or(path, PathBuf::as_path))
                .cloned();
            found.with_context(|| format!("the output of docker save lacks {}", path.display()))
        };
        let manifests: Vec<Manifest> =
            serde_json::from_reader(Section(&file, place(MANIFEST.as_ref())?))?;
        let manifest = manifests
            .first()
            .context("the output of docker save has no image")?;
        let config = place(&manifest.config)?;
        let parsed: serde_json::Value =
            serde_json::from_reader(io::BufReader::new(Section(&file, config.clone())))?;
        ensure!(
            parsed["rootfs"]["diff_ids"] == json!(layers) && manifest.layers.len() == layers.len(),
            "docker save has written another image than the one that was inspected"
        );

        let layers = manifest
            .layers
            .iter()
            .map(|path| place(path))
            .collect::<Result<_>>()?;
        Ok(Self {
            file,
            config,
            layers,
        })
    }

    pub(super) fn layer_count(&self) -> usize {
        self.layers.len()
    }

    fn append_layers(&self, to: &mut Builder<impl Write>, indices: Range<usize>) -> Result<()> {
        for (index, place) in self
            .layers
            .iter()
            .enumerate()
            .filter(|(index, _)| indices.contains(index))
        {
            append(
                to,
                layer_name(index),
                place.end - place.start,
                Section(&self.file, place.clone()),
            )?;
        }
        Ok(())
    }

    /// Writes the configuration, and all layers but the first `shared` ones.
    pub(super) fn write(&self, to: &mut dyn Write, shared: usize) -> Result<()> {
        let mut builder = Builder::new(to);
        let size = self.config.end - self.config.start;
        append(
            &mut builder,
            CONFIG,
            size,
            Section(&self.file, self.config.clone()),
        )?;
        self.append_layers(&mut builder, shared..self.layers.len())?;
        Ok(builder.finish()?)
    }
}

/// Makes the input of `docker load` from the result of [`Archive::write`]. `base` has the first
/// layers, and their number.
pub(super) fn complete(
    from: &mut dyn Read,
    to: &mut dyn Write,
    name: &str,
    layers: usize,
    base: Option<(&Archive, usize)>,
) -> Result<()> {
    let mut builder = Builder::new(to);
    for entry in tar::Archive::new(from).entries()? {
        let entry = entry?;
        let path = entry.path()?.into_owned();
        append(&mut builder, path, entry.size(), entry)?;
    }
    if let Some((base, shared)) = base {
        base.append_layers(&mut builder, 0..shared)?;
    }

    let layers: Vec<String> = (0..layers).map(layer_name).collect();
    let manifest = json!([{"Config": CONFIG, "RepoTags": [name], "Layers": layers}]).to_string();
    append(
        &mut builder,
        MANIFEST,
        manifest.len() as u64,
        manifest.as_bytes(),
    )?;
    Ok(builder.finish()?)
}
