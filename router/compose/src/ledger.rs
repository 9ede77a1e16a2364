//! This host's copies of the services of all Compose projects, and the copies that its clients use.
//! It is stored, and the source of the host's records of homes. No I/O.

mod entry;
mod found;
mod group;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde::{Deserialize, Serialize};
use weft_model::compose::{ClaimRequest, GlobalServices, HeldProject, VacateRequest};
use weft_model::homes::{Copies, ProjectCopies};
use weft_model::objects::{
    CopyRole, CopyState, CopyTraits, HomeEntry, ProjectFile, ProjectHomes, ServiceCopy,
    ServiceDefinition, ServiceState,
};
use weft_model::view::View;

use entry::{Context, Entry};
pub use found::{Found, Storage};

/// Most projects with a missing home that a host announces without having a part of them.
const MAX_LOST_PROJECTS: usize = 32;
/// Most volumes and directories of a copy that a host announces, so that they fit a record.
const MAX_STORAGE_IDS: usize = 100;

/// This host's containers by project and service.
pub type FoundProjects = BTreeMap<String, BTreeMap<String, Found>>;

pub struct Facts<'a> {
    pub view: &'a View,
    pub held: &'a BTreeMap<String, HeldProject>,
    /// `None` while the engine does not answer.
    pub found: Option<&'a FoundProjects>,
    /// Containers are stopped for a move, which can still be undone.
    pub is_moving: bool,
    /// The engine's volumes, if they were listed after `found`.
    pub volumes: Option<&'a BTreeSet<String>>,
    /// Whether the process with this id exists.
    pub is_running: &'a dyn Fn(u32) -> bool,
    pub now: Instant,
    /// Random number for the groups of new copies.
    pub new_group: u32,
}

#[derive(Clone, Debug, Default)]
pub struct Ledger {
    projects: BTreeMap<String, Project>,
    /// An update has run since the daemon started. Before that, an older weft may have run.
    is_current: bool,
}

/// The stored row of a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Project {
    services: BTreeMap<String, Entry>,
    file: Vec<ServiceDefinition>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    global: GlobalServices,
}

/// Another host has a copy that the command did not know of.
#[derive(Debug)]
pub struct Outdated;

impl Ledger {
    pub fn restore(projects: BTreeMap<String, Project>) -> Self {
        Self {
            projects,
            is_current: false,
        }
    }

    pub fn rows(&self) -> &BTreeMap<String, Project> {
        &self.projects
    }

    /// Whether an update is due soon, even if nothing changes.
    pub fn has_timers(&self) -> bool {
        let mut entries = self.projects.values().flat_map(|p| p.services.values());
        entries.any(Entry::has_timer)
    }

    /// Whether a home depends on the existence of volumes.
    pub fn has_volumes(&self) -> bool {
        let mut entries = self.projects.values().flat_map(|p| p.services.values());
        entries.any(Entry::has_volumes)
    }

    /// Whether the request is only for services that belong to this host already.
    pub fn has_homes_for(&self, request: &ClaimRequest) -> bool {
        let home = |name| {
            self.projects
                .get(&request.project)?
                .services
                .get(name)?
                .home()
        };
        request.claims.keys().all(|name| home(name).is_some())
    }

    pub fn update(&mut self, facts: &Facts<'_>) {
        let view = facts.view;
        let copies = view.copies();
        let others = view.homes.iter().filter(|(node, _)| *node != view.me);
        let held_by_others = others
            .filter(|(_, part)| part.is_held)
            .map(|(_, part)| &*part.project);
        let lost = copies
            .iter()
            .filter(|(_, all)| all.values().any(Copies::is_lost));
        let managed: BTreeSet<&str> = held_by_others
            .chain(facts.held.keys().map(String::as_str))
            .chain(lost.map(|(name, _)| *name))
            .collect();

        self.projects.retain(|name, project| {
            let mut entries = project.services.values();
            managed.contains(name.as_str())
                || facts.is_moving
                || entries.any(|e| e.has_timer() || e.is_lost(view))
        });
        for name in managed {
            self.open(name, view, facts.held.get(name));
        }
        self.is_current = true;

        let none = ProjectCopies::new();
        for (name, project) in &mut self.projects {
            project.update(name, copies.get(name.as_str()).unwrap_or(&none), facts);
        }
    }

