//! Tells other programs' changes of nftables from weft's own. Each transaction that changes anything
//! raises the namespace's generation by one (`nf_tables_commit`).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use crate::linux::netlink::nfnetlink;

/// Number of weft's updates of its tables in one namespace. An update that is not counted only causes
/// a needless comparison. Clones share the number.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnTransactions(Arc<AtomicU32>);

/// Changes with each transaction that weft has not counted as its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForeignChanges(u32);

impl OwnTransactions {
    pub(crate) fn count(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    /// Must be called in the namespace.
    pub(crate) fn foreign(&self) -> io::Result<ForeignChanges> {
        Ok(self.foreign_at(nfnetlink::generation()?))
    }

    pub(crate) fn foreign_at(&self, generation: u32) -> ForeignChanges {
        ForeignChanges(generation.wrapping_sub(self.0.load(Relaxed)))
    }
}
