//! Names in the other networks of Docker's containers. They have precedence over the cluster's, as
//! they did before the container joined the cluster. So if two Compose projects have a service
//! `db`, each finds its own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use weft_dns::zone::Project;
use weft_model::Label;
use weft_model::compose::HeldProject;
use weft_model::objects::query_name;
use weft_model::view::View;

use super::project_names::{ProjectNames, Remembered};
use crate::engine::summary::Summary;

/// How long a query waits until a container that has just started is inspected.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a daemon that stops waits for inspections.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of removed containers' names to keep. Short-lived containers may have a new name each
/// time.
const MAX_REMOVED: usize = 1024;

/// Names of all containers of this host's engine.
#[derive(Debug, Default)]
pub struct PrivateNames(watch::Sender<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// Containers by the engine's id.
    containers: BTreeMap<String, Container>,
    /// The engine's ids by the inode number of the containers' network namespaces.
    namespaces: BTreeMap<u64, String>,
    /// Network, name in lower case, and id of the container that has it.
    names: BTreeSet<(String, String, String)>,
    /// Network and name of removed containers, and the number of the last inspection at that time.
    removed: BTreeMap<(String, String), u64>,
    /// Namespaces of containers that have not been inspected yet, and since when.
    awaited: BTreeMap<u64, Instant>,
    /// Numbers of the inspections that have not ended. Later ones have higher numbers.
    pending: BTreeSet<u64>,
    /// Number of the last inspection.
    last: u64,
    /// Ids of containers that were removed while inspections were pending, and the number of the
    /// last inspection at that time.
    destroyed: BTreeMap<String, u64>,
    listing: Listing,
    projects: ProjectNames,
    /// Projects whose homes apply in all of their networks.
    with_homes: BTreeSet<String>,
}

/// How much of the engine's containers is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Listing {
    /// The daemon has just started.
    #[default]
    Pending,
    Complete,
    /// No engine answers.
    Away,
}

/// Container, running or not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Container {
    /// Inode number of its network namespace while it runs.
    pub netns: Option<u64>,
    /// Its names in each of its private networks.
    pub networks: BTreeMap<String, BTreeSet<String>>,
    /// Name in the engine.
    pub name: String,
    /// All its names that are valid in DNS.
    pub names: BTreeSet<Label>,
    /// Addresses requested with `--ip`.
    pub requested_ips: BTreeSet<Ipv4Addr>,
    /// Whether the container still exists after it has ended, so that it can start again.
    pub persists: bool,
    /// Networks and names of other containers, for names that exist only in this container
    /// (`--link`), each with the name of the container that it stands for.
    pub links: BTreeMap<(String, String), String>,
    pub summary: Option<Arc<Summary>>,
    /// Number of the first inspection since the container started.
    pub inspected: u64,
    /// Number of the inspection that found this state.
    pub updated: u64,
}

/// Inspection of one or all containers. Names are not resolved before it is dropped, which must
/// happen once the result is added.
pub struct Inspection {
    names: Arc<PrivateNames>,
    number: u64,
}

impl Drop for Inspection {
    fn drop(&mut self) {
        self.names.0.send_modify(|inner| {
            inner.pending.remove(&self.number);
            let oldest = inner.pending.first().copied().unwrap_or(u64::MAX);
            inner.destroyed.retain(|_, last| *last >= oldest);
        });
    }
}

impl PrivateNames {
    /// Returns the private network in which a container finds this name. Pending until the
    /// container is inspected, and all containers that existed before it.
    fn network_with(&self, netns: u64, name: &str) -> Poll<Option<String>> {
        self.0.borrow().network_with(netns, name)
    }

    /// Waits until the result of [`Self::network_with`] is known. If the engine doesn't answer,
    /// returns `None` after a timeout.
    pub(crate) async fn find(
        &self,
        netns: u64,
        name: &str,
        view: impl FnOnce() -> Arc<View>,
    ) -> Option<String> {
        let mut changes = self.0.subscribe();
        let known = changes.wait_for(|inner| inner.network_with(netns, name).is_ready());
        let _ = tokio::time::timeout(INSPECTION_TIMEOUT, known).await;

        let Poll::Ready(Some(network)) = self.network_with(netns, name) else {
            return None;
        };
        let view = view();
        let is_spare = self.0.borrow().is_of_spare(&view, netns, &network, name);
        (!is_spare).then_some(network)
    }

