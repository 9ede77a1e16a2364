//! Names of nodes, endpoints, services and networks: DNS labels.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Why a text is no valid name. The messages escape the text, because it may contain anything.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name is empty.
    #[error("a name can't be empty")]
    Empty,
    /// RFC 1035 §2.3.4: a label has at most 63 bytes.
    #[error("{0:?} is longer than 63 characters")]
    TooLong(String),
    /// RFC 1123 §2.1: letters, digits and hyphens.
    #[error(
        "{0:?} may contain only letters, digits and hyphens, and can't begin or end with a hyphen"
    )]
    NotLdh(String),
    /// weft uses the name itself.
    #[error("\"{0}\" is a reserved name")]
    Reserved(String),
    /// The text is no endpoint id.
    #[error("an endpoint id is sixteen hexadecimal digits")]
    EndpointId,
}

const RESERVED: &[&str] = &["localhost", "weft", "internal", "dns", "gateway"];

/// A DNS label of at most 63 letters, digits and hyphens (RFC 1123), in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(transparent)]
pub struct Label(String);

impl Label {
    /// Checks `text`, and converts it to lower case.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        if text.is_empty() {
            return Err(NameError::Empty);
        }
        if text.len() > 63 {
            return Err(NameError::TooLong(text.chars().take(64).collect()));
        }

        let lower = text.to_ascii_lowercase();
        let ldh = lower
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-');
        if !ldh || lower.starts_with('-') || lower.ends_with('-') {
            return Err(NameError::NotLdh(text.to_owned()));
        }
        if RESERVED.contains(&lower.as_str()) {
            return Err(NameError::Reserved(lower));
        }
        Ok(Self(lower))
    }

    /// The label most similar to a container engine's name: characters that a label can't have
    /// become hyphens.
    pub fn near(text: &str) -> Result<Self, NameError> {
        let near = text.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        Self::parse(near.trim_matches('-'))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Accepts what users type: `_` counts as `-`, as in DNS queries, and the cluster's domain may
/// follow.
impl FromStr for Label {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let lower = text.to_ascii_lowercase().replace('_', "-");
        let name = lower.trim_end_matches('.');
        Self::parse(name.strip_suffix(".weft.internal").unwrap_or(name))
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Label {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let text = String::deserialize(d)?;
        Self::parse(&text).map_err(serde::de::Error::custom)
    }
}

/// A node's name. Several nodes may have the same one; their keys differ.
pub type NodeName = Label;

/// Whether a user means this node: by its name in any case, or by its short id.
pub fn refers_to_node(given: &str, name: &NodeName, short_id: &str) -> bool {
    name.as_str().eq_ignore_ascii_case(given) || short_id.eq_ignore_ascii_case(given)
}

/// An endpoint's name. Several endpoints may have the same one, which a service then balances
/// between.
pub type EndpointName = Label;
/// A service's name.
pub type ServiceName = Label;
/// A network's name.
pub type NetworkName = Label;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_containers_become_labels() {
        let near = |text: &str| Label::near(text).map(|label| label.to_string());
        for (given, label) in [
            ("shop_db_1", "shop-db-1"),
            ("Shop_API", "shop-api"),
            ("my.app", "my-app"),
            ("_web_", "web"),
        ] {
            assert_eq!(near(given), Ok(label.to_owned()));
        }
        assert_eq!(near("__"), Err(NameError::Empty));
        assert!(near(&"x".repeat(64)).is_err() && near("localhost").is_err());
    }

    #[test]
    fn invalid_names_are_refused() {
        for name in [
            "",
            "-a",
            "a-",
            "a.b",
            "a_b",
            "ä",
            "localhost",
            &"x".repeat(64),
        ] {
            assert!(Label::parse(name).is_err(), "{name}");
        }
        assert_eq!(Label::parse("Web-1").unwrap().as_str(), "web-1");
    }
}
