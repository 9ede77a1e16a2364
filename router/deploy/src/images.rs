//! Identifies and names images, and decides which of their layers a host lacks.
//!
//! On the hosts, an image has a name of weft's own that depends on its content. So a deployment
//! moves no tag that another project uses, and no host can pull anything else under that name.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::hash;

/// The keys of an image's configuration that matter to containers. Engines add different others.
const CONFIG_KEYS: &str =
    "Cmd Entrypoint Env ExposedPorts Healthcheck Labels Shell StopSignal User Volumes WorkingDir";
/// Tags may have 128 characters.
const MAX_TAG: usize = 100;
/// Number of digits in a name that depend on the content.
pub(crate) const SUFFIX: usize = 12;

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
pub(crate) fn stem_of(project: &str, source: &str) -> String {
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

#[cfg(test)]
mod tests;