    /// Returns the private network in which a container finds this name, and the ids of the
    /// containers that have it there. Doesn't wait for inspections.
    pub fn found(&self, netns: u64, name: &str, view: &View) -> Option<(String, Vec<String>)> {
        let inner = self.0.borrow();
        let Poll::Ready(Some(network)) = inner.network_with(netns, name) else {
            return None;
        };

        if inner.is_of_spare(view, netns, &network, name) {
            return None;
        }

        let name = name.to_lowercase();
        let ids = inner.owners(&network, &name).cloned().collect();
        Some((network, ids))
    }

    /// Whether this is the namespace of a running container.
    pub fn knows(&self, netns: u64) -> bool {
        self.0.borrow().namespaces.contains_key(&netns)
    }

    /// Whether an address is kept for a container after it has ended: if the container can start
    /// again, and does not request the address itself.
    pub fn keeps_address(&self, id: &str, ip: Ipv4Addr) -> bool {
        let inner = self.0.borrow();
        let container = inner.containers.get(id);
        container.is_some_and(|c| c.persists && !c.requested_ips.contains(&ip))
    }

    pub fn names_of(&self, id: &str) -> BTreeSet<Label> {
        let inner = self.0.borrow();
        let found = inner.containers.get(id);
        found
            .map(|container| container.names.clone())
            .unwrap_or_default()
    }

    /// Returns the id of the container with this name in the engine.
    pub fn called(&self, name: &str) -> Option<String> {
        let inner = self.0.borrow();
        let mut all = inner.containers.iter();
        let found = all.find(|(_, container)| container.name == name);
        found.map(|(id, _)| id.clone())
    }

    /// Returns the project of the container in this namespace.
    pub fn project_of(&self, netns: u64) -> Option<Arc<Project>> {
        let inner = self.0.borrow();
        inner.projects.of(inner.namespaces.get(&netns)?)
    }

    pub fn summary_of(&self, id: &str) -> Option<Arc<Summary>> {
        self.0.borrow().containers.get(id)?.summary.clone()
    }

    /// Returns the running container in this namespace.
    pub fn summary_at(&self, netns: u64) -> Option<Arc<Summary>> {
        let id = self.0.borrow().namespaces.get(&netns)?.clone();
        self.summary_of(&id)
    }

    pub fn summaries(&self) -> Vec<Arc<Summary>> {
        let inner = self.0.borrow();
        let containers = inner.containers.values();
        containers.filter_map(|c| c.summary.clone()).collect()
    }

    pub fn listing(&self) -> Listing {
        self.0.borrow().listing
    }

    pub fn changes(&self) -> watch::Receiver<impl Send + Sync + use<>> {
        self.0.subscribe()
    }

    pub fn with_projects<T>(&self, read: impl FnOnce(&ProjectNames) -> T) -> T {
        read(&self.0.borrow().projects)
    }

    /// Must be called before the first inspection.
    pub fn restore(&self, stored: BTreeMap<String, Remembered>) {
        self.0.send_modify(|inner| inner.projects.restore(stored));
    }

