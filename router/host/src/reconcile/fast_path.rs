//! The fast path (BPF) between containers of different hosts. It is removed before anything that it
//! relies on changes, and added again afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tracing::{info, warn};
use weft_kernel::{FastMemory, FastPath, FastTable, KernelError, WeftNetns, plan_fast_path};
use weft_model::host::LocalFacts;
use weft_model::view::View;

use super::balance::Balance;

/// State of the kernel thread for the fast path.
pub(super) struct FastPathState {
    weft_netns: Arc<WeftNetns>,
    table: FastTable,
    /// `None` until it is read from what an earlier daemon left.
    memory: Option<FastMemory>,
    /// The memory is stored where the next daemon will find it.
    is_memory_saved: bool,
    wanted: Option<FastPath>,
    /// Devices of the `vxlan` carrier that the fast path may use, as of the last pass.
    by_vxlan: BTreeSet<&'static str>,
    problem: Option<String>,
}

impl FastPathState {
    pub(super) fn new(weft_netns: Arc<WeftNetns>) -> Self {
        Self {
            weft_netns,
            table: FastTable::default(),
            memory: None,
            is_memory_saved: false,
            wanted: None,
            by_vxlan: BTreeSet::new(),
            problem: None,
        }
    }

    /// First step of a pass: removes the fast path if anything changes.
    pub(super) fn prepare(&mut self, view: &View, facts: &LocalFacts, balance: &Balance) {
        if let Err(error) = self.update_memory(view, balance) {
            self.log_problem(Some(error));
        }

        self.wanted = self.plan(view, facts);
        self.remove_if_changed();

        // This comes last, because an older weft kept its memory in the table that is removed.
        if let Err(error) = self.save_memory() {
            self.log_problem(Some(error));
        }
    }

    /// Last step of a pass: adds the fast path, if everything that it relies on is in force.
    pub(super) fn finish(
        &mut self,
        devices: &BTreeMap<String, u32>,
        view: &View,
        facts: &LocalFacts,
        may_be_used: bool,
        by_vxlan: BTreeSet<&'static str>,
    ) {
        if self.by_vxlan != by_vxlan {
            self.by_vxlan = by_vxlan;
            self.wanted = self.plan(view, facts);
        }
        if !may_be_used || !self.is_memory_saved {
            self.wanted = None;
        }

        match &self.wanted {
            Some(wanted) => {
                let added = self.table.reconcile(&self.weft_netns, devices, wanted);
                self.log_problem(added.err());
            }
            None => self.remove_if_changed(),
        }
    }

    /// Returns `None` while an earlier daemon's state is unknown.
    fn plan(&self, view: &View, facts: &LocalFacts) -> Option<FastPath> {
        plan_fast_path(view, facts, self.memory.as_ref()?, &self.by_vxlan)
    }

    /// Virtual addresses as of [`Self::prepare`]. `None` while they can't be stored for the next
    /// daemon.
    pub(super) fn memory(&self) -> Option<&FastMemory> {
        if self.is_memory_saved {
            self.memory.as_ref()
        } else {
            None
        }
    }

    fn save_memory(&mut self) -> Result<(), KernelError> {
        let Some(memory) = &self.memory else {
            return Ok(());
        };

        let result = self.weft_netns.save_fast_memory(memory);
        self.is_memory_saved = result.is_ok();
        result
    }

    fn update_memory(&mut self, view: &View, balance: &Balance) -> Result<(), KernelError> {
        if self.memory.is_none() {
            self.memory = Some(self.weft_netns.fast_memory()?);
        }

        let memory = self.memory.get_or_insert_default();
        memory.note(view, balance.backends.iter().copied());
        Ok(())
    }

    fn remove_if_changed(&mut self) {
        let wanted = self.wanted.as_ref();
        if let Err(error) = self.table.withdraw_unless(&self.weft_netns, wanted) {
            warn!(%error, "can't remove the fast path, which is outdated");
        }
    }

    /// Logs the problem once. Traffic then takes the normal path.
    fn log_problem(&mut self, error: Option<KernelError>) {
        let problem = error.map(|error| error.to_string());
        if self.problem != problem
            && let Some(error) = &problem
        {
            info!(%error, "no fast path between containers");
        }
        self.problem = problem;
    }
}
