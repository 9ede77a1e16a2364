//! The layout of Compose projects: the hosts on which each service is to run.
//!
//! Containers on a listed host get clients, and all others are *spare*. Only commands change a list.
//! Each host also repeats the list that it follows for a service with data. So a list outlasts the
//! host that has stated it, and after a split in which both sides have changed it, each host stays
//! with its own.

mod converted;
mod statements;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::objects::{
    Data, HostList, HostPrefix, Level, ListRole, Liveness, Placement, SERVICE_TAG_LABEL,
    ServiceDefinition, query_name, service_tag,
};
use crate::text::plain;
use crate::view::View;
use crate::{NodeId, NodeName};
pub use statements::Remains;

/// The level from which hosts have placements instead of homes.
pub const PLACEMENTS: Level = Level(8);

/// The layouts of a project's services, by service.
pub type Layouts = BTreeMap<String, Layout>;
/// The services in each member's file of a project.
pub type ProjectFiles = BTreeMap<NodeId, Vec<ServiceDefinition>>;

/// The layout of one service, as this host knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The members that have a record, and those that a list adopts.
    pub sites: Vec<Site>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    pub host: HostPrefix,
    pub node: NodeName,
    pub local: bool,
    pub is_alive: bool,
    pub placement: Option<Placement>,
}

impl Site {
    fn is_on(&self, list: &HostList) -> bool {
        match &self.placement {
            Some(own) if own.list.id == list.id => own.role == ListRole::Listed,
            _ => list.adopts.contains(&self.host),
        }
    }
}

impl Layout {
    fn placements(&self) -> impl Iterator<Item = &Placement> + Clone {
        self.sites.iter().filter_map(|site| site.placement.as_ref())
    }

    pub fn own(&self) -> Option<&Placement> {
        self.sites
            .iter()
            .find(|site| site.local)?
            .placement
            .as_ref()
    }

    fn is_replaced(&self, id: u32) -> bool {
        self.placements().any(|one| one.list.replaces.contains(&id))
    }

    /// Returns the lists that nothing has replaced, in the order of their ids.
    fn latest(&self) -> Vec<HostList> {
        let mut lists: BTreeMap<u32, HostList> = BTreeMap::new();
        for Placement { list, .. } in self.placements() {
            if !self.is_replaced(list.id) {
                lists.entry(list.id).or_insert_with(|| list.clone());
            }
        }

        // The hosts on a list know whether it has data. Others only remember that.
        for list in lists.values_mut() {
            let all = self.placements().filter(|one| one.list.id == list.id);
            let listed = all.clone().filter(|one| one.role == ListRole::Listed);
            let data = |one: &Placement| one.list.data;
            let known = listed.map(data).max().or_else(|| all.map(data).max());
            list.data = known.unwrap_or_default();
        }
        lists.into_values().collect()
    }

    /// Returns the latest lists that have hosts or data.
    fn in_force(&self) -> Vec<HostList> {
        let mut lists = self.latest();
        lists.retain(|list| list.data == Data::Own || self.sites.iter().any(|s| s.is_on(list)));
        lists
    }

    pub fn has_data(&self) -> bool {
        self.in_force().iter().any(|list| list.data == Data::Own)
    }

    /// Returns the list that this host's record is to name.
    fn followed(&self) -> Option<HostList> {
        let own = self.own().map(|own| own.list.id);
        let continues =
            |list: &&HostList| own.is_some_and(|id| list.id == id || list.replaces.contains(&id));
        [self.in_force(), self.latest()]
            .into_iter()
            .find_map(|lists| lists.iter().find(continues).or(lists.first()).cloned())
    }

    /// Returns the hosts whose containers get this host's clients.
    pub fn listed(&self) -> Vec<&Site> {
        // Without data, there is nothing to keep apart.
        let lists = match self.has_data() {
            true => self.followed().into_iter().collect(),
            false => self.in_force(),
        };
        self.sites_on(&lists)
    }

    fn sites_on(&self, lists: &[HostList]) -> Vec<&Site> {
        let all = self.sites.iter();
        all.filter(|site| lists.iter().any(|list| site.is_on(list)))
            .collect()
    }

    /// Returns the hosts whose copies only get the clients of other hosts, because both sides of a
    /// split have changed the list.
    pub fn rivals(&self) -> Vec<&Site> {
        let listed = self.listed();
        let mut all = self.sites_on(&self.in_force());
        all.retain(|site| !listed.contains(site));
        all
    }

    /// Returns the hosts with the data of a copy that no list has any more.
    pub fn replaced(&self) -> Vec<&Site> {
        let current = self.sites_on(&self.in_force());
        let has_copy = |one: &Placement| match one.role {
            ListRole::Replaced => true,
            ListRole::Listed => one.list.data == Data::Own,
            ListRole::Follower => false,
        };
        let all = self.sites.iter().filter(|site| !current.contains(site));
        all.filter(|site| site.placement.as_ref().is_some_and(has_copy))
            .collect()
    }

