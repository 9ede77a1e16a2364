//! How a service chooses the backend of a new connection.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Service;
use crate::Label;
use crate::objects::Endpoint;

/// Label by which a container sets its weight.
pub const WEIGHT_LABEL: &str = "weft.weight";
/// Largest weight.
pub const MAX_WEIGHT: u16 = 100;
/// Most names with a weight of their own: they share a record of 1,000 bytes with other fields.
pub(super) const MAX_WEIGHTS: usize = 16;
/// Longest affinity: remembering clients for longer only takes memory.
pub(super) const MAX_AFFINITY_SECS: u32 = 7 * 24 * 3600;

/// Settings for the choice. By default, each connection may go to any backend.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Choice {
    /// Time in seconds for which a client returns to the backend that it used last; 0 for no
    /// affinity.
    #[serde(skip_serializing_if = "is_zero")]
    pub affinity_secs: u32,
    /// Which backends are preferred.
    #[serde(skip_serializing_if = "is_any")]
    pub prefer: Prefer,
    /// Weights of backends by name. Other backends have the weight of their label, or 1.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub weights: BTreeMap<Label, u16>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "required by serde")]
fn is_zero(secs: &u32) -> bool {
    *secs == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "required by serde")]
fn is_any(prefer: &Prefer) -> bool {
    *prefer == Prefer::Any
}

/// Which backends get all connections as long as one of them is ready.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Prefer {
    /// No preference.
    #[default]
    Any,
    /// Backends on the host where the connection enters the cluster.
    Local,
    /// Backends on that host and on hosts that share a local network with it.
    Near,
}

impl Service {
    /// Weight of a backend. A weight for another of its names takes precedence over one for the
    /// service's name, which all backends that are selected by name have in common.
    pub fn weight(&self, endpoint: &Endpoint) -> u16 {
        let weights = self.spec.choice.as_ref().map(|choice| &choice.weights);
        let (general, own): (Vec<_>, Vec<_>) =
            endpoint.names.iter().partition(|n| **n == self.spec.name);
        let mut names = own.into_iter().chain(general);
        let given = weights.and_then(|weights| names.find_map(|n| weights.get(n)));

        let weight = given
            .copied()
            .or(endpoint.declaration().weight)
            .unwrap_or(1);
        weight.min(MAX_WEIGHT)
    }

    pub fn prefers(&self) -> Prefer {
        let choice = self.spec.choice.as_ref();
        choice.map_or(Prefer::Any, |choice| choice.prefer)
    }

    /// Affinity in seconds, if there is any.
    pub fn affinity_secs(&self) -> Option<u32> {
        let choice = self.spec.choice.as_ref();
        choice.map(|c| c.affinity_secs).filter(|secs| *secs > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{ServicePort, ServiceSpec};
    use crate::{EndpointId, NodeId, Proto};

    #[test]
    fn weights_of_the_service_override_the_container_s_label() {
        let label = |text: &str| Label::parse(text).unwrap();
        let mut service = ServiceSpec::new(label("web"), vec![ServicePort::new(Proto::Tcp, 80)])
            .at([10, 47, 0, 2].into());
        let mut canary = Endpoint::new(EndpointId([1; 8]), NodeId([1; 32]), [10, 32, 0, 1].into());
        canary.names = vec![label("web"), label("canary")];
        assert_eq!(service.weight(&canary), 1);
        canary
            .labels
            .insert(WEIGHT_LABEL.to_owned(), "5".to_owned());
        assert_eq!(service.weight(&canary), 5);
        canary
            .labels
            .insert(WEIGHT_LABEL.to_owned(), "many".to_owned());
        assert_eq!(service.weight(&canary), 1);
        service.spec.choice = Some(Choice {
            weights: BTreeMap::from([(label("canary"), 0)]),
            ..Choice::default()
        });
        assert_eq!(service.weight(&canary), 0);
        let weights = BTreeMap::from([(label("web"), 9), (label("canary"), 1)]);
        service.spec.choice = Some(Choice {
            weights,
            ..Choice::default()
        });
        assert_eq!(service.weight(&canary), 1);
    }
}
