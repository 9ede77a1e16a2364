//! Finds names that select the containers of several Compose projects.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

use crate::objects::{Endpoint, QualifiedName, Selector, Service};
use crate::view::View;

/// Most projects that a text lists.
const MAX_LISTED: usize = 5;

/// A name without a project, which at least two projects have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SharedName {
    name: String,
    projects: Vec<String>,
}

impl SharedName {
    /// `selected` are the containers that the name means.
    pub fn among<'a>(name: &str, selected: impl IntoIterator<Item = &'a Endpoint>) -> Option<Self> {
        let projects: BTreeSet<&str> = selected.into_iter().filter_map(Endpoint::project).collect();
        // A label can have any text, which must not become a part of advice.
        let valid = projects
            .into_iter()
            .filter(|project| QualifiedName::new(project, name).is_some());
        let projects: Vec<String> = valid.map(str::to_owned).collect();
        (projects.len() > 1).then(|| Self {
            name: name.to_owned(),
            projects,
        })
    }

    /// Labels and networks are meant to select many applications, so only names count.
    pub fn of_selector(view: &View, selector: &Selector) -> Option<Self> {
        selector
            .conditions()
            .into_iter()
            .find_map(|condition| match condition {
                Selector::Name(name) => Self::among(name.as_str(), view.containers_of(selector)),
                _ => None,
            })
    }

    pub fn of_service(view: &View, service: &Service) -> Option<Self> {
        if !service.spec.selector.is_empty() && !service.is_declared() {
            return None;
        }
        Self::among(service.spec.name.as_str(), view.selected(service))
    }

    /// Returns the form that selects one project. Only the user knows which one is meant.
    pub fn pattern(&self) -> String {
        format!("PROJECT/{}", self.name)
    }

    pub fn advice(&self) -> String {
        format!("{self}; for one of them, write: {}", self.pattern())
    }
}

impl fmt::Display for SharedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (listed, rest) = self.projects.split_at(self.projects.len().min(MAX_LISTED));
        write!(
            f,
            "{} means containers of the projects {}",
            self.name,
            listed.join(", ")
        )?;
        match rest.len() {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}