    /// Whether the service has a layout. Without one, all its containers get clients.
    pub fn exists(&self) -> bool {
        !self.in_force().is_empty() || !self.replaced().is_empty()
    }

    /// Whether the data for this host's clients was on hosts that are removed from the cluster.
    pub fn is_lost(&self) -> bool {
        self.has_data() && self.listed().is_empty()
    }

    pub fn is_spare(&self, host: HostPrefix) -> bool {
        self.exists() && self.listed().iter().all(|site| site.host != host)
    }
}

impl View {
    /// Returns the layouts of the selected projects, by project.
    pub fn layouts(&self, is_selected: impl Fn(&str) -> bool) -> BTreeMap<String, Layouts> {
        let mut records: BTreeMap<(String, String), BTreeMap<NodeId, Placement>> = BTreeMap::new();
        let stated = self
            .placements
            .iter()
            .filter(|(_, one)| is_selected(&one.project));
        for (node, one) in converted::placements(self, &is_selected)
            .into_iter()
            .chain(stated.cloned())
        {
            let key = (one.project.clone(), one.service.clone());
            records.entry(key).or_default().insert(node, one);
        }

        let mut projects: BTreeMap<String, Layouts> = BTreeMap::new();
        for ((project, service), mut by_node) in records {
            let adopted = by_node.values().flat_map(|one| &one.list.adopts);
            let adopted: BTreeSet<HostPrefix> = adopted.copied().collect();
            let sites = self.members.iter().filter_map(|member| {
                let host = HostPrefix::from(&member.id);
                let placement = by_node.remove(&member.id);
                (placement.is_some() || adopted.contains(&host)).then(|| Site {
                    host,
                    node: member.name.clone(),
                    local: member.id == self.me,
                    is_alive: member.liveness == Liveness::Alive,
                    placement,
                })
            });
            let sites = sites.collect();
            projects
                .entry(project)
                .or_default()
                .insert(service, Layout { sites });
        }
        projects
    }

    /// Returns a name such as `shop/default` for a network of a Compose project.
    pub fn compose_name_of(&self, network: &str) -> Option<String> {
        let (readable, _hash) = network.rsplit_once('-')?;
        let parts = self.projects.iter().map(|(_, part)| part);
        let mut users =
            parts.filter(|part| part.networks.iter().any(|one| one.as_str() == network));
        users.find_map(|part| {
            let key = readable
                .strip_prefix(&query_name(&part.project))?
                .strip_prefix('-')?;
            Some(plain(format!("{}/{key}", part.project)))
        })
    }

    pub fn layouts_of(&self, project: &str) -> Layouts {
        let mut selected = self.layouts(|name| name == project);
        selected.remove(project).unwrap_or_default()
    }

    /// Whether all hosts of a project have left it, and one has deleted it by `weft compose down -v`.
    /// Only that command removes a host's file.
    pub fn has_ended(&self, project: &str) -> bool {
        let parts: Vec<_> = self.parts_of(project).collect();
        if self.level < PLACEMENTS || parts.iter().any(|(_, part)| !part.services.is_empty()) {
            return false;
        }

        let files = self.files_of(project);
        parts.iter().any(|(node, _)| !files.contains_key(node))
            && !self.layouts_of(project).values().any(Layout::exists)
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

    /// Sets [`Endpoint::is_spare`](crate::objects::Endpoint) from the other fields.
    pub fn mark_spares(&mut self) {
        let mut listed: BTreeMap<String, BTreeSet<HostPrefix>> = BTreeMap::new();
        for (project, services) in self.layouts(|_| true) {
            for (name, layout) in services.iter().filter(|(_, layout)| layout.exists()) {
                let hosts = layout.listed().into_iter().map(|site| site.host);
                listed.insert(service_tag(&project, name), hosts.collect());
            }
        }
        if listed.is_empty() {
            return;
        }

        let away = self.away.iter_mut().map(|away| &mut away.endpoint);
        for endpoint in self
            .endpoints
            .iter_mut()
            .chain(&mut self.awaited)
            .chain(away)
        {
            let tag = endpoint.labels.get(SERVICE_TAG_LABEL);
            let hosts = tag.and_then(|tag| listed.get(tag));
            endpoint.is_spare =
                hosts.is_some_and(|hosts| !hosts.contains(&(&endpoint.node).into()));
        }
    }

    /// Whether a name of a project belongs to a service whose containers on this host are spare.
    pub fn is_spare_here(&self, project: &str, name: &str) -> bool {
        let layouts = self.layouts_of(project);
        let services = self.parts_of(project).flat_map(|(_, part)| &part.services);
        let named = services.filter(|service| service.query_names().any(|own| own == name));
        !layouts.is_empty()
            && named
                .map(|service| service.name.as_str())
                .chain([name])
                .filter_map(|service| layouts.get(service))
                .any(|layout| layout.is_spare((&self.me).into()))
    }
}
