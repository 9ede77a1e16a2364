//! The parameter `filters` of Docker's API. Clients don't filter by themselves, so an unknown
//! filter is an error.

use std::collections::BTreeMap;

use regex_automata::meta::{BuildError, Regex};
use serde::Deserialize;
use weft_host::engine::summary::SHORT_ID;
use weft_model::NetworkName;

use super::list::Container;
use super::render::{self, HOST_LABEL, network_id, network_name};

pub(super) const OF_LISTS: &[&str] = &[
    "ancestor", "expose", "health", "id", "is-task", "label", "name", "network", "publish",
    "status",
];
pub(super) const OF_EVENTS: &[&str] = &["container", "event", "image", "label", "scope", "type"];
/// Most bytes of compiled patterns.
const MAX_PATTERNS: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub(super) enum FilterError {
    #[error("invalid filters: {0}")]
    Syntax(serde_json::Error),
    #[error("weft does not support the filter {key:?} here; it has: {}", known.join(", "))]
    Unknown {
        key: String,
        known: &'static [&'static str],
    },
    #[error("invalid filter for names: {0}")]
    Pattern(Box<BuildError>),
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    List(Vec<String>),
    Set(BTreeMap<String, bool>),
}

#[derive(Debug, Default)]
pub(super) struct Filters {
    values: BTreeMap<String, Vec<String>>,
    names: Option<Regex>,
}

impl Filters {
    pub(super) fn parse(text: &str, known: &'static [&'static str]) -> Result<Self, FilterError> {
        if text.is_empty() {
            return Ok(Self::default());
        }

        let given: BTreeMap<String, Values> =
            serde_json::from_str(text).map_err(FilterError::Syntax)?;
        if let Some(key) = given.keys().find(|key| !known.contains(&key.as_str())) {
            return Err(FilterError::Unknown {
                key: key.clone(),
                known,
            });
        }

        let values = given.into_iter().map(|(key, values)| match values {
            Values::List(values) => (key, values),
            Values::Set(values) => (key, values.into_keys().collect()),
        });
        let values: BTreeMap<_, _> = values.filter(|(_, values)| !values.is_empty()).collect();
        Ok(Self {
            names: values.get("name").map(|names| compile(names)).transpose()?,
            values,
        })
    }

    /// Makes the filter `network` accept these names for the cluster's networks.
    pub(super) fn with_names(mut self, names: &BTreeMap<NetworkName, String>) -> Self {
        if let Some(values) = self.values.get_mut("network") {
            let meant = names.iter().filter(|(_, name)| values.contains(name));
            let meant: Vec<String> = meant.map(|(network, _)| network.to_string()).collect();
            values.extend(meant);
        }
        self
    }

    /// Whether the container has all labels, and one value of every other filter. `action` is empty
    /// in a list.
    pub(super) fn matches(&self, container: &Container, action: &str) -> bool {
        self.values.iter().all(|(key, values)| {
            let matches = |value: &String| self.matches_value(container, action, key, value);
            if key == "label" {
                values.iter().all(matches)
            } else {
                values.iter().any(matches)
            }
        })
    }

    fn matches_value(&self, container: &Container, action: &str, key: &str, value: &str) -> bool {
        let labels = &container.details.labels;
        match key {
            "label" => match value.split_once('=') {
                Some((HOST_LABEL, host)) => container.host.as_str() == host,
                Some((key, value)) => labels.get(key).is_some_and(|own| own == value),
                None => value == HOST_LABEL || labels.contains_key(value),
            },
            "name" => {
                self.has_name(container.name()) || self.has_name(&format!("/{}", container.name()))
            }
            "id" => container.id.starts_with(value),
            "container" => container.id.starts_with(value) || container.name() == value,
            "ancestor" | "image" => has_image(container, value),
            "network" => {
                let mut of_cluster = container.addresses.keys();
                let mut local = container.local_networks.iter();
                of_cluster
                    .any(|network| network_name(network) == value || network_id(network) == value)
                    || local.any(|(name, member)| name == value || member.network_id == value)
            }
            "expose" => {
                let mut ports = render::ports(container).into_keys();
                ports.any(|(port, proto)| is_among(value, port, &proto))
            }
            "publish" => render::ports(container)
                .iter()
                .any(|((_, proto), bindings)| {
                    bindings
                        .iter()
                        .any(|(_, port)| is_among(value, *port, proto))
                }),
            "is-task" => value == "false",
            "health" => container.health() == value,
            "event" => action == value || action.split(':').next() == Some(value),
            "status" => value == container.state(),
            "scope" => value == "local",
            "type" => value == "container",
            _ => false,
        }
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        self.names.as_ref().is_none_or(|names| names.is_match(name))
    }
}

/// Whether a text is the name or the beginning of the id of the container's image.
pub(super) fn has_image(container: &Container, text: &str) -> bool {
    let image = &container.details.image;
    let id = container.image_id();
    let digits = text.strip_prefix("sha256:").unwrap_or(text);
    image == text
        || text.strip_suffix(":latest") == Some(image)
        || image.rsplit_once(':').is_some_and(|(name, _)| name == text)
        || (digits.len() >= SHORT_ID && id.trim_start_matches("sha256:").starts_with(digits))
}

/// Whether a filter such as `80` or `8000-8010/udp` has this port.
fn is_among(filter: &str, port: u16, proto: &str) -> bool {
    let (numbers, wanted) = filter.split_once('/').unwrap_or((filter, "tcp"));
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    match (first.parse::<u16>(), last.parse()) {
        (Ok(first), Ok(last)) => wanted == proto && (first..=last).contains(&port),
        _ => false,
    }
}

fn compile(patterns: &[String]) -> Result<Regex, FilterError> {
    let syntax = regex_automata::util::syntax::Config::new()
        .unicode(false)
        .utf8(false);
    let limit = Regex::config().nfa_size_limit(Some(MAX_PATTERNS));
    Regex::builder()
        .syntax(syntax)
        .configure(limit)
        .build_many(patterns)
        .map_err(|error| FilterError::Pattern(Box::new(error)))
}
