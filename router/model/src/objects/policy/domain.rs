//! DNS names outside of the cluster, and patterns for them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::objects::BoundName;

/// Longest name in bytes, without the root's dot (RFC 1035 §2.3.4).
const MAX_NAME: usize = 253;
const MAX_LABEL: usize = 63;

/// A name of at least two labels in lower case, such as `a_b.example.com`, or all names below one,
/// such as `*.example.com`. Unlike in the cluster's names, an underscore differs from a hyphen.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Domain(String);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is no DNS name; use api.example.com, or *.example.com for all names below one")]
pub struct DomainError(String);

impl Domain {
    /// Parses the name of a query, where a star is no wildcard.
    pub fn of_query(text: &str) -> Option<Self> {
        text.parse().ok().filter(|name: &Self| !name.is_wildcard())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn is_wildcard(&self) -> bool {
        self.0.starts_with('*')
    }

    /// Whether `name` is this name, or below this wildcard at any depth.
    pub fn matches(&self, name: &str) -> bool {
        match self.0.strip_prefix('*') {
            Some(suffix) => name.ends_with(suffix),
            None => self.0 == name,
        }
    }

    /// Returns this name, and all wildcards that match it.
    pub fn patterns(&self) -> impl Iterator<Item = Self> + '_ {
        let dots = self.0.match_indices('.');
        let wildcards = dots.map(|(at, _)| Self(format!("*{}", &self.0[at..])));
        std::iter::once(self.clone()).chain(wildcards)
    }

    /// Returns the name as the cluster's containers would have it, with hyphens for underscores.
    pub fn in_cluster(&self) -> Option<BoundName> {
        self.0.parse().ok()
    }
}

impl FromStr for Domain {
    type Err = DomainError;

    fn from_str(text: &str) -> Result<Self, DomainError> {
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let mut labels = name.strip_prefix("*.").unwrap_or(&name).split('.');
        if name.len() <= MAX_NAME && name.contains('.') && labels.all(is_label) {
            Ok(Self(name))
        } else {
            Err(DomainError(text.chars().take(MAX_NAME).collect()))
        }
    }
}

fn is_label(text: &str) -> bool {
    (1..=MAX_LABEL).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

impl TryFrom<String> for Domain {
    type Error = DomainError;

    fn try_from(text: String) -> Result<Self, DomainError> {
        text.parse()
    }
}

impl From<Domain> for String {
    fn from(name: Domain) -> Self {
        name.0
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_matches_whole_labels_at_any_depth() {
        let wildcard: Domain = "*.Example.com.".parse().unwrap();
        for (name, is_below) in [
            ("a.example.com", true),
            ("_sip._tcp.a.example.com", true),
            ("example.com", false),
            ("badexample.com", false),
            ("a.example.com.evil.test", false),
        ] {
            assert_eq!(wildcard.matches(name), is_below, "{name}");
            let name = Domain::of_query(name).unwrap();
            assert_eq!(name.patterns().any(|one| one == wildcard), is_below);
        }
        assert_eq!(Domain::of_query("*.example.com"), None);
    }

    #[test]
    fn an_underscore_is_no_hyphen() {
        let name: Domain = "a_b.example.com".parse().unwrap();
        assert!(name.matches("a_b.example.com") && !name.matches("a-b.example.com"));
    }
}