    pub fn set_held<'a>(&self, held: impl Iterator<Item = &'a HeldProject>) {
        self.0.send_modify(|inner| {
            let held: Vec<&HeldProject> = held.collect();
            let with_homes = held.iter().filter(|project| !project.is_released);
            inner.with_homes = with_homes.map(|project| project.name.clone()).collect();

            inner.projects.set_held(held.into_iter());
            for project in inner.projects.projects() {
                inner.update_project(&project);
            }
        });
    }

    /// Adds names that a project has on other hosts.
    pub fn remember(&self, project: &str, names: &BTreeSet<String>) {
        self.0
            .send_if_modified(|inner| inner.projects.remember(project, names));
    }

    /// Removes the containers that the engine's list lacks. `inspection` preceded the list.
    pub fn complete_listing(&self, listed: &BTreeSet<&str>, inspection: &Inspection) {
        let gone: Vec<String> = {
            let inner = self.0.borrow();
            let known = inner.containers.iter();
            let older = known.filter(|(_, container)| container.updated < inspection.number);
            let ids = older.map(|(id, _)| id);
            ids.filter(|id| !listed.contains(id.as_str()))
                .cloned()
                .collect()
        };
        for id in gone {
            self.remove(&id);
        }
        self.0
            .send_modify(|inner| inner.listing = Listing::Complete);
    }

    /// Announces that the container in this namespace will be inspected.
    pub(crate) fn expect(&self, netns: u64) {
        self.0.send_modify(|inner| {
            inner
                .awaited
                .retain(|_, since| since.elapsed() < INSPECTION_TIMEOUT);
            if !inner.namespaces.contains_key(&netns) {
                inner.awaited.insert(netns, Instant::now());
            }
        });
    }

    /// Must be called before the engine is queried.
    pub fn begin_inspection(self: &Arc<Self>) -> Inspection {
        let mut number = 0;
        self.0.send_modify(|inner| {
            inner.last += 1;
            number = inner.last;
            inner.pending.insert(number);
        });
        Inspection {
            names: self.clone(),
            number,
        }
    }

    /// Adds or replaces a container. Inspections may end in any order, so the result of an earlier
    /// one is ignored.
    pub fn add(&self, id: &str, mut container: Container, inspection: &Inspection) {
        self.0.send_modify(|inner| {
            let known = inner.containers.get(id);
            let is_outdated = known.is_some_and(|known| known.updated > inspection.number);
            if is_outdated || inner.destroyed.contains_key(id) {
                return;
            }

            container.updated = inspection.number;
            let before = inner.take(id);
            let first = before
                .filter(|before| before.netns == container.netns)
                .map(|before| before.inspected);
            container.inspected = first.unwrap_or(inspection.number);

            for (network, names) in &container.networks {
                for name in names {
                    inner
                        .names
                        .insert((network.clone(), name.to_lowercase(), id.to_owned()));
                }
            }
            if let Some(netns) = container.netns {
                inner.awaited.remove(&netns);
                inner.namespaces.insert(netns, id.to_owned());
            }
            let project = container.project().map(str::to_owned);
            inner.containers.insert(id.to_owned(), container);
            if let Some(project) = project {
                inner.update_project(&project);
            }
        });
    }

    /// Removes the namespace of a container that has ended. The container keeps its names.
    pub fn stopped(&self, id: &str) {
        self.0.send_modify(|inner| {
            let container = inner.containers.get_mut(id);
            if let Some(netns) = container.and_then(|container| container.netns.take()) {
                inner.namespaces.remove(&netns);
            }
        });
    }

    /// Removes a container that the engine has removed. For running containers, its names remain
    /// private: it may be about to be replaced, and until then, the names must not resolve to
    /// another container in the cluster.
    pub fn remove(&self, id: &str) {
        self.0.send_modify(|inner| {
            let last = inner.last;
            if !inner.pending.is_empty() {
                inner.destroyed.insert(id.to_owned(), last);
            }
            let Some(gone) = inner.take(id) else {
                return;
            };

            if let Some(project) = gone.project() {
                inner.update_project(project);
            }
            for (network, names) in gone.networks {
                for name in names {
                    inner
                        .removed
                        .insert((network.clone(), name.to_lowercase()), last);
                }
            }

            while inner.removed.len() > MAX_REMOVED {
                let oldest = inner.removed.iter().min_by_key(|(_, last)| **last);
                if let Some(name) = oldest.map(|(name, _)| name.clone()) {
                    inner.removed.remove(&name);
                }
            }
        });
    }

    /// Waits until no query depends on an inspection. A daemon that stops earlier can't answer the
    /// queries that it has read.
    pub async fn inspected(&self) {
        let mut changes = self.0.subscribe();
        let is_awaited = |since: &Instant| since.elapsed() < INSPECTION_TIMEOUT;
        let done = changes
            .wait_for(|inner| inner.pending.is_empty() && !inner.awaited.values().any(is_awaited));
        let _ = tokio::time::timeout(STOP_TIMEOUT, done).await;
    }

    /// Stops waiting for inspections, because no engine runs.
    pub fn expect_nothing(&self) {
        self.0.send_if_modified(|inner| {
            let has_changed = inner.listing != Listing::Away || !inner.awaited.is_empty();
            inner.awaited.clear();
            inner.listing = Listing::Away;
            has_changed
        });
    }
}

impl Container {
    fn project(&self) -> Option<&str> {
        self.summary.as_ref()?.project()
    }
}

impl Inner {
    fn update_project(&mut self, project: &str) {
        let all = self
            .containers
            .values()
            .filter_map(|c| c.summary.as_deref());
        let members: Vec<&Summary> = all.filter(|c| c.project() == Some(project)).collect();
        self.projects.update(project, &members);
    }

