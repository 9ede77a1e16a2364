//! Decides where the image of a service comes from, and which of its layers a host lacks.
//!
//! On the hosts, an image has a name of weft's own that depends on its content. So a deployment
//! moves no tag that another project uses, and no host can pull anything else under that name.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weft_compose::model::Model;

use crate::hash;
use crate::history::History;
use crate::host::Container;

/// The keys of an image's configuration that matter to containers. Engines add different others.
const CONFIG_KEYS: &str =
    "Cmd Entrypoint Env ExposedPorts Healthcheck Labels Shell StopSignal User Volumes WorkingDir";
/// Tags may have 128 characters.
const MAX_TAG: usize = 100;
/// Number of digits in a name that depend on the content.
const SUFFIX: usize = 12;
const DAY: Duration = Duration::from_secs(24 * 3600);

/// An image in an engine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// The engine's id, which differs between Docker's two image stores.
    pub id: String,
    /// Hash of the layers and the configuration, which is the same in every engine.
    pub content: String,
    /// Such as `linux/amd64`.
    pub platform: String,
    /// In the format of RFC 3339.
    pub created: String,
    pub layers: Vec<String>,
}

/// The image that a version has for a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    /// The image's name in the user's file.
    pub source: String,
    /// Its name on the hosts.
    pub name: String,
    /// [`Image::content`] by platform.
    pub contents: BTreeMap<String, String>,
    /// When `source` was last looked up, in seconds since 1970.
    pub resolved_at: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Origin<'a> {
    /// The image of an earlier deployment.
    Kept(&'a Pin),
    /// The image of containers that were started without `weft deploy`.
    Running(Vec<&'a Container>),
    /// Contains the service that has the `build`.
    Built(&'a String),
    Pulled,
    /// The image of the deploying machine, which pulls it only if it lacks it.
    Local,
}

impl Image {
    /// Reads an element of the output of `docker image inspect`.
    pub fn of(inspected: &Value) -> Self {
        let text = |key: &str| inspected[key].as_str().unwrap_or_default().to_owned();
        let platform = format!("{}/{}", text("Os"), text("Architecture"));
        let layers = Vec::deserialize(&inspected["RootFS"]["Layers"]).unwrap_or_default();

        let empty = [Value::Null, json!(""), json!([]), json!({})];
        let values = CONFIG_KEYS.split(' ').map(|key| &inspected["Config"][key]);
        let config: Vec<_> = values
            .map(|value| Some(value).filter(|one| !empty.contains(one)))
            .collect();
        Self {
            id: text("Id"),
            content: hash(&json!([platform, layers, config]).to_string()),
            created: text("Created"),
            platform,
            layers,
        }
    }
}

/// Returns the image that begins with the most of these layers, and the number of those.
pub fn best_base<'a>(layers: &[String], present: &'a [Image]) -> Option<(&'a Image, usize)> {
    let shared = |image: &Image| {
        layers
            .iter()
            .zip(&image.layers)
            .take_while(|(a, b)| a == b)
            .count()
    };
    let all = present.iter().map(|image| (image, shared(image)));
    all.filter(|(_, count)| *count > 0)
        .max_by_key(|(_, count)| *count)
}

/// Returns the start of the names of all images of a project on the hosts.
pub fn prefix_of(project: &str) -> String {
    let is_word = |part: &str| !part.is_empty() && !part.starts_with('-') && !part.ends_with('-');
    match project.split('_').all(is_word) {
        true => format!("localhost/weft/{project}/"),
        // Docker would refuse it, and no project has a dot in its name.
        false => format!("localhost/weft/project.{}/", &hash(project)[..12]),
    }
}

/// Returns the name of an image on the hosts, without the part that depends on its content.
fn stem_of(project: &str, source: &str) -> String {
    let path = source.split('@').next().unwrap_or(source);
    let last = path.rsplit('/').next().unwrap_or(path);
    let (program, tag) = last.split_once(':').unwrap_or((last, "latest"));
    let tag: String = tag.chars().take(MAX_TAG).collect();
    format!("{}{program}:{tag}-", prefix_of(project))
}

impl Pin {
    /// An image of a host names no variant, as `linux/arm64/v8` does.
    pub fn content_for(&self, platform: &str) -> Option<&String> {
        let general = platform.rsplit_once('/').map(|(general, _)| general);
        self.contents
            .get(platform)
            .or_else(|| self.contents.get(general?))
    }

    /// Keeps the name of `previous` if that has these contents.
    pub fn new(
        project: &str,
        source: &str,
        contents: BTreeMap<String, String>,
        previous: Option<&Self>,
        now: u64,
    ) -> Self {
        let covers = |pin: &&Self| {
            let mut all = contents.iter();
            pin.source == source
                && all.all(|(platform, one)| pin.contents.get(platform) == Some(one))
        };
        if let Some(pin) = previous.filter(covers) {
            return Self {
                resolved_at: now,
                ..pin.clone()
            };
        }

        let suffix = hash(&json!(contents).to_string());
        Self {
            source: source.to_owned(),
            name: format!("{}{}", stem_of(project, source), &suffix[..SUFFIX]),
            contents,
            resolved_at: now,
        }
    }
}

/// Returns the time after which a `pull_policy` asks for the next pull.
fn pull_interval(policy: &str) -> Option<Duration> {
    match policy {
        "always" => Some(Duration::ZERO),
        "daily" => Some(DAY),
        "weekly" => Some(7 * DAY),
        other => humantime::parse_duration(other.strip_prefix("every_")?).ok(),
    }
}

/// The facts from which the origins of a project's images follow.
pub struct Resolver<'a> {
    pub model: &'a Model,
    pub history: &'a History,
    /// The project's containers on all hosts.
    pub containers: &'a [Container],
    /// In seconds since 1970.
    pub now: u64,
}

