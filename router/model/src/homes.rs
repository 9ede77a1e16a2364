//! The copies of each Compose service on all hosts, and which of them this host's clients use.
//!
//! Each host writes only about itself: its own copy, and the group of copies that its clients use.
//! All other copies of a service with data are *spare* for these clients. So a new record never
//! takes clients away: their host has to change its own record.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::objects::{
    CopyRole, CopyState, CopyTraits, HostPrefix, Liveness, Member, SERVICE_TAG_LABEL, ServiceCopy,
    ServiceDefinition, ServiceState, UsedGroup, service_tag,
};
use crate::view::View;
use crate::{NodeId, NodeName};

/// The copies of a project's services, by service.
pub type ProjectCopies = BTreeMap<String, Copies>;
/// The services in each member's file of a project.
pub type ProjectFiles = BTreeMap<NodeId, Vec<ServiceDefinition>>;

/// The hosts whose containers of a service this host's clients must not use.
#[derive(Debug)]
pub struct Spares {
    announced: BTreeMap<HostPrefix, bool>,
    /// For a host that has not announced its copy yet.
    otherwise: bool,
}

impl Spares {
    pub fn contains(&self, host: HostPrefix) -> bool {
        *self.announced.get(&host).unwrap_or(&self.otherwise)
    }
}

