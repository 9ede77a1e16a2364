//! Finds the applications that have a name.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::ServiceName;
use crate::objects::{
    Binding, BoundName, Endpoint, ProjectService, Selector, is_valid_project, seniority,
};
use crate::view::View;

pub(super) struct Namesakes<'a> {
    view: &'a View,
    /// Applications by the names of their stopped containers, and of those on hosts that are down.
    absent: OnceCell<BTreeMap<String, BTreeSet<Binding>>>,
}

impl<'a> Namesakes<'a> {
    pub(super) fn of(view: &'a View) -> Self {
        Self {
            view,
            absent: OnceCell::new(),
        }
    }

    /// In a rule, a name also means the backends of its service.
    pub(super) fn for_rule(&self, name: &BoundName) -> Vec<Binding> {
        let running = self.view.containers_of(&Selector::Name(name.clone()));
        self.by_age(name.as_str(), running)
    }

    pub(super) fn for_service(&self, name: &ServiceName) -> Vec<Binding> {
        let mut running = self
            .view
            .containers_of(&Selector::Name(name.clone().into()));
        running.retain(|container| container.names.contains(name) && !container.is_lan());
        self.by_age(name.as_str(), running)
    }

    /// Returns the applications of the running containers, and then those of the absent ones.
    fn by_age(&self, name: &str, running: Vec<&Endpoint>) -> Vec<Binding> {
        let mut all = applications_of(running);
        let absent = self.absent.get_or_init(|| absent(self.view)).get(name);
        for application in absent.into_iter().flatten() {
            if !all.contains(application) {
                all.push(application.clone());
            }
        }
        all
    }
}

/// Returns each known application of these containers once, the oldest first. The order is the same
/// on all hosts.
pub fn applications_of(mut containers: Vec<&Endpoint>) -> Vec<Binding> {
    containers.retain(|container| !container.is_incomplete());
    containers.sort_by_key(|container| (seniority(container), container.id));

    let mut all: Vec<Binding> = Vec::new();
    for container in containers {
        if !all.iter().any(|known| known.includes(container)) {
            all.push(Binding::of(container));
        }
    }
    all
}

fn absent(view: &View) -> BTreeMap<String, BTreeSet<Binding>> {
    let mut all: BTreeMap<String, BTreeSet<Binding>> = BTreeMap::new();
    for (_, part) in view
        .projects
        .iter()
        .filter(|(_, part)| is_valid_project(&part.project))
    {
        for name in part.services.iter().flat_map(ProjectService::query_names) {
            all.entry(name)
                .or_default()
                .insert(Binding::Project(part.project.clone()));
        }
    }

    for away in view
        .away
        .iter()
        .filter(|away| !away.is_removed && !away.endpoint.is_incomplete())
    {
        for name in &away.endpoint.names {
            all.entry(name.to_string())
                .or_default()
                .insert(Binding::of(&away.endpoint));
        }
    }
    all
}