impl<'a> Resolver<'a> {
    /// `must_pull` stands for `--pull always`.
    pub fn origin(&self, name: &String, must_pull: bool) -> Origin<'a> {
        let source = self.model.image_of(name);
        let policy = self.model.services[name].source["pull_policy"]
            .as_str()
            .unwrap_or_default();
        let mut builders =
            self.model.services.iter().filter(|(other, service)| {
                service.is_built() && self.model.image_of(other) == source
            });
        let builder = builders
            .clone()
            .find(|(other, _)| *other == name)
            .or(builders.next());
        if let Some((builder, _)) = builder.filter(|_| policy != "always") {
            return Origin::Built(builder);
        }
        if policy == "never" {
            return Origin::Local;
        }

        let all = self.history.all().rev().flat_map(|version| &version.pins);
        let mut pins = all.filter(|(_, pin)| pin.source == source);
        let own_pin = pins.clone().find(|(service, _)| *service == name);
        let pin = own_pin.or(pins.next()).map(|(_, pin)| pin);
        let age = pin.map_or(u64::MAX, |pin| self.now.saturating_sub(pin.resolved_at));
        if must_pull || pull_interval(policy).is_some_and(|interval| age >= interval.as_secs()) {
            return Origin::Pulled;
        }

        let of_service = self.containers.iter().filter(|one| one.service == *name);
        let (plain, deployed): (Vec<_>, Vec<_>) =
            of_service.partition(|one| !one.image.starts_with(&prefix_of(&self.model.name)));
        let with_tag = |all: Vec<&'a Container>| {
            all.into_iter()
                .filter(|one| one.image == source)
                .collect::<Vec<_>>()
        };
        let own = with_tag(plain);
        if deployed.is_empty() && !own.is_empty() {
            return Origin::Running(own);
        }

        // The history no longer has a service that the last files have lacked.
        let stem = stem_of(&self.model.name, &source);
        let mut forgotten = deployed;
        forgotten.retain(|one| {
            one.image
                .strip_prefix(&stem)
                .is_some_and(|rest| rest.len() == SUFFIX)
                && self
                    .history
                    .all()
                    .all(|version| !version.pins.contains_key(name))
        });
        let of_others = with_tag(self.containers.iter().collect());
        match pin {
            _ if !forgotten.is_empty() => Origin::Running(forgotten),
            Some(pin) => Origin::Kept(pin),
            None if !of_others.is_empty() => Origin::Running(of_others),
            None => Origin::Local,
        }
    }
}

#[cfg(test)]
mod tests;