    /// Returns a project, with the copies that this host has announced without a ledger.
    fn open(&mut self, name: &str, view: &View, held: Option<&HeldProject>) -> &mut Project {
        let is_new = !self.projects.contains_key(name);
        let project = self.projects.entry(name.to_owned()).or_default();
        if !is_new && self.is_current {
            return project;
        }

        let copies = view.copies_of(name);
        let own = view.parts_of(name).filter(|(node, _)| *node == view.me);
        for service in own.flat_map(|(_, part)| &part.services) {
            let announced = copies.get(&service.name).and_then(Copies::own);
            let mut copy = match (announced, service.state) {
                (_, ServiceState::Planned) => continue,
                (Some(own), _) => own.copy,
                // A command has ended this home, and left the data.
                (None, ServiceState::Removed) => continue,
                (None, state) => ServiceCopy::inherited(state, service.has_volume),
            };
            // 0.5.0 has advised to remove the containers of a second copy, which leaves its volume.
            let mut others = copies
                .get(&service.name)
                .into_iter()
                .flat_map(Copies::primaries);
            if copy.state == CopyState::Removed
                && others.any(|one| one.copy.state != CopyState::Removed)
            {
                copy.role = CopyRole::Spare;
            }

            let paths = held.and_then(|held| held.data.get(&service.name));
            let storage = storage_at(paths.into_iter().flatten());
            project.entry(name, &service.name).inherit(copy, storage);
        }
        project
    }

    /// Makes all claims of a command, or none. An update must follow.
    pub fn claim(
        &mut self,
        request: &ClaimRequest,
        view: &View,
        new_group: u32,
    ) -> Result<(), Outdated> {
        let all = view.copies_of(&request.project);
        let none = Copies::default();
        let copies = |service: &str| all.get(service).unwrap_or(&none);
        for (service, claim) in &request.claims {
            let mut others = copies(service).homes().filter(|one| !one.local);
            if others.any(|one| !claim.known.contains(&one.node)) {
                return Err(Outdated);
            }
        }

        let project = self.open(&request.project, view, None);
        project.file.clone_from(&request.file);
        project.global.clone_from(&request.global);
        for (name, former) in &request.renamed {
            project.rename(&request.project, former, name);
        }
        for (service, claim) in request
            .claims
            .iter()
            .filter(|(_, c)| c.role != CopyRole::Spare)
        {
            let entry = project.entry(&request.project, service);
            entry.claim(claim, request.pid, copies(service), new_group);
        }
        Ok(())
    }

    /// Returns the services that keep their home although the request is for their data too.
    /// `with_rest` are those whose directories still exist. The last update must have had the
    /// engine's volumes, because those of a plugin have no directory.
    pub fn vacate(
        &mut self,
        request: &VacateRequest,
        view: &View,
        with_rest: &BTreeSet<String>,
    ) -> Vec<String> {
        let all = view.copies_of(&request.project);
        let Some(project) = self.projects.get_mut(&request.project) else {
            return Vec::new();
        };
        let parents = with_rest
            .iter()
            .filter_map(|name| project.services.get(name)?.behind_parent());
        let with_rest: BTreeSet<String> = parents
            .map(|(name, _)| name)
            .chain(with_rest)
            .cloned()
            .collect();
        let entries = project.services.iter_mut();

        let mut kept = Vec::new();
        for (name, entry) in entries
            .filter(|(name, _)| request.services.is_empty() || request.services.contains(*name))
        {
            let has_rest = with_rest.contains(name) || entry.has_named_volume();
            entry.vacate(request.with_data && !has_rest);
            if request.services.contains(name)
                && let Some(copies) = all.get(name)
                && copies.own().is_some_and(|own| copies.has_stand_in(own))
            {
                entry.retire();
            }
            if request.with_data
                && entry
                    .home()
                    .is_some_and(|own| own.state == CopyState::Removed)
            {
                kept.push(name.clone());
            }
        }
        kept
    }

    /// Ends the homes without containers. The others end when their containers are on bridges.
    pub fn release(&mut self, project: &str, view: &View) {
        let project = self.projects.get_mut(project);
        for entry in project
            .into_iter()
            .flat_map(|project| project.services.values_mut())
        {
            entry.vacate(true);
            entry.forget_loss(view);
        }
    }

