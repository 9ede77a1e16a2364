//! Tells the listeners of published ports which IPv6 clients the host's rules leave to them.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use weft_model::Proto;
use weft_model::objects::Span;

/// The ports whose IPv6 clients the daemon relays. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct RelayedPorts(Arc<Mutex<Option<BTreeSet<Span>>>>);

impl RelayedPorts {
    pub(crate) fn set(&self, ports: BTreeSet<Span>) {
        *self.0.lock() = Some(ports);
    }

    /// Before the first pass, the previous daemon's rules apply, which can relay any port.
    pub(crate) fn may_include(&self, proto: Proto, port: u16) -> bool {
        let all = self.0.lock();
        all.as_ref()
            .is_none_or(|all| all.iter().any(|ports| ports.has(proto, port)))
    }
}
