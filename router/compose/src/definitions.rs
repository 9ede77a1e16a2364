//! The facts about a file that hosts compare with each other. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fmt, io};

use serde_json::{Value, json};
use weft_model::digest::sha256;
use weft_model::objects::ServiceDefinition;
use weft_model::text::plain;

use crate::model::{Model, Mount, Service};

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

/// Returns the settings that tell two environments apart. They leave out paths, which differ
/// between hosts, and the keys that versions of Compose write differently.
fn settings(service: &Service) -> Value {
    let keys = ["image", "command", "entrypoint", "environment"].map(|key| &service.source[key]);
    let ports = service.ports.iter();
    let ports: Vec<_> = ports.map(|port| (&port.published, port.target)).collect();
    json!([keys, ports])
}

/// Returns a hash of the settings of the services without a profile.
pub fn digest(model: &Model) -> [u8; 32] {
    let always = model
        .services
        .iter()
        .filter(|(_, one)| one.profiles.is_empty());
    let all: Vec<_> = always.map(|(name, one)| (name, settings(one))).collect();
    sha256(json!(all).to_string().as_bytes())
}

/// Returns a hash of one service's settings, and of the files of its secrets and configs. A job's
/// files don't count, because the hosts that await it may lack them.
pub fn service_digest(
    model: &Model,
    name: &str,
    read: impl Fn(&Path) -> io::Result<Vec<u8>>,
) -> io::Result<[u8; 32]> {
    let service = &model.services[name];
    let mut files = Vec::new();
    for path in model
        .files_of(name)
        .into_iter()
        .filter(|_| !model.is_job(name))
    {
        files.push(sha256(&read(path)?));
    }
    let all = json!([settings(service), service.labels, files]);
    Ok(sha256(all.to_string().as_bytes()))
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
