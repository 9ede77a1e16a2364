//! Bandwidth limits of this host's containers.

use std::collections::BTreeMap;

use weft_kernel::{KernelWarning, WeftNetns, veth_name};
use weft_model::host::LocalFacts;
use weft_model::objects::{Endpoint, Limits};
use weft_model::view::View;

/// State of the kernel thread for bandwidth limits.
#[derive(Default)]
pub(super) struct BandwidthLimits {
    /// Limits by interface, if the last pass applied all of them.
    applied: Option<BTreeMap<String, Limits>>,
    /// Containers that run without a limit that they should have.
    pub(crate) warnings: Vec<KernelWarning>,
}

impl BandwidthLimits {
    /// Applies the limits. Returns true if another program had changed them. `devices`: the
    /// interfaces that exist, by name.
    pub(super) fn reconcile(
        &mut self,
        weft_netns: &WeftNetns,
        view: &View,
        facts: &LocalFacts,
        devices: &BTreeMap<String, u32>,
    ) -> bool {
        let mut wanted = BTreeMap::new();
        for veth in &facts.veths {
            let limits = facts.limits.get(&veth.id).copied().unwrap_or_default();
            wanted.insert(veth_name(&veth.id), limits);
        }
        self.warnings = view
            .own_endpoints()
            .filter_map(|e| Some(unlimited(e, &e.limit_error()?.to_string())))
            .collect();

        let had_no_limits = self
            .applied
            .as_ref()
            .is_some_and(|limits| limits.values().all(Limits::is_none));
        if facts.limits.is_empty() && had_no_limits {
            return false;
        }

        let (changes, refused) = match weft_netns.reconcile_limits(&wanted) {
            Ok(report) => {
                let refused = report.refused.into_iter();
                let refused = refused.map(|(veth, error)| (veth, error.to_string()));
                (report.changes, refused.collect())
            }
            Err(error) => {
                let limited = facts.limits.keys().map(veth_name);
                let refused: BTreeMap<_, _> =
                    limited.map(|veth| (veth, error.to_string())).collect();
                (0, refused)
            }
        };
        for endpoint in view.own_endpoints() {
            if let Some(why) = refused.get(&veth_name(&endpoint.id)) {
                self.warnings.push(unlimited(endpoint, why));
            }
        }

        // The interface of a WireGuard device appears after its record.
        wanted.retain(|veth, _| devices.contains_key(veth));
        let were_changed = changes > 0 && self.applied.as_ref() == Some(&wanted);
        self.applied = refused.is_empty().then_some(wanted);
        were_changed
    }
}

fn unlimited(endpoint: &Endpoint, why: &str) -> KernelWarning {
    KernelWarning::ContainerUnlimited {
        container: endpoint.called().to_string(),
        ip: endpoint.ip,
        why: why.to_owned(),
    }
}
