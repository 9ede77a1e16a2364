//! The Compose projects that this host keeps on weft.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_core::store::{Batch, Stored, Table};
use weft_host::containers::project_names::Remembered;
use weft_host::engine::summary::Summary;
use weft_host::error::ApiError;
use weft_model::compose::{HOST_BINDING_OPTION, HeldNetwork, HeldProject, PlanRequest};
use weft_model::objects::{COMPOSE_SERVICE_LABEL, Labels, PROJECT_LABEL, Span, Turn};

use crate::stored::{json_row, read_rows, replace_rows};

/// Most commands whose plans are kept at a time.
const MAX_PLANS: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Projects {
    /// Compose projects whose networks this host keeps on weft, by name.
    held: BTreeMap<String, HeldProject>,
    /// Services that `weft compose` is about to create, by project and process.
    plans: BTreeMap<(String, u32), PlanRequest>,
    /// The process that wants or has each turn.
    flags: BTreeMap<Turn, u32>,
    /// Ids of the containers that are stopped for a move, in the order of their start.
    interrupted: Vec<String>,
    /// The stored names of the containers' projects, by the container's id.
    remembered: BTreeMap<String, Remembered>,
}

impl Projects {
    pub(crate) fn restore(stored: &Stored) -> Self {
        Self {
            held: read_rows(stored, Table::HeldProjects),
            interrupted: read_rows(stored, Table::InterruptedContainers)
                .remove("")
                .unwrap_or_default(),
            remembered: read_rows(stored, Table::ProjectNames),
            plans: BTreeMap::new(),
            flags: BTreeMap::new(),
        }
    }

    pub(crate) fn held(&self) -> &BTreeMap<String, HeldProject> {
        &self.held
    }

    /// Returns the networks of all held projects by name. The project that defines a shared one
    /// decides about its settings.
    pub(crate) fn held_networks(&self) -> BTreeMap<String, HeldNetwork> {
        let mut networks: Vec<&HeldNetwork> =
            self.held.values().flat_map(|p| &p.networks).collect();
        networks.sort_by_key(|network| !network.is_external);
        let by_name = networks.into_iter().map(|n| (n.name.clone(), n.clone()));
        by_name.collect()
    }

    /// Replaces or removes a held project. The batch stores that.
    pub(crate) fn set_held(&mut self, name: &str, project: Option<HeldProject>) -> Batch {
        if self.held.get(name) == project.as_ref() {
            return Batch::new();
        }

        let row = project.as_ref().map(json_row);
        match project {
            Some(project) => self.held.insert(name.to_owned(), project),
            None => self.held.remove(name),
        };
        Batch(vec![(Table::HeldProjects.key(&[name.as_bytes()]), row)])
    }

    pub(crate) fn plans(&self) -> impl ExactSizeIterator<Item = &PlanRequest> {
        self.plans.values()
    }

    /// Whether a plan or a turn ends with a process.
    pub(crate) fn has_commands(&self) -> bool {
        !self.plans.is_empty() || !self.flags.is_empty()
    }

    /// Returns false if another process has the flag.
    pub(crate) fn raise_flag(&mut self, turn: &Turn, pid: u32) -> Result<bool, ApiError> {
        if self.flags.len() >= MAX_PLANS {
            let text = format!("{MAX_PLANS} other commands of weft compose run; end some");
            return Err(ApiError::conflict(text));
        }
        Ok(*self.flags.entry(turn.clone()).or_insert(pid) == pid)
    }

    pub(crate) fn lower_flag(&mut self, turn: &Turn, pid: u32) {
        self.flags.retain(|of, owner| (of, *owner) != (turn, pid));
    }

    /// Returns the flags whose processes still run.
    pub(crate) fn flags(&mut self, is_running: impl Fn(u32) -> bool) -> Vec<Turn> {
        self.flags.retain(|_, pid| is_running(*pid));
        self.flags.keys().cloned().collect()
    }

    pub(crate) fn add_plan(&mut self, plan: PlanRequest) -> Result<(), ApiError> {
        if self.plans.len() >= MAX_PLANS {
            let text = format!("{MAX_PLANS} other commands of weft compose run; end some");
            return Err(ApiError::conflict(text));
        }
        if plan.is_rollout {
            self.raise_flag(&Turn::of_rollout(&plan.project), plan.pid)?;
        }
        self.plans.insert((plan.project.clone(), plan.pid), plan);
        Ok(())
    }

    /// Removes the planned services that exist, and the plans whose process has ended.
    pub(crate) fn end_plans(
        &mut self,
        containers: &[Arc<Summary>],
        is_running: impl Fn(u32) -> bool,
    ) {
        // Containers on bridges are announced only once the project is held.
        for plan in self
            .plans
            .values_mut()
            .filter(|plan| self.held.contains_key(&plan.project))
        {
            let own = containers
                .iter()
                .filter(|c| c.project() == Some(&plan.project));
            for service in own.filter(|c| !c.is_one_off()).filter_map(|c| c.service()) {
                plan.services.remove(service);
            }
        }
        self.plans
            .retain(|_, plan| !plan.services.is_empty() && is_running(plan.pid));
    }

    pub(crate) fn remembered(&self) -> BTreeMap<String, Remembered> {
        self.remembered.clone()
    }

    /// Replaces the stored names of the containers' projects. The batch stores the difference.
    pub(crate) fn set_remembered(&mut self, now: BTreeMap<String, Remembered>) -> Batch {
        replace_rows(Table::ProjectNames, &mut self.remembered, now)
    }

    /// Returns the ports that a container with these labels publishes on this host only.
    pub(crate) fn local_targets(&self, labels: &Labels) -> BTreeSet<Span> {
        let project = labels
            .get(PROJECT_LABEL)
            .and_then(|name| self.held.get(name));
        let targets = project
            .zip(labels.get(COMPOSE_SERVICE_LABEL))
            .and_then(|(project, service)| project.local_ports.get(service));
        targets.cloned().unwrap_or_default()
    }

    /// Returns the address for the ports of a new container in the selected networks. A bridge
    /// that weft has replaced takes precedence over the engine's default, as it did in Docker.
    pub(crate) fn default_address_in(
        &self,
        of_engine: Option<IpAddr>,
        is_selected: impl Fn(&HeldNetwork) -> bool,
    ) -> Option<IpAddr> {
        let held = self.held.values().flat_map(|project| &project.networks);
        let of_bridge = held
            .filter(|network| is_selected(network))
            .find_map(|network| {
                network
                    .bridge
                    .as_ref()?
                    .options
                    .get(HOST_BINDING_OPTION)?
                    .parse()
                    .ok()
            });
        let selected = of_bridge.or(of_engine);
        selected.filter(|address| !address.is_unspecified())
    }

    pub(crate) fn interrupted(&self) -> Vec<String> {
        self.interrupted.clone()
    }

    /// Replaces the ids of the containers that a move has to start again. The batch stores that.
    pub(crate) fn set_interrupted(&mut self, ids: Vec<String>) -> Batch {
        let row = (!ids.is_empty()).then(|| json_row(&ids));
        self.interrupted = ids;
        Batch(vec![(Table::InterruptedContainers.key(&[]), row)])
    }
}

/// Whether a container counts for its project on all hosts. In a held project, that includes those
/// without one of weft's networks, such as sidecars.
pub(crate) fn is_in_cluster(container: &Summary, held: &BTreeMap<String, HeldProject>) -> bool {
    let project = container.project().and_then(|name| held.get(name));
    container.on_weft().next().is_some() || project.is_some_and(|project| !project.is_released)
}
