//! The packet filter for Kubernetes' NetworkPolicy. It is rebuilt only after a change.

mod refused;

use std::collections::HashSet;
use std::sync::Arc;

use tracing::warn;
use weft_kernel::{Host, KernelError, WeftNetns, filter};
use weft_model::Proto;
use weft_model::host::{LocalFacts, Tracked};
use weft_model::isolation::Isolation;
use weft_model::nftables::Table;
use weft_model::view::View;

use self::refused::RefusedFlows;

#[derive(Default)]
pub(super) struct IsolationTables {
    inputs: Option<Inputs>,
    pub(super) netns: Table,
    pub(super) host: Table,
    /// The tables have changed since the UDP flows were compared with them.
    has_changed: bool,
}

struct Inputs {
    view: Arc<View>,
    facts: LocalFacts,
    isolation: Arc<Isolation>,
}

impl IsolationTables {
    pub(super) fn update(
        &mut self,
        view: &Arc<View>,
        facts: &LocalFacts,
        isolation: Option<Arc<Isolation>>,
    ) {
        let Some(isolation) = isolation else {
            *self = Self::default();
            return;
        };
        let is_current = self.inputs.as_ref().is_some_and(|last| {
            Arc::ptr_eq(&last.view, view)
                && Arc::ptr_eq(&last.isolation, &isolation)
                && last.facts == *facts
        });
        if is_current {
            return;
        }

        let netns = filter::netns_isolation(view, facts, &isolation);
        let host = filter::host_isolation(view, facts, &isolation);
        self.has_changed |= netns != self.netns || host != self.host;
        self.netns = netns;
        self.host = host;
        self.inputs = Some(Inputs {
            view: view.clone(),
            facts: facts.clone(),
            isolation,
        });
    }

    /// Deletes the UDP flows that the tables refuse. Between fixed ports, such an entry would make
    /// the datagrams of an allowed flow in the other direction count as refused replies. Must be
    /// called when the tables are in force.
    pub(super) fn forget_refused(&mut self, netns: &WeftNetns, host: &Host) {
        let Some(inputs) = self.inputs.as_ref().filter(|_| self.has_changed) else {
            return;
        };
        match inputs.forget_refused(netns, host) {
            Ok(()) => self.has_changed = false,
            Err(error) => {
                warn!(%error, "can't remove UDP flows that a NetworkPolicy refuses; trying again");
            }
        }
    }
}

impl Inputs {
    /// Deleting reads all connections, so it happens only if a flow is refused.
    fn forget_refused(&self, netns: &WeftNetns, host: &Host) -> Result<(), KernelError> {
        let mut refused = RefusedFlows::new(&self.view, &self.isolation);
        let key = |flow: &Tracked| (flow.proto, flow.client, flow.to, flow.translated_to);

        let flows = netns.flows(Proto::Udp)?;
        let flows = flows.iter().filter(|flow| refused.contains(flow));
        let inside: HashSet<_> = flows.map(key).collect();
        if !inside.is_empty() {
            netns.forget_flows(|flow| inside.contains(&key(flow)))?;
        }

        let flows = host.flows(Proto::Udp)?;
        let flows = flows.iter().filter(|flow| refused.contains_on_host(flow));
        let outside: HashSet<_> = flows.map(key).collect();
        if !outside.is_empty() {
            host.forget_flows(|flow| outside.contains(&key(flow)))?;
        }
        Ok(())
    }
}
