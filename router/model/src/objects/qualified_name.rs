//! Names such as `shop/web`, which mean the containers of one Compose project.
//!
//! INVARIANT: rules and services never store this text. They store conditions and labels that
//! 0.6.0 enforces too.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use super::{
    COMPOSE_SERVICE_LABEL, Endpoint, Labels, ONE_OFF_LABEL, PROJECT_LABEL, Selector,
    is_plain_label, query_name,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QualifiedName {
    project: String,
    /// As typed, because the label of a Compose service has the spelling of the file.
    name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QualifiedNameError {
    #[error("{0:?}: write a Compose project in lower case and one of its names, such as shop/web")]
    Malformed(String),
    #[error("{0:?}: the port is missing; write it as web:53/udp")]
    Protocol(String),
}

impl QualifiedName {
    /// Returns `None` if a user can't type this name.
    pub fn new(project: &str, name: &str) -> Option<Self> {
        format!("{project}/{name}").parse().ok()
    }

    /// Whether it means a container with this project and name.
    pub fn is(&self, project: &str, name: &str) -> bool {
        self.project == project && query_name(&self.name) == query_name(name)
    }

    pub fn matches(&self, endpoint: &Endpoint) -> bool {
        endpoint.project() == Some(&self.project) && endpoint.has_name(&query_name(&self.name))
    }

    /// Returns the stored form for a rule.
    pub(super) fn conditions(&self) -> BTreeSet<Selector> {
        let name = match self.name.parse() {
            Ok(name) => Selector::Name(name),
            // A project may use names that a rule can't have, such as `gateway`.
            Err(_) => Selector::Label(COMPOSE_SERVICE_LABEL.to_owned(), self.name.clone()),
        };
        let project = Selector::Label(PROJECT_LABEL.to_owned(), self.project.clone());
        [name, project].into()
    }

    /// Finds the name whose stored form is among the conditions of a selector.
    pub fn in_selector(selector: &Selector) -> Option<Self> {
        let Selector::All(all) = selector else {
            return None;
        };

        let project = selector.project()?;
        let candidates = all.iter().filter_map(|condition| match condition {
            Selector::Name(name) => Some(name.as_str()),
            Selector::Label(key, name) if key == COMPOSE_SERVICE_LABEL => Some(name.as_str()),
            _ => None,
        });
        candidates
            .filter_map(|name| Self::new(project, name))
            .find(|name| name.conditions().is_subset(all))
    }

    /// Returns the stored form for a service, whose selector can only have labels. The containers
    /// of `docker compose run` have the label of their Compose service, but not its name.
    pub fn labels(&self) -> Labels {
        let labels = [
            (PROJECT_LABEL, self.project.as_str()),
            (COMPOSE_SERVICE_LABEL, self.name.as_str()),
            (ONE_OFF_LABEL, "False"),
        ];
        labels
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into()
    }

    /// Whether [`Self::labels`] has this key.
    pub fn has_label(key: &str) -> bool {
        [PROJECT_LABEL, COMPOSE_SERVICE_LABEL, ONE_OFF_LABEL].contains(&key)
    }

    /// Finds the name whose stored form is among the labels of a service's selector.
    pub fn in_labels(selector: &Labels) -> Option<Self> {
        selector
            .get(ONE_OFF_LABEL)
            .filter(|value| *value == "False")?;
        Self::new(
            selector.get(PROJECT_LABEL)?,
            selector.get(COMPOSE_SERVICE_LABEL)?,
        )
    }
}

impl FromStr for QualifiedName {
    type Err = QualifiedNameError;

    fn from_str(text: &str) -> Result<Self, QualifiedNameError> {
        let (project, name) = text.split_once('/').unwrap_or_default();
        if matches!(name, "tcp" | "udp") {
            return Err(QualifiedNameError::Protocol(text.to_owned()));
        }

        let is_word = |word: &str| !word.is_empty() && is_plain_label(word) && !word.contains('/');
        // These are Compose's own rules. They also exclude URLs and mistyped address ranges.
        let is_project = project.starts_with(|c: char| c.is_ascii_alphanumeric())
            && !project.contains(|c: char| c == '.' || c.is_ascii_uppercase());
        if !is_project || !is_word(project) || !is_word(name) {
            return Err(QualifiedNameError::Malformed(text.to_owned()));
        }
        Ok(Self {
            project: project.to_owned(),
            name: name.to_owned(),
        })
    }
}

impl fmt::Display for QualifiedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.project, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::sha256;
    use crate::objects::{Rule, Servers};

    #[test]
    fn rule_is_shown_as_typed_and_stored_as_conditions() {
        for (typed, stored) in [
            ("my_shop/web", "web,com.docker.compose.project=my_shop"),
            ("shop/web,a=b", "web,a=b,com.docker.compose.project=shop"),
            (
                "shop/gateway",
                "com.docker.compose.project=shop,com.docker.compose.service=gateway",
            ),
        ] {
            let rule = Rule {
                from: typed.parse().unwrap(),
                to: format!("{typed}:53/udp").parse().unwrap(),
            };
            assert_eq!(rule.to_string(), format!("{typed} {typed}:53/udp"));

            let json = serde_json::json!({ "from": stored, "to": format!("{stored}:53/udp") });
            assert_eq!(serde_json::to_value(&rule).unwrap(), json);
            assert_eq!(serde_json::from_value::<Rule>(json).unwrap(), rule);
            assert_eq!(
                rule.key(),
                sha256(format!("{stored} {stored}:53/udp").as_bytes())[..16]
            );
        }
    }

    #[test]
    fn conditions_with_another_meaning_keep_their_text() {
        for text in [
            "web,com.docker.compose.project=Shop",
            "web,com.docker.compose.project=a/b",
            "udp,com.docker.compose.project=shop",
            "com.docker.compose.project=shop,com.docker.compose.service=web",
        ] {
            assert_eq!(text.parse::<Selector>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn malformed_names_are_refused_with_the_reason() {
        for (text, why) in [
            ("shop/", "such as shop/web"),
            ("/web", "such as shop/web"),
            ("Shop/web", "lower case"),
            ("shop/*", "such as shop/web"),
            ("a/b/c", "such as shop/web"),
            ("example.com/path", "such as shop/web"),
            ("db/udp", "the port is missing"),
            ("shop/web,blog/web", "a rule for each"),
        ] {
            let error = text.parse::<Servers>().unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
