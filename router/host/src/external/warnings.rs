//! Warnings about external endpoints.

use weft_model::objects::{Endpoint, default_network};
use weft_model::view::{View, node_name};
use weft_model::{NodeId, command};

use super::{Externals, request};
use crate::warning::DaemonWarning;
use crate::warning::stack::StackWarning;

impl Externals {
    pub fn warnings(&self, view: &View) -> Vec<DaemonWarning> {
        let mut warnings = Vec::new();
        for endpoint in view.externals() {
            let causes = if view.is_revoked(endpoint) {
                let gateway = node_name(view, &endpoint.node);
                vec![format!(
                    "its key is revoked, but {gateway} has not detached it yet"
                )]
            } else if endpoint.node == view.me {
                self.impairments(view, endpoint)
            } else {
                continue;
            };

            for why in causes {
                warnings.push(DaemonWarning::Stack(StackWarning::ExternalImpaired {
                    kind: endpoint.noun(),
                    name: endpoint.called(),
                    why,
                }));
            }
        }
        warnings
    }

    fn impairments(&self, view: &View, endpoint: &Endpoint) -> Vec<String> {
        let mut causes = of_names(view, endpoint);
        if let Some(why) = &endpoint.target_state().failure {
            causes.push(why.clone());
        } else if let Some(why) = self.unresolved.lock().get(&endpoint.id) {
            causes.push(format!(
                "it keeps its last address, because the lookup fails: {why}"
            ));
        }
        causes.extend(self.blocked_ports.lock().get(&endpoint.id).cloned());

        if endpoint.is_device() {
            let devices = self.devices.lock();
            causes.extend(devices.failure.as_ref().map(ToString::to_string));
        }
        if endpoint.is_lan() {
            causes.extend(self.lan_marker.failure());
        }
        for subnet in endpoint.subnets() {
            let refusal = request::check_subnet(view, subnet).err();
            causes.extend(refusal.map(|refusal| refusal.to_string()));
        }

        let mut services = view.services.iter();
        if let Some(service) = services.find(|s| s.has_proxy_protocol() && s.selects(endpoint)) {
            causes.push(format!(
                "only containers get the PROXY protocol header of service {}",
                service.spec.name
            ));
        }
        causes
    }
}

/// Returns warnings about other outside targets that have the endpoint's DNS name or first name.
pub(super) fn of_names(view: &View, endpoint: &Endpoint) -> Vec<String> {
    let mut warnings = Vec::new();

    let mut targets = view.outside_targets();
    if let Some(other) = targets.find(|other| other.is_namesake(endpoint))
        && let Some(name) = endpoint.outside_name()
    {
        warnings.push(format!(
            "{} on {} has the DNS name {name} too, but another --name, so it is another server; \
             use these names instead of {name}, or for failover give both the same --name",
            other.called(),
            node_name(view, &other.node)
        ));
    }

    let mut same: Vec<&Endpoint> = view.outside_targets().collect();
    same.retain(|other| other.is_same_target(endpoint));
    if same
        .iter()
        .any(|one| same.iter().any(|other| one.is_namesake(other)))
    {
        warnings.push(
            "it has no --name, and several servers have its DNS name, so it may fail over to the \
             wrong one; detach it, and attach it with the --name of its server"
                .to_owned(),
        );
    }
    warnings
}

/// Describes the external endpoints that end when this host is removed.
pub fn ended_with(view: &View, node: &NodeId) -> Vec<String> {
    let mut warnings = Vec::new();
    for endpoint in view.externals().filter(|e| e.node == *node) {
        let has_other_gateway = view.externals().any(|other| {
            let is_same_lan = other.is_lan()
                && other.subnets() == endpoint.subnets()
                && other.names.first() == endpoint.names.first();
            other.node != *node && (other.is_same_target(endpoint) || is_same_lan)
        });
        if !has_other_gateway {
            warnings.push(format!(
                "the {} {} had no other gateway, and is detached",
                endpoint.noun(),
                endpoint.called()
            ));
        }
        warnings.extend(fate_of_name(view, endpoint));
    }
    warnings
}

/// Says where the DNS name of an outside target leads without this endpoint, unless another gateway
/// of the same target has that name.
pub(super) fn fate_of_name(view: &View, endpoint: &Endpoint) -> Option<String> {
    let name = endpoint.outside_name()?;
    let mut others: Vec<&Endpoint> = view.outside_targets().collect();
    others.retain(|other| other.node != endpoint.node && other.outside_name() == Some(name));
    if others.iter().any(|other| other.is_same_target(endpoint)) {
        return None;
    }

    let fate = match others.first() {
        Some(other) => format!("{name} now means {} for all containers", other.called()),
        None => format!("containers now connect to {name} directly, from their own hosts"),
    };
    let mut undo = command!(
        "weft attach --outside {} --name {}",
        name,
        endpoint.called()
    );
    if endpoint.network != default_network() {
        undo = undo.arg("--network").arg(&endpoint.network);
    }
    Some(format!("{fate}; to undo that: {undo}"))
}
