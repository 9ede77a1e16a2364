//! The facts about a file that hosts compare with each other. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use weft_model::digest::sha256;
use weft_model::objects::ServiceDefinition;
use weft_model::text::plain;

use crate::model::{Model, Mount};

/// Most shared volumes of a service, and most bytes in the name of each, so that they fit a record.
const MAX_SHARED: usize = 10;
const MAX_NAME: usize = 50;

pub(crate) fn definitions(model: &Model) -> Vec<ServiceDefinition> {
    let volumes = shared_volumes(model);
    let all = model.services.iter().map(|(name, service)| {
        let image = service.source["image"].as_str().unwrap_or_default();
        let program = image
            .rsplit('/')
            .next()
            .and_then(|last| last.split([':', '@']).next());
        let shared = volumes.iter().filter(|(_, users)| users.contains(name));
        ServiceDefinition {
            name: name.clone(),
            program: short_hash(program.unwrap_or_default()),
            image: short_hash(image.strip_suffix(":latest").unwrap_or(image)),
            shared: shared
                .map(|(volume, _)| shortened(volume))
                .take(MAX_SHARED)
                .collect(),
        }
    });
    all.collect()
}

/// Returns a hash of the settings that tell two environments apart. It leaves out paths, which differ
/// between hosts, and the keys that versions of Compose write differently.
pub fn digest(model: &Model) -> [u8; 32] {
    let always = model
        .services
        .iter()
        .filter(|(_, service)| service.profiles.is_empty());
    let settings = always.map(|(name, service)| {
        let keys =
            ["image", "command", "entrypoint", "environment"].map(|key| &service.source[key]);
        let ports: Vec<_> = service
            .ports
            .iter()
            .map(|port| (&port.published, port.target))
            .collect();
        (name, keys, ports)
    });
    sha256(
        serde_json::json!(settings.collect::<Vec<_>>())
            .to_string()
            .as_bytes(),
    )
}

fn short_hash(text: &str) -> [u8; 4] {
    let [a, b, c, d, ..] = sha256(text.as_bytes());
    [a, b, c, d]
}

fn shortened(name: &str) -> String {
    let mut starts = name.char_indices().map(|(at, _)| at);
    match starts.find(|at| name.len() - at <= MAX_NAME) {
        Some(0) | None => name.to_owned(),
        Some(at) => format!("...{}", &name[at..]),
    }
}

/// Returns the volumes and directories that one service writes to and another one sees, each with
/// these services.
fn shared_volumes(model: &Model) -> BTreeMap<&str, BTreeSet<&String>> {
    let services = model
        .services
        .iter()
        .filter(|(_, service)| !service.is_replicated());
    let mounts =
        services.flat_map(|(name, service)| service.volumes.iter().map(move |mount| (name, mount)));
    let mounts: Vec<(&String, &Mount)> = mounts
        .filter(|(_, mount)| !mount.source.is_empty() && !model.is_on_file_server(mount))
        .collect();

    let mut shared: BTreeMap<&str, BTreeSet<&String>> = BTreeMap::new();
    for (writer, written) in mounts.iter().filter(|(_, mount)| !mount.read_only) {
        for (reader, read) in mounts.iter().filter(|(reader, _)| reader != writer) {
            // A backup often mounts the parent of the directories that it saves.
            let nested = [(written, read), (read, written)];
            let inner = nested
                .iter()
                .find(|(inner, outer)| Path::new(&inner.source).starts_with(&outer.source));
            if let Some((inner, _)) = inner {
                shared
                    .entry(&inner.source)
                    .or_default()
                    .extend([*writer, *reader]);
            }
        }
    }
    shared
}

/// The services in which another host's file differs from this one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    only_here: Vec<String>,
    only_there: Vec<String>,
    other_image: Vec<String>,
}

impl Difference {
    pub(crate) fn between(here: &[ServiceDefinition], there: &[ServiceDefinition]) -> Option<Self> {
        let mut others: BTreeMap<&String, _> = there.iter().map(|one| (&one.name, one)).collect();
        let mut found = Self::default();
        for own in here {
            match others.remove(&own.name) {
                None => found.only_here.push(own.name.clone()),
                Some(other) if other.image != own.image => found.other_image.push(own.name.clone()),
                Some(_) => {}
            }
        }

        found.only_there = others.into_keys().cloned().map(plain).collect();
        (found != Self::default()).then_some(found)
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [
            ("only here", &self.only_here),
            ("only there", &self.only_there),
            ("another image", &self.other_image),
        ];
        let present = kinds.iter().filter(|(_, names)| !names.is_empty());
        let texts: Vec<String> = present
            .map(|(kind, names)| format!("{kind}: {}", names.join(", ")))
            .collect();
        f.write_str(&texts.join("; "))
    }
}
