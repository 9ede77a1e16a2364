//! Gives each host the images and files that it lacks. That changes no container.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result, bail};
use weft_deploy::images::{Image, Pin, best_base};
use weft_deploy::paths::dotted;
use weft_model::command;

use super::archive::{Archive, Section};
use super::draft::Draft;
use super::engine::Variant;
use super::fleet::Fleet;
use super::images::{LocalImages, platform_of};
use super::link::Link;
use super::plan::{HostPlan, Plan};
use super::progress::Progress;
use super::request::Request;

/// An image that a host lacks under weft's name.
struct Need<'a> {
    service: &'a String,
    pin: &'a Pin,
    platform: String,
    content: &'a String,
}

/// Images by their content.
type Archives = BTreeMap<String, (Image, Archive)>;

fn needs<'a>(draft: &'a Draft<'_>, host: &HostPlan, link: &Link<'_>) -> Result<Vec<Need<'a>>> {
    let mut needs: Vec<Need<'_>> = Vec::new();
    for (service, pin) in &draft.version.pins {
        if host.runs(service)
            && !link.inventory.images.contains(&pin.name)
            && needs.iter().all(|one| one.pin.name != pin.name)
        {
            let platform = platform_of(draft, service, link);
            let content = pin.content_for(&platform).with_context(|| {
                format!("this version has no image of {service} for {platform}")
            })?;
            needs.push(Need {
                service,
                pin,
                platform,
                content,
            });
        }
    }
    Ok(needs)
}

pub(super) fn send(
    draft: &Draft<'_>,
    local: &LocalImages,
    plan: &Plan,
    fleet: &mut Fleet<'_>,
    progress: &Progress,
) -> Result<()> {
    let all_needs = fleet.each(|at, link| needs(draft, &plan.hosts[at], link))?;
    let present: Vec<Vec<Image>> = match all_needs.iter().all(Vec::is_empty) {
        true => vec![Vec::new(); all_needs.len()],
        false => fleet.each(|_, link| link.call(&Request::Images))?,
    };

    let mut archives = Archives::new();
    for (needs, images) in all_needs.iter().zip(&present) {
        for need in needs {
            if !archives.contains_key(need.content)
                && images.iter().all(|one| one.content != *need.content)
            {
                archives.insert(need.content.clone(), archive(need, local, &present, fleet)?);
            }
        }
    }
    let fetched = fetch_copies(draft, fleet)?;

    let sent = fleet.each(|at, link| {
        let mut images = present[at].clone();
        for need in &all_needs[at] {
            send_image(need, &archives, &mut images, link)?;
        }
        send_files(draft, &fetched, &plan.hosts[at], link)?;
        progress.status(&link.name, "has all images and files");
        Ok(())
    });
    sent.map(drop).context("no container was changed")
}

/// Takes an image from this machine, or else from a host.
fn archive(
    need: &Need<'_>,
    local: &LocalImages,
    present: &[Vec<Image>],
    fleet: &mut Fleet<'_>,
) -> Result<(Image, Archive)> {
    let source = &need.pin.source;
    let own = local
        .get(need.content)
        .cloned()
        .or_else(|| Variant::find(source, &need.platform));
    let mut holders = fleet
        .links
        .iter_mut()
        .zip(present)
        .filter_map(|(link, images)| {
            Some((
                link,
                images.iter().find(|one| one.content == *need.content)?,
            ))
        });

    let (file, image) = match (
        own.filter(|one| one.image.content == *need.content),
        holders.next(),
    ) {
        (Some(own), _) => (own.save()?, own.image),
        (None, Some((link, image))) => {
            let file = link.download(&Request::Save(image.id.clone()), source);
            (file.with_context(|| link.name.clone())?, image.clone())
        }
        (None, None) => bail!(
            "neither this machine nor these hosts still have the image {source} of this version, \
             so nothing was changed; to take the latest: {}",
            command!("weft deploy --pull always").operand(need.service)
        ),
    };
    let archive = Archive::read(file, &image.layers).with_context(|| source.clone())?;
    Ok((image, archive))
}

/// `present` are the host's images, to which this one is added.
fn send_image(
    need: &Need<'_>,
    archives: &Archives,
    present: &mut Vec<Image>,
    link: &mut Link<'_>,
) -> Result<()> {
    let name = need.pin.name.clone();
    if let Some(same) = present.iter().find(|one| one.content == *need.content) {
        return link.call(&Request::Tag {
            id: same.id.clone(),
            name,
        });
    }

    let (image, archive) = &archives[need.content];
    let mut load = |base: Option<(&Image, usize)>| {
        let shared = base.map_or(0, |(_, count)| count);
        let total = archive.layer_count();
        let request = Request::Load {
            name: name.clone(),
            layers: total,
            base: base.map(|(image, count)| (image.clone(), count)),
        };
        let what = format!("{} ({} of {total} layers)", need.pin.source, total - shared);
        link.upload(&request, &what, |to| archive.write(to, shared))
    };
    match best_base(&image.layers, present) {
        // containerd's store can have an image without the archives of its layers (moby#49784).
        Some(base) => load(Some(base)).or_else(|_| load(None))?,
        None => load(None)?,
    }
    present.push(Image {
        id: name,
        ..image.clone()
    });
    Ok(())
}

/// Returns the copies of an earlier version that only some hosts have.
fn fetch_copies(draft: &Draft<'_>, fleet: &mut Fleet<'_>) -> Result<BTreeMap<String, File>> {
    let mut fetched = BTreeMap::new();
    for name in draft
        .version
        .copies
        .iter()
        .filter(|name| !draft.trees.contains_key(*name))
    {
        let has = |link: &Link<'_>| link.inventory.copies.contains(name);
        if !fleet.links.iter().all(has) {
            let holder = fleet.links.iter_mut().find(|link| has(link));
            let holder =
                holder.context("none of these hosts still has the files of this version")?;
            fetched.insert(
                name.clone(),
                holder.download(&Request::Fetch(name.clone()), "files")?,
            );
        }
    }
    Ok(fetched)
}

fn send_files(
    draft: &Draft<'_>,
    fetched: &BTreeMap<String, File>,
    host: &HostPlan,
    link: &mut Link<'_>,
) -> Result<()> {
    for name in &draft.version.copies - &link.inventory.copies {
        let request = Request::Store {
            name: name.clone(),
            salt: draft.salt.clone(),
        };
        match draft.trees.get(&name) {
            Some((what, tree)) => link
                .upload(&request, what, |to| tree.write(to))
                .with_context(|| what.clone())?,
            None => link.upload(&request, "files", |to| {
                Ok(io::copy(&mut Section(&fetched[&name], 0..u64::MAX), to).map(drop)?)
            })?,
        }
    }

    let Some(project) = draft.project else {
        return Ok(());
    };
    for path in draft
        .paths
        .initial
        .iter()
        .filter(|path| !host.existing.contains_key(*path))
    {
        let file = File::open(project.reader.directory.join(path));
        let mut file = file.with_context(|| format!("can't read {}", dotted(path)))?;
        let found = file.metadata()?;
        let request = Request::Create {
            path: host.directory.join(path),
            mode: found.mode() & 0o777,
            owner: (found.uid(), found.gid()),
        };
        link.upload(&request, &dotted(path), |to| {
            Ok(io::copy(&mut file, to).map(drop)?)
        })?;
    }
    Ok(())
}
