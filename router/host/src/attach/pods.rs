//! Names, host ports and warnings of Kubernetes pods.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::Label;
use weft_model::objects::{Endpoint, FULL_NAMES_LABEL, POD_NAMESPACE_LABEL, Selector};
use weft_model::view::View;

use super::Attacher;
use crate::warning::DaemonWarning;
use crate::warning::stack::StackWarning;

/// Most ambiguous names that get a warning.
const MAX_AMBIGUOUS: usize = 10;

/// Adds the name with the namespace, and keeps the host ports on the pod's node.
pub(super) fn complete_record(pod: &mut Endpoint) {
    // Without the suffix, the pod `web` in the namespace `dev` would shadow a public name.
    if let Some(namespace) = namespace(pod) {
        let name = format!("{}.{namespace}.pod", pod.called());
        pod.labels.insert(FULL_NAMES_LABEL.to_owned(), name);
    }
    pod.keep_ports_on_node();
}

fn namespace(pod: &Endpoint) -> Option<&str> {
    pod.labels.get(POD_NAMESPACE_LABEL).map(String::as_str)
}

impl Attacher {
    pub fn pod_warnings(&self, view: &View) -> Vec<DaemonWarning> {
        let mut warnings = ambiguous_names(view);
        let attachments = self.containers.attachments();
        for pod in view.own_endpoints().filter(|endpoint| endpoint.is_pod()) {
            if let Some(attachment) = attachments.get(&pod.id)
                && attachment.attached.ip != pod.ip
            {
                warnings.push(StackWarning::PodAddressLost {
                    namespace: namespace(pod).unwrap_or("default").to_owned(),
                    pod: pod.called(),
                    address: attachment.attached.ip,
                });
            }
        }
        warnings.into_iter().map(DaemonWarning::Stack).collect()
    }
}

/// Finds the names that pods of several namespaces have. Pods find each other by the names of
/// Kubernetes, so such a name matters only to rules, services and other containers.
fn ambiguous_names(view: &View) -> Vec<StackWarning> {
    let mut namespaces: BTreeMap<&Label, BTreeSet<&str>> = BTreeMap::new();
    for pod in view.endpoints.iter().filter(|e| e.is_pod()) {
        for name in &pod.names {
            namespaces.entry(name).or_default().extend(namespace(pod));
        }
    }

    let mut own = view.own_endpoints();
    let has_other_containers = own.any(|e| e.is_workload() && !e.is_pod());
    namespaces
        .into_iter()
        .filter(|(_, namespaces)| namespaces.len() > 1)
        .filter(|(name, _)| has_other_containers || is_selected(view, name))
        .take(MAX_AMBIGUOUS)
        .map(|(name, namespaces)| StackWarning::PodNameAmbiguous {
            name: name.clone(),
            namespaces: namespaces.into_iter().map(str::to_owned).collect(),
        })
        .collect()
}

/// Whether a service or a rule selects containers by this name, in any namespace.
fn is_selected(view: &View, name: &Label) -> bool {
    let is_name = |s: &&Selector| matches!(s, Selector::Name(own) if own.as_str() == name.as_str());
    let is_namespace =
        |s: &&Selector| matches!(s, Selector::Label(key, _) if key == POD_NAMESPACE_LABEL);

    let service = view.service(name.as_str());
    let ends = view.rules.iter().flat_map(|rule| rule.ends());
    let selectors: Vec<_> = ends.map(Selector::widened).collect();
    service.is_some_and(|service| service.spec.selector.is_empty())
        || selectors
            .iter()
            .map(Selector::conditions)
            .any(|all| all.iter().any(is_name) && !all.iter().any(is_namespace))
}