    /// `claiming` is the project for which this host wants other hosts to wait.
    pub fn homes(
        &self,
        view: &View,
        held: &BTreeMap<String, HeldProject>,
        claiming: Option<&str>,
    ) -> Vec<ProjectHomes> {
        let copies = view.copies();
        let mut records = Vec::new();
        let mut lost_projects = 0;
        for (name, project) in &self.projects {
            let is_held = held.contains_key(name);
            let is_claiming = claiming == Some(name);

            // A host that only forwards the project's ports has nothing to say, as long as all
            // hosts would make the same choice.
            if !is_held && !is_claiming && !project.has_copies() {
                let all = copies.get(name.as_str());
                let mut entries = project.services.iter();
                let is_lost = entries.any(|(service, entry)| {
                    entry.misses_home(all.and_then(|all| all.get(service)))
                });
                lost_projects += usize::from(is_lost);
                let mut services = all.into_iter().flat_map(BTreeMap::values);
                let has_rivals = services.any(|one| one.has_data() && one.groups().len() > 1);
                if !(has_rivals || (is_lost && lost_projects <= MAX_LOST_PROJECTS)) {
                    continue;
                }
            }

            records.extend(
                project
                    .parts()
                    .into_iter()
                    .map(|(index, entries)| ProjectHomes {
                        project: name.clone(),
                        index,
                        is_held,
                        is_claiming: is_claiming && index == 0,
                        entries,
                    }),
            );
        }
        records
    }

    /// Makes [`Self::homes`] list a project that no host has used `weft compose` for yet.
    pub fn prepare_claim(&mut self, project: &str, view: &View) {
        self.open(project, view, None);
    }

    pub fn files(&self) -> Vec<ProjectFile> {
        let present = self
            .projects
            .iter()
            .filter(|(_, project)| project.has_copies());
        present
            .flat_map(|(name, project)| project.file_parts(name))
            .collect()
    }
}

impl Project {
    fn has_copies(&self) -> bool {
        self.services
            .values()
            .any(|entry| entry.announced().is_some())
    }

    fn entry(&mut self, project: &str, service: &String) -> &mut Entry {
        if !self.services.contains_key(service) {
            let part = (0..u8::MAX).find(|index| {
                let inside = self
                    .services
                    .iter()
                    .filter(|(_, entry)| entry.part() == *index);
                ProjectHomes::has_room(project, inside.map(|(name, _)| name).chain([service]))
            });
            self.services
                .insert(service.clone(), Entry::in_part(part.unwrap_or(u8::MAX)));
        }
        self.services
            .get_mut(service)
            .expect("it was just inserted")
    }

    /// Returns the entries by the index of their record. The first record always exists.
    fn parts(&self) -> BTreeMap<u8, Vec<HomeEntry>> {
        let mut parts = BTreeMap::from([(0, Vec::new())]);
        for (service, entry) in &self.services {
            parts.entry(entry.part()).or_default().push(HomeEntry {
                service: service.clone(),
                copy: entry.announced(),
                used: entry.used(),
            });
        }
        parts
    }

    fn file_parts(&self, name: &str) -> Vec<ProjectFile> {
        let mut parts = ProjectFile::split(name, &self.file);
        for (service, entry) in &self.services {
            let on_servers = self.global.get(service);
            let traits = CopyTraits {
                is_global: on_servers.is_some(),
                is_shared: on_servers.is_some_and(|volumes| entry.storage().has_only(volumes)),
                storage: entry.storage().ids().take(MAX_STORAGE_IDS).collect(),
            };
            if entry.home().is_some() && traits != CopyTraits::default() {
                ProjectFile::add_traits(&mut parts, name, service, traits);
            }
        }
        parts
    }

    /// The former name keeps its home, because other hosts may still have it in their files.
    fn rename(&mut self, project: &str, former: &str, name: &String) {
        let Some(former) = self.services.get_mut(former) else {
            return;
        };
        former.new_name = Some(name.clone());

        let former = former.clone();
        self.entry(project, name).succeed(&former);
    }

