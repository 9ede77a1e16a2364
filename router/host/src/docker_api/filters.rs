//! The parameter `filters` of Docker's API. Clients don't filter by themselves, so an unknown
//! filter is an error.

use std::collections::BTreeMap;

use regex_automata::meta::Regex;
use serde::Deserialize;

use super::list::Container;
use super::render::{HOST_LABEL, network_name};

pub(super) const OF_LISTS: &[&str] = &[
    "ancestor", "health", "id", "label", "name", "network", "status",
];
pub(super) const OF_EVENTS: &[&str] = &["container", "event", "image", "label", "scope", "type"];
/// Most bytes of compiled patterns.
const MAX_PATTERNS: usize = 1 << 20;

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
    pub(super) fn parse(text: &str, known: &[&str]) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let given: BTreeMap<String, Values> =
            serde_json::from_str(text).map_err(|error| format!("invalid filters: {error}"))?;
        if let Some(key) = given.keys().find(|key| !known.contains(&key.as_str())) {
            return Err(format!(
                "weft does not support the filter {key:?} here; it has: {}",
                known.join(", ")
            ));
        }
        let values = given.into_iter().map(|(key, values)| match values {
            Values::List(values) => (key, values),
            Values::Set(values) => (key, values.into_keys().collect()),
        });
        let values = BTreeMap::from_iter(values.filter(|(_, values)| !values.is_empty()));
        let compile = |patterns: &Vec<String>| {
            let syntax = regex_automata::util::syntax::Config::new()
                .unicode(false)
                .utf8(false);
            let limit = Regex::config().nfa_size_limit(Some(MAX_PATTERNS));
            let built = Regex::builder()
                .syntax(syntax)
                .configure(limit)
                .build_many(patterns);
            built.map_err(|error| format!("invalid filter for names: {error}"))
        };
        Ok(Self {
            names: values.get("name").map(compile).transpose()?,
            values,
        })
    }

    /// Whether the container has all labels, and one value of every other filter. `action` is empty
    /// in a list.
    pub(super) fn matches(&self, container: &Container, action: &str) -> bool {
        let (labels, image) = (&container.details.labels, &container.details.image);
        let has = |key: &str, value: &str| match key {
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
            "ancestor" | "image" => {
                image == value
                    || image
                        .rsplit_once(':')
                        .is_some_and(|(name, _)| name == value)
            }
            "network" => container
                .addresses
                .keys()
                .any(|network| network_name(network) == value),
            "health" => container.health() == value,
            "event" => action == value || action.split(':').next() == Some(value),
            _ => [
                ("status", "running"),
                ("scope", "local"),
                ("type", "container"),
            ]
            .contains(&(key, value)),
        };
        self.values.iter().all(|(key, values)| match key.as_str() {
            "label" => values.iter().all(|value| has(key, value)),
            _ => values.iter().any(|value| has(key, value)),
        })
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        self.names.as_ref().is_none_or(|names| names.is_match(name))
    }
}
