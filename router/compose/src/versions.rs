//! Decides which version of a service a host has, and which hosts and jobs are outdated. No I/O.

use weft_model::NodeName;
use weft_model::compose::{HeldVersion, JobQuery, ProjectState};
use weft_model::objects::{Image, Settings, Version};
use weft_model::placement::{Layout, Site};

use crate::rows::rows_of;

/// What this host knows about the settings that a command has for a service.
#[derive(Debug)]
pub struct Comparison<'a> {
    pub digest: [u8; 32],
    pub stored: Option<&'a HeldVersion>,
    /// The versions of the other listed hosts.
    pub others: Vec<&'a Version>,
    /// The settings of the hosts that have the same digest.
    pub equal: Vec<Settings>,
    /// The user has accepted that this host's file differs.
    pub has_own_file: bool,
}

/// Listed hosts whose running containers have an earlier version than those of `latest`.
#[derive(Debug, PartialEq, Eq)]
pub struct Outdated {
    pub nodes: Vec<NodeName>,
    pub latest: NodeName,
    /// Only the images differ, as when hosts have pulled one tag on different days.
    pub has_same_settings: bool,
}

/// Returns the listed hosts whose versions are known.
pub fn versions(layout: &Layout) -> impl Iterator<Item = (&Site, &Version)> {
    let listed = layout.listed().into_iter();
    listed.filter_map(|site| Some((site, site.placement.as_ref()?.version.as_ref()?)))
}

impl Comparison<'_> {
    /// Returns the settings of this host after the command. `new_id` is a random number.
    pub fn settings(&self, new_id: u32) -> Settings {
        let own = self.stored.map(|stored| stored.version.settings);
        let unchanged = own.filter(|_| self.stored.is_some_and(|one| one.digest == self.digest));
        let known = self.others.iter().map(|other| other.settings).chain(own);
        let latest = known.map(|one| one.number).max().unwrap_or(0);
        let number = latest.saturating_add(1);

        match (self.equal.iter().max(), unchanged, own) {
            (Some(&equal), Some(own), _) => equal.max(own),
            // A return to earlier settings is the latest change too.
            (Some(&equal), None, Some(_)) if equal.number < latest => Settings { number, ..equal },
            (Some(&equal), None, _) => equal,
            (None, Some(own), _) if !self.has_own_file => own,
            (None, None, Some(own)) if !self.has_own_file => Settings {
                number,
                id: new_id,
                ..own
            },
            (None, ..) => Settings {
                number,
                id: new_id,
                lineage: new_id,
            },
        }
    }

    /// Whether another host has this image, or the one before it. The last answer stays while no
    /// other image is known.
    pub fn is_shared(&self, image: &Image) -> bool {
        let previous = self.stored.and_then(|one| one.version.image.as_ref());
        let mut others = self.others.iter().filter_map(|one| one.image.as_ref());
        if others.clone().next().is_none() {
            return previous.is_some_and(|own| own.is_shared);
        }
        others.any(|other| other.is(image) || previous.is_some_and(|own| own.is(other)))
    }

    /// Whether a job has run with earlier settings than these. Without an earlier command, all other
    /// settings count as earlier.
    pub fn replaces(&self, run: &Settings, new_id: u32) -> bool {
        match self.stored {
            _ if self.equal.contains(run) => false,
            Some(_) => self.settings(new_id).replaces(run),
            None => true,
        }
    }
}

/// Whether a job has run with an earlier image than the `new` one of a service that shares its
/// `image` or `build`. `twin` is the version that this service has had.
pub fn has_old_image(job: &Image, new: &Image, twin: Option<&HeldVersion>) -> bool {
    match twin.and_then(|one| one.version.image.as_ref()) {
        _ if new.is(job) => false,
        Some(previous) if previous.is(new) => false,
        // Each host builds another image from the same files.
        Some(previous) if !new.is_shared && !previous.is(job) => job.since <= previous.since,
        None if !new.is_shared => false,
        _ => job.created <= new.created,
    }
}

/// Whether a job with an image of its own has run with another name than the file has. This host
/// lacks that image, so it can't compare the content. The names of built images depend on Compose's
/// version.
pub fn has_other_name(query: &JobQuery, used: &str) -> bool {
    let [own, used] = [&query.image, used].map(|name| name.trim_end_matches(":latest"));
    query.twin.is_none() && !query.wanted.is_built && own != used
}

pub fn outdated(state: &ProjectState, service: &str) -> Option<Outdated> {
    let runs = |node: &NodeName| {
        rows_of(state, service).any(|row| row.node == *node && row.state.is_running())
    };
    let program = |node: &NodeName| {
        let mut file = state.layout.files.get(node)?.iter();
        Some(file.find(|one| one.name == service)?.program)
    };
    let all = versions(state.layout.services.get(service)?);
    let all: Vec<(&NodeName, &Version)> = all.map(|(site, one)| (&site.node, one)).collect();

    all.iter().find_map(|&(latest, version)| {
        let is_replaced = |node, old: &Version, by, new: &Version| {
            new.settings.replaces(&old.settings)
                || (!old.settings.replaces(&new.settings)
                    && program(node) == program(by)
                    && has_later_image(new, old))
        };
        if all
            .iter()
            .any(|&(by, new)| is_replaced(latest, version, by, new))
        {
            return None;
        }

        let mut old = all.clone();
        old.retain(|&(node, old)| runs(node) && is_replaced(node, old, latest, version));
        (!old.is_empty()).then(|| Outdated {
            nodes: old.iter().map(|(node, _)| (*node).clone()).collect(),
            latest: latest.clone(),
            has_same_settings: old
                .iter()
                .all(|(_, one)| one.settings.id == version.settings.id),
        })
    })
}

fn has_later_image(one: &Version, other: &Version) -> bool {
    let both = one.image.as_ref().zip(other.image.as_ref());
    both.is_some_and(|(one, other)| {
        // Reproducible builds all have the same time.
        let is_later = (one.created, &one.hashes) > (other.created, &other.hashes);
        (one.is_shared || other.is_shared) && !one.is(other) && is_later
    })
}

#[cfg(test)]
mod tests;