    /// Retires the homes of former names, once their data is spare under its new name.
    fn retire_former_names(&mut self) {
        let spares = self.services.iter().filter(|(_, entry)| entry.is_spare());
        let spares: BTreeSet<String> = spares.map(|(name, _)| name.clone()).collect();

        for (name, entry) in &mut self.services {
            entry
                .new_name
                .take_if(|_| self.file.iter().any(|one| one.name == *name));
            if entry
                .new_name
                .as_ref()
                .is_some_and(|new| spares.contains(new))
            {
                entry.retire();
            }
        }
    }

    /// Adds the data of sidecars to their parents. Compose removes a sidecar first, and creates it
    /// last, so the entries count too.
    fn with_data_of_sidecars(&self, found: &BTreeMap<String, Found>) -> BTreeMap<String, Found> {
        let present = found.values().filter(|one| !one.is_replicated);
        let present = present.filter_map(|one| Some((one.parent.as_ref()?, &one.storage)));
        let absent = self
            .services
            .iter()
            .filter(|(name, _)| !found.contains_key(*name));

        let mut all = found.clone();
        for (parent, storage) in
            present.chain(absent.filter_map(|(_, entry)| entry.behind_parent()))
        {
            if let Some(parent) = all.get_mut(parent) {
                parent.storage.add(storage);
            }
        }

        let unstarted = found
            .values()
            .filter(|one| one.has_data() && one.last_start.is_empty());
        for parent in unstarted.filter_map(|one| one.parent.as_ref()) {
            if let Some(parent) = all.get_mut(parent) {
                parent.awaits_sidecar = true;
            }
        }
        all
    }

    fn update(&mut self, name: &str, all: &ProjectCopies, facts: &Facts<'_>) {
        let found = facts.found.and_then(|projects| projects.get(name));
        let found = found.map(|services| self.with_data_of_sidecars(services));
        let found = found.as_ref();
        let with_data = all.iter().filter(|(_, copies)| copies.has_data());
        let with_containers = found.into_iter().flat_map(BTreeMap::keys);
        for service in with_data.map(|(service, _)| service).chain(with_containers) {
            self.entry(name, service);
        }

        let none = Copies::default();
        let mut is_data_deleted = false;
        for (service, entry) in &mut self.services {
            let copies = all.get(service).unwrap_or(&none);
            let context = Context {
                copies,
                global: self.global.get(service),
                new_group: facts.new_group,
            };

            entry.adopt_global(context);
            if facts.found.is_none() {
                entry.observe_nothing();
            } else {
                match found.and_then(|services| services.get(service)) {
                    Some(found) if facts.is_moving && !found.is_on_weft => {}
                    Some(found) => entry.observe(found, context),
                    None => is_data_deleted |= entry.observe_absence(facts.volumes),
                }
                entry.expire_claim(facts.now, facts.is_running);
                entry.expire_request(copies);
                entry.align(copies);
                entry.yield_to_data(copies);
                entry.retire_if_replaced(copies);
            }
            entry.choose(copies, facts.view, facts.now);
        }

        self.retire_former_names();

        // That is all that the daemon sees of a plain `docker compose down -v`.
        if is_data_deleted && found.is_none() {
            self.services
                .values_mut()
                .for_each(|entry| entry.vacate(false));
        }
        self.services.retain(|_, entry| !entry.is_empty());
    }
}

/// Converts [`HeldProject::data`], in which a volume is `.../NAME/_data`.
fn storage_at<'a>(paths: impl Iterator<Item = &'a String>) -> Storage {
    let mut storage = Storage::default();
    for path in paths {
        match path
            .strip_suffix("/_data")
            .and_then(|rest| rest.rsplit_once("/volumes/"))
        {
            Some((_, name)) => drop(storage.volumes.insert(name.to_owned())),
            None => storage.has_directory = true,
        }
    }
    storage
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_of_a_large_project_stay_in_their_parts() {
        let mut project = Project::default();
        let names = Vec::from_iter((0..200).map(|nth| format!("service-{nth}")));
        let parts = Vec::from_iter(names.iter().map(|name| project.entry("shop", name).part()));

        project.services.remove(&names[0]);
        assert_eq!(project.entry("shop", &"added".to_owned()).part(), 0);
        assert!(
            names[1..]
                .iter()
                .map(|name| project.services[name].part())
                .eq(parts[1..].iter().copied())
        );
        for entries in project.parts().values() {
            assert!(ProjectHomes::has_room(
                "shop",
                entries.iter().map(|entry| &entry.service)
            ));
        }
    }
}