/// The copies of one service, as this host knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copies {
    pub all: Vec<HostCopy>,
    /// The groups that hosts have announced for their clients.
    pub uses: Vec<HostUse>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostCopy {
    pub host: HostPrefix,
    pub node: NodeName,
    pub local: bool,
    /// The host answers, so `copy` is up to date.
    pub is_alive: bool,
    pub copy: ServiceCopy,
    /// Empty for a host before 0.7.0.
    #[serde(default)]
    pub traits: CopyTraits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostUse {
    pub local: bool,
    pub used: UsedGroup,
    /// The group's host was removed from the cluster.
    pub is_lost: bool,
}

impl ServiceCopy {
    /// Returns a copy from a time without homes. Clients have used all such copies together.
    pub fn inherited(state: ServiceState, has_volume: bool) -> Self {
        let state = match state {
            ServiceState::Planned => CopyState::Planned,
            ServiceState::Removed => CopyState::Removed,
            ServiceState::Exited(_) | ServiceState::Unknown => CopyState::Stopped,
            ServiceState::Created => CopyState::Waiting,
            _ => CopyState::Running,
        };
        Self {
            role: CopyRole::Requested,
            state,
            has_data: has_volume || state == CopyState::Removed,
            group: 0,
            rank: 0,
        }
    }

    /// Whether neither containers nor data are left of it.
    pub fn is_vacant(&self) -> bool {
        self.state == CopyState::Removed && !self.has_data
    }

    /// Whether it has containers or data, and is not just planned.
    pub fn exists(&self) -> bool {
        self.state != CopyState::Planned && !self.is_vacant()
    }

    /// Whether it has stopped or removed containers.
    pub fn is_stopped(&self) -> bool {
        matches!(self.state, CopyState::Stopped | CopyState::Removed)
    }

    /// Whether it is a home even if the service has data.
    pub fn is_primary(&self) -> bool {
        matches!(self.role, CopyRole::First | CopyRole::Requested)
    }
}

impl HostCopy {
    fn new(view: &View, member: &Member, copy: ServiceCopy) -> Self {
        Self {
            host: (&member.id).into(),
            node: member.name.clone(),
            local: member.id == view.me,
            is_alive: member.liveness == Liveness::Alive,
            copy,
            traits: CopyTraits::default(),
        }
    }

    pub fn is_active(&self) -> bool {
        self.is_alive && self.copy.state.is_active()
    }

    pub fn has_own_data(&self) -> bool {
        self.copy.has_data && !self.traits.is_shared
    }

    pub fn is_running(&self) -> bool {
        self.is_alive && self.copy.state == CopyState::Running
    }
}

impl Copies {
    pub fn own(&self) -> Option<&HostCopy> {
        self.all.iter().find(|one| one.local)
    }

    pub fn primaries(&self) -> impl Iterator<Item = &HostCopy> + Clone {
        self.all.iter().filter(|one| one.copy.is_primary())
    }

    pub fn other_primaries(&self) -> impl Iterator<Item = &HostCopy> + Clone {
        self.primaries().filter(|one| !one.local)
    }

    /// Returns a copy that clients keep if a user asks for a new one on this host. Without such a
    /// copy, the new one replaces the others.
    pub fn kept_by_request(&self) -> Option<&HostCopy> {
        let others = self.other_primaries();
        // Clients wait for a moment before they leave a group that has ended.
        let has_home = |group| others.clone().any(|one| one.copy.group == group);
        let mut uses = self.uses.iter();
        let used = uses.find(|one| one.local && (one.is_lost || has_home(one.used.group)));
        let in_use = others.filter(|one| used.is_none_or(|own| own.used.group == one.copy.group));

        // Commands that name a new service on several hosts at once ask for all of these copies.
        let is_new = in_use.clone().all(|one| !one.copy.exists());
        let is_coming = |one: &HostCopy| one.is_alive && one.copy.state == CopyState::Planned;
        let working = in_use.filter(|one| one.is_active() || (is_new && is_coming(one)));
        working.max_by_key(|one| (one.copy.rank, one.copy.group))
    }

    /// Whether a home has data of its own, and clients use another host's while it is stopped.
    pub fn has_stand_in(&self, home: &HostCopy) -> bool {
        let mut others = self.primaries().filter(|one| one.host != home.host);
        home.copy.is_primary()
            && home.has_own_data()
            && others.any(|one| one.copy.group == home.copy.group && one.is_running())
    }

    /// Returns the stopped homes that get clients again, although their data misses what clients
    /// write now.
    pub fn paused(&self) -> impl Iterator<Item = &HostCopy> {
        self.primaries()
            .filter(|one| one.copy.is_stopped() && self.has_stand_in(one))
    }

    pub fn has_data(&self) -> bool {
        self.primaries().any(|one| one.copy.has_data) || self.is_lost()
    }

    pub fn homes(&self) -> impl Iterator<Item = &HostCopy> + Clone {
        let has_data = self.has_data();
        self.all.iter().filter(move |one| {
            one.copy.is_primary() || (one.copy.role == CopyRole::Replica && !has_data)
        })
    }

    pub fn groups(&self) -> BTreeSet<u32> {
        self.primaries().map(|one| one.copy.group).collect()
    }

    /// Whether the data for this host's clients was on a host that is removed from the cluster.
    pub fn is_lost(&self) -> bool {
        let groups = self.groups();
        let mut lost = self.uses.iter().filter(|one| one.is_lost);
        match self.used_group() {
            Some(group) if groups.contains(&group) => false,
            _ => lost.any(|one| one.local || groups.is_empty()),
        }
    }

    /// Whether `own` has containers without data, and the other hosts have only vacant homes. Such
    /// a copy becomes the home if the service gets data, because clients have no other.
    pub fn is_last_in_use(&self, own: &ServiceCopy) -> bool {
        let has_containers = !matches!(own.state, CopyState::Planned | CopyState::Removed);
        let mut others = self.other_primaries();
        has_containers && !own.has_data && !self.is_lost() && others.all(|one| one.copy.is_vacant())
    }

    /// Returns the group that this host's clients use. Of several groups, they use none until this
    /// host has announced its choice.
    pub fn used_group(&self) -> Option<u32> {
        let own = self.primaries().find(|one| one.local).map(|one| one.copy);
        match (own, self.uses.iter().find(|one| one.local)) {
            (Some(own), _) if own.state != CopyState::Planned => return Some(own.group),
            (_, Some(own)) => return Some(own.used.group),
            (Some(planned), None) => return Some(planned.group),
            (None, None) => {}
        }

        let existing = self
            .primaries()
            .filter(|one| one.copy.state != CopyState::Planned);
        let mut groups: BTreeSet<u32> = existing.map(|one| one.copy.group).collect();
        if groups.is_empty() {
            groups = self.groups();
        }
        let first = groups.pop_first();
        if groups.is_empty() { first } else { None }
    }

    pub fn spares(&self) -> Spares {
        let has_data = self.has_data();
        let used = self.used_group();
        let announced = self.all.iter().map(|HostCopy { host, copy, .. }| {
            let is_used = copy.is_primary() && used == Some(copy.group);
            (*host, (copy.has_data || has_data) && !is_used)
        });
        Spares {
            announced: announced.collect(),
            otherwise: has_data,
        }
    }
}

impl View {
    /// Returns the copies of the services of all projects.
    pub fn copies(&self) -> BTreeMap<&str, ProjectCopies> {
        self.copies_where(|_| true)
    }

    pub fn copies_of(&self, project: &str) -> ProjectCopies {
        let mut selected = self.copies_where(|name| name == project);
        selected.remove(project).unwrap_or_default()
    }

    fn copies_where(&self, is_selected: impl Fn(&str) -> bool) -> BTreeMap<&str, ProjectCopies> {
        let mut projects: BTreeMap<&str, ProjectCopies> = BTreeMap::new();
        let mut announced = BTreeSet::new();
        let members: BTreeMap<&NodeId, &Member> = self.members.iter().map(|m| (&m.id, m)).collect();
        let prefixes: BTreeSet<HostPrefix> = members.keys().map(|id| (*id).into()).collect();

        for (node, part) in self.homes.iter().filter(|(_, p)| is_selected(&p.project)) {
            let Some(member) = members.get(node) else {
                continue;
            };
            announced.insert((node, &part.project));

            let services = projects.entry(&part.project).or_default();
            for entry in &part.entries {
                let copies = services.entry(entry.service.clone()).or_default();
                copies
                    .all
                    .extend(entry.copy.map(|copy| HostCopy::new(self, member, copy)));
                copies.uses.extend(entry.used.map(|used| HostUse {
                    local: *node == self.me,
                    used,
                    is_lost: !prefixes.contains(&used.host),
                }));
            }
        }

        for (node, part) in &self.files {
            for (service, traits) in &part.traits {
                if let Some(services) = projects.get_mut(part.project.as_str())
                    && let Some(copies) = services.get_mut(service)
                    && let Some(one) = copies.all.iter_mut().find(|one| one.host == node.into())
                {
                    one.traits.clone_from(traits);
                }
            }
        }

        // A host announces homes before parts. So parts alone are those of an older weft, or of a
        // project for which no host had used `weft compose`.
        for (node, part) in self
            .projects
            .iter()
            .filter(|(_, p)| is_selected(&p.project))
        {
            if !announced.contains(&(node, &part.project))
                && let Some(member) = members.get(node)
            {
                let services = projects.entry(&part.project).or_default();
                for service in part
                    .services
                    .iter()
                    .filter(|s| s.state != ServiceState::Planned)
                {
                    let copy = ServiceCopy::inherited(service.state, service.has_volume);
                    let copies = services.entry(service.name.clone()).or_default();
                    copies.all.push(HostCopy::new(self, member, copy));
                }
            }
        }
        projects
    }

    pub fn has_member(&self, host: HostPrefix) -> bool {
        self.members
            .iter()
            .any(|member| member.id.0.starts_with(&host.0))
    }

    pub fn files_of(&self, project: &str) -> ProjectFiles {
        let mut selected = self.files_where(|name| name == project);
        selected.remove(project).unwrap_or_default()
    }

    /// Returns the files of the selected projects, by project.
    pub fn files_where(&self, is_selected: impl Fn(&str) -> bool) -> BTreeMap<&str, ProjectFiles> {
        let mut projects: BTreeMap<&str, ProjectFiles> = BTreeMap::new();
        for (node, part) in self.files.iter().filter(|(_, p)| is_selected(&p.project)) {
            let files = projects.entry(&part.project).or_default();
            files
                .entry(*node)
                .or_default()
                .extend(part.services.iter().cloned());
        }
        projects
    }

    /// Sets [`Endpoint::is_spare`](crate::objects::Endpoint) from the other fields. Projects that
    /// never used `weft compose` have no spares.
    pub fn mark_spares(&mut self) {
        if self.homes.is_empty() {
            return;
        }

        let with_homes: BTreeSet<&str> = self.homes.iter().map(|(_, p)| &*p.project).collect();
        let mut by_tag = BTreeMap::new();
        for (project, services) in self.copies_where(|name| with_homes.contains(name)) {
            for (name, copies) in services {
                by_tag.insert(service_tag(project, &name), copies.spares());
            }
        }

        let away = self.away.iter_mut().map(|away| &mut away.endpoint);
        for endpoint in self
            .endpoints
            .iter_mut()
            .chain(&mut self.awaited)
            .chain(away)
        {
            let spares = endpoint
                .labels
                .get(SERVICE_TAG_LABEL)
                .and_then(|tag| by_tag.get(tag));
            endpoint.is_spare =
                spares.is_some_and(|spares| spares.contains((&endpoint.node).into()));
        }
    }

    /// Whether a name of a project belongs to a service whose containers on this host are spare.
    pub fn is_spare_here(&self, project: &str, name: &str) -> bool {
        if self.homes.iter().all(|(_, part)| part.project != project) {
            return false;
        }

        let copies = self.copies_of(project);
        let services = self.parts_of(project).flat_map(|(_, part)| &part.services);
        let named = services.filter(|service| service.query_names().any(|own| own == name));
        named
            .map(|service| service.name.as_str())
            .chain([name])
            .filter_map(|service| copies.get(service))
            .any(|copies| copies.spares().contains((&self.me).into()))
    }
}

/// A volume of which services that are meant to share it have separate copies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct SplitVolume {
    pub volume: String,
    /// A service, and one of its hosts that lacks `other`.
    pub service: String,
    pub node: NodeName,
    pub other: String,
    pub other_node: NodeName,
}

/// Returns the volumes of a file that are split. `hosts_of` gets the name of a service.
pub fn split_volumes(
    file: &[ServiceDefinition],
    hosts_of: impl Fn(&str) -> BTreeSet<NodeName>,
) -> Vec<SplitVolume> {
    let mut users: BTreeMap<&String, Vec<(&String, BTreeSet<NodeName>)>> = BTreeMap::new();
    for service in file {
        for volume in &service.shared {
            users
                .entry(volume)
                .or_default()
                .push((&service.name, hosts_of(&service.name)));
        }
    }

    let split = users.into_iter().filter_map(|(volume, users)| {
        let mut pairs = users
            .iter()
            .flat_map(|one| users.iter().map(move |other| (one, other)));
        pairs.find_map(|((service, hosts), (other, other_hosts))| {
            Some(SplitVolume {
                node: hosts.difference(other_hosts).next()?.clone(),
                other_node: other_hosts.first()?.clone(),
                volume: volume.clone(),
                service: (*service).clone(),
                other: (*other).clone(),
            })
        })
    });
    split.collect()
}