    /// Returns the ids of the containers that have a name in a network. `name` is in lower case.
    fn owners(&self, network: &str, name: &str) -> impl Iterator<Item = &String> {
        self.names
            .range((network.to_owned(), name.to_owned(), String::new())..)
            .take_while(move |(other_network, other_name, _)| {
                other_network == network && other_name == name
            })
            .map(|(_, _, id)| id)
    }

    fn network_with(&self, netns: u64, name: &str) -> Poll<Option<String>> {
        let id = self.namespaces.get(&netns);
        let Some(container) = id.and_then(|id| self.containers.get(id)) else {
            let since = self.awaited.get(&netns);
            if since.is_some_and(|since| since.elapsed() < INSPECTION_TIMEOUT) {
                return Poll::Pending;
            }
            return Poll::Ready(None);
        };

        let name = name.to_lowercase();
        let is_of_project = |network: &str, target: &str| {
            container.summary.as_ref().is_some_and(|own| {
                own.networks
                    .get(network)
                    .is_some_and(|joined| joined.is_on_weft)
                    && self.projects.resolves_link(&own.details.id, &name, target)
            })
        };
        let has_name = |network: &&String| {
            let target = container.links.get(&((*network).clone(), name.clone()));
            self.owners(network, &name).next().is_some()
                || target.is_some_and(|target| {
                    !self.is_outside(target, network) && !is_of_project(network, target)
                })
        };
        let had_name = |network: &&String| {
            let last = self.removed.get(&((*network).clone(), name.clone()));
            last.is_some_and(|last| *last >= container.inspected)
        };
        let mut networks = container.networks.keys();
        let found = networks.clone().find(has_name);
        let found = found.or_else(|| networks.find(had_name)).cloned();

        let is_complete = self
            .pending
            .first()
            .is_none_or(|first| *first > container.inspected);
        let has_own_names = !container.networks.is_empty() || container.project().is_some();
        if found.is_some() || !has_own_names || is_complete {
            Poll::Ready(found)
        } else {
            Poll::Pending
        }
    }

    /// Whether a name in a private network is that of a spare copy. A spare has no names in any
    /// network, so the cluster's names apply.
    fn is_of_spare(&self, view: &View, netns: u64, network: &str, name: &str) -> bool {
        let id = self.namespaces.get(&netns);
        let Some(client) = id.and_then(|id| self.containers.get(id)) else {
            return false;
        };
        let is_spare = |project: Option<&str>, name: Option<&str>| {
            project.zip(name).is_some_and(|(project, name)| {
                self.with_homes.contains(project) && view.is_spare_here(project, name)
            })
        };

        let name = name.to_lowercase();
        let linked = client.links.get(&(network.to_owned(), name.clone()));
        let name = linked.map_or(name, |target| target.to_lowercase());
        let mut owners = self.owners(network, &name).peekable();
        if owners.peek().is_none() {
            // The container is removed.
            return is_spare(client.project(), Some(&query_name(&name)));
        }
        owners.all(|id| {
            let owner = self.containers.get(id).and_then(|c| c.summary.as_ref());
            owner.is_some_and(|owner| is_spare(owner.project(), owner.service()))
        })
    }

    /// Whether the container with this name is known not to be in a network. Compose sets a link in
    /// all networks of the client.
    fn is_outside(&self, name: &str, network: &str) -> bool {
        let mut all = self.containers.values().filter_map(|c| c.summary.as_ref());
        all.any(|container| container.is(name) && !container.networks.contains_key(network))
    }

    fn take(&mut self, id: &str) -> Option<Container> {
        let gone = self.containers.remove(id)?;
        for (network, names) in &gone.networks {
            for name in names {
                let name = (network.clone(), name.to_lowercase(), id.to_owned());
                self.names.remove(&name);
            }
        }

        if let Some(netns) = gone.netns
            && self.namespaces.get(&netns).is_some_and(|other| other == id)
        {
            self.namespaces.remove(&netns);
        }
        Some(gone)
    }
}

