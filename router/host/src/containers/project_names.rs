//! The names that the Compose project of each running container has had since the container
//! started. They never resolve to another project for this container. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use weft_dns::zone::Project;
use weft_model::NetworkName;
use weft_model::compose::HeldProject;
use weft_model::objects::query_name;

use crate::engine::summary::Summary;

/// Most names per container. Short-lived containers may have a new name each time.
const MAX_NAMES: usize = 1024;

/// The part of a client that is stored, so that it outlasts the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remembered {
    /// [`Summary::started`].
    pub(crate) started: String,
    pub(crate) names: BTreeSet<String>,
}

#[derive(Debug)]
struct Client {
    started: String,
    project: Arc<Project>,
}

#[derive(Debug, Default)]
pub struct ProjectNames {
    /// Running containers by id.
    clients: BTreeMap<String, Client>,
    /// From the previous daemon, by the id of a container that is not inspected yet.
    restored: BTreeMap<String, Remembered>,
    /// The aliases of `links` by project and service.
    links: BTreeMap<(String, String), BTreeMap<String, String>>,
    /// The held projects, each with the names in its file.
    held: BTreeMap<String, BTreeSet<String>>,
    /// The names that held projects have for the cluster's networks.
    pub networks: BTreeMap<NetworkName, String>,
}

impl ProjectNames {
    pub(crate) fn restore(&mut self, stored: BTreeMap<String, Remembered>) {
        self.restored = stored;
    }

    pub(crate) fn of(&self, container: &str) -> Option<Arc<Project>> {
        Some(self.clients.get(container)?.project.clone())
    }

    /// Whether weft resolves the alias of a link instead of Docker. Docker ties a link to the
    /// container on this host, which can be a spare copy, or be gone since its service has moved.
    pub(crate) fn resolves_link(&self, container: &str, alias: &str, target: &str) -> bool {
        let alias = query_name(alias);
        self.clients
            .get(container)
            .is_some_and(|Client { project, .. }| {
                let is_own = project.links.contains_key(&alias)
                    || project.names.contains(&alias)
                    || alias == query_name(target);
                is_own && self.held.contains_key(&project.name)
            })
    }

    /// Projects with a running container in one of weft's networks.
    pub fn projects(&self) -> BTreeSet<String> {
        let clients = self.clients.values();
        clients.map(|client| client.project.name.clone()).collect()
    }

    pub fn remembered(&self) -> BTreeMap<String, Remembered> {
        let clients = self.clients.iter().map(|(id, client)| {
            let started = client.started.clone();
            let names = client.project.names.clone();
            (id.clone(), Remembered { started, names })
        });
        clients.collect()
    }

    /// Replaces the links and networks of all projects. Call [`Self::update`] for each afterwards.
    pub(crate) fn set_held<'a>(&mut self, held: impl Iterator<Item = &'a HeldProject>) {
        self.links.clear();
        self.networks.clear();
        self.held.clear();
        for project in held {
            let names = project.names.iter().map(|name| query_name(name));
            self.held.insert(project.name.clone(), names.collect());
            let networks = project.networks.iter();
            self.networks
                .extend(networks.map(|held| (held.cluster_name(), held.name.clone())));
            for (service, links) in &project.links {
                let links = links
                    .iter()
                    .map(|(alias, to)| (query_name(alias), query_name(to)));
                let key = (project.name.clone(), service.clone());
                self.links.insert(key, links.collect());
            }
        }
    }

    /// Updates the clients of a project. `members` are all of its containers on this host.
    pub(crate) fn update(&mut self, project: &str, members: &[&Summary]) {
        let mut local: BTreeMap<String, Vec<Ipv4Addr>> = BTreeMap::new();
        for member in members {
            for name in member.ambiguous_names() {
                let with_name = member
                    .on_weft()
                    .filter(|joined| joined.names.contains(name));
                let ips = local.entry(name.clone()).or_default();
                ips.extend(with_name.filter_map(|joined| joined.ip));
            }
        }

        let (before, others): (BTreeMap<_, _>, _) = std::mem::take(&mut self.clients)
            .into_iter()
            .partition(|(_, client)| client.project.name == project);
        self.clients = others;

        let running = members.iter().filter(|member| member.state.is_running());
        for member in running.filter(|member| member.on_weft().next().is_some()) {
            let id = &member.details.id;
            let known = before.get(id).map(|client| Remembered {
                started: client.started.clone(),
                names: client.project.names.clone(),
            });
            let known = known.or(self.restored.remove(id));
            let known = known.filter(|known| known.started == member.started);
            let mut names = known.map(|known| known.names).unwrap_or_default();
            extend(&mut names, local.keys());

            let service = member.service().unwrap_or_default().to_owned();
            let links = self.links.get(&(project.to_owned(), service));
            let mut links = links.cloned().unwrap_or_default();
            // Compose adds further aliases, such as `db-1`.
            for (alias, target) in member.on_weft().flat_map(|joined| &joined.links) {
                if !names.contains(alias) && members.iter().any(|other| other.is(target)) {
                    links
                        .entry(alias.clone())
                        .or_insert_with(|| query_name(target));
                }
            }

            let mut in_file = self.held.get(project).cloned().unwrap_or_default();
            // Plain Compose reveals no more of its file.
            in_file.extend(member.dependencies().map(|(name, _)| query_name(name)));
            let project = Arc::new(Project {
                name: project.to_owned(),
                names,
                in_file,
                links,
                local: local.clone(),
            });
            let started = member.started.clone();
            self.clients.insert(id.clone(), Client { started, project });
        }
    }

    /// Adds names that a project has on other hosts. Returns whether any of them is new.
    pub(crate) fn remember(&mut self, project: &str, names: &BTreeSet<String>) -> bool {
        let mut has_changed = false;
        for client in self.clients.values_mut() {
            let known = &client.project;
            if known.name == project
                && known.names.len() < MAX_NAMES
                && !names.is_subset(&known.names)
            {
                extend(&mut Arc::make_mut(&mut client.project).names, names.iter());
                has_changed = true;
            }
        }
        has_changed
    }
}

fn extend<'a>(names: &mut BTreeSet<String>, more: impl Iterator<Item = &'a String>) {
    for name in more {
        if names.len() < MAX_NAMES && !names.contains(name) {
            names.insert(name.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_model::objects::ServiceState;

    use super::*;

    fn knows(names: &ProjectNames, name: &str) -> bool {
        names.of("shop-web-1").unwrap().names.contains(name)
    }

    #[test]
    fn names_last_until_the_client_starts_again() {
        let mut web = Summary::of_service("shop", "web", ServiceState::Running);
        let db = Summary::of_service("shop", "db", ServiceState::Created);
        let mut names = ProjectNames::default();
        names.update("shop", &[&web, &db]);
        assert!(names.remember("shop", &["cache".to_owned()].into()));
        assert!(!names.remember("blog", &["mail".to_owned()].into()));

        names.update("shop", &[&web]);
        assert!(knows(&names, "db") && knows(&names, "cache") && !knows(&names, "mail"));

        let mut next_daemon = ProjectNames::default();
        next_daemon.restore(names.remembered());
        next_daemon.update("shop", &[&web]);
        assert!(knows(&next_daemon, "db"));

        web.started = "later".to_owned();
        names.update("shop", &[&web]);
        assert!(!knows(&names, "db") && !knows(&names, "cache"));
    }

    #[test]
    fn stored_row_keeps_its_format() {
        crate::vectors::value_of_0_5_0::<Remembered>("names of a container's project");
    }
}
