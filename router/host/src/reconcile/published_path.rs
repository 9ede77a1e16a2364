//! Lets the host's rules forward published ports directly to its containers, once replies find
//! their way back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tracing::info;
use weft_kernel::{PublishedPath, PublishedPorts, WeftNetns, veth_name};
use weft_lb::LbPlan;
use weft_model::host::LocalFacts;

/// State of the kernel thread for direct forwarding.
pub(super) struct PublishedPathState {
    weft_netns: Arc<WeftNetns>,
    path: PublishedPath,
    /// Direct forwarding worked after the last pass, so the next rules may use it.
    pub(super) is_active: bool,
    problem: Option<String>,
}

impl PublishedPathState {
    pub(super) fn new(weft_netns: Arc<WeftNetns>) -> Self {
        Self {
            // Inherited programs would take replies on the slow path for those of earlier connections.
            is_active: PublishedPath::is_inherited(&weft_netns),
            weft_netns,
            path: PublishedPath::default(),
            problem: None,
        }
    }

    /// Last step of a pass in weft's network namespace. Returns true if another pass should update
    /// the host's rules.
    pub(super) fn reconcile(
        &mut self,
        devices: &BTreeMap<String, u32>,
        facts: &LocalFacts,
        balance: &LbPlan,
    ) -> bool {
        let veths = facts.veths.iter();
        let wanted = PublishedPorts {
            plan: balance.plan,
            ipv6: balance.ipv6,
            veths: veths.map(|veth| (veth_name(&veth.id), veth.ip)).collect(),
            limited: facts.limits.keys().map(veth_name).collect(),
            indirect: balance.indirect_targets(),
            targets: if facts.kube_proxy || !facts.externals.is_empty() {
                BTreeSet::new()
            } else {
                balance.tcp_targets()
            },
        };

        let (is_active, problem) = match self.path.reconcile(&self.weft_netns, devices, &wanted) {
            Ok(is_active) => (is_active, None),
            Err(error) => (false, Some(error.to_string())),
        };
        // Logged once. Traffic then takes the normal path.
        if self.problem != problem
            && let Some(error) = &problem
        {
            info!(%error, "published ports are not forwarded directly");
        }
        self.problem = problem;

        let has_changed = self.is_active != is_active;
        self.is_active = is_active;
        has_changed
    }
}