/// Returns the inode number of the network namespace at a path.
pub fn netns_at(path: &str) -> Option<u64> {
    let path = weft_kernel::visible_netns_path(path.as_ref());
    std::fs::metadata(path).ok().map(|found| found.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(netns: Option<u64>, networks: &[(&str, &str)]) -> Container {
        let networks = networks.iter().map(|(network, name)| {
            let names = BTreeSet::from([(*name).to_owned()]);
            ((*network).to_owned(), names)
        });
        Container {
            netns,
            networks: networks.collect(),
            ..Container::default()
        }
    }

    fn in_shop() -> Poll<Option<String>> {
        Poll::Ready(Some("shop".to_owned()))
    }

    #[test]
    fn query_waits_for_containers_that_were_created_before_the_client_started() {
        let names = Arc::new(PrivateNames::default());
        assert_eq!(names.network_with(1, "db"), Poll::Ready(None));
        names.expect(1);
        let (of_db, of_web) = (names.begin_inspection(), names.begin_inspection());
        assert_eq!(names.network_with(1, "db"), Poll::Pending);
        names.add("web", container(Some(1), &[("shop", "web")]), &of_web);
        assert_eq!(names.network_with(1, "db"), Poll::Pending);
        names.add("db", container(None, &[("shop", "DB")]), &of_db);
        drop((of_db, of_web));
        assert_eq!(names.network_with(1, "db"), in_shop());
        assert_eq!(names.network_with(1, "other"), Poll::Ready(None));
        // Later inspections delay nothing.
        let _later = names.begin_inspection();
        assert_eq!(names.network_with(1, "other"), Poll::Ready(None));
        names.stopped("web");
        assert_eq!(names.network_with(1, "web"), Poll::Ready(None));
    }

    #[test]
    fn query_waits_until_all_listed_containers_are_inspected() {
        let names = Arc::new(PrivateNames::default());
        let all = names.begin_inspection();
        names.add("web", container(Some(1), &[("shop", "web")]), &all);
        assert_eq!(names.network_with(1, "db"), Poll::Pending);
        names.add("db", container(None, &[("shop", "db")]), &all);
        drop(all);
        assert_eq!(names.network_with(1, "db"), in_shop());
        assert_eq!(names.network_with(1, "other"), Poll::Ready(None));
    }

    #[test]
    fn name_of_a_removed_container_remains_private_until_the_client_restarts() {
        let names = Arc::new(PrivateNames::default());
        let add = |id: &str, container| names.add(id, container, &names.begin_inspection());
        let run = |netns| add("web", container(Some(netns), &[("shop", "web")]));
        add("db", container(None, &[("shop", "DB")]));
        run(1);
        names.remove("db");
        assert_eq!(names.network_with(1, "db"), in_shop());
        for job in 0..2 * MAX_REMOVED {
            let job = job.to_string();
            add(&job, container(None, &[("jobs", &job)]));
            names.remove(&job);
        }
        assert_eq!(names.0.borrow().removed.len(), MAX_REMOVED);
        names.stopped("web");
        run(2);
        assert_eq!(names.network_with(2, "db"), Poll::Ready(None));
    }

    #[tokio::test]
    async fn a_stop_waits_for_the_inspection_that_queries_depend_on() {
        let names = Arc::new(PrivateNames::default());
        names.expect(1);
        let inspect = async {
            tokio::task::yield_now().await;
            names.add("web", container(Some(1), &[]), &names.begin_inspection());
        };
        let stop = async {
            names.inspected().await;
            names.network_with(1, "db")
        };
        assert_eq!(tokio::join!(stop, inspect).0, Poll::Ready(None));
    }

    #[test]
    fn late_result_from_before_the_start_is_ignored() {
        let names = Arc::new(PrivateNames::default());
        let (created, started) = (names.begin_inspection(), names.begin_inspection());
        names.add("db", container(None, &[("shop", "db")]), &created);
        names.add("web", container(Some(1), &[("shop", "web")]), &started);
        names.add("web", container(None, &[("shop", "web")]), &created);
        drop((created, started));
        assert_eq!(names.network_with(1, "db"), in_shop());
    }

    #[test]
    fn late_result_does_not_bring_a_removed_container_back() {
        let names = Arc::new(PrivateNames::default());
        let inspection = names.begin_inspection();
        names.remove("db");
        names.add("db", container(None, &[("shop", "db")]), &inspection);
        drop(inspection);
        let inner = names.0.borrow();
        assert!(inner.containers.is_empty() && inner.destroyed.is_empty());
    }

    #[test]
    fn names_are_private_to_their_network() {
        let names = Arc::new(PrivateNames::default());
        let all = names.begin_inspection();
        names.add("a", container(None, &[("one", "db")]), &all);
        names.add("b", container(Some(2), &[("two", "web")]), &all);
        drop(all);
        assert_eq!(names.network_with(2, "db"), Poll::Ready(None));
        assert_eq!(
            names.network_with(2, "WEB"),
            Poll::Ready(Some("two".to_owned()))
        );
    }
}
