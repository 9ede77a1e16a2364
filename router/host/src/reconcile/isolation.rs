//! The packet filter for Kubernetes' NetworkPolicy. It is rebuilt only after a change.

use std::sync::Arc;

use weft_kernel::filter;
use weft_model::host::LocalFacts;
use weft_model::isolation::Isolation;
use weft_model::nftables::Table;
use weft_model::view::View;

#[derive(Default)]
pub(super) struct IsolationTables {
    inputs: Option<Inputs>,
    pub(super) netns: Table,
    pub(super) host: Table,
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

        self.netns = filter::netns_isolation(view, facts, &isolation);
        self.host = filter::host_isolation(view, facts, &isolation);
        self.inputs = Some(Inputs {
            view: view.clone(),
            facts: facts.clone(),
            isolation,
        });
    }
}
