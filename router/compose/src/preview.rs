//! A host's plan as `weft deploy` needs it before it sends anything. No I/O.
//!
//! A preview changes no layout. So each host gets the previews of the hosts before it, and plans as
//! if those had run their commands.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft_model::NodeName;
use weft_model::compose::ProjectState;
use weft_model::objects::{Placement, ServiceState};
use weft_model::placement::Site;

use crate::constraints::on_unknown_host;
use crate::model::Model;
use crate::plan::{Decision, Plan, Refusal};

/// The new records of the hosts that run a command earlier.
pub type Earlier = BTreeMap<NodeName, Vec<Placement>>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Preview {
    pub node: NodeName,
    /// The services that the command starts here.
    pub here: BTreeMap<String, Part>,
    pub placements: Vec<Placement>,
    pub refusals: Vec<Refusal>,
    /// The hosts that the command's services have.
    pub listed: BTreeSet<NodeName>,
    /// The command's services that have no host, and that may not run here.
    pub unplaced: BTreeSet<String>,
    /// Services that would start here only because their constraint names no member, each with it.
    pub misplaced: BTreeMap<String, String>,
    /// Services that have left data here, but no containers.
    pub removed: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Part {
    /// The number of containers.
    pub count: usize,
    pub has_data: bool,
}

/// Adds the records that earlier hosts are going to state.
pub fn assume(state: &mut ProjectState, earlier: &Earlier) {
    for (node, placements) in earlier {
        let Some(&host) = state.layout.members.get(node) else {
            continue;
        };
        for placement in placements {
            let layout = state
                .layout
                .services
                .entry(placement.service.clone())
                .or_default();
            layout.sites.retain(|site| site.host != host);
            layout.sites.push(Site {
                host,
                node: node.clone(),
                local: false,
                is_alive: true,
                placement: Some(placement.clone()),
            });
        }
    }
}

impl Preview {
    pub fn of(plan: &Plan<'_>, model: &Model, state: &ProjectState) -> Self {
        let part = |name: &String| Part {
            count: plan.steps[name].count,
            has_data: plan.steps[name].has_data(),
        };
        let all = plan.here.iter().chain(&plan.elsewhere);
        let staying = all.filter(|name| plan.steps[**name].decision != Decision::Moved);
        let unplaced = plan.elsewhere.iter().filter(|name| {
            plan.steps[**name].others().next().is_none() && model.services[**name].count() > 0
        });
        let removed = state
            .services
            .iter()
            .filter(|row| row.local && row.state == ServiceState::Removed);
        let members = state.layout.members.keys().cloned().collect();
        let new = plan
            .here
            .iter()
            .filter(|name| plan.steps[**name].decision == Decision::First);
        let misplaced = new.filter_map(|&name| {
            Some((
                name.clone(),
                on_unknown_host(&model.services[name], &members)?.to_owned(),
            ))
        });
        Self {
            misplaced: misplaced.collect(),
            node: state.layout.node.clone(),
            here: plan
                .here
                .iter()
                .map(|&name| (name.clone(), part(name)))
                .collect(),
            placements: plan.placements.clone(),
            refusals: plan.refusals.clone(),
            listed: staying
                .flat_map(|name| plan.steps[*name].others())
                .cloned()
                .collect(),
            unplaced: unplaced.map(|name| (*name).clone()).collect(),
            removed: removed.map(|row| row.service.clone()).collect(),
        }
    }
}
