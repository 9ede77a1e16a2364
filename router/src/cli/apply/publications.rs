//! Finds the service that publishes a port, without a pass over all services.

use std::collections::BTreeMap;

use weft_model::objects::{ServiceError, ServiceSpec, Span};
use weft_model::{Label, Proto};

/// The services by protocol and port. Two services have one port if both sides of a split gave it away.
#[derive(Default)]
pub(super) struct Publications<'a>(BTreeMap<(Proto, u16), Vec<&'a Label>>);

impl<'a> Publications<'a> {
    pub(super) fn add(&mut self, spec: &'a ServiceSpec) {
        for Span { proto, first, last } in spec.published_spans() {
            for port in first..=last {
                self.0.entry((proto, port)).or_default().push(&spec.name);
            }
        }
    }

    /// Fails if another service than `own` has one of these ports.
    pub(super) fn check(&self, span: Span, own: &Label) -> Result<(), ServiceError> {
        let Span { proto, first, last } = span;
        for (&(_, port), names) in self.0.range((proto, first)..=(proto, last)) {
            if let Some(&other) = names.iter().find(|name| **name != own) {
                return Err(ServiceError::PortTaken {
                    proto,
                    port,
                    service: other.clone(),
                });
            }
        }
        Ok(())
    }
}
